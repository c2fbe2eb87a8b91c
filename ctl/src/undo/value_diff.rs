//! Line diff of two values (longest common subsequence), safe to print on a terminal: control
//! characters are escaped, and binary values are shown as a hex dump.

use crate::args::Flags;
use crate::exit::{Outcome, fail};
use crate::native::USAGE_ERROR;
use rusd_gocompat::escape_unprintable;
use std::fmt::Write as _;
use std::ops::Range;

/// Bytes per line of a hex dump.
const HEX_ROW_BYTES: usize = 16;
/// Maximum size of the LCS table. Beyond it, all lines count as replaced.
const MAX_LCS_CELLS: usize = 1 << 20;
/// Longer lines show only the changed part, with `CONTEXT_BYTES` on each side.
const MAX_LINE_BYTES: usize = 160;
const CONTEXT_BYTES: usize = 40;
/// Maximum length of such an excerpt.
const MAX_EXCERPT_BYTES: usize = 1000;

/// Controls how much of a diff is shown.
#[derive(Clone, Copy, Debug)]
pub struct DiffOptions {
    max_lines: usize,
    /// Whether text is also shown as a hex dump.
    hex: bool,
}

impl DiffOptions {
    pub fn read(flags: &Flags) -> Outcome<Self> {
        match usize::try_from(flags.int("lines")) {
            Ok(0) => Ok(Self { max_lines: usize::MAX, hex: flags.bool("hex") }),
            Ok(max_lines) => Ok(Self { max_lines, hex: flags.bool("hex") }),
            Err(_) => fail(
                USAGE_ERROR,
                "--lines must be the number of lines to show per diff, or 0 for all",
            ),
        }
    }

    /// Returns the removed lines, prefixed with `-`, and the added ones, prefixed with `+`. An
    /// absent value counts as empty.
    pub fn difference(self, was: &[u8], is: &[u8]) -> Vec<String> {
        let are_texts = !self.hex && is_text(was) && is_text(is);
        let pieces = if are_texts { lines } else { rows };
        let (old, new) = (pieces(was), pieces(is));
        let (mut shown, mut left) = (Vec::new(), 0);
        for (removed, added) in hunks(&old, &new) {
            let is_pair = are_texts && removed.len() == added.len();
            let sides = [
                ("-", &old, removed.clone(), &new, added.start),
                ("+", &new, added, &old, removed.start),
            ];
            for (sign, own, indexes, others, beside) in sides {
                for (step, index) in indexes.enumerate() {
                    if shown.len() >= self.max_lines {
                        left += 1;
                        continue;
                    }
                    let line = match are_texts {
                        true => excerpt(own[index], is_pair.then(|| others[beside + step])),
                        false => row(own[index], index * HEX_ROW_BYTES),
                    };
                    shown.push(format!("{sign} {line}"));
                }
            }
        }
        if left > 0 {
            shown.push(format!("... and {left} more lines; --lines=0 shows all"));
        }
        shown
    }
}

/// Whether a value is UTF-8 without NUL bytes. It may contain other control characters.
pub fn is_text(value: &[u8]) -> bool {
    !value.contains(&0) && std::str::from_utf8(value).is_ok()
}

fn lines(value: &[u8]) -> Vec<&[u8]> {
    if value.is_empty() { Vec::new() } else { value.split(|byte| *byte == b'\n').collect() }
}

fn rows(value: &[u8]) -> Vec<&[u8]> {
    value.chunks(HEX_ROW_BYTES).collect()
}

/// Returns the differing ranges of the two lists, as pairs.
fn hunks(old: &[&[u8]], new: &[&[u8]]) -> Vec<(Range<usize>, Range<usize>)> {
    let before = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let (old, new) = (&old[before..], &new[before..]);
    let after = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
    let (old, new) = (&old[..old.len() - after], &new[..new.len() - after]);
    if old.is_empty() && new.is_empty() {
        return Vec::new();
    }
    let width = new.len() + 1;
    if (old.len() + 1).saturating_mul(width) > MAX_LCS_CELLS {
        return vec![(before..before + old.len(), before..before + new.len())];
    }
    // LCS length of the two suffixes, for each pair of start indexes.
    let mut common = vec![0u32; (old.len() + 1) * width];
    for (i, line) in old.iter().enumerate().rev() {
        for (j, other) in new.iter().enumerate().rev() {
            common[i * width + j] = match line == other {
                true => common[(i + 1) * width + j + 1] + 1,
                false => common[(i + 1) * width + j].max(common[i * width + j + 1]),
            };
        }
    }
    let (mut found, mut start, mut end) = (Vec::new(), (0, 0), (0, 0));
    loop {
        let (i, j) = end;
        let is_over = i == old.len() && j == new.len();
        if is_over || (i < old.len() && j < new.len() && old[i] == new[j]) {
            if start != end {
                found.push((before + start.0..before + i, before + start.1..before + j));
            }
            if is_over {
                return found;
            }
            end = (i + 1, j + 1);
            start = end;
        } else if j == new.len()
            || (i < old.len() && common[(i + 1) * width + j] >= common[i * width + j + 1])
        {
            end.0 += 1;
        } else {
            end.1 += 1;
        }
    }
}

