//! On-disk frame format. A frame is the value of one slot: a checksummed batch of log entries or
//! state, with an id that is never reused. A *run* is a larger body split over several frames.
//!
//! | bytes | content |
//! |---|---|
//! | 0..4 | crc32c of all that follows |
//! | 4, 5, 6..8 | codec (see [`Codec`]), kind (1 log, 2 state), number of replaced ids (u16) |
//! | 8..16 | frame id; the parts of a run share it |
//! | 16..20, 20..24 | part, parts |
//! | 24..56 | first and last log position (term, index each) |
//! | 56..72 | log: commit position (term, index + 1; 0 = none). state: first, last main revision |
//! | 72..80 | sequence of the insertion, see [`super::disk`]; in a segment, its number |
//! | 80.. | replaced frame ids (u64 each), then the body |
//!
//! All integers are little endian. A free slot holds [`MARKER`] and the sequence of the insertion
//! that freed it.

use super::Span;
use super::body::{Codec, StoredPart};
use crate::types::LogPosition;
use bytes::Bytes;

/// The first bytes of a free slot.
const MARKER: &[u8] = b"free";
const MARKER_BYTES: usize = 16;
/// Size of the header, which precedes the replaced ids and the body.
pub const HEADER: usize = 80;
/// How many ids one frame may replace: even with all of them it must stay far below the size at
/// which sled makes a blob file.
pub const REPLACED_MAX: usize = 4096;
const LOG: u8 = 1;
const STATE: u8 = 2;

/// Which ring a frame belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// Raft log entries.
    Log,
    /// State units.
    State,
}

/// Everything in a frame except its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// The ring that the frame belongs to.
    pub kind: FrameKind,
    /// Id of the frame or run; never reused.
    pub id: u64,
    /// Number of this part, from 0.
    pub part: u32,
    /// Number of parts in the run; 1 if the frame stands alone.
    pub parts: u32,
    /// Log positions that the frame covers; for state frames also revisions.
    pub span: Span,
    /// The commit position that was known when a log frame was written.
    pub committed: Option<LogPosition>,
    /// Ids of the state frames that this one supersedes, at most [`REPLACED_MAX`].
    pub replaced: Vec<u64>,
}

impl Header {
    /// The header of a frame that stands alone and replaces nothing.
    pub fn new(kind: FrameKind, id: u64, span: Span) -> Self {
        Self { kind, id, part: 0, parts: 1, span, committed: None, replaced: Vec::new() }
    }

    /// Makes this the header of part `part` of `parts`.
    pub fn set_part(&mut self, part: usize, parts: usize) {
        let count = |number| u32::try_from(number).expect("a run has few parts");
        (self.part, self.parts) = (count(part), count(parts));
    }
}

/// Why some bytes are not a valid frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// Too short to hold a header.
    #[error("it is truncated")]
    Short,
    /// The checksum does not match.
    #[error("its checksum does not match")]
    Checksum,
    /// The checksum matches but the fields contradict each other or the codec is unknown.
    #[error("its header is inconsistent or has an unknown codec")]
    Header,
}

/// Encodes a frame around `body`.
pub fn encode(header: &Header, sequence: u64, body: &StoredPart) -> Vec<u8> {
    let mut out = Vec::with_capacity(HEADER + header.replaced.len() * 8 + body.bytes.len());
    encode_into(&mut out, header, sequence, body);
    out
}

/// Appends a frame to `out`.
pub fn encode_into(out: &mut Vec<u8>, header: &Header, sequence: u64, body: &StoredPart) {
    let start = out.len();
    out.resize(start + HEADER, 0);
    header.replaced.iter().for_each(|id| out.extend_from_slice(&id.to_le_bytes()));
    out.extend_from_slice(&body.bytes);
    seal(&mut out[start..], header, body.codec, sequence);
}

/// Fills in the first [`HEADER`] bytes of a frame whose replaced ids and body follow them already.
fn seal(out: &mut [u8], header: &Header, codec: Codec, sequence: u64) {
    assert!(
        header.replaced.len() <= REPLACED_MAX,
        "a frame replaces {} others, at most {REPLACED_MAX} are allowed",
        header.replaced.len()
    );
    out[4] = codec.number();
    out[5] = match header.kind {
        FrameKind::Log => LOG,
        FrameKind::State => STATE,
    };
    let replaced = u16::try_from(header.replaced.len()).expect("checked above");
    out[6..8].copy_from_slice(&replaced.to_le_bytes());
    out[16..20].copy_from_slice(&header.part.to_le_bytes());
    out[20..24].copy_from_slice(&header.parts.to_le_bytes());
    let Span { first, last, first_revision, last_revision } = header.span;
    let (a, b) = match header.kind {
        FrameKind::Log => header.committed.map_or((0, 0), |at| (at.term, at.index + 1)),
        FrameKind::State => (first_revision.cast_unsigned(), last_revision.cast_unsigned()),
    };
    out[8..16].copy_from_slice(&header.id.to_le_bytes());
    for (field, at) in [first.term, first.index, last.term, last.index, a, b, sequence]
        .into_iter()
        .zip((24..).step_by(8))
    {
        out[at..at + 8].copy_from_slice(&field.to_le_bytes());
    }
    let checksum = crc32c::crc32c(&out[4..]);
    out[..4].copy_from_slice(&checksum.to_le_bytes());
}

