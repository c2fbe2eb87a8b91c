//! Port binding. All ports are bound first, so a process that can't get one exits at once and
//! touches no data. Clients can connect to a bound port that isn't served yet, and wait.

use super::tls_setup::{CLIENT_TLS_SCHEMES, PEER_TLS_SCHEMES, TlsSetup};
use rusd_config::text::os_error_text;
use rusd_config::{Config, urls};
use rusd_transport::Port;
use rusd_transport::tls::Acceptor;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use url::Url;

/// Short, because a live takeover serves nobody until it has the ports.
const BIND_RETRY_DELAY: Duration = Duration::from_millis(10);

/// All bound ports, by flag.
#[derive(Debug)]
pub struct Ports {
    /// `--listen-peer-urls`.
    pub peer: Vec<Port>,
    /// `--listen-client-urls`.
    pub client: Vec<Port>,
    /// `--listen-client-http-urls`.
    pub client_http: Vec<Port>,
    /// `--listen-metrics-urls`.
    pub metrics: Vec<Port>,
}

/// A port can't be bound. The message is Go's.
#[derive(Debug, thiserror::Error)]
#[error("listen {}: bind: {}", target(url), os_error_text(error))]
pub struct PortError {
    /// The flag that configures the port.
    pub flag: &'static str,
    url: Url,
    error: io::Error,
}

impl PortError {
    /// Returns the remedy, if one is known.
    pub fn advice(&self) -> Option<String> {
        let taken = self.error.kind() == io::ErrorKind::AddrInUse;
        let port = self
            .url
            .port_or_known_default()
            .filter(|_| taken && !urls::is_unix(self.url.scheme()))?;
        Some(format!(
            "another process has port {port}, possibly a running member: `ss -ltnp sport = \
             :{port}` shows it, --{} selects another port",
            self.flag
        ))
    }
}

fn target(url: &Url) -> String {
    match urls::is_unix(url.scheme()) {
        true => format!("unix {}", urls::unix_path(url).display()),
        false => format!(
            "tcp {}:{}",
            url.host_str().unwrap_or_default(),
            url.port_or_known_default().unwrap_or(0)
        ),
    }
}

impl Ports {
    /// Binds all ports. If one of them fails, none stays bound.
    pub fn bind(config: &Config, secured: &TlsSetup) -> Result<Self, PortError> {
        let each = |flag: &'static str, urls: &[Url], acceptor: Option<&Arc<Acceptor>>| {
            let schemes = if flag.starts_with("listen-client") {
                CLIENT_TLS_SCHEMES
            } else {
                PEER_TLS_SCHEMES
            };
            bind(flag, urls, acceptor.map(|acceptor| (schemes, acceptor)), config.socket_reuse_port)
        };
        Ok(Self {
            peer: each("listen-peer-urls", &config.listen_peer_urls, secured.peers.as_ref())?,
            client: each(
                "listen-client-urls",
                &config.listen_client_urls,
                secured.clients.as_ref(),
            )?,
            client_http: each(
                "listen-client-http-urls",
                &config.listen_client_http_urls,
                secured.clients.as_ref(),
            )?,
            metrics: each(
                "listen-metrics-urls",
                &config.listen_metrics_urls,
                secured.metrics.as_ref(),
            )?,
        })
    }

    /// Like [`Self::bind`], retrying for `timeout`.
    pub fn bind_within(
        config: &Config,
        secured: &TlsSetup,
        timeout: Duration,
    ) -> Result<Self, PortError> {
        let started = Instant::now();
        loop {
            match Self::bind(config, secured) {
                Err(_) if started.elapsed() < timeout => std::thread::sleep(BIND_RETRY_DELAY),
                bound => return bound,
            }
        }
    }

    /// Replaces port 0 with the chosen port, in the listen URLs that these ports were bound from.
    pub fn resolve(&self, config: &mut Config) {
        for (ports, urls) in [
            (&self.peer, &mut config.listen_peer_urls),
            (&self.client, &mut config.listen_client_urls),
            (&self.client_http, &mut config.listen_client_http_urls),
            (&self.metrics, &mut config.listen_metrics_urls),
        ] {
            for (port, index) in ports.iter().zip(bind_order(urls)) {
                if let Some(number) = port.tcp_port() {
                    urls[index].set_port(Some(number)).expect("a TCP URL has a host");
                }
            }
        }
    }
}

/// Binds the ports of one flag. URLs with and without TLS may share a port. `tls` has the schemes
/// that mean TLS, and the acceptor for the handshakes.
fn bind(
    flag: &'static str,
    urls: &[Url],
    tls: Option<(&[&str], &Arc<Acceptor>)>,
    reuse_port: bool,
) -> Result<Vec<Port>, PortError> {
    let port = |index: usize| {
        let url = &urls[index];
        let address = target(url);
        let port = Port::bind(url, reuse_port).map_err(|error| PortError {
            flag,
            url: url.clone(),
            error,
        })?;
        let Some((schemes, acceptor)) = tls else { return Ok(port) };
        let (secure, plain): (Vec<&Url>, Vec<&Url>) = urls
            .iter()
            .filter(|other| target(other) == address)
            .partition(|url| schemes.contains(&url.scheme()));
        Ok(if secure.is_empty() {
            port
        } else {
            port.with_tls(acceptor.clone(), !plain.is_empty())
        })
    };
    bind_order(urls).into_iter().map(port).collect()
}

/// Returns the index of one URL for each port.
fn bind_order(urls: &[Url]) -> Vec<usize> {
    let addresses: Vec<String> = urls.iter().map(target).collect();
    let needs_port = |index: &usize| {
        let address = &addresses[*index];
        address.ends_with(":0") || !addresses[..*index].contains(address)
    };
    let mut order: Vec<usize> = (0..urls.len()).filter(needs_port).collect();
    // `0.0.0.0` comes last, so that it leaves IPv6 to a URL that names such an address.
    order.sort_by_key(|index| urls[*index].host_str() == Some("0.0.0.0"));
    order
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_port_in_use_is_refused_with_its_flag() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let taken = taken.local_addr().expect("it is bound");
        let url = format!("http://{taken}");
        let flags = rusd_config::Flags::read(
            &[
                format!("--listen-metrics-urls={url}"),
                "--listen-peer-urls=http://127.0.0.1:0".into(),
                "--listen-client-urls=http://127.0.0.1:0".into(),
                "--advertise-client-urls=http://127.0.0.1:1".into(),
            ],
            &[],
        )
        .expect("they parse");
        let error = Ports::bind(&Config::new(&flags).expect("a config"), &TlsSetup::default())
            .expect_err("it is taken");
        assert_eq!(
            (error.flag, error.to_string()),
            ("listen-metrics-urls", format!("listen tcp {taken}: bind: address already in use"))
        );
    }
}