/// Formats a line; a long one is cut down to where it differs from its counterpart.
fn excerpt(line: &[u8], other: Option<&[u8]>) -> String {
    let line = std::str::from_utf8(line).expect("a line of UTF-8 is UTF-8");
    let (mut start, mut end) = (0, line.len());
    if line.len() > MAX_LINE_BYTES
        && let Some(other) = other
    {
        let same = |(own, other): &(&u8, &u8)| own == other;
        let before = line.as_bytes().iter().zip(other).take_while(same).count();
        let after = line.as_bytes()[before..]
            .iter()
            .rev()
            .zip(other[before..].iter().rev())
            .take_while(same)
            .count();
        (start, end) = (
            before.saturating_sub(CONTEXT_BYTES),
            (line.len() - after + CONTEXT_BYTES).min(line.len()),
        );
    }
    let start = line.floor_char_boundary(start);
    let end = line.floor_char_boundary(end.min(start + MAX_EXCERPT_BYTES));
    let (before, after) =
        (if start > 0 { "..." } else { "" }, if end < line.len() { "..." } else { "" });
    format!("{before}{}{after}", escape_unprintable(&line[start..end]))
}

/// Formats a hex dump line: offset, bytes, ASCII.
fn row(bytes: &[u8], index: usize) -> String {
    let mut digits = String::new();
    for byte in bytes {
        let _ = write!(digits, " {byte:02x}");
    }
    let ascii = bytes
        .iter()
        .map(|byte| if byte.is_ascii_graphic() || *byte == b' ' { char::from(*byte) } else { '.' });
    format!(
        "{index:08x} {digits:width$}  |{}|",
        ascii.collect::<String>(),
        width = 3 * HEX_ROW_BYTES
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETAIL: DiffOptions = DiffOptions { max_lines: 20, hex: false };

    #[test]
    fn only_lines_that_differ_are_shown() {
        let difference = |was: &str, is: &str| DETAIL.difference(was.as_bytes(), is.as_bytes());
        assert_eq!(difference("a\nb\nc\nd\ne", "a\nB\nc\nd\nd\ne"), ["- b", "+ B", "+ d"]);
        assert_eq!(difference("", "a\nb"), ["+ a", "+ b"]);
        assert_eq!(difference("a\nb\nc", "b\nc"), ["- a"]);
        assert_eq!(difference("same", "same"), Vec::<String>::new());
        let all = (0..30).map(|line| line.to_string()).collect::<Vec<_>>().join("\n");
        let shown = difference("", &all);
        assert_eq!(
            (shown.len(), &shown[19][..], &shown[20][..]),
            (21, "+ 19", "... and 10 more lines; --lines=0 shows all")
        );
    }

    /// JSON is often a single line.
    #[test]
    fn long_lines_are_excerpted() {
        let long =
            |number: u32| format!("{}\"replicas\":{number},{}", "ü".repeat(500), "b".repeat(500));
        let shown = DETAIL.difference(long(2).as_bytes(), long(3).as_bytes());
        assert_eq!(shown.len(), 2);
        assert!(
            shown[0].starts_with("- ...ü")
                && shown[0].contains("\"replicas\":2,bb")
                && shown[0].ends_with("b..."),
            "{shown:?}"
        );
        assert!(shown[0].len() < 120 && shown[1].contains("\"replicas\":3,bb"), "{shown:?}");
        // One is a prefix of the other.
        let shown = DETAIL.difference("a".repeat(200).as_bytes(), "a".repeat(201).as_bytes());
        assert_eq!(shown, [format!("- ...{}", "a".repeat(40)), format!("+ ...{}", "a".repeat(41))]);
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(
            DETAIL.difference(b"", b"\x1b]0;title\x07\r\t\"\\"),
            ["+ \\x1b]0;title\\a\\r\t\"\\"]
        );
        assert_eq!(DETAIL.difference(b"", "\u{202e}\u{9b}".as_bytes()), ["+ \\u202e\\u009b"]);
        let gap = " ".repeat(44);
        let expected =
            [format!("- 00000010  78 00{gap}|x.|"), format!("+ 00000010  1b 00{gap}|..|")];
        assert_eq!(DETAIL.difference(b"0123456789abcdefx\0", b"0123456789abcdef\x1b\0"), expected);
    }

    #[test]
    fn large_values_use_bounded_memory() {
        let many = |first: u32| {
            (first..first + 100_000).map(|line| line.to_string()).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(DETAIL.difference(many(0).as_bytes(), many(200_000).as_bytes()).len(), 21);
    }
}
