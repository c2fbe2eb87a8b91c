//! `rusd add` and `rusd replace`: guided membership changes. `rusd-ctl` implements them, with
//! `etcdctl`'s flags and variables; this file declares them for help and completion.

use super::undo::{arguments, positionals, raw_arguments};
use clap::{ArgMatches, Command};
use rusd_ctl::members::{add, add_flags, replace, replace_flags};
use std::process::ExitCode;

pub fn add_command() -> Command {
    Command::new("add")
        .about(
            "Add a member to a running rusd or etcd cluster and promote it once it has caught up",
        )
        .override_usage("rusd add [OPTIONS] NAME --peer-urls=URL")
        .after_help(
            "Prints the settings to start the new member with, then reports progress. A member \
             that never starts does not count\ntoward the quorum. If the command is interrupted, \
             run it again to resume.\n\nrusd add d --peer-urls=https://10.0.0.4:2380",
        )
        .args(arguments(add_flags()))
        .arg(positionals())
}

pub fn replace_command() -> Command {
    Command::new("replace")
        .about("Replace a permanently failed member: remove it and add it again with a new ID")
        .override_usage("rusd replace [OPTIONS] MEMBER")
        .after_help(
            "MEMBER is a name, an ID or a peer URL. The command changes nothing while that \
             member responds, the cluster has no\nquorum or other members are also down; it \
             prints what to do first.\n\nThen start the member with an empty data directory and \
             the printed settings; it receives all data from its peers.\nThe command waits for \
             that and reports progress.\n\nrusd replace c --endpoints=http://10.0.0.1:2379",
        )
        .args(arguments(replace_flags()))
        .arg(positionals())
}

pub fn run_add(_: &ArgMatches) -> ExitCode {
    add(raw_arguments(1), std::env::vars_os().collect())
}

pub fn run_replace(_: &ArgMatches) -> ExitCode {
    replace(raw_arguments(1), std::env::vars_os().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// clap sees the arguments first, so it must accept everything that `rusd-ctl` does.
    #[test]
    fn etcdctl_syntax_is_accepted() {
        for (command, args) in [
            (
                add_command(),
                &[
                    "add",
                    "d",
                    "--peer-urls=http://d:2380",
                    "--learner",
                    "--wait=false",
                    "--endpoints=a:1,b:2",
                ][..],
            ),
            (replace_command(), &["replace", "--user=root:x", "c", "--also-down", "d,e", "--wait"]),
        ] {
            let parsed = command.try_get_matches_from(args);
            assert!(parsed.is_ok(), "{args:?}: {}", parsed.expect_err("it isn't taken"));
        }
        assert!(replace_command().try_get_matches_from(["replace", "c", "--peer-url=x"]).is_err());
    }
}
