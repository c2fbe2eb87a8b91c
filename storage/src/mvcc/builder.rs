//! Index bulk load: builds the store at startup from records in any order.

use super::Store;
use super::crc_segments::{Segment, Segments, end_of};
use super::entry::{ChangeRef, IndexEntry, PruneOutcome};
use super::index::KeyIndex;
use super::item::PackedKv;
use super::key_sort::{self, HeadedKv};
use super::tree::KeyTree;
use super::value_cache::{CacheBudget, CacheUsage};
use crate::statelog::{Digest, StateLog};
use crate::types::Record;
use std::sync::Arc;

/// How many keys are pruned at a time.
const CHUNK_KEYS: usize = 1000;

/// Batch limits, in changes and in bytes of keys and values. Batches are inserted in key order:
/// each tree descent costs a dozen CPU cache misses, which adjacent keys share.
const BATCH_CHANGES: usize = if cfg!(test) { 20 } else { 128 << 10 };
const BATCH_BYTES: usize = 32 << 20;
/// Number of changes of the previous batch that are inserted per added change. Inserting all at
/// once would stall the threads that read the next frames.
const INSERTS_PER_ADD: usize = 2;

/// Collects records in any order while the store is opened.
pub struct StoreBuilder {
    tree: KeyTree,
    /// The current batch, unsorted.
    batch: Vec<HeadedKv>,
    /// The rest of the previous batch, in key order, still to be inserted.
    sorted: std::vec::IntoIter<HeadedKv>,
    batch_bytes: usize,
    /// The cached values, in the tree or in a batch.
    resident: CacheUsage,
    budget: CacheBudget,
    last: i64,
    leased: bool,
    /// One for each record that came with a digest.
    crcs: Vec<Segment>,
}

impl StoreBuilder {
    /// Creates an empty builder; `memory_bytes` is the value cache budget.
    pub fn new(memory_bytes: u64) -> Self {
        Self {
            tree: KeyTree::default(),
            batch: Vec::new(),
            sorted: Vec::new().into_iter(),
            batch_bytes: 0,
            resident: CacheUsage::default(),
            budget: CacheBudget::new(memory_bytes),
            last: 0,
            leased: false,
            crcs: Vec::new(),
        }
    }

    /// Adds a record, without keeping its frame alive. Duplicates are allowed.
    pub fn add(&mut self, record: &Record) {
        let is_cached = self.resident.fits(record.kv.value.len(), self.budget);
        self.add_item(record, PackedKv::new(record, is_cached));
    }

    /// Adds a record without its value. All records of its frame must come this way, and only once.
    pub(crate) fn add_unread(&mut self, record: &Record, digest: Digest) {
        self.crcs.push(Segment::of_digest(record.revision, digest));
        self.add_item(record, PackedKv::unread(record, digest.value_len.into()));
    }

    fn add_item(&mut self, record: &Record, item: PackedKv) {
        self.last = self.last.max(record.revision.main);
        self.leased |= record.kv.lease != 0;
        self.resident.add(&item);
        self.batch_bytes += item.as_ref().len();
        self.batch.push((0, item));
        self.insert_sorted(INSERTS_PER_ADD);
        if self.batch.len() >= BATCH_CHANGES || self.batch_bytes >= BATCH_BYTES {
            self.sort();
        }
    }

    /// Sorts the current batch and queues it for insertion.
    fn sort(&mut self) {
        self.insert_sorted(usize::MAX);
        let mut batch = std::mem::replace(&mut self.batch, Vec::with_capacity(BATCH_CHANGES));
        self.batch_bytes = 0;
        key_sort::sort(&mut batch);
        self.sorted = batch.into_iter();
    }

    /// Inserts up to `count` sorted changes into the tree.
    fn insert_sorted(&mut self, count: usize) {
        for (_, item) in self.sorted.by_ref().take(count) {
            let hidden = self.tree.upsert(item.key(), |entry| match entry {
                Some(entry) => (Some(entry.join(item.clone())), None),
                None => (None, Some(IndexEntry::new(item.clone()))),
            });
            hidden.iter().for_each(|item| self.resident.remove(item));
        }
    }

    /// Whether any record had a lease.
    pub fn has_leases(&self) -> bool {
        self.leased
    }

    /// Prunes what `compact_revision` hides, and reports the dead records to `log`. The store's
    /// revision is the highest of the last record, the compact revision, and 1. `compact_revision`
    /// is -1 if the store was never compacted.
    pub fn finish(mut self, log: Arc<StateLog>, compact_revision: i64) -> Store {
        self.sort();
        self.insert_sorted(usize::MAX);
        (self.batch, self.sorted) = (Vec::new(), Vec::new().into_iter());
        let revision = self.last.max(compact_revision).max(1);
        let mut applied = all_segments(self.crcs, &log, revision);
        let mut live = applied.take_until(compact_revision);
        live.list.push_back(Segment::unread(end_of(compact_revision)));
        let mut next = Vec::new();
        loop {
            let mut keys: Vec<Vec<u8>> = Vec::new();
            let mut last = None;
            for entry in self.tree.iter_changed_from(&next).take(CHUNK_KEYS) {
                last = Some(entry.key());
                if entry.has_history() {
                    keys.push(entry.key().to_vec());
                }
            }
            let Some(last) = last else { break };
            next = super::txn::successor(last);
            for key in &keys {
                let mut dead: Vec<ChangeRef> = Vec::new();
                let pruned = self.tree.update(key, |entry| {
                    entry.sort_history();
                    // A tombstone of the compact revision itself stays, but is not live.
                    if let Some(last) = entry.change_at(compact_revision)
                        && last.tombstone()
                        && last.revision().main == compact_revision
                    {
                        live.remove(last.revision());
                    }
                    entry.prune(compact_revision, usize::MAX, |older| dead.push(older))
                });
                if pruned == Some(PruneOutcome::Gone) {
                    self.tree.remove(key);
                }
                for older in &dead {
                    live.remove(older.revision());
                }
                log.mark_all_dead(dead.iter().map(|older| older.dead(key)));
            }
        }
        let mut index = KeyIndex::new(self.tree, self.resident, self.budget, revision);
        index.applied_crcs = applied;
        Store::new(log, index, revision, compact_revision, live)
    }
}

/// Completes the segments of single records with unread ones for the other frames.
fn all_segments(mut known: Vec<Segment>, log: &StateLog, revision: i64) -> Segments {
    known.sort_unstable_by_key(|segment| segment.last);
    let mut known = known.into_iter().peekable();
    let mut all = Segments::default();
    for frame in log.frame_revisions() {
        let before = all.list.len();
        all.list.extend(std::iter::from_fn(|| known.next_if(|it| frame.contains(&it.last.main))));
        if all.list.len() == before {
            all.push_segment(Segment::unread(end_of(*frame.end())));
        }
    }
    all.push_segment(Segment::unread(end_of(revision)));
    all
}
