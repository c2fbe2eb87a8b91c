//! The client side of the TLS handshake, used for connections to peers.

use super::acceptor::versions;
use super::in_use::CertificateInUse;
use super::pair::CertResolver;
use super::settings::{Settings, TlsError};
use super::verify::Verifier;
use super::x509::Certificate;
use crate::go_errors;
use crate::stream::{Address, Buffered, RemotePeer, Stream};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;
use tokio_rustls::{TlsConnector, TlsStream};

/// Connects to servers by TLS.
pub struct Connector {
    tls: TlsConnector,
    pub(super) presented: Option<Arc<CertResolver>>,
    pub(super) verifier: Arc<Verifier>,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connector")
    }
}

impl Connector {
    /// Reads all files once, so that a mistake is reported at startup. The client presents
    /// `client_pair`, or else the server's pair.
    ///
    /// # Errors
    /// The settings or the files are unusable.
    pub fn new(settings: &Settings) -> Result<Self, TlsError> {
        let provider = settings.suites.provider();
        let verifier = Verifier::new(settings, &provider)?;
        let presented = settings
            .client_pair
            .as_ref()
            .or(settings.pair.as_ref())
            .map(|files| CertResolver::new(files, &provider, false))
            .transpose()?;
        let presented = presented.map(Arc::new);
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions(settings.versions))?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone());
        let mut config = match &presented {
            Some(presented) => builder.with_client_cert_resolver(presented.clone()),
            None => builder.with_no_client_auth(),
        };
        // A server doesn't verify a resumed session again, so a client that was revoked meanwhile
        // would be accepted.
        config.resumption = Resumption::disabled();
        Ok(Self { tls: TlsConnector::from(Arc::new(config)), presented, verifier })
    }

    /// Returns the client's certificates, and the CAs that are trusted for servers.
    pub fn in_use(&self) -> Vec<CertificateInUse> {
        self.presented
            .iter()
            .flat_map(|presented| presented.in_use())
            .chain(self.verifier.in_use())
            .collect()
    }

    pub(crate) fn skips_verification(&self) -> bool {
        self.verifier.insecure_skip_verify
    }

    /// Performs the handshake with a server whose certificate is for `host`. With `grpc` it offers
    /// `h2` by ALPN.
    pub(crate) async fn connect(
        &self,
        socket: Buffered,
        address: Address,
        host: &str,
        grpc: bool,
    ) -> io::Result<Stream> {
        // A fully qualified name ends with a dot. Names in certificates don't.
        let host = host.strip_suffix('.').unwrap_or(host);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let protocols = if grpc { vec![b"h2".to_vec()] } else { Vec::new() };
        let stream = self
            .tls
            .with_alpn(protocols)
            .connect(name, socket)
            .await
            .map_err(go_errors::to_go_error)?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = presented.and_then(|leaf| Certificate::parse(leaf).ok()).map(Arc::new);
        Ok(Stream::tls(TlsStream::Client(stream), RemotePeer { address, certificate }))
    }
}
