//! The accept loop: serves gRPC and HTTP/1.1 on one port, detected from the first bytes, with or
//! without TLS.
//!
//! A graceful shutdown stops accepting, sends GOAWAY on every connection, and closes the remaining
//! ones after the grace period.

use super::conn_limit;
pub use super::conn_limit::{ConnKind, clients, reserve_for_segments};
use super::conn_monitor::{ConnObserver, HEADER_TIMEOUT, MonitoredConn};
use super::h2_compat::H2Compat;
pub use super::pings::PingPolicy;
use super::pings::{Continuation, PingEnforcer};
use crate::grpc::middleware::detour::Detours;
use crate::grpc::middleware::{Middleware, RequestBody, ResponseBody, redirect};
use crate::small_calls::SmallCalls;
use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use futures::future::{BoxFuture, Either};
use futures::{FutureExt, TryFutureExt};
use http::{Extensions, Request, Response, StatusCode, Version, header};
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rusd_config::KeepAlive;
use rusd_network::tunnel::{self, InboundConnection};
use rusd_transport::limits::{
    CONNECTION_WINDOW_BYTES, MAX_CONCURRENT_STREAMS, MAX_ERROR_RESETS, MAX_HEADER_BYTES,
    MAX_HEADER_FIELDS, MAX_PEER_FRAME_BYTES, MAX_PENDING_RESET_STREAMS, PEER_STREAM_WINDOW_BYTES,
    STREAM_WINDOW_BYTES,
};
use rusd_transport::{
    AcceptedConnection, Cork, Listener, PlainAnswer, RejectedConnection, RemotePeer,
};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

/// The peer calls that are frequent, and take no time of their own.
const SMALL_PEER_CALLS: [&str; 3] = [
    "/rusd.peer.RaftInternal/ConfirmLeader",
    "/rusd.peer.RaftInternal/Heartbeat",
    "/rusd.peer.RaftInternal/ReadIndex",
];

/// Settings for serving a port.
#[derive(Clone, Debug)]
pub struct ServeOptions {
    /// The endpoint's name in the log: `client` or `peer`.
    pub endpoint: &'static str,
    /// The class of its connections, for the connection limit.
    pub conn_kind: ConnKind,
    /// Starts the shutdown when cancelled.
    pub shutdown: CancellationToken,
    /// How long open RPCs may continue after the shutdown starts.
    pub grace: Duration,
    /// Keepalive ping interval and timeout for silent clients.
    pub keep_alive: KeepAlive,
    /// The keepalive enforcement policy.
    pub pings: PingPolicy,
}

/// Connection details for HTTP handlers.
#[derive(Clone)]
pub struct ConnInfo {
    /// The remote end.
    pub remote: RemotePeer,
    /// The local address; `None` for a Unix socket.
    pub local: Option<SocketAddr>,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// Cancelled when an HTTP/1 client disconnects, although its request may still be served.
    /// HTTP/2 requests are simply dropped then.
    pub disconnected: CancellationToken,
    continuation: Continuation,
    /// Ends the connection gracefully when it is cancelled.
    closing: CancellationToken,
    small_calls: SmallCalls,
}

impl ConnInfo {
    /// Sets the work that runs in the connection's task after the last response: an upgraded
    /// protocol.
    pub fn continue_with(&self, continuation: impl Future<Output = ()> + Send + 'static) {
        *self.continuation.lock() = Some(Box::pin(continuation));
    }

    /// Returns the extensions that make this available to HTTP handlers.
    fn extensions(&self) -> Extensions {
        let mut extensions = Extensions::new();
        extensions.insert(self.clone());
        extensions
    }
}

