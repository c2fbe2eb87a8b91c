//! Leader transfer: chooses a successor and transfers leadership without an availability gap.
//!
//! openraft's transfer is irreversible: the old leader rejects writes until an election is won,
//! whether or not the target responds. So the target must be reachable and nearly caught up.

use crate::Error;
use crate::consensus::Consensus;
use crate::leases::Leases;
use rusd_network::Liveness;
use rusd_network::election::Event;
use rusd_network::election::ranking::{Health, MAX_LAG_ENTRIES, Voter, rank};
use rusd_storage::apply::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A member whose ping takes this much longer than two round trips is not chosen.
const PING_SLACK: Duration = Duration::from_millis(250);
/// Interval between checks that a successor is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The transfer request is resent if the target has not become leader in this time.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Transfers leadership from this member to another.
pub struct LeaderTransfer {
    consensus: Arc<Consensus>,
    state: Arc<State>,
    liveness: Arc<Liveness>,
    leases: Arc<Leases>,
}

impl LeaderTransfer {
    /// Requires a running consensus. `leases` passes the remaining lease TTLs to the successor.
    pub fn new(
        consensus: Arc<Consensus>,
        state: Arc<State>,
        liveness: Arc<Liveness>,
        leases: Arc<Leases>,
    ) -> Self {
        Self { consensus, state, liveness, leases }
    }

