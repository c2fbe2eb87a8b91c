//! Round-robin load balancer with health checks and one connection per member.
//!
//! The check is a linearizable read, so it finds members that hang, lag, have no quorum or are
//! learners. It needs no credentials: a member reaches the quorum before it refuses the caller.
//!
//! A standby passes that check, but refuses writes. It counts as a learner while any voter
//! responds. Without one it gets the requests, so that serializable reads go on.

use rusd_api::etcdserverpb::kv_client::KvClient;
use rusd_api::etcdserverpb::{
    MemberListRequest, MemberListResponse, RangeRequest, StatusRequest, StatusResponse,
};
use rusd_client::{
    DEADLINE_EXCEEDED, EndpointConnector, KeepAlive, NO_LEADER, NO_RESPONSE, NOT_FOR_LEARNERS,
    ROLE_HEADER, method, urls_of,
};
use rusd_transport::Dialer;
use rusd_transport::limits::{PROXY_CONNECTION_WINDOW_BYTES, PROXY_STREAM_WINDOW_BYTES};
use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// Connect timeout, as in etcd's proxy.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between the checks of a healthy member.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time between the checks of any other member.
const RECHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Outlasts an election with the default timeouts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stream that requires a leader goes without one: a member's three election timeouts.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);
/// grpc-go's minimum keepalive interval. Members close connections that ping too often.
const MIN_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// HTTP/2 keepalive settings for connections to members.
pub type KeepaliveConfig = KeepAlive;

/// Balances RPCs across the healthiest members.
pub struct Balancer {
    backends: watch::Sender<Vec<Backend>>,
    next_index: AtomicUsize,
    disconnects: AtomicU64,
    connector: EndpointConnector,
}

struct Backend {
    url: String,
    /// What requests go by: `checked`, unless this is a standby beside a voter.
    health: Health,
    checked: Health,
    is_standby: bool,
    /// Why it is not healthy.
    error: String,
    /// `None` while it is down.
    connection: Option<Connection>,
}

/// The result of the last check, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Healthy,
    /// It still serves serializable reads.
    Leaderless,
    /// The check has timed out, or it or an RPC has failed.
    Suspect,
    Learner,
    Down,
}

/// The connection to one member. It does not reconnect.
#[derive(Clone)]
pub(super) struct Connection {
    pub url: Arc<str>,
    pub channel: Channel,
    check_now: Arc<Notify>,
}

impl Balancer {
    /// Creates a balancer for these URLs. It connects once [`Self::check_health`] runs.
    pub fn new(dialer: &Dialer, urls: &[String], keepalive: KeepaliveConfig) -> Self {
        let interval = keepalive.interval.max(MIN_KEEPALIVE_INTERVAL);
        let balancer = Self {
            backends: watch::Sender::default(),
            next_index: AtomicUsize::new(0),
            disconnects: AtomicU64::new(0),
            connector: EndpointConnector {
                keep_alive: KeepAlive { interval, ..keepalive },
                stream_window_bytes: PROXY_STREAM_WINDOW_BYTES,
                connection_window_bytes: PROXY_CONNECTION_WINDOW_BYTES,
                ..EndpointConnector::new(dialer.clone())
            },
        };
        balancer.set_endpoints(urls);
        balancer
    }

    /// Endpoints that stay keep their connections. Returns whether anything changed.
    fn set_endpoints(&self, urls: &[String]) -> bool {
        self.backends.send_if_modified(|backends| {
            let before = backends.len();
            backends.retain(|backend| urls.contains(&backend.url));
            let kept = backends.len();
            for url in urls {
                if backends.iter().all(|backend| backend.url != *url) {
                    backends.push(Backend {
                        url: url.clone(),
                        health: Health::Down,
                        checked: Health::Down,
                        is_standby: false,
                        error: String::new(),
                        connection: None,
                    });
                }
            }
            rank(backends);
            kept != before || kept != backends.len()
        })
    }

    /// Returns the current endpoints, the healthiest first.
    pub fn urls(&self) -> Vec<String> {
        let backends = self.backends.borrow();
        let mut sorted: Vec<_> = backends.iter().collect();
        sorted.sort_by_key(|backend| backend.health);
        sorted.into_iter().map(|backend| backend.url.clone()).collect()
    }

