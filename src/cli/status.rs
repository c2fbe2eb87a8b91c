//! `rusd status`: health summary of a whole cluster. `rusd-ctl` implements it, with `etcdctl`'s
//! flags and variables.

use crate::doctor::RunningMember;
use clap::{Arg, ArgAction, ArgMatches, Command};
use std::ffi::OsString;
use std::process::ExitCode;

/// Passes the arguments through unparsed, since they follow etcdctl's syntax.
pub fn command() -> Command {
    let arguments =
        Arg::new("words").num_args(0..).trailing_var_arg(true).allow_hyphen_values(true).hide(true);
    Command::new("status")
        .about(rusd_ctl::status::ABOUT)
        .disable_help_flag(true)
        .override_help(rusd_ctl::status::help())
        .arg(arguments)
}

/// The command with its flags declared, for shell completion.
pub fn completion_command() -> Command {
    let flags = rusd_ctl::status::flags().map(|(name, short, takes_value, help)| {
        let flag = Arg::new(name).long(name).help(help).action(if takes_value {
            ArgAction::Set
        } else {
            ArgAction::SetTrue
        });
        let flag = if name == "write-out" { flag.value_parser(["simple", "json"]) } else { flag };
        match short {
            Some(short) => flag.short(short),
            None => flag,
        }
    });
    Command::new("status").about(rusd_ctl::status::ABOUT).args(flags)
}

pub fn run(_: &ArgMatches) -> ExitCode {
    // Arguments need not be UTF-8, so take them raw, skipping the binary and the subcommand.
    let arguments: Vec<OsString> = std::env::args_os().skip(2).collect();
    rusd_ctl::status::main(arguments.into_iter(), std::env::vars_os(), || {
        RunningMember::connection().unwrap_or_else(|error| {
            super::print_stderr(&format!("Note: using the default endpoint: {error}.\n"));
            None
        })
    })
}
