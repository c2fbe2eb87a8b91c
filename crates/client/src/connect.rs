//! Opens a connection to one endpoint: parses its address, and sets up the proxy, TLS and HTTP/2.

use super::preface;
use crate::error::ConnectError;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use rusd_transport::limits::{MAX_ERROR_RESETS, MAX_RESPONSE_HEADER_BYTES};
use rusd_transport::{DialError, Dialer, Stream};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// grpc-go's minimum too: members close connections that ping too often.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// HTTP/2 flow control window of a response. That of the connection is much larger, so that a watch
/// which is not read does not block the other calls.
const WINDOW_BYTES: u32 = 4 << 20;

/// Opens connections to endpoints, with or without TLS.
#[derive(Clone, Debug)]
pub struct EndpointConnector {
    /// Has the TLS settings and the forward proxy.
    pub dialer: Dialer,
    /// Whether endpoints without a scheme use TLS.
    pub defaults_to_tls: bool,
    /// When to ping the server.
    pub keep_alive: KeepAlive,
    /// HTTP/2 flow control window of each response.
    pub stream_window_bytes: u32,
    /// The same for all responses of a connection.
    pub connection_window_bytes: u32,
}

/// HTTP/2 keepalive settings.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeepAlive {
    /// Idle time before a ping, raised to 10 s; zero for no pings.
    pub interval: Duration,
    /// Timeout for the ping's acknowledgement.
    pub timeout: Duration,
    /// Whether to ping while no RPC is open.
    pub when_idle: bool,
}

impl EndpointConnector {
    /// A connector without pings.
    pub fn new(dialer: Dialer) -> Self {
        Self {
            dialer,
            defaults_to_tls: false,
            keep_alive: KeepAlive::default(),
            stream_window_bytes: WINDOW_BYTES,
            connection_window_bytes: rusd_transport::limits::CONNECTION_WINDOW_BYTES,
        }
    }

    /// Whether an endpoint asks for TLS, by its scheme or else by the flags.
    pub(super) fn uses_tls(&self, endpoint: &str) -> bool {
        let scheme = endpoint.split_once("://").map(|(scheme, _)| scheme.to_lowercase());
        match scheme.as_deref() {
            Some("https") => true,
            Some("http") => false,
            _ => self.defaults_to_tls || endpoint.starts_with("unixs:"),
        }
    }

    /// Returns the URL of an endpoint, with a scheme that reflects TLS.
    pub fn url(&self, endpoint: &str) -> String {
        Address::of(endpoint).url(self.uses_tls(endpoint))
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http(&self, endpoint: &str) -> io::Result<Stream> {
        self.dial_http_with(endpoint, self.uses_tls(endpoint)).await
    }

    /// Connects for HTTP/2.
    pub async fn dial_http2(&self, endpoint: &str) -> io::Result<Stream> {
        self.dialer.clone().for_clients().dial(&[self.url(endpoint)]).await
    }

    pub(super) async fn dial_http_with(
        &self,
        endpoint: &str,
        with_tls: bool,
    ) -> io::Result<Stream> {
        self.dialer.dial(&[Address::of(endpoint).url(with_tls)]).await
    }

    /// Connects for gRPC, and waits until the server has answered. The channel never reconnects.
    pub fn connect<'a>(
        &'a self,
        endpoint: &'a str,
    ) -> BoxFuture<'a, Result<Channel, ConnectError>> {
        Box::pin(self.connect_with(endpoint, self.uses_tls(endpoint), Arc::default()))
    }

    pub(super) async fn connect_with(
        &self,
        endpoint: &str,
        with_tls: bool,
        received: Arc<AtomicU64>,
    ) -> Result<Channel, ConnectError> {
        let address = Address::of(endpoint);
        let authority = match &address {
            Address::UnixSocket(_) => "localhost",
            Address::Host(host) if has_port(host) => host,
            Address::Host(host) => {
                return Err(ConnectError::Address(format!(
                    "dial tcp: address {host}: missing port in address"
                )));
            }
        };
        let mut builder = Endpoint::from_shared(format!("http://{authority}"))
            .map_err(|error| ConnectError::Address(error.to_string()))?
            .initial_stream_window_size(self.stream_window_bytes)
            .initial_connection_window_size(self.connection_window_bytes)
            .http2_max_header_list_size(MAX_RESPONSE_HEADER_BYTES)
            .http2_max_local_error_reset_streams(MAX_ERROR_RESETS);
        if !self.keep_alive.interval.is_zero() {
            builder = builder
                .http2_keep_alive_interval(self.keep_alive.interval.max(MIN_KEEPALIVE_INTERVAL))
                .keep_alive_timeout(self.keep_alive.timeout)
                .keep_alive_while_idle(self.keep_alive.when_idle);
        }
        let stream = self.dialer.clone().for_clients().dial(&[address.url(with_tls)]).await;
        let stream = stream.map_err(|error| failed_step(&error, authority, with_tls))?;
        let (stream, greeting) = preface::expect(stream, received);
        let mut once = Some(TokioIo::new(stream));
        let connector = service_fn(move |_: http::Uri| {
            let closed = || io::Error::new(io::ErrorKind::NotConnected, "the connection is closed");
            std::future::ready(once.take().ok_or_else(closed))
        });
        let channel = builder.connect_with_connector(connector).await;
        let greeted = greeting.await.unwrap_or_else(|_| Err("EOF".into()));
        greeted
            .and_then(|()| channel.map_err(|error| error.to_string()))
            .map_err(ConnectError::Preface)
    }
}

