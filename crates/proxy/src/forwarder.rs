//! Forwards an RPC to a member without decoding it.
//!
//! | failure before the response | what is sent again |
//! |---|---|
//! | the connection was closed, or HTTP/2 has refused the stream | everything |
//! | a standby or a learner has refused the RPC | everything |
//! | the connection breaks, or the member hangs, is unavailable or lacks the token | reads |
//!
//! So no write reaches the cluster twice.

use super::balancer::{Balancer, Connection};
use super::status::{INVALID_TOKEN, is_for_voters, upstream_error};
use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::{Request, Response};
use http_body::{Frame, SizeHint};
use rusd_client::was_not_processed;
use rusd_frontend::metrics::{is_repeatable, only_reads};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::body::Body;
use tonic::{Code, Status};
use tower::{Service, ServiceExt};

/// How long an RPC waits for a member, as during the restart of the only one.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a read stays with a member that has failed its health check.
const FAILOVER_GRACE: Duration = Duration::from_millis(250);
const MAX_READ_ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// A larger request is streamed, so it has one attempt. By default members accept no more.
const MAX_BUFFERED_BYTES: usize = 2 << 20;
/// A gRPC message begins with a flag and four bytes of length.
const PREFIX_BYTES: usize = 5;

/// `--max-send-bytes` and `--max-recv-bytes`.
#[derive(Clone, Copy, Debug)]
pub struct MessageLimits {
    /// Maximum size of a request message.
    pub request_bytes: usize,
    /// Maximum size of a response message.
    pub response_bytes: usize,
}

impl Default for MessageLimits {
    /// Leaves the limits to the members.
    fn default() -> Self {
        Self { request_bytes: usize::MAX, response_bytes: usize::MAX }
    }
}

/// A channel to the whole cluster. Its failures are gRPC responses.
#[derive(Clone)]
pub(super) struct Forwarder {
    pub balancer: Arc<Balancer>,
    pub limits: MessageLimits,
}

enum Failure {
    NotProcessed(Status),
    /// The member may have processed the request.
    Indefinite(Status),
}

impl Forwarder {
    pub async fn forward(&self, request: Request<Body>) -> Response<Body> {
        match self.send_with_retries(request).await {
            Ok(response) => response.map(|body| {
                let sizes = SizeCheck::new(self.limits.response_bytes);
                Body::new(ForwardedBody { body: Some(body), sizes })
            }),
            Err(status) => status.into_http(),
        }
    }

