//! `rusd gateway start`: a TCP (layer 4) proxy that forwards each connection to a reachable member,
//! so that clients need only one address.
//!
//! Its checks and messages are those of etcd's gateway. When one side closes, so does the other.

use super::endpoints::{EndpointSource, SrvLookupError, host_and_port};
use super::pool::{self, EndpointPool};
use futures::future::BoxFuture;
use rusd_config::text::os_error_text;
use rusd_gocompat::quote;
use rusd_transport::dns::{self, Server};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader, copy_buf};
use tokio::net::{TcpListener, TcpStream};

/// Copy buffer size.
const BUFFER_BYTES: usize = 32 << 10;
/// Retry delay for unreachable endpoints if the flag is 0.
const DEFAULT_RETRY_DELAY: Duration = Duration::from_secs(5 * 60);
/// Delay after `accept` fails for lack of file descriptors or memory.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The configuration from the flags.
#[derive(Clone, Debug)]
pub struct TcpGateway {
    /// `--listen-addr`.
    pub listen: String,
    /// How to find the members.
    pub members: EndpointSource,
    /// `--retry-delay`.
    pub retry_delay: Duration,
}

/// Why the gateway cannot start.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum GatewayError {
    #[error(transparent)]
    NoRecords(#[from] SrvLookupError),
    #[error("error parsing endpoint {}", quote(.0))]
    Endpoint(String),
    #[error("failed to validate listen address: {0}")]
    Listen(String),
    #[error("failed to resolve listen host: {0}")]
    ListenHost(String),
    #[error("failed to resolve endpoint host: {0}")]
    Host(String),
    #[error(
        "SRV or endpoint ({from}->{to}) should not resolve to the gateway listen addr ({listen})"
    )]
    Circle { from: String, to: SocketAddr, listen: String },
    #[error("no endpoints found")]
    NoEndpoints,
    #[error("listen tcp: address {0}: invalid port")]
    Port(String),
    #[error("listen tcp {address}: bind: {}", os_error_text(.error))]
    Bind { address: SocketAddr, error: io::Error },
}

/// A gateway whose port is bound.
#[derive(Debug)]
pub struct BoundGateway {
    listener: TcpListener,
    pool: Arc<EndpointPool>,
}

impl TcpGateway {
    /// Discovers the members and binds the port.
    ///
    /// # Errors
    /// The flags are invalid, or the port cannot be bound.
    pub async fn bind(&self) -> Result<BoundGateway, GatewayError> {
        let found = self.members.servers().await?;
        let servers = match found.is_empty() {
            false => found.into_iter().map(|(_, server)| server).collect(),
            true => self
                .members
                .endpoints
                .iter()
                .map(|endpoint| server(endpoint))
                .collect::<Result<Vec<_>, _>>()?,
        };
        let (host, port) =
            host_and_port(&self.listen).ok_or_else(|| GatewayError::Listen(self.listen.clone()))?;
        let own =
            dns::addresses(&host).await.map_err(|_| GatewayError::ListenHost(host.clone()))?;
        for server in &servers {
            let addresses = dns::addresses(&server.host)
                .await
                .map_err(|_| GatewayError::Host(server.host.clone()))?;
            if let Some(same) =
                addresses.into_iter().find(|address| server.port == port && own.contains(address))
            {
                return Err(GatewayError::Circle {
                    from: pool::address(server),
                    to: (same, port).into(),
                    listen: self.listen.clone(),
                });
            }
        }
        if servers.is_empty() {
            return Err(GatewayError::NoEndpoints);
        }
        let digits = self.listen.rsplit(':').next().unwrap_or_default();
        digits.parse::<u16>().map_err(|_| GatewayError::Port(digits.into()))?;
        let address = SocketAddr::from((
            *own.iter().find(|address| address.is_ipv4()).unwrap_or(&own[0]),
            port,
        ));
        let listener = TcpListener::bind(address)
            .await
            .map_err(|error| GatewayError::Bind { address, error })?;
        let interval =
            if self.retry_delay.is_zero() { DEFAULT_RETRY_DELAY } else { self.retry_delay };
        let endpoints = servers.iter().map(pool::address).collect::<Vec<_>>().join(",");
        tracing::info!(endpoints, listen = %listener.local_addr().unwrap_or(address), "ready to proxy client requests");
        Ok(BoundGateway { listener, pool: Arc::new(EndpointPool::new(servers, interval)) })
    }
}

