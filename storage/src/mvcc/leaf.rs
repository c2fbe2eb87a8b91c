//! B+tree leaf with abbreviated keys.
//!
//! Each key is a separate allocation, so a binary search over the keys would miss the CPU cache at
//! every step. The leaf therefore also stores a *hint* for each key: its *head*, which is the seven
//! bytes after the prefix shared by all keys, and a short *fingerprint* of its end. A search runs
//! over the contiguous hints, then compares one or two full keys to confirm. The keys decide.
//!
//! The fingerprint tells keys with the same head apart. For example, the pods of two Deployments
//! share a leaf, and those of each differ only in their last characters.

use super::entry::IndexEntry;
use std::ops::Range;

/// How many entries a leaf holds at most.
pub const LEAF_ENTRIES: usize = 64;

/// The entries in key order.
#[derive(Default)]
pub struct Leaf {
    entries: Vec<IndexEntry>,
    /// The hint for each entry's key.
    hints: Vec<u64>,
    /// A lower bound on the length of the keys' common prefix.
    shared: usize,
}

/// The eight bytes of a key from `at` on, as an order-preserving integer, padded with zeros.
pub fn head(key: &[u8], at: usize) -> u64 {
    let rest = key.get(at..).unwrap_or_default();
    match rest.first_chunk() {
        Some(whole) => u64::from_be_bytes(*whole),
        None => rest
            .iter()
            .zip((0..8).rev())
            .fold(0, |head, (byte, place)| head | u64::from(*byte) << (8 * place)),
    }
}

/// The bits of a hint that hold the key's head. The others hold its fingerprint.
const HEAD: u64 = !0xff;
/// The number of hints in a line of the CPU's cache.
const HINTS_PER_LINE: usize = 8;

/// A key's head from `at` on, followed by its fingerprint.
fn hint(key: &[u8], at: usize) -> u64 {
    let end = head(key, key.len().saturating_sub(8));
    // Multiplicative hashing: the highest byte of the product depends on all eight bytes.
    let fingerprint = (end ^ (end >> 32)).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56;
    (head(key, at) & HEAD) | fingerprint
}

/// Length of the common prefix of two keys.
pub fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(a, b)| a == b).count()
}

impl Leaf {
    fn of(entries: Vec<IndexEntry>) -> Self {
        let mut leaf = Self { entries, ..Self::default() };
        leaf.rebuild_hints();
        leaf
    }

    /// The entries in key order.
    pub fn entries(&self) -> &[IndexEntry] {
        &self.entries
    }

    /// Mutable access to an entry. Its key must not change.
    pub fn entry(&mut self, at: usize) -> &mut IndexEntry {
        &mut self.entries[at]
    }

    fn common_prefix_len(&self) -> usize {
        let ends = self.entries.first().zip(self.entries.last());
        ends.map_or(0, |(first, last)| common_prefix_len(first.key(), last.key()))
    }

    /// Updates the hints after a split, but only if the remaining keys share a longer prefix,
    /// because that reads every key.
    fn narrow(&mut self) {
        if self.common_prefix_len() > self.shared {
            self.rebuild_hints();
        }
    }

    /// Recomputes the shared prefix and all hints.
    fn rebuild_hints(&mut self) {
        self.shared = self.common_prefix_len();
        self.hints.clear();
        self.hints.extend(self.entries.iter().map(|entry| hint(entry.key(), self.shared)));
    }

    /// The positions of the entries with the key's head, and of the first with its fingerprint too.
    fn hinted(&self, key: &[u8]) -> (Range<usize>, Option<usize>) {
        let wanted = hint(key, self.shared);
        // Unlike a binary search, this lets the CPU fetch all cache lines at the same time.
        let first = self.hints.iter().filter(|hint| **hint < wanted & HEAD).count();
        let has_head = |hint: &&u64| **hint & HEAD == wanted & HEAD;
        let places = first..first + self.hints[first..].iter().take_while(has_head).count();
        (places.clone(), places.into_iter().find(|at| self.hints[*at] == wanted))
    }

    /// Loads the hints into the CPU's cache.
    pub fn prefetch_hints(&self) {
        std::hint::black_box(self.hints.iter().step_by(HINTS_PER_LINE).fold(0, |all, it| all ^ it));
    }

    /// The entries that [`Self::find`] will probably compare: the key's own, or its neighbours.
    pub fn likely_compared(&self, key: &[u8]) -> &[IndexEntry] {
        let (Range { start, .. }, likely) = self.hinted(key);
        let neighbours = start.saturating_sub(1)..self.entries.len().min(start + 1);
        &self.entries[likely.map_or(neighbours, |at| at..at + 1)]
    }

