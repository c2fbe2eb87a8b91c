//! Encodes and decodes gRPC messages. A large one takes milliseconds, in which its thread would
//! answer nobody else. So that work is done aside: the runtime moves the thread's other tasks to
//! another thread.

use bytes::Buf;
use prost::Message;
use rusd_storage::raft::aside;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{self, BufferSettings, DecodeBuf, EncodeBuf};
use tonic_prost::ProstDecoder;

/// A message of at least this size is decoded aside. A txn of that size may have ten
/// thousand operations.
const READ_ASIDE_BYTES: usize = 128 << 10;
/// A message of at least this size is encoded aside. The limit is higher, because answers are
/// longer as a rule.
const WRITE_ASIDE_BYTES: usize = 512 << 10;

/// The size that the two buffers of a call begin with; they grow as a message needs it. tonic's own
/// 8 KiB are more than a thread of the allocator keeps at hand, so each would take a lock.
const BUFFER_BYTES: usize = 1 << 10;
/// A stream hands its messages to the connection once it has this many bytes, tonic's default.
const GATHERED_BYTES: usize = 32 << 10;

/// The codec of a method that sends `T` and receives `U`.
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> codec::Codec for Codec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = Encoder<T>;
    type Decoder = Decoder<U>;

    fn encoder(&mut self) -> Encoder<T> {
        Encoder(PhantomData)
    }
    fn decoder(&mut self) -> Decoder<U> {
        Decoder(ProstDecoder::default())
    }
}

/// Writes messages.
pub struct Encoder<T>(PhantomData<T>);

impl<T: Message> codec::Encoder for Encoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let length = message.encoded_len();
        // With the length known beforehand, the buffer takes no more memory than needed.
        buffer.reserve(length);
        if length >= WRITE_ASIDE_BYTES {
            aside(|| write(message, buffer));
        } else {
            write(message, buffer);
        }
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, GATHERED_BYTES)
    }
}

/// Encodes the message and drops it. To drop a message of many keys takes as long as to encode it.
fn write(message: impl Message, buffer: &mut EncodeBuf<'_>) {
    message.encode_raw(buffer);
}

/// Reads messages.
pub struct Decoder<U>(ProstDecoder<U>);

impl<U: Message + Default> codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if buffer.remaining() >= READ_ASIDE_BYTES { aside(|| self.0.decode(buffer)) } else { self.0.decode(buffer) }
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, GATHERED_BYTES)
    }
}
