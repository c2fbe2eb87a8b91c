//! Log-structured storage of the state machine. A *unit* holds all changes of one log entry:
//! key-value *records*, and *deltas* for everything else. Units are packed into frames, a table
//! maps revisions to frames, and incremental garbage collection (GC) rewrites mostly dead frames.
//!
//! Units accumulate in a write buffer, the *open frame*, which readers also see. A full buffer is
//! flushed to the engine as a frame. The buffer is not durable: after a crash the entries since the
//! last frame are reapplied from the Raft log.

mod frame_table;
mod gc;
pub(crate) mod open;
mod outline;
mod read;
mod recovery;
mod self_check;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
mod unit;

pub use frame_table::{DeadRecord, FrameInfo, FrameTable, Payload};
pub(crate) use outline::{Digest, outline};
pub use recovery::{Recovered, Recovery};
pub use unit::find_cuts;
pub(crate) use unit::{Change, Units, find_marks};

use crate::command::state::Delta;
use crate::engine::{Engine, FRAME_BYTES_MAX, FrameId, PackedBody, Piece, ShrinkFrame, StateFrame};
use crate::error::StorageError;
use crate::measure::Measures;
use crate::types::{LogPosition, Record, Revision};
use bytes::Bytes;
use open::OpenFrame;
use parking_lot::{Mutex, RwLock};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The frame is closed once a unit ends at or beyond this size. Little else would fit.
const FULL_BYTES: usize = FRAME_BYTES_MAX - 4096;

/// How many dead records are counted per lock hold.
const COUNT_BATCH_SIZE: usize = 256;

/// The frame store: the engine, or a fake in tests. [`Engine`] documents each call's guarantees.
pub trait Frames: Send + Sync {
    /// Queues a frame.
    fn put_state(&self, frame: StateFrame) -> FrameId;
    /// Replaces `old` by `new`, or by nothing, atomically and after everything that
    /// was queued before.
    fn replace_state(&self, new: Option<StateFrame>, old: Vec<FrameId>) -> Option<FrameId>;
    /// The body of a frame; `None` if it was replaced meanwhile.
    fn read_state(&self, id: FrameId) -> Result<Option<Bytes>, StorageError>;
    /// Like [`Self::read_state`], but the body may lack records outside these main revisions.
    fn read_revisions(
        &self,
        id: FrameId,
        revisions: &RangeInclusive<i64>,
    ) -> Result<Option<Bytes>, StorageError>;
    /// The pieces of a frame that hold `wanted`; `None` if it must be read whole.
    fn read_pieces(
        &self,
        _id: FrameId,
        _wanted: &[RangeInclusive<Revision>],
    ) -> Option<Vec<Piece>> {
        None
    }
    /// A frame as it is stored; `None` if only its body can be read.
    fn read_packed(&self, _id: FrameId) -> Option<PackedBody> {
        None
    }
    /// Blocks until the queue and the disk can take more frames. Hold no lock that Raft needs.
    fn make_room(&self, _shrink: ShrinkFrame<'_>) {}
}

impl Frames for Engine {
    fn put_state(&self, frame: StateFrame) -> FrameId {
        Engine::put_state(self, frame)
    }
    fn replace_state(&self, new: Option<StateFrame>, old: Vec<FrameId>) -> Option<FrameId> {
        Engine::replace_state(self, new, old)
    }
    fn read_state(&self, id: FrameId) -> Result<Option<Bytes>, StorageError> {
        Engine::read_state(self, id)
    }
    fn read_revisions(
        &self,
        id: FrameId,
        revisions: &RangeInclusive<i64>,
    ) -> Result<Option<Bytes>, StorageError> {
        Engine::read_revisions(self, id, revisions)
    }
    fn read_pieces(&self, id: FrameId, wanted: &[RangeInclusive<Revision>]) -> Option<Vec<Piece>> {
        Engine::read_pieces(self, id, wanted)
    }
    fn read_packed(&self, id: FrameId) -> Option<PackedBody> {
        Engine::read_packed(self, id)
    }
    fn make_room(&self, shrink: ShrinkFrame<'_>) {
        self.wait_for_queue();
        self.reclaim_with(shrink);
    }
}

/// The state log, with one writer (apply) and many readers. The lock order is `gc`, `open`,
/// `table`. Never wait for the disk while holding `open` or `table`: a leader with a hung disk must
/// keep sending heartbeats.
pub struct StateLog {
    frames: Arc<dyn Frames>,
    open: Mutex<OpenFrame>,
    /// Position of the last finished unit. It has its own lock because every leadership check reads
    /// it.
    applied: Mutex<Option<LogPosition>>,
    table: RwLock<FrameTable>,
    gc: Mutex<gc::GcState>,
    measures: Arc<Measures>,
}

/// How large the state is, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// All records, dead ones included, which etcd calls the db size.
    pub held: u64,
    /// The live records, which etcd calls the db size in use. It is never more than `held`.
    pub live: u64,
}

impl StateLog {
    /// A state log on an opened engine.
    pub fn new(engine: Engine, table: FrameTable, applied: Option<LogPosition>) -> Self {
        let measures = engine.measures();
        Self { measures, ..Self::with_frames(Arc::new(engine), table, applied) }
    }

    /// A state log on any store of frames.
    pub fn with_frames(
        frames: Arc<dyn Frames>,
        table: FrameTable,
        applied: Option<LogPosition>,
    ) -> Self {
        Self {
            frames,
            open: Mutex::new(OpenFrame::new(applied)),
            applied: Mutex::new(applied),
            table: RwLock::new(table),
            gc: Mutex::default(),
            measures: Arc::default(),
        }
    }