    /// Transfers leadership to `target`. As in etcd, the target has up to `timeout` to become
    /// ready. Its election takes three syncs and may take another `election`.
    ///
    /// # Errors
    /// `target` is not a voter, this member is not the leader, or the transfer timed out.
    pub async fn to(
        &self,
        target: u64,
        timeout: Duration,
        election: Duration,
    ) -> Result<(), Error> {
        if !self.consensus.voters().contains(&target) {
            return Err(Error::BadLeaderTransferee);
        }
        let leader = self.consensus.believed_leader();
        if leader == target {
            return Ok(());
        }
        if leader != self.consensus.member_id() {
            return Err(Error::NotLeader);
        }
        let deadline = Instant::now() + timeout;
        while !self.is_ready(target) || !self.liveness.responds(target).await {
            if Instant::now() >= deadline
                || self.consensus.believed_leader() != self.consensus.member_id()
            {
                return Err(Error::TimeoutLeaderTransfer);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.leases.checkpoint_all().await;
        self.consensus
            .transfer_leader(
                target,
                deadline.saturating_duration_since(Instant::now()) + election,
                || self.liveness.seen(target).is_some(),
            )
            .await
    }

    /// Transfers leadership to the best successor, falling back to the others. Returns the new
    /// leader.
    ///
    /// # Errors
    /// No quorum is reachable, or all other voters are unfit, which fails at once. Or the transfer
    /// has timed out.
    pub async fn to_best(&self, timeout: Duration) -> Result<u64, Error> {
        let deadline = Instant::now() + timeout;
        let mut last = Error::Unhealthy;
        loop {
            let (ranked, alive) = self.rank_after_pings().await;
            // This member also votes.
            if alive + 1 < self.consensus.voters().len() / 2 + 1
                || (!ranked.is_empty() && ranked.iter().all(|it| it.health == Health::Unfit))
            {
                return Err(last);
            }
            for target in ranked.iter().filter(|it| it.may_succeed()).map(|it| it.id) {
                if Instant::now() >= deadline {
                    break;
                }
                match self.to(target, deadline - Instant::now(), Duration::ZERO).await {
                    Ok(()) => return Ok(target),
                    Err(Error::NotLeader) => return self.other_leader(),
                    Err(error) => last = error,
                }
            }
            if Instant::now() >= deadline {
                return Err(last);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Ranks the voters by what they report now, so that none is chosen that has just exited or
    /// found damage. Also returns how many may be alive, which includes those that are slow to
    /// respond.
    async fn rank_after_pings(&self) -> (Vec<Voter>, usize) {
        let me = self.consensus.member_id();
        let others = self.consensus.voters().into_iter().filter(|id| *id != me);
        let pings =
            others.filter_map(|id| Some((id, self.liveness.seen(id)?))).map(async |(id, seen)| {
                let timeout = PING_SLACK + seen.round_trip * 2;
                (id, tokio::time::timeout(timeout, self.liveness.health_now(id)).await)
            });
        let reports = BTreeMap::from_iter(futures::future::join_all(pings).await);
        let mut voters = self.ranking();
        for voter in &mut voters {
            match reports.get(&voter.id) {
                Some(Ok(Some(health))) => voter.health = *health,
                // It may respond to the next ping.
                Some(Err(_)) => voter.lag = None,
                _ => voter.health = Health::Unfit,
            }
        }
        (rank(voters), reports.values().filter(|report| **report != Ok(None)).count())
    }

    fn other_leader(&self) -> Result<u64, Error> {
        let leader = self.consensus.believed_leader();
        if leader != 0 && leader != self.consensus.member_id() {
            Ok(leader)
        } else {
            Err(Error::NotLeader)
        }
    }

    /// The other voters, the best successor first. It is empty unless this member is the leader.
    pub fn ranking(&self) -> Vec<Voter> {
        let Some(progress) = self.consensus.progress() else { return Vec::new() };
        let voter = |id| {
            let seen = self.liveness.seen(id);
            Voter {
                id,
                health: seen.map_or(Health::Unfit, |seen| seen.health),
                lag: progress.lag(id),
                priority: seen.map_or(0, |seen| seen.leader_priority),
                since: seen.map(|seen| seen.since),
            }
        };
        let me = self.consensus.member_id();
        let members = self.state.members().into_iter();
        rank(
            members
                .filter(|it| it.id != me && it.role().has_vote())
                .map(|it| voter(it.id))
                .collect(),
        )
    }

    /// Returns the other voters that may succeed now, the best first.
    pub fn successors(&self) -> Vec<u64> {
        self.ranking().iter().filter(|it| it.may_succeed()).map(|it| it.id).collect()
    }

    /// Returns the best successor, if it would lead well.
    pub fn healthy_successor(&self) -> Option<u64> {
        let best = *self.ranking().first()?;
        (best.may_succeed() && best.health.leads_well()).then_some(best.id)
    }

    /// An operator may name any voter, so its health does not count here.
    fn is_ready(&self, target: u64) -> bool {
        let lag = self.consensus.progress().and_then(|progress| progress.lag(target));
        self.liveness.seen(target).is_some() && lag.is_some_and(|lag| lag <= MAX_LAG_ENTRIES)
    }
}

/// Lets other members campaign in this term once a transfer finishes or is cancelled.
struct ReleaseTermGuard<'a>(&'a Consensus, u64);

impl Drop for ReleaseTermGuard<'_> {
    fn drop(&mut self) {
        self.0.links.elections.step(Event::Resigned(self.1));
    }
}

impl Consensus {
    /// Triggers openraft's leader transfer and waits until `target` is the leader. This is
    /// irreversible, so the checks above must have passed. While the target `is_alive`, probes keep
    /// other members from campaigning (`heartbeats.rs`); they would beat a target with a slow disk.
    ///
    /// # Errors
    /// The `timeout` expired. This member rejects writes until a leader is elected.
    async fn transfer_leader(
        &self,
        target: u64,
        timeout: Duration,
        is_alive: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let mut leader = self.watch_leader();
        let deadline = Instant::now() + timeout;
        let (first, term) = self.believed_leadership();
        let _release = (first == self.member_id).then(|| ReleaseTermGuard(self, term));
        loop {
            match self.believed_leadership() {
                // openraft notifies the target only once; if that RPC is lost, there is no leader
                // until an election timeout. So resend it. A target that has already voted ignores
                // duplicates.
                (leader, now) if leader == self.member_id && now == term => {
                    if !is_alive() {
                        self.links.elections.step(Event::Resigned(term));
                    }
                    self.raft()
                        .trigger()
                        .transfer_leader(target)
                        .await
                        .map_err(|_| Error::Stopped)?;
                }
                // This member was re-elected meanwhile. Another attempt would give up the term it
                // just won.
                (leader, _) if leader == self.member_id => {
                    return Err(Error::TimeoutLeaderTransfer);
                }
                // An election is in progress.
                _ => {}
            }
            let retry_at = deadline
                .min(Instant::now() + TRANSFER_RETRY_INTERVAL.min(self.timeouts().election / 4));
            let other = leader.wait_for(|leader| *leader != self.member_id && *leader != 0);
            match tokio::time::timeout_at(retry_at, other).await {
                Ok(Ok(now)) if *now == target => return Ok(()),
                Ok(Ok(_)) => return Err(Error::NotLeader),
                Ok(Err(_)) => return Err(Error::Stopped),
                Err(_) if Instant::now() < deadline => {}
                Err(_) => return Err(Error::TimeoutLeaderTransfer),
            }
        }
    }
}
