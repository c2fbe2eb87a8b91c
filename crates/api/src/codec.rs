//! The protobuf codec for gRPC. A large message takes milliseconds, which would block its async
//! worker, so it is processed with `aside`: the runtime moves the worker's other tasks to another
//! thread.

use bytes::Buf;
use prost::Message;
use rusd_storage::raft::run_blocking;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{self, BufferSettings, DecodeBuf, EncodeBuf};
use tonic_prost::ProstDecoder;

/// Messages of at least this size are decoded as blocking work. A txn of that size may have 10,000
/// operations.
const BLOCKING_DECODE_BYTES: usize = 128 << 10;
/// Messages of at least this size are encoded as blocking work. The threshold is higher, because
/// responses are usually larger; most chunks of a RangeStream stay below it.
const BLOCKING_ENCODE_BYTES: usize = 1 << 20;

/// Initial size of an RPC's two buffers, which grow on demand. tonic's default of 8 KiB exceeds the
/// allocator's thread cache, so each would take a lock.
const BUFFER_BYTES: usize = 1 << 10;
/// A stream flushes its messages to the connection at this size, which is tonic's default.
const YIELD_THRESHOLD_BYTES: usize = 32 << 10;

/// The codec of a method that sends `T` and receives `U`.
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> codec::Codec
    for Codec<T, U>
{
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

/// Encodes messages.
pub struct Encoder<T>(PhantomData<T>);

impl<T: Message> codec::Encoder for Encoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        let length = message.encoded_len();
        // Reserve the exact length, so that the buffer does not over-allocate.
        buffer.reserve(length);
        if length >= BLOCKING_ENCODE_BYTES {
            run_blocking(|| write(message, buffer));
        } else {
            write(message, buffer);
        }
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_THRESHOLD_BYTES)
    }
}

/// Encodes the message and drops it. With many keys, dropping takes as long as encoding.
fn write(message: impl Message, buffer: &mut EncodeBuf<'_>) {
    message.encode_raw(buffer);
}

/// Decodes messages.
pub struct Decoder<U>(ProstDecoder<U>);

impl<U: Message + Default> codec::Decoder for Decoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if buffer.remaining() >= BLOCKING_DECODE_BYTES {
            run_blocking(|| self.0.decode(buffer))
        } else {
            self.0.decode(buffer)
        }
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_THRESHOLD_BYTES)
    }
}
