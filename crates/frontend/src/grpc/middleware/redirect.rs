//! Moves clients away from a member that cannot serve, as if it were stopped.
//!
//! etcd's Go client sends its requests to all its open connections in turn, and repeats no write
//! after an error. So an error would fail a third of its writes for as long as the fault lasts.
//! It does repeat a request that the server has refused at the level of HTTP/2:
//!
//! 1. A request that cannot be served ends its connection gracefully, with GOAWAY.
//! 2. Its stream is reset with REFUSED_STREAM, which promises that nothing was done. The gRPC
//!    library then sends it once more, on another connection.
//! 3. A new connection waits a moment before it is served. So the repeated request, and the first
//!    request of a new client, find another member ready first.
//!
//! Health checks, metrics and the calls that show the member's condition are served as usual.

use super::future::ResponseFuture;
use super::prechecks::serves_out_of_service;
use super::{Middleware, RequestBody, ResponseBody};
use crate::grpc::transport::{self, ContentType};
use crate::metrics::CallKind;
use http::{Request, Response, Version, header};
use http_body_util::BodyExt;
use rusd_server::Error;
use std::time::Duration;
use tonic::{Code, Status};

/// How long a new connection waits. It is well below a probe's timeout, one second by default.
pub const CONNECTION_DELAY: Duration = Duration::from_millis(250);
/// The pause between GOAWAY and the reset. If the reset came first, the client could repeat the
/// request on the same connection.
pub(super) const RESET_DELAY: Duration = Duration::from_millis(10);
/// gRPC for Go repeats a request only if it fits into its buffer of 256 KiB, with its framing.
const MAX_REPEATED_BYTES: u32 = 255 << 10;
/// How long to wait for the first bytes of a request, which give its size.
const SIZE_TIMEOUT: Duration = Duration::from_secs(5);

impl Middleware {
    /// Whether other members would serve a client, and this one does not. Without a leader, or
    /// with one that cannot commit, the others may be no better, so clients stay, as with etcd.
    pub(crate) fn is_out_of_service(&self) -> bool {
        !self.server.repair.condition().is_serving() || self.server.consensus.has_hanging_disk()
    }

    /// Whether this request must end its connection.
    pub(crate) fn turns_away<B>(&self, request: &Request<B>) -> bool {
        self.is_out_of_service()
            && request.version() == Version::HTTP_2
            && matches!(transport::content_type(request.headers()), ContentType::Grpc)
            && !serves_out_of_service(request, self.server.repair.condition())
    }

    /// Responds to a request that [`Self::turns_away`].
    pub(crate) async fn turn_away(
        self,
        request: Request<RequestBody>,
    ) -> Result<Response<ResponseBody>, h2::Error> {
        let agent = request.headers().get(header::USER_AGENT).and_then(|it| it.to_str().ok());
        let agent = agent.unwrap_or_default();
        // Only gRPC's own libraries repeat a refused request. Others get the usual response, which
        // names the fault.
        let method = self.metrics.method(request.uri().path()).filter(|_| agent.contains("grpc-"));
        let Some(method) = method else {
            let Ok(response) = self.answer(request).await;
            return Ok(response);
        };
        method.started.inc();
        method.refused(Code::Unavailable);
        let is_unary_from_go = method.kind == CallKind::Unary && agent.contains("grpc-go");
        tokio::time::sleep(RESET_DELAY).await;
        // The one repetition of a refused stream could meet another standby.
        let is_standby = self.server.consensus.is_standby();
        if is_unary_from_go
            && (is_standby || message_bytes(request.into_body()).await > Some(MAX_REPEATED_BYTES))
        {
            // This is the only error after which etcd's client repeats a write of any size.
            let Ok(response) =
                ResponseFuture::rejected(Status::from(Error::NotForLearner).into_http()).await;
            return Ok(response);
        }
        Err(h2::Reason::REFUSED_STREAM.into())
    }
}

/// The size of a request's first message, from the five bytes that precede it.
async fn message_bytes(mut body: RequestBody) -> Option<u32> {
    let frame = tokio::time::timeout(SIZE_TIMEOUT, body.frame()).await.ok()??.ok()?;
    Some(u32::from_be_bytes(frame.data_ref()?.get(1..5)?.try_into().ok()?))
}
