//! Finds the frames that a snapshot can send as they are stored. Compressing records again would
//! take more than half of the sender's CPU.
//!
//! The units of such a frame keep the sender's log positions, although its span gets synthetic
//! ones. That is safe because the frame has no deltas: only a delta's position has a meaning. If
//! two adjacent units have the same position, garbage collection may join them into one.

use super::{FRAME_BYTES, PART_BYTES};
use crate::engine::PackedBody;
use crate::mvcc::{Pin, Store};
use crate::statelog::{Change, FrameInfo, Units, find_cuts};
use crate::types::Record;

/// How many frames are searched for the next candidate. They hold more than one chunk.
const LOOKAHEAD_FRAMES: usize = 16;

/// Whether the frame's metadata allows sending it whole. Small frames are merged instead.
fn is_candidate(frame: &FrameInfo, from: i64, pin: &Pin) -> bool {
    from <= frame.span.first_revision
        && frame.span.last_revision <= pin.revision()
        && frame.dead == 0
        && frame.last_delta.is_none()
        && frame.payload.total >= FRAME_BYTES / 4
        && frame.bytes <= PART_BYTES
}

/// The next frame from revision `from` on, and its records, if the snapshot has all of them. After
/// `None` the caller reads the records instead, which also reports any damage.
pub(super) fn read(store: &Store, pin: &Pin, from: i64) -> Option<(PackedBody, Vec<Record>)> {
    let frame = store.log().frames_from(from).next().filter(|it| is_candidate(it, from, pin))?;
    let body = store.log().read_packed(frame.id)?;
    let mut units = Units::new(body.plain().clone());
    let records = units.by_ref().map(|located| match located.change {
        Change::Record(record) => Some(record),
        Change::Delta(_) => None,
    });
    let records: Vec<Record> = records.collect::<Option<_>>()?;
    let count = records.len();
    // The metadata does not show records that a compaction in progress has yet to visit.
    let records = store.surviving(pin, records);
    if units.broken() || records.len() != count {
        return None;
    }
    if body.is_compressed() {
        return Some((body, records));
    }
    // It may be from storage format 1, which compresses nothing. A futile attempt is cheap.
    Some((PackedBody::compress(body.plain().clone(), find_cuts), records))
}

/// The revision at which a read of records should stop, so that the next candidate stays whole.
pub(super) fn last_revision_before_next(store: &Store, pin: &Pin, from: i64) -> i64 {
    let mut later = store.log().frames_from(from).skip(1).take(LOOKAHEAD_FRAMES);
    let next = later.find(|frame| is_candidate(frame, from + 1, pin));
    next.map_or(pin.revision(), |frame| frame.span.first_revision - 1)
}
