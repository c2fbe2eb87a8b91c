//! `rusd ctl`: the built-in etcdctl, and directions for those who omit the word `ctl`.

use super::passthrough;
use super::utl::LocalFiles;
use clap::{ArgMatches, Command};
use rusd_ctl::native::{ETCDCTL, GLOBAL};
use std::process::ExitCode;

pub fn command() -> Command {
    passthrough("ctl").about("Run the built-in etcdctl: put, get, watch, member and others")
}

pub fn run(_: &ArgMatches) -> ExitCode {
    rusd_ctl::main::<LocalFiles>(std::env::args_os().skip(2), std::env::vars_os())
}

/// Points to `rusd ctl` if the word is a command that only etcdctl has. The other arguments are not
/// repeated, since this goes to the log and they may be secrets.
pub fn command_advice(word: &str) -> Option<String> {
    let is_command = ETCDCTL.subcommands.iter().any(|command| command.name() == word);
    (is_command && !super::is_subcommand(word)).then(|| format!("did you mean rusd ctl {word}?"))
}

/// The same for one of etcdctl's global flags.
pub fn flag_advice(name: &str) -> Option<String> {
    let is_flag = GLOBAL.iter().any(|flag| flag.name == name);
    is_flag.then(|| format!("this is a client's flag, as in rusd ctl --{name}"))
}
