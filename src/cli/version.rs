//! `rusd version` and `rusd --version`.

use super::print;
use clap::{ArgMatches, Command};
use rusd_config::names::{Commit, ETCD_VERSION};
use std::process::ExitCode;

pub fn command() -> Command {
    Command::new("version")
        .about("Print the version of rusd and the etcd version that it is compatible with")
}

pub fn run(_: &ArgMatches) -> ExitCode {
    print(&text())
}

/// Returns etcd's four lines, for scripts that parse them, followed by rusd's own version. A line
/// that doesn't apply to rusd says so.
pub fn text() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let commit = Commit::current();
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {}\nGo Version: none (rusd is written in Rust)\n\
         Go OS/Arch: {}/{arch}\nrusd Version: {}\nCommit Date: {}\nBuild: {}\n",
        commit.short(),
        std::env::consts::OS,
        env!("CARGO_PKG_VERSION"),
        commit.dated(),
        env!("RUSD_BUILD"),
    )
}
