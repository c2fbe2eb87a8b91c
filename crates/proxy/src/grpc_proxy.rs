//! `rusd grpc-proxy start`: forwards RPCs to healthy members, keeps streams open while members
//! fail, and coalesces watches.
//!
//! etcd's proxy also caches serializable reads. That cache misses the writes of other clients, so
//! this one has none.

use super::balancer::{Balancer, KeepaliveConfig};
use super::endpoints::{EndpointSource, SrvLookupError, host_and_port};
use super::forwarder::{Forwarder, MessageLimits};
use super::http_routes;
use super::namespace::Namespace;
use super::resolver::{Resolver, ResolverConfig};
use super::upstream::{Upstream, forward};
use super::watch::Watches;
use axum::Router;
use futures::future::BoxFuture;
use futures::future::{join, join_all};
use rusd_api::etcdserverpb::Member;
use rusd_config::{Config, ConfigError, ParseError};
use rusd_frontend::http::profiles;
use rusd_frontend::http::serve::{self, ConnKind, PingPolicy, ServeOptions};
use rusd_frontend::metrics::Metrics;
use rusd_frontend::{PortError, Ports, TlsSetup, TlsSetupError};
use rusd_transport::Dialer;
use rusd_transport::dns::{self, LookupError};
use rusd_transport::tls::{Connector, Settings, TlsError};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long open RPCs may continue during shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// The configuration from the flags.
#[derive(Clone, Debug)]
pub struct GrpcProxy {
    /// Client-facing settings. To clients the proxy looks like a member, so this is a member's
    /// configuration.
    pub clients: Config,
    /// How to find the members.
    pub members: EndpointSource,
    /// TLS settings for connections to members, if configured.
    pub upstream_tls: Option<Settings>,
    /// Keepalive settings for connections to members.
    pub keepalive: KeepaliveConfig,
    /// `--endpoints-auto-sync-interval`: how often the member list is refreshed; 0 means never.
    pub sync_interval: Duration,
    /// `--advertise-client-url`, which MemberList returns. If it is empty, MemberList returns the
    /// real members.
    pub advertised: String,
    /// `--namespace`.
    pub namespace: Option<Namespace>,
}