/// Serves clients until the shutdown.
pub fn serve(
    port: Listener,
    middleware: Middleware,
    options: ServeOptions,
) -> BoxFuture<'static, ()> {
    let streams = middleware.max_concurrent_streams();
    let member = middleware.clone();
    let service = move |conn: &ConnInfo| {
        let middleware = middleware.for_connection(&conn.remote, conn.local, conn.extensions());
        let closing = conn.closing.clone();
        let detours = Detours::new(middleware, closing.clone());
        let small_calls = conn.small_calls.clone();
        hyper::service::service_fn(move |request: Request<Incoming>| {
            if let Some(refusal) = refuse_long_head(&request) {
                let refusal = Ok(refusal.map(ResponseBody::Web));
                return Either::Right(std::future::ready(refusal).boxed());
            }
            let mut request = request.map(RequestBody::Connection);
            detours.meet(&mut request);
            let (detours, uri) = (detours.clone(), request.uri().clone());
            let middleware = detours.middleware();
            if middleware.turns_away(&request) {
                closing.cancel();
                let refused = middleware.clone().turn_away(request);
                return Either::Right(refused.and_then(move |it| detours.apply(&uri, it)).boxed());
            }
            let response = middleware.answer(request);
            if response.is_small() {
                small_calls.mark_small();
            }
            Either::Left(response.then(move |Ok(response)| detours.apply(&uri, response)))
        })
    };
    let asked = member.clone();
    let answer: Arc<PlainAnswer> = Arc::new(move |request| asked.answer_gateway(request));
    let delay = move || member.is_out_of_service().then_some(redirect::CONNECTION_DELAY);
    Box::pin(serve_with(port, service, delay, answer, streams, options))
}

/// Serves clients without gRPC, with the default limit on concurrent streams.
pub async fn serve_http(port: Listener, router: Router, options: ServeOptions) {
    serve_http_with_stream_limit(port, router, MAX_CONCURRENT_STREAMS, options).await;
}

/// Serves clients without gRPC, with a limit on concurrent streams per connection.
pub async fn serve_http_with_stream_limit(
    port: Listener,
    router: Router,
    streams: u32,
    options: ServeOptions,
) {
    let annotate: Annotate = |conn, request| {
        request.extensions_mut().insert(conn.clone());
    };
    serve_annotated(port, router, annotate, streams, options).await;
}

/// Serves the peer port.
pub async fn serve_peers(port: Listener, router: Router, options: ServeOptions) {
    let annotate: Annotate = |conn, request| {
        if request.uri().path() == tunnel::PATH {
            let inbound = InboundConnection { remote: conn.remote.clone(), is_tls: conn.is_tls };
            request.extensions_mut().insert(inbound);
        } else if SMALL_PEER_CALLS.contains(&request.uri().path()) {
            conn.small_calls.mark_small();
        }
    };
    serve_annotated(port, router, annotate, MAX_CONCURRENT_STREAMS, options).await;
}

/// Serves a plain HTTP router.
pub async fn serve_router(port: Listener, router: Router, options: ServeOptions) {
    serve_with_stream_limit(port, router, MAX_CONCURRENT_STREAMS, options).await;
}

/// Serves a router with a limit on concurrent streams per connection.
pub async fn serve_with_stream_limit(
    port: Listener,
    router: Router,
    streams: u32,
    options: ServeOptions,
) {
    serve_annotated(port, router, |_, _| (), streams, options).await;
}

/// Refuses an HTTP/1 request whose path and headers exceed the limit. hyper checks that only while
/// they are incomplete, so it accepts up to twice as much, depending on how the bytes arrive.
fn refuse_long_head<B>(request: &Request<B>) -> Option<Response<Body>> {
    if request.version() == Version::HTTP_2 {
        return None;
    }
    let path = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    (path + fields.sum::<usize>() > MAX_HEADER_BYTES as usize).then(|| {
        let close = [(header::CONNECTION, "close")];
        (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, close).into_response()
    })
}

/// Adds to a request what its handler must know about the connection.
type Annotate = fn(&ConnInfo, &mut Request<Incoming>);

/// All routers share this one type of service, because hyper is compiled again for each type.
fn serve_annotated(
    port: Listener,
    router: Router,
    annotate: Annotate,
    streams: u32,
    options: ServeOptions,
) -> BoxFuture<'static, ()> {
    let service = move |conn: &ConnInfo| {
        let (router, conn) = (router.clone(), conn.clone());
        hyper::service::service_fn(move |mut request: Request<Incoming>| {
            if let Some(refusal) = refuse_long_head(&request) {
                return Either::Right(std::future::ready(Ok(refusal)));
            }
            annotate(&conn, &mut request);
            Either::Left(router.clone().oneshot(request.map(Body::new)))
        })
    };
    Box::pin(serve_with(port, service, || None, Arc::new(|_| None), streams, options))
}

