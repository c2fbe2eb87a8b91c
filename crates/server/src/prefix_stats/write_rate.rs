//! Estimates the recent write rate per prefix by sampling MVCC history. The window is cut into
//! slices; on a busy store only the first revisions of each slice are read, and the count is
//! extrapolated.

use crate::Server;
use rusd_storage::mvcc::{KeyPartition, ReadError, Store};
use std::time::Duration;

/// Sampling window, if the member knows its revision at the window's start.
const WINDOW: Duration = Duration::from_secs(5);
/// Enough slices to detect a write burst of a third of a second.
const SLICES: i64 = 16;
/// Bytes read per slice. All slices together take a few milliseconds.
const SLICE_BYTES: usize = 256 << 10;
/// A revision with more changes, such as a prefix deletion, is an outlier: it is counted once and
/// not extrapolated.
const MAX_TYPICAL_CHANGES: usize = 1000;
/// A partition that contains a key sorts at most this many positions before it.
const MAX_LOOKBEHIND: usize = 4;

/// Returns the window's length, the changes per partition, and the total for keys that start with
/// `prefix`. `parts` must be sorted by name.
pub fn count(
    server: &Server,
    store: &Store,
    prefix: &[u8],
    parts: &[KeyPartition],
) -> (Duration, Vec<u64>, u64) {
    let unknown = || (Duration::ZERO, vec![0; parts.len()], 0);
    let Some((since, window)) = server.revision_times.since(WINDOW) else { return unknown() };
    let to = store.revision();
    // The revisions that a raise has skipped are no writes.
    let since = since.max(store.last_raise(to).unwrap_or(0));
    let from = (since + 1).max(store.oldest());
    let mut tally = ChangeCounts::new(prefix, parts);
    let step = (to - from) / SLICES + 1;
    for first in (0..SLICES)
        .map(|slice| from.saturating_add(slice * step))
        .take_while(|first| from <= to && *first <= to)
    {
        // A concurrent compaction or snapshot install removed these revisions. The next request
        // will succeed.
        if tally.slice(store, first, to.min(first.saturating_add(step - 1))).is_err() {
            return unknown();
        }
    }
    // Assume that compacted revisions resembled the remaining ones.
    let factor = (to - since) as f64 / (to - from + 1).max(1) as f64;
    let mut changes: Vec<u64> =
        tally.sums.iter().map(|sum| (sum * factor).round() as u64).collect();
    let all = changes.iter().sum();
    changes.truncate(parts.len());
    (window, changes, all)
}

/// Changes per partition. An extra last element counts keys that have no partition yet.
struct ChangeCounts<'a> {
    prefix: &'a [u8],
    parts: &'a [KeyPartition],
    sums: Vec<f64>,
}

impl<'a> ChangeCounts<'a> {
    fn new(prefix: &'a [u8], parts: &'a [KeyPartition]) -> Self {
        Self { prefix, parts, sums: vec![0.0; parts.len() + 1] }
    }

    /// Adds the changes of the revisions [first, last].
    fn slice(&mut self, store: &Store, first: i64, last: i64) -> Result<(), ReadError> {
        // Partition indexes of the changes to extrapolate, and where those of `revision` start.
        let (mut typical, mut begin) = (Vec::new(), 0);
        let (mut revision, mut changes, mut bytes, mut bytes_before) = (0, 0, 0, 0);
        let next = store.visit_history(first, last, &mut |main, key, record_bytes| {
            if main != revision {
                if bytes >= SLICE_BYTES {
                    return false;
                }
                (revision, changes, begin, bytes_before) = (main, 0, typical.len(), bytes);
            }
            (changes, bytes) = (changes + 1, bytes + record_bytes);
            if key.starts_with(self.prefix) {
                typical.push(partition_index(self.parts, key).unwrap_or(self.parts.len()));
            }
            if changes > MAX_TYPICAL_CHANGES {
                typical.drain(begin..).for_each(|index| self.sums[index] += 1.0);
                bytes = bytes_before;
            }
            true
        })?;
        let weight = (last - first + 1) as f64 / (next - first).max(1) as f64;
        typical.into_iter().for_each(|index| self.sums[index] += weight);
        Ok(())
    }
}

/// Index of the key's partition. A new key may have none yet.
fn partition_index(parts: &[KeyPartition], key: &[u8]) -> Option<usize> {
    let upto = parts.partition_point(|part| part.name[..] <= *key);
    let holds = |part: &KeyPartition| {
        if part.is_key { part.name == key } else { key.starts_with(&part.name) }
    };
    (upto.saturating_sub(MAX_LOOKBEHIND)..upto).rev().find(|index| holds(&parts[*index]))
}

#[test]
fn a_key_maps_to_its_partition() {
    let part =
        |name: &str, is_key| KeyPartition { name: name.into(), is_key, sum: Default::default() };
    let parts = [
        part("/a", true),
        part("/a/", false),
        part("/b", true),
        part("/b/x/", false),
        part("/b/y/", false),
    ];
    for (key, expected) in [
        ("/a", Some(0)),
        ("/a/1", Some(1)),
        ("/aa", None),
        ("/b", Some(2)),
        ("/b/x/1", Some(3)),
        ("/", None),
    ] {
        assert_eq!(partition_index(&parts, key.as_bytes()), expected, "{key}");
    }
}
