//! Incremental garbage collection (GC) of frames: fully dead frames are freed, and adjacent
//! half-dead or small frames are merged. A GC cycle follows each compaction. It also follows an
//! image that makes many deltas obsolete, since leases can churn without any key writes or
//! compactions.
//!
//! If that would leave more garbage than a quarter of the live bytes, the cycle also rewrites the
//! frames with the largest share of garbage, and only as many as it takes (greedy cleaning). When
//! space is short, it leaves a sixteenth.
//!
//! Two rules make it crash-safe. First, the change that superseded a record is flushed to the
//! engine before the record is erased (`StateLog::try_flush`). Second, a dead tombstone is erased
//! only after all earlier puts of its key: a put that outlived its tombstone would be resurrected
//! at the next start. Deltas become obsolete only once a newer image is flushed, so by the first
//! rule that image is on disk before they are erased.

use super::frame_table::{DeadPut, FrameInfo, FrameTable, Payload};
use super::recovery::damaged;
use super::unit::{Change, LocatedChange, Units, encode_head, encode_raw_delta, encode_record};
use super::{FULL_BYTES, StateLog};
use crate::engine::{FrameId, Span, StateFrame};
use crate::error::StorageError;
use crate::types::{LogPosition, Record};
use bytes::Bytes;
use parking_lot::RwLock;
use std::cmp::Reverse;

/// Frames below this size are merged with their neighbours.
const SMALL_BYTES: usize = 16 << 10;
/// Maximum frames examined per step.
const FRAMES_PER_STEP: usize = 256;
/// How many frames one step merges at most.
const MERGES_PER_STEP: usize = 16;
/// A step reads no further frame when it would exceed this many bytes.
const READ_PER_STEP: usize = 1 << 20;
/// A frame is rewritten when more than 1/N of it is garbage.
const GARBAGE_DIVISOR: usize = 2;
/// The same for a thorough cycle.
const THOROUGH_GARBAGE_DIVISOR: usize = 16;
/// The same for a frame that segment cleaning would copy anyway.
const MOVED_GARBAGE_DIVISOR: usize = 6;
/// A cycle leaves at most 1/N as much garbage as there are live bytes. A larger N saves disk, and
/// rewrites frames more often.
const LEFTOVER_DIVISOR: u64 = 4;
/// The same when space is short.
const TIGHT_LEFTOVER_DIVISOR: u64 = 16;
/// This many bytes of obsolete deltas trigger a cycle without a compaction.
const OBSOLETE_BYTES_TRIGGER: usize = 1 << 20;
/// Kept tombstones below this size are not worth an exhaustive cycle, except during `defrag`.
const KEPT_TOMBSTONE_BYTES_TRIGGER: u64 = if cfg!(test) { 32 << 10 } else { 1 << 20 };

/// How little garbage a frame must have to be left alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum GcDepth {
    /// Up to 1/[`GARBAGE_DIVISOR`].
    #[default]
    Normal,
    /// Up to 1/[`THOROUGH_GARBAGE_DIVISOR`].
    Thorough,
    /// No dead record at all. One dead put among live values keeps every later tombstone of its
    /// key, so this runs when such tombstones take a noticeable part of the store.
    Exhaustive,
}

impl GcDepth {
    fn of(table: &FrameTable, is_requested: bool) -> Self {
        let floor = if is_requested { 0 } else { KEPT_TOMBSTONE_BYTES_TRIGGER };
        let tolerated = floor.max(table.held_bytes() / THOROUGH_GARBAGE_DIVISOR as u64);
        match (table.kept_tombstone_bytes() > tolerated, is_requested) {
            (true, _) => Self::Exhaustive,
            (false, true) => Self::Thorough,
            (false, false) => Self::Normal,
        }
    }
}

/// The order in which frames are worth rewriting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    garbage_percent: usize,
    /// Among equals the oldest goes first, since its survivors are the least likely to die soon.
    age: Reverse<u64>,
}

/// Which frames a cycle rewrites.
#[derive(Clone, Copy, Debug, Default)]
struct GcPlan {
    depth: GcDepth,
    /// Frames of at least this priority are rewritten at any depth.
    cutoff: Option<Priority>,
}

