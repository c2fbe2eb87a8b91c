//! Per-peer traffic metrics, server side: counts the bytes of inbound requests and of their
//! responses.

use crate::channel::Links;
use crate::traffic::{Answer, Counted};
use crate::{PeerMetrics, caller};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::server::NamedService;
use tower::Service;

/// Middleware around the peer service.
#[derive(Clone)]
pub struct Inward<S> {
    service: S,
    links: Arc<Links>,
}

impl<S> Inward<S> {
    /// Counts each caller's request and response bytes.
    pub fn new(service: S, links: Arc<Links>) -> Self {
        Self { service, links }
    }

    /// The counters of the member that the caller claims to be. Peer admission checks the claim
    /// later.
    fn caller(&self, headers: &HeaderMap) -> Option<Arc<PeerMetrics>> {
        self.links.metrics_of_member(caller::member_id(headers)?)
    }
}

impl<S> Service<Request<tonic::body::Body>> for Inward<S>
where
    S: Service<Request<Counted>, Response = Response<tonic::body::Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Counted>;
    type Error = Infallible;
    type Future = Answer<Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        let peer = self.caller(request.headers());
        let received = |body| Counted { body, peer: peer.clone(), count: PeerMetrics::received };
        let answer = self.service.call(request.map(received));
        Box::pin(async move { Ok(answer.await?.map(|body| Counted { body, peer, count: PeerMetrics::sent })) })
    }
}

impl<S: NamedService> NamedService for Inward<S> {
    const NAME: &'static str = S::NAME;
}
