//! The frame index: which frame holds which revisions, and how much of each is garbage. A record is
//! *dead* once compaction has hidden it; a delta is *obsolete* once a newer image exists.

mod self_check;

use crate::engine::{FrameId, Span};
use crate::types::{Record, Revision};
pub use self_check::Totals;
use std::collections::{BTreeMap, HashMap};

/// The map of dead puts may keep this capacity when it gets emptier.
const DEAD_PUTS_RETAINED_CAPACITY: usize = 64 << 10;

/// A frame's metadata, available without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameInfo {
    /// The engine's id of the frame.
    pub id: FrameId,
    /// The log positions and revisions that it covers.
    pub span: Span,
    /// Size of the body in bytes.
    pub bytes: usize,
    /// Number of records in it.
    pub records: usize,
    /// How many of the records are dead.
    pub dead: usize,
    /// How many of the dead records are tombstones that had to stay when the frame was
    /// last rewritten.
    pub held: usize,
    /// Log index of the last delta in it.
    pub last_delta: Option<u64>,
    /// Bytes of all deltas in it.
    pub delta_bytes: usize,
}

impl FrameInfo {
    /// Whether a newer image has made all its deltas obsolete.
    pub(super) fn obsolete(&self, image: Option<u64>) -> bool {
        self.last_delta < image
    }

    /// Estimated bytes of dead records, plus the bytes of obsolete deltas.
    pub(super) fn dead_bytes(&self, image: Option<u64>) -> usize {
        let of_records =
            self.bytes.saturating_sub(self.delta_bytes).checked_div(self.records).unwrap_or(0)
                * self.dead;
        of_records + if self.obsolete(image) { self.delta_bytes } else { 0 }
    }
}

/// All frames in log order, which can also be found by revision.
#[derive(Debug, Default)]
pub struct FrameTable {
    frames: BTreeMap<u64, FrameInfo>,
    /// The first log index of each frame, by its first revision.
    revisions: BTreeMap<i64, u64>,
    /// Bytes of all frames.
    bytes: u64,
    /// Log index of the newest image flushed to the engine. Older deltas are obsolete.
    pub(super) image: Option<u64>,
    /// Bytes of the deltas flushed since that image, including it.
    valid: usize,
    /// Bytes of the deltas that became obsolete since the last GC cycle began.
    obsolete: usize,
    /// Number of dead puts that are still on disk, by the hash of their key. While there are any, a
    /// tombstone of that key must stay.
    dead_puts: HashMap<u32, u32>,
}

/// The hash by which dead puts are counted.
pub fn key_hash(key: &[u8]) -> u32 {
    crc32c::crc32c(key)
}

impl FrameTable {
    /// Adds a frame.
    pub fn insert(&mut self, info: FrameInfo) {
        let before = self.frames.insert(info.span.first.index, info);
        self.bytes =
            self.bytes + info.bytes as u64 - before.map_or(0, |before| before.bytes as u64);
        if info.span.first_revision > 0 {
            self.revisions.insert(info.span.first_revision, info.span.first.index);
        }
    }

    /// Counts the deltas of a newly flushed frame; `image` is the log index of its newest image.
    pub(super) fn count_deltas(&mut self, bytes: usize, image: Option<u64>) {
        if image > self.image {
            self.image = image;
            self.obsolete += std::mem::take(&mut self.valid);
        }
        self.valid += bytes;
    }

    /// Counts the deltas of all frames of a store that was just opened.
    pub(super) fn recount_deltas(&mut self, image: Option<u64>) {
        self.image = image;
        let of = |obsolete: bool| {
            self.frames
                .values()
                .filter(|info| info.obsolete(image) == obsolete)
                .map(|info| info.delta_bytes)
                .sum()
        };
        (self.obsolete, self.valid) = (of(true), of(false));
    }

    /// Bytes of the deltas that became obsolete since the last GC cycle began.
    pub(super) fn obsolete_bytes(&self) -> usize {
        self.obsolete
    }