/// The value of a free slot.
pub fn marker(sequence: u64) -> [u8; MARKER_BYTES] {
    let mut out = [0; MARKER_BYTES];
    out[..4].copy_from_slice(MARKER);
    out[4..12].copy_from_slice(&sequence.to_le_bytes());
    let checksum = crc32c::crc32c(&out[..12]);
    out[12..].copy_from_slice(&checksum.to_le_bytes());
    out
}

/// The sequence number in a marker; `None` if the bytes aren't a marker.
pub fn decode_marker(bytes: &[u8]) -> Option<u64> {
    let sequence = u64_at(<&[u8; MARKER_BYTES]>::try_from(bytes).ok()?, 4);
    (bytes == marker(sequence)).then_some(sequence)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// The sequence number of a frame of at least [`HEADER`] bytes.
pub fn sequence(bytes: &[u8]) -> u64 {
    u64_at(bytes, 72)
}

/// Verifies and decodes a frame.
pub fn decode(bytes: &Bytes) -> Result<(Header, StoredPart), BadFrame> {
    if bytes.len() < HEADER {
        return Err(BadFrame::Short);
    }
    if u32_at(bytes, 0) != crc32c::crc32c(&bytes[4..]) {
        return Err(BadFrame::Checksum);
    }
    let codec = Codec::from_number(bytes[4]).ok_or(BadFrame::Header)?;
    let kind = match bytes[5] {
        LOG => FrameKind::Log,
        STATE => FrameKind::State,
        _ => return Err(BadFrame::Header),
    };
    let replaced = usize::from(u16::from_le_bytes([bytes[6], bytes[7]]));
    let body = HEADER + replaced * 8;
    let (part, parts) = (u32_at(bytes, 16), u32_at(bytes, 20));
    if bytes.len() < body || part >= parts {
        return Err(BadFrame::Header);
    }
    let position = |at| LogPosition { term: u64_at(bytes, at), index: u64_at(bytes, at + 8) };
    let mut span = Span { first: position(24), last: position(40), ..Span::default() };
    let (a, b) = (u64_at(bytes, 56), u64_at(bytes, 64));
    let committed = match kind {
        FrameKind::Log => (b > 0).then(|| LogPosition { term: a, index: b - 1 }),
        FrameKind::State => {
            span.first_revision = a.cast_signed();
            span.last_revision = b.cast_signed();
            None
        }
    };
    if span.first.index > span.last.index || span.first_revision > span.last_revision {
        return Err(BadFrame::Header);
    }
    let replaced = (0..replaced).map(|at| u64_at(bytes, HEADER + at * 8)).collect();
    let body = StoredPart { codec, bytes: bytes.slice(body..) };
    Ok((Header { kind, id: u64_at(bytes, 8), part, parts, span, committed, replaced }, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(body: &'static str) -> StoredPart {
        StoredPart::encode(body.into(), false)
    }

    fn header(kind: FrameKind) -> Header {
        let mut span = Span {
            first: LogPosition { term: 1, index: 7 },
            last: LogPosition { term: 2, index: 9 },
            ..Span::default()
        };
        if kind == FrameKind::State {
            (span.first_revision, span.last_revision) = (3, 8);
        }
        let committed = (kind == FrameKind::Log).then_some(LogPosition { term: 1, index: 0 });
        Header { kind, id: 42, part: 1, parts: 3, span, committed, replaced: vec![4, 5] }
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        for kind in [FrameKind::Log, FrameKind::State] {
            for codec in [Codec::Plain, Codec::Lz4, Codec::Sections] {
                let body = StoredPart { codec, ..plain("body") };
                let bytes = Bytes::from(encode(&header(kind), 77, &body));
                assert_eq!((decode(&bytes), sequence(&bytes)), (Ok((header(kind), body)), 77));
            }
        }
    }

    #[test]
    fn a_marker_is_no_frame_and_no_frame_a_marker() {
        assert_eq!(decode_marker(&marker(u64::MAX)), Some(u64::MAX));
        assert_eq!(decode_marker(&encode(&header(FrameKind::Log), 1, &plain(""))), None);
        assert_eq!(decode(&marker(5).to_vec().into()), Err(BadFrame::Short));
        for bit in 0..MARKER_BYTES * 8 {
            let mut flipped = marker(5);
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_marker(&flipped), None, "bit {bit}");
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        let bytes = encode(&header(FrameKind::State), 77, &plain("some body"));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped.into()).is_err(), "bit {bit}");
        }
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len].to_vec().into()).is_err(), "cut at {len}");
        }
    }
}
