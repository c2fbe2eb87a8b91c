//! Transcodes gRPC response bodies to JSON, chunk by chunk, with backpressure from the client.
//! In a stream over HTTP/1 each chunk is one message, because some clients parse it as one.

use super::json::JsonWriter;
use super::schema::Method;
use super::{cancelled, error, json_response};
use crate::grpc::middleware::{ResponseBody, SLICE_BYTES};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, Version};
use http_body::Frame;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Code, Status};

/// As in Go, a unary response up to this size is sent with a `Content-Length`.
const BUFFERED_BYTES_MAX: usize = 2048;

/// A service's response, as JSON.
pub struct JsonResponse {
    body: ResponseBody,
    writer: JsonWriter,
    /// The error status, if the RPC failed before sending a message.
    end: Option<Status>,
    disconnected: Pin<Box<WaitForCancellationFutureOwned>>,
    is_stream: bool,
    /// A longer line of a stream is sent in several chunks.
    chunk_bytes_max: usize,
    /// Buffered output, which is sent first.
    first: Bytes,
    /// Complete lines of a stream that are not sent yet.
    lines: Bytes,
    /// The start of the line after them.
    partial_line: Vec<u8>,
    ended: bool,
    _permit: OwnedSemaphorePermit,
}

impl JsonResponse {
    /// Wraps a method's response. It ends, and releases the permit, when the client has
    /// `disconnected`.
    pub fn new(
        response: http::Response<ResponseBody>,
        method: &Method,
        disconnected: CancellationToken,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let end =
            Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
        Self {
            body: response.into_body(),
            writer: JsonWriter::new(method.response, method.is_server_streaming),
            end,
            disconnected: Box::pin(disconnected.cancelled_owned()),
            is_stream: method.is_server_streaming,
            chunk_bytes_max: usize::MAX,
            first: Bytes::new(),
            lines: Bytes::new(),
            partial_line: Vec::new(),
            ended: false,
            _permit: permit,
        }
    }

    /// Over HTTP/2 a large message must leave room for the other streams of its connection.
    pub fn over(self, version: Version) -> Self {
        if version == Version::HTTP_2 {
            Self { chunk_bytes_max: SLICE_BYTES, ..self }
        } else {
            self
        }
    }

    /// Waits for the start of the response, so that an early failure sets the HTTP status.
    pub async fn send(mut self) -> Response {
        let mut first = Vec::new();
        while first.is_empty()
            || (!self.is_stream
                && (first.len() <= BUFFERED_BYTES_MAX || !self.writer.is_mid_message()))
        {
            match poll_fn(|cx| self.poll_chunk(cx)).await {
                Some(Ok(chunk)) if first.is_empty() => first = chunk.into(),
                Some(Ok(chunk)) => first.extend_from_slice(&chunk),
                Some(Err(status)) if self.is_stream => return error::stream_error(&status),
                Some(Err(status)) => return error::unary_error(&status),
                // An empty body has no content type.
                None if first.is_empty() => return StatusCode::OK.into_response(),
                None => return ok_response(first.into()),
            }
        }
        self.first = first.into();
        ok_response(Body::new(self))
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Status>>> {
        loop {
            if !self.lines.is_empty() {
                let most = &self.lines[..self.lines.len().min(self.chunk_bytes_max)];
                let end = memchr::memchr(b'\n', most).map_or(most.len(), |newline| newline + 1);
                let chunk = self.lines.split_to(end);
                if self.lines.is_empty() {
                    // An idle stream must not retain its last buffer.
                    self.lines = Bytes::new();
                }
                return Poll::Ready(Some(Ok(chunk)));
            }
            let mut text = match ready!(self.poll_text(cx)) {
                Some(Ok(text)) if self.is_stream => text,
                other => return Poll::Ready(other.map(|text| text.map(Bytes::from))),
            };
            let Some(end) = memchr::memrchr(b'\n', &text) else {
                self.partial_line.append(&mut text);
                continue;
            };
            let start = std::mem::replace(&mut self.partial_line, text.split_off(end + 1));
            self.lines = if start.is_empty() { text } else { [start, text].concat() }.into();
        }
    }

    /// Transcodes the next frame, which may hold several messages or a part of one.
    fn poll_text(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Vec<u8>, Status>>> {
        if let Some(end) = self.end.take() {
            return Poll::Ready(Some(Err(end)));
        }
        if self.disconnected.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Some(Err(cancelled())));
        }
        loop {
            let Some(frame) = ready!(http_body::Body::poll_frame(Pin::new(&mut self.body), cx))
            else {
                return Poll::Ready(None);
            };
            let data = match frame.map_err(Status::from_error).map(Frame::into_data) {
                Ok(Ok(data)) => data,
                Ok(Err(trailers)) => {
                    match trailers.trailers_ref().and_then(Status::from_header_map) {
                        Some(status) if status.code() != Code::Ok => {
                            return Poll::Ready(Some(Err(status)));
                        }
                        _ => continue,
                    }
                }
                Err(status) => return Poll::Ready(Some(Err(status))),
            };
            let mut chunk = Vec::with_capacity(data.len() + data.len() / 2);
            self.writer.write(&data, &mut chunk);
            if !chunk.is_empty() {
                return Poll::Ready(Some(Ok(chunk)));
            }
        }
    }
}

fn ok_response(body: Body) -> Response {
    let mut response = json_response(StatusCode::OK, body);
    // grpc-gateway forwards the RPC's headers, and this is the only one that etcd sends.
    response
        .headers_mut()
        .insert("grpc-metadata-content-type", HeaderValue::from_static("application/grpc"));
    response
}

impl http_body::Body for JsonResponse {
    type Data = Bytes;
    /// A message was truncated. The connection is aborted, so that the client cannot mistake it for
    /// a complete one.
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.first.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.first)))));
        }
        if self.ended {
            return Poll::Ready(None);
        }
        Poll::Ready(match ready!(self.poll_chunk(cx)) {
            Some(Ok(chunk)) => Some(Ok(Frame::data(chunk))),
            Some(Err(status)) => {
                self.ended = true;
                Some(if self.is_stream {
                    Ok(Frame::data(error::last_line(&status).into()))
                } else {
                    Err(status)
                })
            }
            None => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::TryStreamExt;
    use prost::Message;
    use rusd_api::etcdserverpb::SnapshotResponse;
    use std::sync::Arc;
    use tokio::sync::Semaphore;

    /// The chunks of a stream with one large message.
    async fn chunks(version: Version) -> Vec<Bytes> {
        let message = SnapshotResponse { blob: vec![7; 100_000].into(), ..Default::default() };
        let length = u32::try_from(message.encoded_len()).expect("it is small").to_be_bytes();
        let framed = [&[0], &length[..], &message.encode_to_vec()].concat();
        let response = http::Response::new(ResponseBody::Web(framed.into()));
        let method = super::super::routes::find("/v3/maintenance/snapshot").expect("a route");
        let permit = Arc::new(Semaphore::new(1)).try_acquire_owned().expect("it is free");
        let json = JsonResponse::new(response, method, CancellationToken::new(), permit);
        json.over(version)
            .send()
            .await
            .into_body()
            .into_data_stream()
            .try_collect()
            .await
            .expect("a body")
    }

    #[tokio::test]
    async fn a_message_is_one_chunk_over_http1_and_slices_over_http2() {
        let (whole, slices) = (chunks(Version::HTTP_11).await, chunks(Version::HTTP_2).await);
        assert_eq!(whole, [slices.concat()]);
        assert_eq!(slices.iter().map(Bytes::len).max(), Some(SLICE_BYTES));
    }
}
