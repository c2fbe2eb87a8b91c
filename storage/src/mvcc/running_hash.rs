//! Lets a compaction overtake a hash of the history, so that neither waits for the other.
//!
//! The compaction leaves behind what the hash still needs of the records that it removes:
//!
//! | when | what | because |
//! |---|---|---|
//! | it prunes an old put that counts | its revision | the index no longer says that it counts |
//! | it erases any record that counts | its CRC | no frame holds it any more |
//!
//! That is at most one entry for each record that the hash has yet to reach.

use super::crc::Crc;
use super::crc_segments::append_record;
use super::entry::IndexEntry;
use crate::types::{Record, Revision};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Weak};

/// Further hashes pin the history instead, which bounds the memory.
const MAX_HASHES: usize = 4;

/// Records that count, with their CRCs once they may be erased.
pub(super) type Removed = BTreeMap<Revision, Option<Crc>>;

/// What compaction knows of a hash. No other lock is taken while its own is held.
pub(super) struct RunningHash {
    /// The main revisions that are not hashed yet.
    pub(super) remaining: RangeInclusive<i64>,
    /// As in `HashState`.
    pub(super) compact_revision: i64,
    pub(super) kept_at: i64,
    pub(super) removed: Removed,
}

impl RunningHash {
    /// Call it before `entry` is pruned at `target`.
    pub(super) fn before_prune(&mut self, entry: &IndexEntry, target: i64) {
        let Some(put) = entry.change_at(self.kept_at).filter(|it| !it.tombstone()) else { return };
        let revision = put.revision();
        if revision.main <= self.compact_revision
            && self.remaining.contains(&revision.main)
            && !entry.survives_compaction(revision, target)
        {
            self.removed.entry(revision).or_default();
        }
    }

    /// Call it before a pruned record is erased.
    pub(super) fn before_erase(&mut self, record: &Record) {
        let revision = record.revision;
        if self.remaining.contains(&revision.main)
            && (revision.main > self.compact_revision || self.removed.contains_key(&revision))
        {
            self.removed.insert(revision, Some(append_record(Crc::default(), record)));
        }
    }

    /// Returns what was removed before `next`. Call it after the frames and the index are read.
    pub(super) fn advance(&mut self, next: i64) -> Removed {
        self.remaining = next..=*self.remaining.end();
        let later = self.removed.split_off(&Revision::new(next, 0));
        std::mem::replace(&mut self.removed, later)
    }
}

/// The hashes in progress.
#[derive(Default)]
pub(super) struct RunningHashes(Mutex<Vec<Weak<Mutex<RunningHash>>>>);

impl RunningHashes {
    /// Lists a hash until the result is dropped; `None` if there are too many. History must be
    /// pinned, so that a round that is already running removes nothing that counts.
    pub(super) fn add(&self, hash: RunningHash) -> Option<Arc<Mutex<RunningHash>>> {
        let mut all = self.0.lock();
        all.retain(|hash| hash.strong_count() > 0);
        let hash = (all.len() < MAX_HASHES).then(|| Arc::new(Mutex::new(hash)))?;
        all.push(Arc::downgrade(&hash));
        Some(hash)
    }

    pub(super) fn all(&self) -> Vec<Arc<Mutex<RunningHash>>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