/// Why the proxy cannot start.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum ProxyError {
    #[error(transparent)]
    Flags(#[from] ParseError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("only etcd's proxy has --{flag}: {instead}")]
    NotBuilt { flag: &'static str, instead: &'static str },
    #[error("invalid resolver-ttl {0}: --resolver-prefix needs at least 1 second")]
    ResolverTtl(i64),
    #[error("invalid resolver-prefix \"\": --resolver-ttl needs a prefix")]
    NoResolverPrefix,
    #[error("invalid advertise-client-url \"\": --resolver-prefix needs an address to register")]
    NothingToRegister,
    #[error("listen tcp: address {0}: {1}")]
    Address(String, &'static str),
    #[error("listen tcp: {0}")]
    Host(#[from] LookupError),
    #[error(transparent)]
    NoRecords(#[from] SrvLookupError),
    #[error("no endpoints found")]
    NoEndpoints,
    #[error("cert has non empty Common Name ({name}): {file}")]
    NamedCertificate { name: String, file: String },
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Secure(#[from] TlsSetupError),
    #[error(transparent)]
    Port(#[from] PortError),
    #[error("can't use a bound port: {0}")]
    Listener(#[from] std::io::Error),
}

/// A proxy whose ports are bound.
pub struct BoundProxy {
    ports: Ports,
    clients: Config,
    members: Arc<Upstream>,
    sync_interval: Duration,
}

/// Resolves `--listen-addr`. Without a host it means all interfaces.
///
/// # Errors
/// The host cannot be resolved, or the port is invalid.
pub async fn listen_address(text: &str) -> Result<SocketAddr, ProxyError> {
    let (host, _) = host_and_port(text)
        .ok_or_else(|| ProxyError::Address(text.into(), "missing port in address"))?;
    let port = text.rsplit(':').next().unwrap_or_default();
    let port: u16 = port.parse().map_err(|_| ProxyError::Address(port.into(), "invalid port"))?;
    if !host.is_empty() {
        return Ok(dns::address(&host, port).await?);
    }
    // An IPv6 socket also accepts IPv4, but the machine may lack IPv6.
    let has_v6 = std::net::UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    Ok(if has_v6 {
        (Ipv6Addr::UNSPECIFIED, port).into()
    } else {
        (Ipv4Addr::UNSPECIFIED, port).into()
    })
}

impl GrpcProxy {
    /// Discovers the members and binds the ports.
    ///
    /// # Errors
    /// The flags are invalid, or a port cannot be bound.
    pub async fn bind(self) -> Result<BoundProxy, ProxyError> {
        self.bind_with(MessageLimits::default(), None).await
    }

    /// Like [`Self::bind`], for a proxy that limits messages or registers itself.
    ///
    /// # Errors
    /// The flags are invalid, or a port cannot be bound.
    pub async fn bind_with(
        self,
        limits: MessageLimits,
        resolver: Option<ResolverConfig>,
    ) -> Result<BoundProxy, ProxyError> {
        if resolver.is_some() && self.advertised.is_empty() {
            return Err(ProxyError::NothingToRegister);
        }
        let clients = Config { listen_peer_urls: Vec::new(), ..self.clients };
        let ports = Ports::bind(&clients, &TlsSetup::new(&clients)?)?;
        let found = self.members.servers().await?;
        let endpoints = if found.is_empty() {
            self.members.endpoints
        } else {
            found.into_iter().map(|(url, _)| url).collect()
        };
        if endpoints.is_empty() {
            return Err(ProxyError::NoEndpoints);
        }
        let urls = rusd_client::urls_of(&endpoints, self.upstream_tls.is_some());
        let dialer = match &self.upstream_tls {
            Some(settings) => Dialer::new(Arc::new(Connector::new(settings)?)),
            None => Dialer::default(),
        };
        let name = rusd_sys::system().host_name().unwrap_or_default();
        let balancer = Arc::new(Balancer::new(&dialer, &urls, self.keepalive));
        let resolver = resolver.map(|config| {
            let cluster =
                Forwarder { balancer: balancer.clone(), limits: MessageLimits::default() };
            Resolver::new(cluster, config, name.clone(), self.advertised.clone())
        });
        let cluster = Forwarder { balancer, limits };
        let advertised = Some(self.advertised).filter(|url| !url.is_empty());
        let members = Upstream {
            watches: Arc::new(Watches::new(cluster.clone())),
            cluster,
            resolver,
            advertised: advertised.map(|url| Member {
                name,
                client_ur_ls: vec![url],
                ..Member::default()
            }),
            namespace: self.namespace,
            metrics: Arc::new(Metrics::new(false, vec![tokio::runtime::Handle::current()])),
            dialer,
        };
        Ok(BoundProxy {
            ports,
            clients,
            members: Arc::new(members),
            sync_interval: self.sync_interval,
        })
    }
}

impl BoundProxy {
    /// Serves until `stop` is cancelled.
    ///
    /// # Errors
    /// A listener cannot be registered with the runtime.
    pub fn serve(self, stop: CancellationToken) -> BoxFuture<'static, std::io::Result<()>> {
        Box::pin(self.serve_ports(stop))
    }

    async fn serve_ports(self, stop: CancellationToken) -> std::io::Result<()> {
        let Self { ports, clients, members, sync_interval } = self;
        let (pages, keep_alive) = (http_routes::router(members.clone()), clients.keep_alive);
        let options = |conn_kind, pings| ServeOptions {
            endpoint: "client",
            conn_kind,
            shutdown: stop.clone(),
            grace: SHUTDOWN_GRACE,
            keep_alive,
            pings,
        };
        let grpc_routes =
            pages.clone().merge(Router::new().fallback(forward).with_state(members.clone()));
        let grpc_routes =
            if clients.enable_pprof { grpc_routes.merge(profiles::router()) } else { grpc_routes };
        let mut served = Vec::new();
        let client_ports = ports.client.into_iter().map(|port| {
            (
                port,
                &grpc_routes,
                options(ConnKind::Client, PingPolicy::Always(keep_alive.min_ping_interval)),
            )
        });
        let metrics_ports = ports
            .metrics
            .into_iter()
            .map(|port| (port, &pages, options(ConnKind::Other, PingPolicy::Never)));
        for (port, router, options) in client_ports.chain(metrics_ports) {
            let address = port.to_string();
            served.push(serve::serve_with_stream_limit(
                port.listen()?,
                router.clone(),
                clients.max_concurrent_streams,
                options,
            ));
            tracing::info!(address, "listening for gRPC proxy client requests");
        }
        let balancer = &members.cluster.balancer;
        tracing::info!(endpoints = balancer.urls().join(","), "started gRPC proxy");
        rusd_frontend::notify::ready();
        let registration = async {
            if let Some(resolver) = &members.resolver {
                resolver.register(&stop).await;
            }
        };
        tokio::select! {
            _ = join(join_all(served), registration) => {}
            () = balancer.check_health() => {}
            () = balancer.sync_endpoints(sync_interval) => {}
        }
        Ok(())
    }
}
