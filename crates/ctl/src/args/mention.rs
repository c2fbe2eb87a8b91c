//! The syntax of one argument, by the GNU conventions: which flags it names, and with what value.

use super::text;
use std::fmt;

/// A place in an argument that names a flag, whether or not there is such a flag.
#[derive(Clone, Copy)]
pub enum Mention<'a> {
    /// `--name` or `--name=value`.
    Long { name: &'a [u8], value: Option<&'a [u8]> },
    /// One letter of `-abc`, and what follows it.
    Short { letter: u8, tail: &'a [u8] },
}

impl<'a> Mention<'a> {
    /// None for a positional argument. Those that follow an attached value are part of that value.
    pub fn all_in(word: &'a [u8]) -> impl Iterator<Item = Self> {
        let long = word.strip_prefix(b"--").map(|body| {
            let mut halves = body.splitn(2, |byte| *byte == b'=');
            Self::Long { name: halves.next().unwrap_or_default(), value: halves.next() }
        });
        let letters = word.strip_prefix(b"-").filter(|_| long.is_none()).unwrap_or_default();
        let short = |at: usize| Self::Short { letter: letters[at], tail: &letters[at + 1..] };
        (0..letters.len()).map(short).chain(long)
    }

    /// The value in the same argument. A switch takes one only after `=`.
    pub fn attached_value(self, is_switch: bool) -> Option<&'a [u8]> {
        match self {
            Self::Long { value, .. } => value,
            Self::Short { tail: tail @ [b'=', _, ..], .. } => Some(&tail[1..]),
            Self::Short { tail, .. } => (!is_switch && !tail.is_empty()).then_some(tail),
        }
    }

    /// etcdctl's message if no flag has this name. `word` is the whole argument.
    pub fn unknown(self, word: &[u8]) -> String {
        match self {
            Self::Long { name: [] | [b'-', ..], .. } => format!("bad flag syntax: {}", text(word)),
            Self::Long { .. } => format!("unknown flag: {self}"),
            Self::Short { .. } => format!("unknown shorthand flag: {self}"),
        }
    }
}

impl fmt::Display for Mention<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Long { name, .. } => write!(f, "--{}", text(name)),
            Self::Short { letter, tail } => {
                let rest = text(&[&[letter], tail].concat());
                write!(f, "{} in -{rest}", rusd_gocompat::quote_char(letter.into()))
            }
        }
    }
}
