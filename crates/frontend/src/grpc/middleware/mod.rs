//! Middleware for every request: metrics, the deadline, the learner and require-leader checks, then
//! dispatch to a service.
//!
//! ```text
//! connection -> Middleware -> prechecks -> direct call or tonic -> response future -> body
//!                 |  ^
//!                 |  '- the JSON gateway, an HTTP route that calls back in-process
//!                 '---> HTTP routes: everything that is not gRPC
//! ```
//!
//! `in_flight.rs` sits between the pre-checks and the services while concurrency limits are set.
//!
//! An RPC costs one method table lookup, two counters, and a metered body in each direction. It
//! allocates no strings.

mod body;
mod collect;
pub(crate) mod detour;
mod expiry;
mod future;
mod in_flight;
mod messages;
mod prechecks;
pub(crate) mod redirect;
mod services;
mod slow_log;
mod traced;

use self::body::MeteredRequest;
pub(crate) use self::body::SLICE_BYTES;
pub use self::body::{RequestBody, ResponseBody};
use self::collect::Collector;
use self::expiry::Expiry;
pub(crate) use self::future::ResponseFuture;
use self::prechecks::Prechecks;
pub use self::services::CallFuture;
use self::services::Services;
use self::slow_log::RequestTimer;
use self::traced::RpcSpan;
use super::direct::DirectMethod;
use super::transport::{self, ContentType};
use super::{Api, find_header};
use crate::metrics::Metrics;
use crate::small_calls::leave_connection;
use axum::Router;
use http::request::Parts;
use http::{Extensions, HeaderValue, Request, Response, Version};
use rusd_logging::spans::Spans;
use rusd_server::Server;
use rusd_server::access::{CertificateName, header_token};
use rusd_server::audit::AuditedCall;
use rusd_transport::RemotePeer;
use rusd_watch::client_stats::{ClientConn, ClientCounter};
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use tower::Service;

/// Reflection RPCs are served but not counted, because etcd has no metrics for them.
const REFLECTION: &str = "/grpc.reflection.";

/// Records metrics for an RPC that is served elsewhere, from its request to the end of its
/// response, and ends it at its deadline.
pub fn counted(
    metrics: &Arc<Metrics>,
    request: Request<axum::body::Body>,
    call: impl FnOnce(Request<tonic::body::Body>) -> CallFuture,
) -> impl Future<Output = Result<Response<ResponseBody>, Infallible>> + Send {
    let method = metrics.method(request.uri().path()).cloned();
    let expiry = match Expiry::of(request.headers(), method.as_deref()) {
        Ok(expiry) => expiry,
        Err(response) => return ResponseFuture::Rejected(Some(response)),
    };
    if let Some(method) = &method {
        method.started.inc();
    }
    let request = request.map(|body| {
        let body = MeteredRequest::new(body, metrics.clone(), method.clone(), None);
        tonic::body::Body::new(body.until(expiry.as_ref()))
    });
    ResponseFuture::from_service(call(request), method, None, None, metrics.clone(), expiry)
}

/// The middleware in front of the services. Each connection has a clone, which is cheap because all
/// parts are shared.
#[derive(Clone)]
pub struct Middleware {
    server: Arc<Server>,
    metrics: Arc<Metrics>,
    prechecks: Arc<Prechecks>,
    services: Services,
    /// The services for clients of etcd 3.8 and later.
    services_v3_8: Services,
    web: Router,
    /// The client of this clone's connection, for statistics; `None` if it has no connection yet.
    caller: Option<Arc<ClientConn>>,
    /// The user named by the client certificate.
    name: Option<CertificateName>,
    /// The connection's remote end, for the audit log.
    remote: Option<RemotePeer>,
    spans: Option<Arc<Spans>>,
    /// The connection's local address, for spans.
    local: Option<SocketAddr>,
    /// Connection details passed to HTTP handlers.
    conn_extensions: Extensions,
}

impl Middleware {
    /// Creates the middleware with all services and no HTTP routes. Must be called within the
    /// runtime, because `Prechecks` spawns a task.
    pub fn new(api: Api) -> Self {
        let (server, metrics, spans) = (api.server.clone(), api.metrics.clone(), api.spans.clone());
        let prechecks = Prechecks::new(server.clone(), metrics.clone());
        let services_v3_8 = Services::new(Api { is_v3_8_client: true, ..api.clone() });
        let (services, conn_extensions) = (Services::new(api), Extensions::new());
        Self {
            server,
            metrics,
            prechecks,
            services,
            services_v3_8,
            web: Router::new(),
            caller: None,
            name: None,
            remote: None,
            spans,
            local: None,
            conn_extensions,
        }
    }

