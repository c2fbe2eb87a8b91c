//! Calls Range, Put, Txn and DeleteRange without tonic's generated server, whose buffers and nested
//! futures cost more than a small request itself.
//!
//! This is only a shorter way to the same handlers, and it takes only the plain case: one valid,
//! uncompressed message of at most [`REQUEST_BYTES_MAX`]. tonic gets every other request, and
//! encodes every large response. So compression, size limits and the errors for bad input exist
//! only there.

use super::large_range::RangeOutput;
use super::response_budget::COUNTED_BYTES;
use super::{Api, find_header, range};
use crate::small_calls::leave_connection;
use bytes::{Buf, BufMut, Bytes};
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, header};
use http_body::{Body, Frame};
use prost::Message;
use rusd_api::etcdserverpb::kv_server::Kv;
use rusd_api::etcdserverpb::{RangeRequest, RangeResponse};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::codec::{Codec, EncodeBody};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

/// A gRPC message starts with a compression flag and its length.
const PREFIX_BYTES: usize = 5;
/// A larger request could take milliseconds, and so delay the other calls of its connection. Nearly
/// all pods are smaller.
pub const REQUEST_BYTES_MAX: usize = 64 << 10;
/// The largest response, as in etcd.
pub const ENCODE_BYTES_MAX: usize = i32::MAX as usize;

type HttpResponse = http::Response<tonic::body::Body>;
type Call = BoxFuture<'static, Result<HttpResponse, Infallible>>;

/// The methods that can be called directly.
#[derive(Clone, Copy)]
pub enum DirectMethod {
    Range,
    Put,
    Txn,
    DeleteRange,
}

impl DirectMethod {
    /// The method of a request; `None` for any other method, or if compression is involved.
    pub fn of(request: &http::request::Parts) -> Option<Self> {
        let method = match request.uri.path().strip_prefix("/etcdserverpb.KV/")? {
            "Range" => Self::Range,
            "Put" => Self::Put,
            "Txn" => Self::Txn,
            "DeleteRange" => Self::DeleteRange,
            _ => return None,
        };
        find_header(&request.headers, "grpc-encoding").is_none().then_some(method)
    }

    /// Starts the call, if `body` is exactly one valid message. Only then does it take the headers
    /// and extensions out of `request`. Keys and values are slices of `body`.
    pub fn call(
        self,
        api: &Arc<Api>,
        request: &mut http::request::Parts,
        body: Bytes,
    ) -> Option<Call> {
        let api = api.clone();
        Some(match self {
            Self::Range => {
                let request = decode(request, body)?;
                Box::pin(async move { Ok(call_range(&api, request).await) })
            }
            Self::Put => {
                let request = decode(request, body)?;
                Box::pin(async move { Ok(respond(api.put(request).await).await) })
            }
            Self::Txn => {
                let request = decode(request, body)?;
                Box::pin(async move { Ok(respond(api.txn(request).await).await) })
            }
            Self::DeleteRange => {
                let request = decode(request, body)?;
                Box::pin(async move { Ok(respond(api.delete_range(request).await).await) })
            }
        })
    }
}

/// Like the other calls, but a large response is sent while it is read.
async fn call_range(api: &Api, request: Request<RangeRequest>) -> HttpResponse {
    let (result, chunks) = match api.serve_range(request, true).await {
        Ok(RangeOutput::Whole(response)) => (Ok(response), None),
        Ok(RangeOutput::Chunked(chunks)) => (Ok(RangeResponse::default().into()), Some(chunks)),
        Err(status) => (Err(status), None),
    };
    let response = respond(result).await;
    let Some(chunks) = chunks else { return response };
    leave_connection().await;
    range::with_chunks(response, chunks)
}

/// The length of a body that begins like this, if it may be called directly.
pub fn body_bytes(start: &[u8]) -> Option<usize> {
    let &[0, length @ ..] = start.first_chunk::<PREFIX_BYTES>()? else { return None };
    let length = u32::from_be_bytes(length) as usize;
    (length <= REQUEST_BYTES_MAX).then_some(PREFIX_BYTES + length)
}

fn decode<M: Message + Default>(
    request: &mut http::request::Parts,
    mut body: Bytes,
) -> Option<Request<M>> {
    if body_bytes(&body)? != body.len() {
        return None;
    }
    body.advance(PREFIX_BYTES);
    let message = M::decode(body).ok()?;
    let metadata = MetadataMap::from_headers(std::mem::take(&mut request.headers));
    Some(Request::from_parts(metadata, std::mem::take(&mut request.extensions), message))
}

/// Encodes a handler's result. A large response is sent from a task of its own.
fn respond<M: Message + 'static>(
    result: Result<Response<M>, Status>,
) -> impl Future<Output = HttpResponse> {
    // An `async fn` would keep the result in the future of every waiting call.
    let (response, is_large) = match result {
        Ok(response) => encode(response),
        Err(status) => (status.into_http(), false),
    };
    async move {
        if is_large {
            leave_connection().await;
        }
        response
    }
}

/// Returns the response, and whether it is large. If so, it is encoded when its body is polled.
fn encode<M: Message + 'static>(response: Response<M>) -> (HttpResponse, bool) {
    let (metadata, message, extensions) = response.into_parts();
    let length = message.encoded_len();
    let is_large = length >= COUNTED_BYTES;
    let body = if is_large {
        tonic::body::Body::new(EncodeBody::new_server(
            rusd_api::Codec::<M, ()>::default().encoder(),
            futures::stream::iter([Ok(message)]),
            None,
            Default::default(),
            Some(ENCODE_BYTES_MAX),
        ))
    } else {
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
        bytes.put_u8(0);
        bytes.put_u32(length as u32);
        message.encode_raw(&mut bytes);
        tonic::body::Body::new(SmallBody::Message(bytes.into()))
    };
    let mut response = http::Response::new(body);
    *response.extensions_mut() = extensions;
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(header::CONTENT_TYPE, tonic::metadata::GRPC_CONTENT_TYPE);
    (response, is_large)
}

/// What remains to be sent of one message and the status OK.
enum SmallBody {
    Message(Bytes),
    Trailers,
    Nothing,
}

impl Body for SmallBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match std::mem::replace(&mut *self, Self::Nothing) {
            Self::Message(bytes) => {
                *self = Self::Trailers;
                Frame::data(bytes)
            }
            Self::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(Status::GRPC_STATUS, const { HeaderValue::from_static("0") });
                Frame::trailers(trailers)
            }
            Self::Nothing => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }
}