/// A lazy channel to the first URL that connects, with `timeout` for each. It has no retries or
/// readiness check, and is kept for users of `rusd::identity::remote`.
#[inline]
pub fn channel(to: &Endpoint, dialer: Dialer, urls: Vec<String>, timeout: Duration) -> Channel {
    let total = timeout.saturating_mul(u32::try_from(urls.len()).unwrap_or(u32::MAX));
    to.connect_with_connector_lazy(service_fn(move |_: http::Uri| {
        let dialer = dialer.clone().for_clients().with_connect_timeout(timeout);
        let urls = urls.clone();
        async move { tokio::time::timeout(total, dialer.dial(&urls)).await?.map(TokioIo::new) }
    }))
}

/// Converts endpoints as users write them, such as `10.0.0.1:2379`, to URLs with a port. The first
/// one's scheme decides on TLS for all, as in etcd's client; without one, `defaults_to_tls` does.
pub fn urls_of(endpoints: &[String], defaults_to_tls: bool) -> Vec<String> {
    let connector =
        EndpointConnector { defaults_to_tls, ..EndpointConnector::new(Dialer::default()) };
    let with_tls = endpoints.first().is_some_and(|first| connector.uses_tls(first));
    let default_port = if with_tls { 443 } else { 80 };
    let url = |endpoint: &String| match Address::of(endpoint) {
        Address::UnixSocket(file) if !file.starts_with("//") => {
            Address::UnixSocket(&format!("//{file}")).url(with_tls)
        }
        Address::Host(host) if !has_port(&host) => {
            Address::Host(format!("{host}:{default_port}")).url(with_tls)
        }
        address => address.url(with_tls),
    };
    endpoints.iter().map(url).collect()
}

/// Where an endpoint points.
enum Address<'a> {
    UnixSocket(&'a str),
    /// Host and port.
    Host(String),
}

impl<'a> Address<'a> {
    /// Accepts what Go dials. A URL's user and path are ignored, any host may be in brackets, and
    /// an empty host is this machine.
    fn of(endpoint: &'a str) -> Self {
        if let Some(("unix" | "unixs", file)) = endpoint.split_once(':') {
            return Self::UnixSocket(file);
        }
        let rest = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let authority = authority.rsplit('@').next().unwrap_or_default();
        let Some((host, port)) = authority.rsplit_once(':').filter(|_| has_port(authority)) else {
            return Self::Host(authority.to_owned());
        };
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        Self::Host(match bare {
            "" => format!("127.0.0.1:{port}"),
            _ if bare.contains(':') => authority.to_owned(),
            _ => format!("{bare}:{port}"),
        })
    }

    fn url(&self, with_tls: bool) -> String {
        let tls_suffix = if with_tls { "s" } else { "" };
        match self {
            Self::UnixSocket(file) => format!("unix{tls_suffix}:{file}"),
            Self::Host(host) => format!("http{tls_suffix}://{host}"),
        }
    }
}

fn has_port(host: &str) -> bool {
    host.rsplit(']').next().is_some_and(|end| end.contains(':'))
}

fn failed_step(error: &io::Error, authority: &str, with_tls: bool) -> ConnectError {
    let text = error.to_string();
    let is_before_tls = !with_tls
        || matches!(DialError::of(error), Some(DialError::Proxy(_) | DialError::Lookup { .. }));
    match error.raw_os_error() {
        Some(_) => {
            ConnectError::Socket { address: authority.into(), text: rusd_sys::os_error_text(error) }
        }
        None if is_before_tls => ConnectError::Address(format!("dial tcp {authority}: {text}")),
        None => ConnectError::Handshake(text),
    }
}

#[test]
fn endpoints_are_read_as_go_dials_them() {
    for (endpoint, url) in [
        (":2379", "http://127.0.0.1:2379"),
        ("http://:2379/", "http://127.0.0.1:2379"),
        ("HTTP://a:1/v3?x", "http://a:1"),
        ("[a]:1", "http://a:1"),
        ("[::1]:1", "http://[::1]:1"),
        ("http://ann:p@ss@a:1", "http://a:1"),
        ("[::1]", "http://[::1]"),
        ("unix:///run/a", "unix:///run/a"),
    ] {
        assert_eq!(Address::of(endpoint).url(false), url);
    }
}

#[test]
fn endpoints_are_urls_that_agree_about_tls() {
    let urls = |endpoints: &[&str], has_tls| {
        urls_of(&endpoints.iter().map(ToString::to_string).collect::<Vec<_>>(), has_tls).join(" ")
    };
    assert_eq!(urls(&["a:1", "https://b:1", "unix:x"], false), "http://a:1 http://b:1 unix://x");
    assert_eq!(
        urls(&["a:1", "http://b:1", "unix:///x"], true),
        "https://a:1 https://b:1 unixs:///x"
    );
    assert_eq!(urls(&["http://a:1", "[::1]:1"], true), "http://a:1 http://[::1]:1");
    assert_eq!(urls(&["unixs://x", "a:1"], false), "unixs://x https://a:1");
    assert_eq!(urls(&["https://a/"], false), "https://a:443");
}
