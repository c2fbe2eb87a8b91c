//! `rusd top`: live view of a cluster's space usage and load. `rusd-ctl` implements it, with
//! `etcdctl`'s flags and variables.

use super::undo::{arguments, positionals, raw_arguments};
use clap::{ArgMatches, Command};
use rusd_ctl::top::{flags, top};
use std::process::ExitCode;

pub fn command() -> Command {
    Command::new("top")
        .about("Monitor a cluster's space usage, write rates and latency")
        .override_usage("rusd top [OPTIONS] [PREFIX]")
        .after_help(
            "Shows members with their lag and latency, the largest key prefixes, clients and \
             slow requests. For etcd it shows only\nmembers. A user who may not read all keys \
             must give a PREFIX, and clients are shown only to the root role.\n\nKeys: q quits, \
             up and down select a prefix, enter opens it, backspace goes back, s and c change \
             the sort order.\n\nrusd top --sort=growth\nrusd top /registry/ --once -w json | jq \
             '.prefixes[:3]'",
        )
        .args(arguments(flags()))
        .arg(positionals())
        // Listed for shell completion.
        .mut_arg("sort", |sort| sort.value_parser(["size", "growth", "writes"]))
        .mut_arg("sort-clients", |sort| {
            sort.value_parser(["calls", "bytes", "written", "watches", "refused"])
        })
}

pub fn run(_: &ArgMatches) -> ExitCode {
    top(raw_arguments(1), std::env::vars_os().collect())
}

#[test]
fn what_prefixes_are_sorted_by_is_offered() {
    assert!(
        command().try_get_matches_from(["top", "--sort=growth", "--once", "-wjson", "/a/"]).is_ok()
    );
    assert!(command().try_get_matches_from(["top", "--sort=name"]).is_err());
}
