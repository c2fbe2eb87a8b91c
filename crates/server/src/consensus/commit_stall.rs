//! Detects that writes do not commit although the members respond.
//!
//! Heartbeats and ReadIndex are small, and are served from memory. So a leader keeps its quorum
//! while its followers' disks hang, or while large packets are lost. A link that delivers bytes is
//! slow, not stalled.
//!
//! | for `write_stall` | then |
//! |---|---|
//! | no commit, and no quorum receives entries | all members report the stall |
//! | likewise, and a quorum of the others is healthy | the leader lets them elect another |
//! | so many disks hang that no quorum is left | all members report the stall, even when idle |
//! | a follower lacks entries, and receives none | the leader reconnects |
//! | forwarded proposals do not arrive | the follower reports the stall, and reconnects |
//!
//! After openraft's leader lease without a commit, the stall is reported whatever its cause, and
//! the leader appends nothing more: every retry of every client would grow its log.

use super::Consensus;
use openraft::async_runtime::WatchReceiver;
use rusd_network::election::{Action, Event};
use rusd_network::{Liveness, TrafficClass, tick};
use rusd_storage::engine::Engine;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Less than this in a whole timeout is only probes and retries.
const PROGRESS_BYTES: u64 = 16 << 10;
/// After this many failed calls, the bytes that a follower receives are only repetitions.
const MAX_FAILURES: u64 = 3;

/// Why a write through this member would not commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stall {
    /// It affects all members.
    #[error("the leader cannot commit")]
    Commit,
    /// A write or sync does not return.
    #[error("this member's disk hangs")]
    Disk,
    /// The leader responds, but receives no proposals.
    #[error("forwarded writes do not reach the leader")]
    Forwarding,
}

/// The findings of [`watch`].
#[derive(Default)]
pub(super) struct StallState {
    stall: parking_lot::Mutex<Option<Stall>>,
    stops_appends: AtomicBool,
    has_hanging_disk: AtomicBool,
}

impl Consensus {
    /// Why a write through this member would not commit although it has a leader.
    pub fn stall(&self) -> Option<Stall> {
        *self.stalls.stall.lock()
    }

    /// Whether this member's disk hangs, while the other voters can serve without it.
    pub fn has_hanging_disk(&self) -> bool {
        self.stalls.has_hanging_disk.load(Relaxed)
    }

    /// Whether entries wait, and none was committed for as long as openraft's leader lease lasts.
    pub(crate) fn is_commit_stalled(&self) -> bool {
        self.stalls.stops_appends.load(Relaxed)
    }
}

/// Measures for how long a position has not moved.
#[derive(Default)]
struct Standstill {
    position: Option<u64>,
    lasted: Duration,
}

impl Standstill {
    /// `position` is `None` while it need not move.
    fn observe(&mut self, position: Option<u64>, step: Duration) -> Duration {
        let stands = position.is_some() && self.position == position;
        *self = Self { position, lasted: if stands { self.lasted + step } else { Duration::ZERO } };
        self.lasted
    }
}

/// Replication to one follower, since its log last grew.
#[derive(Default)]
struct Replication {
    matched: Standstill,
    failures_before: u64,
    /// What it had received when it last made progress, and how long ago that was.
    received_bytes: u64,
    starved: Duration,
    reconnects: u32,
}

/// The observations under one leader and term.
#[derive(Default)]
struct Observations {
    leadership: (u64, u64),
    commit: Standstill,
    followers: BTreeMap<u64, Replication>,
    forwarding: Standstill,
    /// The bytes of proposals that the leader has received, and the proposals sent by then.
    forwarded: Option<(u64, u64)>,
}

struct StallDetector<'a> {
    consensus: &'a Consensus,
    liveness: &'a Liveness,
    timeout: Duration,
    seen: Observations,
}

/// Updates [`Consensus::stall`], and tries to end a stall. Must be cancelled when consensus stops.
pub async fn watch(consensus: &Consensus, liveness: &Liveness, engine: &Engine) {
    let timeout = consensus.timeouts().write_stall();
    let seen = Observations::default();
    let mut detector = StallDetector { consensus, liveness, timeout, seen };
    loop {
        let began = Instant::now();
        tick::next().await;
        // Time for which this process was paused says nothing about the others.
        let step = began.elapsed().min(tick::INTERVAL * 2);
        let disk_hangs = engine.metrics().hangs(timeout);
        let stall = detector.observe(step, disk_hangs);
        consensus
            .stalls
            .has_hanging_disk
            .store(disk_hangs && others_can_serve(consensus, liveness), Relaxed);
        if std::mem::replace(&mut *consensus.stalls.stall.lock(), stall) != stall {
            match stall {
                Some(cause) => {
                    tracing::warn!(%cause, "writes are stalled; this member is not ready")
                }
                None => tracing::info!("writes are no longer stalled"),
            }
        }
    }
}

/// Whether the other voters that respond, and whose disks work, are a quorum.
fn others_can_serve(consensus: &Consensus, liveness: &Liveness) -> bool {
    let voters = consensus.voters();
    let working = voters.iter().filter(|id| liveness.seen(**id).is_some_and(|it| !it.disk_hangs));
    working.count() > voters.len() / 2
}