    /// Counters of the state.
    pub fn measures(&self) -> &Arc<Measures> {
        &self.measures
    }

    // ---- only for the thread that applies entries

    /// Starts the unit of the entry at `position`. Every applied entry gets a unit, even if it
    /// changes nothing.
    pub fn begin(&self, position: LogPosition) {
        self.open.lock().begin(position);
    }

    /// Adds a change of a key.
    pub fn record(&self, record: &Record) {
        self.open.lock().record(record);
    }

    /// Adds changes of keys.
    pub fn records(&self, records: &[Record]) {
        let mut open = self.open.lock();
        records.iter().for_each(|record| open.record(record));
    }

    /// Adds a change of anything but keys and values (leases, members, alarms...).
    pub fn delta(&self, delta: &Delta) {
        self.open.lock().delta(delta);
    }

    /// Ends the unit, if one is open, and flushes the buffer if it is full.
    pub fn end(&self) {
        let mut open = self.open.lock();
        if !open.in_unit() {
            return;
        }
        // A frame that overflows its slot takes two reads and a copy, so this unit starts the next.
        if open.bytes_with_unit() > FRAME_BYTES_MAX {
            self.flush_open(&mut open);
        }
        open.end();
        *self.applied.lock() = open.applied();
        if open.bytes() >= FULL_BYTES {
            self.flush_open(&mut open);
        }
    }

    /// Flushes the buffer to the engine. After a subsequent `Engine::sync` everything applied so
    /// far is durable.
    pub fn flush(&self) {
        self.flush_open(&mut self.open.lock());
    }

    /// The buffer stays locked until the frame is in the table, so that no reader misses it.
    fn flush_open(&self, open: &mut OpenFrame) {
        if open.retired {
            return;
        }
        let Some((frame, summary)) = open.take_frame() else { return };
        let span = frame.span;
        let bytes = frame.body.len();
        let id = self.frames.put_state(frame);
        let mut table = self.table.write();
        table.count_deltas(summary.delta_bytes, summary.image);
        let (records, dead, last_delta, delta_bytes) =
            (summary.records, summary.dead, summary.last_delta, summary.delta_bytes);
        let info = FrameInfo {
            id,
            span,
            bytes,
            records,
            dead,
            held: 0,
            payload: summary.payload,
            last_delta,
            delta_bytes,
        };
        table.insert(info);
    }

    /// Flushes the buffer and returns true, or returns false while a unit is being written. After
    /// true, the records that are dead by then may be erased, because the changes that superseded
    /// them reach the disk first.
    pub(crate) fn try_flush(&self) -> bool {
        let mut open = self.open.lock();
        let flushed = !open.in_unit();
        if flushed {
            self.flush_open(&mut open);
        }
        flushed
    }

    /// Stops all writes before the engine switches to another state, in which this one's frames
    /// would be misread. It waits for a running GC step. Afterwards this state's frames may be
    /// gone.
    pub(crate) fn retire(&self) {
        let mut gc = self.gc.lock();
        gc.retired = true;
        self.open.lock().retired = true;
    }

    /// Whether another state has replaced this one.
    pub(crate) fn retired(&self) -> bool {
        self.open.lock().retired
    }

    /// Log position of the last ended unit.
    pub fn applied(&self) -> Option<LogPosition> {
        *self.applied.lock()
    }

    // ---- compaction

    /// Counts records as dead: they were superseded at or below the compact revision. mvcc calls
    /// this as it prunes its index; nothing is erased yet. It locks the open buffer for a few
    /// records at a time, since no entry can be applied meanwhile.
    pub fn mark_all_dead<'k>(&self, dead: impl Iterator<Item = DeadRecord<'k>>) {
        let mut dead = dead.peekable();
        while dead.peek().is_some() {
            let mut open = self.open.lock();
            let mut table = self.table.write();
            for record in dead.by_ref().take(COUNT_BATCH_SIZE) {
                if !table.count_dead(&record) {
                    open.count_dead(&record);
                }
                if !record.tombstone {
                    table.add_dead_put(frame_table::DeadPut::new(record.key, record.revision));
                }
            }
        }
    }

    /// For each record, whether it is likely to be a tombstone or pruned. Only the index knows.
    pub(crate) fn may_be_dead(&self, records: &[Record]) -> Vec<bool> {
        let mut found = Vec::with_capacity(records.len());
        for records in records.chunks(COUNT_BATCH_SIZE) {
            let table = self.table.read();
            found.extend(records.iter().map(|record| table.may_be_dead(record)));
        }
        found
    }

    /// Both sizes, read atomically. Separate reads with a write in between could show more in use
    /// than the total.
    pub fn sizes(&self) -> Sizes {
        let open = self.open.lock().live_bytes() as u64;
        let table = self.table.read();
        Sizes { held: open + table.held_bytes(), live: open + table.live_bytes() }
    }

    /// Bytes of all records on disk or queued for it, which etcd calls the db size.
    pub fn held_bytes(&self) -> u64 {
        let open = self.open.lock().live_bytes() as u64;
        open + self.table.read().held_bytes()
    }

    /// The main revisions of each frame that has records, in order.
    pub(crate) fn frame_revisions(&self) -> Vec<RangeInclusive<i64>> {
        let table = self.table.read();
        let spans = table.iter().map(|info| info.span).filter(|span| span.first_revision > 0);
        spans.map(|span| span.first_revision..=span.last_revision).collect()
    }

    /// Number of frames.
    #[cfg(test)]
    pub fn frame_count(&self) -> usize {
        self.table.read().len()
    }
}
