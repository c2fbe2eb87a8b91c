//! Endpoint discovery: the members' client URLs, from flags or DNS SRV records.

use rusd_config::text::os_error_text;
use rusd_gocompat::quote;
use rusd_transport::dns::{self, LookupError, Server};
use std::path::PathBuf;
use std::time::Duration;

/// Timeout for validating a discovered endpoint.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The configuration from the flags.
#[derive(Clone, Debug, Default)]
pub struct EndpointSource {
    /// `--endpoints`.
    pub endpoints: Vec<String>,
    /// `--discovery-srv`; empty without SRV discovery.
    pub domain: String,
    /// `--discovery-srv-name`.
    pub cluster: String,
    /// `--insecure-discovery`: whether to accept endpoints that lack TLS or are unreachable.
    pub allows_insecure: bool,
    /// The CA file. As in etcd, it only has to be readable here; certificates are verified in the
    /// TLS handshake.
    pub trusted_ca: Option<PathBuf>,
}

/// Both SRV lookups failed.
#[derive(Debug, thiserror::Error)]
#[error("dns lookup errors: {secure} and {plain}")]
pub struct SrvLookupError {
    secure: Box<LookupError>,
    plain: Box<LookupError>,
}

impl EndpointSource {
    /// Returns the servers in the SRV records, with their URLs. Empty without a domain, or if none
    /// passes validation.
    ///
    /// # Errors
    /// The domain has no such records.
    pub async fn servers(&self) -> Result<Vec<(String, Server)>, SrvLookupError> {
        if self.domain.is_empty() {
            return Ok(Vec::new());
        }
        let suffix =
            if self.cluster.is_empty() { String::new() } else { format!("-{}", self.cluster) };
        let names = [format!("etcd-client-ssl{suffix}"), format!("etcd-client{suffix}")];
        let (secure, plain) = tokio::join!(
            dns::servers(&names[0], &self.domain),
            dns::servers(&names[1], &self.domain)
        );
        let (secure, plain) = match (secure, plain) {
            (Err(secure), Err(plain)) => {
                return Err(SrvLookupError { secure: secure.into(), plain: plain.into() });
            }
            found => (found.0.unwrap_or_default(), found.1.unwrap_or_default()),
        };
        let with_url = |scheme, server: Server| {
            (format!("{scheme}://{}:{}", server.host, server.port), server)
        };
        let secure = secure.into_iter().map(|server| with_url("https", server));
        let mut found: Vec<_> =
            secure.chain(plain.into_iter().map(|server| with_url("http", server))).collect();
        tracing::info!(
            srv_server = self.domain,
            endpoints = urls(&found),
            "discovered cluster from SRV"
        );
        if !self.allows_insecure {
            tracing::info!(
                srv_server = self.domain,
                endpoints = urls(&found),
                "validating discovered SRV endpoints"
            );
            found = self.validated(found).await;
        }
        Ok(found)
    }

    /// Keeps the servers whose record specifies TLS and that accept a connection.
    async fn validated(&self, found: Vec<(String, Server)>) -> Vec<(String, Server)> {
        let (mut good, mut errors) = (Vec::new(), Vec::new());
        if let Some(path) = &self.trusted_ca {
            let unreadable = tokio::fs::read(path).await.err();
            errors.extend(
                unreadable
                    .map(|error| format!("open {}: {}", path.display(), os_error_text(&error))),
            );
        }
        for (url, server) in if errors.is_empty() { found } else { Vec::new() } {
            match check_endpoint(&url, &server).await {
                Ok(()) => good.push((url, server)),
                Err(error) => errors.push(error),
            }
        }
        match errors.is_empty() {
            true => tracing::info!(
                srv_server = self.domain,
                endpoints = urls(&good),
                "using validated discovered SRV endpoints"
            ),
            false => {
                let error = errors.join(",");
                tracing::warn!(
                    srv_server = self.domain,
                    endpoints = urls(&good),
                    error,
                    "failed to validate discovered endpoints"
                );
            }
        }
        good
    }
}

/// Checks that a server uses TLS and is reachable.
async fn check_endpoint(url: &str, server: &Server) -> Result<(), String> {
    if !url.starts_with("https:") {
        return Err(format!("{} is insecure", quote(url)));
    }
    let connecting = rusd_transport::connect_tcp(&server.host, server.port);
    let failed = |why: &str| format!("{} failed to dial ({why})", quote(url));
    match tokio::time::timeout(DIAL_TIMEOUT, connecting).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(failed(&os_error_text(&error))),
        Err(_) => Err(failed("i/o timeout")),
    }
}

fn urls(found: &[(String, Server)]) -> String {
    found.iter().map(|(url, _)| url.as_str()).collect::<Vec<_>>().join(",")
}

/// Splits `HOST:PORT`. A port that is no number counts as 0, as in etcd.
pub fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']')?,
        None if host.contains(':') => return None,
        None => host,
    };
    Some((host.into(), port.parse().unwrap_or(0)))
}
