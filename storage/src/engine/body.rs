//! A frame's body as it is stored: split into parts that fit a slot, each compressed if it shrinks.

use super::FRAME_BYTES_MAX;
use super::sections::{self, ALL_REVISIONS, Cut, Extent, FindCuts};
use crate::compression;
use bytes::Bytes;
use std::ops::{Range, RangeInclusive};

/// How a part is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// As it is. Format 1 has no other codec.
    Plain,
    /// As a block of [`compression`].
    Lz4,
    /// As [`sections`].
    Sections,
}

impl Codec {
    /// The codec's number on disk.
    pub fn number(self) -> u8 {
        match self {
            Self::Plain => 1,
            Self::Lz4 => 2,
            Self::Sections => 3,
        }
    }

    /// The codec with this number, if there is one.
    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Plain, Self::Lz4, Self::Sections].into_iter().find(|codec| codec.number() == number)
    }
}

/// Up to [`FRAME_BYTES_MAX`] of a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPart {
    /// How `bytes` is encoded.
    pub codec: Codec,
    /// The stored bytes.
    pub bytes: Bytes,
}

impl StoredPart {
    /// Encodes a part, compressed if that is allowed and worthwhile.
    pub fn encode(plain: Bytes, may_compress: bool) -> Self {
        match may_compress.then(|| compression::compress(&plain)).flatten() {
            Some(block) => Self { codec: Codec::Lz4, bytes: block.into() },
            None => Self { codec: Codec::Plain, bytes: plain },
        }
    }

    /// Encodes a state frame's whole body, in sections if it has cuts.
    pub fn encode_state(plain: Bytes, may_compress: bool, find_cuts: FindCuts) -> Self {
        if !may_compress {
            return Self::encode(plain, false);
        }
        let mut cuts = find_cuts(&plain);
        cuts.retain(|cut| !cut.is_inner());
        Self::compress(plain, &cuts)
    }

    fn compress(plain: Bytes, cuts: &[Cut]) -> Self {
        if cuts.is_empty() {
            return Self::encode(plain, true);
        }
        match sections::encode(&plain, cuts) {
            Some(stored) => Self { codec: Codec::Sections, bytes: stored.into() },
            None => Self { codec: Codec::Plain, bytes: plain },
        }
    }

    /// The original bytes; `None` if the part is malformed.
    pub fn decode(self) -> Option<Bytes> {
        self.decode_revisions(&ALL_REVISIONS)
    }

    /// Like [`Self::decode`], but it omits sections that hold none of `revisions`.
    pub fn decode_revisions(self, revisions: &RangeInclusive<i64>) -> Option<Bytes> {
        match self.codec {
            Codec::Plain => Some(self.bytes),
            Codec::Lz4 => compression::decompress(&self.bytes, FRAME_BYTES_MAX).map(Bytes::from),
            Codec::Sections => sections::decode(&self.bytes, revisions).map(Bytes::from),
        }
    }

    /// The stored bytes without section headers; `None` if the part is malformed.
    pub fn extents(&self) -> Option<Vec<Extent<'_>>> {
        if self.codec == Codec::Sections {
            return sections::extents(&self.bytes);
        }
        Some(vec![Extent {
            offset: 0,
            is_compressed: self.codec == Codec::Lz4,
            bytes: &self.bytes,
        }])
    }

    /// How many bytes compression has saved.
    pub fn saved_bytes(&self) -> usize {
        let plain_len = match self.codec {
            Codec::Plain => None,
            Codec::Lz4 => compression::plain_len(&self.bytes),
            Codec::Sections => sections::plain_len(&self.bytes),
        };
        plain_len.unwrap_or(0).saturating_sub(self.bytes.len())
    }
}

/// Like [`encode_body`], for a state frame in sled. Only one that fits its slot has sections.
pub fn encode_state_body(body: &Bytes, may_compress: bool, find_cuts: FindCuts) -> Vec<StoredPart> {
    if body.len() > FRAME_BYTES_MAX {
        return encode_body(body, may_compress);
    }
    vec![StoredPart::encode_state(body.clone(), may_compress, find_cuts)]
}

/// The parts of a state frame in a segment, each with its own cuts. An inner cut makes it a run.
fn segment_layout(body_len: usize, cuts: &[Cut]) -> Vec<(Range<usize>, Vec<Cut>)> {
    let mut ends: Vec<usize> = (FRAME_BYTES_MAX..body_len).step_by(FRAME_BYTES_MAX).collect();
    let fits = ends.is_empty();
    ends.extend(cuts.iter().find(|cut| fits && cut.is_inner()).map(|cut| cut.offset));
    let mut layout = Vec::new();
    let mut start = 0;
    for end in ends.into_iter().chain([body_len]) {
        let own = (cuts[cuts.partition_point(|cut| cut.offset <= start)..].iter())
            .take_while(|cut| cut.offset < end)
            .map(|cut| Cut { offset: cut.offset - start, ..*cut });
        layout.push((start..end, own.collect()));
        start = end;
    }
    layout
}

/// Compresses a state frame for a segment, in sections.
pub fn encode_segment_body(body: &Bytes, cuts: &[Cut]) -> Vec<StoredPart> {
    let parts: Vec<StoredPart> = segment_layout(body.len(), cuts)
        .into_iter()
        .map(|(range, cuts)| StoredPart::compress(body.slice(range), &cuts))
        .collect();
    if body.len() <= FRAME_BYTES_MAX && parts.iter().all(|part| part.codec == Codec::Plain) {
        return vec![StoredPart::encode(body.clone(), false)];
    }
    parts
}

/// Whether `parts` divide a body where [`encode_segment_body`] would. Reads rely on that, and a
/// checksum of the body does not show it.
pub fn has_segment_layout(parts: &[StoredPart], body_len: usize, cuts: &[Cut]) -> bool {
    let layout = segment_layout(body_len, cuts);
    let fits = |(part, (range, cuts)): (&StoredPart, &(Range<usize>, Vec<Cut>))| {
        part.bytes.len() + part.saved_bytes() == range.len()
            && match part.codec {
                Codec::Plain => true,
                Codec::Lz4 => cuts.is_empty() && part.saved_bytes() > 0,
                Codec::Sections => sections::has_cuts(&part.bytes, cuts, range.len()),
            }
    };
    parts.len() == layout.len() && parts.iter().zip(&layout).all(fits)
}

/// Splits a body into its parts; there is at least one.
pub fn encode_body(body: &Bytes, may_compress: bool) -> Vec<StoredPart> {
    let part = |from: usize| body.slice(from..body.len().min(from + FRAME_BYTES_MAX));
    (0..body.len().max(1))
        .step_by(FRAME_BYTES_MAX)
        .map(|from| StoredPart::encode(part(from), may_compress))
        .collect()
}

/// Joins the parts of a body; `None` if one is malformed.
pub fn decode_body(parts: impl IntoIterator<Item = StoredPart>) -> Option<Bytes> {
    let mut parts: Vec<Bytes> = parts.into_iter().map(StoredPart::decode).collect::<Option<_>>()?;
    if parts.len() == 1 { parts.pop() } else { Some(parts.concat().into()) }
}

/// Stored bytes of all parts.
pub fn stored_bytes(parts: &[StoredPart]) -> u64 {
    parts.iter().map(|part| part.bytes.len() as u64).sum()
}
