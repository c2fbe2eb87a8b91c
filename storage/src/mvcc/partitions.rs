//! Prefix statistics: partitions the key space by prefix, using the B+tree's subtree sums. Computed
//! on demand, with no extra state.
//!
//! A partition costs two tree searches, a few microseconds, however many keys it has. Writers are
//! blocked for a few partitions at most.

use super::Store;
use super::raise::FIRST_KEY;
use super::sum::KeyTotals;
use super::txn::successor;

/// Partitions summed per index lock acquisition.
const PARTITIONS_PER_LOCK: usize = 16;

/// The keys with one prefix, or a single key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPartition {
    /// The prefix, or the key.
    pub name: Vec<u8>,
    /// Whether it is a single key. Other keys may have it as their prefix.
    pub is_key: bool,
    /// Their counts and sizes.
    pub sum: KeyTotals,
}

/// The exclusive range end for `prefix`; `None` if it is unbounded.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < 0xff)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

impl Store {
    /// All keys with `prefix`, as one partition.
    pub fn prefix_total(&self, prefix: &[u8]) -> KeyPartition {
        let index = self.index.read();
        let upto =
            prefix_end(prefix).map_or_else(|| index.tree.sum(), |end| index.tree.sum_below(&end));
        KeyPartition {
            name: prefix.to_vec(),
            is_key: false,
            sum: upto - index.tree.sum_below(prefix.max(FIRST_KEY)),
        }
    }

    /// Bytes of the keys and values from `from` up to `to` (`None` is unbounded). Includes
    /// unpublished changes.
    pub fn bytes_between(&self, from: &[u8], to: Option<&[u8]>) -> u64 {
        let index = self.index.read();
        let upto = to.map_or_else(|| index.tree.sum(), |to| index.tree.sum_below(to));
        (upto - index.tree.sum_below(from)).bytes
    }

    /// Bytes of a key and its value; `None` if it doesn't exist. Includes unpublished changes.
    pub fn bytes_of(&self, key: &[u8]) -> Option<u64> {
        let index = self.index.read();
        index.tree.get(key).filter(|entry| entry.live()).map(|entry| entry.sum().bytes)
    }

    /// Partitions the keys with `prefix`, in key order. `length` returns the length of a key's
    /// partition name; if that is the whole key, the key is its own partition. Returns `None` for
    /// more than `max_parts` partitions. Writes may happen between two partitions.
    pub fn parts(
        &self,
        prefix: &[u8],
        length: &dyn Fn(&[u8]) -> usize,
        max_parts: usize,
    ) -> Option<Vec<KeyPartition>> {
        let mut parts = Vec::new();
        self.visit_parts(prefix, prefix, length, &mut |part| {
            parts.push(part);
            parts.len() <= max_parts
        });
        (parts.len() <= max_parts).then_some(parts)
    }

    /// Like [`Self::parts`], from the key `from` on, until `visit` returns false. It must be quick,
    /// because it blocks writers.
    pub fn visit_parts(
        &self,
        prefix: &[u8],
        from: &[u8],
        length: &dyn Fn(&[u8]) -> usize,
        visit: &mut dyn FnMut(KeyPartition) -> bool,
    ) {
        let mut from = from.max(prefix).max(FIRST_KEY).to_vec();
        loop {
            let index = self.index.read();
            let mut below = index.tree.sum_below(&from);
            for _ in 0..PARTITIONS_PER_LOCK {
                let Some(key) = index
                    .tree
                    .iter_from(&from)
                    .next()
                    .map(|entry| entry.key())
                    .filter(|key| key.starts_with(prefix))
                else {
                    return;
                };
                let name = key[..length(key).clamp(prefix.len(), key.len())].to_vec();
                let is_key = name.len() == key.len();
                let next = if is_key { Some(successor(key)) } else { prefix_end(&name) };
                let upto = next
                    .as_ref()
                    .map_or_else(|| index.tree.sum(), |next| index.tree.sum_below(next));
                let wants_more = visit(KeyPartition { name, is_key, sum: upto - below });
                let Some(next) = next.filter(|_| wants_more) else { return };
                (from, below) = (next, upto);
            }
        }
    }

    /// Length of the common prefix of all keys with `prefix`; `None` if there are none.
    pub fn common_prefix_len(&self, prefix: &[u8]) -> Option<usize> {
        let index = self.index.read();
        let first = index.tree.iter_from(prefix.max(FIRST_KEY)).next()?.key();
        let last = index.tree.last_below(prefix_end(prefix).as_deref())?.key();
        first.starts_with(prefix).then(|| super::leaf::common_prefix_len(first, last))
    }
}

