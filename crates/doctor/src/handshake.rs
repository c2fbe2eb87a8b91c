//! Loopback TLS handshake of the member with itself. It runs the code used for real connections, so
//! it fails as a peer's would: on a key that doesn't match the certificate, a certificate not
//! trusted for server or client use, or a host name mismatch.

use rusd_transport::tls::{Acceptor, Connector, Settings, TlsError};
use rusd_transport::{Dialer, Port};
use std::io;
use std::sync::Arc;
use url::Url;

/// Why the handshake failed, and whose certificate was rejected.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error(transparent)]
    Settings(#[from] TlsError),
    #[error("{0}")]
    ServerCertificate(String),
    #[error("{0}")]
    ClientCertificate(String),
    #[error("{0}")]
    System(#[from] io::Error),
}

/// Prefix of an alert from the remote side, which signals a failure without its cause.
const REMOTE_ALERT_PREFIX: &str = "remote error: ";

/// Performs a handshake between the settings `client` and `server`, verifying the server as `host`.
pub async fn handshake(
    server: &Settings,
    client: &Settings,
    host: &str,
) -> Result<(), HandshakeError> {
    let acceptor = Acceptor::new(&Settings { check_addresses: false, ..server.clone() })?;
    let connector = Connector::new(client)?;
    let loopback = Url::parse("http://127.0.0.1:0").expect("it is one");
    let port = Port::bind(&loopback, false)?.with_tls(Arc::new(acceptor), false);
    let url = format!("https://{port}");
    let listening = port.listen()?;
    let dialer = Dialer::new(Arc::new(connector)).with_server_name(Some(host));
    let urls = [url];
    let (client, server) =
        tokio::join!(dialer.dial(&urls), async { listening.accept().await.open().await });
    match (client.map_err(|error| error.to_string()), server.map_err(|error| error.error)) {
        (Err(error), _) if !error.starts_with(REMOTE_ALERT_PREFIX) => {
            Err(HandshakeError::ServerCertificate(error))
        }
        (_, Err(error)) => Err(HandshakeError::ClientCertificate(error)),
        (Err(error), _) => Err(HandshakeError::ClientCertificate(error)),
        (Ok(_), Ok(_)) => Ok(()),
    }
}
