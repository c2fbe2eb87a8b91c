//! Round-robin load balancer with one connection per member. While a member is down, its connection
//! fails over to another. The endpoints can be synced periodically from the member list.

use crate::identity::remote;
use crate::pb::etcdserverpb::cluster_client::ClusterClient;
use crate::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::pb::etcdserverpb::{MemberListRequest, StatusRequest};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, RwLock};
use rusd_transport::limits::{
    MAX_ERROR_RESETS, MAX_RESPONSE_HEADER_BYTES, PROXY_CONNECTION_WINDOW_BYTES,
    PROXY_STREAM_WINDOW_BYTES,
};
use rusd_transport::{Dialer, Stream};
use std::io;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, TimeoutExpired};

/// Connect timeout, as in etcd's proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often unreachable members are probed for failback.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(5);
/// grpc-go's minimum keepalive interval. Members close connections that ping too often.
const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// HTTP/2 keepalive settings for connections to members.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeepaliveConfig {
    /// Idle time before a ping; at least 10 s.
    pub interval: Duration,
    /// Timeout for the ping's acknowledgement.
    pub timeout: Duration,
    /// Whether to ping while no RPC is open.
    pub when_idle: bool,
}

/// Balances RPCs across the members.
pub struct Balancer {
    backends: RwLock<Arc<Vec<Backend>>>,
    next_index: AtomicUsize,
    endpoint: Endpoint,
    dialer: Dialer,
}

struct Backend {
    route: Arc<Route>,
    channel: Mutex<Channel>,
}

/// How to connect to a member.
struct Route {
    dialer: Dialer,
    /// The member's own URL, then the fallbacks.
    urls: Vec<String>,
    /// Whether the connection goes to another member.
    is_failed_over: AtomicBool,
}

