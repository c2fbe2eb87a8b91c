//! `rusd limit`: size, rate and concurrency limits for prefixes, users and clients. `rusd-ctl`
//! implements it, with `etcdctl`'s flags and variables; this file declares them for help and
//! completion.

use super::undo::{arguments, positionals, raw_arguments};
use clap::{ArgMatches, Command};
use rusd_ctl::limits;
use std::process::ExitCode;

pub fn command() -> Command {
    Command::new("limit")
        .about("Manage size, rate and concurrency limits for key prefixes, users and clients")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(set())
        .subcommand(list())
        .subcommand(remove())
}

fn set() -> Command {
    Command::new("set")
        .about("Set a limit, replacing any existing one")
        .override_usage(
            "rusd limit set [OPTIONS] PREFIX [--size=SIZE] [--writes=N/s]\n       \
             rusd limit set [OPTIONS] --user=NAME --in-flight=N\n       \
             rusd limit set [OPTIONS] --client=ADDRESS --in-flight=N",
        )
        .after_help(
            "PREFIX selects all keys that start with it; \"\" selects all keys. If several \
             prefixes match a key, all limits apply.\n\nSize: the bytes of live keys and values, \
             without history; `rusd top` shows it as SIZE. A write that would exceed the\nlimit \
             is rejected with an out-of-space error. Deletes and other writes that reduce the \
             size always pass. All members\nenforce it identically. Puts are also rejected, \
             until the next compaction, while the history of the prefix exceeds\nboth the limit and the free space of the \
             store.\n\nWrites: puts and deletes \
             per second, counted by each member for its own clients; deletes are never \
             rejected,\nand count only if they delete a key.\n\nIn flight: \
             concurrent key and lease requests on one member, per \
             authenticated user or per client address. Watches,\nkeep-alives, locks, elections \
             and authentication don't count. A request over the write rate or the in-flight \
             limit\nfails immediately with \"too many requests\".\n\nWithout PREFIX or --client, \
             --user names the user to limit; authenticate with --login or ETCDCTL_USER in that \
             case.\nWith authentication enabled, setting limits requires the root role.\n\nrusd \
             limit set /registry/events/ --size=1GiB --writes=200/s\nrusd limit set \
             --client=10.0.0.7 --in-flight=100",
        )
        .args(arguments(limits::set_flags()))
        .arg(positionals())
}

fn list() -> Command {
    Command::new("list")
        .about("List all limits, their usage and the number of requests that each has rejected")
        .args(arguments(limits::list_flags()))
        .arg(positionals())
}

fn remove() -> Command {
    Command::new("remove")
        .about("Remove a limit")
        .override_usage(
            "rusd limit remove [OPTIONS] PREFIX\n       \
             rusd limit remove [OPTIONS] --user=NAME\n       \
             rusd limit remove [OPTIONS] --client=ADDRESS",
        )
        .args(arguments(limits::remove_flags()))
        .arg(positionals())
}

pub fn run(matches: &ArgMatches) -> ExitCode {
    let (args, environment) = (raw_arguments(2), std::env::vars_os().collect());
    match matches.subcommand_name() {
        Some("set") => limits::set(args, environment),
        Some("remove") => limits::remove(args, environment),
        _ => limits::list(args, environment),
    }
}

#[test]
fn etcdctl_syntax_is_accepted() {
    for args in [
        &[
            "limit",
            "set",
            "/a/",
            "--size",
            "1GiB",
            "--writes=200/s",
            "--user=root:x",
            "--endpoints=a:1,b:2",
        ][..],
        &["limit", "set", "--user=ann", "--in-flight=100", "--login=root:x"],
        &["limit", "list", "-wjson", "--cluster"],
        &["limit", "remove", "/a/", "--size", "--hex=false"],
        &["limit", "remove", "--client=::1"],
    ] {
        let parsed = command().try_get_matches_from(args);
        assert!(parsed.is_ok(), "{args:?}: {}", parsed.expect_err("it isn't taken"));
    }
    assert!(command().try_get_matches_from(["limit", "set", "/a/", "--sise=1"]).is_err());
}
