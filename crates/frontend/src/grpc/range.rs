//! A hand-written gRPC server for the Range method. The generated server only sends fully buffered
//! messages, but a large LIST is streamed as it is read. Other callers use
//! [`Kv::range`](super::kv), which always buffers.

use super::Api;
use super::large_range::{ChunkReceiver, RangeOutput};
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::{Body, Frame};
use parking_lot::Mutex;
use rusd_api as pb;
use rusd_api::etcdserverpb::{RangeRequest, RangeResponse};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

/// The path of this method.
pub const PATH: &str = "/etcdserverpb.KV/Range";

/// Decodes the request, runs the range, and sends a buffered or chunked response.
pub async fn call<B>(
    api: &Api,
    mut grpc: Grpc<pb::Codec<RangeResponse, RangeRequest>>,
    request: http::Request<B>,
) -> http::Response<tonic::body::Body>
where
    B: Body + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>> + Send,
{
    let chunks = Mutex::new(None);
    let response = grpc.unary(RangeService { api, chunks: &chunks }, request).await;
    match chunks.into_inner() {
        None => response,
        Some(chunks) => with_chunks(response, chunks),
    }
}

/// Sends `chunks` in place of the empty message of `response`.
pub fn with_chunks(
    response: http::Response<tonic::body::Body>,
    chunks: ChunkReceiver,
) -> http::Response<tonic::body::Body> {
    response.map(|rest| tonic::body::Body::new(ChunkedBody { chunks, rest }))
}

struct RangeService<'a> {
    api: &'a Api,
    /// Receives a chunked response; tonic then gets an empty message.
    chunks: &'a Mutex<Option<ChunkReceiver>>,
}

impl<'a> UnaryService<RangeRequest> for RangeService<'a> {
    type Response = RangeResponse;
    type Future = BoxFuture<'a, Result<Response<RangeResponse>, Status>>;

    fn call(&mut self, request: Request<RangeRequest>) -> Self::Future {
        let (api, slot) = (self.api, self.chunks);
        Box::pin(async move {
            match api.serve_range(request, true).await? {
                RangeOutput::Whole(response) => Ok(response),
                RangeOutput::Chunked(chunks) => {
                    *slot.lock() = Some(chunks);
                    Ok(Response::new(RangeResponse::default()))
                }
            }
        })
    }
}

/// A message that is streamed as it is read, followed by the trailers of `rest`.
struct ChunkedBody {
    chunks: ChunkReceiver,
    rest: tonic::body::Body,
}

impl Body for ChunkedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(chunk) = ready!(self.chunks.poll(cx)) {
            return Poll::Ready(Some(chunk.map(Frame::data)));
        }
        // The message is complete. Skip tonic's empty placeholder message.
        while let Some(frame) = ready!(Pin::new(&mut self.rest).poll_frame(cx)) {
            if !frame.as_ref().is_ok_and(Frame::is_data) {
                return Poll::Ready(Some(frame));
            }
        }
        Poll::Ready(None)
    }
}
