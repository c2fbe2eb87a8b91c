//! The read path: point lookups by revision and ordered scans, over the open frame and the frames
//! on disk.
//!
//! A read retains little more memory than the records it returns. A frame has 64 KiB, and a reader
//! of one small record from each of a thousand frames must not keep them all alive. So records are
//! copied out of their frame, unless they make up most of it.

use super::StateLog;
use super::frame_table::{FrameInfo, FrameTable};
use super::recovery::damaged;
use super::unit::{RecordRef, RecordRefs};
use crate::engine::{FrameId, PackedBody, Piece};
use crate::error::StorageError;
use crate::types::{Record, Revision};
use bytes::Bytes;
use std::ops::RangeInclusive;

/// How many records are looked up in the open frame per lock hold; no entry can be
/// applied meanwhile.
const LOOKUP_BATCH_SIZE: usize = 256;

/// The records found in one body, each with the index of its revision in the request.
type Found<'b> = [(usize, RecordRef<'b>)];

/// The outcome of a lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisitOutcome {
    /// False if the caller cancelled it.
    pub is_complete: bool,
    /// A requested revision that was not found, if any.
    pub lost: Option<Revision>,
}

impl StateLog {
    /// The records of exactly these revisions, in the same order; `None` for a record that was
    /// compacted. Each frame is read once.
    pub fn read(&self, revisions: &[Revision]) -> Result<Vec<Option<Record>>, StorageError> {
        let mut records: Vec<Option<Record>> = vec![None; revisions.len()];
        self.find(
            numbered(revisions),
            &mut |body, found| extract(body, found, &mut records),
            &mut || true,
        )?;
        Ok(records)
    }