/// Serves a port until the shutdown. `service` makes the service for one connection, which first
/// waits for as long as `delay` says. `answer` responds to plaintext on a TLS port.
async fn serve_with<S, B>(
    port: Listener,
    service: impl Fn(&ConnInfo) -> S + Clone + Send + 'static,
    delay: impl Fn() -> Option<Duration>,
    answer: Arc<PlainAnswer>,
    streams: u32,
    options: ServeOptions,
) where
    S: hyper::service::Service<Request<Incoming>, Response = Response<B>> + Send + 'static,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let options = Arc::new(options);
    let port = if options.conn_kind == ConnKind::Client { port.for_clients() } else { port };
    let (connections, end) = (TaskTracker::new(), CancellationToken::new());
    loop {
        let accept = async {
            let permit = conn_limit::acquire(options.conn_kind).await;
            (permit, port.accept().await)
        };
        let (permit, arrival) = tokio::select! {
            () = options.shutdown.cancelled() => break,
            accepted = accept => accepted,
        };
        let (service, options) = (service.clone(), options.clone());
        let (delay, arrival) = (delay(), arrival.answering(answer.clone()));
        let small_calls = SmallCalls::default();
        let calls = small_calls.clone();
        let connection = async move {
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            serve_one(arrival, service, streams, &options, calls).await;
            drop(permit);
        };
        // Box the future, because wrapping it would double its size, and there are thousands of
        // mostly idle connections.
        let connection = end.clone().run_until_cancelled_owned(Box::pin(connection));
        connections.spawn(async move { small_calls.run(connection).await });
    }
    drop(port);
    connections.close();
    if tokio::time::timeout(options.grace, connections.wait()).await.is_err() {
        end.cancel();
        connections.wait().await;
    }
}

fn builder(options: &ServeOptions, streams: u32, executor: SmallCalls) -> Builder<SmallCalls> {
    let mut builder = Builder::new(executor);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        // Capitalize header names as Go does, for scripts that match `Content-Type`.
        .title_case_headers(true)
        // A client that half-closes, as `nc` does, still gets its response.
        // `ConnInfo::disconnected` detects one that is gone.
        .half_close(true)
        .max_headers(MAX_HEADER_FIELDS)
        .max_buf_size(MAX_HEADER_BYTES as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(streams)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_pending_accept_reset_streams(MAX_PENDING_RESET_STREAMS)
        .max_local_error_reset_streams(MAX_ERROR_RESETS)
        .keep_alive_interval(options.keep_alive.interval)
        .keep_alive_timeout(options.keep_alive.timeout);
    if options.conn_kind == ConnKind::Other {
        builder
            .http2()
            .max_frame_size(MAX_PEER_FRAME_BYTES)
            .initial_stream_window_size(PEER_STREAM_WINDOW_BYTES);
    }
    builder
}

async fn serve_one<S, B>(
    arrival: AcceptedConnection,
    service: impl Fn(&ConnInfo) -> S,
    streams: u32,
    options: &ServeOptions,
    small_calls: SmallCalls,
) where
    S: hyper::service::Service<Request<Incoming>, Response = Response<B>> + Send + 'static,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let ServeOptions { endpoint, pings, shutdown, .. } = options;
    let stream = match shutdown.run_until_cancelled(Box::pin(arrival.open())).await {
        Some(Ok(stream)) => stream,
        Some(Err(refused)) => return log_rejected(&refused, endpoint),
        None => return,
    };
    let (remote, local) = (stream.remote().clone(), stream.local_address());
    let conn = ConnInfo {
        remote,
        local,
        is_tls: stream.is_tls(),
        disconnected: CancellationToken::new(),
        continuation: Arc::default(),
        closing: shutdown.child_token(),
        small_calls: small_calls.clone(),
    };
    let builder = builder(options, streams, small_calls);
    let (service, pings) = (service(&conn), pings.tracker(conn.is_tls));
    let (io, client) = MonitoredConn::new(PingEnforcer::new(
        H2Compat::new(Cork::new(stream)),
        pings,
        conn.continuation.clone(),
    ));
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(io), service));
    let detection_timeout = async {
        // This needs no waker, because it is polled after the connection.
        let detected =
            poll_fn(|_| if client.is_protocol_known() { Poll::Ready(()) } else { Poll::Pending });
        if tokio::time::timeout(HEADER_TIMEOUT, detected).await.is_ok() {
            std::future::pending().await
        }
    };
    let ended = tokio::select! {
        biased;
        ended = drive(connection.as_mut(), &client, &conn.disconnected) => ended,
        () = detection_timeout => return,
        () = conn.closing.cancelled() => {
            connection.as_mut().graceful_shutdown();
            drive(connection.as_mut(), &client, &conn.disconnected).await
        }
    };
    let continuation = conn.continuation.lock().take();
    match (ended, continuation) {
        (_, Some(continuation)) => continuation.await,
        (Err(error), None) => tracing::debug!(%error, "connection failed"),
        (Ok(()), None) => {}
    }
}

