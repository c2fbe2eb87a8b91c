//! Hands leadership to another member without a gap, and chooses that member.
//!
//! Openraft's transfer is a point of no return: from then on this leader takes no writes, whether
//! the other one answers or not, until somebody has won an election. So nobody is chosen who can't
//! be reached, or who lacks more of the log than a moment's worth.

use crate::server::Error;
use crate::server::consensus::Consensus;
use crate::server::consensus::membership::Progress;
use crate::server::leases::Leases;
use rusd_network::Presence;
use rusd_storage::apply::State;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// How many entries a successor may still lack. It gets them on the way, because writes go on until
/// the transfer.
const LACK_MAX: u64 = 1000;
/// A member that takes so much longer for a ping than two of its round trips is no good successor.
const LOOK: Duration = Duration::from_millis(250);
/// Pause between two looks at whether a successor is ready.
const POLL: Duration = Duration::from_millis(5);
/// The target of a transfer is told again if it hasn't taken over in this time.
const TRANSFER_TURN: Duration = Duration::from_millis(250);

/// Moves leadership from this member to another one.
pub struct HandOver {
    consensus: Arc<Consensus>,
    state: Arc<State>,
    presence: Arc<Presence>,
    leases: Arc<Leases>,
}

impl HandOver {
    /// Works on a running consensus. This member's clock of leases tells a successor how much time
    /// they have left.
    pub fn new(consensus: Arc<Consensus>, state: Arc<State>, presence: Arc<Presence>, leases: Arc<Leases>) -> Self {
        Self { consensus, state, presence, leases }
    }

    /// Hands leadership to `target`. If that member isn't ready, it has until the end of `patience`
    /// to become so, as in etcd. Its election takes three syncs and may last `election` more.
    ///
    /// # Errors
    /// `target` is no voter, this member doesn't lead, or it took too long.
    pub async fn to(&self, target: u64, patience: Duration, election: Duration) -> Result<(), Error> {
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
        let deadline = Instant::now() + patience;
        while !self.is_ready(target) || !self.presence.answers(target).await {
            if Instant::now() >= deadline || self.consensus.believed_leader() != self.consensus.member_id() {
                return Err(Error::TimeoutLeaderTransfer);
            }
            tokio::time::sleep(POLL).await;
        }
        self.leases.part().await;
        self.consensus
            .transfer_leader(target, deadline.saturating_duration_since(Instant::now()) + election, || self.presence.seen(target).is_some())
            .await
    }

