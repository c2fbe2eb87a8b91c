//! Shared entry point of rusd's own commands, which etcdctl lacks. They accept etcdctl's global
//! flags and variables, and export their flags for rusd's help and completion.

use crate::args::{Arg, Command, CommandPath, DEFAULT_COMMAND, FlagKind};
use crate::exit::Outcome;
use crate::print::stderr_line;
use crate::settings::RUSD;
use crate::tree::GLOBAL;
use crate::{Invocation, execute};
use futures::future::LocalBoxFuture;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

/// Exit code for a usage error, as in rusd's other commands.
pub const USAGE_ERROR: u8 = 2;

/// The root command above them.
pub static PROGRAM: Command = Command { usage: RUSD, persistent_flags: GLOBAL, ..DEFAULT_COMMAND };

/// Environment variables, as names and values.
pub type Environment = Vec<(OsString, OsString)>;

/// A flag's description, for help that is rendered outside this crate.
#[derive(Clone, Copy, Debug)]
pub struct FlagInfo {
    /// The long name, without `--`.
    pub name: &'static str,
    /// The short name, without `-`.
    pub shorthand: Option<char>,
    /// Placeholder for its value; `None` for a switch.
    pub value_name: Option<&'static str>,
    /// The default value.
    pub default: &'static str,
    /// One-line description.
    pub help: &'static str,
    /// Whether it is one of etcdctl's global flags.
    pub is_global: bool,
}

/// The flags of a command, followed by the global ones.
pub fn flag_infos(command: &'static Command) -> impl Iterator<Item = FlagInfo> {
    command
        .flags
        .iter()
        .map(|flag| (flag, false))
        .chain(PROGRAM.persistent_flags.iter().map(|flag| (flag, true)))
        .map(|(flag, is_global)| {
            let value_name = match flag.kind {
                FlagKind::Bool => None,
                FlagKind::Int | FlagKind::Uint => Some("N"),
                FlagKind::Duration => Some("DURATION"),
                FlagKind::Text => Some("TEXT"),
                FlagKind::List => Some("URL,..."),
            };
            let default =
                if matches!(flag.default, "0" | "0s" | "false") { "" } else { flag.default };
            FlagInfo {
                name: flag.name,
                shorthand: flag.shorthand,
                value_name,
                default,
                help: flag.help,
                is_global,
            }
        })
}

/// Parses the arguments after a command's name, and runs it.
pub fn start(
    command: &'static Command,
    arguments: Vec<OsString>,
    environment: Environment,
    run: impl FnOnce(Invocation) -> LocalBoxFuture<'static, Outcome>,
) -> ExitCode {
    let path = CommandPath(vec![&PROGRAM, command]);
    let raw_args: Vec<Arg> = arguments.into_iter().map(OsStringExt::into_vec).collect();
    let mut flags = path.flags();
    match flags.parse(&raw_args) {
        Ok(args) => {
            let environment = environment
                .into_iter()
                .map(|(name, value)| (name.into_vec(), value.into_vec()))
                .collect();
            execute(Invocation { path, flags, args, raw_args, environment }, run)
        }
        Err(message) => {
            stderr_line(format_args!("Error: {}", with_duration_hint(&message)));
            ExitCode::from(USAGE_ERROR)
        }
    }
}

/// Appends a syntax hint to Go's error for an invalid duration.
pub fn with_duration_hint(message: &str) -> String {
    let hint = if message.contains(" flag: time: ") {
        ". Use a duration such as 90s, 5m or 24h; hours are the largest unit"
    } else {
        ""
    };
    format!("{message}{hint}")
}
