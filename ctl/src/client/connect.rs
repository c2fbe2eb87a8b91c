//! Connection setup and failover: parses endpoints, configures TLS, and races the endpoints for the
//! first connection.

use super::Connected;
use crate::exit::{BAD_WORDS, Outcome, refuse};
use crate::settings::Secure;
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
const PAUSES: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// grpc-go's minimum too: members close connections that ping too often.
const SILENCE_MIN: Duration = Duration::from_secs(10);
/// HTTP/2 flow control window for responses.
const WINDOW_BYTES: u32 = 4 << 20;
/// In a failover each endpoint is dialled this much earlier than the next one in the list. The one
/// that failed comes last, since a member without a leader may be the first to accept connections.
const HEAD_START: Duration = Duration::from_millis(100);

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
    std::iter::successors(status.source(), |&error| error.source()).any(|error| error.is::<tonic::ConnectError>())
}

/// Opens connections to endpoints, with or without TLS.
#[derive(Clone, Debug)]
pub struct Way {
    dialer: Dialer,
    /// For HTTP/1 rather than gRPC.
    plain_dialer: Dialer,
    /// Whether the flags require TLS. Applies to endpoints without a scheme.
    is_secret: bool,
}

impl Way {
    /// Loads the TLS files named by the flags.
    pub fn new(secure: &Secure) -> Outcome<Self> {
        let (certificate, key) = (&secure.certificate, &secure.key);
        if certificate.is_empty() != key.is_empty() {
            return refuse(BAD_WORDS, format!("KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"));
        }
        let name = Some(secure.server_name.as_str()).filter(|name| !name.is_empty());
        let tls = Tls {
            client_pair: (!key.is_empty()).then(|| PairFiles { certificate: certificate.into(), key: key.into() }),
            trusted_ca: (!secure.authority.is_empty()).then(|| secure.authority.as_str().into()),
            trusts_anybody: secure.trusts_anybody,
            ..Tls::default()
        };
        let is_secret = tls != Tls::default() || name.is_some() || !secure.is_plain;
        let dialer = if tls == Tls::default() {
            Dialer::default()
        } else {
            match Connector::new(&tls) {
                Ok(connector) => Dialer::new(Arc::new(connector)),
                Err(error) => return refuse(BAD_WORDS, error),
            }
        };
        let plain_dialer = dialer.expecting(name);
        Ok(Self { dialer: plain_dialer.clone().for_clients(), plain_dialer, is_secret })
    }

    /// Whether to use TLS. As in etcd's client, the first endpoint decides for all.
    fn speaks_tls(&self, first: &str) -> bool {
        match first.split_once(':').map(|(scheme, _)| scheme) {
            Some("https" | "unixs") => true,
            Some("http") if first.starts_with("http://") => false,
            _ => self.is_secret,
        }
    }

    /// Returns the URL of an endpoint, with a scheme that reflects TLS.
    pub fn url(&self, endpoint: &str) -> String {
        let secret = if self.speaks_tls(endpoint) { "s" } else { "" };
        match place(endpoint) {
            Place::File(file) => format!("unix{secret}:{file}"),
            Place::Host(host) => format!("http{secret}://{host}"),
        }
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http(&self, endpoint: &str) -> io::Result<Stream> {
        self.plain_dialer.dial(&[self.url(endpoint)]).await
    }

    async fn connect(&self, endpoint: &str, with_tls: bool, keep_alive: (Duration, Duration)) -> Result<Channel, String> {
        let place = place(endpoint);
        let (url, authority) = match &place {
            Place::File(file) => (format!("{}:{file}", if with_tls { "unixs" } else { "unix" }), "localhost"),
            Place::Host(host) if has_port(host) => (format!("{}://{host}", if with_tls { "https" } else { "http" }), *host),
            Place::Host(host) => return Err(dialling(&format!("dial tcp: address {host}: missing port in address"))),
        };
        let builder = Endpoint::from_shared(format!("http://{authority}")).map_err(|error| dialling(&error.to_string()))?;
        let mut builder = builder.initial_stream_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
        if !keep_alive.0.is_zero() {
            builder = builder.http2_keep_alive_interval(keep_alive.0.max(SILENCE_MIN)).keep_alive_timeout(keep_alive.1);
        }
        let mut once = Some((self.dialer.clone(), url));
        let connector = service_fn(move |_: http::Uri| {
            let first = once.take();
            async move {
                let (dialer, url) = first.ok_or_else(|| io::Error::new(io::ErrorKind::NotConnected, "the connection is closed"))?;
                dialer.dial(&[url]).await.map(TokioIo::new)
            }
        });
        builder.connect_with_connector(connector).await.map_err(|error| cause(&error, authority))
    }
}

impl Connected {
    /// Connects to whichever endpoint accepts first, retrying forever. The last error is kept for
    /// callers that time out.
    pub(super) async fn connect(&self, failed: Option<&Connection>) -> Connection {
        let (with_tls, count) = (self.way.speaks_tls(&self.endpoints[0]), self.endpoints.len());
        let dial = |endpoint: usize| async move {
            if let Some(failed) = failed {
                let ahead = (endpoint + count - failed.endpoint - 1) % count;
                tokio::time::sleep(HEAD_START * ahead as u32).await;
            }
            let channel = self.way.connect(&self.endpoints[endpoint], with_tls, self.keep_alive).await?;
            Ok::<_, String>(Connection { channel, endpoint, is_abandoned: AtomicBool::new(false) })
        };
        let mut pause = PAUSES.0;
        loop {
            match select_ok((0..count).map(|endpoint| Box::pin(dial(endpoint)))).await {
                Ok((connection, _)) => return connection,
                Err(error) => *self.last_error.lock() = Some(error),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSES.1);
        }
    }

    /// Connects to the first endpoint for HTTP/1.
    pub async fn dial_http(&self) -> io::Result<Stream> {
        self.dial_http_at(&self.endpoints[0]).await
    }

    /// Connects to an endpoint for HTTP/1.
    pub async fn dial_http_at(&self, endpoint: &str) -> io::Result<Stream> {
        let host = endpoint.split_once("://").map_or(endpoint, |(_, host)| host);
        let scheme = if self.way.speaks_tls(&self.endpoints[0]) { "https" } else { "http" };
        self.way.plain_dialer.dial(&[format!("{scheme}://{host}")]).await
    }
}

enum Place<'a> {
    File(&'a str),
    Host(&'a str),
}

fn place(endpoint: &str) -> Place<'_> {
    match endpoint.split_once(':') {
        Some(("unix" | "unixs", file)) => Place::File(file),
        _ => {
            let host = endpoint.split_once("://").map_or(endpoint, |(_, host)| host);
            Place::Host(host.split('/').next().unwrap_or_default())
        }
    }
}

fn has_port(host: &str) -> bool {
    host.rsplit(']').next().is_some_and(|end| end.contains(':'))
}

fn dialling(what: &str) -> String {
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
                Some(_) => dialling(&format!("dial tcp {authority}: connect: {}", text.to_lowercase())),
                None => format!("connection error: desc = \"transport: authentication handshake failed: {text}\""),
            };
        }
    }
    dialling(&format!("dial tcp {authority}: {cause}"))
}
