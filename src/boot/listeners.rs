//! Listeners: serves the client, metrics and peer ports.
//!
//! | port | runtime | served from | until |
//! |---|---|---|---|
//! | peers | consensus | before a quorum is awaited | the very end: a leader transfer needs them |
//! | metrics | front | when the member is assembled | the last request has finished |
//! | clients | front | when it has caught up | the first signal; then requests are drained |
//!
//! Before that, the metrics and client ports answer only health probes.

use super::{BootError, DRAIN_TIMEOUT};
use rusd_config::KeepAlive;
use rusd_frontend::grpc::Api;
use rusd_frontend::grpc::middleware::Middleware;
use rusd_frontend::http;
use rusd_frontend::http::serve::{self, ConnKind, PingPolicy, ServeOptions};
use rusd_frontend::http::startup::{self, Startup};
use rusd_server::Server;
use rusd_transport::{Listener as Open, Port};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

/// A port of a starting member. It answers health probes until it is served.
pub struct WaitingPort {
    listener: Open,
    /// Ends the answering of probes when it is dropped.
    _probes: DropGuard,
    address: String,
    accepts_plaintext: bool,
    accepts_tls: bool,
}

impl WaitingPort {
    /// Begins to answer probes on each of `ports`, on the runtime `front`.
    pub fn open_all(
        ports: Vec<Port>,
        kind: ConnKind,
        startup: &Arc<Startup>,
        front: &tokio::runtime::Handle,
    ) -> Result<Vec<Self>, BootError> {
        let _entered = front.enter();
        let open_one = |port: Port| {
            let address = port.to_string();
            let accepts_plaintext = port.accepts_plaintext();
            let accepts_tls = port.accepts_tls();
            let listener = open(port)?;
            // A connection that arrives now may be served later.
            let listener = if kind == ConnKind::Client { listener.for_clients() } else { listener };
            let served = CancellationToken::new();
            front.spawn(startup::serve(listener.clone(), kind, startup.clone(), served.clone()));
            Ok(Self {
                listener,
                _probes: served.drop_guard(),
                address,
                accepts_plaintext,
                accepts_tls,
            })
        };
        ports.into_iter().map(open_one).collect()
    }

    /// Logs how the port is served, with etcd's messages.
    fn log_serving(&self, traffic: &str) {
        let address = &self.address;
        if self.accepts_plaintext {
            tracing::info!(traffic, %address, "serving client traffic insecurely; this is strongly discouraged!");
        }
        if self.accepts_tls {
            tracing::info!(traffic, %address, "serving client traffic securely");
        }
    }
}

/// The client listeners, and the tokens that stop them.
pub struct Listeners {
    front: tokio::runtime::Handle,
    /// The member.
    pub api: Api,
    /// Stops serving clients.
    pub shutdown: CancellationToken,
    /// One task per client port, each of which waits for its requests.
    pub tasks: TaskTracker,
    /// Stops what must outlive the client requests.
    pub end: CancellationToken,
}

impl Listeners {
    /// `front` is the runtime that serves clients.
    pub fn new(front: tokio::runtime::Handle, api: Api, end: CancellationToken) -> Self {
        Self { front, api, shutdown: CancellationToken::new(), tasks: TaskTracker::new(), end }
    }

    /// Serves clients until `shutdown`.
    pub fn serve_clients(&self, client: Vec<WaitingPort>, client_http: Vec<WaitingPort>) {
        let _entered = self.front.enter();
        let front = Middleware::new(self.api.clone());
        let pages = http::client_router(self.api.clone(), &front);
        let min_ping_interval = self.api.server.config.keep_alive.min_ping_interval;
        let (front, traffic, pings) = match client_http.is_empty() {
            true => (
                front.with_http_routes(pages.clone()),
                "grpc+http",
                PingPolicy::WithoutTls(min_ping_interval),
            ),
            false => (front, "grpc", PingPolicy::Always(min_ping_interval)),
        };
        for port in client {
            port.log_serving(traffic);
            self.spawn(serve::serve(
                port.listener,
                front.clone(),
                ServeOptions { pings, ..self.options(ConnKind::Client) },
            ));
        }
        for port in client_http {
            port.log_serving("http");
            self.spawn(serve::serve_http_with_stream_limit(
                port.listener,
                pages.clone(),
                front.max_concurrent_streams(),
                self.options(ConnKind::Client),
            ));
        }
    }

    /// Serves the metrics ports until `end`.
    pub fn serve_metrics(&self, ports: Vec<WaitingPort>, startup: &Arc<Startup>) {
        let _entered = self.front.enter();
        for port in ports {
            let options = ServeOptions {
                shutdown: self.end.clone(),
                grace: Duration::ZERO,
                ..self.options(ConnKind::Other)
            };
            self.front.spawn(serve::serve_router(
                port.listener,
                startup::with_readyz(http::metrics_router(self.api.clone()), startup.clone()),
                options,
            ));
        }
    }

    fn options(&self, conn_kind: ConnKind) -> ServeOptions {
        let (shutdown, keep_alive) = (self.shutdown.clone(), self.api.server.config.keep_alive);
        ServeOptions {
            endpoint: "client",
            conn_kind,
            shutdown,
            grace: DRAIN_TIMEOUT,
            keep_alive,
            pings: PingPolicy::Never,
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(task, &self.front);
    }
}

/// Few members ever get such a call, so only the first one decodes the descriptors.
static PEER_REFLECTION: LazyLock<Routes> = LazyLock::new(|| {
    let builder = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(rusd_network::FILE_DESCRIPTOR_SET);
    Routes::new(builder.build_v1().expect("made from our protocols"))
});

/// The routes of the peer ports: the Raft RPCs, gRPC reflection, and [`http::peer_router`].
pub fn peer_router(server: &Arc<Server>, service: rusd_network::Service) -> axum::Router {
    let reflection = tower::service_fn(|request: axum::extract::Request| {
        tower::ServiceExt::oneshot(PEER_REFLECTION.clone(), request)
    });
    let services = (service.into_routes().prepare().into_axum_router())
        .route_service("/grpc.reflection.v1.ServerReflection/{*method}", reflection);
    let clients_at = server.config.advertise_client_urls.join(" and ");
    services
        .merge(http::peer_router(server.clone()))
        .fallback(move |request| http::wrong_port(request, clients_at.clone()))
}

/// Serves the peer ports until the runtime stops.
pub fn serve_peers(router: axum::Router, ports: Vec<Port>) -> Result<(), BootError> {
    for port in ports {
        let options = ServeOptions {
            endpoint: "peer",
            conn_kind: ConnKind::Other,
            // (5) of `assemble.rs`: this is never cancelled.
            shutdown: CancellationToken::new(),
            grace: Duration::ZERO,
            keep_alive: KeepAlive::default(),
            pings: PingPolicy::Never,
        };
        tokio::spawn(serve::serve_peers(open(port)?, router.clone(), options));
    }
    Ok(())
}

fn open(port: Port) -> Result<Open, BootError> {
    port.listen().map_err(BootError::Listener)
}
