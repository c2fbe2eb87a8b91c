//! Command definitions of `undo`, `history`, `diff` and `snapshot get`, and parsing of their key
//! ranges.

use crate::client::prefix_end;
use crate::exit::{Outcome, refuse};
use crate::go::quote;
use crate::line::{BLANK, Command, Flag, FlagKind, Flags, Word, text};
use crate::own::{Listed, MISUSED, listed};

/// The `range_end` that extends to the last key.
const TO_THE_END: &[u8] = b"\0";

const PREFIX: Flag = Flag::new("prefix", FlagKind::Text, "", "All keys that begin so. With nothing behind the equals sign, all keys");
const FROM_KEY: Flag = Flag::new("from-key", FlagKind::Text, "", "This key and all after it");
const DELETE_NEW: Flag = Flag::bool("delete-new", "Delete the keys that didn't exist then. Otherwise they stay");
const WITH_EXPIRED: Flag = Flag::bool("with-expired", "Also bring back keys whose lease is over, without one, so that they stay");
/// The default; still accepted for existing scripts.
const SKIP_EXPIRED: Flag = Flag::bool("skip-expired", "Leave out keys whose lease is over, as without this flag");
const YES: Flag = Flag::bool("yes", "Do it without asking").short('y');
const DRY_RUN: Flag = Flag::bool("dry-run", "Only show what would be done");

pub static UNDO: Command = Command {
    usage: "undo [KEY] [RANGE_END]",
    flags: &[
        PREFIX,
        FROM_KEY,
        Flag::new("to-revision", FlagKind::Int, "0", "Make the keys what they were at this revision"),
        Flag::new("before", FlagKind::Duration, "0s", "Make them what they were so long ago, as 5m. Only rusd's members know"),
        DELETE_NEW,
        WITH_EXPIRED,
        SKIP_EXPIRED,
        YES,
        DRY_RUN,
    ],
    ..BLANK
};

pub static GET: Command = Command {
    usage: "get FILE [KEY] [RANGE_END]",
    flags: &[
        PREFIX,
        FROM_KEY,
        Flag::new("rev", FlagKind::Int, "0", "What they were at this revision, if the backup still has it (default: the newest)"),
        Flag::new("limit", FlagKind::Int, "0", "Print only so many"),
        Flag::bool("keys-only", "Print no values"),
        Flag::bool("print-value-only", "Print no keys in the format \"simple\""),
        Flag::bool("put", "Write them to a running cluster, after showing what that changes"),
        DELETE_NEW,
        WITH_EXPIRED,
        SKIP_EXPIRED,
        YES,
        DRY_RUN,
    ],
    ..BLANK
};

const LINES: Flag = Flag::new("lines", FlagKind::Int, "20", "Show so many lines of each difference; 0 for all");

pub static HISTORY: Command = Command {
    usage: "history KEY",
    flags: &[Flag::new("limit", FlagKind::Int, "0", "Show only so many of the newest changes"), LINES],
    ..BLANK
};

pub static DIFF: Command = Command {
    usage: "diff PREFIX",
    flags: &[
        PREFIX,
        Flag::new("from", FlagKind::Int, "0", "The older revision"),
        Flag::new("before", FlagKind::Duration, "0s", "In place of --from: the revision of so long ago, as 5m. Only rusd's members know"),
        Flag::new("to", FlagKind::Int, "0", "The newer revision (default: the newest)"),
        Flag::bool("keys-only", "Read and show no values"),
        LINES,
    ],
    ..BLANK
};

/// The flags of `rusd undo`.
pub fn undo_flags() -> impl Iterator<Item = Listed> {
    listed(&UNDO)
}

/// The flags of `rusd snapshot get`.
pub fn get_flags() -> impl Iterator<Item = Listed> {
    listed(&GET)
}

/// The flags of `rusd history`.
pub fn history_flags() -> impl Iterator<Item = Listed> {
    listed(&HISTORY)
}

/// The flags of `rusd diff`.
pub fn diff_flags() -> impl Iterator<Item = Listed> {
    listed(&DIFF)
}

/// The selected key range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// Inclusive start.
    pub key: Word,
    /// Exclusive end; empty for a single key.
    pub end: Word,
    /// Description for messages.
    pub described: String,
}

impl Keys {
    /// Parses the only argument as a single key.
    pub fn one(words: &[Word]) -> Outcome<Self> {
        match words {
            [] => refuse(MISUSED, "say which key"),
            [key] if key.is_empty() => refuse(MISUSED, "no key has an empty name"),
            [key] => Ok(Self { key: key.clone(), end: Word::new(), described: format!("the key {}", quote(key)) }),
            [_, second, ..] => refuse(MISUSED, format!("{} is one word too many: `rusd diff` tells of many keys", quote(second))),
        }
    }

    /// Parses a prefix from the only argument, or from `--prefix`.
    pub fn alike(flags: &Flags, words: &[Word]) -> Outcome<Self> {
        match (flags.is_set("prefix"), words) {
            (true, []) => Ok(Self::prefixed(&flags.bytes("prefix"))),
            (false, [prefix]) => Ok(Self::prefixed(prefix)),
            (false, []) => refuse(MISUSED, "say which keys: those that begin with a word, or all with --prefix="),
            (true, [word, ..]) | (false, [_, word, ..]) => {
                refuse(MISUSED, format!("{} is one word too many: keys begin in one way", quote(word)))
            }
        }
    }

