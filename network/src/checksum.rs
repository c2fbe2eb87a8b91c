//! Checksums of peer messages and of their metadata. Without TLS only TCP's 16 bits protect them.
//!
//! Each message begins with a *seal*: one protobuf field, which older releases skip.
//!
//! | bytes | content |
//! |---|---|
//! | 0..3 | the field's tag |
//! | 3..7, 7..11 | the length and the CRC-32C of the rest, little endian |
//!
//! A damaged message fails its call with `DataLoss`. The caller then reconnects, because HTTP/2's
//! header tables may be damaged too, and sends the message again.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};

/// Field 262,143 as `fixed64`.
const TAG: [u8; 3] = [0xf9, 0xff, 0x7f];
const SEAL_BYTES: usize = 11;
/// gRPC puts a flag and a length before each message.
const GRPC_PREFIX_BYTES: usize = 5;
/// The metadata key for the checksum of an identity or a rejection.
pub const KEY: &str = "rusd-crc";

/// Logs the damage, and returns the status for the sender.
pub fn damaged(what: &'static str) -> Status {
    tracing::warn!(what, "discarded a damaged peer message; if this repeats, check the network");
    Status::data_loss(format!("checksum mismatch in a peer's {what}"))
}

/// The value of [`KEY`].
pub fn of_metadata(value: &MetadataValue<Ascii>) -> MetadataValue<Ascii> {
    crc32c::crc32c(value.as_bytes()).into()
}

/// Whether the value of `key` matches its checksum, if the sender has added one.
pub fn is_metadata_intact(metadata: &MetadataMap, key: &'static str) -> bool {
    let Some(sum) = metadata.get(KEY) else { return true };
    let sum: Option<u32> = sum.to_str().ok().and_then(|sum| sum.parse().ok());
    metadata.get(key).is_some_and(|value| Some(crc32c::crc32c(value.as_bytes())) == sum)
}

fn seal_of(body: &[u8]) -> [u8; SEAL_BYTES] {
    let mut seal = [0; SEAL_BYTES];
    let mut rest = &mut seal[..];
    rest.put_slice(&TAG);
    rest.put_u32_le(body.len() as u32);
    rest.put_u32_le(crc32c::crc32c(body));
    seal
}

fn decode<M: Message + Default>(mut bytes: Bytes) -> Result<M, Status> {
    let length = bytes.len();
    let is_sealed = bytes.starts_with(&TAG);
    if is_sealed && bytes.split_to(SEAL_BYTES.min(length))[..] != seal_of(&bytes) {
        return Err(damaged("message"));
    }
    let message = M::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
    // Older releases send no unknown field, so that is a seal with a damaged tag.
    if !is_sealed && message.encoded_len() != length {
        return Err(damaged("message"));
    }
    Ok(message)
}

/// The codec of the peer service, which sends `S` and receives `R`.
pub struct SealedCodec<S, R>(PhantomData<(S, R)>);

impl<S, R> Default for SealedCodec<S, R> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<S: Message + 'static, R: Message + Default + 'static> Codec for SealedCodec<S, R> {
    type Encode = S;
    type Decode = R;
    type Encoder = SealedCodec<S, ()>;
    type Decoder = SealedCodec<(), R>;

    fn encoder(&mut self) -> Self::Encoder {
        SealedCodec::default()
    }

    fn decoder(&mut self) -> Self::Decoder {
        SealedCodec::default()
    }
}

impl<S: Message> Encoder for SealedCodec<S, ()> {
    type Item = S;
    type Error = Status;

    fn encode(&mut self, message: S, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let body = message.encode_to_vec();
        out.reserve(SEAL_BYTES + body.len());
        out.put_slice(&seal_of(&body));
        out.put_slice(&body);
        Ok(())
    }
}

impl<R: Message + Default> Decoder for SealedCodec<(), R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        decode(input.copy_to_bytes(input.remaining())).map(Some)
    }
}

/// Compares gRPC's length of each message in a body with the seal's. After a damaged length the
/// receiver would wait for megabytes that were never sent, or read an empty message.
#[derive(Default)]
pub struct LengthCheck {
    head: [u8; GRPC_PREFIX_BYTES + SEAL_BYTES],
    /// Bytes of the current message that have passed, with gRPC's prefix.
    passed: u64,
}

impl LengthCheck {
    /// Takes the next bytes of the body, and returns whether they are plausible.
    pub fn accepts(&mut self, mut data: &[u8]) -> bool {
        while !data.is_empty() {
            if self.passed < self.head.len() as u64 {
                self.head[self.passed as usize] = data.get_u8();
                self.passed += 1;
                if self.head[0] > 1 || self.passed == self.head.len() as u64 && !self.agrees() {
                    return false;
                }
            } else {
                let skipped = (self.end() - self.passed).min(data.len() as u64);
                data.advance(skipped as usize);
                self.passed += skipped;
            }
            if self.passed == self.end() {
                self.passed = 0;
            }
        }
        true
    }

    fn end(&self) -> u64 {
        GRPC_PREFIX_BYTES as u64 + u64::from((&self.head[1..]).get_u32())
    }

    fn agrees(&self) -> bool {
        let seal = self.head[GRPC_PREFIX_BYTES..].strip_prefix(&TAG);
        seal.is_none_or(|mut seal| {
            self.head.len() as u64 + u64::from(seal.get_u32_le()) == self.end()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pb::ReadIndexResponse;

    const MESSAGE: ReadIndexResponse = ReadIndexResponse { refusal: 0, index: 1 << 27 };

    fn sealed() -> Vec<u8> {
        let body = MESSAGE.encode_to_vec();
        [&seal_of(&body)[..], &body].concat()
    }

    #[test]
    fn releases_with_and_without_seals_read_each_other() {
        assert_eq!(ReadIndexResponse::decode(&sealed()[..]), Ok(MESSAGE));
        for bytes in [sealed(), MESSAGE.encode_to_vec()] {
            assert_eq!(decode(bytes.into()).ok(), Some(MESSAGE));
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let sealed = sealed();
        let framed = [&[0][..], &(sealed.len() as u32).to_be_bytes(), &sealed].concat();
        let mut check = LengthCheck::default();
        let body = [&framed[..], &[0; GRPC_PREFIX_BYTES]].concat().repeat(3);
        assert!(body.chunks(7).all(|chunk| check.accepts(chunk)));
        // tonic checks the flag.
        for bit in 8..framed.len() * 8 {
            let mut bytes = framed.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let is_accepted = LengthCheck::default().accepts(&bytes)
                && decode::<ReadIndexResponse>(bytes.split_off(GRPC_PREFIX_BYTES).into()).is_ok();
            assert!(!is_accepted, "bit {bit}");
        }
    }
}
