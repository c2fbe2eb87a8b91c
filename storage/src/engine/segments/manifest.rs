//! The manifest: which segments there are, and which of their records are live.
//!
//! It is the body of the only frame or run in the state ring, so it is replaced atomically. Each
//! segment has one entry, in ascending order and little endian:
//!
//! | bytes | content |
//! |---|---|
//! | 0..8, 8..16 | the number of the segment, and its committed length |
//! | 16..20 | CRC-32C of the prefixes of its records |
//! | 20..28 | how many records it has |
//! | 28.. | one bit for each, lowest first: set if it is live |

use super::Segment;
use bytes::{Buf, BufMut, Bytes};

/// A segment as the manifest lists it.
pub struct Entry {
    pub number: u64,
    pub bytes: u64,
    pub checksum: u32,
    pub is_live: Vec<bool>,
}

pub(super) fn encode<'a>(segments: impl Iterator<Item = &'a Segment>) -> Bytes {
    let mut out = Vec::new();
    for segment in segments {
        assert!(segment.is_synced, "segment {} is listed before its sync", segment.file.number);
        out.put_u64_le(segment.file.number);
        out.put_u64_le(segment.bytes);
        out.put_u32_le(segment.checksum);
        out.put_u64_le(segment.frames.len() as u64);
        for frames in segment.frames.chunks(8) {
            out.push(frames.iter().rfold(0, |bits, frame| bits << 1 | u8::from(frame.is_some())));
        }
    }
    out.into()
}

/// `None` if the manifest is malformed.
pub fn decode(mut rest: &[u8]) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let number = rest.try_get_u64_le().ok().filter(|number| *number < u64::MAX / 2)?;
        let bytes = rest.try_get_u64_le().ok()?;
        let checksum = rest.try_get_u32_le().ok()?;
        let records = usize::try_from(rest.try_get_u64_le().ok()?).ok()?;
        let bits = rest.split_off(..records.div_ceil(8))?;
        let is_live = (0..records).map(|at| bits[at / 8] >> (at % 8) & 1 == 1).collect();
        entries.push(Entry { number, bytes, checksum, is_live });
    }
    let is_ascending = entries.is_sorted_by(|one, next| one.number < next.number);
    (is_ascending && !entries.is_empty()).then_some(entries)
}