impl GcPlan {
    fn new(table: &RwLock<FrameTable>, is_requested: bool, is_tight: bool) -> Self {
        let table = table.read();
        let image = table.image;
        let mut plan = Self { depth: GcDepth::of(&table, is_requested), cutoff: None };
        let divisor = if is_tight { TIGHT_LEFTOVER_DIVISOR } else { LEFTOVER_DIVISOR };
        let mut tolerated = table.live_bytes() / divisor;
        // The last frame is never rewritten.
        let mut left: Vec<(Priority, u64)> = (table.iter().rev().skip(1))
            .filter(|info| !info.is_worth_rewriting(image, plan))
            .map(|info| (info.priority(image), info.collectable_bytes(image) as u64))
            .filter(|(_, garbage)| *garbage > 0)
            .collect();
        drop(table);
        left.sort_unstable();
        for (priority, garbage) in left {
            if garbage > tolerated {
                plan.cutoff = Some(priority);
                break;
            }
            tolerated -= garbage;
        }
        plan
    }
}

/// The progress of GC.
#[derive(Debug, Default)]
pub struct GcState {
    /// Log index at which the next step resumes; 0 between cycles.
    next: u64,
    /// A thorough cycle is requested.
    wanted: bool,
    /// Space is short.
    is_tight: bool,
    plan: GcPlan,
    /// Another state has replaced this one, so its frames must not be touched any more.
    pub(super) retired: bool,
}

/// What remains of the frames being merged.
#[derive(Default)]
struct MergedFrame {
    body: Vec<u8>,
    span: Span,
    records: usize,
    held: usize,
    payload: Payload,
    last_delta: Option<u64>,
    delta_bytes: usize,
    erased: usize,
    /// The dead puts that were left out.
    erased_puts: Vec<DeadPut>,
    old: Vec<FrameInfo>,
}

impl FrameInfo {
    /// Whether more than 1/`divisor` of the bytes is dead, or of the records, since each dead put
    /// takes memory.
    fn is_dead(&self, image: Option<u64>, divisor: usize) -> bool {
        self.dead_bytes(image) * divisor > self.bytes || self.dead * divisor > self.records
    }

    fn is_all_garbage(&self, image: Option<u64>) -> bool {
        self.dead >= self.records && (self.last_delta.is_none() || self.obsolete(image))
    }

    fn collectable_bytes(&self, image: Option<u64>) -> usize {
        self.bytes.saturating_sub(self.surviving_bytes(image))
    }

    fn priority(&self, image: Option<u64>) -> Priority {
        let garbage_percent = (self.collectable_bytes(image) * 100).div_ceil(self.bytes.max(1));
        Priority { garbage_percent, age: Reverse(self.span.first.index) }
    }

    fn is_worth_rewriting(&self, image: Option<u64>, GcPlan { depth, cutoff }: GcPlan) -> bool {
        // Tombstones kept by the last rewrite are dead, but would be kept again.
        let all_held = self.dead == self.held;
        let divisor = if depth != GcDepth::Normal && !all_held {
            THOROUGH_GARBAGE_DIVISOR
        } else {
            GARBAGE_DIVISOR
        };
        self.is_dead(image, divisor)
            || self.is_all_garbage(image)
            || (depth == GcDepth::Exhaustive && self.dead > 0)
            || cutoff.is_some_and(|cutoff| self.priority(image) >= cutoff)
    }

    /// Whether the frame can be freed without reading it: it is all garbage and has no records, so
    /// no dead puts need subtracting from the table.
    fn can_free_unread(&self, image: Option<u64>) -> bool {
        self.records == 0 && self.is_all_garbage(image)
    }

    /// Estimate of the bytes that remain of the frame, including dead tombstones that
    /// may have to stay.
    fn surviving_bytes(&self, image: Option<u64>) -> usize {
        (self.bytes + self.kept_tombstone_bytes()).saturating_sub(self.dead_bytes(image))
    }
}

impl StateLog {
    /// Runs one GC step, which rewrites or frees a few frames in revision order. `alive(record)`
    /// checks in the index whether a record must stay. Returns false at the end of the cycle; the
    /// next call starts a new one. `try_flush` must be called once before each cycle.
    pub fn compact_step(&self, alive: &dyn Fn(&Record) -> bool) -> Result<bool, StorageError> {
        self.frames.make_room(&|id, span| self.shrink(id, span, alive));
        let mut gc = self.gc.lock();
        if gc.retired {
            return Ok(false);
        }
        if gc.next == 0 {
            self.table.write().reset_obsolete_bytes();
            gc.plan = GcPlan::new(&self.table, std::mem::take(&mut gc.wanted), gc.is_tight);
        }
        let (chosen, next) = choose(&self.table.read(), gc.next, gc.plan);
        if !chosen.is_empty() {
            self.rewrite(chosen, alive)?;
        }
        gc.next = next.unwrap_or(0);
        Ok(next.is_some())
    }

