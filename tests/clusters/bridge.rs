//! Fault-injecting TCP proxy in front of a member's peer port: cuts connections, adds latency,
//! limits bandwidth, damages data.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::ports;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const AUTO_TLS: &str = "--peer-auto-tls";

#[derive(Default)]
struct State {
    /// A connection is broken once this many bytes went to the member; 0 = never.
    limit: AtomicU64,
    /// After one such break, all connections are refused.
    once: AtomicBool,
    shut: AtomicBool,
    /// Nothing passes, not even the end of a connection.
    is_silent: watch::Sender<bool>,
    /// A text that is damaged in transit, and how.
    damage: parking_lot::Mutex<Option<(String, Damage)>>,
    bytes: AtomicU64,
    cuts: AtomicU64,
    /// The delay in each direction.
    delay_millis: AtomicU64,
    /// Bandwidth per connection and direction; 0 = no limit.
    bytes_per_sec: AtomicU64,
}

#[derive(Clone, Copy, PartialEq)]
enum Damage {
    FlipOnce,
    Swallow,
}

impl State {
    fn damage(&self, bytes: &mut [u8]) -> Option<Damage> {
        let mut planned = self.damage.lock();
        let (text, damage) = planned.clone()?;
        let at = bytes.windows(text.len()).position(|found| found == text.as_bytes())?;
        self.cuts.fetch_add(1, Relaxed);
        if damage == Damage::FlipOnce {
            bytes[at] ^= 1;
            *planned = None;
        }
        Some(damage)
    }
}

/// The proxy. Stops on drop.
pub struct Bridge {
    state: Arc<State>,
    task: JoinHandle<()>,
}

impl Bridge {
    /// Forwards connections from the advertised `port` to the port `to`, where the member listens.
    pub async fn open(port: u16, to: u16) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("a reserved port");
        let state = Arc::new(State::default());
        let shared = state.clone();
        let task = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                if shared.shut.load(Relaxed) {
                    continue;
                }
                let shared = shared.clone();
                connections.spawn(async move {
                    if let Ok(far) = TcpStream::connect(("127.0.0.1", to)).await {
                        carry(near, far, &shared).await;
                    }
                });
            }
        });
        Self { state, task }
    }

    /// From now on each connection is broken once this many bytes went to the member.
    pub fn cut_after(&self, bytes: u64) {
        self.state.limit.store(bytes, Relaxed);
    }

    /// Breaks one connection after this many bytes, and refuses all others until `heal`.
    pub fn shut_after(&self, bytes: u64) {
        self.state.once.store(true, Relaxed);
        self.cut_after(bytes);
    }

    /// Breaks each connection at its next byte to the member, and refuses new ones until `heal`.
    pub fn shut(&self) {
        self.state.shut.store(true, Relaxed);
        self.shut_after(1);
    }

    /// Lets nothing through until `heal`, and closes nothing, as a firewall that drops packets.
    pub fn silence(&self) {
        self.state.is_silent.send_replace(true);
    }

    /// Flips a bit in the next occurrence of `text`.
    pub fn flip_once(&self, text: &str) {
        *self.state.damage.lock() = Some((text.into(), Damage::FlipOnce));
    }

    /// A connection carries nothing from `text` on, like one whose packets exceed the MTU.
    pub fn swallow(&self, text: &str) {
        *self.state.damage.lock() = Some((text.into(), Damage::Swallow));
    }

    /// Sets the round-trip time and per-connection bandwidth (0 = no limit).
    pub fn shape(&self, round_trip: Duration, bytes_per_sec: u64) {
        self.state.delay_millis.store(round_trip.as_millis() as u64 / 2, Relaxed);
        self.state.bytes_per_sec.store(bytes_per_sec, Relaxed);
    }

    /// Lets all connections through.
    pub fn heal(&self) {
        self.state.limit.store(0, Relaxed);
        self.state.once.store(false, Relaxed);
        self.state.shut.store(false, Relaxed);
        self.state.is_silent.send_replace(false);
    }

    /// Number of bytes that went to the member.
    pub fn bytes(&self) -> u64 {
        self.state.bytes.load(Relaxed)
    }

    /// Number of connections that were broken or damaged.
    pub fn cuts(&self) -> u64 {
        self.state.cuts.load(Relaxed)
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn carry(near: TcpStream, far: TcpStream, state: &State) {
    let _ = (near.set_nodelay(true), far.set_nodelay(true));
    let ((from, back), (answers, to)) = (near.into_split(), far.into_split());
    let mut passed = 0;
    let count = |length| {
        passed += length;
        state.bytes.fetch_add(length, Relaxed);
        let limit = state.limit.load(Relaxed);
        let is_cut = limit > 0 && passed >= limit;
        if is_cut {
            state.cuts.fetch_add(1, Relaxed);
            state.shut.store(state.once.load(Relaxed), Relaxed);
        }
        !is_cut
    };
    tokio::select! {
        () = relay(from, to, state, count) => {}
        () = relay(answers, back, state, |_| true) => {}
    }
}

/// Relays one direction until it closes, or `keep_open` returns false for the bytes just sent.
async fn relay(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    state: &State,
    mut keep_open: impl FnMut(u64) -> bool,
) {
    let (sender, mut in_flight) = tokio::sync::mpsc::channel(64);
    let read = async move {
        let mut buffer = vec![0; 32 << 10];
        let mut is_swallowed = false;
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            is_swallowed |= state.damage(&mut buffer[..length]) == Some(Damage::Swallow);
            if is_swallowed {
                continue;
            }
            if let Some(micros) =
                (length as u64 * 1_000_000).checked_div(state.bytes_per_sec.load(Relaxed))
            {
                tokio::time::sleep(Duration::from_micros(micros)).await;
            }
            let due = Instant::now() + Duration::from_millis(state.delay_millis.load(Relaxed));
            let _ = sender.send((due, buffer[..length].to_vec())).await;
        }
        drop(sender);
        std::future::pending::<()>().await;
    };
    let write = async {
        let mut is_silent = state.is_silent.subscribe();
        loop {
            let next = in_flight.recv().await;
            drop(is_silent.wait_for(|is_silent| !is_silent).await);
            let Some((due, bytes)) = next else { return };
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            if to.write_all(&bytes).await.is_err() || !keep_open(bytes.len() as u64) {
                return;
            }
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
}

/// Puts a bridge in front of each member's peer port, before the members start.
pub async fn before_all(cluster: &mut Cluster) -> Vec<Bridge> {
    let mut bridges = Vec::new();
    for member in 0..cluster.len() {
        bridges.push(before(cluster, member).await);
    }
    bridges
}

/// Puts a bridge in front of one member's peer port, before it starts.
pub async fn before(cluster: &mut Cluster, member: usize) -> Bridge {
    let member = &mut cluster.members[member];
    let listens = ports::free();
    let mut urls = vec![format!("http://127.0.0.1:{listens}")];
    if member.flags.iter().any(|flag| flag == AUTO_TLS) {
        urls.push(format!("https://127.0.0.1:{}", ports::free()));
    }
    member.flags.push(format!("--listen-peer-urls={}", urls.join(",")));
    Bridge::open(member.peer_port, listens).await
}

/// Makes the bridge that a member gets next the only way to call it. It gets an unused TLS port,
/// and so offers no tunnels over its plaintext connections.
pub fn disable_tunnels(cluster: &mut Cluster, member: usize) {
    cluster.members[member].flags.push(AUTO_TLS.into());
}
