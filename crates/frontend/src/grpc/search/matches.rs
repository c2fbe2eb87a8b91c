//! Collects the matches for one search response: the first ones in key order, regardless of the
//! order in which they are read.

use bytes::Bytes;
use memchr::memmem::Finder;
use rusd_api::inspect::Found;
use rusd_storage::mvcc::SearchHit;
use std::collections::BTreeMap;

/// Approximate size limit of a message, which may always hold one result. Clients accept 4 MiB.
const MESSAGE_BYTES: usize = 1 << 20;
/// Approximate size of a result, besides key and value.
const OVERHEAD_BYTES: usize = 64;
/// Length of a value excerpt: about two lines.
const EXCERPT_BYTES: usize = 200;
/// Context before the match, short enough for the match to be in the first line.
const CONTEXT_BYTES: usize = 60;

/// A substring to search for, ignoring ASCII case.
pub struct Pattern {
    finder: Finder<'static>,
    lowered: Vec<u8>,
}

impl Pattern {
    /// An empty pattern matches everything.
    pub fn new(pattern: &[u8]) -> Self {
        Self {
            finder: Finder::new(&pattern.to_ascii_lowercase()).into_owned(),
            lowered: Vec::new(),
        }
    }

    /// Whether it matches everything.
    pub fn is_empty(&self) -> bool {
        self.finder.needle().is_empty()
    }

    /// Returns the offset of the first match, in linear time.
    pub fn find(&mut self, text: &[u8]) -> Option<usize> {
        if self.is_empty() {
            return Some(0);
        }
        self.lowered.clear();
        self.lowered.extend_from_slice(text);
        self.lowered.make_ascii_lowercase();
        self.finder.find(&self.lowered)
    }
}

/// The matches, by the position of their keys.
pub struct Matches {
    found: BTreeMap<usize, Found>,
    bytes: usize,
    limit: usize,
    /// Matches from this position on were dropped.
    end: usize,
    /// Bytes of values scanned.
    pub read_bytes: u64,
}

impl Matches {
    /// Collects up to `limit` matches.
    pub fn new(limit: usize) -> Self {
        Self { found: BTreeMap::new(), bytes: 0, limit, end: usize::MAX, read_bytes: 0 }
    }

    /// Number of matches.
    pub fn len(&self) -> usize {
        self.found.len()
    }

    /// Whether later keys can be skipped.
    pub fn is_full(&self) -> bool {
        self.end < usize::MAX || self.len() >= self.limit || self.bytes >= MESSAGE_BYTES
    }

    /// Adds a key if its value contains the pattern.
    pub fn check(&mut self, candidate: &SearchHit<'_>, pattern: &mut Pattern) {
        self.read_bytes += candidate.value.len() as u64;
        if candidate.place >= self.end {
            return;
        }
        let Some(at) = pattern.find(candidate.value) else { return };
        let found = Found {
            key: Bytes::copy_from_slice(candidate.key),
            create_revision: candidate.create_revision,
            mod_revision: candidate.mod_revision,
            version: candidate.version,
            lease: candidate.lease,
            value_bytes: candidate.value.len() as u64,
            value_begin: Bytes::copy_from_slice(excerpt(
                candidate.value,
                at,
                pattern.finder.needle().len(),
            )),
        };
        self.bytes += size(&found);
        self.found.insert(candidate.place, found);
        while (self.found.len() > self.limit || self.bytes > MESSAGE_BYTES && self.found.len() > 1)
            && let Some((position, found)) = self.found.pop_last()
        {
            self.bytes -= size(&found);
            self.end = position;
        }
    }

    /// Returns the matches in key order, and whether later ones were dropped.
    pub fn into_found(self) -> (Vec<Found>, bool) {
        (self.found.into_values().collect(), self.end < usize::MAX)
    }
}

fn size(found: &Found) -> usize {
    found.key.len() + found.value_begin.len() + OVERHEAD_BYTES
}

