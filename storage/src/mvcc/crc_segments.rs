//! CRCs of consecutive parts of the history, in etcd's encoding. They let a compaction compute its
//! hash without reading the records again (`compaction_hash.rs`).

use super::crc::Crc;
use super::etcd_encoding;
use crate::statelog::Digest;
use crate::types::{Record, Revision};
use std::cell::RefCell;
use std::collections::VecDeque;

/// What is read again when a small record dies. A pod fills a segment, so it is never read.
const SEGMENT_BYTES: u64 = if cfg!(test) { 256 } else { 6 << 10 };
/// Shorter values are copied into the encoding buffer, which saves two calls of the CRC.
const COPIED_BYTES: usize = if cfg!(test) { 16 } else { 1 << 10 };
/// The encoding buffer keeps up to this capacity.
const SCRATCH_BYTES: usize = 4 << 10;
/// The number of records in a segment that has never been read.
const UNCOUNTED: u16 = u16::MAX;

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The revision after all changes of `main`.
pub(super) fn end_of(main: i64) -> Revision {
    Revision::new(main, i64::MAX)
}

/// Appends a record to a CRC.
pub(super) fn append_record(mut crc: Crc, record: &Record) -> Crc {
    SCRATCH.with_borrow_mut(|encoded| {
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
        encoded.clear();
        encoded.shrink_to(SCRATCH_BYTES);
    });
    crc
}

/// What stands for a record's value in an outline.
pub(crate) fn digest(record: &Record) -> Option<Digest> {
    let crc = append_record(Crc::default(), record);
    let value_len = record.kv.value.len().try_into().ok()?;
    Some(Digest { value_len, crc: crc.value, crc_len: crc.len.try_into().ok()? })
}

/// The records after the previous segment, up to `last`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) last: Revision,
    len: u64,
    crc: u32,
    records: u16,
    /// The CRC is not valid, so the records must be read again.
    pub(super) is_stale: bool,
}

const _: () = assert!(size_of::<Segment>() == 32, "docs/performance.md gives this size");

impl Segment {
    fn new(last: Revision, crc: Crc, records: u16) -> Self {
        Self { last, len: crc.len, crc: crc.value, records, is_stale: false }
    }

    /// A segment of one record.
    pub(super) fn of_digest(revision: Revision, digest: Digest) -> Self {
        Self::new(revision, Crc { value: digest.crc, len: digest.crc_len.into() }, 1)
    }

    /// A segment of which nothing is known.
    pub(super) fn unread(last: Revision) -> Self {
        Self { is_stale: true, ..Self::new(last, Crc::default(), UNCOUNTED) }
    }

    /// How many records it has, if that is known.
    pub(super) fn records(&self) -> Option<usize> {
        (self.records != UNCOUNTED).then_some(self.records.into())
    }

    pub(super) fn crc(&self) -> Crc {
        assert!(!self.is_stale, "{self:?} is hashed without being read");
        Crc { value: self.crc, len: self.len }
    }
}

/// Segments in revision order.
#[derive(Debug, Default)]
pub(super) struct Segments {
    /// The first segment begins after this revision.
    pub(super) after: Revision,
    pub(super) list: VecDeque<Segment>,
}

impl Segments {
    /// Appends a newer record.
    pub(super) fn push(&mut self, record: &Record) {
        let open = self.list.pop_back_if(|last| !last.is_stale && last.len < SEGMENT_BYTES);
        let crc = append_record(open.map(|open| open.crc()).unwrap_or_default(), record);
        let records = open.map_or(0, |open| open.records) + 1;
        self.list.push_back(Segment::new(record.revision, crc, records));
    }

    /// Appends a newer segment, merged with the last one if both are small or unread.
    pub(super) fn push_segment(&mut self, segment: Segment) {
        match self.list.back_mut() {
            Some(last) if last.records == UNCOUNTED && segment.records == UNCOUNTED => {
                *last = segment;
            }
            Some(last)
                if !last.is_stale
                    && !segment.is_stale
                    && (last.len + segment.len <= SEGMENT_BYTES || last.len == 0) =>
            {
                let mut crc = last.crc();
                crc.concat(segment.crc());
                *last = Segment::new(segment.last, crc, last.records + segment.records);
            }
            _ => self.list.push_back(segment),
        }
    }

    /// Removes the segments that end at or before `main`. A later one must stay, because it may
    /// hold the first records of the revision that is being applied.
    pub(super) fn take_until(&mut self, main: i64) -> Self {
        let count = self.list.partition_point(|segment| segment.last.main <= main);
        let list = self.list.split_off(count);
        let after = self.list.back().map_or(self.after, |segment| segment.last);
        std::mem::replace(self, Self { after, list })
    }

    /// Removes the first segment.
    pub(super) fn pop(&mut self) -> Option<Segment> {
        self.list.pop_front().inspect(|segment| self.after = segment.last)
    }

    /// Takes a record out of its segment. It must be in there, and is removed only once. Returns
    /// whether others are known to remain.
    pub(super) fn remove(&mut self, revision: Revision) -> bool {
        let at = self.list.partition_point(|segment| segment.last < revision);
        let Some(segment) = self.list.get_mut(at) else { return false };
        match segment.records {
            0 | UNCOUNTED => false,
            1 => {
                *segment = Segment::new(segment.last, Crc::default(), 0);
                false
            }
            _ => {
                segment.records -= 1;
                segment.is_stale = true;
                true
            }
        }
    }
}
