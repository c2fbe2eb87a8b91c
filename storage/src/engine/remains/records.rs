//! Finds the records of a damaged segment, and matches them with the manifest.

use super::frames::{self, DamagedFile, FoundFrame};
use crate::engine::Span;
use crate::engine::frame::{self, FrameKind, HEADER};
use crate::engine::segments::{ManifestEntry, PREFIX_BYTES};
use bytes::{Buf, Bytes};
use std::ops::Range;
use std::sync::Arc;

/// The record's length and that of its first part precede its first frame.
const LENGTHS_BYTES: usize = 12;

/// What is left of a segment.
#[derive(Default)]
pub struct SegmentRemains {
    pub frames: Vec<FoundFrame>,
    /// For each live frame that is lost, the span that it claims.
    pub lost: Vec<Option<Span>>,
}

struct FoundRecord {
    range: Range<usize>,
    frame: Result<FoundFrame, Option<Span>>,
}

pub fn read(
    file: &Arc<DamagedFile>,
    number: u64,
    listed: Option<&ManifestEntry>,
) -> SegmentRemains {
    let bytes = file.read(0..file.bytes);
    let mut records: Vec<FoundRecord> = Vec::new();
    let mut at = 0;
    while at + LENGTHS_BYTES + HEADER <= bytes.len() {
        let is_in_step = at == records.last().map_or(0, |last| last.range.end);
        let is_candidate = is_in_step || frame::sequence(&bytes[at + LENGTHS_BYTES..]) == number;
        let found = is_candidate.then(|| record_at(file, &bytes, at)).flatten();
        let found = found.filter(|found| is_in_step || found.frame.is_ok());
        at = found.as_ref().map_or(at + 1, |found| found.range.end);
        records.extend(found);
    }
    let lost = listed.map(|listed| match_manifest(&mut records, &bytes, listed));
    let is_listed = |at: usize| listed.is_some_and(|listed| (at as u64) < listed.bytes);
    let frame = |found: FoundRecord| {
        Some(FoundFrame { is_listed: is_listed(found.range.start), ..found.frame.ok()? })
    };
    let frames = records.into_iter().filter_map(frame).collect();
    SegmentRemains { frames, lost: lost.unwrap_or_default() }
}

/// `None` if not even its length is certain. Either of its two lengths may be damaged.
fn record_at(file: &Arc<DamagedFile>, bytes: &Bytes, at: usize) -> Option<FoundRecord> {
    let length_at = |at: usize| Some(bytes.get(at..)?.try_get_u32_le().ok()? as usize);
    let claimed_end = at.saturating_add((&bytes[at..]).get_u64_le() as usize);
    let first = at + LENGTHS_BYTES;
    let part_after = |end: usize| Some(end + 4..end + 4 + length_at(end)?);
    let decode = |range: Range<usize>| {
        bytes.get(range.clone())?;
        let (header, _, is_corrected) = frames::decode(&bytes.slice(range.clone()))?;
        Some((header, is_corrected, range))
    };
    let assemble = || {
        let (header, is_corrected, range) =
            part_after(first - 4).and_then(decode).or_else(|| decode(first..claimed_end))?;
        let mut end = range.end;
        let file = Arc::clone(file);
        let mut found = FoundFrame {
            header,
            file,
            parts: vec![range],
            is_live: false,
            is_listed: false,
            is_corrected,
            reference: None,
        };
        for part in 1..found.header.parts {
            let (header, is_corrected, range) = decode(part_after(end)?)?;
            ((header.id, header.part) == (found.header.id, part)).then_some(())?;
            end = range.end;
            found.is_corrected |= is_corrected;
            found.parts.push(range);
        }
        let is_record = (found.header.kind, found.header.part) == (FrameKind::State, 0);
        is_record.then_some(FoundRecord { range: at..end, frame: Ok(found) })
    };
    assemble().or_else(|| {
        let parts = std::iter::successors(part_after(first - 4), |part| part_after(part.end));
        let mut parts = parts.take_while(|part| part.len() >= HEADER && part.end <= claimed_end);
        let frame = Err(frames::claimed_span(&bytes[first..]));
        parts
            .any(|part| part.end == claimed_end)
            .then_some(FoundRecord { range: at..claimed_end, frame })
    })
}

/// Marks the live frames, and returns the lost ones. The manifest knows a record by its ordinal, so
/// only those in an unbroken chain from either end can be matched.
fn match_manifest(
    records: &mut Vec<FoundRecord>,
    bytes: &[u8],
    listed: &ManifestEntry,
) -> Vec<Option<Span>> {
    let end = listed.bytes as usize;
    let committed = &records[..records.partition_point(|record| record.range.end <= end)];
    let mut matches: Vec<Option<usize>> = vec![None; listed.is_live.len()];
    let mut expected = end;
    for (slot, (at, record)) in matches.iter_mut().rev().zip(committed.iter().enumerate().rev()) {
        if std::mem::replace(&mut expected, record.range.start) != record.range.end {
            break;
        }
        *slot = Some(at);
    }
    let mut expected = 0;
    for (slot, (at, record)) in matches.iter_mut().zip(committed.iter().enumerate()) {
        if std::mem::replace(&mut expected, record.range.end) != record.range.start {
            break;
        }
        *slot = Some(at);
    }
    if is_foreign(committed, bytes, listed) {
        records.clear();
        matches.fill(None);
    }
    let mut lost = Vec::new();
    for (found, _) in matches.into_iter().zip(&listed.is_live).filter(|(_, is_live)| **is_live) {
        match found.map(|at| &mut records[at].frame) {
            Some(Ok(frame)) => frame.is_live = true,
            Some(Err(span)) => lost.push(*span),
            None => lost.push(None),
        }
    }
    lost
}

/// Whether the file is flawless, but not the one that the manifest lists.
fn is_foreign(records: &[FoundRecord], bytes: &[u8], listed: &ManifestEntry) -> bool {
    let mut checksum = 0;
    let mut end = 0;
    for FoundRecord { range, frame } in records {
        let mut prefix = &bytes[range.start..range.start + PREFIX_BYTES];
        checksum = crc32c::crc32c_append(checksum, prefix);
        let lengths = [prefix.get_u64_le() as usize, prefix.get_u32_le() as usize];
        let is_flawless = frame.as_ref().is_ok_and(|frame| {
            !frame.is_corrected && lengths == [range.len(), frame.parts[0].len()]
        });
        if !is_flawless || std::mem::replace(&mut end, range.end) != range.start {
            return false;
        }
    }
    (records.len() >= listed.is_live.len() || end as u64 == listed.bytes)
        && checksum != listed.checksum
}