/// Returns the start of a value, or the bytes around the match at `at` if that is further in. Does
/// not split UTF-8 characters.
fn excerpt(value: &[u8], at: usize, length: usize) -> &[u8] {
    let from = if at + length <= EXCERPT_BYTES {
        0
    } else {
        at.saturating_sub(CONTEXT_BYTES).min(value.len() - EXCERPT_BYTES)
    };
    let end = (from + EXCERPT_BYTES).min(value.len());
    // A UTF-8 character has at most four bytes. Binary data is cut anywhere.
    let is_cut = |at: &usize| *at > 0 && value.get(*at).is_some_and(|byte| byte & 0xc0 == 0x80);
    let begin = (from..from + 4).find(|at| !is_cut(at)).unwrap_or(from);
    let end = (end.saturating_sub(3)..=end).rev().find(|at| !is_cut(at)).unwrap_or(end);
    &value[begin.min(end)..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(position: usize, value: &str) -> SearchHit<'_> {
        SearchHit {
            place: position,
            key: b"k",
            value: value.as_bytes(),
            create_revision: 1,
            mod_revision: 2,
            version: 3,
            lease: 4,
        }
    }

    #[test]
    fn the_first_keys_win_regardless_of_read_order() {
        let (mut matches, mut pattern) = (Matches::new(2), Pattern::new(b"X"));
        for (position, value) in [(9, "x"), (3, "aX"), (5, "y"), (7, "x"), (8, "x"), (1, "x")] {
            matches.check(&candidate(position, value), &mut pattern);
        }
        assert_eq!(matches.found.keys().copied().collect::<Vec<_>>(), [1, 3]);
        assert!(matches.is_full() && matches.into_found().1, "others were left out");
    }

    #[test]
    fn a_message_has_no_hole_where_a_long_key_was() {
        let (mut matches, mut pattern) = (Matches::new(100), Pattern::new(b""));
        let long = vec![b'k'; MESSAGE_BYTES];
        matches.check(&candidate(1, ""), &mut pattern);
        matches.check(&SearchHit { key: &long, ..candidate(2, "") }, &mut pattern);
        matches.check(&candidate(3, ""), &mut pattern);
        assert_eq!(matches.found.keys().copied().collect::<Vec<_>>(), [1]);
        let mut matches = Matches::new(100);
        matches.check(&SearchHit { key: &long, ..candidate(2, "") }, &mut pattern);
        assert_eq!((matches.len(), matches.into_found().1), (1, false), "one always fits");
    }

    #[test]
    fn excerpts_contain_the_match() {
        let value = format!("{}needle{}", "ä".repeat(300), "ö".repeat(300));
        let at = Pattern::new(b"NEEDLE").find(value.as_bytes()).expect("it is there");
        assert_eq!(at, 600);
        let shown =
            std::str::from_utf8(excerpt(value.as_bytes(), at, 6)).expect("whole characters");
        assert_eq!((shown.find("needle"), shown.len()), (Some(CONTEXT_BYTES), EXCERPT_BYTES));
        // Here the excerpt would start or end inside a character.
        let odd = value.replace("needle", "yneedle");
        let shown =
            std::str::from_utf8(excerpt(odd.as_bytes(), at + 1, 6)).expect("whole characters");
        assert_eq!(
            (shown.find("needle"), shown.len()),
            (Some(CONTEXT_BYTES - 1), EXCERPT_BYTES - 1)
        );
        let odd = format!("x{value}");
        assert!(
            std::str::from_utf8(excerpt(odd.as_bytes(), 0, 0))
                .is_ok_and(|shown| shown.len() == EXCERPT_BYTES - 1)
        );
        assert_eq!(excerpt(b"short", 1, 2), b"short");
        assert_eq!(excerpt(&[0x80; 500], 400, 5).len(), EXCERPT_BYTES, "binary data");
        assert_eq!(excerpt(b"", 0, 0), b"");
    }
}
