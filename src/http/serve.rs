//! The accept loop: serves gRPC and HTTP/1.1 on one port, detected from the first bytes, with or
//! without TLS.
//!
//! A graceful shutdown stops accepting, sends GOAWAY on every connection, and closes the remaining
//! ones after the grace period.

use super::beginning::{Beginning, HEADER_TIMEOUT, Observer};
use super::crowd;
pub use super::crowd::{Guest, clients};
use super::legible::Legible;
pub use super::pings::Counted;
use super::pings::{Patient, Sequel};
use crate::config::KeepAlive;
use crate::grpc::front::{Front, Sent};
use axum::Router;
use axum::body::Body;
use http::{Extensions, Request, Response};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use rusd_transport::limits::{
    CALLS_MAX, CONNECTION_WINDOW_BYTES, ERRORS_MAX, GIVEN_UP_MAX, HEADER_BYTES_MAX, HEADER_FIELDS_MAX, PEER_FRAME_BYTES_MAX,
    STREAM_WINDOW_BYTES,
};
use rusd_transport::{Arrival, Cork, Listening, Refused, Remote};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

/// Settings for serving a port.
#[derive(Clone, Debug)]
pub struct Terms {
    /// The endpoint's name in the log: `client` or `peer`.
    pub endpoint: &'static str,
    /// The class of its connections, for the connection limit.
    pub guest: Guest,
    /// Starts the shutdown when cancelled.
    pub shutdown: CancellationToken,
    /// How long open RPCs may continue after the shutdown starts.
    pub grace: Duration,
    /// Keepalive ping interval and timeout for silent clients.
    pub keep_alive: KeepAlive,
    /// The keepalive enforcement policy.
    pub pings: Counted,
}

/// Connection details for HTTP handlers.
#[derive(Clone)]
pub struct Visit {
    /// The remote end.
    pub remote: Remote,
    /// The local address; `None` for a Unix socket.
    pub local: Option<SocketAddr>,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// Cancelled when an HTTP/1 client disconnects, although its request may still be served.
    /// HTTP/2 requests are simply dropped then.
    pub left: CancellationToken,
    sequel: Sequel,
}

impl Visit {
    /// Sets the work that runs in the connection's task after the last response: an upgraded
    /// protocol.
    pub fn go_on_with(&self, sequel: impl Future<Output = ()> + Send + 'static) {
        *self.sequel.lock() = Some(Box::pin(sequel));
    }

    /// Returns the extensions that make this available to HTTP handlers.
    fn introduction(&self) -> Extensions {
        let mut introduction = Extensions::new();
        introduction.insert(self.clone());
        introduction
    }
}

/// Serves clients until the shutdown.
pub async fn serve(port: Listening, front: Front, terms: Terms) {
    let streams = front.max_concurrent_streams();
    let service = move |visit: &Visit| {
        let front = front.serving(&visit.remote, visit.local, visit.introduction());
        hyper::service::service_fn(move |request: Request<Incoming>| front.answer(request.map(Sent::Connection)))
    };
    serve_with(port, service, builder(&terms, streams), terms).await;
}

/// Serves clients without gRPC.
pub async fn serve_pages(port: Listening, pages: Router, terms: Terms) {
    let service = move |visit: &Visit| {
        let (pages, introduction) = (pages.clone(), visit.introduction());
        hyper::service::service_fn(move |request: Request<Incoming>| {
            let mut request = request.map(Body::new);
            request.extensions_mut().extend(introduction.clone());
            pages.clone().oneshot(request)
        })
    };
    serve_with(port, service, builder(&terms, CALLS_MAX), terms).await;
}

/// Serves a plain HTTP router.
pub async fn serve_router(port: Listening, router: Router, terms: Terms) {
    serve_calls(port, router, CALLS_MAX, terms).await;
}

/// Serves a router with a limit on concurrent streams per connection.
pub async fn serve_calls(port: Listening, router: Router, streams: u32, terms: Terms) {
    let service = move |_: &Visit| {
        let router = router.clone();
        hyper::service::service_fn(move |request: Request<Incoming>| router.clone().oneshot(request.map(Body::new)))
    };
    serve_with(port, service, builder(&terms, streams), terms).await;
}

/// Serves a port until the shutdown. `service` makes the service for one connection.
async fn serve_with<S, B>(
    port: Listening,
    service: impl Fn(&Visit) -> S + Clone + Send + 'static,
    builder: Builder<TokioExecutor>,
    Terms { endpoint, guest, shutdown, grace, keep_alive, pings }: Terms,
) where
    S: hyper::service::Service<Request<Incoming>, Response = Response<B>, Error = std::convert::Infallible> + Send + 'static,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let port = port.with_patience(keep_alive.timeout);
    let (connections, end) = (TaskTracker::new(), CancellationToken::new());
    loop {
        let accept = async {
            let place = crowd::place(guest).await;
            (place, port.accept().await)
        };
        let (place, arrival) = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept => accepted,
        };
        let (service, builder, shutdown) = (service.clone(), builder.clone(), shutdown.clone());
        let connection = async move {
            serve_one(arrival, service, builder, endpoint, pings, shutdown).await;
            drop(place);
        };
        // Box the future, because wrapping it would double its size, and there are thousands of
        // mostly idle connections.
        connections.spawn(end.clone().run_until_cancelled_owned(Box::pin(connection)));
    }
    drop(port);
    connections.close();
    if tokio::time::timeout(grace, connections.wait()).await.is_err() {
        end.cancel();
        connections.wait().await;
    }
}

