//! Peer liveness: tracks which members are reachable, and since when. Every member pings every
//! other one continuously.
//!
//! Raft alone can't provide this, because followers don't contact each other while they have a
//! leader. But a member that serves a membership change must check that the cluster survives it.
//! And a removed or wiped member must be able to learn that from any peer, since the leader has
//! stopped contacting it. Peer admission (`membership`) rejects its pings like any other RPC, with
//! the reason.
//!
//! A ping is due at every tick. Most are skipped while heartbeats cover the member, and its tunnel
//! stays open. The tunnel closes when the member exits, or removes this one.

use crate::call::CallError;
use crate::cause::cause;
use crate::channel::{Client, PeerLinks, TrafficClass};
use crate::election::Event;
use crate::election::ranking::Health;
use crate::membership::Verdict;
use crate::pb::{DiskSpace, Inflow, PingRequest, PingResponse};
use crate::peer_admission::parse_rejection;
use crate::prober::{Probe, Prober};
use crate::tick;
use crate::timeouts::{MAX_PING_INTERVAL, PING_RETRY_DELAY};
use parking_lot::Mutex;
use rusd_storage::cluster::Origin;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// The result of a member's last successful ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivePeer {
    /// Since when all pings have succeeded.
    pub since: Instant,
    /// How long the last one took.
    pub round_trip: Duration,
    /// Major and minor of the etcd version that it is compatible with.
    pub etcd_version: (u64, u64),
    /// The newest peer protocol version that it supports.
    pub protocol: u32,
    /// How well it would lead.
    pub health: Health,
    /// Whether the member reports that its disk is slow.
    pub disk_is_slow: bool,
    /// Whether the member reports that its disk is nearly full.
    pub disk_is_low: bool,
    /// More about its disk's space; `None` for an older release.
    pub disk_space: Option<DiskSpace>,
    /// Whether a write or sync of its disk does not return.
    pub disk_hangs: bool,
    /// Whether it is a leader that cannot commit.
    pub commits_are_stalled: bool,
    /// What it has received from this member; `None` for a release without checksums.
    pub inflow: Option<Inflow>,
    /// The origin of its state.
    pub origin: Origin,
    /// Its `--rusd-leader-priority`, or 0 while it would be a bad leader.
    pub leader_priority: u64,
}

/// A member that doesn't respond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachablePeer {
    /// When the first of the consecutive pings failed.
    pub since: Instant,
    /// Why the last one failed.
    pub cause: String,
}

#[derive(Default)]
struct PeerState {
    seen: Option<LivePeer>,
    gone: Option<UnreachablePeer>,
    ping_now: Arc<Notify>,
    /// Whether its last response came from a release without checksums.
    is_unchecked: bool,
}

/// Pings the other members and records their responses.
pub struct Liveness {
    links: Arc<PeerLinks>,
    peers: Mutex<HashMap<u64, PeerState>>,
    changed: watch::Sender<u64>,
    listed_as_standby_at: watch::Sender<u64>,
}

impl Liveness {
    /// Nothing is known before [`Self::run`].
    pub fn new(links: Arc<PeerLinks>) -> Arc<Self> {
        let (peers, changed, listed_as_standby_at) = Default::default();
        Arc::new(Self { links, peers, changed, listed_as_standby_at })
    }

    /// Returns the result of the last ping; `None` if the member is unreachable.
    pub fn seen(&self, id: u64) -> Option<LivePeer> {
        self.peers.lock().get(&id)?.seen
    }

    /// Returns since when the member is unreachable, and why; `None` if it is reachable or hasn't
    /// been pinged yet.
    pub fn gone(&self, id: u64) -> Option<UnreachablePeer> {
        self.peers.lock().get(&id)?.gone.clone()
    }

    /// Pings the member now, for callers that can't rely on the last periodic ping.
    pub async fn responds(&self, id: u64) -> bool {
        self.ping(id).await.is_ok()
    }

    /// Pings the member now, and returns its health; `None` if it does not respond.
    pub async fn health_now(&self, id: u64) -> Option<Health> {
        self.ping(id).await.ok().as_ref().map(Health::of)
    }

