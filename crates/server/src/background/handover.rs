//! The leader hands over to a better voter, which `rusd_network::election::ranking` chooses.
//!
//! A leader that is damaged or has a slow disk hands over to a voter that would lead well. It may
//! have won its election all the same, because its log may be the only complete one.
//!
//! With `--rusd-leader-priority`, a leader also hands over to a voter with a higher priority, once
//! that one has been fit for a while. Each setback of a voter doubles its wait, so one that keeps
//! failing stops getting the leadership. All members keep count, because any may be the next
//! leader.

use super::slow_disk;
use crate::{Server, repair};
use rusd_network::election::ranking::Health;
use rusd_network::{pb, tick};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The pause after a handover for a slow disk, successful or not. A disk may be slow only while its
/// member leads.
const SLOW_DISK_PAUSE: Duration = Duration::from_secs(30);
/// The first wait, in election timeouts.
const WAIT_TIMEOUTS: u32 = 10;
/// The wait doubles at most this often. A voter that stays fit for the longest wait starts anew.
const DOUBLINGS_MAX: u32 = 6;

/// The part of this member's response to a ping that says how well it would lead.
pub(crate) fn report(server: &Server) -> pb::PingResponse {
    let Server { engine, consensus, config, .. } = server;
    let mut report = pb::PingResponse {
        is_damaged: repair::is_damaged(server),
        disk_hangs: engine.metrics().hangs(consensus.timeouts().write_stall()),
        disk_is_slow: slow_disk::is_slow(engine, config.election_timeout)
            || !server.repair.condition().is_serving(),
        disk_is_low: engine.is_low(),
        ..pb::PingResponse::default()
    };
    // Only this member knows whether it reaches a quorum, so it offers no priority without one.
    if config.leader_priority > 0
        && Health::of(&report) == Health::Fit
        && consensus.stall().is_none()
        && consensus.is_quorum(|peer| peer.active.load(Relaxed))
    {
        report.leader_priority = config.leader_priority;
    }
    report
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
    let mut candidates: BTreeMap<u64, Candidate> = BTreeMap::new();
    let mut leader = 0;
    let mut paused_until = Instant::now();
    loop {
        tick::next().await;
        let former = std::mem::replace(&mut leader, server.consensus.believed_leader());
        let deposed = (former != leader).then_some(former);
        let preferred = preferred_voters(server, &mut candidates, deposed);
        if !server.consensus.is_leader() {
            continue;
        }
        let transfer = server.members.leader_transfer();
        let is_serving = server.repair.condition().is_serving();
        let is_sick = !is_serving
            || (Instant::now() >= paused_until
                && slow_disk::is_slow(&server.engine, server.config.election_timeout));
        let to = match () {
            () if is_sick => transfer.healthy_successor(),
            () if preferred.is_empty() => None,
            () => transfer.successors().into_iter().find(|id| preferred.contains(id)),
        };
        let Some(id) = to else { continue };
        // Its last ping may be a second old.
        if !server.members.presence().health_now(id).await.is_some_and(Health::leads_well) {
            continue;
        }
        let to = format!("{id:x}");
        if !is_sick {
            tracing::info!(to, "transferring leadership to a higher priority");
        } else if is_serving {
            paused_until = Instant::now() + SLOW_DISK_PAUSE;
            tracing::warn!(to, "slow fsync: this leader's disk is sick; transferring leadership");
        }
        let timeouts = server.consensus.timeouts();
        match transfer.to(id, timeouts.election, timeouts.stall).await {
            Ok(()) => tracing::info!(to, "transferred leadership"),
            Err(error) => {
                tracing::warn!(%error, "leader transfer failed");
                candidates.entry(id).or_default().set_back();
            }
        }
    }
}

/// Updates the records. Returns the voters with a higher priority that have been fit for long
/// enough.
fn preferred_voters(
    server: &Server,
    candidates: &mut BTreeMap<u64, Candidate>,
    deposed: Option<u64>,
) -> Vec<u64> {
    let mut voters = server.consensus.voters();
    candidates.retain(|id, _| voters.contains(id));
    voters.retain(|id| {
        let candidate = candidates.entry(*id).or_default();
        let is_fit = server.members.presence().seen(*id).is_some_and(|seen| {
            seen.leader_priority > server.config.leader_priority
                && candidate.fit_since.is_none_or(|since| seen.since <= since)
        });
        let wait = server.consensus.timeouts().election * WAIT_TIMEOUTS;
        // This also lets `etcdctl move-leader` hold for a while.
        candidate.observe(is_fit && deposed != Some(*id), Instant::now(), wait)
    });
    voters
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