fn builder(terms: &Terms, streams: u32) -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        // Capitalize header names as Go does, for scripts that match `Content-Type`.
        .title_case_headers(true)
        // A client that half-closes, as `nc` does, still gets its response.
        // `ConnInfo::disconnected` detects one that is gone.
        .half_close(true)
        .max_headers(HEADER_FIELDS_MAX)
        .max_buf_size(HEADER_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(streams)
        .max_header_list_size(HEADER_BYTES_MAX)
        .max_pending_accept_reset_streams(GIVEN_UP_MAX)
        .max_local_error_reset_streams(ERRORS_MAX)
        .keep_alive_interval(terms.keep_alive.interval)
        .keep_alive_timeout(terms.keep_alive.timeout);
    if terms.guest == Guest::Other {
        builder.http2().max_frame_size(PEER_FRAME_BYTES_MAX);
    }
    builder
}

async fn serve_one<S, B>(
    arrival: Arrival,
    service: impl Fn(&Visit) -> S,
    builder: Builder<TokioExecutor>,
    endpoint: &'static str,
    pings: Counted,
    shutdown: CancellationToken,
) where
    S: hyper::service::Service<Request<Incoming>, Response = Response<B>, Error = std::convert::Infallible> + Send + 'static,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let stream = match shutdown.run_until_cancelled(Box::pin(arrival.open())).await {
        Some(Ok(stream)) => stream,
        Some(Err(refused)) => return complain(&refused, endpoint),
        None => return,
    };
    let (remote, local) = (stream.remote().clone(), stream.local_address());
    let visit = Visit { remote, local, is_tls: stream.is_tls(), left: CancellationToken::new(), sequel: Arc::default() };
    let (service, pings) = (service(&visit), pings.on(visit.is_tls));
    let (io, client) = Beginning::new(Patient::new(Legible::new(Cork::new(stream)), pings, visit.sequel.clone()));
    let mut connection = pin!(builder.serve_connection_with_upgrades(TokioIo::new(io), service));
    let undecided = async {
        tokio::time::sleep(HEADER_TIMEOUT).await;
        if client.is_plain() {
            std::future::pending().await
        }
    };
    let ended = tokio::select! {
        ended = attend(connection.as_mut(), &client, &visit.left) => ended,
        () = undecided => return,
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            attend(connection.as_mut(), &client, &visit.left).await
        }
    };
    let sequel = visit.sequel.lock().take();
    match (ended, sequel) {
        (_, Some(sequel)) => sequel.await,
        (Err(error), None) => tracing::debug!(%error, "connection failed"),
        (Ok(()), None) => {}
    }
}

/// Drives a connection to completion, and signals when its client disconnects.
async fn attend<C: Future, I: AsyncRead + Unpin>(mut connection: Pin<&mut C>, client: &Observer<I>, left: &CancellationToken) -> C::Output {
    poll_fn(|cx| {
        let ended = connection.as_mut().poll(cx);
        if ended.is_pending() && !left.is_cancelled() && client.poll_left(cx).is_ready() {
            left.cancel();
        }
        ended
    })
    .await
}

/// Logs a rejected connection with etcd's message, which its tests and many alerts match on, and
/// adds the certificate and the reason.
fn complain(refused: &Refused, endpoint: &str) {
    let Refused { remote, server_name, error, why, hung_up } = refused;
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
                ends = $certificate.ends(),
                error,
                why,
                $message
            )
        };
    }
    match (&remote.certificate, endpoint) {
        (Some(certificate), "peer") => warn_of!(certificate, "rejected connection on peer endpoint"),
        (Some(certificate), _) => warn_of!(certificate, "rejected connection on client endpoint"),
        (None, "peer") => tracing::warn!(remote_addr = %address, server_name, error, why, "rejected connection on peer endpoint"),
        (None, _) => tracing::warn!(remote_addr = %address, server_name, error, why, "rejected connection on client endpoint"),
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
        let port = Port::bind(&url::Url::parse("http://127.0.0.1:0").expect("a URL"), false).expect("a free port");
        let (address, shutdown) = (port.to_string(), CancellationToken::new());
        let router = Router::new().route("/", axum::routing::get(|| async { "hello" }));
        let (guest, grace, keep_alive) = (Guest::Other, Duration::from_millis(200), KeepAlive::default());
        let terms = Terms { endpoint: "client", guest, shutdown: shutdown.clone(), grace, keep_alive, pings: Counted::Never };
        let server = tokio::spawn(serve_router(port.listen().expect("a runtime"), router, terms));

        let mut idle = TcpStream::connect(&address).await.expect("it accepts");
        let mut asking = TcpStream::connect(&address).await.expect("it accepts");
        asking.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.expect("it reads");
        let mut text = String::new();
        asking.read_to_string(&mut text).await.expect("a response");
        assert!(text.starts_with("HTTP/1.1 200") && text.ends_with("hello"), "{text}");

        shutdown.cancel();
        server.await.expect("it ends");
        // Nothing was sent, so the only thing to read is EOF.
        assert_eq!(idle.read(&mut [0; 8]).await.unwrap_or(0), 0);
        TcpListener::bind(&address).await.expect("the port is free again");
    }
}
