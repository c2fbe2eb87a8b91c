//! Incremental computation of a compaction's hash, so that its cost follows what changed.
//!
//! etcd hashes the records that are still live from before the previous compaction, then every
//! record since. Both parts are kept as CRCs of *segments* of adjacent revisions:
//!
//! | part | its segments come from | read from disk |
//! |---|---|---|
//! | records since | the index, as each record is applied | the edges |
//! | older live records | the previous compaction | the segments in which only some have died |
//!
//! After a start both come from the index files, and the frames that had none are read.

use super::Store;
use super::crc::Crc;
use super::crc_segments::{Segment, Segments, end_of};
use super::hash::{CHUNK_BYTES, HashState};
use crate::error::StorageError;
use crate::types::{Record, Revision};
use std::collections::BTreeSet;
use std::iter::repeat_n;
use std::ops::RangeInclusive;

/// Keys and changes that are examined per lock acquisition.
const SCAN_STEPS: usize = if cfg!(test) { 8 } else { 1000 };
/// This many steps in memory count as one record of a compaction batch.
const STEPS_PER_RECORD: usize = 16;
/// A step reads from at most this many frames.
const FRAMES_PER_STEP: usize = 16;
/// It ends after this many valid segments in a row, because apply may be waiting to run one.
const SEGMENTS_PER_STEP: usize = if cfg!(test) { 8 } else { 4096 };
/// Limits [`Refresh::died`] to about 4 MiB. Beyond it a compaction needs more index lookups.
const MAX_DIED_RECORDS: usize = if cfg!(test) { 8 } else { 128 << 10 };

/// The segments of all records that were live at a compact revision.
#[derive(Debug)]
pub(super) struct LiveSegments {
    pub(super) revision: i64,
    pub(super) segments: Segments,
}

/// A compaction's hash in progress.
pub(super) struct CompactionHash {
    state: HashState,
    /// All records since the previous compaction.
    added: Refresh,
    /// The next key to examine for dead records, and the last of its changes that was; `None` after
    /// the last key.
    next_key: Option<(Vec<u8>, Revision)>,
    /// The records that were live at the previous compaction.
    previous: Refresh,
}

/// Segments that move from `pending` to `done` as the stale ones are read.
struct Refresh {
    pending: Segments,
    done: Segments,
    /// The CRC of the first `summed` of `done`; of all once nothing is pending.
    total: Crc,
    summed: usize,
    /// Only the records that are live at this revision count; all if it is `None`.
    live_at: Option<i64>,
    /// Some or all of the records that have made a pending segment stale.
    died: BTreeSet<Revision>,
}

impl Store {
    /// Starts the hash of the compaction at `revision`, which follows the one at `before`.
    pub(super) fn begin_compaction_hash(
        &self,
        revision: i64,
        before: i64,
        cached: Option<LiveSegments>,
    ) -> CompactionHash {
        let start = end_of(before);
        let previous = match cached.filter(|cached| cached.revision == before) {
            Some(cached) => cached.segments,
            None => Segments { list: [Segment::unread(start)].into(), ..Segments::default() },
        };
        let mut added = self.index.write().applied_crcs.take_until(revision);
        while added.after < start && added.pop().is_some() {}
        if !added.list.is_empty() {
            added.list.push_front(Segment::unread(added.after));
        }
        added.after = start;
        added.list.push_back(Segment::unread(end_of(revision)));
        let state = self.begin_hash(revision, before, true);
        CompactionHash {
            state,
            added: Refresh::new(added, None),
            next_key: Some(Default::default()),
            previous: Refresh::new(previous, Some(state.kept_at)),
        }
    }
}

impl CompactionHash {
    /// Does the next piece of work. Returns its size in records, or `None` when the hash is done.
    pub(super) fn step(&mut self, store: &Store) -> Result<Option<usize>, StorageError> {
        if let Some(records) = self.added.step(store)? {
            return Ok(Some(records));
        }
        if let Some((key, after)) = self.next_key.take() {
            return Ok(Some(self.remove_dead(store, &key, after) / STEPS_PER_RECORD));
        }
        self.previous.step(store)
    }

    /// Examines some keys from `from` on, and removes from the segments those of their records that
    /// are not live at the compact revision. Returns the number of steps.
    fn remove_dead(&mut self, store: &Store, from: &[u8], resumed: Revision) -> usize {
        let HashState { revision, compact_revision: before, kept_at, .. } = self.state;
        let index = store.index.read();
        let mut steps = 0;
        for entry in index.tree.iter_changed_from(from) {
            let mut after = if entry.key() == from { resumed } else { Revision::default() };
            loop {
                if steps == SCAN_STEPS {
                    self.next_key = Some((entry.key().to_vec(), after));
                    return steps;
                }
                steps += 1;
                let next = entry.has_history().then(|| entry.first_revision_after(after));
                let Some(change) = next.flatten().filter(|next| next.main <= revision) else {
                    break;
                };
                if change.main > before {
                    if !entry.is_live_at(change, revision) {
                        self.added.done.remove(change);
                    }
                } else if entry.is_live_at(change, before) && !entry.is_live_at(change, kept_at) {
                    self.previous.remove(change);
                }
                after = change;
            }
        }
        steps
    }

