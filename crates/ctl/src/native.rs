//! The parser for the commands of `rusd-ops`. They accept etcdctl's syntax, global flags and
//! variables. Each is declared once, as a [`Command`] beside its code, and parsed here. The binary
//! derives its help, completion and reference from that declaration.

use crate::args::{Arg, CommandPath, DEFAULT_COMMAND, Flags};
pub use crate::args::{Command, Flag, FlagKind};
use crate::exit::Outcome;
use crate::print::stderr_escaped;
use crate::settings::RUSD;
pub use crate::tree::{GLOBAL, PROGRAM as ETCDCTL};
use crate::{Invocation, execute};
use futures::future::LocalBoxFuture;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

/// Exit code for a usage error, as in rusd's other commands.
pub const USAGE_ERROR: u8 = 2;
/// Minimum Jaro similarity between an unknown flag and the one that is suggested.
const MIN_SIMILARITY: f64 = 0.8;

/// The root command above them.
pub static PROGRAM: Command = Command { usage: RUSD, persistent_flags: GLOBAL, ..DEFAULT_COMMAND };

/// A command with its handler.
pub struct NativeCommand {
    /// Its name, help, flags and subcommands.
    pub declaration: &'static Command,
    handler: Box<dyn FnOnce(Invocation) -> LocalBoxFuture<'static, Outcome>>,
}

impl NativeCommand {
    /// `handler` runs once the flags are parsed.
    pub fn new(
        declaration: &'static Command,
        handler: impl FnOnce(Invocation) -> LocalBoxFuture<'static, Outcome> + 'static,
    ) -> Self {
        Self { declaration, handler: Box::new(handler) }
    }

    /// Parses the arguments after the command's name, and runs it. Returns `None` if the caller
    /// should show the help instead: it was asked for, or a subcommand is missing.
    pub fn run(
        self,
        arguments: impl Iterator<Item = OsString>,
        environment: impl Iterator<Item = (OsString, OsString)>,
    ) -> Option<ExitCode> {
        let mut arguments = arguments.map(OsStringExt::into_vec);
        let mut command = self.declaration;
        while !command.subcommands.is_empty() {
            let name = arguments.next()?;
            command = command.subcommands.iter().find(|next| next.name().as_bytes() == name)?;
        }
        let path = CommandPath(vec![&PROGRAM, command]);
        let raw_args: Vec<Arg> = arguments.collect();
        let mut flags = path.flags();
        match flags.parse(&raw_args) {
            _ if flags.bool("help") => None,
            Ok(args) => {
                let environment =
                    environment.map(|(name, value)| (name.into_vec(), value.into_vec())).collect();
                Some(execute(Invocation { path, flags, args, raw_args, environment }, self.handler))
            }
            Err(message) => {
                stderr_escaped(format_args!("Error: {message}. {}", advice(&message, &flags)));
                Some(ExitCode::from(USAGE_ERROR))
            }
        }
    }
}

/// Returns the remedy for one of pflag's errors.
fn advice(message: &str, flags: &Flags) -> String {
    if message.contains(" flag: time: ") {
        return "Use a duration such as 90s, 5m or 24h; hours are the largest unit".into();
    }
    let nearest = message.strip_prefix("unknown flag: --").and_then(|unknown| {
        let known = flags.names().map(|name| (strsim::jaro(unknown, name), name));
        known.max_by(|one, other| one.0.total_cmp(&other.0))
    });
    match nearest {
        Some((similarity, name)) if similarity >= MIN_SIMILARITY => {
            format!("Did you mean --{name}?")
        }
        _ => "See --help".into(),
    }
}
