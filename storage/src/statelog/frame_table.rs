//! The frame index: which frame holds which revisions, and how much of each is garbage. A record is
//! *dead* once compaction has hidden it; a delta is *obsolete* once a newer image exists.

mod self_check;

use crate::engine::{FrameId, Span};
use crate::types::{Record, Revision};
pub use self_check::Totals;
use std::collections::BTreeMap;

/// Dead puts of one key are counted together within this many revisions, to save memory.
const DEAD_PUT_BUCKET_REVISIONS: i64 = 1024;

/// A record that compaction has hidden.
#[derive(Clone, Copy, Debug)]
pub struct DeadRecord<'k> {
    /// The key.
    pub key: &'k [u8],
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the change deleted the key.
    pub tombstone: bool,
    /// Length of the value in bytes.
    pub value_len: usize,
}

/// The bytes of keys and values in a frame. Records differ in size by orders of magnitude, so
/// their number says little about the garbage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    /// Of all records.
    pub total: usize,
    /// Of the dead records.
    pub dead: usize,
    /// Of the dead tombstones that had to stay.
    pub held: usize,
}

impl Payload {
    /// Counts a record as dead.
    pub(super) fn count_dead(&mut self, record: &DeadRecord<'_>) {
        self.dead = (self.dead + record.key.len() + record.value_len).min(self.total);
    }

    /// The average encoding overhead of `records` records that take `bytes` in all.
    pub(super) fn overhead(&self, bytes: usize, records: usize) -> usize {
        bytes.saturating_sub(self.total).checked_div(records).unwrap_or(0)
    }
}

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
    /// The same three in bytes.
    pub payload: Payload,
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

    /// The bytes that a record takes beyond its key and value, on average.
    fn record_overhead(&self) -> usize {
        self.payload.overhead(self.bytes.saturating_sub(self.delta_bytes), self.records)
    }

    /// Bytes of the tombstones that had to stay.
    pub(super) fn kept_tombstone_bytes(&self) -> usize {
        self.payload.held + self.record_overhead() * self.held
    }

    /// The bytes of dead records and obsolete deltas.
    pub(super) fn dead_bytes(&self, image: Option<u64>) -> usize {
        let of_records = self.payload.dead + self.record_overhead() * self.dead;
        of_records + if self.obsolete(image) { self.delta_bytes } else { 0 }
    }

    fn live_bytes(&self, image: Option<u64>) -> u64 {
        self.bytes.saturating_sub(self.dead_bytes(image)) as u64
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
    /// Those of them that are not garbage.
    live: u64,
    /// Log index of the newest image flushed to the engine. Older deltas are obsolete.
    pub(super) image: Option<u64>,
    /// Bytes of the deltas flushed since that image, including it.
    valid: usize,
    /// Bytes of the deltas that became obsolete since the last GC cycle began.
    obsolete: usize,
    /// Number of dead puts that are still on disk. A tombstone must stay while an earlier one of
    /// its key is counted here. Later ones do not matter, or a key that is put and deleted
    /// continually would never lose its tombstones.
    dead_puts: BTreeMap<DeadPut, u32>,
}

/// What dead puts are counted by. Collisions only keep a tombstone longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadPut {
    key_hash: u32,
    bucket: i64,
}

impl DeadPut {
    /// The put of `key` at `revision`.
    pub fn new(key: &[u8], revision: Revision) -> Self {
        Self { key_hash: crc32c::crc32c(key), bucket: revision.main / DEAD_PUT_BUCKET_REVISIONS }
    }
}

impl FrameTable {
    /// Adds a frame.
    pub fn insert(&mut self, info: FrameInfo) {
        let before = self.frames.insert(info.span.first.index, info);
        self.bytes =
            self.bytes + info.bytes as u64 - before.map_or(0, |before| before.bytes as u64);
        self.live += info.live_bytes(self.image);
        self.live -= before.map_or(0, |before| before.live_bytes(self.image));
        if info.span.first_revision > 0 {
            self.revisions.insert(info.span.first_revision, info.span.first.index);
        }
    }

