//! Line diff of two values (Myers' algorithm), safe to print on a terminal: control
//! characters are escaped, and binary values are shown as a hex dump. Kubernetes objects are
//! compared as YAML.

use rusd_ctl::args::Flags;
use rusd_ctl::exit::{Outcome, fail};
use rusd_ctl::native::USAGE_ERROR;
use rusd_ctl::print::{HEX_ROW_BYTES, hex_row, is_text};
use rusd_gocompat::escape_unprintable;
use rusd_kube::{View, is_secret};
use similar::DiffTag;
use similar::algorithms::{Capture, Replace, myers};
use std::ops::Range;
use std::time::{Duration, Instant};

/// The search takes quadratic time for unrelated values. After this long, the lines that it has not
/// matched count as replaced.
const DIFF_TIMEOUT: Duration = Duration::from_millis(200);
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
    secrets: bool,
}

impl DiffOptions {
    /// All lines, without the contents of Secrets.
    pub const WHOLE: Self = Self { max_lines: usize::MAX, hex: false, secrets: false };

    pub fn read(flags: &Flags) -> Outcome<Self> {
        let Ok(lines) = usize::try_from(flags.int("lines")) else {
            return fail(
                USAGE_ERROR,
                "--lines must be the number of lines to show per diff, or 0 for all",
            );
        };
        let max_lines = if lines == 0 { usize::MAX } else { lines };
        Ok(Self { max_lines, hex: flags.bool("hex"), secrets: flags.bool("show-secrets") })
    }

    /// Whether one of the values is a Secret that was not asked for.
    pub fn hides(self, key: &[u8], was: &[u8], is: &[u8]) -> bool {
        !self.secrets && (is_secret(key, was) || is_secret(key, is))
    }

    /// Like [`Self::difference`], for people: it decodes Kubernetes objects, and hides Secrets even
    /// with `--hex`.
    pub fn describe(self, key: &[u8], was: &[u8], is: &[u8]) -> Vec<String> {
        let is_hidden = self.hides(key, was, is);
        if was == is || (self.hex && !is_hidden) {
            return self.difference(was, is);
        }
        let view = View { secrets: self.secrets, managed_fields: false, large: true };
        let Some(texts) = view.compare(key, was, is) else { return self.difference(was, is) };
        let [old, new] =
            [&texts.old, &texts.new].map(|text| text.strip_suffix('\n').unwrap_or(text).as_bytes());
        let mut shown = Self { hex: false, ..self }.changed_lines(old, new, true);
        if shown.is_empty() {
            shown.push("only managedFields or the encoding changed".into());
        } else if is_hidden && shown.iter().any(|line| line.contains("(hidden")) {
            shown.push("--show-secrets shows the hidden values".into());
        }
        if let Some(manager) = texts.manager {
            shown.insert(0, format!("written by {}", excerpt(manager.as_bytes(), None)));
        }
        shown
    }

    /// Returns the removed lines, prefixed with `-`, and the added ones, prefixed with `+`. An
    /// absent value counts as empty.
    pub fn difference(self, was: &[u8], is: &[u8]) -> Vec<String> {
        self.changed_lines(was, is, false)
    }