    /// Resets the count of obsolete bytes at the start of a GC cycle.
    pub(super) fn reset_obsolete_bytes(&mut self) {
        self.obsolete = 0;
    }

    /// Removes a frame.
    pub fn remove(&mut self, info: &FrameInfo) {
        let removed = self.frames.remove(&info.span.first.index);
        self.bytes -= removed.map_or(0, |removed| removed.bytes as u64);
        if info.span.first_revision > 0 {
            self.revisions.remove(&info.span.first_revision);
        }
    }

    fn index_of(&self, main: i64) -> Option<u64> {
        self.revisions.range(..=main).next_back().map(|(_, index)| *index)
    }

    /// The frame that holds the main revision `main`, if there is one.
    pub fn holding(&self, main: i64) -> Option<FrameInfo> {
        let info = self.frames.get(&self.index_of(main)?)?;
        (main <= info.span.last_revision).then_some(*info)
    }

    /// The first frame with a main revision at or above `main`.
    pub fn holding_or_after(&self, main: i64) -> Option<FrameInfo> {
        self.holding(main).or_else(|| {
            let (_, index) = self.revisions.range(main..).next()?;
            self.frames.get(index).copied()
        })
    }

    /// The first frame that begins at or after a log index.
    pub fn from_index(&self, index: u64) -> Option<FrameInfo> {
        self.frames.range(index..).next().map(|(_, info)| *info)
    }

    /// Whether this is the last frame, which records the applied position.
    pub fn is_last(&self, info: &FrameInfo) -> bool {
        self.frames.last_key_value().is_some_and(|(index, _)| *index == info.span.first.index)
    }

    /// Last main revision in any frame, 0 if none.
    pub fn last_revision(&self) -> i64 {
        self.revisions
            .last_key_value()
            .and_then(|(_, index)| self.frames.get(index))
            .map_or(0, |info| info.span.last_revision)
    }

    /// Counts a record as dead in its frame. Returns false if no frame in the table holds it.
    pub fn count_dead(&mut self, revision: Revision) -> bool {
        let Some(index) = self.index_of(revision.main) else { return false };
        match self.frames.get_mut(&index) {
            Some(info) if revision.main <= info.span.last_revision => {
                info.dead = (info.dead + 1).min(info.records);
                true
            }
            _ => false,
        }
    }

    /// Counts a put that is dead but still on disk.
    pub fn add_dead_put(&mut self, hash: u32) {
        *self.dead_puts.entry(hash).or_default() += 1;
    }

    /// Counts a dead put that was erased from disk.
    pub fn remove_dead_put(&mut self, hash: u32) {
        if let std::collections::hash_map::Entry::Occupied(mut count) = self.dead_puts.entry(hash) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
            // Otherwise the map would stay as large as a single big compaction has made it.
            if self.dead_puts.capacity() > DEAD_PUTS_RETAINED_CAPACITY
                && self.dead_puts.len() < self.dead_puts.capacity() / 8
            {
                self.dead_puts.shrink_to(self.dead_puts.len() * 2);
            }
        }
    }

    /// Whether a dead record must stay on disk all the same: it is a tombstone, and a dead put of
    /// its key is still there.
    pub fn must_keep(&self, record: &Record) -> bool {
        record.tombstone && self.dead_puts.contains_key(&key_hash(&record.kv.key))
    }

    /// Bytes of all frames, excluding the garbage in the last one, which GC never rewrites. The
    /// cost does not grow with the number of frames.
    pub fn held_bytes(&self) -> u64 {
        let last = self.frames.last_key_value().map_or(0, |(_, last)| last.dead_bytes(self.image));
        self.bytes.saturating_sub(last as u64)
    }

    /// Estimate of the bytes that are not dead.
    pub fn live_bytes(&self) -> u64 {
        self.frames
            .values()
            .map(|info| info.bytes.saturating_sub(info.dead_bytes(self.image)) as u64)
            .sum()
    }

    /// Number of frames.
    pub fn len(&self) -> usize {
        self.frames.len()
    }

    /// Whether there are no frames.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }
}
