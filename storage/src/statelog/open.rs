//! The write buffer (*open frame*): units not yet flushed, with an index of their records.

use super::frame_table::{DeadRecord, Payload};
use super::recovery::is_image;
use super::unit::{RecordRef, RecordRefs, encode_delta, encode_head, encode_record};
use crate::command::state::Delta;
use crate::engine::{FRAME_BYTES_MAX, Span, StateFrame};
use crate::types::{LogPosition, Record, Revision};
use bytes::Bytes;

/// The buffers keep up to this capacity when they are emptied, in bytes and in records.
const RETAINED_BODY_BYTES: usize = 4 * super::FULL_BYTES;
const RETAINED_LOCATIONS: usize = 8 << 10;
/// Three varints.
const MAX_UNIT_HEADER_BYTES: usize = 30;

/// The location of a record in a buffer.
#[derive(Clone, Copy, Debug)]
struct RecordLocation {
    revision: Revision,
    offset: usize,
    len: usize,
}

/// The frame table's metadata for a flushed frame.
#[derive(Clone, Copy, Debug, Default)]
pub struct FrameSummary {
    pub records: usize,
    pub dead: usize,
    pub payload: Payload,
    pub last_delta: Option<u64>,
    pub delta_bytes: usize,
    pub image: Option<u64>,
}

/// A unit being written: its changes, without the header that counts them.
#[derive(Default)]
struct Unit {
    position: LogPosition,
    body: Vec<u8>,
    changes: u64,
    locations: Vec<RecordLocation>,
    payload_bytes: usize,
    delta_bytes: usize,
    image: bool,
}

/// The ended units, and the one that is being written.
#[derive(Default)]
pub struct OpenFrame {
    body: Vec<u8>,
    locations: Vec<RecordLocation>,
    span: Option<Span>,
    summary: FrameSummary,
    unit: Unit,
    in_unit: bool,
    applied: Option<LogPosition>,
    /// A snapshot has replaced this state, so nothing may be flushed.
    pub(super) retired: bool,
}

impl OpenFrame {
    /// An empty buffer after the entry `applied`.
    pub fn new(applied: Option<LogPosition>) -> Self {
        Self { applied, ..Self::default() }
    }

    pub fn begin(&mut self, position: LogPosition) {
        debug_assert!(!self.in_unit, "the unit before has ended");
        self.unit.position = position;
        self.in_unit = true;
    }

    pub fn record(&mut self, record: &Record) {
        let unit = &mut self.unit;
        let offset = unit.body.len();
        encode_record(&mut unit.body, record);
        unit.locations.push(RecordLocation {
            revision: record.revision,
            offset,
            len: unit.body.len() - offset,
        });
        unit.changes += 1;
        unit.payload_bytes += record.kv.key.len() + record.kv.value.len();
    }

    pub fn delta(&mut self, delta: &Delta) {
        let before = self.unit.body.len();
        encode_delta(&mut self.unit.body, delta);
        self.unit.changes += 1;
        self.unit.delta_bytes += self.unit.body.len() - before;
        self.unit.image |= is_image(delta);
    }

    /// Ends the unit and appends it to the ended ones.
    pub fn end(&mut self) {
        let unit = &mut self.unit;
        self.body.reserve(MAX_UNIT_HEADER_BYTES + unit.body.len());
        encode_head(&mut self.body, unit.position, unit.changes);
        let shift = self.body.len();
        self.body.extend_from_slice(&unit.body);
        let span = self.span.get_or_insert(Span { first: unit.position, ..Span::default() });
        span.last = unit.position;
        if let (Some(first), Some(last)) = (unit.locations.first(), unit.locations.last()) {
            if span.first_revision == 0 {
                span.first_revision = first.revision.main;
            }
            span.last_revision = last.revision.main;
        }
        self.summary.records += unit.locations.len();
        self.summary.payload.total += std::mem::take(&mut unit.payload_bytes);
        self.locations.extend(
            unit.locations
                .drain(..)
                .map(|location| RecordLocation { offset: location.offset + shift, ..location }),
        );
        self.applied = Some(unit.position);
        if unit.delta_bytes > 0 {
            self.summary.last_delta = Some(unit.position.index);
            self.summary.delta_bytes += std::mem::take(&mut unit.delta_bytes);
        }
        if std::mem::take(&mut unit.image) {
            self.summary.image = Some(unit.position.index);
        }
        empty(&mut unit.body, RETAINED_BODY_BYTES);
        empty(&mut unit.locations, RETAINED_LOCATIONS);
        unit.changes = 0;
        self.in_unit = false;
    }