    /// Waits for a connection to a voter, or to a learner if all endpoints are learners.
    pub(super) async fn pick(&self) -> Connection {
        let is_usable = |backends: &[Backend]| {
            backends.iter().any(|backend| backend.health < Health::Learner)
                || backends.iter().all(|backend| backend.health == Health::Learner)
        };
        let mut changes = self.backends.subscribe();
        loop {
            let is_ready = is_usable(&changes.borrow_and_update());
            if is_ready && let Ok(connection) = self.pick_now() {
                return connection;
            }
            changes.changed().await.expect("the balancer holds the sender");
        }
    }

    /// Like [`Self::pick`], but returns one of `tried` only if no other member is healthy.
    pub(super) async fn pick_avoiding(&self, tried: &[Arc<str>]) -> Connection {
        let next = self.pick().await;
        if tried.contains(&next.url) { self.pick_other(tried).unwrap_or(next) } else { next }
    }

    /// Returns the next of the healthiest connections, even if that is a learner's.
    pub(super) fn pick_now(&self) -> Result<Connection, Status> {
        let backends = self.backends.borrow();
        let best = backends.iter().map(|backend| backend.health).min();
        let mut equals = backends.iter().filter(|backend| Some(backend.health) == best);
        let turn = self.next_index.fetch_add(1, Ordering::Relaxed) % equals.clone().count().max(1);
        let connection = equals.nth(turn).and_then(|backend| backend.connection.clone());
        connection.ok_or_else(|| unreachable(&backends))
    }

    /// Returns a healthy member that is not among `tried`.
    pub(super) fn pick_other(&self, tried: &[Arc<str>]) -> Option<Connection> {
        let backends = self.backends.borrow();
        let healthy = backends.iter().filter(|backend| backend.health == Health::Healthy);
        let mut connections = healthy.filter_map(|backend| backend.connection.as_ref());
        connections.find(|connection| !tried.contains(&connection.url)).cloned()
    }

    /// Avoids a member until its next check, because an RPC has found its connection closed.
    pub(super) fn suspect(&self, failed: &Connection) {
        let is_failed = |own: &Connection| Arc::ptr_eq(&own.check_now, &failed.check_now);
        self.backends.send_if_modified(|backends| {
            let backend = backends.iter_mut().find(|backend| {
                backend.checked < Health::Suspect
                    && backend.connection.as_ref().is_some_and(is_failed)
            });
            let Some(backend) = backend else { return false };
            backend.checked = Health::Suspect;
            rank(backends)
        });
        failed.check_now.notify_one();
    }

    /// Notes that a member has refused an RPC as a standby does. Returns whether a voter may be
    /// among the others.
    pub(super) fn refused_by(&self, standby: &Connection) -> bool {
        self.backends.send_if_modified(|backends| {
            let found = backends.iter_mut().filter(|backend| *backend.url == *standby.url);
            found.for_each(|backend| backend.is_standby = true);
            rank(backends)
        });
        self.backends.borrow().iter().any(|it| !it.is_standby && it.checked != Health::Learner)
    }

    /// How many connections to members have been lost.
    pub(super) fn disconnects(&self) -> u64 {
        self.disconnects.load(Ordering::Relaxed)
    }

    /// Returns once another member has been healthy for `grace`, and this one has not.
    pub(super) async fn superseded(&self, url: &str, grace: Duration) -> Status {
        self.persists(grace, |backends| {
            let mut healthy = backends.iter().filter(|backend| backend.health == Health::Healthy);
            let is_superseded =
                healthy.clone().count() > 0 && healthy.all(|backend| backend.url != url);
            is_superseded.then(|| Status::unavailable("the member has failed its health check"))
        })
        .await
    }

    /// Whether a member says that there is no leader, and none proves it wrong.
    pub(super) fn is_leaderless(&self) -> bool {
        let best = self.backends.borrow().iter().map(|backend| backend.health).min();
        best == Some(Health::Leaderless)
    }