/// Drives a connection to completion, and signals when its client disconnects.
async fn drive<C: Future, I: AsyncRead + Unpin>(
    mut connection: Pin<&mut C>,
    client: &ConnObserver<I>,
    disconnected: &CancellationToken,
) -> C::Output {
    poll_fn(|cx| {
        let ended = connection.as_mut().poll(cx);
        if ended.is_pending() && client.poll_closed(cx).is_ready() {
            disconnected.cancel();
        }
        ended
    })
    .await
}

/// Logs a rejected connection with etcd's message, which its tests and many alerts match on, and
/// adds the certificate and the reason.
pub(super) fn log_rejected(refused: &RejectedConnection, endpoint: &str) {
    let RejectedConnection { remote, server_name, error, explanation: why, hung_up } = refused;
    let (address, why) = (remote.address, Some(why.as_str()).filter(|why| !why.is_empty()));
    if *hung_up {
        return tracing::debug!(remote_addr = %address, server_name, error, "rejected connection on {endpoint} endpoint");
    }
    // The log is rate-limited per source line, and a macro counts as its call site. With one line
    // per endpoint, noise on the client port cannot hide a rejected peer certificate.
    macro_rules! warn_of {
        ($certificate:ident, $message:literal) => {
            tracing::warn!(
                remote_addr = %address,
                server_name,
                ip_addresses = ?$certificate.addresses,
                dns_names = ?$certificate.hosts,
                subject = $certificate.subject(),
                issuer = $certificate.issuer(),
                ends = $certificate.not_after(),
                error,
                why,
                $message
            )
        };
    }
    match (&remote.certificate, endpoint) {
        (Some(certificate), "peer") => {
            warn_of!(certificate, "rejected connection on peer endpoint")
        }
        (Some(certificate), _) => warn_of!(certificate, "rejected connection on client endpoint"),
        (None, "peer") => {
            tracing::warn!(remote_addr = %address, server_name, error, why, "rejected connection on peer endpoint")
        }
        (None, _) => {
            tracing::warn!(remote_addr = %address, server_name, error, why, "rejected connection on client endpoint")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_transport::Port;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn a_shutdown_ends_idle_connections_and_frees_the_port() {
        let port = Port::bind(&url::Url::parse("http://127.0.0.1:0").expect("a URL"), false)
            .expect("a free port");
        let (address, shutdown) = (port.to_string(), CancellationToken::new());
        let router = Router::new().route("/", axum::routing::get(|| async { "hello" }));
        let (conn_kind, grace, keep_alive) =
            (ConnKind::Other, Duration::from_millis(200), KeepAlive::default());
        let options = ServeOptions {
            endpoint: "client",
            conn_kind,
            shutdown: shutdown.clone(),
            grace,
            keep_alive,
            pings: PingPolicy::Never,
        };
        let server = tokio::spawn(serve_router(port.listen().expect("a runtime"), router, options));

        let mut idle = TcpStream::connect(&address).await.expect("it accepts");
        let mut active = TcpStream::connect(&address).await.expect("it accepts");
        active
            .write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
            .await
            .expect("it reads");
        let mut text = String::new();
        active.read_to_string(&mut text).await.expect("a response");
        assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("hello"), "{text}");

        shutdown.cancel();
        server.await.expect("it ends");
        // Nothing was sent, so the only thing to read is EOF.
        assert_eq!(idle.read(&mut [0; 8]).await.unwrap_or(0), 0);
        TcpListener::bind(&address).await.expect("the port is free again");
    }

    #[test]
    fn the_limit_of_an_http1_head_is_exact() {
        for (excess, is_refused) in [(0, false), (1, true)] {
            let value = "x".repeat(MAX_HEADER_BYTES as usize - "/a".len() - "b".len() + excess);
            let request = Request::get("/a").header("b", value).body(()).expect("a request");
            assert_eq!(refuse_long_head(&request).is_some(), is_refused);
        }
    }
}