    fn prefixed(prefix: &[u8]) -> Self {
        match prefix {
            [] => Self { key: TO_THE_END.to_vec(), end: TO_THE_END.to_vec(), described: "all keys".into() },
            _ => Self { key: prefix.to_vec(), end: prefix_end(prefix), described: format!("keys with the prefix {}", quote(prefix)) },
        }
    }

    /// Parses a key range from the arguments, `--prefix` or `--from-key`.
    pub fn read(flags: &Flags, words: &[Word]) -> Outcome<Self> {
        let (prefix, first) = (flags.bytes("prefix"), flags.bytes("from-key"));
        let keys = |key: &[u8], end: &[u8], described: String| Ok(Self { key: key.to_vec(), end: end.to_vec(), described });
        match (flags.is_set("prefix"), flags.is_set("from-key"), words) {
            (true, true, _) => refuse(MISUSED, "--prefix and --from-key contradict each other: choose one"),
            (true, _, [word, ..]) => refuse(
                MISUSED,
                format!("--prefix has the keys behind it, as in --prefix={}, so {} has no meaning", text(word), quote(word)),
            ),
            (_, true, [word, ..]) => refuse(
                MISUSED,
                format!("--from-key has the first key behind it, as in --from-key={}, so {} has no meaning", text(word), quote(word)),
            ),
            (true, ..) => Ok(Self::prefixed(&prefix)),
            (_, true, _) if first.is_empty() => keys(TO_THE_END, TO_THE_END, "all keys".into()),
            (_, true, _) => keys(&first, TO_THE_END, format!("keys from {} on", quote(&first))),
            (.., []) => refuse(MISUSED, "say which keys: one by its name, those with --prefix=/config/, or all with --prefix="),
            (.., [key, ..]) if key.is_empty() => refuse(MISUSED, "no key has an empty name; --prefix= means all keys"),
            (.., [key]) => keys(key, b"", format!("the key {}", quote(key))),
            (.., [key, end]) if end <= key => {
                refuse(MISUSED, format!("there is no key from {} up to {}: the end comes first", quote(key), quote(end)))
            }
            (.., [key, end]) => keys(key, end, format!("keys from {} up to {}", quote(key), quote(end))),
            (.., [_, _, third, ..]) => refuse(MISUSED, format!("{} is one word too many: a key and an end are enough", quote(third))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;
    use crate::line::Path;
    use crate::own::PROGRAM;

    fn read(words: &[&str]) -> Result<(String, String, String), String> {
        let mut flags = Path(vec![&PROGRAM, &UNDO]).flags();
        let words: Vec<Word> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
        let words = flags.parse(&words)?;
        match Keys::read(&flags, &words) {
            Ok(Keys { key, end, described }) => Ok((text(&key), text(&end), described)),
            Err(Exit::Because(MISUSED, sentence)) => Err(sentence),
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn keys_are_named_in_four_ways() {
        for (words, key, end, described) in [
            (&["a"][..], "a", "", "the key \"a\""),
            (&["a", "c"], "a", "c", "keys from \"a\" up to \"c\""),
            (&["--prefix", "/a/"], "/a/", "/a0", "keys with the prefix \"/a/\""),
            (&["--prefix="], "\0", "\0", "all keys"),
            (&["--from-key=x"], "x", "\0", "keys from \"x\" on"),
        ] {
            assert_eq!(read(words), Ok((key.into(), end.into(), described.into())), "{words:?}");
        }
    }

    #[test]
    fn one_word_is_a_key_or_a_prefix() {
        let flags = |typed: &[&str]| {
            let mut flags = Path(vec![&PROGRAM, &DIFF]).flags();
            let words = flags.parse(&typed.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>()).expect("it is right");
            (flags, words)
        };
        for typed in [&["/a/"][..], &["--prefix=/a/", "--from=3"]] {
            let (flags, words) = flags(typed);
            assert_eq!(Keys::alike(&flags, &words).expect("it is right").end, b"/a0");
        }
        for typed in [&[][..], &["/a/", "--prefix=/a/"], &["a", "b"]] {
            let (flags, words) = flags(typed);
            assert!(matches!(Keys::alike(&flags, &words), Err(Exit::Because(MISUSED, _))), "{typed:?}");
        }
        assert_eq!(Keys::one(&[b"a".to_vec()]).expect("it is right").end, b"");
        for words in [&[][..], &[Word::new()], &[b"a".to_vec(), b"b".to_vec()]] {
            assert!(matches!(Keys::one(words), Err(Exit::Because(MISUSED, _))), "{words:?}");
        }
    }

    #[test]
    fn what_is_meant_is_said_to_who_writes_as_for_etcdctl() {
        for (words, part) in [
            (&[][..], "say which keys"),
            (&["/a/", "--prefix", "--to-revision=5"], "as in --prefix=/a/"),
            (&["--prefix=a", "--from-key=b"], "choose one"),
            (&["b", "a"], "the end comes first"),
            (&["a", "b", "c"], "one word too many"),
            (&[""], "--prefix= means all keys"),
        ] {
            let sentence = read(words).expect_err("it is refused");
            assert!(sentence.contains(part), "{words:?}: {sentence}");
        }
    }
}