    /// Waits until the members that get requests reach a quorum. Their last checks may predate the
    /// leader's failure, so they are checked again.
    pub(super) async fn wait_for_quorum(&self) {
        loop {
            let mut urls = Vec::new();
            let mut checks = Vec::new();
            while let Some(connection) = self.pick_other(&urls) {
                urls.push(connection.url);
                checks.push(check(connection.channel));
            }
            let results = futures::future::join_all(checks).await;
            if results.iter().map(|check| check.health).max() == Some(Health::Healthy) {
                return;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Waits for the error that ends the streams which require a leader.
    pub(super) async fn leader_lost(&self) -> Status {
        self.persists(LEADER_TIMEOUT, |backends| {
            match backends.iter().map(|backend| backend.health).min()? {
                Health::Healthy | Health::Suspect => None,
                Health::Leaderless => Some(Status::unavailable(NO_LEADER)),
                Health::Learner | Health::Down => Some(unreachable(backends)),
            }
        })
        .await
    }

    /// Waits until there has been a `fault` for `duration` without a break.
    async fn persists(
        &self,
        duration: Duration,
        fault: impl Fn(&[Backend]) -> Option<Status>,
    ) -> Status {
        let mut changes = self.backends.subscribe();
        loop {
            drop(changes.wait_for(|backends| fault(backends).is_some()).await);
            let recovery = changes.wait_for(|backends| fault(backends).is_none());
            let has_lasted = timeout(duration, recovery).await.is_err();
            if has_lasted && let Some(status) = fault(&changes.borrow()) {
                return status;
            }
        }
    }

    /// Keeps a connection to each endpoint, and checks it. Never returns.
    pub async fn check_health(self: &Arc<Self>) {
        let mut changes = self.backends.subscribe();
        let mut monitors = HashMap::new();
        loop {
            let urls = self.urls();
            monitors.retain(|url, _| urls.contains(url));
            for url in urls {
                monitors.entry(url.clone()).or_insert_with(|| {
                    AbortOnDropHandle::new(tokio::spawn(self.clone().monitor(url)))
                });
            }
            changes.changed().await.expect("the balancer holds the sender");
        }
    }

    async fn monitor(self: Arc<Self>, url: String) {
        loop {
            let error = match timeout(CONNECT_TIMEOUT, self.connector.connect(&url)).await {
                Ok(Ok(channel)) => {
                    let url = url.as_str().into();
                    self.check_until_closed(Connection { url, channel, check_now: Arc::default() })
                        .await;
                    self.disconnects.fetch_add(1, Ordering::Relaxed);
                    "connection closed".into()
                }
                Ok(Err(error)) => error.reason(),
                Err(_) => NO_RESPONSE.into(),
            };
            self.record(&url, Check { health: Health::Down, error, is_standby: None }, None);
            sleep(RECHECK_INTERVAL).await;
        }
    }

    async fn check_until_closed(&self, connection: Connection) {
        loop {
            let check = check(connection.channel.clone()).await;
            let health = check.health;
            let interval = match health {
                Health::Down => return,
                Health::Healthy | Health::Learner => CHECK_INTERVAL,
                Health::Leaderless | Health::Suspect => RECHECK_INTERVAL,
            };
            self.record(&connection.url, check, Some(connection.clone()));
            tokio::select! {
                () = sleep(interval) => {}
                () = connection.check_now.notified() => {}
            }
            // Reads that keep failing would trigger alerts on a learner.
            while health == Health::Learner && is_learner(connection.channel.clone()).await {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    fn record(&self, url: &str, check: Check, connection: Option<Connection>) {
        let Check { health, error, is_standby } = check;
        let mut was_failing = false;
        self.backends.send_if_modified(|backends| {
            let Some(backend) = backends.iter_mut().find(|backend| backend.url == url) else {
                return false;
            };
            was_failing = !std::mem::replace(&mut backend.error, error.clone()).is_empty();
            backend.connection = connection;
            backend.checked = health;
            backend.is_standby = is_standby.unwrap_or(backend.is_standby);
            rank(backends)
        });
        match (was_failing, error.is_empty()) {
            (true, true) => tracing::info!(url, "member reachable again"),
            (false, false) => tracing::warn!(url, error, "member failed its health check"),
            _ => {}
        }
    }

    /// Periodically sets the endpoints to those of all started voters. An interval of 0 disables
    /// this. Never returns.
    pub async fn sync_endpoints(&self, interval: Duration) {
        if interval.is_zero() {
            return std::future::pending().await;
        }
        loop {
            sleep(interval).await;
            let result = timeout(CONNECT_TIMEOUT, self.members()).await;
            match result.unwrap_or_else(|_| Err(Status::deadline_exceeded(DEADLINE_EXCEEDED))) {
                Ok(urls) => {
                    if !urls.is_empty() && self.set_endpoints(&urls) {
                        tracing::info!(endpoints = urls.join(","), "endpoints changed");
                    }
                }
                Err(status) => tracing::warn!(
                    error = status.message(),
                    "failed to sync endpoints from the member list"
                ),
            }
        }
    }

    /// Returns the voters' advertised client URLs. A member list has none of a standby, so the
    /// known ones stay while it has any. They may be the next voters.
    async fn members(&self) -> Result<Vec<String>, Status> {
        let request = MemberListRequest { linearizable: true };
        let response: MemberListResponse =
            rusd_client::unary(self.pick().await.channel, method::MEMBER_LIST, &request).await?;
        let has_standbys =
            response.members.iter().any(|it| it.is_learner && it.client_ur_ls.is_empty());
        let voters = response
            .members
            .into_iter()
            .filter(|member| !member.name.is_empty() && !member.is_learner);
        let mut urls =
            urls_of(&voters.flat_map(|member| member.client_ur_ls).collect::<Vec<_>>(), false);
        if has_standbys {
            // One that has not responded yet may be a standby too.
            let backends = self.backends.borrow();
            let standbys = backends.iter().filter(|it| it.is_standby || it.checked == Health::Down);
            urls.extend(standbys.map(|it| it.url.clone()));
        }
        Ok(urls)
    }
}

/// Derives each backend's health from the checks. Returns whether any has changed.
fn rank(backends: &mut [Backend]) -> bool {
    let has_voter = backends.iter().any(|it| !it.is_standby && it.checked <= Health::Leaderless);
    backends.iter_mut().fold(false, |has_changed, it| {
        let health =
            if it.is_standby && has_voter { it.checked.max(Health::Learner) } else { it.checked };
        (std::mem::replace(&mut it.health, health) != health) | has_changed
    })
}

/// The result of a health check.
struct Check {
    health: Health,
    /// The reason, unless it is healthy.
    error: String,
    /// `None` without a response.
    is_standby: Option<bool>,
}

async fn check(channel: Channel) -> Check {
    let range = RangeRequest { key: "health".into(), count_only: true, ..Default::default() };
    let mut request = Request::new(range);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    let healthy = |headers: &MetadataMap| Check {
        health: Health::Healthy,
        error: String::new(),
        is_standby: Some(headers.contains_key(ROLE_HEADER)),
    };
    let status = match timeout(CHECK_TIMEOUT, KvClient::new(channel).range(request)).await {
        Ok(Ok(response)) => return healthy(response.metadata()),
        Ok(Err(status)) => status,
        Err(_) => {
            return Check { health: Health::Suspect, error: NO_RESPONSE.into(), is_standby: None };
        }
    };
    let is_standby = status.metadata().contains_key(ROLE_HEADER);
    let health = match (status.code(), status.message()) {
        _ if status.source().is_some() => Health::Down,
        (_, NOT_FOR_LEARNERS) => Health::Learner,
        (_, NO_LEADER) => Health::Leaderless,
        // It is behind.
        (Code::Unavailable, _) if is_standby => Health::Leaderless,
        // Authentication, or a rate limit.
        (
            Code::InvalidArgument
            | Code::Unauthenticated
            | Code::PermissionDenied
            | Code::ResourceExhausted,
            _,
        ) => return healthy(status.metadata()),
        _ => Health::Suspect,
    };
    Check {
        health,
        error: status.message().into(),
        is_standby: (health != Health::Down).then_some(is_standby),
    }
}

/// False also if the member does not say, as with authentication.
async fn is_learner(channel: Channel) -> bool {
    let status = rusd_client::unary(channel, method::STATUS, &StatusRequest {});
    matches!(timeout(CHECK_TIMEOUT, status).await, Ok(Ok(StatusResponse { is_learner: true, .. })))
}

fn unreachable(backends: &[Backend]) -> Status {
    let mut errors = backends.iter().map(|backend| backend.error.as_str());
    let error = errors.find(|error| !error.is_empty()).unwrap_or(NO_RESPONSE);
    Status::unavailable(format!("no member is reachable: {error}"))
}
