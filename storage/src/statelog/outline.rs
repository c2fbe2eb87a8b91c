//! The *outline* of a frame, for a segment's index: its body with a [`Digest`] in place of each
//! value. A change of this encoding needs a new version of the index.

use super::unit::{Change, Units, encode_record};
use crate::types::Record;
use bytes::{Buf, Bytes};

/// What the store needs to know of a record whose value it has not read.
#[derive(Clone, Copy, Debug)]
pub struct Digest {
    pub value_len: u32,
    /// The CRC-32C and the length of the record in etcd's encoding.
    pub crc: u32,
    pub crc_len: u32,
}

impl Digest {
    /// Removes the digest from a record of an outline; `None` if it is malformed.
    pub(super) fn take(record: &mut Record) -> Option<Self> {
        let mut bytes = std::mem::take(&mut record.kv.value);
        let mut field = || bytes.try_get_u32_le().ok();
        Some(Self { value_len: field()?, crc: field()?, crc_len: field()? })
    }
}

/// `None` if the body is malformed, or a record has no digest.
pub fn outline(body: &Bytes, digest: fn(&Record) -> Option<Digest>) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    let mut copied = 0;
    let mut units = Units::new(body.clone());
    for located in units.by_ref() {
        let Change::Record(mut record) = located.change else { continue };
        let Digest { value_len, crc, crc_len } = digest(&record)?;
        record.kv.value = [value_len, crc, crc_len].map(u32::to_le_bytes).concat().into();
        out.extend_from_slice(&body[copied..located.offset]);
        encode_record(&mut out, &record);
        copied = located.offset + located.len;
    }
    out.extend_from_slice(&body[copied..]);
    (!units.broken()).then_some(out)
}
