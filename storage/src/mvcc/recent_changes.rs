//! The handoff from apply to the watchers: the newest changes, each with the value that it
//! replaced.
//!
//! Both are the index's own items, so an event and its `prev_kv` cost no copy and no disk read. A
//! watcher that has fallen further behind reads frames.

use super::item::{PackedKv, prefetch};
use crate::types::{Record, Revision};
use std::collections::VecDeque;

/// Eight full batches of apply.
const MAX_CHANGES: usize = 2048;
/// Dropping an item writes to it, long after it has left the CPU's cache. So this many of the next
/// ones are prefetched together.
const PREFETCHED_CHANGES: usize = 16;
/// What a record counts besides its key and value, as in a read of frames.
const RECORD_OVERHEAD_BYTES: usize = 64;

struct Change {
    /// A copy of the item's, so that a search touches no item.
    revision: Revision,
    item: PackedKv,
    replaced: Option<PackedKv>,
}

impl Change {
    fn bytes(&self) -> usize {
        self.item.as_ref().len() + self.replaced.as_ref().map_or(0, |item| item.as_ref().len())
    }
}

/// A bounded queue of changes in revision order.
pub struct RecentChanges {
    changes: VecDeque<Change>,
    /// No change above this main revision is missing.
    complete_after: i64,
    bytes: usize,
    max_bytes: usize,
    /// How many changes have left the queue.
    dropped: usize,
}

impl RecentChanges {
    /// An empty queue for the changes after `revision`.
    pub fn new(revision: i64, max_bytes: usize) -> Self {
        Self { changes: VecDeque::new(), complete_after: revision, bytes: 0, max_bytes, dropped: 0 }
    }

    /// Adds the newest change, and drops the oldest ones beyond the limits.
    pub fn push(&mut self, revision: Revision, item: PackedKv, replaced: Option<PackedKv>) {
        if !item.tombstone() && item.resident().is_none() {
            self.complete_after = revision.main;
        }
        let change = Change { revision, item, replaced };
        self.bytes += change.bytes();
        self.changes.push_back(change);
        while (self.bytes > self.max_bytes || self.changes.len() >= MAX_CHANGES)
            && let Some(oldest) = self.changes.pop_front()
        {
            self.dropped = self.dropped.wrapping_add(1);
            if self.dropped.is_multiple_of(PREFETCHED_CHANGES) {
                let next = self.changes.iter().take(PREFETCHED_CHANGES);
                prefetch(
                    next.flat_map(|change| [&change.item].into_iter().chain(&change.replaced)),
                );
            }
            self.bytes -= oldest.bytes();
            self.complete_after = self.complete_after.max(oldest.revision.main);
        }
    }

    /// Like `StateLog::history`; `None` if a change from `from` on may be missing.
    pub fn history(&self, from: i64, to: i64, bytes_max: usize) -> Option<(Vec<Record>, i64)> {
        if from <= self.complete_after || from > to {
            return None;
        }
        let start = self.changes.partition_point(|change| change.revision.main < from);
        let mut records: Vec<Record> = Vec::new();
        let mut bytes = 0;
        for change in self.changes.range(start..).take_while(|change| change.revision.main <= to) {
            let revision = change.revision;
            if bytes >= bytes_max
                && records.last().is_some_and(|last| last.revision.main != revision.main)
            {
                return Some((records, revision.main));
            }
            let kv = change.item.kv();
            bytes += kv.key.len() + kv.value.len() + RECORD_OVERHEAD_BYTES;
            records.push(Record { revision, tombstone: change.item.tombstone(), kv });
        }
        Some((records, to + 1))
    }

    /// The item that the change at `revision` replaced, if it is here and has its value.
    pub fn replaced_by(&self, revision: Revision) -> Option<&PackedKv> {
        let at = self.changes.binary_search_by_key(&revision, |change| change.revision).ok()?;
        self.changes[at].replaced.as_ref().filter(|item| item.resident().is_some())
    }
}
