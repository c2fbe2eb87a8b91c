//! `rusd history` and `rusd diff`: past revisions of keys in a running cluster. `rusd-ctl`
//! implements them, with `etcdctl`'s flags and variables.

use super::undo::{arguments, positionals, raw_arguments};
use clap::{ArgMatches, Command};
use rusd_ctl::undo::{diff, diff_flags, history, history_flags};
use std::process::ExitCode;

pub fn history_command() -> Command {
    Command::new("history")
        .about("Show the revision history of a key in a running rusd or etcd cluster")
        .override_usage("rusd history [OPTIONS] KEY")
        .after_help(
            "Shows each change with its revision, its time (if a rusd member has recorded it), \
             version, size, lease and a line\ndiff against the previous value. Revisions before \
             the last compaction exist only in backups: see --backup.\n\nrusd history /config/limit --limit=5\n\
             rusd undo /config/limit --to-revision=1234",
        )
        .args(arguments(history_flags()))
        .arg(positionals())
}

pub fn run_history(_: &ArgMatches) -> ExitCode {
    history(raw_arguments(1), std::env::vars_os().collect(), super::archive::open)
}

pub fn diff_command() -> Command {
    Command::new("diff")
        .about("Compare keys between two revisions in a running rusd or etcd cluster")
        .override_usage("rusd diff [OPTIONS] PREFIX")
        .after_help(
            "Shows the keys under PREFIX that were created, changed or deleted between the two \
             revisions, with a line diff of\ntheir values. --to defaults to the current \
             revision.\n\nrusd diff --from=1234 --to=1300 /config/\nrusd diff --before=5m \
             --keys-only --prefix=",
        )
        .args(arguments(diff_flags()))
        .arg(positionals())
}

pub fn run_diff(_: &ArgMatches) -> ExitCode {
    diff(raw_arguments(1), std::env::vars_os().collect(), super::archive::open)
}

#[test]
fn etcdctl_syntax_is_accepted() {
    for args in [
        &["history", "a", "--limit", "5", "-wjson", "--endpoints=a:1,b:2"][..],
        &["history", "--user=root:x", "--", "-a"],
    ] {
        let parsed = history_command().try_get_matches_from(args);
        assert!(parsed.is_ok(), "{args:?}: {}", parsed.expect_err("it isn't taken"));
    }
    for args in [
        &["diff", "--from", "5", "--to=9", "/a/", "--hex=false"][..],
        &["diff", "--prefix=", "--before=5m", "--keys-only"],
    ] {
        let parsed = diff_command().try_get_matches_from(args);
        assert!(parsed.is_ok(), "{args:?}: {}", parsed.expect_err("it isn't taken"));
    }
}