/// Parses an endpoint, which may be a URL.
fn server(endpoint: &str) -> Result<Server, GatewayError> {
    let rest = endpoint
        .split_once("://")
        .map_or(endpoint, |(_, rest)| rest.split('/').next().unwrap_or_default());
    let (host, port) = host_and_port(rest).ok_or_else(|| GatewayError::Endpoint(rest.into()))?;
    Ok(Server { host, port, priority: 0, weight: 0 })
}

impl BoundGateway {
    /// Serves forever.
    pub fn serve(self) -> BoxFuture<'static, ()> {
        Box::pin(self.accept_loop())
    }

    async fn accept_loop(self) {
        tokio::spawn(self.pool.clone().ask_roles().await);
        let pool = self.pool.clone();
        tokio::spawn(async move { pool.retry_inactive().await });
        loop {
            match self.listener.accept().await {
                Ok((client, _)) => {
                    let pool = self.pool.clone();
                    tokio::spawn(async move { forward(client, &pool).await });
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::error!(%error, "failed to accept a connection; retrying");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Copies bytes in both directions until either side closes.
async fn forward(mut client: TcpStream, pool: &EndpointPool) {
    let Some((target, mut member)) = pool.connect_to_target().await else { return };
    if let Err(error) = pool::prepare(&client) {
        tracing::debug!(%error, "failed to set socket options; using the system defaults");
    }
    let ((from_client, mut to_client), (from_member, mut to_member)) =
        (client.split(), member.split());
    let mut client_reader = BufReader::with_capacity(BUFFER_BYTES, from_client);
    let mut member_reader = BufReader::with_capacity(BUFFER_BYTES, from_member);
    // An error only means that one side has disconnected.
    tokio::select! {
        _ = copy_buf(&mut client_reader, &mut to_member) => {}
        _ = copy_buf(&mut member_reader, &mut to_client) => target.has_closed.notify_one(),
        () = pool.until_outranked(target) => {}
    }
    let _ = tokio::join!(to_client.shutdown(), to_member.shutdown());
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn bind_error(listen: &str, endpoints: &[&str]) -> String {
        let endpoints = endpoints.iter().map(ToString::to_string).collect();
        let members = EndpointSource { endpoints, ..EndpointSource::default() };
        let gateway = TcpGateway { listen: listen.into(), members, retry_delay: Duration::ZERO };
        gateway.bind().await.expect_err("refused").to_string()
    }

    #[tokio::test]
    async fn configuration_errors_match_etcd() {
        for (listen, endpoints, expected) in [
            ("x", &["a:1"][..], "failed to validate listen address: x"),
            (":0", &["a:1"], "failed to resolve listen host: "),
            ("127.0.0.1:0", &["foo"], "error parsing endpoint \"foo\""),
            ("127.0.0.1:0", &["http://::1:2"], "error parsing endpoint \"::1:2\""),
            ("127.0.0.1:0", &[], "no endpoints found"),
            ("127.0.0.1:99999", &["127.0.0.1:1"], "listen tcp: address 99999: invalid port"),
            (
                "127.0.0.1:0",
                &["http://nowhere.invalid:2/x"],
                "failed to resolve endpoint host: nowhere.invalid",
            ),
            (
                "localhost:23790",
                &["127.0.0.1:23790"],
                "SRV or endpoint (127.0.0.1:23790->127.0.0.1:23790) should not resolve to the \
                 gateway listen addr (localhost:23790)",
            ),
        ] {
            assert_eq!(bind_error(listen, endpoints).await, expected);
        }
        let taken = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = taken.local_addr().expect("it is bound").to_string();
        assert_eq!(
            bind_error(&address, &["127.0.0.1:1"]).await,
            format!("listen tcp {address}: bind: address already in use")
        );
    }
}