impl Balancer {
    /// Creates a balancer for these URLs. It connects lazily.
    pub fn new(dialer: &Dialer, urls: &[String], keepalive: KeepaliveConfig) -> Self {
        let endpoint = Endpoint::from_static("http://localhost")
            .initial_stream_window_size(PROXY_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(PROXY_CONNECTION_WINDOW_BYTES)
            .http2_max_header_list_size(MAX_RESPONSE_HEADER_BYTES)
            .http2_max_local_error_reset_streams(MAX_ERROR_RESETS)
            .http2_keep_alive_interval(keepalive.interval.max(KEEPALIVE_INTERVAL_MIN))
            .keep_alive_timeout(keepalive.timeout)
            .keep_alive_while_idle(keepalive.when_idle);
        let balancer = Self {
            backends: RwLock::default(),
            next_index: AtomicUsize::new(0),
            endpoint,
            dialer: dialer.clone().for_clients(),
        };
        balancer.set_endpoints(urls);
        balancer
    }

    /// Sends new RPCs to these URLs. Open RPCs are unaffected.
    fn set_endpoints(&self, urls: &[String]) {
        let backend = |first| {
            let mut urls = urls.to_vec();
            urls.rotate_left(first);
            let route =
                Arc::new(Route { dialer: self.dialer.clone(), urls, is_failed_over: false.into() });
            Backend { channel: Mutex::new(route.channel(&self.endpoint)), route }
        };
        *self.backends.write() = Arc::new((0..urls.len()).map(backend).collect());
    }

    /// Returns the current endpoints.
    pub fn urls(&self) -> Vec<String> {
        self.backends.read().first().map(|backend| backend.route.urls.clone()).unwrap_or_default()
    }

    /// Returns the next channel, round-robin.
    pub fn next(&self) -> Channel {
        let (next_index, backends) =
            (self.next_index.fetch_add(1, Ordering::Relaxed), self.backends.read().clone());
        backends[next_index % backends.len()].channel.lock().clone()
    }

    /// Periodically sets the endpoints to those of all started voters. An interval of 0 disables
    /// this. Never returns.
    pub async fn sync_endpoints(&self, interval: Duration) {
        if interval.is_zero() {
            return std::future::pending().await;
        }
        loop {
            tokio::time::sleep(interval).await;
            let result = tokio::time::timeout(CONNECT_TIMEOUT, self.members()).await;
            match result
                .unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded")))
            {
                Ok(urls) if urls.is_empty() || same(&urls, &self.urls()) => {}
                Ok(urls) => {
                    tracing::info!(endpoints = urls.join(","), "endpoints changed");
                    self.set_endpoints(&urls);
                }
                Err(status) => tracing::warn!(
                    error = status.message(),
                    "failed to sync endpoints from the member list"
                ),
            }
        }
    }

    /// Returns the voters' advertised client URLs.
    async fn members(&self) -> Result<Vec<String>, Status> {
        let response = ClusterClient::new(self.next())
            .member_list(MemberListRequest { linearizable: true })
            .await?;
        let members = response
            .into_inner()
            .members
            .into_iter()
            .filter(|member| !member.name.is_empty() && !member.is_learner);
        Ok(remote::urls_of(
            &members.flat_map(|member| member.client_ur_ls).collect::<Vec<_>>(),
            false,
        ))
    }

    /// Moves connections back to their own members once those recover. Open RPCs are unaffected.
    /// Never returns.
    pub async fn fail_back(&self) {
        loop {
            tokio::time::sleep(FAILBACK_INTERVAL).await;
            let backends = self.backends.read().clone();
            for backend in backends
                .iter()
                .filter(|backend| backend.route.is_failed_over.load(Ordering::Relaxed))
            {
                if backend.route.connect(&backend.route.urls[0]).await.is_ok() {
                    backend.route.is_failed_over.store(false, Ordering::Relaxed);
                    *backend.channel.lock() = backend.route.channel(&self.endpoint);
                    tracing::info!(url = backend.route.urls[0], "member reachable again");
                }
            }
        }
    }
}

/// Maps a transport failure to the status of an unavailable server, so that clients know that they
/// may retry.
pub(super) fn upstream_error(status: Status) -> Status {
    // Only local errors have a source. Any other status came from a member.
    match std::error::Error::source(&status) {
        None => status,
        Some(_) if status.message() == TimeoutExpired(()).to_string() => {
            Status::deadline_exceeded("context deadline exceeded")
        }
        Some(_) => Status::unavailable(status.message()),
    }
}

/// Whether both have the same URLs in any order.
fn same(one: &[String], other: &[String]) -> bool {
    one.len() == other.len() && one.iter().all(|url| other.contains(url))
}

impl Route {
    fn channel(self: &Arc<Self>, endpoint: &Endpoint) -> Channel {
        let route = self.clone();
        endpoint.connect_with_connector_lazy(tower::service_fn(move |_: http::Uri| {
            let route = route.clone();
            async move { route.dial().await.map(TokioIo::new) }
        }))
    }

    async fn dial(&self) -> io::Result<Stream> {
        let mut last = io::Error::new(io::ErrorKind::AddrNotAvailable, "no endpoint");
        for (at, url) in self.urls.iter().enumerate() {
            match self.connect(url).await {
                Ok(stream) => {
                    let was_failed_over = self.is_failed_over.swap(at > 0, Ordering::Relaxed);
                    if at > 0 && !was_failed_over {
                        tracing::warn!(url = self.urls[0], error = %last, instead = url, "member unreachable; failing over to another member");
                    }
                    return Ok(stream);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn connect(&self, url: &String) -> io::Result<Stream> {
        let reached = async {
            let stream = self.dialer.dial(slice::from_ref(url)).await?;
            self.probe(url).await.map(|()| stream)
        };
        tokio::time::timeout(CONNECT_TIMEOUT, reached)
            .await
            .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// Checks that the member serves RPCs. A starting member accepts connections long before it
    /// does.
    async fn probe(&self, url: &str) -> io::Result<()> {
        let endpoint = Endpoint::from_static("http://localhost");
        let channel =
            remote::channel(&endpoint, self.dialer.clone(), vec![url.to_owned()], CONNECT_TIMEOUT);
        match MaintenanceClient::new(channel).status(StatusRequest {}).await {
            // An error response also shows that it is serving.
            Err(status) if std::error::Error::source(&status).is_some() => {
                Err(io::Error::other(status))
            }
            _ => Ok(()),
        }
    }
}
