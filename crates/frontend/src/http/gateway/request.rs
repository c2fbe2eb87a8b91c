//! Transcodes JSON request bodies to gRPC bodies, within a memory budget.

use super::super::drain_body;
use super::json::{self, JsonScanner, ParseError};
use axum::body::Body;
use bytes::{BufMut, Bytes, BytesMut};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use rusd_api::ValidationError;
use rusd_server::Error;
use rusd_storage::raft::run_blocking;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tonic::Status;

/// Longer bodies are parsed off the async workers, so that they do not delay other requests.
const BLOCKING_PARSE_BYTES: usize = 128 << 10;

/// Bodies up to this size, which most are, do not count against the budget.
const SMALL_BYTES: usize = 64 << 10;
/// Memory budget for all larger bodies while they are received.
const BODY_BUDGET_BYTES: usize = 128 << 20;
/// How long a request waits for budget. It equals etcd's request timeout.
const BUDGET_TIMEOUT: Duration = Duration::from_secs(7);
/// A client that holds budget must keep sending, because others may be waiting. Its body may take
/// this long, plus a second per [`MIN_BYTES_PER_SEC`] received.
const BODY_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum upload rate for a large body.
const MIN_BYTES_PER_SEC: usize = 64 << 10;

/// The memory budget for incoming bodies, so that many unfinished uploads cannot exhaust memory.
#[derive(Clone, Debug)]
pub struct BodyBudget(Arc<Semaphore>);

impl Default for BodyBudget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(BODY_BUDGET_BYTES / SMALL_BYTES)))
    }
}

impl BodyBudget {
    /// Waits for budget for a body of this length.
    async fn reserve(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Status> {
        let permits = bytes.div_ceil(SMALL_BYTES).min(BODY_BUDGET_BYTES / SMALL_BYTES);
        let permit = tokio::time::timeout(
            BUDGET_TIMEOUT,
            self.0.acquire_many(u32::try_from(permits).unwrap_or(u32::MAX)),
        )
        .await;
        permit
            .map_err(|_| Error::TooManyRequests.into())
            .map(|permit| permit.expect("never closed"))
    }
}

/// Returns the maximum size of a JSON request. Base64 adds a third, and whitespace and escapes add
/// more.
pub fn text_bytes_max(bytes_max: usize) -> usize {
    bytes_max.saturating_mul(2).saturating_add(64 << 10)
}

/// Reads the request of a unary RPC. An empty body is an empty request, and anything after the
/// first value is ignored.
///
/// # Errors
/// The body is not a valid request.
pub async fn read_unary(
    mut body: Body,
    kind: usize,
    bytes_max: usize,
    budget: &BodyBudget,
) -> Result<Bytes, Status> {
    let (max_len, mut permit, mut since, mut deadline) =
        (text_bytes_max(bytes_max), None, None, None);
    let (mut text, mut scan, mut end, mut bytes) =
        (BytesMut::new(), JsonScanner::default(), None, 0_usize);
    // Always drain the body: a client may not read the response until it has sent everything.
    while let Some(frame) = with_deadline(deadline, body.frame()).await? {
        let Ok(data) =
            frame.map_err(|error| Status::invalid_argument(error.to_string()))?.into_data()
        else {
            continue;
        };
        bytes += data.len();
        if end.is_some() {
            continue;
        }
        if bytes > max_len {
            // An oversized body is rejected regardless of its content.
            (text, permit, since, deadline) = (BytesMut::new(), None, None, None);
            continue;
        }
        if bytes > SMALL_BYTES && permit.is_none() {
            let announced = body
                .size_hint()
                .upper()
                .and_then(|rest| usize::try_from(rest).ok())
                .map_or(max_len, |rest| bytes.saturating_add(rest));
            let expected = announced.min(max_len);
            permit = match budget.reserve(expected).await {
                Ok(permit) => Some(permit),
                Err(status) => {
                    drain_body(body).await;
                    return Err(status);
                }
            };
            since = Some(Instant::now());
        }
        deadline = since.map(|since| {
            since + BODY_READ_TIMEOUT + Duration::from_secs((bytes / MIN_BYTES_PER_SEC) as u64)
        });
        text.extend_from_slice(&data);
        end = scan.read(&text).transpose();
    }
    if end.is_none() && bytes > max_len {
        return Ok(too_large(bytes));
    }
    match end.or_else(|| json::first_value_end(&text).transpose()) {
        Some(Ok(end)) => read(&text[..end], kind),
        Some(Err(error)) => Err(Status::invalid_argument(error.to_string())),
        None => Ok(length_prefix(0)),
    }
}

async fn with_deadline<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = T>,
) -> Result<T, Status> {
    match deadline {
        None => Ok(work.await),
        Some(deadline) => tokio::time::timeout_at(deadline, work)
            .await
            .map_err(|_| Status::deadline_exceeded("timed out reading the request body")),
    }
}

