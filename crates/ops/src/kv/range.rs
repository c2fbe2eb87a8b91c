//! A key range, and how a command line selects one.

use rusd_ctl::args::{Arg, Flags, text};
use rusd_ctl::client::prefix_end;
use rusd_ctl::exit::{Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_gocompat::quote;

/// The `range_end` that extends to the last key.
const UNBOUNDED_END: &[u8] = b"\0";

/// The selected key range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// Inclusive start.
    pub key: Arg,
    /// Exclusive end; empty for a single key.
    pub end: Arg,
    /// Description for messages.
    pub described: String,
}

impl KeyRange {
    /// Parses the only argument as a single key.
    pub fn one(args: &[Arg]) -> Outcome<Self> {
        match args {
            [] => fail(USAGE_ERROR, "missing key"),
            [key] if key.is_empty() => fail(USAGE_ERROR, "the key must not be empty"),
            [key] => Ok(Self {
                key: key.clone(),
                end: Arg::new(),
                described: format!("the key {}", quote(key)),
            }),
            [_, second, ..] => fail(
                USAGE_ERROR,
                format!(
                    "unexpected argument {}: history takes one key; use `rusd diff` for many",
                    quote(second)
                ),
            ),
        }
    }

    /// Parses a prefix from the only argument, or from `--prefix`.
    pub fn from_prefix(flags: &Flags, args: &[Arg]) -> Outcome<Self> {
        match (flags.is_set("prefix"), args) {
            (true, []) => Ok(Self::prefixed(&flags.bytes("prefix"))),
            (false, [prefix]) => Ok(Self::prefixed(prefix)),
            (false, []) => fail(USAGE_ERROR, "missing prefix: give one, or --prefix= for all keys"),
            (true, [arg, ..]) | (false, [_, arg, ..]) => fail(
                USAGE_ERROR,
                format!("unexpected argument {}: diff takes one prefix", quote(arg)),
            ),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        key == self.key
            || (key > &self.key[..] && (self.end == UNBOUNDED_END || key < &self.end[..]))
    }

    pub fn prefixed(prefix: &[u8]) -> Self {
        match prefix {
            [] => Self {
                key: UNBOUNDED_END.to_vec(),
                end: UNBOUNDED_END.to_vec(),
                described: "all keys".into(),
            },
            _ => Self {
                key: prefix.to_vec(),
                end: prefix_end(prefix),
                described: format!("keys with the prefix {}", quote(prefix)),
            },
        }
    }

    /// Parses a key range from the arguments, `--prefix` or `--from-key`.
    pub fn read(flags: &Flags, args: &[Arg]) -> Outcome<Self> {
        let (prefix, first) = (flags.bytes("prefix"), flags.bytes("from-key"));
        let keys = |key: &[u8], end: &[u8], described: String| {
            Ok(Self { key: key.to_vec(), end: end.to_vec(), described })
        };
        match (flags.is_set("prefix"), flags.is_set("from-key"), args) {
            (true, true, _) => fail(USAGE_ERROR, "--prefix and --from-key are mutually exclusive"),
            (true, _, [arg, ..]) => fail(
                USAGE_ERROR,
                format!(
                    "--prefix takes a value here, as in --prefix={}; unexpected argument {}",
                    text(arg),
                    quote(arg)
                ),
            ),
            (_, true, [arg, ..]) => fail(
                USAGE_ERROR,
                format!(
                    "--from-key takes a value here, as in --from-key={}; unexpected argument {}",
                    text(arg),
                    quote(arg)
                ),
            ),
            (true, ..) => Ok(Self::prefixed(&prefix)),
            (_, true, _) if first.is_empty() => {
                keys(UNBOUNDED_END, UNBOUNDED_END, "all keys".into())
            }
            (_, true, _) => keys(&first, UNBOUNDED_END, format!("keys from {} on", quote(&first))),
            (.., []) => fail(
                USAGE_ERROR,
                "missing keys: give a key, a prefix such as --prefix=/config/, or --prefix= for \
                 all keys. Plain `rusd undo` lists recent deletions",
            ),
            (.., [key, ..]) if key.is_empty() => {
                fail(USAGE_ERROR, "the key must not be empty; --prefix= means all keys")
            }
            (.., [key]) => keys(key, b"", format!("the key {}", quote(key))),
            (.., [key, end]) if end <= key => fail(
                USAGE_ERROR,
                format!(
                    "empty range from {} to {}: the end must be greater than the key",
                    quote(key),
                    quote(end)
                ),
            ),
            (.., [key, end]) => {
                keys(key, end, format!("keys from {} up to {}", quote(key), quote(end)))
            }
            (.., [_, _, third, ..]) => fail(
                USAGE_ERROR,
                format!("unexpected argument {}: expected a key and a range end", quote(third)),
            ),
        }
    }
}