    /// Rewrites a frame that is about to be moved, so that its garbage is not copied. Returns
    /// whether it was replaced. After an error it is left to the cycle, which reports that.
    fn shrink(&self, id: FrameId, span: Span, alive: &dyn Fn(&Record) -> bool) -> bool {
        let gc = self.gc.lock();
        let listed = || self.table.read().from_index(span.first.index).filter(|info| info.id == id);
        let worthwhile = listed().filter(|info| {
            let table = self.table.read();
            !gc.retired
                && !table.is_last(info)
                && info.collectable_bytes(table.image) * MOVED_GARBAGE_DIVISOR > info.bytes
        });
        worthwhile.is_some_and(|info| self.rewrite(vec![info], alive).is_ok() && listed().is_none())
    }

    /// Sets whether space is short, for the cycles that have not started.
    pub(crate) fn set_gc_tight(&self, is_tight: bool) {
        self.gc.lock().is_tight = is_tight;
    }

    /// Bytes of the frames that a compaction at `revision` leaves whole.
    pub(crate) fn live_bytes_after(&self, revision: i64) -> u64 {
        self.table.read().live_bytes_after(revision)
    }

    /// Requests a thorough cycle, which runs even if nothing was compacted.
    pub fn request_thorough_gc(&self) {
        self.gc.lock().wanted = true;
    }

    /// Whether a thorough cycle is requested and has not started.
    pub fn wants_thorough_gc(&self) -> bool {
        self.gc.lock().wanted
    }

    /// Whether a cycle is due without a compaction: enough deltas are obsolete, or one was
    /// requested.
    pub fn wants_gc(&self) -> bool {
        // Take the locks one at a time, since other code nests them in the opposite order.
        let wanted = self.wants_thorough_gc();
        wanted || self.table.read().obsolete_bytes() >= OBSOLETE_BYTES_TRIGGER
    }

    fn rewrite(
        &self,
        chosen: Vec<FrameInfo>,
        alive: &dyn Fn(&Record) -> bool,
    ) -> Result<(), StorageError> {
        let mut merged = MergedFrame::default();
        merged.span.first = chosen[0].span.first;
        let image = self.table.read().image;
        for info in chosen {
            if info.can_free_unread(image) {
                merged.free(info);
                continue;
            }
            let body = self
                .frames
                .read_state(info.id)
                .and_then(|body| body.ok_or_else(|| damaged(info.id, "it is missing")));
            if let Err(error) = body.and_then(|body| merged.add(info, body, &self.table, alive)) {
                // Nothing was erased from disk, so the dead puts are counted again. Otherwise the
                // next try might erase a tombstone before them.
                let mut table = self.table.write();
                merged.erased_puts.iter().for_each(|put| table.add_dead_put(*put));
                return Err(error);
            }
        }
        if merged.old.len() == 1 && merged.erased == 0 && merged.records > 0 {
            let mut table = self.table.write();
            let info = FrameInfo {
                held: merged.held,
                dead: merged.held,
                payload: merged.payload,
                ..merged.old[0]
            };
            table.insert(info);
            return Ok(());
        }
        let old = merged.old.iter().map(|info| info.id).collect();
        let bytes = merged.body.len();
        let frame =
            (bytes > 0).then(|| StateFrame { span: merged.span, body: Bytes::from(merged.body) });
        let id = self.frames.replace_state(frame, old);
        let mut table = self.table.write();
        for info in &merged.old {
            table.remove(info);
        }
        if let Some(id) = id {
            let (records, held, last_delta, delta_bytes) =
                (merged.records, merged.held, merged.last_delta, merged.delta_bytes);
            table.insert(FrameInfo {
                id,
                span: merged.span,
                bytes,
                records,
                dead: held,
                held,
                payload: merged.payload,
                last_delta,
                delta_bytes,
            });
        }
        Ok(())
    }
}

