//! The server side of the TLS handshake, with optional client certificate verification (mTLS).

use super::client_certificates::{ClientCertificate, ClientCertificates};
use super::in_use::CertificateInUse;
use super::pair::CertResolver;
use super::settings::{Settings, TlsError, Versions};
use super::verify::Verifier;
use super::{addresses, rejection};
use crate::go_errors;
use crate::stream::{Address, Buffered, RejectedConnection, RemotePeer, Stream};
use rustls::crypto::SecureRandom;
use rustls::server::NoServerSessionStorage;
use rustls::version::{TLS12, TLS13};
use rustls::{ServerConfig, SupportedProtocolVersion};
use std::io;
use std::sync::{Arc, Once};
use std::time::{Duration, Instant, SystemTime};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

/// A protocol that a client can offer in the TLS handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alpn {
    /// `http/1.1`.
    Http1,
    /// `h2`.
    Http2,
}

/// Accepts TLS connections. All connections of a port share it.
#[derive(Debug)]
pub struct Acceptor {
    config: Arc<ServerConfig>,
    pub(super) presented: Arc<CertResolver>,
    pub(super) verifier: Option<Arc<Verifier>>,
    check_addresses: bool,
    clients: ClientCertificates,
}

impl Acceptor {
    /// Reads all files once, so that a mistake is reported at startup.
    ///
    /// # Errors
    /// The settings or the files are unusable.
    pub fn new(settings: &Settings) -> Result<Self, TlsError> {
        let provider = settings.suites.provider();
        seed_rng_early(provider.secure_random);
        let files = settings.pair.as_ref().ok_or(TlsError::NoPair)?;
        let presented = Arc::new(CertResolver::new(files, &provider, true)?);
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions(settings.versions))?;
        let verifier = match settings.requires_client_cert() {
            // Without a file Go uses the system's trust store, which would admit any holder of a
            // public CA's certificate.
            true if settings.trusted_ca.is_none() => return Err(TlsError::NoTrustedCa),
            true => Some(Verifier::new(settings, &provider)?),
            false => None,
        };
        let builder = match &verifier {
            Some(verifier) => builder.with_client_cert_verifier(verifier.clone()),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(presented.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        // A resumed session isn't verified again, so a client that was revoked meanwhile would be
        // accepted.
        config.send_tls13_tickets = 0;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Self {
            config: Arc::new(config),
            presented,
            verifier,
            check_addresses: settings.check_addresses,
            clients: ClientCertificates::default(),
        })
    }

    /// Returns when the current server certificate expires.
    pub fn certificate_expiry(&self) -> Option<SystemTime> {
        let pair = self.presented.current();
        let secs = u64::try_from(pair.leaf.as_ref()?.valid_secs.1).unwrap_or(0);
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(secs))
    }

    /// Returns the server's certificates, and the CAs that are trusted for clients.
    pub fn in_use(&self) -> Vec<CertificateInUse> {
        self.presented
            .in_use()
            .into_iter()
            .chain(self.verifier.iter().flat_map(|verifier| verifier.in_use()))
            .collect()
    }

    /// Returns the certificates that clients use, earliest expiry first.
    pub fn client_certificates(&self) -> Vec<ClientCertificate> {
        self.clients.in_use(Instant::now())
    }

    pub(crate) async fn accept(
        &self,
        socket: Buffered,
        address: Address,
        preferred: Alpn,
    ) -> Result<Stream, RejectedConnection> {
        let mut config = self.config.clone();
        if preferred == Alpn::Http1 {
            Arc::make_mut(&mut config).alpn_protocols.reverse();
        }
        let mut server_name = String::new();
        let handshake = async {
            let start =
                LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket).await?;
            start.client_hello().server_name().unwrap_or_default().clone_into(&mut server_name);
            start.into_stream(config).await
        };
        let stream = match rejection::run_handshake(handshake).await {
            Ok(stream) => stream,
            Err((error, refused)) => {
                return Err(RejectedConnection {
                    server_name,
                    ..self.refused(address, &error, refused)
                });
            }
        };
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate =
            presented.and_then(|leaf| self.clients.record(leaf, address, Instant::now()));
        let remote = RemotePeer { address, certificate };
        if let (true, Some(certificate), Address::Tcp(from)) =
            (self.check_addresses, &remote.certificate, address)
            && let Err(error) = addresses::check(certificate, from.ip()).await
        {
            return Err(RejectedConnection {
                server_name,
                ..RejectedConnection::new(remote, error)
            });
        }
        Ok(Stream::tls(TlsStream::Server(stream), remote))
    }

    /// Explains a failed handshake.
    fn refused(
        &self,
        address: Address,
        error: &io::Error,
        refused: Option<rejection::RejectedCertificate>,
    ) -> RejectedConnection {
        let (certificate, why) = match refused {
            Some(refused) => (Some(refused.certificate), refused.explanation),
            None => {
                let now_secs = SystemTime::now()
                    .duration_since(SystemTime::UNIX_EPOCH)
                    .map_or(0, |since| since.as_secs().cast_signed());
                let trusted = self.verifier.as_ref().and_then(|verifier| verifier.trusted_file());
                (
                    None,
                    rejection::explain_handshake(
                        error,
                        self.presented.current().leaf.as_ref(),
                        trusted,
                        now_secs,
                    ),
                )
            }
        };
        RejectedConnection {
            explanation: why,
            hung_up: hung_up(error),
            ..RejectedConnection::new(RemotePeer { address, certificate }, go_errors::of_io(error))
        }
    }
}

/// The random number generator is seeded from CPU jitter, which takes 100 ms or more. So do that
/// before a client waits for it.
fn seed_rng_early(random: &'static dyn SecureRandom) {
    static SEEDED: Once = Once::new();
    SEEDED.call_once(|| {
        // If the thread or the call fails, the first handshake seeds it.
        let _ =
            std::thread::Builder::new().name("seed".into()).spawn(move || random.fill(&mut [0]));
    });
}

/// Whether the connection was just closed, without a protocol error.
fn hung_up(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
}

pub(super) fn versions(enabled: Versions) -> Vec<&'static SupportedProtocolVersion> {
    [(enabled.tls13, &TLS13), (enabled.tls12, &TLS12)]
        .into_iter()
        .filter(|(is_enabled, _)| *is_enabled)
        .map(|(_, version)| version)
        .collect()
}
