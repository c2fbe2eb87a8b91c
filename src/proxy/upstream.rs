//! The gRPC proxy's upstream: forwards each RPC to a member and streams the response back.

use super::balancer::{Balancer, upstream_error};
use super::namespace::Namespace;
use crate::grpc::middleware;
use crate::grpc::transport::{self, ContentType};
use crate::metrics::Metrics;
use crate::pb;
use crate::pb::etcdserverpb::{Member, MemberListRequest, MemberListResponse};
use axum::extract::{Request, State};
use axum::http::{StatusCode, Version};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use rusd_transport::Dialer;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt;

const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";

/// State shared by all RPCs.
pub struct Upstream {
    pub(super) balancer: Balancer,
    pub(super) dialer: Dialer,
    pub(super) metrics: Arc<Metrics>,
    /// The MemberList entry, if the proxy advertises itself.
    pub(super) advertised: Option<Member>,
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
    /// Forwards one RPC, unchanged where possible, and then without buffering.
    async fn call(&self, mut request: http::Request<Body>) -> http::Response<Body> {
        if let Some(proxy) =
            self.advertised.as_ref().filter(|_| request.uri().path() == MEMBER_LIST)
        {
            return list(proxy.clone(), request).await;
        }
        let channel = self.balancer.next();
        if let Some(namespace) = &self.namespace {
            request = match namespace.call(channel.clone(), request).await {
                Ok(response) => return response,
                Err(request) => request,
            };
        }
        match channel.oneshot(request).await {
            Ok(mut response) => {
                // A trailers-only response has its status in the headers. Expose it for the
                // metrics.
                let error_status = Status::from_header_map(response.headers());
                error_status.map(|status| response.extensions_mut().insert(status));
                response.map(|body| Body::new(ForwardedBody(Some(body))))
            }
            Err(error) => upstream_error(Status::from_error(error.into())).into_http(),
        }
    }
}

/// Lists the proxy as the only member, as etcd's proxy does, so that clients that sync their
/// endpoints keep using it.
async fn list(proxy: Member, request: http::Request<Body>) -> http::Response<Body> {
    let response = tower::service_fn(move |_: tonic::Request<MemberListRequest>| {
        let members = vec![proxy.clone()];
        std::future::ready(Ok::<_, Status>(tonic::Response::new(MemberListResponse {
            members,
            ..Default::default()
        })))
    });
    tonic::server::Grpc::new(pb::Codec::default()).unary(response, request).await
}

/// A response body that ends with an error status if the member disconnects.
struct ForwardedBody(Option<Body>);

impl http_body::Body for ForwardedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(body) = &mut self.0 else { return Poll::Ready(None) };
        Poll::Ready(match ready!(Pin::new(body).poll_frame(context)) {
            Some(Err(error)) => {
                self.0 = None;
                let mut trailers = http::HeaderMap::new();
                // This cannot fail, because the message is percent-encoded.
                upstream_error(error)
                    .add_header(&mut trailers)
                    .ok()
                    .map(|()| Ok(Frame::trailers(trailers)))
            }
            frame => frame.and_then(Result::ok).map(Ok),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(SizeHint::default, http_body::Body::size_hint)
    }
}
