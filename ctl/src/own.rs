//! What the commands share that rusd has beside etcdctl's: they take the flags and variables of
//! etcdctl, and whoever shows them in a help of its own finds their flags here.

use crate::exit::Outcome;
use crate::line::{BLANK, Command, FlagKind, Path, Word};
use crate::print::tell;
use crate::settings::RUSD;
use crate::tree::GLOBAL;
use crate::{Call, perform};
use futures::future::LocalBoxFuture;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

/// The code for wrong words, as other commands of rusd have it.
pub const MISUSED: u8 = 2;

/// The program around these commands.
pub static PROGRAM: Command = Command { usage: RUSD, shared: GLOBAL, ..BLANK };

/// What a program is told of its environment.
pub type Environment = Vec<(OsString, OsString)>;

/// A flag, for whoever lists it in a help of its own.
#[derive(Clone, Copy, Debug)]
pub struct Listed {
    /// Behind two dashes.
    pub name: &'static str,
    /// Behind one dash.
    pub letter: Option<char>,
    /// What it takes; nothing if it stands alone.
    pub takes: Option<&'static str>,
    /// What counts without it.
    pub default: &'static str,
    /// One line.
    pub help: &'static str,
    /// Whether it says how servers are reached, as `etcdctl` has it for all its commands.
    pub is_common: bool,
}

/// The flags of a command, its own first.
pub fn listed(command: &'static Command) -> impl Iterator<Item = Listed> {
    command.flags.iter().map(|flag| (flag, false)).chain(PROGRAM.shared.iter().map(|flag| (flag, true))).map(|(flag, is_common)| {
        let takes = match flag.kind {
            FlagKind::Bool => None,
            FlagKind::Int | FlagKind::Uint => Some("N"),
            FlagKind::Duration => Some("DURATION"),
            FlagKind::Text => Some("TEXT"),
            FlagKind::List => Some("URL,..."),
        };
        let default = if matches!(flag.default, "0" | "0s" | "false") { "" } else { flag.default };
        Listed { name: flag.name, letter: flag.letter, takes, default, help: flag.help, is_common }
    })
}

/// Reads the words behind the name of a command, and runs it.
pub fn start(
    command: &'static Command,
    arguments: Vec<OsString>,
    environment: Environment,
    run: impl FnOnce(Call) -> LocalBoxFuture<'static, Outcome>,
) -> ExitCode {
    let path = Path(vec![&PROGRAM, command]);
    let typed: Vec<Word> = arguments.into_iter().map(OsStringExt::into_vec).collect();
    let mut flags = path.flags();
    match flags.parse(&typed) {
        Ok(words) => {
            let environment = environment.into_iter().map(|(name, value)| (name.into_vec(), value.into_vec())).collect();
            perform(Call { path, flags, words, typed, environment }, run)
        }
        Err(sentence) => {
            tell(format_args!("Error: {}", with_spelling(&sentence)));
            ExitCode::from(MISUSED)
        }
    }
}

/// Adds the right spelling to Go's sentence about a duration that it can't read.
pub fn with_spelling(sentence: &str) -> String {
    let spelling = if sentence.contains(" flag: time: ") { ". Write it as 90s, 5m or 24h; there is no larger unit" } else { "" };
    format!("{sentence}{spelling}")
}
