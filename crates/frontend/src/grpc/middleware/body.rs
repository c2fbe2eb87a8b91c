//! Metered request and response bodies: they count bytes and messages, and end a response on leader
//! loss or at its deadline.

use super::expiry::Expiry;
use super::messages::MessageCounter;
use super::slow_log::CapturedRequest;
use crate::grpc::response_budget::Reservation;
use crate::metrics::{CallKind, InFlightRpc, Method, Metrics};
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use rusd_server::Error;
use rusd_server::limits::InFlightPermits;
use rusd_watch::client_stats::{ClientConn, ClientCounter};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::{Code, Status};

/// HTTP/2 gives the connection's window to its streams in turn, and to each for all the data that
/// it has queued. So a stream queues only this much, or a small response would wait for all of it.
pub const SLICE_BYTES: usize = 16 << 10;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// An incoming request body. One type covers both sources, so that the services are compiled only
/// once.
pub enum RequestBody {
    /// From a network connection.
    Connection(Incoming),
    /// From the in-process JSON gateway.
    Gateway(axum::body::Body),
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut *self {
            Self::Connection(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
            Self::Gateway(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
        }
    }
    fn is_end_stream(&self) -> bool {
        match self {
            Self::Connection(body) => body.is_end_stream(),
            Self::Gateway(body) => body.is_end_stream(),
        }
    }
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Connection(body) => body.size_hint(),
            Self::Gateway(body) => body.size_hint(),
        }
    }
}

/// A request body that counts bytes and messages.
pub struct MeteredRequest<B> {
    body: B,
    metrics: Arc<Metrics>,
    method: Option<Arc<Method>>,
    messages: MessageCounter,
    /// The start of the request, for the slow request log.
    captured: Option<Arc<Mutex<CapturedRequest>>>,
    /// The client to which written bytes are attributed; `None` for a read-only RPC.
    writer: Option<Arc<ClientConn>>,
    /// What arrives after this is withheld from the call.
    deadline: Option<Instant>,
}

impl<B> MeteredRequest<B> {
    /// Wraps a request body. `captured` keeps its start for the slow request log.
    pub fn new(
        body: B,
        metrics: Arc<Metrics>,
        method: Option<Arc<Method>>,
        captured: Option<Arc<Mutex<CapturedRequest>>>,
    ) -> Self {
        let messages = MessageCounter::default();
        Self { body, metrics, method, messages, captured, writer: None, deadline: None }
    }

    /// Also counts the bytes as written by this client.
    pub fn written_by(self, writer: Option<Arc<ClientConn>>) -> Self {
        Self { writer, ..self }
    }

    /// Keeps a write from beginning if its request arrives after the deadline. `expiry` then ends
    /// the call.
    pub(super) fn until(self, expiry: Option<&Expiry>) -> Self {
        Self { deadline: expiry.and_then(Expiry::for_request), ..self }
    }
}

impl MeteredRequest<RequestBody> {
    /// Whether the body comes from a network connection.
    pub fn is_from_connection(&self) -> bool {
        matches!(self.body, RequestBody::Connection(_))
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for MeteredRequest<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if self.deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Poll::Pending;
        }
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
        {
            let this = &mut *self;
            this.metrics.received_bytes.add(data.len() as u64);
            if let Some(writer) = &this.writer {
                writer.client().add(ClientCounter::WrittenBytes, data.len() as u64);
            }
            if let Some(captured) = &this.captured {
                captured.lock().append(data);
            }
            let begun = match this.method.as_ref().map(|method| method.kind) {
                // etcd ignores further messages in these calls, and tonic would refuse them.
                Some(CallKind::Unary | CallKind::ServerStream) => this.messages.keep_first(data),
                _ => this.messages.begun(data),
            };
            if let Some(method) = this.method.as_ref().filter(|_| begun > 0) {
                method.received.add(begun);
            }
        }
        Poll::Ready(frame)
    }
    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A gRPC or plain HTTP response body.
pub enum ResponseBody {
    /// From a gRPC service.
    Grpc(MeteredResponse),
    /// From a plain HTTP handler.
    Web(axum::body::Body),
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match &mut *self {
            Self::Grpc(body) => body.poll_slice(cx).map_err(Into::into),
            Self::Web(body) => Pin::new(body).poll_frame(cx).map_err(Into::into),
        }
    }
    fn is_end_stream(&self) -> bool {
        match self {
            Self::Grpc(body) if !body.unsent.is_empty() => false,
            Self::Grpc(body) => body.ended || (body.large.is_none() && body.body.is_end_stream()),
            Self::Web(body) => body.is_end_stream(),
        }
    }
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Grpc(_) => SizeHint::default(),
            Self::Web(body) => body.size_hint(),
        }
    }
}

/// A gRPC response body that records its bytes and status code, and ends on leader loss.
pub struct MeteredResponse {
    body: tonic::body::Body,
    method: Option<InFlightRpc>,
    /// Whether the status code has been recorded.
    counted: bool,
    messages: MessageCounter,
    metrics: Option<Arc<Metrics>>,
    /// The client to which the bytes are attributed.
    pub caller: Option<Arc<ClientConn>>,
    leader_lost: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// Ends the response at its deadline.
    pub(super) expiry: Option<Expiry>,
    /// Holds a buffered response that is sent in chunks.
    pub large: Option<Arc<Reservation>>,
    /// The concurrency permits that the RPC holds while in flight.
    pub permits: Option<Arc<InFlightPermits>>,
    /// Sent after the last chunk of `large`.
    trailers: Option<Box<Frame<Bytes>>>,
    /// The rest of a frame that is sent in slices.
    unsent: Bytes,
    ended: bool,
}

