//! TLS setup: builds the acceptors for the ports and the dialer for peer connections from the
//! flags.

use rusd_config::{AutoTls, Config, SideTls};
use rusd_server::background::certificates::Certificates;
use rusd_transport::Dialer;
use rusd_transport::tls::{
    Acceptor, Connector, GenerateError, PairFiles, Settings, TlsError, generate,
};
use std::sync::Arc;

/// Schemes that mean TLS on client ports.
pub const CLIENT_TLS_SCHEMES: &[&str] = &["https", "unixs"];
/// Schemes that mean TLS on peer and metrics ports. There etcd uses plaintext on Unix sockets.
pub const PEER_TLS_SCHEMES: &[&str] = &["https"];

/// The TLS acceptors and the dialer. The certificate files are first read here, so that a mistake
/// is reported before any port is bound.
#[derive(Debug, Default)]
pub struct TlsSetup {
    /// The acceptor for client ports.
    pub clients: Option<Arc<Acceptor>>,
    /// The acceptor for metrics ports. It admits the same certificates as that for clients.
    pub metrics: Option<Arc<Acceptor>>,
    /// The acceptor for peer ports.
    pub peers: Option<Arc<Acceptor>>,
    /// Connects to peers.
    pub dialer: Dialer,
}

/// Why TLS can't be set up.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum TlsSetupError {
    #[error("{error}")]
    Tls { side: &'static str, error: TlsError },
    #[error("{error}")]
    Generated { side: &'static str, error: GenerateError },
}

impl TlsSetupError {
    /// Returns the message under which etcd logs the error.
    pub fn headline(&self) -> String {
        match self {
            Self::Tls { side: "client", .. } => "listener failed".into(),
            Self::Tls { .. } => "discovery failed".into(),
            Self::Generated { side, .. } => format!("failed to get {side} self-signed certs"),
        }
    }
}

impl TlsSetup {
    /// Returns the certificates that this member presents.
    pub fn certificates(&self) -> Certificates {
        // Metrics ports present the same certificate as client ports.
        let clients = self
            .clients
            .as_ref()
            .or(self.metrics.as_ref())
            .map(|acceptor| ("client", acceptor.clone()));
        let peers = self.peers.as_ref().map(|acceptor| ("peer", acceptor.clone()));
        Certificates {
            serving: clients.into_iter().chain(peers).collect(),
            dialing: self.dialer.tls().cloned(),
        }
    }

    /// Reads or generates the certificates.
    ///
    /// # Errors
    /// The certificates are unusable, or can't be generated.
    pub fn new(config: &Config) -> Result<Self, TlsSetupError> {
        let security = &config.security;
        let has = |urls: &[url::Url], schemes: &[&str]| {
            urls.iter().any(|url| schemes.contains(&url.scheme()))
        };
        let for_clients = has(&config.listen_client_urls, CLIENT_TLS_SCHEMES)
            || has(&config.listen_client_http_urls, CLIENT_TLS_SCHEMES);
        let (for_metrics, for_peers) = (
            has(&config.listen_metrics_urls, PEER_TLS_SCHEMES),
            has(&config.listen_peer_urls, PEER_TLS_SCHEMES),
        );
        let clients = settings("client", &security.clients, for_clients || for_metrics)?;
        let peers = settings("peer", &security.peers, for_peers)?;
        let acceptor = |side, settings: &Settings, wanted: bool| {
            let acceptor = wanted.then(|| Acceptor::new(settings).map(Arc::new)).transpose();
            acceptor.map_err(|error| TlsSetupError::Tls { side, error })
        };
        let mut dialer = Dialer::default();
        // Without settings the default dialer uses the system's trust store, which is loaded only
        // when an `https` URL is dialled.
        if (Settings { check_addresses: false, ..peers.clone() }) != Settings::default() {
            let connector = Connector::new(&peers)
                .map_err(|error| TlsSetupError::Tls { side: "peer", error })?;
            dialer = Dialer::new(Arc::new(connector));
        }
        Ok(Self {
            clients: acceptor("client", &clients, for_clients)?,
            metrics: acceptor("client", &clients, for_metrics)?,
            peers: acceptor("peer", &peers, for_peers)?,
            dialer: dialer.from_address(config.peer_local_address),
        })
    }
}

fn settings(side: &'static str, from: &SideTls, wanted: bool) -> Result<Settings, TlsSetupError> {
    let pair = match &from.generated {
        Some(AutoTls { directory, hosts, valid_years }) if wanted => Some(
            generate(directory, hosts, *valid_years)
                .map_err(|error| TlsSetupError::Generated { side, error })?,
        ),
        _ => from.settings.pair.clone(),
    };
    if let Some(PairFiles { certificate, key }) = pair.as_ref().filter(|_| wanted) {
        tracing::info!(
            cert = %certificate.display(),
            key = %key.display(),
            trusted_ca = from.settings.trusted_ca.as_ref().map(|path| path.display().to_string()),
            client_cert_auth = from.settings.client_cert_auth,
            crl_file = from.settings.revoked.as_ref().map(|path| path.display().to_string()),
            "starting with {side} TLS"
        );
    }
    Ok(Settings { pair, ..from.settings.clone() })
}
