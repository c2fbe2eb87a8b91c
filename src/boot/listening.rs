//! Listeners: serves the client, metrics and peer ports.
//!
//! | port | runtime | served from | until |
//! |---|---|---|---|
//! | peers | consensus | before a quorum is awaited | process exit: a leader transfer needs them |
//! | metrics | front | when the member is assembled | the last request has finished |
//! | clients | front | when it has caught up | the first signal; then requests are drained |

use super::{BootError, DRAIN};
use crate::config::KeepAlive;
use crate::grpc::Api;
use crate::grpc::front::Front;
use crate::http;
use crate::http::serve::{self, Counted, Guest, Terms};
use crate::server::Server;
use rusd_transport::{Listening as Open, Port};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

/// The client listeners, and the tokens that stop them.
pub struct Listening {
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

impl Listening {
    /// `front` is the runtime that serves clients.
    pub fn new(front: tokio::runtime::Handle, api: Api, end: CancellationToken) -> Self {
        Self { front, api, shutdown: CancellationToken::new(), tasks: TaskTracker::new(), end }
    }

    /// Serves clients until `shutdown`.
    pub fn serve_clients(&self, client: Vec<Port>, client_http: Vec<Port>) -> Result<(), BootError> {
        let _entered = self.front.enter();
        let front = Front::new(self.api.clone());
        let pages = http::client_router(self.api.clone(), &front);
        let apart = self.api.server.config.keep_alive.questions_apart;
        let (front, traffic, pings) = match client_http.is_empty() {
            true => (front.with_pages(pages.clone()), "grpc+http", Counted::WithoutTls(apart)),
            false => (front, "grpc", Counted::Always(apart)),
        };
        for port in client {
            announce(&port, traffic);
            self.spawn(serve::serve(open(port)?, front.clone(), Terms { pings, ..self.terms(Guest::Client) }));
        }
        for port in client_http {
            announce(&port, "http");
            self.spawn(serve::serve_pages(open(port)?, pages.clone(), self.terms(Guest::Client)));
        }
        Ok(())
    }

    /// Serves the metrics ports until `end`.
    pub fn serve_metrics(&self, ports: Vec<Port>) -> Result<(), BootError> {
        let _entered = self.front.enter();
        for port in ports {
            let terms = Terms { shutdown: self.end.clone(), grace: Duration::ZERO, ..self.terms(Guest::Other) };
            self.front.spawn(serve::serve_router(open(port)?, http::metrics_router(self.api.clone()), terms));
        }
        Ok(())
    }

    fn terms(&self, guest: Guest) -> Terms {
        let (shutdown, keep_alive) = (self.shutdown.clone(), self.api.server.config.keep_alive);
        Terms { endpoint: "client", guest, shutdown, grace: DRAIN, keep_alive, pings: Counted::Never }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn_on(task, &self.front);
    }
}

/// Serves the peer ports: the Raft RPCs, gRPC reflection, and [`http::peer_router`].
pub fn serve_peers(server: &Arc<Server>, service: rusd_network::Service, ports: Vec<Port>) -> Result<(), BootError> {
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(rusd_network::FILE_DESCRIPTOR_SET)
        .build_v1()
        .expect("made from our protocols");
    let services = Routes::new(service.into_server()).add_service(reflection).prepare().into_axum_router();
    let clients_at = server.config.advertise_client_urls.join(" and ");
    let router = services.merge(http::peer_router(server.clone())).fallback(move |request| http::wrong_port(request, clients_at.clone()));
    for port in ports {
        let terms = Terms {
            endpoint: "peer",
            guest: Guest::Other,
            // (5) of `assemble.rs`: this is never cancelled.
            shutdown: CancellationToken::new(),
            grace: Duration::ZERO,
            keep_alive: KeepAlive::default(),
            pings: Counted::Never,
        };
        tokio::spawn(serve::serve_router(open(port)?, router.clone(), terms));
    }
    Ok(())
}

/// Logs how a port is served, with etcd's messages.
fn announce(port: &Port, traffic: &str) {
    if port.takes_plain() {
        tracing::info!(traffic, address = %port, "serving client traffic insecurely; this is strongly discouraged!");
    }
    if port.takes_tls() {
        tracing::info!(traffic, address = %port, "serving client traffic securely");
    }
}

fn open(port: Port) -> Result<Open, BootError> {
    port.listen().map_err(BootError::Listener)
}
