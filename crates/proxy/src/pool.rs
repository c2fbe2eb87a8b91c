//! The TCP gateway's endpoint pool: load balancing and failover. An endpoint that fails to connect
//! is deactivated, and retried after a delay, or as soon as no other is left.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rand::RngExt;
use rusd_transport::dns::Server;
use socket2::{SockRef, TcpKeepalive};
use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;

/// TCP keepalive interval, as in Go.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Connect timeout. The kernel's own would keep the client waiting for two minutes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Among weighted servers, one with weight 0 is chosen once in this many times (RFC 2782: "a very
/// small chance").
const ZERO_WEIGHT_ODDS: u32 = 100;

/// All endpoints.
#[derive(Debug)]
pub struct EndpointPool {
    members: Vec<Target>,
    next_index: AtomicUsize,
    interval: Duration,
}

/// One endpoint.
#[derive(Debug)]
struct Target {
    server: Server,
    is_active: AtomicBool,
}

impl Target {
    async fn reactivate(&self) -> io::Result<TcpStream> {
        let stream = connect(&self.server).await?;
        if !self.is_active.swap(true, Ordering::Relaxed) {
            tracing::info!(address = %self, "activated");
        }
        Ok(stream)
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
        let members =
            servers.into_iter().map(|server| Target { server, is_active: true.into() }).collect();
        Self { members, next_index: AtomicUsize::new(0), interval }
    }

    /// Connects to an endpoint; `None` if none is reachable.
    pub async fn connect(&self) -> Option<TcpStream> {
        let mut inactive: FuturesUnordered<_> = self
            .members
            .iter()
            .filter(|member| !member.is_active.load(Ordering::Relaxed))
            .map(Target::reactivate)
            .collect();
        while let Some(member) = self.choose() {
            match connect(&member.server).await {
                Ok(stream) => return Some(stream),
                Err(error) => {
                    member.is_active.store(false, Ordering::Relaxed);
                    tracing::warn!(address = %member, interval = ?self.interval, %error, "deactivated endpoint");
                }
            }
        }
        while let Some(outcome) = inactive.next().await {
            if let Ok(stream) = outcome {
                return Some(stream);
            }
        }
        None
    }

    /// Selects by RFC 2782: lowest priority first, then by weight. Endpoints without weights are
    /// used round-robin.
    fn choose(&self) -> Option<&Target> {
        let active =
            || self.members.iter().filter(|member| member.is_active.load(Ordering::Relaxed));
        let first = active().map(|member| member.server.priority).min()?;
        let (weighted_members, unweighted_members): (Vec<&Target>, Vec<&Target>) = active()
            .filter(|member| member.server.priority == first)
            .partition(|member| member.server.weight > 0);
        let mut random = rand::rng();
        if weighted_members.is_empty()
            || (!unweighted_members.is_empty() && random.random_range(0..ZERO_WEIGHT_ODDS) == 0)
        {
            // Another task may have deactivated the last one meanwhile.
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
            tokio::time::sleep(self.interval).await;
            let inactive =
                self.members.iter().filter(|member| !member.is_active.load(Ordering::Relaxed));
            futures::future::join_all(inactive.map(|member| self.try_reactivate(member))).await;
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
    let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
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
