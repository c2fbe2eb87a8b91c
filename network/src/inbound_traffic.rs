//! Per-peer traffic metrics, server side: counts the bytes of inbound requests and of their
//! responses.

use crate::channel::PeerLinks;
use crate::traffic::{CountedBody, ResponseFuture};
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
}

impl<S> InboundMeter<S> {
    /// Counts each caller's request and response bytes.
    pub fn new(service: S, links: Arc<PeerLinks>) -> Self {
        Self { service, links }
    }

    /// The counters of the member that the caller claims to be. Peer admission checks the claim
    /// later.
    fn caller(&self, headers: &HeaderMap) -> Option<Arc<PeerMetrics>> {
        self.links.metrics_of_member(caller::member_id(headers)?)
    }
}

impl<S> Service<Request<tonic::body::Body>> for InboundMeter<S>
where
    S: Service<Request<CountedBody>, Response = Response<tonic::body::Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<CountedBody>;
    type Error = Infallible;
    type Future = ResponseFuture<Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let peer = self.caller(request.headers());
        let received =
            |body| CountedBody { body, peer: peer.clone(), count: PeerMetrics::received };
        let response = self.service.call(request.map(received));
        Box::pin(async move {
            Ok(response.await?.map(|body| CountedBody { body, peer, count: PeerMetrics::sent }))
        })
    }
}

impl<S: NamedService> NamedService for InboundMeter<S> {
    const NAME: &'static str = S::NAME;
}
