//! The TCP gateway's endpoint pool: load balancing and failover. An endpoint that fails to connect
//! is deactivated, and retried after a delay, or as soon as no other is left.
//!
//! A gateway's client has no other endpoint to try, so it gets a standby only if no voter is left.
//! The pool asks each endpoint for its role. A voter that becomes a standby makes its clients
//! connect again by itself.

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::RngExt;
use rusd_transport::dns::Server;
use socket2::{SockRef, TcpKeepalive};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// TCP keepalive interval, as in Go.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Connect timeout. The kernel's own would keep the client waiting for two minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Among weighted servers, one with weight 0 is chosen once in this many times (RFC 2782: "a very
/// small chance").
const ZERO_WEIGHT_ODDS: u32 = 100;

/// Time between two questions for an endpoint's role. A former voter allows for twice as much.
const ROLE_INTERVAL: Duration = Duration::from_secs(1);
/// For the connection, and again for the response.
const ROLE_TIMEOUT: Duration = Duration::from_secs(1);
/// A server that does not understand the question may log it. It is asked again only after this
/// long, and once it has closed a connection, as it does for an upgrade.
const UNKNOWN_ROLE_INTERVAL: Duration = Duration::from_secs(60);

/// What is known of an endpoint's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Voter,
    Unknown,
    /// Also a learner, or a voter that is about to be removed.
    Standby,
    /// Its host does not respond.
    Absent,
}

impl Role {
    /// The lowest is chosen.
    fn rank(self) -> u8 {
        match self {
            Self::Voter | Self::Unknown => 0,
            Self::Standby => 1,
            Self::Absent => 2,
        }
    }
}

/// All endpoints.
#[derive(Debug)]
pub struct EndpointPool {
    members: Vec<Target>,
    next_index: AtomicUsize,
    interval: Duration,
}

/// One endpoint.
#[derive(Debug)]
pub(super) struct Target {
    server: Server,
    is_active: AtomicBool,
    role: Mutex<Role>,
    /// Notified when it has closed a client's connection.
    pub has_closed: Notify,
}

impl Target {
    fn role(&self) -> Role {
        *self.role.lock()
    }

    fn activate(&self) {
        if !self.is_active.swap(true, Ordering::Relaxed) {
            tracing::info!(address = %self, "activated");
        }
    }

    async fn reactivate(&self) -> io::Result<TcpStream> {
        connect(&self.server).await.inspect(|_| self.activate())
    }

    /// Updates its role. Returns false if it has not understood the question.
    async fn ask_role(&self) -> bool {
        // Without a response, a voter may be restarting, and return as a standby.
        let doubted = if self.role() == Role::Voter { Role::Unknown } else { self.role() };
        let mut head = *b"HTTP/1.1 000";
        let (role, is_understood) = match timeout(ROLE_TIMEOUT, connect(&self.server)).await {
            Err(_) => (Role::Absent, true),
            Ok(Err(_)) => (doubted, true),
            Ok(Ok(mut stream)) => {
                let exchange = async {
                    stream.write_all(rusd_client::ROLE_REQUEST).await?;
                    stream.read_exact(&mut head).await
                };
                match (timeout(ROLE_TIMEOUT, exchange).await, &head) {
                    (Err(_), _) => (doubted, true),
                    (Ok(Ok(_)), b"HTTP/1.1 200") => (Role::Voter, true),
                    (Ok(Ok(_)), b"HTTP/1.1 503") => (Role::Standby, true),
                    // A member that stops may also close the connection.
                    (Ok(_), _) => (Role::Unknown, self.role() != Role::Unknown),
                }
            }
        };
        *self.role.lock() = role;
        is_understood
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", address(&self.server))
    }
}