    /// Adds the routes for everything that is not gRPC.
    pub fn with_http_routes(self, web: Router) -> Self {
        Self { web, ..self }
    }

    /// Returns a clone for a connection from `remote` to `local`. Plain HTTP requests carry
    /// `conn_extensions`.
    pub fn for_connection(
        &self,
        remote: &RemotePeer,
        local: Option<SocketAddr>,
        mut conn_extensions: Extensions,
    ) -> Self {
        // A CA file alone also requests client certificates, but does not map them to users. A
        // certificate without a common name is authenticated but has no permissions: probes use
        // such certificates, and etcd serves them.
        let named = remote
            .certificate
            .as_ref()
            .filter(|_| self.server.config.security.clients.settings.client_cert_auth);
        let name = named.map(|named| CertificateName(named.common_name[..].into()));
        let address: Arc<str> = remote.address.to_string().into();
        let user = name.as_ref().map_or("", |CertificateName(name)| &name[..]);
        let caller = self.metrics.callers.connected(remote.address, address, user);
        conn_extensions.insert(caller.clone());
        let remote = Some(remote.clone());
        Self { caller: Some(caller), name, remote, local, conn_extensions, ..self.clone() }
    }

    /// Returns a clone for RPCs that the gateway makes on a client's behalf. As in etcd, the
    /// certificate's name does not authenticate them.
    pub fn for_gateway(&self, remote: &RemotePeer, caller: Option<Arc<ClientConn>>) -> Self {
        let middleware = match caller {
            Some(caller) => Self { caller: Some(caller), ..self.clone() },
            None => self.for_connection(&remote.address.into(), None, Extensions::new()),
        };
        Self { remote: Some(remote.clone()), ..middleware }
    }

    /// Returns the maximum request size.
    pub fn request_bytes_max(&self) -> usize {
        services::decode_bytes_max(&self.server.config)
    }

    /// Returns the maximum number of concurrent RPCs per connection (`--max-concurrent-streams`).
    pub fn max_concurrent_streams(&self) -> u32 {
        self.server.config.max_concurrent_streams
    }

    /// Handles a gRPC or plain HTTP request. gRPC over HTTP/1 is not served: a web page could send
    /// it and bypass the host checks.
    pub fn answer(&self, mut request: Request<RequestBody>) -> ResponseFuture {
        let kind = if request.version() == Version::HTTP_2 {
            transport::content_type(request.headers())
        } else {
            ContentType::Other
        };
        match kind {
            ContentType::Grpc => {}
            ContentType::Unsupported => {
                return ResponseFuture::rejected(transport::unsupported_type(request.headers()));
            }
            ContentType::Other => {
                request.extensions_mut().extend(self.conn_extensions.clone());
                return ResponseFuture::Web(Box::pin(
                    self.web.clone().call(request.map(axum::body::Body::new)),
                ));
            }
        }
        transport::mirror_compression(request.headers_mut());
        if let Some(name) = &self.name {
            request.extensions_mut().insert(name.clone());
        }
        let path = request.uri().path();
        let method = self.metrics.method(path).cloned();
        let expiry = match Expiry::of(request.headers(), method.as_deref()) {
            Ok(expiry) => expiry,
            Err(response) => return ResponseFuture::Rejected(Some(response)),
        };
        let Some(method) = method else {
            if path.starts_with(REFLECTION) {
                let request =
                    request.map(|body| MeteredRequest::new(body, self.metrics.clone(), None, None));
                return ResponseFuture::from_service(
                    self.services.call(request.map(Collector::new)),
                    None,
                    None,
                    None,
                    self.metrics.clone(),
                    expiry,
                );
            }
            let status = transport::unknown_path(path, |service| self.metrics.has_service(service));
            return ResponseFuture::rejected(status.into_http());
        };
        method.started.inc();
        let traced =
            self.spans.as_ref().and_then(|spans| RpcSpan::begin(spans, &mut request, self.local));
        let version = find_header(request.headers(), "client-api-version")
            .map(HeaderValue::as_bytes)
            .unwrap_or_default();
        let services = if is_v3_8_or_later(version) { &self.services_v3_8 } else { &self.services };
        let leader_lost = match self.prechecks.admit(&request, &method, version) {
            Ok(leader_lost) => leader_lost,
            Err(status) => {
                method.refused(status.code());
                if let Some(traced) = traced {
                    traced.end(&status);
                }
                return ResponseFuture::rejected(status.into_http());
            }
        };
        let audit = services.api().access.audit().zip(self.remote.as_ref());
        let audit = audit.map(|(log, remote)| {
            let call = log.begin(method.path.rsplit('.').next().unwrap_or_default(), remote);
            request.extensions_mut().insert(call.clone());
            call
        });
        let caller = self.caller_of(&request);
        if method.needs_caller
            && let Some(caller) = &caller
        {
            request.extensions_mut().insert(caller.clone());
        }
        if let Some(caller) = &caller {
            caller.client().add(ClientCounter::Calls, 1);
        }
        let writer = caller.as_ref().filter(|_| method.writes).cloned();
        if let Some(writer) = &writer {
            writer.client().add(ClientCounter::Writes, 1);
        }
        let timed = RequestTimer::new(
            &method,
            self.server.config.warning_unary_request_duration,
            caller.as_ref(),
        );
        let captured = timed.as_ref().map(RequestTimer::captured);
        let request = request.map(|body| {
            MeteredRequest::new(body, self.metrics.clone(), Some(method.clone()), captured)
                .written_by(writer)
                .until(expiry.as_ref())
        });
        let (call, is_small) = match in_flight::is_limited(&self.server.limits, &method.path) {
            true => (in_flight::call(services.clone(), request, caller.clone()), false),
            false => dispatch(services, request),
        };
        let call = if let Some(audit) = audit { audited(call, audit) } else { call };
        let call = if let Some(traced) = traced { traced.instrument(call) } else { call };
        ResponseFuture::from_service(
            call,
            Some(method),
            leader_lost,
            timed,
            self.metrics.clone(),
            expiry,
        )
        .for_client(caller, is_small)
    }