    /// Counts the deltas of a newly flushed frame; `image` is the log index of its newest image.
    pub(super) fn count_deltas(&mut self, bytes: usize, image: Option<u64>) {
        if image > self.image {
            self.set_image(image);
            self.obsolete += std::mem::take(&mut self.valid);
        }
        self.valid += bytes;
    }

    /// Counts the deltas of all frames of a store that was just opened.
    pub(super) fn recount_deltas(&mut self, image: Option<u64>) {
        self.set_image(image);
        let of = |obsolete: bool| {
            self.frames
                .values()
                .filter(|info| info.obsolete(image) == obsolete)
                .map(|info| info.delta_bytes)
                .sum()
        };
        (self.obsolete, self.valid) = (of(true), of(false));
    }

    fn set_image(&mut self, image: Option<u64>) {
        self.image = image;
        self.live = self.iter().map(|info| info.live_bytes(image)).sum();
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
        self.live -= removed.map_or(0, |removed| removed.live_bytes(self.image));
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
    pub fn count_dead(&mut self, record: &DeadRecord<'_>) -> bool {
        let revision = record.revision;
        let Some(index) = self.index_of(revision.main) else { return false };
        match self.frames.get_mut(&index) {
            Some(info) if revision.main <= info.span.last_revision => {
                self.live -= info.live_bytes(self.image);
                info.dead = (info.dead + 1).min(info.records);
                info.payload.count_dead(record);
                self.live += info.live_bytes(self.image);
                true
            }
            _ => false,
        }
    }

    /// Counts a put that is dead but still on disk.
    pub fn add_dead_put(&mut self, put: DeadPut) {
        *self.dead_puts.entry(put).or_default() += 1;
    }

    /// Counts a dead put that was erased from disk.
    pub fn remove_dead_put(&mut self, put: DeadPut) {
        if let std::collections::btree_map::Entry::Occupied(mut count) = self.dead_puts.entry(put) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Whether the record is a tombstone, or may be a put that is counted as dead.
    pub fn may_be_dead(&self, record: &Record) -> bool {
        record.tombstone
            || self.dead_puts.contains_key(&DeadPut::new(&record.kv.key, record.revision))
    }

    /// Whether a dead record must stay on disk all the same: it is a tombstone, and an earlier dead
    /// put of its key is still there.
    pub fn must_keep(&self, record: &Record) -> bool {
        record.tombstone && {
            let last = DeadPut::new(&record.kv.key, record.revision);
            self.dead_puts.range(DeadPut { bucket: i64::MIN, ..last }..=last).next().is_some()
        }
    }

    /// Bytes of the tombstones that GC had to keep.
    pub(super) fn kept_tombstone_bytes(&self) -> u64 {
        self.frames.values().map(|info| info.kept_tombstone_bytes() as u64).sum()
    }

    /// Bytes of all frames, excluding the garbage in the last one, which GC never rewrites. The
    /// cost does not grow with the number of frames.
    pub fn held_bytes(&self) -> u64 {
        let last = self.frames.last_key_value().map_or(0, |(_, last)| last.dead_bytes(self.image));
        self.bytes.saturating_sub(last as u64)
    }

    /// Estimate of the bytes that are not dead.
    pub fn live_bytes(&self) -> u64 {
        self.live
    }

    /// The same for the frames that begin after the main revision `main`.
    pub(super) fn live_bytes_after(&self, main: i64) -> u64 {
        let Some((_, first)) = self.revisions.range(main.saturating_add(1)..).next() else {
            return 0;
        };
        self.frames.range(*first..).map(|(_, info)| info.live_bytes(self.image)).sum()
    }

    /// The frames in log order.
    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = &FrameInfo> {
        self.frames.values()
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