    async fn send_with_retries(&self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let (head, body) = request.into_parts();
        let (whole, mut streamed) = self.buffer(head.uri.path(), body).await?;
        let is_buffered = streamed.is_none();
        let is_read = is_buffered && only_reads(head.uri.path());
        let mut retries = if is_read { MAX_READ_ATTEMPTS - 1 } else { 0 };
        let mut give_up = Instant::now() + MEMBER_TIMEOUT;
        let mut tried = Vec::new();
        loop {
            let picked = timeout_at(give_up, self.balancer.pick_avoiding(&tried)).await;
            let connection = picked.or_else(|_| self.balancer.pick_now())?;
            tried.push(connection.url.clone());
            let body =
                streamed.take().unwrap_or_else(|| Body::new(axum::body::Body::from(whole.clone())));
            let superseded = self.balancer.superseded(&connection.url, FAILOVER_GRACE);
            let outcome = tokio::select! {
                biased;
                outcome = send(&connection, Request::from_parts(head.clone(), body)) => outcome,
                status = superseded, if retries > 0 => Err(Failure::Indefinite(status)),
            };
            match outcome {
                // Another standby may have become a voter since its last check.
                Ok(response)
                    if is_for_voters(response.extensions().get())
                        && (self.balancer.refused_by(&connection)
                            || self.balancer.pick_other(&tried).is_some())
                        && is_buffered
                        && Instant::now() < give_up => {}
                Ok(response) => {
                    let may_fail_over =
                        response.extensions().get().is_some_and(|status: &Status| {
                            status.code() == Code::Unavailable || status.message() == INVALID_TOKEN
                        });
                    if retries == 0 || !may_fail_over || self.balancer.pick_other(&tried).is_none()
                    {
                        return Ok(response);
                    }
                    retries -= 1;
                }
                Err(Failure::NotProcessed(status)) => {
                    self.balancer.suspect(&connection);
                    if !is_buffered || Instant::now() >= give_up {
                        return Err(status);
                    }
                }
                // The Go client would repeat a write after a bare deadline error.
                Err(Failure::Indefinite(status))
                    if status.code() == Code::DeadlineExceeded
                        && !is_repeatable(head.uri.path()) =>
                {
                    return Err(Status::unavailable("etcdserver: request timed out"));
                }
                Err(Failure::Indefinite(status)) => {
                    if retries == 0 || status.code() != Code::Unavailable {
                        return Err(status);
                    }
                    retries -= 1;
                    give_up = Instant::now() + MEMBER_TIMEOUT;
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the whole request, or else a body that can be sent once.
    async fn buffer(&self, path: &str, body: Body) -> Result<(Bytes, Option<Body>), Status> {
        // Clients of other services, such as reflection, may await a response before they finish.
        if !["/etcdserverpb.", "/v3", "/rusd."].iter().any(|package| path.starts_with(package)) {
            return Ok((Bytes::new(), Some(body)));
        }
        let mut chunks = axum::body::Body::new(body).into_data_stream();
        let mut sizes = SizeCheck::new(self.limits.request_bytes);
        let mut buffer = BytesMut::new();
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.map_err(|error| Status::from_error(error.into_inner()))?;
            sizes.check(&chunk)?;
            buffer.extend_from_slice(&chunk);
            if buffer.len() > MAX_BUFFERED_BYTES {
                let all = stream::iter([Ok(buffer.freeze())]).chain(chunks);
                return Ok((Bytes::new(), Some(Body::new(axum::body::Body::from_stream(all)))));
            }
        }
        Ok((buffer.freeze(), None))
    }
}

impl Service<Request<Body>> for Forwarder {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let forwarder = self.clone();
        Box::pin(async move { Ok(forwarder.forward(request).await) })
    }
}

async fn send(connection: &Connection, request: Request<Body>) -> Result<Response<Body>, Failure> {
    let mut channel = connection.channel.clone();
    if let Err(error) = channel.ready().await {
        return Err(Failure::NotProcessed(Status::unavailable(error.to_string())));
    }
    match channel.call(request).await.map_err(|error| Status::from_error(error.into())) {
        Ok(mut response) => {
            // A trailers-only response has its status in the headers. The metrics need it too.
            if let Some(status) = Status::from_header_map(response.headers()) {
                response.extensions_mut().insert(status);
            }
            Ok(response)
        }
        Err(status) if was_not_processed(&status) => {
            Err(Failure::NotProcessed(upstream_error(status)))
        }
        Err(status) => Err(Failure::Indefinite(upstream_error(status))),
    }
}

/// Checks the length prefixes in a body as it passes.
#[derive(Default)]
struct SizeCheck {
    limit: usize,
    /// How much of the next prefix has arrived.
    prefix_bytes: usize,
    /// The last four bytes of that.
    length: u32,
    /// What is left of the current message.
    remaining: usize,
}

impl SizeCheck {
    fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    fn check(&mut self, mut data: &[u8]) -> Result<(), Status> {
        loop {
            let skipped = self.remaining.min(data.len());
            self.remaining -= skipped;
            let Some((byte, rest)) = data[skipped..].split_first() else { return Ok(()) };
            data = rest;
            self.length = (self.length << 8) | u32::from(*byte);
            self.prefix_bytes = (self.prefix_bytes + 1) % PREFIX_BYTES;
            if self.prefix_bytes == 0 {
                self.remaining = self.length as usize;
            }
            if self.remaining > self.limit {
                return Err(Status::resource_exhausted(format!(
                    "grpc: received message larger than max ({} vs. {})",
                    self.remaining, self.limit
                )));
            }
        }
    }
}

/// A response body that ends with an error status if the member disconnects, or a message is too
/// large.
struct ForwardedBody {
    body: Option<Body>,
    sizes: SizeCheck,
}

impl http_body::Body for ForwardedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let error = match ready!(Pin::new(body).poll_frame(context)) {
            None => return Poll::Ready(None),
            Some(Ok(frame)) => match frame.data_ref().map(|data| self.sizes.check(data)) {
                Some(Err(error)) => error,
                _ => return Poll::Ready(Some(Ok(frame))),
            },
            Some(Err(error)) => upstream_error(error),
        };
        self.body = None;
        let mut trailers = http::HeaderMap::new();
        // This cannot fail, because the message is percent-encoded.
        Poll::Ready(error.add_header(&mut trailers).ok().map(|()| Ok(Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(SizeHint::default, http_body::Body::size_hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_checked_wherever_the_body_is_cut() {
        let body = [&[1, 0, 0, 0, 2, 9, 9][..], &[0; 5], &[0, 0, 0, 0, 3, 9, 9, 9]].concat();
        for chunk_bytes in 1..=body.len() {
            for (limit, fits) in [(3, true), (2, false)] {
                let mut sizes = SizeCheck::new(limit);
                assert_eq!(body.chunks(chunk_bytes).all(|chunk| sizes.check(chunk).is_ok()), fits);
            }
        }
    }
}