#[cfg(test)]
mod tests {
    use super::super::StoreBuilder;
    use super::*;
    use crate::statelog::testing::FakeFrames;
    use crate::statelog::{FrameTable, StateLog};
    use crate::types::{KeyValue, Record, Revision};
    use std::sync::Arc;

    /// Some keys were put once, others often, and some were deleted.
    fn store(keys: impl Iterator<Item = String>) -> (Store, Vec<Record>) {
        let mut records = Vec::new();
        for (number, key) in keys.enumerate() {
            for change in 0..=number % 3 {
                let main = 2 + records.len() as i64;
                let tombstone = change == 2;
                let value = if tombstone { String::new() } else { "v".repeat(number % 100) };
                let kv = KeyValue {
                    key: key.clone().into(),
                    value: value.into(),
                    mod_revision: main,
                    ..KeyValue::default()
                };
                records.push(Record { revision: Revision::new(main, 0), tombstone, kv });
            }
        }
        let log = Arc::new(StateLog::with_frames(
            Arc::new(FakeFrames::default()),
            FrameTable::default(),
            None,
        ));
        let mut builder = StoreBuilder::new(1 << 20);
        records.iter().for_each(|record| builder.add(record));
        (builder.finish(log, -1), records)
    }

    /// Sums the records of the selected keys.
    fn expected(records: &[Record], is_included: impl Fn(&[u8]) -> bool) -> KeyTotals {
        let mut sum = KeyTotals::default();
        for (place, record) in
            records.iter().enumerate().filter(|(_, record)| is_included(&record.kv.key))
        {
            let bytes = (record.kv.key.len() + record.kv.value.len()) as u64;
            sum += KeyTotals { keys: 0, bytes: 0, revisions: 1, history: bytes };
            let is_last = records.get(place + 1).is_none_or(|next| next.kv.key != record.kv.key);
            if is_last && !record.tombstone {
                sum += KeyTotals { keys: 1, bytes, ..KeyTotals::default() };
            }
        }
        sum
    }

    #[test]
    fn parts_hold_what_their_keys_hold() {
        let names = ["/registry/pods/", "/registry/nodes/", "/registry/events/", "\u{ff}"];
        let (store, records) = store(
            (0..9000)
                .map(|number| format!("{}{number:05}", names[number % 7 % 4]))
                .chain(["/registry".into()]),
        );
        let second_slash = |key: &[u8]| {
            key.iter()
                .enumerate()
                .filter(|(_, byte)| **byte == b'/')
                .nth(2)
                .map_or(key.len(), |(at, _)| at + 1)
        };
        let parts = store.parts(b"/", &second_slash, 100).expect("there are few");
        assert_eq!(
            parts
                .iter()
                .map(|part| (String::from_utf8_lossy(&part.name).into_owned(), part.is_key))
                .collect::<Vec<_>>(),
            ["/registry", "/registry/events/", "/registry/nodes/", "/registry/pods/"]
                .map(|name| (name.to_owned(), name == "/registry"))
        );
        for part in &parts {
            let is_included = |key: &[u8]| {
                if part.is_key { key == part.name } else { key.starts_with(&part.name) }
            };
            assert_eq!(part.sum, expected(&records, is_included), "{part:?}");
        }
        assert_eq!(store.prefix_total(b"").sum, expected(&records, |_| true));
        assert_eq!(store.prefix_total(b"/").sum, parts.iter().map(|part| part.sum).sum());
        assert_eq!(store.prefix_total(b"/registry/x").sum, KeyTotals::default());
        assert_eq!(store.parts(b"/", &second_slash, 3), None);
        assert_eq!(store.parts(b"/registry/x", &second_slash, 3), Some(Vec::new()));
    }

    #[test]
    fn what_keys_have_in_common_is_found() {
        let (store, _) = store((0..300).map(|number| format!("/registry/pods/{number:03}")));
        assert_eq!(store.common_prefix_len(b""), Some("/registry/pods/".len()));
        assert_eq!(store.common_prefix_len(b"/registry/pods/29"), Some("/registry/pods/29".len()));
        assert_eq!(
            store.common_prefix_len(b"/registry/pods/299"),
            Some("/registry/pods/299".len())
        );
        assert_eq!(
            (store.common_prefix_len(b"/x"), store.common_prefix_len(b"\xff")),
            (None, None)
        );
    }
}
