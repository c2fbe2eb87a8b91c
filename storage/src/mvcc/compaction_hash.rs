//! Incremental computation of a compaction's hash, so that its cost follows what changed.
//!
//! etcd hashes the records that are still live from before the previous compaction, then every
//! record since. The first part is most of a store and changes little. So each compaction leaves
//! the CRCs of the live records in *segments* of adjacent revisions, and the next one rereads only
//! the segments in which a record was superseded. After a restart the first one reads everything.

use super::crc::Crc;
use super::hash::{CHUNK_BYTES, HashState};
use super::{CHUNK_RECORDS, Store, etcd_encoding};
use crate::error::StorageError;
use crate::types::Record;
use std::collections::VecDeque;

/// About one frame, the smallest read. A segment takes 40 bytes of memory.
const SEGMENT_BYTES: u64 = if cfg!(test) { 256 } else { 64 << 10 };

/// The live records from one main revision to another, inclusive.
#[derive(Clone, Copy, Debug)]
struct Segment {
    first: i64,
    last: i64,
    /// `None` if the records must be read again.
    crc: Option<Crc>,
}

/// The segments of all records that were live at a compact revision.
#[derive(Debug)]
pub(super) struct LiveSegments {
    revision: i64,
    segments: Vec<Segment>,
}

/// A compaction's hash in progress.
pub(super) struct CompactionHash {
    state: HashState,
    /// The next main revision to read of those since the previous compaction.
    next_change: i64,
    /// The CRC of all records since the previous compaction, and the segments of the live ones.
    changes: Crc,
    added: Vec<Segment>,
    /// The previous compaction's segments, which move to `retained` as they are brought up to date.
    previous: VecDeque<Segment>,
    retained: Vec<Segment>,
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
            None => vec![Segment { first: 1, last: before, crc: None }],
        };
        CompactionHash {
            state: self.begin_hash(revision, before, true),
            next_change: before.max(0) + 1,
            changes: Crc::default(),
            added: Vec::new(),
            previous: previous.into(),
            retained: Vec::new(),
        }
    }
}

impl CompactionHash {
    /// Hashes the next chunk. Returns the number of records read, or `None` when none are left.
    pub(super) fn step(&mut self, store: &Store) -> Result<Option<usize>, StorageError> {
        // The changes come first, because they determine which segments are stale.
        if self.next_change <= self.state.revision {
            return self.hash_changes(store).map(Some);
        }
        while let Some(segment) = self.previous.pop_front() {
            match (segment.crc, self.retained.last_mut()) {
                (None, _) => return self.reread(store, segment).map(Some),
                (Some(crc), Some(Segment { last, crc: Some(before), .. }))
                    if before.len + crc.len <= SEGMENT_BYTES =>
                {
                    before.concat(crc);
                    *last = segment.last;
                }
                _ => self.retained.push(segment),
            }
        }
        Ok(None)
    }

    fn hash_changes(&mut self, store: &Store) -> Result<usize, StorageError> {
        let (records, next) =
            store.log.history(self.next_change, self.state.revision, CHUNK_BYTES)?;
        self.next_change = next;
        let mut encoded = Vec::new();
        for chunk in records.chunks(CHUNK_RECORDS) {
            let index = store.index.read();
            let mut live = Vec::with_capacity(chunk.len());
            for record in chunk {
                let entry = index.tree.get(&record.kv.key);
                live.push(
                    entry.is_some_and(|entry| {
                        entry.is_live_at(record.revision, self.state.revision)
                    }),
                );
                if let Some(superseded) =
                    entry.and_then(|entry| entry.change_at(self.state.compact_revision))
                {
                    self.invalidate(superseded.revision().main);
                }
            }
            drop(index);
            for (record, is_live) in chunk.iter().zip(live) {
                encode(record, &mut encoded);
                self.changes.append(&encoded);
                if is_live {
                    append(&mut self.added, record.revision.main, &encoded);
                }
            }
        }
        Ok(records.len())
    }

    fn invalidate(&mut self, main: i64) {
        let at = self.previous.partition_point(|segment| segment.last < main);
        if let Some(segment) = self.previous.get_mut(at).filter(|segment| segment.first <= main) {
            segment.crc = None;
        }
    }

    fn reread(&mut self, store: &Store, mut stale: Segment) -> Result<usize, StorageError> {
        // Adjacent segments share frames, so they are read together.
        while let Some(adjacent) = self.previous.pop_front_if(|segment| segment.crc.is_none()) {
            stale.last = adjacent.last;
        }
        let (records, next) = store.log.history(stale.first, stale.last, CHUNK_BYTES)?;
        if next <= stale.last {
            self.previous.push_front(Segment { first: next, ..stale });
        }
        let mut encoded = Vec::new();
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
            for record in live {
                encode(record, &mut encoded);
                append(&mut self.retained, record.revision.main, &encoded);
            }
        }
        Ok(records.len())
    }

    /// Returns the finished hash, and the segments for the next compaction.
    pub(super) fn finish(self) -> (HashState, LiveSegments) {
        let Self { mut state, changes, mut added, mut retained, .. } = self;
        let mut total = Crc { value: state.hash, len: 0 };
        retained
            .iter()
            .filter_map(|segment| segment.crc)
            .chain([changes])
            .for_each(|crc| total.concat(crc));
        state.hash = total.value;
        if state.kept_at != state.revision {
            // No key is live, and etcd's hash counts those of the previous compaction instead.
            retained.clear();
        }
        retained.append(&mut added);
        (state, LiveSegments { revision: state.revision, segments: retained })
    }
}

fn encode(record: &Record, out: &mut Vec<u8>) {
    out.clear();
    etcd_encoding::put_key(record, out);
    etcd_encoding::put_value(record, out);
}

/// Appends a live record. A main revision is never split, because reads start at one.
fn append(segments: &mut Vec<Segment>, main: i64, encoded: &[u8]) {
    match segments.last_mut() {
        Some(Segment { last, crc: Some(crc), .. }) if *last == main || crc.len < SEGMENT_BYTES => {
            crc.append(encoded);
            *last = main;
        }
        _ => {
            let mut crc = Crc::default();
            crc.append(encoded);
            segments.push(Segment { first: main, last: main, crc: Some(crc) });
        }
    }
}