    /// Pings the member now. Returns its verdict on this member; `None` if it sends none.
    pub async fn verdict_of(&self, id: u64) -> Option<Verdict> {
        match self.ping(id).await {
            Ok(_) => Some(Verdict::Welcome),
            // Another member may have taken its address.
            Err(CallError::Failed(status)) => parse_rejection(&status)
                .filter(|rejection| [0, id].contains(&rejection.member_id))
                .map(|rejection| rejection.verdict),
            Err(_) => None,
        }
    }

    /// The index of the newest membership in which a peer has listed this member as a standby.
    pub fn listed_as_standby_at(&self) -> watch::Receiver<u64> {
        self.listed_as_standby_at.subscribe()
    }

    /// Must be called when another incarnation begins, because its log has other indexes.
    pub fn forget_listing(&self) {
        self.listed_as_standby_at.send_replace(0);
    }

    /// Changes whenever a member becomes reachable or unreachable.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Must be called on an RPC from a member. If it counts as unreachable, it is pinged again at
    /// once.
    pub fn record_contact(&self, id: u64) {
        if let Some(peer) = self.peers.lock().get(&id)
            && peer.seen.is_none()
        {
            peer.ping_now.notify_one();
        }
    }

    /// Pings all known members until `stop`. Each has its own task, which exits when the member
    /// leaves the peer table. A member that `is_covered` by heartbeats gets fewer pings.
    pub async fn run(
        self: Arc<Self>,
        is_covered: impl Fn(u64) -> bool + Clone + Send + Sync + 'static,
        stop: CancellationToken,
    ) {
        let me = self.links.roster.caller().member_id;
        let mut table = self.links.table.watch();
        loop {
            table.borrow_and_update();
            self.links.drop_outdated();
            let known = self.links.table.ids();
            let new: Vec<u64> = {
                let mut peers = self.peers.lock();
                peers.retain(|id, _| known.contains(id));
                self.count_unchecked(&peers);
                peers.values().for_each(|peer| peer.ping_now.notify_one());
                known.into_iter().filter(|id| *id != me && !peers.contains_key(id)).collect()
            };
            for id in new {
                let ping_now = self.peers.lock().entry(id).or_default().ping_now.clone();
                let pings = self.clone().ping_loop(id, ping_now, is_covered.clone());
                tokio::spawn(stop.clone().run_until_cancelled_owned(pings));
            }
            tokio::select! {
                changed = table.changed() => if changed.is_err() { return },
                () = stop.cancelled() => return,
            }
        }
    }

    async fn ping_loop(
        self: Arc<Self>,
        id: u64,
        ping_now: Arc<Notify>,
        is_covered: impl Fn(u64) -> bool,
    ) {
        let mut prober = Prober::default();
        loop {
            let (sent, begin) = (SystemTime::now(), Instant::now());
            let route = self.links.route(id, TrafficClass::Heartbeat);
            let tunnel_closed = route.as_ref().ok().and_then(|route| route.tunnel_closed());
            let replaced = route.map(|route| route.current().1).unwrap_or_default();
            // A timeout on the old route must not close the new one.
            let Some(answer) = replaced.run_until_cancelled(self.ping(id)).await else { continue };
            let probe = Probe { sent, rtt: begin.elapsed(), answer };
            if !self.record_ping(id, &ping_now, probe.answer.as_ref(), probe.rtt) {
                return;
            }
            prober.observe(id, &probe);
            // Usually the second timeout in a row. A single one may be a lost packet.
            if matches!(probe.answer, Err(CallError::Timeout(_)))
                && self.gone(id).is_some_and(|gone| gone.since <= begin)
            {
                self.links.disconnect(id);
            }
            if probe.answer.is_err() {
                let _ = tokio::time::timeout(PING_RETRY_DELAY, ping_now.notified()).await;
                continue;
            }
            // The leader must stop writes before that disk is full.
            let space = probe.answer.ok().and_then(|answer| answer.disk_space).unwrap_or_default();
            let may_skip = || {
                !space.is_tight
                    && tunnel_closed.as_ref().is_some_and(|closed| !closed.is_cancelled())
                    && self.links.metrics(id).active.load(Relaxed)
                    && is_covered(id)
            };
            tokio::select! {
                () = next_ping(self.links.timeouts.election, may_skip) => {}
                () = ping_now.notified() => {}
            }
        }
    }

    fn count_unchecked(&self, peers: &HashMap<u64, PeerState>) {
        let count = peers.values().filter(|peer| peer.is_unchecked).count();
        self.links.unchecked_peers.store(count, Relaxed);
    }

