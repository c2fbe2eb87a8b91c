//! Single-pass protobuf encoder. A nested message's length prefix is known only at its end, so
//! lengths are recorded separately and spliced in at the end.

use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

/// A gRPC message starts with a compression flag and its length.
pub const PREFIX_BYTES: usize = 5;

/// A message being encoded.
#[derive(Debug, Default)]
pub struct WireEncoder {
    bytes: Vec<u8>,
    /// The offset and value of each length prefix, in order.
    lengths: Vec<(usize, usize)>,
    /// Encoded size of the lengths known so far.
    lengths_bytes: usize,
}

/// A length-delimited field whose length is not yet known.
#[must_use = "an opened field must be closed"]
#[derive(Debug)]
pub struct OpenField {
    index: usize,
    lengths_bytes: usize,
}

impl WireEncoder {
    /// Writes a varint field.
    pub fn number(&mut self, field: u32, value: u64) {
        encode_key(field, WireType::Varint, &mut self.bytes);
        encode_varint(value, &mut self.bytes);
    }

    /// Opens a length-delimited field.
    pub fn open(&mut self, field: u32) -> OpenField {
        encode_key(field, WireType::LengthDelimited, &mut self.bytes);
        self.lengths.push((self.bytes.len(), 0));
        OpenField { index: self.lengths.len() - 1, lengths_bytes: self.lengths_bytes }
    }

    /// Returns the buffer for the content of the innermost open field.
    pub fn content(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Closes a length-delimited field. Fields opened after it must be closed first.
    pub fn close(&mut self, open: OpenField) {
        let (begin, length) = &mut self.lengths[open.index];
        *length = self.bytes.len() - *begin + self.lengths_bytes - open.lengths_bytes;
        self.lengths_bytes += encoded_len_varint(*length as u64);
    }

    /// Returns the message with its gRPC length prefix.
    pub fn framed(self) -> Bytes {
        let length = self.bytes.len() + self.lengths_bytes;
        let mut whole = BytesMut::with_capacity(PREFIX_BYTES + length);
        whole.put_u8(0);
        whole.put_u32(u32::try_from(length).expect("bodies of requests are bounded"));
        let mut from = 0;
        for (at, length) in self.lengths {
            whole.put_slice(&self.bytes[from..at]);
            encode_varint(length as u64, &mut whole);
            from = at;
        }
        whole.put_slice(&self.bytes[from..]);
        whole.freeze()
    }
}