    pub fn in_unit(&self) -> bool {
        self.in_unit
    }

    pub fn applied(&self) -> Option<LogPosition> {
        self.applied
    }

    /// Bytes of the ended units.
    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// An upper bound of [`Self::bytes`] once the open unit has ended.
    pub fn bytes_with_unit(&self) -> usize {
        self.body.len() + MAX_UNIT_HEADER_BYTES + self.unit.body.len()
    }

    /// Bytes of the ended units without those of dead records.
    pub fn live_bytes(&self) -> usize {
        let FrameSummary { records, dead, payload, delta_bytes, .. } = self.summary;
        let overhead = payload.overhead(self.body.len().saturating_sub(delta_bytes), records);
        self.body.len() - payload.dead - overhead * dead.min(records)
    }

    /// Counts one record in the buffer as dead.
    pub fn count_dead(&mut self, record: &DeadRecord<'_>) {
        self.summary.payload.count_dead(record);
        self.summary.dead += 1;
    }

    /// Number of records of ended units that aren't dead.
    pub fn alive(&self) -> usize {
        self.summary.records - self.summary.dead
    }

    /// Removes the ended units, and returns them as a frame.
    pub fn take_frame(&mut self) -> Option<(StateFrame, FrameSummary)> {
        let span = self.span.take()?;
        // The frame may stay in a queue, which counts only its length.
        let body = if self.body.len() >= self.body.capacity() / 2 {
            std::mem::replace(&mut self.body, Vec::with_capacity(FRAME_BYTES_MAX))
        } else {
            self.body.clone()
        };
        empty(&mut self.body, FRAME_BYTES_MAX);
        empty(&mut self.locations, RETAINED_LOCATIONS);
        Some((StateFrame { span, body: Bytes::from(body) }, std::mem::take(&mut self.summary)))
    }

    /// The first revision in the buffer, in an ended unit or in the open one.
    pub fn first(&self) -> Option<Revision> {
        self.locations.first().or(self.unit.locations.first()).map(|location| location.revision)
    }

    /// The record of a revision, in an ended unit or in the open one.
    pub fn find(&self, revision: Revision) -> Option<RecordRef<'_>> {
        let location = |locations: &[RecordLocation]| {
            locations
                .binary_search_by_key(&revision, |location| location.revision)
                .ok()
                .map(|at| locations[at])
        };
        if let Some(location) = location(&self.locations) {
            return record_at(&self.body, location);
        }
        record_at(&self.unit.body, location(&self.unit.locations)?)
    }

    /// The records of ended units with `revision.main >= main`, in order.
    pub fn from(&self, main: i64) -> impl Iterator<Item = RecordRef<'_>> {
        let start = self.locations.partition_point(|location| location.revision.main < main);
        self.locations[start..].iter().filter_map(|location| record_at(&self.body, *location))
    }
}

/// Empties a buffer. It keeps its memory, unless an entry of unusual size has made it large.
fn empty<T>(buffer: &mut Vec<T>, kept: usize) {
    buffer.clear();
    if buffer.capacity() > kept {
        *buffer = Vec::new();
    }
}

fn record_at(body: &[u8], location: RecordLocation) -> Option<RecordRef<'_>> {
    RecordRefs::of_change(&body[location.offset..location.offset + location.len]).next()?.ok()
}
