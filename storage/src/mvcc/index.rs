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
        let is_cached = self.budget.admits_write(record.kv.value.len());
        let key = &record.kv.key[..];
        let (item, replaced) = self.tree.upsert(key, |entry| match entry {
            Some(entry) => {
                // A value that was read will probably be read again after an update.
                let item = if entry.item.was_read() {
                    PackedKv::new(record, true).mark_read()
                } else {
                    PackedKv::new(record, is_cached)
                };
                ((item.clone(), Some(entry.supersede(item))), None)
            }
            None => {
                let item = PackedKv::new(record, is_cached);
                ((item.clone(), None), Some(IndexEntry::new(item)))
            }
        });
        self.resident.add(&item);
        self.large_writes.add(&item);
        if let Some(replaced) = &replaced {
            self.resident.remove(replaced);
            self.large_writes.remove(replaced);
        }
        let was_live = replaced.as_ref().is_some_and(|replaced| !replaced.tombstone());
        self.recent.push(record.revision, item, replaced);
        self.changes += 1;
        self.applied_crcs.push(record);
        if was_live == record.tombstone {
            self.count_deltas.record(record.revision.main, key, !record.tombstone);
        }
        self.evict();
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
        let before =
            self.tree.get(key).map(|entry| &entry.item).filter(|item| !item.tombstone()).cloned();
        let meta = before.as_ref().map(PackedKv::meta);
        let kv = KeyValue {
            key: key.clone(),
            value: value.clone(),
            create_revision: meta.map_or(revision.main, |meta| meta.create_revision),
            mod_revision: revision.main,
            version: meta.map_or(1, |meta| meta.version + 1),
            lease,
        };
        let record = Record { revision, tombstone: false, kv };
        self.apply(&record);
        (record, before)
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

    /// Advances the clock through the rest of one leaf, evicting until the budget is met.
    fn evict_some(&mut self) {
        let after = self.clock.take();
        let after = after.as_ref().map_or(&[][..], PackedKv::key);
        let next = self
            .tree
            .iter_from(after)
            .find(|entry| entry.key() != after)
            .map(|entry| entry.item.clone());
        let Some(next) = next else { return };
        let (resident, budget, clock) = (&mut self.resident, self.budget, &mut self.clock);
        self.tree.for_each_in_leaf(next.key(), |entry| {
            if resident.should_evict(&entry.item, budget) {
                resident.remove(&entry.evict());
            }
            *clock = Some(entry.item.clone());
            resident.exceeds(budget, false)
        });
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
