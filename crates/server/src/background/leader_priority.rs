//! `--rusd-leader-priority`: the leader hands over to a voter with a higher priority, once that one
//! has been fit for a while. Elections ignore priorities, because the voter with the lowest one may
//! have the only complete log.
//!
//! Each setback of a voter doubles its wait, so one that keeps failing stops getting the
//! leadership. All members keep count, because any of them may be the next leader.

use crate::Server;
use rusd_network::tick;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The first wait, in election timeouts.
const WAIT_TIMEOUTS: u32 = 10;
/// The wait doubles at most this often. A voter that stays fit for the longest wait starts anew.
const DOUBLINGS_MAX: u32 = 6;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The priority that this member reports. It is 0 while it would be a bad leader.
pub(crate) fn offered(server: &Server) -> u64 {
    let is_fit = || {
        server.repair.condition().is_serving()
            && !super::slow_disk::is_slow(&server.engine, server.config.election_timeout)
            && !server.engine.is_low()
            && server.consensus.stall().is_none()
            && server.consensus.is_quorum(|peer| peer.active.load(Relaxed))
    };
    let priority = server.config.leader_priority;
    if priority > 0 && is_fit() { priority } else { 0 }
}

/// The record of one voter.
#[derive(Default)]
struct Candidate {
    fit_since: Option<Instant>,
    setbacks: u32,
}

impl Candidate {
    /// Returns whether it has been fit for long enough. `wait` is the first wait.
    fn observe(&mut self, is_fit: bool, now: Instant, wait: Duration) -> bool {
        if !is_fit {
            self.set_back();
            return false;
        }
        let fit_for = now - *self.fit_since.get_or_insert(now);
        if fit_for >= wait * (1 << DOUBLINGS_MAX) {
            self.setbacks = 0;
        }
        fit_for >= wait * (1 << self.setbacks.saturating_sub(1).min(DOUBLINGS_MAX))
    }

    fn set_back(&mut self) {
        self.setbacks = self.setbacks.saturating_add(self.fit_since.take().is_some().into());
    }
}

/// Never returns.
pub async fn watch(server: &Server) {
    let timeouts = server.consensus.timeouts();
    let transfer = server.members.leader_transfer();
    let mut candidates: BTreeMap<u64, Candidate> = BTreeMap::new();
    let mut leader = 0;
    loop {
        tick::every(CHECK_INTERVAL).await;
        let former = std::mem::replace(&mut leader, server.consensus.believed_leader());
        let mut voters = server.consensus.voters();
        candidates.retain(|id, _| voters.contains(id));
        voters.retain(|id| {
            let candidate = candidates.entry(*id).or_default();
            // This also lets `etcdctl move-leader` hold for a while.
            let was_deposed = *id == former && former != leader;
            let is_fit = server.members.presence().seen(*id).is_some_and(|seen| {
                seen.leader_priority > server.config.leader_priority
                    && candidate.fit_since.is_none_or(|since| seen.since <= since)
            });
            candidate.observe(
                is_fit && !was_deposed,
                Instant::now(),
                timeouts.election * WAIT_TIMEOUTS,
            )
        });
        if !voters.is_empty()
            && server.consensus.is_leader()
            && let Some(to) = transfer.successors().into_iter().find(|id| voters.contains(id))
        {
            tracing::info!(to = format!("{to:x}"), "transferring leadership to a higher priority");
            if let Err(error) = transfer.to(to, timeouts.election, timeouts.stall).await {
                tracing::warn!(%error, "leader transfer failed");
                candidates.entry(to).or_default().set_back();
            }
        }
    }
}

#[test]
fn a_voter_that_keeps_failing_is_not_chosen_until_that_has_ended() {
    let (mut candidate, start) = (Candidate::default(), Instant::now());
    let mut is_due = |second: u64, is_fit| {
        candidate.observe(is_fit, start + Duration::from_secs(second), Duration::from_secs(10))
    };
    let due = Vec::from_iter((0..3000).filter(|second| is_due(*second, second % 30 != 29)));
    assert_eq!((due.first(), due.last()), (Some(&10), Some(&88)));
    assert_eq!((3000..).find(|second| is_due(*second, true)), Some(3640));
    assert_eq!((4000..).find(|second| is_due(*second, *second > 4000)), Some(4011));
}