    /// Returns the client to which an RPC is attributed.
    fn caller_of(&self, request: &Request<RequestBody>) -> Option<Arc<ClientConn>> {
        let caller = self.caller.as_ref()?;
        Some(
            match self
                .server
                .state
                .is_auth_enabled()
                .then(|| header_token(request.headers()))
                .flatten()
            {
                Some(token) => {
                    caller.with_token(token, || self.services.api().access.name_of(token))
                }
                None => caller.clone(),
            },
        )
    }
}

/// Calls a handler directly if possible, and otherwise through tonic. Also returns whether the call
/// may begin in its connection's task.
fn dispatch(
    services: &Services,
    request: Request<MeteredRequest<RequestBody>>,
) -> (CallFuture, bool) {
    let (mut head, body) = request.into_parts();
    let Some(method) = DirectMethod::of(&head).filter(|_| body.is_from_connection()) else {
        return (services.call(Request::from_parts(head, Collector::new(body))), false);
    };
    let mut body = Collector::new(body);
    let try_direct =
        move |api: &Arc<Api>, head: &mut Parts, body: &mut Collector<_>, cx: &mut Context<'_>| {
            let Some(whole) = ready!(body.poll_whole(cx)) else { return Poll::Ready(None) };
            let call = method.call(api, head, whole.clone());
            if call.is_none() {
                body.put_back(whole);
            }
            Poll::Ready(call)
        };
    // Most requests have arrived whole, and need no future for the waiting.
    match try_direct(services.api(), &mut head, &mut body, &mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(Some(call)) => return (call, true),
        Poll::Ready(None) => return (services.call(Request::from_parts(head, body)), false),
        Poll::Pending => {}
    }
    let services = services.clone();
    let call = async move {
        if let Some(call) = poll_fn(|cx| try_direct(services.api(), &mut head, &mut body, cx)).await
        {
            return call.await;
        }
        leave_connection().await;
        services.call(Request::from_parts(head, body)).await
    };
    (Box::pin(call), true)
}

/// Completes an RPC's audit record when its response begins.
fn audited(call: CallFuture, audit: Arc<AuditedCall>) -> CallFuture {
    Box::pin(async move {
        let response = call.await?;
        audit.finish(response.extensions().get());
        Ok(response)
    })
}

/// Whether a client announces the API of etcd 3.8 or later. Clients before 3.5 send no version.
fn is_v3_8_or_later(version: &[u8]) -> bool {
    let mut numbers = version
        .split(|byte| *byte == b'.')
        .map(|part| std::str::from_utf8(part).ok()?.parse::<u32>().ok());
    (numbers.next().flatten(), numbers.next().flatten()) >= (Some(3), Some(8))
}

#[cfg(test)]
mod tests {
    use super::is_v3_8_or_later;

    #[test]
    fn client_api_version_3_8_is_detected() {
        for (version, expected) in [
            ("3.8", true),
            ("3.10", true),
            ("4.0", true),
            ("3.7", false),
            ("3.5", false),
            ("", false),
            ("x", false),
        ] {
            assert_eq!(is_v3_8_or_later(version.as_bytes()), expected, "{version}");
        }
    }
}
