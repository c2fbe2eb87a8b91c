//! Promotes pending voters: members that are listed as voters but have no vote yet
//! (`rusd_network::membership::Voters`).
//!
//! The leader finds them by a flag in their record, which the promoting entry itself clears. So
//! promotion is atomic: after a leader crash, the next leader finds either the flag or a voter. Two
//! leaders cannot both promote a member, since only one entry can follow the membership it was
//! derived from.
//!
//! A member has caught up when it has published its attributes and completes a catch-up round (as
//! in the Raft thesis) within the round-trip timeout. Its vote then does not stall commits.

use super::Members;
use crate::consensus::membership::{AppendFailure, MembershipChange, Progress};
use futures::future::join_all;
use rusd_network::membership::Voters;
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{ChangeMember, MemberRole, proposal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between checks while there is a pending voter.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One catch-up round: `goal` is the leader's last index when the round started.
#[derive(Clone, Copy)]
struct CatchUpRound {
    goal: u64,
    began: Instant,
}

impl Members {
    /// Promotes pending voters while this member is the leader. Must be cancelled when consensus
    /// stops.
    pub async fn promote_pending(self: Arc<Self>) {
        let (mut changed, within) =
            (self.state.members_changed(), self.consensus.timeouts().round_trip);
        let mut rounds = BTreeMap::new();
        loop {
            changed.borrow_and_update();
            let pending: Vec<_> = self
                .state
                .members()
                .into_iter()
                .filter(|record| record.role() == MemberRole::PendingVoter)
                .collect();
            if pending.is_empty() {
                rounds.clear();
                if changed.changed().await.is_err() {
                    return;
                }
                continue;
            }
            match self.consensus.progress().filter(|_| self.consensus.is_leader()) {
                Some(progress) => {
                    let published = pending
                        .iter()
                        .filter(|record| record.data_dir_id != 0)
                        .map(|record| record.id);
                    let ready: Vec<u64> = published
                        .filter(|id| caught_up(&mut rounds, &progress, *id, within))
                        .collect();
                    let _one_at_a_time = self.changing.lock().await;
                    if let Err(error) = self.promote_due(&|id| ready.contains(&id), None).await {
                        tracing::debug!(%error, "failed to promote a pending voter");
                    }
                }
                None => rounds.clear(),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes the promotions that are due and returns whether there were any. The caller holds the
    /// change lock. `removal` is the member it is about to remove.
    pub(super) async fn promote_due(
        &self,
        caught_up: &(dyn Fn(u64) -> bool + Sync),
        removal: Option<u64>,
    ) -> Result<bool, AppendFailure> {
        let mut has_promoted = false;
        let is_linked = |id| self.connected_for(id).is_some();
        while self.evaluate(&is_linked, |view| view.due_promotion(caught_up, removal)).is_some() {
            let (term, mut effective) = self.settled_membership().await?;
            let members = self.state.members();
            let mut alive: Vec<u64> = members
                .iter()
                .filter(|it| it.role().is_listed_as_voter() && is_linked(it.id))
                .map(|it| it.id)
                .collect();
            if !self.evaluate(&is_linked, |view| view.vote_is_free()) {
                // The quorum size grows, so do not count a member that has just died.
                let pings = alive.iter().map(|id| async move {
                    (*id == self.me || self.is_alive(*id).await).then_some(*id)
                });
                alive = join_all(pings).await.into_iter().flatten().collect();
            }
            let linked = |id| alive.contains(&id);
            let due = Voters { members: &members, connected: &linked, linked: &linked }
                .due_promotion(caught_up, removal);
            let Some(id) = due else { break };
            let change =
                proposal::Command::ChangeMember(ChangeMember { change: Some(Change::Promote(id)) });
            // The waiter is not needed: openraft responds once the entry is applied locally.
            let (_waiter, encoded) =
                self.propose.prepare(change).map_err(|_| AppendFailure::Busy)?;
            let base = effective.at;
            effective.voters.insert(id);
            let at = self
                .consensus
                .change_membership(MembershipChange::Members(effective), encoded, base, term)
                .await?;
            self.waiters.wait_applied(at.index + 1).await;
            match caught_up(id) {
                true => tracing::info!(
                    member = format!("{id:x}"),
                    "promoted a pending voter that has caught up"
                ),
                false => tracing::info!(
                    member = format!("{id:x}"),
                    "promoted a pending voter early, so that any majority is a quorum"
                ),
            }
            has_promoted = true;
        }
        Ok(has_promoted)
    }
}

/// Whether the member has completed its catch-up round `within` the time allowed. If it took
/// longer, a new round starts.
fn caught_up(
    rounds: &mut BTreeMap<u64, CatchUpRound>,
    progress: &Progress,
    id: u64,
    within: Duration,
) -> bool {
    let round =
        rounds.entry(id).or_insert(CatchUpRound { goal: progress.last, began: Instant::now() });
    let reached = progress.has(id, round.goal);
    let in_time = round.began.elapsed() <= within;
    if reached && !in_time {
        *round = CatchUpRound { goal: progress.last, began: Instant::now() };
    }
    reached && in_time
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_caught_up_when_a_round_was_short() {
        let mut rounds = BTreeMap::new();
        let at = |last, matched| Progress { last, matched: BTreeMap::from([(7, matched)]) };
        let long = Duration::from_secs(3600);
        assert!(!caught_up(&mut rounds, &at(100, 10), 7, long));
        assert!(
            !caught_up(&mut rounds, &at(200, 99), 7, long),
            "later entries are not part of the goal"
        );
        assert!(caught_up(&mut rounds, &at(200, 100), 7, long));
        assert!(!caught_up(&mut rounds, &at(200, 100), 8, long), "no known match index");
        // Too slow: the next round targets the current last index.
        assert!(!caught_up(&mut rounds, &at(300, 150), 7, Duration::ZERO));
        assert!(!caught_up(&mut rounds, &at(300, 299), 7, long));
        assert!(caught_up(&mut rounds, &at(400, 300), 7, long));
    }
}
