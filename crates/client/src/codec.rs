//! Messages are encoded before they reach tonic, and decoded afterwards. So tonic's client and the
//! retry loops are compiled once, not for each RPC. Their futures are boxed for the same reason:
//! each crate that awaits an `async fn` compiles it again.

use crate::rpc::Method;
use bytes::{Buf, BufMut, Bytes};
use futures::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};

/// A codec for messages that are already encoded.
#[derive(Clone, Copy, Debug, Default)]
pub struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<A: Message + Default>(message: Bytes) -> Result<A, Status> {
    A::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Sends a unary RPC on this channel, once and without credentials.
pub async fn unary<Q: Message, A: Message + Default>(
    channel: Channel,
    method: Method,
    request: &Q,
) -> Result<A, Status> {
    decode(send(Grpc::new(channel), method, Request::new(encode(request))).await?)
}

pub(crate) fn send(
    mut grpc: Grpc<Channel>,
    method: Method,
    request: Request<Bytes>,
) -> BoxFuture<'static, Result<Bytes, Status>> {
    Box::pin(async move {
        // Nothing was sent, which `was_not_processed` sees from this type.
        grpc.ready()
            .await
            .map_err(|error| Status::from_error(Box::new(tonic::ConnectError(error.into()))))?;
        let path = PathAndQuery::from_static(method.path);
        Ok(grpc.unary(request, path, RawCodec).await?.into_inner())
    })
}
