//! `rusd undo`: reverts keys to an earlier revision in a running cluster. `rusd-ctl` implements it,
//! with `etcdctl`'s flags and variables; this file declares them for help and completion.

use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use rusd_ctl::FlagInfo;
use rusd_ctl::undo::{undo, undo_flags};
use std::ffi::OsString;
use std::process::ExitCode;

pub fn command() -> Command {
    Command::new("undo")
        .about("Revert deleted or changed keys in a running rusd or etcd cluster")
        .override_usage("rusd undo [OPTIONS] [KEY] [RANGE_END]")
        .after_help(
            "The cluster keeps old revisions until the next compaction; anything older is only \
             in backups (--backup, or rusd snapshot get).\nWithout --to-revision or --before, the most recent \
             deletes are listed, each with the revision before it.\n\nThe differences between \
             the current and the old state are shown and applied after confirmation. A key that \
             is modified\nconcurrently is skipped. Keys created since that revision are kept \
             unless --delete-new is given.\n\nLeases: a key is restored with its lease if that \
             is still alive. If the lease has expired, the key is skipped, because\nit would \
             never expire; --with-expired restores it without a lease. Keys now attached to \
             another lease are skipped.\nSo are the keys of locks and elections, which are named \
             after their lease.\nVersions: a deleted key restarts at version 1. Every \
             write gets a new revision, never the old one, so that watchers\nand Kubernetes \
             notice it. In Kubernetes, restore owners together with their dependents.\n\nrusd \
             undo --prefix=/config/ --to-revision=1234\nrusd undo --prefix=/config/ --before=5m \
             --dry-run",
        )
        .args(arguments(undo_flags()))
        .arg(positionals())
}

/// The positional arguments.
pub fn positionals() -> Arg {
    Arg::new("words").num_args(0..).hide(true).value_parser(value_parser!(OsString))
}

/// Declares `rusd-ctl`'s flags to clap for help and completion, accepting Go's flag syntax.
pub fn arguments(flags: impl Iterator<Item = FlagInfo>) -> impl Iterator<Item = Arg> {
    flags.map(|flag| {
        let default = if flag.default.is_empty() {
            String::new()
        } else {
            format!(" [default: {}]", flag.default)
        };
        let argument = Arg::new(flag.name)
            .long(flag.name)
            .help(format!("{}{default}", flag.help))
            .action(ArgAction::Append);
        let argument = argument.value_parser(value_parser!(OsString));
        let argument = match flag.value_name {
            Some(value) => argument.value_name(value).allow_hyphen_values(true),
            None => argument
                .num_args(0..=1)
                .require_equals(true)
                .default_missing_value("true")
                .hide_possible_values(true)
                .value_name("BOOL"),
        };
        let argument =
            if let Some(short) = flag.shorthand { argument.short(short) } else { argument };
        if flag.is_global {
            argument.help_heading("Connection and output (as in etcdctl)")
        } else {
            argument
        }
    })
}

/// Returns the raw arguments after the first `count`, since keys need not be UTF-8.
pub fn raw_arguments(count: usize) -> Vec<OsString> {
    std::env::args_os().skip(1 + count).collect()
}

pub fn run(_: &ArgMatches) -> ExitCode {
    undo(raw_arguments(1), std::env::vars_os().collect(), super::archive::open)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// clap sees the arguments first, so it must accept everything that `rusd-ctl` does.
    #[test]
    fn etcdctl_syntax_is_accepted() {
        for args in [
            &["--prefix=/a/", "--to-revision=5", "--endpoints=a:1,b:2", "--endpoints", "c:3"][..],
            &["--prefix", "-x", "-wjson", "-y", "--hex=false"],
            &["a", "--before", "5m", "b", "--user=root:x", "--insecure-transport=false"],
            &["--from-key=", "--", "-a"],
        ] {
            let parsed = command().try_get_matches_from([&["undo"], args].concat());
            assert!(parsed.is_ok(), "{args:?}: {}", parsed.expect_err("it isn't taken"));
        }
        assert!(command().try_get_matches_from(["undo", "--prefx=/a/"]).is_err());
    }
}
