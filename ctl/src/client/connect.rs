//! Connection setup and failover: parses endpoints, configures TLS, and races the endpoints for the
//! first connection.

use super::ClientInner;
use crate::exit::{BAD_ARGS, Outcome, fail};
use crate::settings::TlsSettings;
use futures::future::select_ok;
use hyper_util::rt::TokioIo;
use rusd_transport::tls::{Connector, PairFiles, Settings as Tls};
use rusd_transport::{Dialer, Stream};
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// Initial and maximum backoff after all endpoints have failed.
const BACKOFF_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// grpc-go's minimum too: members close connections that ping too often.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// HTTP/2 flow control window for responses.
const WINDOW_BYTES: u32 = 4 << 20;
/// In a failover each endpoint is dialled this much earlier than the next one in the list. The one
/// that failed comes last, since a member without a leader may be the first to accept connections.
const FAILOVER_STAGGER: Duration = Duration::from_millis(100);

/// A connection to one endpoint. It never reconnects: the client chooses the next endpoint.
pub(super) struct Connection {
    pub channel: Channel,
    /// The position of the endpoint in the client's list.
    endpoint: usize,
    is_abandoned: AtomicBool,
}

impl Connection {
    /// Makes later RPCs fail over. RPCs and streams in flight continue.
    pub fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
    }

    pub fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Relaxed)
    }
}

/// Whether an RPC found its connection closed, so that no server can have seen it.
pub(super) fn was_never_sent(status: &tonic::Status) -> bool {
    std::iter::successors(status.source(), |&error| error.source())
        .any(|error| error.is::<tonic::ConnectError>())
}

/// Opens connections to endpoints, with or without TLS.
#[derive(Clone, Debug)]
pub struct EndpointConnector {
    dialer: Dialer,
    /// For HTTP/1 rather than gRPC.
    http_dialer: Dialer,
    /// Whether the flags require TLS. Applies to endpoints without a scheme.
    defaults_to_tls: bool,
}

impl EndpointConnector {
    /// Loads the TLS files named by the flags.
    pub fn new(secure: &TlsSettings) -> Outcome<Self> {
        let (certificate, key) = (&secure.certificate, &secure.key);
        if certificate.is_empty() != key.is_empty() {
            return fail(
                BAD_ARGS,
                format!(
                    "KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"
                ),
            );
        }
        let name = Some(secure.server_name.as_str()).filter(|name| !name.is_empty());
        let tls = Tls {
            client_pair: (!key.is_empty())
                .then(|| PairFiles { certificate: certificate.into(), key: key.into() }),
            trusted_ca: (!secure.ca_file.is_empty()).then(|| secure.ca_file.as_str().into()),
            insecure_skip_verify: secure.skips_verification,
            ..Tls::default()
        };
        let defaults_to_tls = tls != Tls::default() || name.is_some() || !secure.is_plaintext;
        let dialer = if tls == Tls::default() {
            Dialer::default()
        } else {
            match Connector::new(&tls) {
                Ok(connector) => Dialer::new(Arc::new(connector)),
                Err(error) => return fail(BAD_ARGS, error),
            }
        };
        let http_dialer = dialer.with_server_name(name);
        Ok(Self { dialer: http_dialer.clone().for_clients(), http_dialer, defaults_to_tls })
    }

    /// Whether to use TLS. As in etcd's client, the first endpoint decides for all.
    fn uses_tls(&self, first: &str) -> bool {
        match first.split_once(':').map(|(scheme, _)| scheme) {
            Some("https" | "unixs") => true,
            Some("http") if first.starts_with("http://") => false,
            _ => self.defaults_to_tls,
        }
    }