impl MeteredResponse {
    /// Wraps a response body. Without `method` the status code is not recorded.
    pub fn new(
        body: tonic::body::Body,
        method: Option<InFlightRpc>,
        leader_lost: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
        metrics: Option<Arc<Metrics>>,
    ) -> Self {
        let (counted, messages) = (method.is_none(), MessageCounter::default());
        Self {
            body,
            method,
            counted,
            messages,
            metrics,
            caller: None,
            leader_lost,
            expiry: None,
            large: None,
            permits: None,
            trailers: None,
            unsent: Bytes::new(),
            ended: false,
        }
    }

    fn poll_slice(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.unsent.is_empty() {
            match ready!(self.poll(cx)) {
                Some(Ok(frame))
                    if frame.data_ref().is_some_and(|data| data.len() > SLICE_BYTES) =>
                {
                    self.unsent = frame.into_data().expect("it has data");
                }
                other => return Poll::Ready(other),
            }
        }
        let slice = self.unsent.split_to(self.unsent.len().min(SLICE_BYTES));
        Poll::Ready(Some(Ok(Frame::data(slice))))
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let lost = self
            .leader_lost
            .as_mut()
            .is_some_and(|leader_lost| leader_lost.as_mut().poll(cx).is_ready());
        if lost {
            return Poll::Ready(Some(self.end_with(&Error::NoLeader.into())));
        }
        if let Some(method) = &mut self.method {
            method.resume_timer();
        }
        if let Some(Poll::Ready(status)) = self.expiry.as_mut().map(|expiry| expiry.poll(cx)) {
            return Poll::Ready(Some(self.end_with(&status)));
        }
        let frame = ready!(self.next_frame(cx));
        if let Some(Err(status)) = frame {
            return Poll::Ready(Some(self.abort(status)));
        }
        if !matches!(&frame, Some(Ok(frame)) if frame.is_data()) {
            // Release before the client sees the end and sends its next request.
            self.permits = None;
        }
        if let Some(Ok(frame)) = &frame {
            if let (Some(data), Some(metrics)) = (frame.data_ref(), &self.metrics) {
                metrics.sent_bytes.add(data.len() as u64);
                if let Some(caller) = &self.caller {
                    caller.client().add(ClientCounter::SentBytes, data.len() as u64);
                }
                let begun = self.messages.begun(data);
                if let Some(method) = &self.method {
                    method.count_sent(begun);
                }
            }
            if let Some(trailers) = frame.trailers_ref() {
                let code = trailers
                    .get(Status::GRPC_STATUS)
                    .map_or(Code::Unknown, |code| Code::from_bytes(code.as_bytes()));
                self.count(code);
            }
        }
        if let Some(method) = &mut self.method {
            method.pause_timer();
        }
        Poll::Ready(frame)
    }

    /// Returns the service's next frame, or the next chunk of a large response.
    fn next_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(large) = self.large.clone() else {
            return Pin::new(&mut self.body).poll_frame(cx);
        };
        let is_repeatable = self.is_repeatable();
        let evicted = |cause| match is_repeatable {
            true => Status::unavailable(format!("{cause}")),
            // Some clients repeat every call that is `Unavailable`.
            false => Status::internal(format!("the request has taken effect; {cause}")),
        };
        let chunk = || large.next_chunk().map_err(evicted).transpose();
        if let Some(chunk) = chunk() {
            return Poll::Ready(Some(chunk.map(Frame::data)));
        }
        if let Some(trailers) = self.trailers.take() {
            return Poll::Ready(Some(Ok(*trailers)));
        }
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(cx)) else {
            return Poll::Ready(None);
        };
        Poll::Ready(match frame?.into_data() {
            Ok(data) => {
                large.put(data);
                // The encoder's buffer shares this memory. Drop it, or eviction would free nothing.
                if let Poll::Ready(Some(Ok(trailers))) = Pin::new(&mut self.body).poll_frame(cx) {
                    self.trailers = Some(Box::new(trailers));
                    self.body = tonic::body::Body::empty();
                }
                chunk().map(|chunk| chunk.map(Frame::data))
            }
            Err(trailers) => Some(Ok(trailers)),
        })
    }

    /// Ends a response that cannot be completed, so that its client retries if that is safe.
    ///
    /// Within a message, Go's gRPC ignores the status, and reports an internal error. It takes a
    /// refused stream for `Unavailable`, though. That also permits a repetition, so only reads get
    /// it. Padding the message instead would give a part of a list to clients that accept a message
    /// before its status.
    fn abort(&mut self, mut status: Status) -> Result<Frame<Bytes>, Status> {
        let trailers = self.end_with(&status);
        if self.is_repeatable() && self.messages.is_within_message() {
            status.set_source(Arc::new(h2::Error::from(h2::Reason::REFUSED_STREAM)));
            return Err(status);
        }
        trailers
    }

    fn is_repeatable(&self) -> bool {
        self.method.as_ref().is_some_and(|method| method.is_repeatable)
    }

    fn end_with(&mut self, status: &Status) -> Result<Frame<Bytes>, Status> {
        (self.ended, self.permits, self.large) = (true, None, None);
        self.body = tonic::body::Body::empty();
        self.count(status.code());
        let mut trailers = http::HeaderMap::new();
        status.add_header(&mut trailers)?;
        Ok(Frame::trailers(trailers))
    }

    fn count(&mut self, code: Code) {
        if let Some(method) = self.method.as_ref().filter(|_| !self.counted) {
            method.ended(code);
        }
        self.counted = true;
    }
}

impl Drop for MeteredResponse {
    /// Records an RPC that the client abandoned.
    fn drop(&mut self) {
        if let Some(method) = self.method.as_ref().filter(|_| !self.counted) {
            method.ended(method.cancellation_code());
        }
    }
}