/// Returns `HOST:PORT`.
pub fn address(server: &Server) -> String {
    let Server { host, port, .. } = server;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

impl EndpointPool {
    /// All endpoints start active. Inactive ones are retried every `interval`.
    pub fn new(servers: Vec<Server>, interval: Duration) -> Self {
        let target = |server| Target {
            server,
            is_active: true.into(),
            role: Mutex::new(Role::Unknown),
            has_closed: Notify::new(),
        };
        let members = servers.into_iter().map(target).collect();
        Self { members, next_index: AtomicUsize::new(0), interval }
    }

    /// Connects to an endpoint; `None` if none is reachable.
    pub async fn connect(&self) -> Option<TcpStream> {
        Some(self.connect_to_target().await?.1)
    }

    pub(super) async fn connect_to_target(&self) -> Option<(&Target, TcpStream)> {
        let mut inactive: FuturesUnordered<_> = self
            .members
            .iter()
            .filter(|member| !member.is_active.load(Ordering::Relaxed))
            .map(|member| async move { (member, member.reactivate().await) })
            .collect();
        while let Some(member) = self.choose() {
            match connect(&member.server).await {
                Ok(stream) => return Some((member, stream)),
                Err(error) => {
                    member.is_active.store(false, Ordering::Relaxed);
                    tracing::warn!(address = %member, interval = ?self.interval, %error, "deactivated endpoint");
                }
            }
        }
        while let Some((member, outcome)) = inactive.next().await {
            if let Ok(stream) = outcome {
                return Some((member, stream));
            }
        }
        None
    }

    fn active(&self) -> impl Iterator<Item = &Target> {
        self.members.iter().filter(|member| member.is_active.load(Ordering::Relaxed))
    }

    /// The endpoints whose roles matter.
    fn alternatives(&self) -> &[Target] {
        if self.members.len() > 1 { &self.members } else { &[] }
    }

    /// Asks each endpoint for its role, and then returns the task that keeps asking.
    pub(super) async fn ask_roles(self: Arc<Self>) -> impl Future<Output = ()> {
        let understood = join_all(self.alternatives().iter().map(Target::ask_role)).await;
        async move {
            let all = self.members.iter().zip(understood);
            join_all(all.map(|(member, is_understood)| self.follow_role(member, is_understood)))
                .await;
        }
    }

    async fn follow_role(&self, member: &Target, mut is_understood: bool) {
        loop {
            sleep(if is_understood { ROLE_INTERVAL } else { UNKNOWN_ROLE_INTERVAL }).await;
            if !is_understood {
                member.has_closed.notified().await;
            }
            is_understood = member.ask_role().await;
            // The retry delay must not keep clients from the last voter.
            if member.role() == Role::Voter && self.active().all(|it| it.role().rank() > 0) {
                member.activate();
            }
        }
    }

    /// Resolves if a connection that is made now leads to a standby, once there is a voter.
    pub(super) async fn until_outranked(&self, member: &Target) {
        while member.role() != Role::Voter && !self.alternatives().is_empty() {
            if member.role() == Role::Standby && self.active().any(|it| it.role() == Role::Voter) {
                return;
            }
            sleep(ROLE_INTERVAL).await;
        }
        std::future::pending().await
    }

    /// Selects among the voters by RFC 2782: lowest priority first, then by weight. Endpoints
    /// without weights are used round-robin.
    fn choose(&self) -> Option<&Target> {
        let ranked = Vec::from_iter(self.active().map(|member| (member.role().rank(), member)));
        let best = ranked.iter().map(|(rank, _)| *rank).min()?;
        let active = || ranked.iter().filter(|(rank, _)| *rank == best).map(|(_, member)| *member);
        let first = active().map(|member| member.server.priority).min()?;
        let (weighted_members, unweighted_members): (Vec<&Target>, Vec<&Target>) = active()
            .filter(|member| member.server.priority == first)
            .partition(|member| member.server.weight > 0);
        let mut random = rand::rng();
        if weighted_members.is_empty()
            || (!unweighted_members.is_empty() && random.random_range(0..ZERO_WEIGHT_ODDS) == 0)
        {
            return unweighted_members
                .get(
                    self.next_index.fetch_add(1, Ordering::Relaxed)
                        % unweighted_members.len().max(1),
                )
                .copied();
        }
        let all: u32 = weighted_members.iter().map(|member| u32::from(member.server.weight)).sum();
        let mut left = random.random_range(0..all);
        weighted_members.into_iter().find(|member| {
            let weight = u32::from(member.server.weight);
            let is_chosen = left < weight;
            left = left.saturating_sub(weight);
            is_chosen
        })
    }

    /// Retries inactive endpoints forever.
    pub async fn retry_inactive(&self) {
        loop {
            sleep(self.interval).await;
            let inactive =
                self.members.iter().filter(|member| !member.is_active.load(Ordering::Relaxed));
            join_all(inactive.map(|member| self.try_reactivate(member))).await;
        }
    }

    async fn try_reactivate(&self, member: &Target) {
        if let Err(error) = member.reactivate().await {
            let interval = self.interval;
            tracing::warn!(address = %member, ?interval, %error, "failed to activate endpoint (stay inactive for another interval)");
        }
    }
}

async fn connect(server: &Server) -> io::Result<TcpStream> {
    let connecting = rusd_transport::connect_tcp(&server.host, server.port);
    let stream = timeout(CONNECT_TIMEOUT, connecting)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
    prepare(&stream)?;
    Ok(stream)
}

/// Sets `TCP_NODELAY`, and TCP keepalive to detect a dead peer.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream).set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(TCP_KEEPALIVE_INTERVAL)
            .with_interval(TCP_KEEPALIVE_INTERVAL),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn pool(servers: &[(u16, u16)]) -> EndpointPool {
        let server = |(port, (priority, weight)): (usize, &(u16, u16))| Server {
            host: "127.0.0.1".into(),
            port: port as u16,
            priority: *priority,
            weight: *weight,
        };
        EndpointPool::new(servers.iter().enumerate().map(server).collect(), Duration::from_secs(1))
    }

    /// Counts how often each server is chosen in 10,000 picks.
    fn chosen(pool: &EndpointPool) -> BTreeMap<u16, u32> {
        let mut times = BTreeMap::new();
        (0..10_000)
            .filter_map(|_| pool.choose())
            .for_each(|member| *times.entry(member.server.port).or_default() += 1);
        times
    }

    #[test]
    fn servers_are_chosen_by_priority_and_weight() {
        assert_eq!(
            chosen(&pool(&[(0, 0), (0, 0), (1, 9)])),
            BTreeMap::from([(0, 5000), (1, 5000)])
        );
        let weighted = chosen(&pool(&[(5, 10), (5, 30), (5, 0)]));
        assert!(
            (2000..3000).contains(&weighted[&0]) && (7000..8000).contains(&weighted[&1]),
            "{weighted:?}"
        );
        assert!((10..500).contains(&weighted[&2]), "{weighted:?}");
        assert!(chosen(&pool(&[])).is_empty());
    }

    #[tokio::test]
    async fn an_unreachable_server_is_skipped_until_it_recovers() {
        let (here, back) = (
            std::net::TcpListener::bind("127.0.0.1:0"),
            std::net::TcpListener::bind("127.0.0.1:0"),
        );
        let (here, back) = (here.expect("a free port"), back.expect("a free port"));
        let port =
            |listener: &std::net::TcpListener| listener.local_addr().expect("it is bound").port();
        let (here_port, back_port) = (port(&here), port(&back));
        drop(back);
        let server = |port| Server { host: "127.0.0.1".into(), port, priority: 0, weight: 0 };
        let pool = EndpointPool::new(
            vec![server(back_port), server(here_port)],
            Duration::from_millis(10),
        );
        for _ in 0..4 {
            assert_eq!(
                pool.connect().await.expect("one is there").peer_addr().expect("connected").port(),
                here_port
            );
        }
        drop(here);
        assert!(pool.connect().await.is_none() && pool.choose().is_none());
        let _back = std::net::TcpListener::bind(("127.0.0.1", back_port)).expect("still free");
        tokio::select! {
            () = pool.retry_inactive() => {}
            () = async { while pool.choose().is_none() { tokio::task::yield_now().await } } => {}
        }
        assert_eq!(
            pool.connect().await.expect("it is back").peer_addr().expect("connected").port(),
            back_port
        );
    }
}
