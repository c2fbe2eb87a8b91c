//! Opens a connection to one endpoint: parses its address, and sets up the proxy, TLS and HTTP/2.

use super::preface;
use crate::exit::{BAD_ARGS, Outcome, fail};
use crate::settings::Settings;
use hyper_util::rt::TokioIo;
use rusd_transport::tls::{Connector, PairFiles, Settings as Tls};
use rusd_transport::{Dialer, Stream};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

/// grpc-go's minimum too: members close connections that ping too often.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// HTTP/2 flow control window for responses.
const WINDOW_BYTES: u32 = 4 << 20;

/// Opens connections to endpoints, with or without TLS.
#[derive(Clone, Debug)]
pub struct EndpointConnector {
    dialer: Dialer,
    /// For HTTP/1 rather than gRPC.
    http_dialer: Dialer,
    /// Whether the flags require TLS. Applies to endpoints without a scheme.
    defaults_to_tls: bool,
    /// Keepalive interval and timeout.
    keep_alive: (Duration, Duration),
}

impl EndpointConnector {
    /// Loads the TLS files named by the flags.
    pub fn new(settings: &Settings) -> Outcome<Self> {
        let secure = &settings.secure;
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
        let http_dialer = dialer.with_server_name(name).with_proxy(settings.proxy.clone());
        Ok(Self {
            dialer: http_dialer.clone().for_clients(),
            http_dialer,
            defaults_to_tls,
            keep_alive: settings.keep_alive,
        })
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

    pub(super) async fn dial_http_with(
        &self,
        endpoint: &str,
        with_tls: bool,
    ) -> io::Result<Stream> {
        self.http_dialer.dial(&[Address::of(endpoint).url(with_tls)]).await
    }

    /// Connects for gRPC, and waits until the server has answered. The channel never reconnects.
    /// Errors are worded as in grpc-go.
    pub(super) async fn connect(&self, endpoint: &str, with_tls: bool) -> Result<Channel, String> {
        let address = Address::of(endpoint);
        let authority = match &address {
            Address::UnixSocket(_) => "localhost",
            Address::Host(host) if has_port(host) => host,
            Address::Host(host) => {
                return Err(dial_error(&format!(
                    "dial tcp: address {host}: missing port in address"
                )));
            }
        };
        let mut builder = Endpoint::from_shared(format!("http://{authority}"))
            .map_err(|error| dial_error(&error.to_string()))?
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES);
        if !self.keep_alive.0.is_zero() {
            builder = builder
                .http2_keep_alive_interval(self.keep_alive.0.max(MIN_KEEPALIVE_INTERVAL))
                .keep_alive_timeout(self.keep_alive.1);
        }
        let stream = self.dialer.dial(&[address.url(with_tls)]).await;
        let stream = stream.map_err(|error| describe(&error, authority, with_tls))?;
        let (stream, greeting) = preface::expect(stream);
        let mut once = Some(TokioIo::new(stream));
        let connector = service_fn(move |_: http::Uri| {
            let closed = || io::Error::new(io::ErrorKind::NotConnected, "the connection is closed");
            std::future::ready(once.take().ok_or_else(closed))
        });
        let channel = builder.connect_with_connector(connector).await;
        let greeted = greeting.await.unwrap_or_else(|_| Err("EOF".into()));
        greeted.and_then(|()| channel.map_err(|error| error.to_string())).map_err(|why| {
            format!("connection error: desc = \"error reading server preface: {why}\"")
        })
    }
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

pub(super) fn dial_error(what: &str) -> String {
    format!("connection error: desc = \"transport: Error while dialing: {what}\"")
}

/// Formats a failure to connect as grpc-go does.
fn describe(error: &io::Error, authority: &str, with_tls: bool) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let is_before_tls = !with_tls || text.starts_with("proxy ") || text.contains("lookup");
    match error.raw_os_error() {
        Some(_) => dial_error(&format!("dial tcp {authority}: connect: {}", text.to_lowercase())),
        None if is_before_tls => dial_error(&format!("dial tcp {authority}: {text}")),
        None => format!(
            "connection error: desc = \"transport: authentication handshake failed: {text}\""
        ),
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
