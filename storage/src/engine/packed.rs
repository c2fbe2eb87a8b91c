//! A state frame's body, compressed as a segment stores it. A snapshot transfer sends this form, so
//! that neither side needs to compress the frame again.
//!
//! It is a sequence of parts. Each is a codec number, a length (u32, little endian) and the bytes.

use super::FRAME_BYTES_MAX;
use super::body::{Codec, StoredPart, decode_body, encode_segment_body, has_segment_layout};
use super::sections::FindCuts;
use bytes::{Buf, BufMut, Bytes};

/// A body in this form, and uncompressed.
pub struct PackedBody {
    parts: Vec<StoredPart>,
    plain: Bytes,
}

impl PackedBody {
    /// Compresses `plain`.
    pub fn compress(plain: Bytes, cuts: FindCuts) -> Self {
        Self { parts: encode_segment_body(&plain, &cuts(&plain)), plain }
    }

    /// The body that is stored as `parts`; `None` if one is malformed.
    pub(super) fn from_parts(parts: Vec<StoredPart>) -> Option<Self> {
        Some(Self { plain: decode_body(parts.iter().cloned())?, parts })
    }

    /// Whether any part is compressed.
    pub fn is_compressed(&self) -> bool {
        self.parts.iter().any(|part| part.codec != Codec::Plain)
    }

    /// Appends the body to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for part in &self.parts {
            out.put_u8(part.codec.number());
            out.put_u32_le(u32::try_from(part.bytes.len()).expect("a part fits a slot"));
            out.extend_from_slice(&part.bytes);
        }
    }

    /// `None` if the bytes are malformed, or are not a body of `plain_len` bytes.
    pub fn decode(mut bytes: Bytes, plain_len: usize) -> Option<Self> {
        let mut parts = Vec::new();
        // Their number bounds the memory that decompression takes.
        while !bytes.is_empty() && parts.len() < plain_len / FRAME_BYTES_MAX + 2 {
            let codec = Codec::from_number(bytes.try_get_u8().ok()?)?;
            let length = bytes.try_get_u32_le().ok()? as usize;
            let stored = (length <= bytes.len()).then(|| bytes.split_to(length))?;
            parts.push(StoredPart { codec, bytes: stored });
        }
        Self::from_parts(parts).filter(|body| bytes.is_empty() && body.plain.len() == plain_len)
    }

    /// The uncompressed body.
    pub fn plain(&self) -> &Bytes {
        &self.plain
    }

    /// The parts for a segment; `None` if this member divides a body differently than the sender.
    pub(super) fn segment_parts(&self, cuts: FindCuts) -> Option<&[StoredPart]> {
        has_segment_layout(&self.parts, self.plain.len(), &cuts(&self.plain)).then_some(&self.parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Cut;
    use proptest::prelude::*;

    fn cuts(body: &[u8]) -> Vec<Cut> {
        let cut = |offset| Cut { offset, last_revision: offset as i64 };
        (9000..body.len()).step_by(9000).map(cut).collect()
    }

    fn packed(bytes: usize) -> (Bytes, Vec<u8>) {
        let plain: Bytes = (0..bytes).map(|at| (at / 700) as u8).collect();
        let mut out = Vec::new();
        PackedBody::compress(plain.clone(), cuts).encode(&mut out);
        (plain, out)
    }

    #[test]
    fn the_parts_are_kept_only_if_the_receiver_has_the_same_cuts() {
        for bytes in [50, 5000, 30_000, FRAME_BYTES_MAX, 200_000] {
            let (plain, out) = packed(bytes);
            assert!(PackedBody::decode(out.clone().into(), bytes - 1).is_none());
            let body = PackedBody::decode(out.into(), bytes).expect("it is intact");
            assert_eq!(body.plain(), &plain);
            let own = encode_segment_body(&plain, &cuts(&plain));
            assert_eq!(body.segment_parts(cuts), Some(&own[..]));
            assert_eq!(body.segment_parts(|_| Vec::new()).is_some(), bytes < 9000);
        }
    }

    #[test]
    fn a_section_with_a_wrong_revision_is_not_kept() {
        let (plain, mut out) = packed(30_000);
        out[5] ^= 1;
        let body = PackedBody::decode(out.into(), plain.len()).expect("the body is intact");
        assert_eq!((body.plain(), body.segment_parts(cuts)), (&plain, None));
    }

    proptest! {
        #[test]
        fn parts_that_are_kept_serve_every_revision(at: usize, byte: u8) {
            let (plain, mut out) = packed(30_000);
            let at = at % out.len();
            prop_assert!(PackedBody::decode(out[..at].to_vec().into(), plain.len()).is_none());
            out[at] = byte;
            let body = PackedBody::decode(out.into(), plain.len());
            if let Some(body) = body && let Some([part]) = body.segment_parts(cuts) {
                for end in [9000, 18_000, 27_000] {
                    let read = part.clone().decode_revisions(&(end as i64 - 8999..=end as i64));
                    prop_assert_eq!(read, Some(body.plain().slice(end - 9000..end)));
                }
            }
        }
    }
}