    /// Returns the key's position, or its insertion point.
    pub fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (equal_heads, likely) = self.hinted(key);
        if let Some(at) = likely.filter(|at| self.entries[*at].key() == key) {
            return Ok(at);
        }
        let first = equal_heads.start;
        let by_key = |entry: &IndexEntry| entry.key().cmp(key);
        let place = self.entries[equal_heads]
            .binary_search_by(by_key)
            .map(|at| first + at)
            .map_err(|at| first + at);
        let Err(at) = place else { return place };
        // A key without the shared prefix may still have the same head as another one, so the
        // neighbours are compared, too.
        let after = at == 0 || self.entries[at - 1].key() < key;
        let before = self.entries.get(at).is_none_or(|entry| key < entry.key());
        if after && before { place } else { self.entries.binary_search_by(by_key) }
    }

    /// Inserts an entry at the position that [`Leaf::find`] returned. If the leaf splits, returns
    /// its right half.
    pub fn insert(&mut self, at: usize, entry: IndexEntry) -> Option<Leaf> {
        if self.entries.len() < LEAF_ENTRIES {
            self.put(at, entry);
            return None;
        }
        // Ascending inserts leave full leaves behind.
        if at == LEAF_ENTRIES {
            return Some(Self::of(vec![entry]));
        }
        let mut right = Self {
            entries: self.entries.split_off(LEAF_ENTRIES / 2),
            hints: self.hints.split_off(LEAF_ENTRIES / 2),
            shared: self.shared,
        };
        right.narrow();
        self.narrow();
        match at.checked_sub(self.entries.len()) {
            Some(at) => right.put(at, entry),
            None => self.put(at, entry),
        }
        Some(right)
    }

    fn put(&mut self, at: usize, entry: IndexEntry) {
        // The search has just compared this neighbour, so it is in the CPU's cache.
        let neighbour = self.entries.get(at.saturating_sub(1));
        let fits = neighbour
            .is_some_and(|other| common_prefix_len(other.key(), entry.key()) >= self.shared);
        let hint = hint(entry.key(), self.shared);
        self.entries.insert(at, entry);
        if fits {
            self.hints.insert(at, hint);
        } else {
            self.rebuild_hints();
        }
    }

    /// Removes an entry.
    pub fn remove(&mut self, at: usize) -> IndexEntry {
        self.hints.remove(at);
        self.entries.remove(at)
    }

    /// Appends the entries of the next leaf to the right.
    pub fn append(&mut self, mut right: Leaf) {
        self.entries.append(&mut right.entries);
        self.rebuild_hints();
    }
}

#[cfg(test)]
mod tests {
    use super::super::item::PackedKv;
    use super::*;
    use crate::types::{KeyValue, Record, Revision};
    use proptest::prelude::*;

    fn entry(key: &[u8]) -> IndexEntry {
        let kv = KeyValue { key: key.to_vec().into(), ..KeyValue::default() };
        IndexEntry::new(PackedKv::new(
            &Record { revision: Revision::new(2, 0), tombstone: false, kv },
            true,
        ))
    }

    #[test]
    fn heads_sort_as_keys_do_and_pad_with_zeros() {
        assert_eq!(head(b"abcdefghij", 2), u64::from_be_bytes(*b"cdefghij"));
        assert_eq!(head(b"abc", 1), 0x6263_0000_0000_0000);
        assert_eq!((head(b"abc", 3), head(b"abc", 9)), (0, 0));
    }

    /// Keys over a small alphabet with shared prefixes, and with zeros that look like padding.
    fn keys() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let beginning = prop::sample::select(vec![
            &b""[..],
            b"/registry/pods/",
            b"/registry/p",
            b"\0\0\0\0\0\0\0\0\0",
        ]);
        let key = (
            beginning,
            prop::collection::vec(prop::sample::select(vec![0u8, 1, b'a', 255]), 0..12),
        );
        prop::collection::vec(key.prop_map(|(beginning, rest)| [beginning, &rest].concat()), 0..200)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn every_key_is_found_where_it_belongs(inserted in keys(), removed in keys(), probes in keys()) {
            let (mut leaf, mut sorted) = (Leaf::default(), Vec::<Vec<u8>>::new());
            for key in inserted {
                let place = sorted.binary_search(&key);
                prop_assert_eq!(leaf.find(&key), place);
                let Err(at) = place else { continue };
                sorted.insert(at, key.clone());
                if let Some(right) = leaf.insert(at, entry(&key)) {
                    prop_assert!(right.find(&sorted[sorted.len() - 1]).is_ok());
                    leaf.append(right);
                    // Remove half of the entries, so that more fit.
                    while leaf.entries().len() > LEAF_ENTRIES / 2 {
                        leaf.remove(7);
                        sorted.remove(7);
                    }
                }
            }
            for key in removed.iter().chain(sorted.clone().iter().step_by(3)) {
                if let Ok(at) = leaf.find(key) {
                    prop_assert_eq!(leaf.remove(at).key().to_vec(), sorted.remove(at));
                }
            }
            for key in probes.iter().chain(&sorted) {
                prop_assert_eq!(leaf.find(key), sorted.binary_search(key));
            }
        }
    }
}