fn read(text: &[u8], kind: usize) -> Result<Bytes, Status> {
    let text = text.trim_ascii();
    let read = if text.len() < BLOCKING_PARSE_BYTES {
        json::read(text, kind)
    } else {
        run_blocking(|| json::read(text, kind))
    };
    read.map_err(|error| match error {
        ParseError::TooDeep => ValidationError::TooManyOps.into(),
        other => Status::invalid_argument(other.to_string()),
    })
}

/// Builds the gRPC prefix for a message of this size.
fn length_prefix(length: u32) -> Bytes {
    let mut length_prefix = BytesMut::with_capacity(5);
    length_prefix.put_u8(0);
    length_prefix.put_u32(length);
    length_prefix.freeze()
}

/// Builds a prefix with the estimated size of an oversized request, which makes the service reject
/// it.
fn too_large(text_bytes: usize) -> Bytes {
    length_prefix(u32::try_from(text_bytes / 4 * 3).unwrap_or(u32::MAX))
}

/// The requests of a stream, parsed on demand. As in etcd, an invalid one ends the stream without
/// an error for the service. A transport error is passed on, because the client has disconnected.
pub struct RequestStream {
    body: Body,
    kind: usize,
    text_bytes_max: usize,
    text: BytesMut,
    scan: JsonScanner,
    ended: bool,
}

impl RequestStream {
    /// Reads messages of this type.
    pub fn new(body: Body, kind: usize, bytes_max: usize) -> Self {
        let (text, scan) = (BytesMut::new(), JsonScanner::default());
        Self { body, kind, text_bytes_max: text_bytes_max(bytes_max), text, scan, ended: false }
    }

    /// Returns the next request, if it is complete.
    fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let end = self
            .scan
            .read(&self.text)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let Some(end) = end else { return Ok(None) };
        let request = self.text.split_to(end);
        self.scan = JsonScanner::default();
        read(&request, self.kind).map(Some)
    }
}

impl http_body::Body for RequestStream {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        while !this.ended {
            match this.next() {
                Ok(Some(request)) => return Poll::Ready(Some(Ok(Frame::data(request)))),
                Ok(None) if this.text.len() > this.text_bytes_max => {
                    this.ended = true;
                    return Poll::Ready(Some(Ok(Frame::data(too_large(this.text.len())))));
                }
                Ok(None) => match ready!(Pin::new(&mut this.body).poll_frame(cx)) {
                    Some(Ok(frame)) => {
                        this.text.extend_from_slice(&frame.into_data().unwrap_or_default())
                    }
                    Some(Err(error)) => {
                        this.ended = true;
                        return Poll::Ready(Some(Err(error)));
                    }
                    None => this.ended = true,
                },
                Err(_) => {
                    // The error may contain keys and values, so it is not logged.
                    tracing::debug!("invalid request ends a gateway stream");
                    this.ended = true;
                }
            }
        }
        Poll::Ready(None)
    }
}