    /// In YAML, each change follows the unchanged lines under which it is nested.
    fn changed_lines(self, was: &[u8], is: &[u8], is_yaml: bool) -> Vec<String> {
        let are_texts = !self.hex && is_text(was) && is_text(is);
        let pieces = if are_texts { lines } else { rows };
        let (old, new) = (pieces(was), pieces(is));
        let (mut shown, mut left) = (Vec::new(), 0);
        let mut unchanged_from = 0;
        let mut room = self.max_lines;
        for (removed, added) in hunks(&old, &new) {
            if is_yaml && room > 0 {
                let first = old[removed.clone()].first().or(new[added.clone()].first());
                let above = old.get(unchanged_from..removed.start).unwrap_or_default();
                shown.extend(first.into_iter().flat_map(|first| parents(above, first)));
                unchanged_from = removed.end;
            }
            let is_pair = are_texts && removed.len() == added.len();
            let sides = [
                ("-", &old, removed.clone(), &new, added.start),
                ("+", &new, added, &old, removed.start),
            ];
            for (sign, own, indexes, others, beside) in sides {
                for (step, index) in indexes.enumerate() {
                    if room == 0 {
                        left += 1;
                        continue;
                    }
                    room -= 1;
                    let line = match are_texts {
                        true => excerpt(own[index], is_pair.then(|| others[beside + step])),
                        false => hex_row(own[index], index * HEX_ROW_BYTES),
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

/// Formats those of the YAML lines `above` under which `line` is nested.
fn parents(above: &[&[u8]], line: &[u8]) -> Vec<String> {
    // The dash of a list item is not indented further than the list's key.
    let level = |line: &[u8]| match line.trim_ascii_start() {
        [] => usize::MAX,
        text => line.len() - text.len() + usize::from(text.starts_with(b"- ")),
    };
    let mut inner = level(line);
    let mut found = Vec::new();
    for line in above.iter().rev() {
        if level(line) < inner {
            inner = level(line);
            found.push(format!("  {}", excerpt(line, None)));
        }
    }
    found.reverse();
    found
}

fn lines(value: &[u8]) -> Vec<&[u8]> {
    if value.is_empty() { Vec::new() } else { value.split(|byte| *byte == b'\n').collect() }
}

fn rows(value: &[u8]) -> Vec<&[u8]> {
    value.chunks(HEX_ROW_BYTES).collect()
}

/// Returns the differing ranges of the two lists, as pairs.
fn hunks(old: &[&[u8]], new: &[&[u8]]) -> Vec<(Range<usize>, Range<usize>)> {
    // `capture_diff` would also shift the hunks, which has no deadline.
    let mut hook = Replace::new(Capture::new());
    let deadline = Some(Instant::now() + DIFF_TIMEOUT);
    let Ok(()) = myers::diff_deadline(&mut hook, old, 0..old.len(), new, 0..new.len(), deadline);
    let changes = hook.into_inner().into_ops().into_iter().filter(|op| op.tag() != DiffTag::Equal);
    changes.map(|op| (op.old_range(), op.new_range())).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    const DETAIL: DiffOptions = DiffOptions { max_lines: 20, hex: false, secrets: false };

    #[test]
    fn objects_are_compared_as_yaml_and_secrets_are_hidden() {
        let [old, new] = ["b2xk", "bmV3"].map(|pin| {
            let metadata = format!(r#"{{"managedFields":[{{"manager":"helm","time":"{pin}"}}]}}"#);
            let data = format!(r#"{{"a":"","pin":"{pin}"}}"#);
            format!(r#"{{"apiVersion":"v1","kind":"Secret","metadata":{metadata},"data":{data}}}"#)
        });
        let describe = |hex, secrets| {
            DiffOptions { hex, secrets, ..DETAIL }.describe(b"key", old.as_bytes(), new.as_bytes())
        };
        let shown = ["written by helm", "  data:", "-   pin: b2xk", "+   pin: bmV3"];
        assert_eq!(describe(false, true), shown);
        assert_eq!(
            describe(false, false)[2..4],
            ["-   pin: (hidden)", "+   pin: (hidden, changed)"]
        );
        assert_eq!(describe(true, false), describe(false, false));
        assert!(describe(true, true)[0].starts_with("- 000000"));
        assert_eq!(DETAIL.describe(b"/app/secrets/db/pin", b"1", b"2"), ["- 1", "+ 2"]);
    }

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
    fn distant_changes_in_a_long_value_are_separate() {
        let middle = "same\n".repeat(1100);
        let [old, new] = [format!("a\n{middle}b"), format!("A\n{middle}B")];
        assert_eq!(DETAIL.difference(old.as_bytes(), new.as_bytes()), ["- a", "+ A", "- b", "+ B"]);
    }

    /// A complete search would compare 10^10 pairs of lines.
    #[test]
    fn large_unrelated_values_count_as_replaced() {
        let many = |first: u32| {
            (first..first + 100_000).map(|line| line.to_string()).collect::<Vec<_>>().join("\n")
        };
        assert_eq!(DETAIL.difference(many(0).as_bytes(), many(200_000).as_bytes()).len(), 21);
    }
}
