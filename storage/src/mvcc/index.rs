//! The in-memory key index, behind the index lock: the B+tree, the count deltas, and the value
//! cache with its clock eviction.

use super::count_deltas::CountDeltas;
use super::crc_segments::Segments;
use super::entry::IndexEntry;
use super::item::PackedKv;
use super::recent_changes::RecentChanges;
use super::tree::KeyTree;
use super::value_cache::{CacheBudget, CacheUsage, LargeWrites};
use crate::types::{KeyValue, Record, Revision};
use bytes::Bytes;
use std::borrow::Borrow;

/// Maximum leaves that the eviction clock scans per change: about 4,000 keys, which takes 0.25 ms.
const CLOCK_LEAVES: usize = 64;

/// The key index and its value cache.
pub struct KeyIndex {
    pub tree: KeyTree,
    /// Total number of indexed changes.
    pub changes: usize,
    pub resident: CacheUsage,
    pub budget: CacheBudget,
    pub recent: RecentChanges,
    large_writes: LargeWrites,
    /// CRCs of the records that were applied and not yet compacted.
    pub(super) applied_crcs: Segments,
    /// The clock hand: the last key that eviction has scanned.
    clock: Option<PackedKv>,
    count_deltas: CountDeltas,
}

impl KeyIndex {
    /// An index of a finished tree, as of `revision`.
    pub fn new(tree: KeyTree, resident: CacheUsage, budget: CacheBudget, revision: i64) -> Self {
        Self {
            tree,
            changes: 0,
            resident,
            budget,
            recent: RecentChanges::new(revision, budget.recent_bytes()),
            large_writes: LargeWrites::default(),
            applied_crcs: Segments::default(),
            clock: None,
            count_deltas: CountDeltas::new(revision),
        }
    }

    /// Applies a change of a key. Only the writer calls this.
    pub fn apply(&mut self, record: &Record) {
        self.change(&record.kv.key, |_| record);
    }

    /// Applies the record that `make` returns for the key's previous item, with one lookup.
    /// Returns the record and that item.
    fn change<R: Borrow<Record>>(
        &mut self,
        key: &[u8],
        make: impl FnOnce(Option<&PackedKv>) -> R,
    ) -> (R, Option<PackedKv>) {
        let budget = self.budget;
        let (made, item, replaced) = self.tree.upsert(key, |entry| {
            let made = make(entry.as_ref().map(|entry| &entry.item));
            let record: &Record = made.borrow();
            // A value that was read will probably be read again after an update.
            let item = if entry.as_ref().is_some_and(|entry| entry.item.was_read()) {
                PackedKv::new(record, true).mark_read()
            } else {
                PackedKv::new(record, budget.admits_write(record.kv.value.len()))
            };
            match entry {
                Some(entry) => ((made, item.clone(), Some(entry.supersede(item))), None),
                None => ((made, item.clone(), None), Some(IndexEntry::new(item))),
            }
        });
        let record: &Record = made.borrow();
        self.resident.add(&item);
        self.large_writes.add(&item);
        if let Some(replaced) = &replaced {
            self.resident.remove(replaced);
            self.large_writes.remove(replaced);
        }
        let was_live = replaced.as_ref().is_some_and(|replaced| !replaced.tombstone());
        self.recent.push(record.revision, item, replaced.clone());
        self.changes += 1;
        self.applied_crcs.push(record);
        if was_live == record.tombstone {
            self.count_deltas.record(record.revision.main, key, !record.tombstone);
        }
        self.evict();
        (made, replaced)
    }

    /// Applies a put. Returns the new record, and the previous item if the key existed. Only the
    /// writer calls this.
    pub fn put(
        &mut self,
        revision: Revision,
        key: &Bytes,
        value: &Bytes,
        lease: i64,
    ) -> (Record, Option<PackedKv>) {
        let (record, replaced) = self.change(key, |before| {
            let meta = before.filter(|item| !item.tombstone()).map(PackedKv::meta);
            let kv = KeyValue {
                key: key.clone(),
                value: value.clone(),
                create_revision: meta.map_or(revision.main, |meta| meta.create_revision),
                mod_revision: revision.main,
                version: meta.map_or(1, |meta| meta.version + 1),
                lease,
            };
            Record { revision, tombstone: false, kv }
        });
        (record, replaced.filter(|item| !item.tombstone()))
    }

    /// Caches a value that was loaded from disk, if it is its key's newest.
    pub fn admit(&mut self, item: &PackedKv) {
        if self.tree.update(item.key(), |entry| entry.admit(item)) == Some(true) {
            self.resident.add(item);
            self.large_writes.add(item);
        }
        self.evict();
    }

    /// Evicts values until the budget is met. Usually this scans a few keys per change, and more
    /// after a stretch of keys without cached values.
    fn evict(&mut self) {
        while let Some(oldest) = self.large_writes.pop_excess(self.budget) {
            self.tree.update(oldest.key(), |entry| {
                assert_eq!(entry.evict().revision(), oldest.revision(), "it is the current value");
            });
        }
        for passed in 0..CLOCK_LEAVES {
            if !self.resident.exceeds(self.budget, passed > 0) {
                return;
            }
            self.evict_some();
        }
    }

    /// Advances the clock through the rest of one leaf. It evicts a little more than it must, so
    /// that the next writes need not look for the clock's position again.
    fn evict_some(&mut self) {
        let after = self.clock.take();
        let after = after.as_ref().map_or(&[][..], PackedKv::key);
        let next = self
            .tree
            .iter_from(after)
            .find(|entry| entry.key() != after)
            .map(|entry| entry.item.clone());
        let Some(next) = next else { return };
        let (resident, budget) = (&mut self.resident, self.budget);
        let last = self.tree.for_each_in_leaf(next.key(), |entry| {
            if resident.with_margin(budget).should_evict(&entry.item, budget) {
                resident.remove(&entry.evict());
            }
            resident.with_margin(budget).exceeds(budget, false)
        });
        self.clock = last.map(|entry| entry.item.clone());
    }

    /// Number of keys in a range at revision `at`; `None` if the count deltas don't go back that
    /// far.
    pub fn count(&self, start: &[u8], end: &[u8], at: i64) -> Option<i64> {
        if end.is_empty() {
            return Some(i64::from(
                self.tree.get(start).is_some_and(|entry| entry.seen_at(at).is_some()),
            ));
        }
        if end != [0] && end <= start {
            return Some(0);
        }
        let grown = self.count_deltas.since(start, end, at)?;
        let upto = if end == [0] { self.tree.live() } else { self.tree.rank(end) };
        let now = i64::try_from(upto - self.tree.rank(start)).unwrap_or(i64::MAX);
        Some(now - grown)
    }
}
