//! Routes each RPC of the gRPC proxy: to a member, or to the code that keeps its stream open.

use super::forwarder::Forwarder;
use super::namespace::Namespace;
use super::resolver::Resolver;
use super::status::for_client;
use super::watch::{self, Watches};
use super::{Messages, keep_alive, observe, paths};
use axum::extract::{Request, State};
use axum::http::{StatusCode, Version};
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use prost::Message;
use rusd_api as pb;
use rusd_api::etcdserverpb::{
    Member, MemberListRequest, MemberListResponse, WatchRequest, WatchResponse,
};
use rusd_client::NO_LEADER;
use rusd_frontend::grpc::middleware;
use rusd_frontend::grpc::transport::{self, ContentType};
use rusd_frontend::metrics::Metrics;
use rusd_transport::Dialer;
use std::future::{Ready, pending, ready};
use std::sync::Arc;
use std::task::Poll;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::metadata::MetadataMap;
use tonic::server::StreamingService;
use tonic::{Status, Streaming};

/// The requests of watches, keep-alives and observers hold at most a key range.
const MAX_STREAM_REQUEST_BYTES: usize = 4 << 20;

/// State shared by all RPCs.
pub struct Upstream {
    pub(super) cluster: Forwarder,
    pub(super) watches: Arc<Watches>,
    pub(super) dialer: Dialer,
    pub(super) metrics: Arc<Metrics>,
    /// The MemberList entry, if the proxy advertises itself.
    pub(super) advertised: Option<Member>,
    pub(super) resolver: Option<Resolver>,
    pub(super) namespace: Option<Namespace>,
}

/// Forwards one RPC and records its metrics.
pub(super) async fn forward(State(members): State<Arc<Upstream>>, request: Request) -> Response {
    // A web page could send gRPC over HTTP/1. A request without a path would break the channel to
    // the member.
    let has_path = request.uri().path().starts_with('/');
    let kind = if request.version() == Version::HTTP_2 {
        transport::content_type(request.headers())
    } else {
        ContentType::Other
    };
    match kind {
        ContentType::Grpc if has_path => {}
        ContentType::Grpc => {
            return transport::unknown_path(request.uri().path(), |_| false).into_http();
        }
        ContentType::Unsupported => {
            return transport::unsupported_type(request.headers()).map(axum::body::Body::new);
        }
        ContentType::Other => {
            return (StatusCode::NOT_FOUND, "404 page not found\n").into_response();
        }
    }
    let metrics = members.metrics.clone();
    let response = middleware::counted(&metrics, request, |request| {
        Box::pin(async move { Ok(members.call(request).await) })
    });
    let Ok(response) = response.await;
    response.map(axum::body::Body::new)
}

impl Upstream {
    async fn call(self: Arc<Self>, request: http::Request<Body>) -> http::Response<Body> {
        match request.uri().path() {
            paths::WATCH => self.stream(request, Self::watch).await,
            paths::KEEP_ALIVE => {
                self.stream(request, |proxy, metadata, requests| {
                    keep_alive::serve(proxy.cluster.clone(), metadata, requests)
                })
                .await
            }
            paths::OBSERVE => {
                self.stream(request, |proxy, metadata, requests| {
                    observe::serve(proxy.watches.clone(), metadata, requests)
                })
                .await
            }
            paths::MEMBER_LIST if self.advertised.is_some() => self.list(request).await,
            _ => match &self.namespace {
                Some(namespace) => namespace.call(self.cluster.clone(), request).await,
                None => self.cluster.forward(request).await,
            },
        }
    }

    fn watch(
        &self,
        metadata: Arc<MetadataMap>,
        requests: Messages<WatchRequest>,
    ) -> Messages<WatchResponse> {
        let serve = |requests| watch::serve(self.watches.clone(), metadata, requests);
        match &self.namespace {
            Some(namespace) => namespace.watch_stream(requests, serve),
            None => serve(requests),
        }
    }

    fn stream<Q: Message + Default + 'static, A: Message + 'static>(
        self: Arc<Self>,
        request: http::Request<Body>,
        serve: Serve<Q, A>,
    ) -> BoxFuture<'static, http::Response<Body>> {
        let limit = self.cluster.limits.request_bytes.min(MAX_STREAM_REQUEST_BYTES);
        let mut grpc = tonic::server::Grpc::new(pb::Codec::<A, Q>::default())
            .accept_compressed(Gzip)
            .max_decoding_message_size(limit);
        Box::pin(async move { grpc.streaming(StreamMethod { proxy: self, serve }, request).await })
    }

    /// Lists the proxies as the members, as etcd's proxy does, so that clients that sync their
    /// endpoints keep using them.
    async fn list(&self, request: http::Request<Body>) -> http::Response<Body> {
        let mut members = match &self.resolver {
            Some(resolver) => resolver.members().await,
            None => Vec::new(),
        };
        if members.is_empty() {
            members.extend(self.advertised.clone());
        }
        let list = MemberListResponse { members, ..Default::default() };
        let method = tower::service_fn(move |_: tonic::Request<MemberListRequest>| {
            ready(Ok::<_, Status>(tonic::Response::new(list.clone())))
        });
        let mut grpc = tonic::server::Grpc::new(pb::Codec::default()).accept_compressed(Gzip);
        grpc.unary(method, request).await
    }
}

/// Makes the responses of a stream from the metadata for the members, and the requests.
type Serve<Q, A> = fn(&Upstream, Arc<MetadataMap>, Messages<Q>) -> Messages<A>;

/// A stream that outlives any member, so the proxy enforces its need for a leader.
struct StreamMethod<Q, A> {
    proxy: Arc<Upstream>,
    serve: Serve<Q, A>,
}

impl<Q: 'static, A: Send + 'static> StreamingService<Q> for StreamMethod<Q, A> {
    type Response = A;
    type ResponseStream = Messages<A>;
    type Future = Ready<Result<tonic::Response<Messages<A>>, Status>>;

    fn call(&mut self, request: tonic::Request<Streaming<Q>>) -> Self::Future {
        ready(self.open(request).map(tonic::Response::new))
    }
}

impl<Q: 'static, A: Send + 'static> StreamMethod<Q, A> {
    fn open(&self, request: tonic::Request<Streaming<Q>>) -> Result<Messages<A>, Status> {
        let (metadata, _, requests) = request.into_parts();
        let mut headers = metadata.into_headers();
        let needs_leader = headers.get("hasleader").is_some_and(|value| value == "true");
        let balancer = self.proxy.cluster.balancer.clone();
        if needs_leader && balancer.is_leaderless() {
            return Err(Status::unavailable(NO_LEADER));
        }
        // These apply only to the client's own stream.
        for name in ["content-length", "grpc-timeout", "grpc-encoding", "grpc-accept-encoding"] {
            headers.remove(name);
        }
        let metadata = Arc::new(MetadataMap::from_headers(headers));
        let responses = (self.serve)(&self.proxy, metadata, requests.map_err(for_client).boxed());
        let end = async move {
            if needs_leader { balancer.leader_lost().await } else { pending().await }
        };
        let mut responses = responses.take_until(Box::pin(end));
        Ok(Box::pin(stream::poll_fn(move |context| match responses.poll_next_unpin(context) {
            Poll::Ready(None) => Poll::Ready(responses.take_result().map(Err)),
            next => next,
        })))
    }
}
