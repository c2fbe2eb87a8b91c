//! Incremental computation of a compaction's hash, so that its cost follows what changed.
//!
//! etcd hashes the records that are still live from before the previous compaction, then every
//! record since. Both parts are kept as CRCs of *segments* of adjacent revisions:
//!
//! | part | its segments come from | read from disk |
//! |---|---|---|
//! | records since | the index, as each record is applied | the edges; what predates the start |
//! | older live records | the previous compaction | the segments in which only some have died |
//!
//! So after a restart the first compaction reads everything.

use super::crc::Crc;
use super::crc_segments::{Segment, Segments};
use super::hash::{CHUNK_BYTES, HashState};
use super::{CHUNK_RECORDS, Store};
use crate::error::StorageError;
use crate::types::Record;
use std::collections::VecDeque;

/// Keys and changes that are examined per lock acquisition.
const SCAN_STEPS: usize = if cfg!(test) { 8 } else { 1000 };
/// This many steps in memory count as one record of a compaction batch.
const STEPS_PER_RECORD: usize = 16;

/// The segments of all records that were live at a compact revision.
#[derive(Debug)]
pub(super) struct LiveSegments {
    revision: i64,
    segments: Segments,
}

/// A compaction's hash in progress.
pub(super) struct CompactionHash {
    state: HashState,
    /// The next main revision to add of those since the previous compaction.
    next_change: i64,
    /// The segments from the index that are not added yet.
    applied: VecDeque<Segment>,
    /// The segments of all records since the previous compaction, and their CRC once complete.
    added: Segments,
    changes: Option<Crc>,
    /// The next key to examine for dead records; `None` after the last.
    next_key: Option<Vec<u8>>,
    /// The previous compaction's segments, which move to `retained` as they are brought up to date.
    previous: Segments,
    retained: Segments,
    /// For each of `previous`, whether one of its records is still live.
    has_live: Vec<bool>,
}

impl Store {
    /// Starts the hash of the compaction at `revision`, which follows the one at `before`.
    pub(super) fn begin_compaction_hash(
        &self,
        revision: i64,
        before: i64,
        cached: Option<LiveSegments>,
    ) -> CompactionHash {
        let previous = match cached.filter(|cached| cached.revision == before) {
            Some(cached) => cached.segments,
            None => {
                let mut all = Segments::default();
                all.push_segment(Segment { first: 1, last: before, crc: None });
                all
            }
        };
        let mut applied = self.index.write().applied_crcs.take_until(revision);
        applied.retain(|segment| segment.first > before);
        CompactionHash {
            state: self.begin_hash(revision, before, true),
            next_change: before.max(0) + 1,
            applied,
            added: Segments::default(),
            changes: None,
            next_key: Some(Vec::new()),
            has_live: vec![false; previous.list.len()],
            previous,
            retained: Segments::default(),
        }
    }
}

impl CompactionHash {
    /// Does the next piece of work. Returns its size in records, or `None` when the hash is done.
    pub(super) fn step(&mut self, store: &Store) -> Result<Option<usize>, StorageError> {
        if self.next_change <= self.state.revision {
            return self.add_changes(store).map(Some);
        }
        // It must be taken before any segment is invalidated.
        self.changes.get_or_insert_with(|| self.added.total());
        if let Some(from) = self.next_key.take() {
            return Ok(Some(self.invalidate_dead(store, &from) / STEPS_PER_RECORD));
        }
        // A segment without live records adds nothing to the hash, so it need not be read.
        for (segment, has_live) in self.previous.list.iter_mut().zip(self.has_live.drain(..)) {
            if !has_live {
                segment.crc.get_or_insert_default();
            }
        }
        while let Some(segment) = self.previous.list.pop_front() {
            if segment.crc.is_none() {
                return self.reread(store, segment).map(Some);
            }
            self.retained.push_segment(segment);
        }
        Ok(None)
    }

    /// Adds the next segments from the index, and reads the next chunk of what they lack.
    fn add_changes(&mut self, store: &Store) -> Result<usize, StorageError> {
        while let Some(segment) = self.applied.pop_front_if(|next| next.first == self.next_change) {
            self.added.push_segment(segment);
            self.next_change = segment.last + 1;
        }
        let last = self.applied.front().map_or(self.state.revision, |next| next.first - 1);
        let (records, next) = store.log.history(self.next_change, last, CHUNK_BYTES)?;
        self.next_change = next.min(last + 1);
        records.iter().for_each(|record| self.added.push(record));
        Ok(records.len())
    }

    /// Examines some keys from `from` on, and invalidates each segment with a record of theirs that
    /// is not live at the compact revision. Returns the number of steps.
    fn invalidate_dead(&mut self, store: &Store, from: &[u8]) -> usize {
        let (index, mut steps) = (store.index.read(), 0);
        for entry in index.tree.iter_from(from) {
            if steps >= SCAN_STEPS {
                self.next_key = Some(entry.key().to_vec());
                break;
            }
            steps += 1;
            if let Some(live) = entry.change_at(self.state.kept_at)
                && !live.tombstone()
                && let Some(at) = self.previous.position(live.revision().main)
            {
                self.has_live[at] = true;
            }
            // One dead record per segment is enough; a key may have millions.
            let mut after = 0;
            while let Some(dead) = entry.first_dead_after(after, self.state.revision) {
                let is_old = dead <= self.state.compact_revision;
                let segments = if is_old { &mut self.previous } else { &mut self.added };
                after = segments.invalidate(dead).unwrap_or(dead);
                steps += 1;
            }
        }
        steps
    }

    fn reread(&mut self, store: &Store, mut stale: Segment) -> Result<usize, StorageError> {
        // Adjacent segments share frames, so they are read together.
        while let Some(adjacent) = self.previous.list.pop_front_if(|next| next.crc.is_none()) {
            stale.last = adjacent.last;
        }
        let (records, next) = store.log.history(stale.first, stale.last, CHUNK_BYTES)?;
        if next <= stale.last {
            self.previous.list.push_front(Segment { first: next, ..stale });
        }
        for chunk in records.chunks(CHUNK_RECORDS) {
            let index = store.index.read();
            let is_live = |record: &&Record| {
                index
                    .tree
                    .get(&record.kv.key)
                    .is_some_and(|entry| entry.is_live_at(record.revision, self.state.kept_at))
            };
            let live: Vec<&Record> = chunk.iter().filter(is_live).collect();
            drop(index);
            live.into_iter().for_each(|record| self.retained.push(record));
        }
        Ok(records.len())
    }

    /// Returns the finished hash, and the segments for the next compaction.
    pub(super) fn finish(self) -> (HashState, LiveSegments) {
        let Self { mut state, changes, mut added, mut retained, .. } = self;
        let mut total = Crc { value: state.hash, len: 0 };
        total.concat(retained.total());
        total.concat(changes.unwrap_or_default());
        state.hash = total.value;
        if state.kept_at != state.revision {
            // No key is live, and etcd's hash counts those of the previous compaction instead.
            retained.list.clear();
        }
        retained.list.append(&mut added.list);
        (state, LiveSegments { revision: state.revision, segments: retained })
    }
}