impl StallDetector<'_> {
    fn observe(&mut self, step: Duration, disk_hangs: bool) -> Option<Stall> {
        let consensus = self.consensus;
        let leadership @ (leader, _) = consensus.believed_leadership();
        if self.seen.leadership != leadership {
            self.seen = Observations { leadership, ..Observations::default() };
            consensus.stalls.stops_appends.store(false, Relaxed);
        }
        let stall = if leader == consensus.member_id {
            self.lead(step, disk_hangs).then_some(Stall::Commit)
        } else {
            self.follow(leader, step)
        };
        stall.or(disk_hangs.then_some(Stall::Disk))
    }

    /// Returns whether commits are stalled.
    fn lead(&mut self, step: Duration, disk_hangs: bool) -> bool {
        let consensus = self.consensus;
        let Some(progress) = consensus.progress() else { return false };
        let committed = consensus.data.borrow_watched().local_committed;
        let committed = committed.map_or(0, |id| id.index + 1);
        let waited =
            self.seen.commit.observe((progress.last > committed).then_some(committed), step);
        let lease = Duration::from_millis(consensus.raft.config().election_timeout_max);
        if !consensus.stalls.stops_appends.swap(waited > lease, Relaxed) && waited > lease {
            tracing::warn!(
                timeout = ?lease,
                "commits have stalled, so writes wait; check the members' disks and the network"
            );
        }

        let voters = consensus.voters();
        let peers = consensus.links.table.ids();
        self.seen.followers.retain(|id, _| peers.contains(id));
        let mut any_hangs = disk_hangs;
        // Voters whose disks work, and those that have or receive the next entry.
        let [mut writing, mut supplied] = [usize::from(!disk_hangs); 2];
        let mut successors = 0;
        for id in peers {
            let Some(peer) = self.liveness.seen(id) else {
                self.seen.followers.remove(&id);
                continue;
            };
            let matched = progress.matched.get(&id).copied().unwrap_or(0);
            let can_write = !peer.disk_is_slow && !peer.disk_hangs;
            let lacking = (matched < progress.last && can_write).then_some(matched);
            let is_starved = peer
                .inflow
                .is_some_and(|inflow| self.is_starved(id, lacking, inflow.replicated_bytes, step));
            if voters.contains(&id) {
                any_hangs |= peer.disk_hangs;
                writing += usize::from(!peer.disk_hangs);
                supplied += usize::from(matched > committed || !(is_starved || peer.disk_hangs));
                successors += usize::from(peer.health.leads_well());
            }
        }
        let quorum = voters.len() / 2 + 1;
        let cannot_replicate = waited > self.timeout && supplied < quorum;
        if waited.is_zero() {
            consensus.links.elections.step(Event::Committed);
        } else if cannot_replicate && successors >= quorum {
            self.give_way();
        }
        cannot_replicate || waited > lease || (any_hangs && writing < quorum)
    }

    /// Whether a follower that is `lacking` the entries after this index does not get them.
    fn is_starved(&mut self, id: u64, lacking: Option<u64>, bytes: u64, step: Duration) -> bool {
        let links = &self.consensus.links;
        let failures = links.metrics(id).sent_failures.load(Relaxed);
        let follower = self.seen.followers.entry(id).or_default();
        let waited = follower.matched.observe(lacking, step);
        if waited.is_zero() {
            follower.failures_before = failures;
        }
        follower.starved += step;
        if waited.is_zero() || bytes.abs_diff(follower.received_bytes) >= PROGRESS_BYTES {
            follower.received_bytes = bytes;
            follower.starved = Duration::ZERO;
            follower.reconnects = 0;
        }
        // A damaged HTTP/2 frame can silence a stream. This cure comes before an election.
        if follower.starved > links.timeouts.stall.saturating_mul(follower.reconnects * 2 + 1) {
            follower.reconnects += 1;
            links.reconnect(id, TrafficClass::Append);
        }
        follower.starved > self.timeout
            || (waited > self.timeout && failures - follower.failures_before >= MAX_FAILURES)
    }

    /// A leader transfer would need a successor with the whole log, so the leader falls silent.
    fn give_way(&self) {
        if self.consensus.links.elections.step(Event::CannotReplicate) == Some(Action::GiveWay) {
            tracing::warn!(
                "this leader's entries do not reach its followers, although heartbeats do; letting \
                 them elect another leader. Check the network, especially the MTU"
            );
        }
    }

    fn follow(&mut self, leader: u64, step: Duration) -> Option<Stall> {
        let before = self.seen.forwarded.take();
        let peer = self.liveness.seen(leader)?;
        if peer.commits_are_stalled {
            return Some(Stall::Commit);
        }
        let links = &self.consensus.links;
        let received = peer.inflow?.forwarded_bytes;
        let sent = links.metrics(leader).sent_proposals.get();
        let before = before.filter(|(before, _)| *before == received);
        let is_pending = self.seen.forwarded.insert(before.unwrap_or((received, sent))).1 != sent;
        let was_stalled = self.seen.forwarding.lasted > self.timeout;
        let waited = self.seen.forwarding.observe(is_pending.then_some(received), step);
        if waited > self.timeout && !was_stalled {
            links.reconnect(leader, TrafficClass::Forward);
        }
        // Without further writes nothing would show that the new connection works.
        if waited > self.timeout * 2 {
            self.seen.forwarded = None;
        }
        (waited > self.timeout).then_some(Stall::Forwarding)
    }
}
