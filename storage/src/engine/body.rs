//! A frame's body as it is stored: split into parts that fit a slot, each compressed if it shrinks.

use super::FRAME_BYTES_MAX;
use crate::compression;
use bytes::Bytes;

/// How a part is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Codec {
    /// As it is. Format 1 has no other codec.
    Plain,
    /// As a block of [`compression`].
    Lz4,
}

impl Codec {
    /// The codec's number on disk.
    pub fn number(self) -> u8 {
        match self {
            Self::Plain => 1,
            Self::Lz4 => 2,
        }
    }

    /// The codec with this number, if there is one.
    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Plain, Self::Lz4].into_iter().find(|codec| codec.number() == number)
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

    /// The original bytes; `None` if the part is malformed.
    pub fn decode(self) -> Option<Bytes> {
        match self.codec {
            Codec::Plain => Some(self.bytes),
            Codec::Lz4 => compression::decompress(&self.bytes, FRAME_BYTES_MAX).map(Bytes::from),
        }
    }

    /// How many bytes compression has saved.
    pub fn saved_bytes(&self) -> usize {
        match self.codec {
            Codec::Plain => 0,
            Codec::Lz4 => {
                compression::plain_len(&self.bytes).unwrap_or(0).saturating_sub(self.bytes.len())
            }
        }
    }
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
