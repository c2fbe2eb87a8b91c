//! CRCs of consecutive parts of the history, in etcd's encoding. They let a compaction compute its
//! hash without reading the records again (`compaction_hash.rs`).

use super::crc::Crc;
use super::etcd_encoding;
use crate::types::Record;
use std::collections::VecDeque;

/// About one frame, the smallest read. A segment takes 40 bytes of memory.
pub(super) const SEGMENT_BYTES: u64 = if cfg!(test) { 256 } else { 64 << 10 };
/// Shorter values are copied into the encoding buffer, which saves two calls of the CRC.
const COPIED_BYTES: usize = if cfg!(test) { 16 } else { 1 << 10 };
/// The encoding buffer keeps up to this capacity.
const SCRATCH_BYTES: usize = 128 << 10;

/// Records from one main revision to another, inclusive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) first: i64,
    pub(super) last: i64,
    /// `None` if the records must be read again.
    pub(super) crc: Option<Crc>,
}

/// Segments in revision order.
#[derive(Debug, Default)]
pub(super) struct Segments {
    pub(super) list: VecDeque<Segment>,
    scratch: Vec<u8>,
}

impl Segments {
    /// Appends a newer record. A main revision is never split, because reads start at one.
    pub(super) fn push(&mut self, record: &Record) {
        let (main, encoded) = (record.revision.main, &mut self.scratch);
        let open = self.list.back().and_then(|segment| {
            let crc = segment.crc.filter(|crc| segment.last == main || crc.len < SEGMENT_BYTES)?;
            Some((segment.first, crc))
        });
        let (first, mut crc) = open.unwrap_or((main, Crc::default()));
        etcd_encoding::put_key(record, encoded);
        etcd_encoding::put_value_with(record, encoded, |encoded, value| {
            if value.len() < COPIED_BYTES {
                return encoded.extend_from_slice(value);
            }
            crc.append(encoded);
            crc.append(value);
            encoded.clear();
        });
        crc.append(encoded);
        if open.is_some() {
            self.list.pop_back();
        }
        self.list.push_back(Segment { first, last: main, crc: Some(crc) });
        encoded.clear();
        encoded.shrink_to(SCRATCH_BYTES);
    }

    /// Appends a newer segment, merged with the last one if both are small.
    pub(super) fn push_segment(&mut self, segment: Segment) {
        match (segment.crc, self.list.back_mut()) {
            (Some(crc), Some(Segment { last, crc: Some(before), .. }))
                if before.len + crc.len <= SEGMENT_BYTES =>
            {
                before.concat(crc);
                *last = segment.last;
            }
            _ => self.list.push_back(segment),
        }
    }

    /// Removes the segments that end at or before `main`. A later one must stay, because it may
    /// hold the first records of the revision that is being applied.
    pub(super) fn take_until(&mut self, main: i64) -> VecDeque<Segment> {
        let count = self.list.partition_point(|segment| segment.last <= main);
        self.list.drain(..count).collect()
    }

    /// The position of the segment that holds `main`.
    pub(super) fn position(&self, main: i64) -> Option<usize> {
        let at = self.list.partition_point(|segment| segment.last < main);
        self.list.get(at).is_some_and(|segment| segment.first <= main).then_some(at)
    }

    /// Discards the CRC of the segment that holds `main`. Returns that segment's last revision.
    pub(super) fn invalidate(&mut self, main: i64) -> Option<i64> {
        let at = self.position(main)?;
        let segment = &mut self.list[at];
        segment.crc = None;
        Some(segment.last)
    }

    /// The CRC of all segments that have one.
    pub(super) fn total(&self) -> Crc {
        let mut total = Crc::default();
        self.list.iter().filter_map(|segment| segment.crc).for_each(|crc| total.concat(crc));
        total
    }
}
