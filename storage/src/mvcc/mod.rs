//! The MVCC key-value store. All keys are in memory, and current values are cached within a memory
//! budget. History is in frames on disk.
//!
//! A reader picks a revision, the published one or an older one, and scans the index under short
//! read locks, ignoring anything newer. The single writer updates the index in place; its changes
//! are above the published revision, and so invisible until `publish`. A reader that relocks the
//! index or reads frames pins history first, so that compaction removes nothing that it may see.
//!
//! Example: the records of one key.
//!
//! | revision | request | create revision | version | after a compaction at 4 |
//! |---|---|---|---|---|
//! | 2 | put | 2 | 1 | removed: superseded at or before 4 |
//! | 3 | delete | a tombstone | | removed, but never before the put, which would resurrect it |
//! | 4 | put | 4 | 1 | kept: it is the key's state at 4 |
//! | 5 | put | 4 | 2 | kept: it is newer |

mod browse;
mod builder;
mod check;
mod compact;
mod compacted_ranges;
mod compaction_hash;
mod count_deltas;
mod crc;
mod crc_segments;
mod delta_base;
mod entry;
pub mod etcd_encoding;
mod hash;
mod index;
mod item;
mod key_sort;
mod leaf;
mod leased_keys;
mod listing;
mod partitions;
mod prev_kv;
mod raise;
mod read;
mod read_budget;
mod read_cost;
mod readahead;
mod recent_changes;
mod retention;
mod running_hash;
#[cfg(test)]
mod scale_tests;
mod scan;
mod search;
mod spans;
mod sum;
#[cfg(test)]
mod tests;
mod tree;
mod txn;
mod value_cache;

pub use builder::StoreBuilder;
pub use check::CheckProgress;
pub use compact::Pin;
pub use compacted_ranges::COMPACTED_RANGES_MAX;
pub(crate) use compacted_ranges::CompactedRanges;
pub(crate) use crc_segments::digest;
pub use listing::{KvShape, RangeListing};
pub use partitions::{KeyPartition, prefix_end};
pub use raise::RAISED_REVISION_MAX;
pub use read::{MaybeDeferred, PinnedRange, RangeCursor};
pub use read_budget::MIN_READ_BATCH_BYTES;
pub use search::{RangeSearch, SearchHit};
pub use spans::Spans;
pub use sum::KeyTotals;
pub use txn::{DeletedKeys, ReplacedKv, WriteTxn};

use crate::error::{Rejection, StorageError};
use crate::measure::Measures;
use crate::statelog::StateLog;
use crate::types::Record;
use compact::{CompactionWork, Pins};
use crc_segments::Segments;
use hash::HashState;
use index::KeyIndex;
use parking_lot::{Mutex, RwLock};
use readahead::Readahead;
use retention::WatchRetention;
use running_hash::RunningHashes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

/// Records looked up per index lock acquisition.
const CHUNK_RECORDS: usize = 256;

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The request is rejected.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// This member's storage has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The MVCC store: many readers and one writer, the apply thread. Lock order: never wait for a
/// state log lock while holding the index lock.
pub struct Store {
    log: Arc<StateLog>,
    index: RwLock<KeyIndex>,
    revision: AtomicI64,
    /// The pinned compact revisions. Locked while the compact revision changes, and while
    /// a pin reads it.
    pins: Arc<Mutex<Pins>>,
    compacted: AtomicI64,
    compacted_ranges: RwLock<CompactedRanges>,
    retained: WatchRetention,
    work: Mutex<CompactionWork>,
    hashes: Mutex<VecDeque<HashState>>,
    running_hashes: RunningHashes,
    readahead: Mutex<Readahead>,
    /// Bytes that large reads have reserved (`read_budget.rs`).
    reserved_bytes: AtomicUsize,
    /// See [`Self::blocking_reads`].
    blocking_reads: AtomicUsize,
}

impl Store {
    fn new(
        log: Arc<StateLog>,
        mut index: KeyIndex,
        revision: i64,
        compact_revision: i64,
        live: Segments,
    ) -> Self {
        index.changes = log.alive();
        Self {
            log,
            index: RwLock::new(index),
            revision: AtomicI64::new(revision),
            pins: Arc::default(),
            compacted: AtomicI64::new(compact_revision),
            compacted_ranges: RwLock::default(),
            retained: WatchRetention::new(compact_revision),
            work: Mutex::new(CompactionWork::new(compact_revision, live)),
            hashes: Mutex::default(),
            running_hashes: RunningHashes::default(),
            readahead: Mutex::default(),
            blocking_reads: AtomicUsize::new(0),
            reserved_bytes: AtomicUsize::new(0),
        }
    }

    /// The published revision, which readers see.
    pub fn revision(&self) -> i64 {
        self.revision.load(Ordering::Acquire)
    }

    /// The logical compact revision; -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.compacted.load(Ordering::Acquire)
    }

    /// The records of [from, to] in revision order, for tests; unsynced watchers use
    /// [`Self::remaining_history`]. Returns nothing beyond the published revision. Fails with
    /// `Compacted` if `from` is below the compact revision.
    pub fn history(
        &self,
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> Result<(Vec<Record>, i64), ReadError> {
        let pin = self.pin();
        if from < pin.compact_revision() {
            return Err(Rejection::Compacted.into());
        }
        Ok(self.log.history_copied(from, to.min(pin.revision()), bytes_max)?)
    }

    /// The records from `from` up to the pinned revision that belong in a snapshot, and the
    /// revision to continue from. These are the records that survive the pinned compact revision,
    /// regardless of local compaction progress.
    pub fn pinned_history(
        &self,
        pin: &Pin,
        from: i64,
        bytes_max: usize,
    ) -> Result<(Vec<Record>, i64), StorageError> {
        let (records, next) = self.log.history(from, pin.revision(), bytes_max)?;
        Ok((self.surviving(pin, records), next))
    }

    /// Those of the ascending `records` that survive the pinned compact revision.
    pub(crate) fn surviving(&self, pin: &Pin, mut records: Vec<Record>) -> Vec<Record> {
        self.count_read(pin);
        let compacted =
            records.partition_point(|record| record.revision.main <= pin.compact_revision());
        let newer = records.split_off(compacted);
        let mut left = Vec::with_capacity(records.len() + newer.len());
        for records in records.chunks(CHUNK_RECORDS) {
            let index = self.index.read();
            let stays = |record: &&Record| {
                let entry = index.tree.get(&record.kv.key);
                entry.is_some_and(|entry| {
                    entry.survives_compaction(record.revision, pin.compact_revision())
                })
            };
            left.extend(records.iter().filter(stays).cloned());
        }
        left.extend(newer);
        left
    }

    /// The log that holds the records.
    pub(crate) fn log(&self) -> &StateLog {
        &self.log
    }

    /// The state machine's metrics.
    pub fn measures(&self) -> &Measures {
        self.log.measures()
    }

    /// Number of reads and snapshot transfers that pin history.
    pub fn pin_count(&self) -> usize {
        self.pins.lock().values().sum()
    }

    /// Number of live keys.
    pub fn key_count(&self) -> usize {
        let index = self.index.read();
        index.tree.live() - index.tree.rank(raise::FIRST_KEY)
    }

    /// Bytes of the cached values that count towards the memory budget.
    pub fn resident_bytes(&self) -> u64 {
        self.index.read().resident.all
    }
}

/// Whether `key` lies in [`start`, `end`), with etcd's conventions for `end`: empty stands for
/// `start` alone, and a zero byte for all keys from `start` on.
pub fn in_range(key: &[u8], start: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}