/// Chooses the next frames to merge from log index `from` on, and returns where to resume (`None`
/// at the end). The last frame is never chosen, because it records the applied position.
fn choose(table: &FrameTable, from: u64, plan: GcPlan) -> (Vec<FrameInfo>, Option<u64>) {
    let mut chosen: Vec<FrameInfo> = Vec::new();
    let (mut bytes, mut read) = (0, 0);
    let mut next = from;
    for _ in 0..FRAMES_PER_STEP {
        let Some(info) = table.from_index(next).filter(|info| !table.is_last(info)) else {
            return (drop_if_pointless(chosen, table, plan), None);
        };
        let surviving_bytes = info.surviving_bytes(table.image);
        let to_read = if info.can_free_unread(table.image) { 0 } else { info.bytes };
        let fits = info.is_worth_rewriting(table.image, plan) || info.bytes < SMALL_BYTES;
        let full = bytes + surviving_bytes > FULL_BYTES
            || read + to_read > READ_PER_STEP
            || chosen.len() == MERGES_PER_STEP;
        if !chosen.is_empty() && (!fits || full) {
            let selected = drop_if_pointless(std::mem::take(&mut chosen), table, plan);
            if !selected.is_empty() {
                return (selected, Some(next));
            }
            (bytes, read) = (0, 0);
        }
        if fits {
            chosen.push(info);
            bytes += surviving_bytes;
            read += to_read;
        }
        next = info.span.first.index + 1;
    }
    (drop_if_pointless(chosen, table, plan), Some(next))
}

/// Drops a choice that isn't worth the work: a single small frame with nothing dead in it.
fn drop_if_pointless(chosen: Vec<FrameInfo>, table: &FrameTable, plan: GcPlan) -> Vec<FrameInfo> {
    if chosen.len() == 1 && !chosen[0].is_worth_rewriting(table.image, plan) {
        Vec::new()
    } else {
        chosen
    }
}

/// The changes of one entry that stay.
#[derive(Default)]
struct KeptUnit {
    position: LogPosition,
    changes: u64,
    body: Vec<u8>,
}

impl MergedFrame {
    /// Adds a frame of which nothing stays.
    fn free(&mut self, info: FrameInfo) {
        self.erased += 1;
        self.span.last = info.span.last;
        self.old.push(info);
    }

    /// Adds the surviving part of a frame. It calls `alive` before locking the table, so it never
    /// waits for the index under that lock.
    fn add(
        &mut self,
        info: FrameInfo,
        body: Bytes,
        table: &RwLock<FrameTable>,
        alive: &dyn Fn(&Record) -> bool,
    ) -> Result<(), StorageError> {
        let mut units = Units::new(body);
        let classify = |located: LocatedChange| {
            (matches!(&located.change, Change::Record(record) if alive(record)), located)
        };
        let changes: Vec<(bool, LocatedChange)> = units.by_ref().map(classify).collect();
        if units.broken() {
            return Err(damaged(info.id, "its units are malformed"));
        }
        let mut table = table.write();
        let mut kept = KeptUnit::default();
        for (alive, located) in changes {
            if located.position != kept.position {
                self.flush(&mut kept);
                kept.position = located.position;
            }
            match located.change {
                Change::Record(record) => self.record(&record, &mut kept, &mut table, alive),
                Change::Delta(bytes) if Some(located.position.index) >= table.image => {
                    self.last_delta = Some(located.position.index);
                    self.delta_bytes += located.len;
                    encode_raw_delta(&mut kept.body, &bytes);
                    kept.changes += 1;
                }
                Change::Delta(_) => self.erased += 1,
            }
        }
        self.flush(&mut kept);
        self.span.last = info.span.last;
        self.old.push(info);
        Ok(())
    }

    fn record(
        &mut self,
        record: &Record,
        kept: &mut KeptUnit,
        table: &mut FrameTable,
        alive: bool,
    ) {
        if !alive && !table.must_keep(record) {
            self.erased += 1;
            if !record.tombstone {
                let put = DeadPut::new(&record.kv.key, record.revision);
                table.remove_dead_put(put);
                self.erased_puts.push(put);
            }
            return;
        }
        self.held += usize::from(!alive);
        self.records += 1;
        let bytes = record.kv.key.len() + record.kv.value.len();
        self.payload.total += bytes;
        if !alive {
            self.payload.dead += bytes;
            self.payload.held += bytes;
        }
        if self.span.first_revision == 0 {
            self.span.first_revision = record.revision.main;
        }
        self.span.last_revision = record.revision.main;
        encode_record(&mut kept.body, record);
        kept.changes += 1;
    }

    fn flush(&mut self, kept: &mut KeptUnit) {
        if kept.changes > 0 {
            encode_head(&mut self.body, kept.position, kept.changes);
            self.body.append(&mut kept.body);
            kept.changes = 0;
        }
    }
}