    /// Sends one ping and returns the response.
    async fn ping(&self, id: u64) -> Result<PingResponse, CallError> {
        let (metrics, begin) = (self.links.metrics(id), Instant::now());
        let incarnation = self.links.roster.caller().incarnation;
        let ping = |mut client: Client, request| async move { client.ping(request).await };
        let answer = self
            .links
            .call(
                id,
                TrafficClass::Heartbeat,
                Some(self.links.timeouts.round_trip),
                PingRequest {},
                ping,
            )
            .await;
        metrics.outcome(answer.is_ok());
        let round_trip = answer.is_ok().then(|| begin.elapsed());
        let place = answer.as_ref().ok().map(|it| it.caller_place).filter(|place| *place > 0);
        self.links.elections.step(Event::Pinged { peer: id, round_trip, place });
        if let Err(CallError::Failed(status)) = &answer {
            self.links.leave_wrong_server(id, TrafficClass::Heartbeat, status);
        }
        let answer = answer?;
        self.links.set_rejection(id, None);
        self.links.conflicts.resolve(id);
        // A promotion may have overtaken the response.
        if incarnation == self.links.roster.caller().incarnation {
            self.listed_as_standby_at.send_if_modified(|known| {
                let before = std::mem::replace(known, answer.caller_is_standby_at.max(*known));
                before != *known
            });
        }
        metrics.round_trips.0.took(begin.elapsed());
        Ok(answer)
    }

    /// Records the outcome of a ping. Returns false once the member has left the peer table. It may
    /// have been added again by then, with another task.
    fn record_ping(
        &self,
        id: u64,
        ping_now: &Arc<Notify>,
        answer: Result<&PingResponse, &CallError>,
        round_trip: Duration,
    ) -> bool {
        let failure = answer.err().map(|error| {
            rusd_transport::slow_lookup(&self.links.table.to_dial(id))
                .unwrap_or_else(|| cause(error))
        });
        let mut peers = self.peers.lock();
        let Some(peer) = peers.get_mut(&id).filter(|peer| Arc::ptr_eq(&peer.ping_now, ping_now))
        else {
            return false;
        };
        let before = peer.seen;
        peer.seen = answer.ok().map(|answer| {
            let since = before.map_or_else(Instant::now, |before| before.since);
            let mut parts = answer.etcd_version.split('.').map(|part| part.parse().unwrap_or(0));
            let etcd_version = (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
            let (protocol, disk_is_slow, disk_is_low) =
                (answer.protocol_version, answer.disk_is_slow, answer.disk_is_low);
            let origin = Origin::from_number(answer.origin);
            LivePeer {
                since,
                round_trip,
                etcd_version,
                protocol,
                health: Health::of(answer),
                disk_is_slow,
                disk_is_low,
                disk_space: answer.disk_space,
                disk_hangs: answer.disk_hangs,
                commits_are_stalled: answer.commits_are_stalled,
                inflow: answer.inflow,
                leader_priority: answer.leader_priority,
                origin,
            }
        });
        let since = peer.gone.as_ref().map_or_else(Instant::now, |gone| gone.since);
        peer.gone = failure.clone().map(|cause| UnreachablePeer { since, cause });
        let state_changed = before.is_some() != peer.seen.is_some();
        peer.is_unchecked = answer.map_or(peer.is_unchecked, |answer| answer.inflow.is_none());
        self.count_unchecked(&peers);
        drop(peers);
        if state_changed {
            let peer_id = format!("{id:x}");
            match failure {
                None => {
                    tracing::info!(peer_id, "peer became active");
                    // Bitnami's entrypoint waits for this line of etcd's.
                    tracing::info!(
                        remote_peer_id = peer_id,
                        "established TCP streaming connection with remote peer"
                    );
                }
                Some(error) => tracing::warn!(
                    peer_id,
                    error,
                    "peer became inactive (message send to peer failed)"
                ),
            }
            self.changed.send_modify(|count| *count += 1);
        }
        true
    }
}

/// Waits for the first tick whose ping may not be skipped.
async fn next_ping(election: Duration, may_skip: impl Fn() -> bool) {
    tick::next().await;
    for _ in 1..election.min(MAX_PING_INTERVAL).as_millis() / tick::INTERVAL.as_millis() {
        if !may_skip() {
            return;
        }
        tick::next().await;
    }
}
