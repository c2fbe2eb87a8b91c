//! Leader transfer: chooses a successor and transfers leadership without an availability gap.
//!
//! openraft's transfer is irreversible: the old leader rejects writes until an election is won,
//! whether or not the target responds. So the target must be reachable and nearly caught up.

use crate::Error;
use crate::consensus::Consensus;
use crate::consensus::membership::Progress;
use crate::leases::Leases;
use rusd_network::Liveness;
use rusd_storage::apply::State;
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum replication lag of a successor. It cannot be zero, because writes continue until the
/// transfer.
const MAX_LAG_ENTRIES: u64 = 1000;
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
    /// No quorum is reachable, so no election could succeed (fails immediately), or the transfer
    /// timed out.
    pub async fn to_best(&self, timeout: Duration) -> Result<u64, Error> {
        let deadline = Instant::now() + timeout;
        let mut last = Error::Unhealthy;
        loop {
            let (reachable, slow) = self.ping_voters().await;
            // This member also votes.
            if reachable.len() + slow + 1 < self.consensus.voters().len() / 2 + 1 {
                return Err(last);
            }
            for target in self.successors().into_iter().filter(|id| reachable.contains(id)) {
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

    /// Pings the recently seen voters, to avoid choosing and waiting for one that has just exited.
    /// Returns those that respond, and the number that timed out but may be alive.
    async fn ping_voters(&self) -> (Vec<u64>, usize) {
        let me = self.consensus.member_id();
        let seen = self
            .consensus
            .voters()
            .into_iter()
            .filter(|id| *id != me)
            .filter_map(|id| Some((id, self.liveness.seen(id)?)));
        let pings = seen.map(|(id, seen)| async move {
            (
                id,
                tokio::time::timeout(PING_SLACK + seen.round_trip * 2, self.liveness.responds(id))
                    .await,
            )
        });
        let results = futures::future::join_all(pings).await;
        let slow = results.iter().filter(|(_, result)| result.is_err()).count();
        (
            results
                .into_iter()
                .filter(|(_, result)| matches!(result, Ok(true)))
                .map(|(id, _)| id)
                .collect(),
            slow,
        )
    }

    fn other_leader(&self) -> Result<u64, Error> {
        let leader = self.consensus.believed_leader();
        if leader != 0 && leader != self.consensus.member_id() {
            Ok(leader)
        } else {
            Err(Error::NotLeader)
        }
    }

    /// Returns the other voters that are ready, best first: by disk health, then priority, then
    /// replication lag, then connection age.
    pub fn successors(&self) -> Vec<u64> {
        let me = self.consensus.member_id();
        let Some(progress) = self.consensus.progress() else { return Vec::new() };
        let voters = self
            .state
            .members()
            .into_iter()
            .filter(|record| record.id != me && record.role().has_vote());
        let mut ready: Vec<_> = voters
            .filter_map(|record| {
                let (seen, behind) = (self.liveness.seen(record.id)?, lag(&progress, record.id)?);
                Some((
                    seen.disk_is_slow || seen.disk_hangs,
                    Reverse(seen.leader_priority),
                    behind,
                    seen.since,
                    record.id,
                ))
            })
            .collect();
        ready.sort_unstable();
        ready.into_iter().map(|(.., id)| id).collect()
    }

    /// Returns the best successor, if its disk is healthy.
    pub fn healthy_successor(&self) -> Option<u64> {
        let best = *self.successors().first()?;
        self.liveness.seen(best).filter(|seen| !seen.disk_is_slow).map(|_| best)
    }

    fn is_ready(&self, target: u64) -> bool {
        let Some(progress) = self.consensus.progress() else { return false };
        self.liveness.seen(target).is_some() && lag(&progress, target).is_some()
    }
}

/// Lets other members campaign in this term once a transfer finishes or is cancelled.
struct ReleaseTermGuard<'a>(&'a Consensus, u64);

impl Drop for ReleaseTermGuard<'_> {
    fn drop(&mut self) {
        self.0.released_term.fetch_max(self.1, Relaxed);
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
                        self.released_term.store(term, Relaxed);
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

/// A successor's replication lag; `None` if it is too large. A member with no known match index
/// never qualifies, even if the whole log is shorter than [`MAX_LAG_ENTRIES`].
fn lag(progress: &Progress, id: u64) -> Option<u64> {
    progress.lag(id).filter(|lag| *lag <= MAX_LAG_ENTRIES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn a_lagging_member_is_no_successor_wherever_the_log_starts() {
        for begin in [0, 1 << 32] {
            let matched = BTreeMap::from([(1, begin + 500), (2, begin + 499), (3, begin + 1)]);
            let young = Progress { last: begin + 500, matched: matched.clone() };
            assert_eq!(
                [1, 2, 3, 4].map(|id| lag(&young, id)),
                [Some(0), Some(1), Some(499), None],
                "{begin}"
            );
            let old = Progress { last: begin + 1500, matched };
            assert_eq!(
                [1, 2, 3, 4].map(|id| lag(&old, id)),
                [Some(1000), None, None, None],
                "{begin}"
            );
        }
    }
}
