//! The implementations of etcdctl's commands. `tree.rs` declares their names and flags.

pub(crate) mod about;
pub(crate) mod auth;
pub(crate) mod check;
pub(crate) mod cluster;
pub(crate) mod elect;
pub mod endpoint;
pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod lock;
pub mod member;
pub(crate) mod mirror;
pub(crate) mod role;
pub mod snapshot;
mod stop;
pub(crate) mod txn;
pub(crate) mod watch;

use crate::Invocation;
use crate::args::{Arg, text};
use crate::client::{Client, Deadline, client};
use crate::exit::{BAD_ARGS, Outcome, fail};
use crate::print::Printer;
use crate::settings::Settings;
use rusd_gocompat::quote;
use tokio::time::Instant;

impl Settings {
    /// The deadline of a command's RPC, from `--command-timeout`.
    pub fn deadline(&self) -> Deadline {
        Some(Instant::now() + self.command_timeout)
    }
}

impl Invocation {
    /// Connects, and returns what most commands need: the client, the printer and the deadline.
    async fn connect(&mut self) -> Outcome<(Client, Printer, Deadline)> {
        let settings = self.settings().await?;
        let deadline = settings.deadline();
        Ok((client(&settings).await?, settings.printer, deadline))
    }

    /// Fails unless there are exactly `count` positional arguments.
    fn expect_args(&self, count: usize, message: &str) -> Outcome {
        if self.args.len() == count { Ok(()) } else { fail(BAD_ARGS, message) }
    }

    fn arg(&self, index: usize) -> String {
        text(&self.args[index])
    }
}

/// Parses `--consistency`. As in etcdctl, the error for an invalid value quotes `named`, the value
/// of `get`'s flag.
fn is_serializable(arg: &str, named: &str) -> Outcome<bool> {
    match arg {
        "s" => Ok(true),
        "l" => Ok(false),
        _ => fail(
            crate::exit::BAD_VALUE,
            format!("unknown consistency flag {}", quote(named.as_bytes())),
        ),
    }
}

/// Splits a line of interactive input into arguments, honouring Go string literals and single
/// quotes.
fn split(line: &[u8]) -> Outcome<Vec<Arg>> {
    let (mut args, mut rest) = (Vec::new(), line);
    let is_blank = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0c);
    while let Some((first, after)) = rest.split_first() {
        let end = match first {
            b'"' => closing(after),
            b'\'' => after.iter().position(|byte| *byte == b'\''),
            first if is_blank(first) => None,
            _ => {
                let end = rest.iter().position(is_blank).unwrap_or(rest.len());
                args.push(rest[..end].to_vec());
                rest = &rest[end..];
                continue;
            }
        };
        // An unclosed quote is ignored.
        let Some(end) = end else {
            rest = after;
            continue;
        };
        match first {
            b'"' => match rusd_gocompat::scan_quoted(&rest[..end + 2]) {
                Some((arg, _)) => args.push(arg),
                None => return fail(crate::exit::INVALID_INPUT, "invalid syntax"),
            },
            _ => args.push(after[..end].to_vec()),
        }
        rest = &after[end + 1..];
    }
    Ok(args)
}

/// Finds the closing double quote of a string literal.
fn closing(text: &[u8]) -> Option<usize> {
    let mut index = 0;
    while *text.get(index)? != b'"' {
        index += if text[index] == b'\\' { 2 } else { 1 };
    }
    Some(index)
}

#[test]
fn lines_are_split_as_etcdctl_splits_them() {
    let split = |line: &str| {
        let args = split(line.as_bytes()).expect("it can be split");
        args.iter().map(|arg| text(arg)).collect::<Vec<_>>().join("|")
    };
    assert_eq!(split(r#"put "a b" 'c "d' e"f g" "\x41" """#), r#"put|a b|c "d|e"f|g"|A|"#);
    assert_eq!(split(r#""x"#), "x");
    assert!(super::commands::split(br#""\q""#).is_err());
}