    /// Returns the finished hash, and the segments for the next compaction.
    pub(super) fn finish(self) -> (HashState, LiveSegments) {
        let Self { mut state, added, previous, .. } = self;
        let mut segments = previous.done;
        let mut total = Crc { value: state.hash, len: 0 };
        total.concat(previous.total);
        total.concat(added.total);
        state.hash = total.value;
        if state.kept_at != state.revision {
            // No key is live, and etcd's hash counts those of the previous compaction instead.
            segments.list.clear();
        }
        for segment in added.done.list {
            segments.push_segment(segment);
        }
        segments.list.shrink_to_fit();
        (state, LiveSegments { revision: state.revision, segments })
    }
}

impl Refresh {
    fn new(pending: Segments, live_at: Option<i64>) -> Self {
        let died = BTreeSet::new();
        Self { pending, done: Segments::default(), total: Crc::default(), summed: 0, live_at, died }
    }

    /// Takes a record out of its pending segment.
    fn remove(&mut self, revision: Revision) {
        if self.pending.remove(revision) && self.died.len() < MAX_DIED_RECORDS {
            self.died.insert(revision);
        }
    }

    /// Returns the number of records that it has read, or `None` if nothing was pending.
    fn step(&mut self, store: &Store) -> Result<Option<usize>, StorageError> {
        if self.pending.list.is_empty() {
            return Ok(None);
        }
        let mut count = 0;
        let mut bytes = 0;
        for _ in 0..FRAMES_PER_STEP {
            self.advance(&[], self.pending.after);
            if self.pending.list.front().is_none_or(|next| !next.is_stale) || bytes >= CHUNK_BYTES {
                break;
            }
            let from = successor(self.pending.after).main;
            let (mut records, last) =
                store.log.read_ranges(from, &|last| self.stale_ranges(last))?;
            count += records.len();
            bytes += records.iter().map(|record| record.kv.value.len()).sum::<usize>();
            if let Some(live_at) = self.live_at {
                self.retain_live(store, &mut records, end_of(last), live_at);
            }
            self.advance(&records, end_of(last));
        }
        // The last segment may still grow.
        let end = self.done.list.len().saturating_sub(usize::from(!self.pending.list.is_empty()));
        for segment in self.done.list.range(self.summed..end) {
            self.total.concat(segment.crc());
        }
        self.summed = end;
        Ok(Some(count))
    }

    /// Drops the dead among the records of the stale segments up to `known`.
    ///
    /// In a large index each lookup misses the CPU's cache, so at first only the likely dead are
    /// looked up. If a segment then has as many records as are live in it, none of them is dead.
    fn retain_live(&self, store: &Store, records: &mut Vec<Record>, known: Revision, at: i64) {
        let mut is_doubtful = store.log.may_be_dead(records);
        for (is_doubtful, record) in is_doubtful.iter_mut().zip(&*records) {
            *is_doubtful |= self.died.contains(&record.revision);
        }
        store.drop_dead(records, &is_doubtful, at);
        is_doubtful.clear();
        for segment in &self.pending.list {
            let rest = &records[is_doubtful.len()..];
            if rest.is_empty() {
                break;
            }
            let count = rest.partition_point(|record| record.revision <= segment.last);
            let is_proven = segment.last <= known && segment.records() == Some(count);
            is_doubtful.extend(repeat_n(!is_proven, count));
        }
        is_doubtful.resize(records.len(), true);
        store.drop_dead(records, &is_doubtful, at);
    }

    /// The revisions of the stale segments that begin at or before the main revision `last`.
    fn stale_ranges(&self, last: i64) -> Vec<RangeInclusive<Revision>> {
        let mut ranges = Vec::new();
        let mut first = successor(self.pending.after);
        for segment in &self.pending.list {
            if first.main > last {
                break;
            }
            if segment.is_stale && first <= segment.last {
                ranges.push(first..=segment.last);
            }
            first = successor(segment.last);
        }
        ranges
    }

    /// Moves on, given the records of the stale segments up to `known`.
    fn advance(&mut self, records: &[Record], known: Revision) {
        let mut records = records.iter().peekable();
        let mut moved = 0;
        while let Some(&segment) = self.pending.list.front() {
            if segment.is_stale {
                while let Some(record) = records.next_if(|next| next.revision <= segment.last) {
                    self.done.push(record);
                }
                if self.pending.after < known && known < segment.last {
                    // Its count includes the records that are done now.
                    self.pending.list[0] = Segment::unread(segment.last);
                }
                self.pending.after = self.pending.after.max(known);
                if segment.last > self.pending.after {
                    return;
                }
            } else if moved >= SEGMENTS_PER_STEP && records.peek().is_none() {
                return;
            } else {
                moved += 1;
                self.done.push_segment(segment);
            }
            self.pending.pop();
        }
    }
}

fn successor(revision: Revision) -> Revision {
    match revision.sub.checked_add(1) {
        Some(sub) => Revision::new(revision.main, sub),
        None => Revision::new(revision.main.saturating_add(1), 0),
    }
}