    /// Passes the records of exactly these revisions to `visit` in any order, each with its index
    /// in `revisions`, without retaining them. Compacted records are skipped.
    pub fn visit(
        &self,
        revisions: &[Revision],
        visit: &mut dyn FnMut(usize, &RecordRef<'_>),
    ) -> Result<(), StorageError> {
        self.visit_while(numbered(revisions), visit, &mut || true).map(drop)
    }

    /// Passes the records of these revisions to `visit`, each with its paired number.
    /// `should_continue` is called before each frame, with no lock held.
    pub fn visit_while(
        &self,
        wanted: Vec<(Revision, usize)>,
        visit: &mut dyn FnMut(usize, &RecordRef<'_>),
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<VisitOutcome, StorageError> {
        self.find(
            wanted,
            &mut |_, found| found.iter().for_each(|(index, record)| visit(*index, record)),
            should_continue,
        )
    }

    /// Passes all wanted records of a piece to `visit` at once, with its bytes if they can be
    /// shared.
    fn find(
        &self,
        mut wanted: Vec<(Revision, usize)>,
        visit: &mut dyn FnMut(Option<&Bytes>, &Found<'_>),
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<VisitOutcome, StorageError> {
        wanted.sort_unstable();
        self.find_open(&mut wanted, visit);
        let (mut wanted, mut lost) = (&wanted[..], None);
        while let Some((revision, _)) = wanted.first() {
            if !should_continue() {
                return Ok(VisitOutcome { is_complete: false, lost });
            }
            let count_in = |info: &FrameInfo| {
                wanted.partition_point(|(revision, _)| revision.main <= info.span.last_revision)
            };
            let read = |info: &FrameInfo| {
                let ranges = wanted[..count_in(info)].iter().map(|(at, _)| *at..=*at);
                self.pieces_of(info, &ranges.collect::<Vec<_>>())
            };
            let Some((info, pieces)) =
                self.read_frame(|table| table.holding(revision.main), read)?
            else {
                lost = Some(*revision);
                wanted = &wanted[1..];
                continue;
            };
            let here = count_in(&info);
            let found = pick(&pieces, &wanted[..here]).ok_or_else(|| malformed(&info))?;
            if found.len() < here {
                // Both are sorted.
                let there = found.iter().map(|(_, record)| Some(record.revision)).chain([None]);
                lost = wanted
                    .iter()
                    .zip(there)
                    .find(|((revision, _), there)| Some(*revision) != *there)
                    .map(|((revision, _), _)| *revision);
            }
            let mut rest = &found[..];
            for Piece { bytes, .. } in &pieces {
                let is_inside = |key: &[u8]| bytes.as_ptr_range().contains(&key.as_ptr());
                let count = rest.iter().take_while(|(_, record)| is_inside(record.key)).count();
                visit(Some(bytes), &rest[..count]);
                rest = &rest[count..];
            }
            wanted = &wanted[here..];
        }
        Ok(VisitOutcome { is_complete: true, lost })
    }

    /// Removes from `wanted` what is in the open frame, which has the newest revisions.
    /// Records that leave the open frame meanwhile stay in `wanted`, and are found through the
    /// table afterwards.
    fn find_open(
        &self,
        wanted: &mut Vec<(Revision, usize)>,
        visit: &mut dyn FnMut(Option<&Bytes>, &Found<'_>),
    ) {
        let Some(first) = self.open.lock().first() else { return };
        let from = wanted.partition_point(|(revision, _)| *revision < first);
        let newest = wanted.split_off(from);
        for batch in newest.chunks(LOOKUP_BATCH_SIZE) {
            let mut records: Vec<(usize, Record)> = Vec::new();
            {
                let open = self.open.lock();
                for (revision, index) in batch {
                    match open.find(*revision) {
                        Some(record) => records.push((*index, copy_record(&record))),
                        None => wanted.push((*revision, *index)),
                    }
                }
            }
            // The lock is released first, because `visit` may take other locks.
            visit(
                None,
                &records
                    .iter()
                    .map(|(index, record)| (*index, RecordRef::of(record)))
                    .collect::<Vec<_>>(),
            );
        }
    }

    /// The pieces of a frame that hold `wanted`; `None` if the frame was replaced.
    fn pieces_of(
        &self,
        info: &FrameInfo,
        wanted: &[RangeInclusive<Revision>],
    ) -> Result<Option<Vec<Piece>>, StorageError> {
        let Some((first, last)) = wanted.first().zip(wanted.last()) else {
            return Ok(Some(Vec::new()));
        };
        if let Some(pieces) = self.frames.read_pieces(info.id, wanted) {
            return Ok(Some(pieces));
        }
        let body = self.frames.read_revisions(info.id, &(first.start().main..=last.end().main))?;
        Ok(body.map(|bytes| vec![Piece { bytes, changes_left: 0 }]))
    }

    /// Reads from the first frame with a main revision of at least `from`, which may be the open
    /// one. `wanted` gets the last main revision that this covers, and returns ascending ranges.
    /// The result is their records, and that revision.
    pub(crate) fn read_ranges(
        &self,
        from: i64,
        wanted: &dyn Fn(i64) -> Vec<RangeInclusive<Revision>>,
    ) -> Result<(Vec<Record>, i64), StorageError> {
        let is_in = |ranges: &[RangeInclusive<Revision>], revision: Revision| {
            let at = ranges.partition_point(|range| *range.end() < revision);
            ranges.get(at).is_some_and(|range| range.contains(&revision))
        };
        let read = |info: &FrameInfo| {
            let mut ranges = wanted(info.span.last_revision);
            ranges.retain(|range| range.end().main >= info.span.first_revision);
            let Some(pieces) = self.pieces_of(info, &ranges)? else { return Ok(None) };
            let mut records = Vec::new();
            for piece in &pieces {
                for record in RecordRefs::of_piece(piece) {
                    let record = record.map_err(|()| malformed(info))?;
                    if is_in(&ranges, record.revision) {
                        records.push(record.record(|part| piece.bytes.slice_ref(part)));
                    }
                }
            }
            Ok(Some(records))
        };
        let from = from.max(1);
        loop {
            if let Some((info, found)) = self.read_frame(|all| all.holding_or_after(from), read)? {
                return Ok((found, info.span.last_revision));
            }
            let ranges = wanted(i64::MAX);
            let open = self.open.lock();
            if self.table.read().last_revision() < from {
                let found = open.from(from).filter(|record| is_in(&ranges, record.revision));
                return Ok((found.map(|record| copy_record(&record)).collect(), i64::MAX));
            }
        }
    }

    /// The frames that have main revisions from `from` on, in order, without the open frame.
    pub(crate) fn frames_from(&self, from: i64) -> impl Iterator<Item = FrameInfo> {
        let at = |main: i64| self.table.read().holding_or_after(main);
        std::iter::successors(at(from), move |info| at(info.span.last_revision.checked_add(1)?))
    }

    /// See [`Frames::read_packed`](super::Frames::read_packed).
    pub(crate) fn read_packed(&self, id: FrameId) -> Option<PackedBody> {
        self.frames.read_packed(id)
    }

    /// The frame that `choose` selects, with what `read` gets of it. Retries if the frame is
    /// replaced in between.
    fn read_frame<T>(
        &self,
        choose: impl Fn(&FrameTable) -> Option<FrameInfo>,
        read: impl Fn(&FrameInfo) -> Result<Option<T>, StorageError>,
    ) -> Result<Option<(FrameInfo, T)>, StorageError> {
        let mut missed = None;
        loop {
            let Some(info) = choose(&self.table.read()) else { return Ok(None) };
            if let Some(body) = read(&info)? {
                return Ok(Some((info, body)));
            }
            if missed == Some(info.id) {
                // GC has replaced the frame and is about to update the table; taking its lock waits
                // for that. If the table still lists the frame afterwards, the frame is lost.
                if self.gc.lock().retired {
                    return Err(StorageError::Replaced);
                }
                if choose(&self.table.read()).is_some_and(|again| again.id == info.id) {
                    return Err(damaged(info.id, "it is missing"));
                }
            }
            missed = Some(info.id);
        }
    }

    /// All records with `from <= revision.main <= to` in order, including the open frame. It stops
    /// after about `bytes_max`, but never within a main revision, and returns the main revision to
    /// resume from (`to + 1` at the end). Each record may keep its whole frame alive, so callers
    /// should drop them soon.
    pub fn history(
        &self,
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> Result<(Vec<Record>, i64), StorageError> {
        self.gather(from, to, bytes_max, |body, record| record.record(|part| body.slice_ref(part)))
    }

    /// Like [`Self::history`], but copies each record, for callers that keep a few.
    pub fn history_copied(
        &self,
        from: i64,
        to: i64,
        bytes_max: usize,
    ) -> Result<(Vec<Record>, i64), StorageError> {
        self.gather(from, to, bytes_max, |_, record| copy_record(record))
    }

    fn gather(
        &self,
        from: i64,
        to: i64,
        bytes_max: usize,
        take: fn(&Bytes, &RecordRef<'_>) -> Record,
    ) -> Result<(Vec<Record>, i64), StorageError> {
        let (mut records, mut bytes) = (Vec::<Record>::new(), 0);
        let next = self.walk(from, to, |body, record| {
            if bytes >= bytes_max
                && records.last().is_some_and(|last| last.revision.main != record.revision.main)
            {
                return false;
            }
            bytes += record.bytes() + 64;
            records.push(body.map_or_else(|| copy_record(record), |body| take(body, record)));
            true
        })?;
        Ok((records, next))
    }

    /// Passes the records with `from <= revision.main <= to` to `visit` in order, with their
    /// frame's body, until it returns false. Returns the main revision of the declined record, or
    /// `to + 1`. Records of the open frame have no body, and apply is blocked while they are
    /// visited.
    pub fn walk(
        &self,
        from: i64,
        to: i64,
        mut visit: impl FnMut(Option<&Bytes>, &RecordRef<'_>) -> bool,
    ) -> Result<i64, StorageError> {
        // No record is below revision 1, so `next` is at least 1: where nothing was ever written,
        // the last revision on disk counts as 0 and must lie below `next`.
        let mut next = from.max(1);
        while next <= to {
            let mut end = |body: Option<&Bytes>, record: RecordRef<'_>| {
                let main = record.revision.main;
                (main >= next && (main > to || !visit(body, &record))).then(|| main.min(to + 1))
            };
            let read = |info: &FrameInfo| self.frames.read_revisions(info.id, &(next..=to));
            if let Some((info, body)) =
                self.read_frame(|table| table.holding_or_after(next), read)?
            {
                if info.span.first_revision > to {
                    return Ok(to + 1);
                }
                for record in RecordRefs::new(&body) {
                    if let Some(end) = end(Some(&body), record.map_err(|()| malformed(&info))?) {
                        return Ok(end);
                    }
                }
                next = next.max(info.span.last_revision.min(to) + 1);
                continue;
            }
            let open = self.open.lock();
            if self.table.read().last_revision() < next {
                return Ok(open.from(next).find_map(|record| end(None, record)).unwrap_or(to + 1));
            }
        }
        Ok(next)
    }
}

fn numbered(revisions: &[Revision]) -> Vec<(Revision, usize)> {
    revisions.iter().copied().zip(0..).collect()
}

fn malformed(info: &FrameInfo) -> StorageError {
    damaged(info.id, "its units are malformed")
}

/// Finds the sorted `wanted` revisions in a frame's pieces; `None` if one is malformed.
fn pick<'b>(
    pieces: &'b [Piece],
    wanted: &[(Revision, usize)],
) -> Option<Vec<(usize, RecordRef<'b>)>> {
    let (mut wanted, mut found) = (wanted.iter().peekable(), Vec::new());
    for record in pieces.iter().flat_map(RecordRefs::of_piece) {
        let record = record.ok()?;
        // Both sequences ascend, so one pass is enough.
        while wanted.next_if(|(revision, _)| *revision < record.revision).is_some() {}
        while let Some((_, index)) = wanted.next_if(|(revision, _)| *revision == record.revision) {
            found.push((*index, record));
        }
        if wanted.peek().is_none() {
            break;
        }
    }
    Some(found)
}

/// Stores the found records at their indexes in `records`. They share the body if possible and if
/// they make up at least half of it; otherwise they share one copy.
fn extract(body: Option<&Bytes>, found: &Found<'_>, records: &mut [Option<Record>]) {
    let bytes: usize = found.iter().map(|(_, record)| record.bytes()).sum();
    if let Some(body) = body.filter(|body| bytes >= body.len() / 2) {
        found.iter().for_each(|(index, record)| {
            records[*index] = Some(record.record(|part| body.slice_ref(part)))
        });
        return;
    }
    let mut copy = Vec::with_capacity(bytes);
    for (_, record) in found {
        copy.extend_from_slice(record.key);
        copy.extend_from_slice(record.value);
    }
    let mut copy = Bytes::from(copy);
    found.iter().for_each(|(index, record)| {
        records[*index] = Some(record.record(|part| copy.split_to(part.len())))
    });
}

/// Copies a record into its own allocation.
fn copy_record(record: &RecordRef<'_>) -> Record {
    let mut copy = Bytes::from([record.key, record.value].concat());
    record.record(|part| copy.split_to(part.len()))
}
