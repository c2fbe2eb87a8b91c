//! The commands that `rusd-ops` declares, parses and runs. clap gets a description of them, only
//! for help and completion.

use super::{archive, print_stderr, records};
use clap::{Arg, ArgAction, Command, value_parser};
use rusd_ctl::native::{self, Flag, FlagKind, GLOBAL, NativeCommand};
use rusd_doctor::RunningMember;
use rusd_ops::{limits, members, status, top, ui, undo};
use std::ffi::OsString;
use std::process::ExitCode;

/// The heading of etcdctl's global flags in the help.
pub const GLOBAL_HEADING: &str = "Connection and output (as in etcdctl)";

/// Those directly below `rusd`.
pub fn commands() -> impl Iterator<Item = NativeCommand> {
    [
        status::command(local_connection),
        top::top(),
        ui::command(local_connection),
        limits::limit(),
        undo::undo(archive::open, records::open, local_connection),
        undo::history(archive::open, local_connection),
        undo::diff(archive::open, local_connection),
        rusd_ops::divergence::compare(local_connection),
        rusd_ops::divergence::accept_majority(local_connection),
        rusd_ops::copy::command(&super::copy::Files),
        members::add(),
        members::replace(),
        members::promote(local_connection),
        members::switch(local_connection),
        super::to_etcd::command(),
    ]
    .into_iter()
}

fn local_connection() -> Option<status::LocalConnection> {
    RunningMember::connection().unwrap_or_else(|error| {
        print_stderr(&format!("Note: using the default endpoint: {error}.\n"));
        None
    })
}

/// Runs a command that the first `depth` arguments have named. It gets the others raw, since keys
/// need not be UTF-8. `None` means that its help is due.
pub fn run(command: NativeCommand, depth: usize) -> Option<ExitCode> {
    command.run(std::env::args_os().skip(1 + depth), std::env::vars_os())
}

/// Describes a command to clap. `parent` is what precedes its name, such as `rusd snapshot`.
pub fn describe(parent: &str, declared: &native::Command) -> Command {
    let name = declared.name();
    let path = format!("{parent} {name}");
    let mut command = Command::new(name)
        .about(declared.about)
        .args(declared.flags.iter().chain(declared.persistent_flags).map(argument));
    let details = format!("{}\n\n{}", declared.details.trim_end(), declared.examples);
    if !details.trim().is_empty() {
        command = command.after_help(details.trim_matches('\n').to_owned());
    }
    if !declared.subcommands.is_empty() {
        let subcommands = declared.subcommands.iter().map(|next| describe(&path, next));
        return command
            .subcommands(subcommands)
            .subcommand_required(true)
            .arg_required_else_help(true);
    }
    let synopsis = |line: &str| {
        format!("{path} [OPTIONS]{}", line.trim_start_matches(name).replace(" [options]", ""))
    };
    command
        .override_usage(Vec::from_iter(declared.usage.lines().map(synopsis)).join("\n       "))
        .args(GLOBAL.iter().map(|flag| argument(flag).help_heading(GLOBAL_HEADING)))
        .arg(Arg::new("words").num_args(0..).hide(true).value_parser(value_parser!(OsString)))
}

fn argument(flag: &Flag) -> Arg {
    let help = match flag.default {
        "" | "0" | "0s" | "false" => flag.help.to_owned(),
        default => format!("{} [default: {default}]", flag.help),
    };
    let mut argument = Arg::new(flag.name)
        .long(flag.name)
        .short(flag.shorthand)
        .help(help)
        .action(ArgAction::Append);
    if !flag.choices.is_empty() {
        argument = argument.value_parser(flag.choices.to_vec());
    }
    let value_name = match flag.kind {
        FlagKind::Bool => return argument.value_name("BOOL").num_args(0..=1).require_equals(true),
        FlagKind::Int | FlagKind::Uint => "N",
        FlagKind::Duration => "DURATION",
        FlagKind::Text => "TEXT",
        FlagKind::List if flag.name == "endpoints" => "URL,...",
        FlagKind::List => "TEXT,...",
    };
    argument.value_name(value_name).allow_hyphen_values(true)
}