    /// Hands leadership to the best successor, and tries others if that one doesn't take it.
    /// Returns who leads then.
    ///
    /// # Errors
    /// No quorum answers, so nobody could win (this error comes at once), or nobody took over in
    /// time.
    pub async fn to_best(&self, patience: Duration) -> Result<u64, Error> {
        let deadline = Instant::now() + patience;
        let mut last = Error::Unhealthy;
        loop {
            let (there, unsure) = self.answering().await;
            // This member votes, too.
            if there.len() + unsure + 1 < self.consensus.voters().len() / 2 + 1 {
                return Err(last);
            }
            for target in self.successors().into_iter().filter(|id| there.contains(id)) {
                if Instant::now() >= deadline {
                    break;
                }
                match self.to(target, deadline - Instant::now(), Duration::ZERO).await {
                    Ok(()) => return Ok(target),
                    Err(Error::NotLeader) => return self.somebody_else(),
                    Err(error) => last = error,
                }
            }
            if Instant::now() >= deadline {
                return Err(last);
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Pings the voters that answered a moment ago, because one that has ended since would be
    /// chosen, and waited for. Returns those that answer, and how many more may be alive but are
    /// slow to answer.
    async fn answering(&self) -> (Vec<u64>, usize) {
        let me = self.consensus.member_id();
        let seen = self.consensus.voters().into_iter().filter(|id| *id != me).filter_map(|id| Some((id, self.presence.seen(id)?)));
        let asked =
            seen.map(|(id, seen)| async move { (id, tokio::time::timeout(LOOK + seen.round_trip * 2, self.presence.answers(id)).await) });
        let looks = futures::future::join_all(asked).await;
        let unsure = looks.iter().filter(|(_, answers)| answers.is_err()).count();
        (looks.into_iter().filter(|(_, answers)| matches!(answers, Ok(true))).map(|(id, _)| id).collect(), unsure)
    }

    fn somebody_else(&self) -> Result<u64, Error> {
        let leader = self.consensus.believed_leader();
        if leader != 0 && leader != self.consensus.member_id() { Ok(leader) } else { Err(Error::NotLeader) }
    }

    /// Returns the other voters that are ready, the best first: a healthy disk counts most, then
    /// how much of the log a member has, then the age of its link.
    pub fn successors(&self) -> Vec<u64> {
        let me = self.consensus.member_id();
        let Some(progress) = self.consensus.progress() else { return Vec::new() };
        let voters = self.state.members().into_iter().filter(|record| record.id != me && !record.is_learner);
        let mut ready: Vec<_> = voters
            .filter_map(|record| {
                let (seen, lack) = (self.presence.seen(record.id)?, lack(&progress, record.id)?);
                Some((seen.disk_is_slow, lack, seen.since, record.id))
            })
            .collect();
        ready.sort_unstable();
        ready.into_iter().map(|(.., id)| id).collect()
    }

    /// Returns the best successor, if its disk is healthy.
    pub fn healthy_successor(&self) -> Option<u64> {
        let best = *self.successors().first()?;
        self.presence.seen(best).filter(|seen| !seen.disk_is_slow).map(|_| best)
    }

    fn is_ready(&self, target: u64) -> bool {
        let Some(progress) = self.consensus.progress() else { return false };
        self.presence.seen(target).is_some() && lack(&progress, target).is_some()
    }
}

/// Lets the others campaign in this term when a transfer ends, also if its request is cancelled.
struct Release<'a>(&'a Consensus, u64);

impl Drop for Release<'_> {
    fn drop(&mut self) {
        self.0.released_term.fetch_max(self.1, Relaxed);
    }
}

impl Consensus {
    /// Makes openraft hand leadership to `target` and waits until it leads. There is no way back,
    /// so the checks above must have been made. While the target `is_alive`, probes keep the others
    /// from campaigning (`heartbeats.rs`): with a slow disk they would win before it.
    ///
    /// # Errors
    /// It took longer than `patience`. This member takes no writes until somebody leads.
    async fn transfer_leader(&self, target: u64, patience: Duration, is_alive: impl Fn() -> bool) -> Result<(), Error> {
        let mut leader = self.watch_leader();
        let deadline = Instant::now() + patience;
        let (first, term) = self.believed_leadership();
        let _release = (first == self.member_id).then(|| Release(self, term));
        loop {
            match self.believed_leadership() {
                // openraft tells the target only once. If that request fails, nobody would lead
                // until an election timeout.
                // So it is told again; a target that has heard it and voted ignores the repetition.
                (leader, now) if leader == self.member_id && now == term => {
                    if !is_alive() {
                        self.released_term.store(term, Relaxed);
                    }
                    self.raft().trigger().transfer_leader(target).await.map_err(|_| Error::Stopped)?;
                }
                // This member was elected again meanwhile. Another attempt would give away what it
                // has just won.
                (leader, _) if leader == self.member_id => return Err(Error::TimeoutLeaderTransfer),
                // An election is under way.
                _ => {}
            }
            let turn = deadline.min(Instant::now() + TRANSFER_TURN.min(self.timeouts().election / 4));
            let other = leader.wait_for(|leader| *leader != self.member_id && *leader != 0);
            match tokio::time::timeout_at(turn, other).await {
                Ok(Ok(now)) if *now == target => return Ok(()),
                Ok(Ok(_)) => return Err(Error::NotLeader),
                Ok(Err(_)) => return Err(Error::Stopped),
                Err(_) if Instant::now() < deadline => {}
                Err(_) => return Err(Error::TimeoutLeaderTransfer),
            }
        }
    }
}

/// How much of the log a successor lacks; `None` if that is too much. Who isn't known to have any
/// lacks too much even in a young cluster, where all of the log is less than [`LACK_MAX`].
fn lack(progress: &Progress, id: u64) -> Option<u64> {
    progress.lack(id).filter(|lack| *lack <= LACK_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn who_is_far_behind_is_no_successor_wherever_the_log_begins() {
        for begin in [0, 1 << 32] {
            let matched = BTreeMap::from([(1, begin + 500), (2, begin + 499), (3, begin + 1)]);
            let young = Progress { last: begin + 500, matched: matched.clone() };
            assert_eq!([1, 2, 3, 4].map(|id| lack(&young, id)), [Some(0), Some(1), Some(499), None], "{begin}");
            let old = Progress { last: begin + 1500, matched };
            assert_eq!([1, 2, 3, 4].map(|id| lack(&old, id)), [Some(1000), None, None, None], "{begin}");
        }
    }
}