    /// Returns the URL of an endpoint, with a scheme that reflects TLS.
    pub fn url(&self, endpoint: &str) -> String {
        let tls_suffix = if self.uses_tls(endpoint) { "s" } else { "" };
        match address(endpoint) {
            Address::UnixSocket(file) => format!("unix{tls_suffix}:{file}"),
            Address::Host(host) => format!("http{tls_suffix}://{host}"),
        }
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http(&self, endpoint: &str) -> io::Result<Stream> {
        self.http_dialer.dial(&[self.url(endpoint)]).await
    }

    async fn connect(
        &self,
        endpoint: &str,
        with_tls: bool,
        keep_alive: (Duration, Duration),
    ) -> Result<Channel, String> {
        let place = address(endpoint);
        let (url, authority) = match &place {
            Address::UnixSocket(file) => {
                (format!("{}:{file}", if with_tls { "unixs" } else { "unix" }), "localhost")
            }
            Address::Host(host) if has_port(host) => {
                (format!("{}://{host}", if with_tls { "https" } else { "http" }), *host)
            }
            Address::Host(host) => {
                return Err(dial_error(&format!(
                    "dial tcp: address {host}: missing port in address"
                )));
            }
        };
        let builder = Endpoint::from_shared(format!("http://{authority}"))
            .map_err(|error| dial_error(&error.to_string()))?;
        let mut builder = builder
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        if !keep_alive.0.is_zero() {
            builder = builder
                .http2_keep_alive_interval(keep_alive.0.max(MIN_KEEPALIVE_INTERVAL))
                .keep_alive_timeout(keep_alive.1);
        }
        let mut once = Some((self.dialer.clone(), url));
        let connector = service_fn(move |_: http::Uri| {
            let first = once.take();
            async move {
                let (dialer, url) = first.ok_or_else(|| {
                    io::Error::new(io::ErrorKind::NotConnected, "the connection is closed")
                })?;
                dialer.dial(&[url]).await.map(TokioIo::new)
            }
        });
        builder.connect_with_connector(connector).await.map_err(|error| cause(&error, authority))
    }
}

impl ClientInner {
    /// Connects to whichever endpoint accepts first, retrying forever. The last error is kept for
    /// callers that time out.
    pub(super) async fn connect(&self, failed: Option<&Connection>) -> Connection {
        let (with_tls, count) = (self.connector.uses_tls(&self.endpoints[0]), self.endpoints.len());
        let dial = |endpoint: usize| async move {
            if let Some(failed) = failed {
                let ahead = (endpoint + count - failed.endpoint - 1) % count;
                tokio::time::sleep(FAILOVER_STAGGER * ahead as u32).await;
            }
            let channel = self
                .connector
                .connect(&self.endpoints[endpoint], with_tls, self.keep_alive)
                .await?;
            Ok::<_, String>(Connection { channel, endpoint, is_abandoned: AtomicBool::new(false) })
        };
        let mut backoff = BACKOFF_RANGE.0;
        loop {
            match select_ok((0..count).map(|endpoint| Box::pin(dial(endpoint)))).await {
                Ok((connection, _)) => return connection,
                Err(error) => *self.last_error.lock() = Some(error),
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_RANGE.1);
        }
    }

    /// Connects to the first endpoint for HTTP/1.
    pub async fn dial_http(&self) -> io::Result<Stream> {
        self.dial_http_at(&self.endpoints[0]).await
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http_at(&self, endpoint: &str) -> io::Result<Stream> {
        let host = endpoint.split_once("://").map_or(endpoint, |(_, host)| host);
        let scheme = if self.connector.uses_tls(&self.endpoints[0]) { "https" } else { "http" };
        self.connector.http_dialer.dial(&[format!("{scheme}://{host}")]).await
    }
}

enum Address<'a> {
    UnixSocket(&'a str),
    Host(&'a str),
}

fn address(endpoint: &str) -> Address<'_> {
    match endpoint.split_once(':') {
        Some(("unix" | "unixs", file)) => Address::UnixSocket(file),
        _ => {
            let host = endpoint.split_once("://").map_or(endpoint, |(_, host)| host);
            Address::Host(host.split('/').next().unwrap_or_default())
        }
    }
}

fn has_port(host: &str) -> bool {
    host.rsplit(']').next().is_some_and(|end| end.contains(':'))
}

fn dial_error(what: &str) -> String {
    format!("connection error: desc = \"transport: Error while dialing: {what}\"")
}

/// Formats the root cause of a connection error as grpc-go does.
fn cause(error: &tonic::transport::Error, authority: &str) -> String {
    let mut cause: &dyn Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
        if let Some(error) = cause.downcast_ref::<io::Error>() {
            let text = error.to_string();
            let text = text.split(" (os error").next().unwrap_or_default();
            return match error.raw_os_error() {
                Some(_) => {
                    dial_error(&format!("dial tcp {authority}: connect: {}", text.to_lowercase()))
                }
                None => format!(
                    "connection error: desc = \"transport: authentication handshake failed: \
                     {text}\""
                ),
            };
        }
    }
    dial_error(&format!("dial tcp {authority}: {cause}"))
}
