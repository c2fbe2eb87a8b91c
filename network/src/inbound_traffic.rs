//! Per-peer traffic metrics, server side: counts the bytes of inbound requests and of their
//! responses.

use crate::channel::PeerLinks;
use crate::traffic::{CountedBody, InflowCounter, ResponseFuture};
use crate::{PeerMetrics, caller};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::server::NamedService;
use tower::Service;

/// Middleware around the peer service.
#[derive(Clone)]
pub struct InboundMeter<S> {
    service: S,
    links: Arc<PeerLinks>,
    is_tunnel: bool,
}

impl<S> InboundMeter<S> {
    /// Counts each caller's request and response bytes.
    pub fn new(service: S, links: Arc<PeerLinks>) -> Self {
        Self { service, links, is_tunnel: false }
    }

    /// For the calls inside a tunnel, whose bytes are in the totals already.
    pub fn inside_tunnel(self) -> Self {
        Self { is_tunnel: true, ..self }
    }

    /// The counters of the member that the caller claims to be. Peer admission checks the claim
    /// later.
    fn caller(&self, headers: &HeaderMap) -> Option<Arc<PeerMetrics>> {
        self.links.metrics_of_member(caller::member_id(headers)?)
    }
}

impl<S, B> Service<Request<B>> for InboundMeter<S>
where
    B: http_body::Body<Data = bytes::Bytes, Error: Into<tower::BoxError>> + Send + 'static,
    S: Service<Request<CountedBody>, Response = Response<tonic::body::Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<CountedBody>;
    type Error = Infallible;
    type Future = ResponseFuture<Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let peer = self.caller(request.headers());
        let inflow: Option<InflowCounter> = match request.uri().path().rsplit('/').next() {
            Some("AppendEntries" | "InstallSnapshot") => Some(|peer| &peer.replicated_bytes),
            Some("Forward") => Some(|peer| &peer.forwarded_bytes),
            _ => None,
        };
        let mut request =
            request.map(|body| CountedBody::received(tonic::body::Body::new(body), peer.clone()));
        request.body_mut().inflow = inflow;
        if self.is_tunnel {
            request.body_mut().count = |_, _| ();
        }
        let peer = peer.filter(|_| !self.is_tunnel);
        let response = self.service.call(request);
        Box::pin(async move { Ok(response.await?.map(|body| CountedBody::sent(body, peer))) })
    }
}

impl<S: NamedService> NamedService for InboundMeter<S> {
    const NAME: &'static str = S::NAME;
}
