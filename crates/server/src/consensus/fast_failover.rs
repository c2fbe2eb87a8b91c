//! Fast failover: a leader whose process has died is replaced without waiting for an election
//! timeout.
//!
//! A dead process shows signs that a slow, paused or partitioned one does not: all its streams
//! close, its peer port refuses connections, and a ping on the existing connection fails
//! immediately. A member that sees all three drops leader stickiness for the rest of the term and
//! campaigns with pre-vote. This is as safe as any election: votes still require an up-to-date log,
//! and members that still hear from the leader reject the pre-vote. Members campaign in turn to
//! avoid a split vote, and recheck the signs before each attempt. If connections are not refused (a
//! firewall that drops packets, one dead address of several), the election timeout applies.

use crate::consensus::Consensus;
use rusd_network::Liveness;
use rusd_transport::port_is_closed;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Delay before each pre-vote attempt in a member's turn. Members that still trust the leader
/// reject the pre-vote, so later attempts give them time to detect the failure.
const PRE_VOTE_DELAYS: [Duration; 3] =
    [Duration::from_millis(15), Duration::from_millis(30), Duration::from_millis(45)];
/// Length of one member's turn. Winning an election takes three fdatasyncs.
const CAMPAIGN_TURN: Duration = Duration::from_millis(200);

/// Delay before each probe of the leader. An exiting process closes its sockets one by one, so its
/// port may briefly outlive a stream.
const PROBE_DELAYS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(3),
    Duration::from_millis(10),
    Duration::from_millis(30),
];

/// Monitors the peers' append streams and pings until the member stops.
pub async fn watch(consensus: Arc<Consensus>, liveness: Arc<Liveness>) {
    let mut ended = consensus.links().appends_ended.subscribe();
    let mut seen = liveness.watch();
    let stop = consensus.stopping().clone();
    let work = async {
        let mut unclear_until: Option<Instant> = None;
        loop {
            let woken = tokio::select! {
                woken = ended.changed() => woken,
                woken = seen.changed() => woken,
                // On a busy machine the signs may appear after both of these events.
                () = tokio::time::sleep(CAMPAIGN_TURN), if unclear_until.is_some() => Ok(()),
            };
            if woken.is_err() {
                return;
            }
            fail_over(&consensus, &liveness).await;
            let is_unclear = liveness.gone(consensus.believed_leader()).is_some();
            let until =
                unclear_until.unwrap_or_else(|| Instant::now() + consensus.timeouts().election);
            // After that the election timer applies, as when connections are not refused.
            unclear_until = (is_unclear && (Instant::now() < until)).then_some(until);
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Replaces the leader if it is dead.
async fn fail_over(consensus: &Consensus, liveness: &Liveness) {
    let dead = consensus.believed_leader();
    if dead == 0 || dead == consensus.member_id() || !confirm_dead(consensus, liveness, dead).await
    {
        return;
    }
    let mut term = voted_term(consensus);
    let mut voters: Vec<u64> = consensus.voters().into_iter().filter(|id| *id != dead).collect();
    voters.sort_unstable();
    if !consensus.release(dead) {
        return;
    }
    let Some(turn) = voters.iter().position(|id| *id == consensus.member_id()) else { return };
    tracing::warn!(
        leader = format!("{dead:x}"),
        "leader is down (peer port closed); starting an election immediately"
    );
    let mut leader = consensus.watch_leader();
    let replaced = async {
        let _ = leader.wait_for(|now| *now != dead && *now != 0).await;
    };
    let count = u32::try_from(voters.len()).unwrap_or(u32::MAX);
    let work = async {
        tokio::time::sleep(CAMPAIGN_TURN * u32::try_from(turn).unwrap_or(u32::MAX)).await;
        while take_turn(consensus, liveness, dead, term).await {
            // openraft responds only once this member's vote is durable, however slow the disk.
            let Some(voted) = consensus.read_state(|state| state.vote_ref().leader_id.term).await
            else {
                return;
            };
            tokio::time::sleep(CAMPAIGN_TURN * count).await;
            // This term's candidate has had its chance. After a split vote the turns must continue.
            if voted_term(consensus) == voted
                && !consensus.links().contact.leader.is_within(CAMPAIGN_TURN)
            {
                term = voted;
            }
        }
    };
    tokio::select! {
        () = replaced => {}
        () = work => {}
        // Fall back to the election timer.
        () = tokio::time::sleep(consensus.timeouts().election) => {}
    }
}

/// Makes a few pre-vote attempts. Returns false once the leader is not certainly dead.
async fn take_turn(consensus: &Consensus, liveness: &Liveness, dead: u64, term: u64) -> bool {
    for delay in PRE_VOTE_DELAYS {
        tokio::time::sleep(delay).await;
        if probe(consensus, liveness, dead).await != ProbeResult::Dead {
            return false;
        }
        // After granting a vote or pre-vote, give that candidate time to win.
        if voted_term(consensus) == term
            && !consensus.links().contact.candidate.is_within(CAMPAIGN_TURN)
        {
            consensus.campaign(true).await;
        }
    }
    true
}

async fn confirm_dead(consensus: &Consensus, liveness: &Liveness, id: u64) -> bool {
    for delay in PROBE_DELAYS {
        tokio::time::sleep(delay).await;
        if consensus.believed_leader() != id {
            return false;
        }
        match probe(consensus, liveness, id).await {
            ProbeResult::Alive => return false,
            ProbeResult::Dead => return true,
            ProbeResult::Unclear => {}
        }
    }
    false
}

/// Result of probing a member.
#[derive(PartialEq, Eq)]
enum ProbeResult {
    Alive,
    Dead,
    Unclear,
}

/// Pings the member on the existing connection, which settles almost every case. A timeout is
/// inconclusive: the kernel of a dead process refuses immediately. So does a firewall, but then the
/// connections that the member has dialed stay open.
async fn probe(consensus: &Consensus, liveness: &Liveness, id: u64) -> ProbeResult {
    match tokio::time::timeout(CAMPAIGN_TURN / 2, liveness.responds(id)).await {
        Ok(true) => ProbeResult::Alive,
        Ok(false)
            if !consensus.links().has_stream_from(id)
                && port_is_closed(&consensus.links().table.to_dial(id), CAMPAIGN_TURN / 2)
                    .await =>
        {
            ProbeResult::Dead
        }
        _ => ProbeResult::Unclear,
    }
}

/// The term of the latest vote.
fn voted_term(consensus: &Consensus) -> u64 {
    consensus.vote().get().map_or(0, |vote| vote.leader_id.term)
}

impl Consensus {
    /// Drops leader stickiness for `leader`, so that this member may vote for others. Returns false
    /// if there is already a new leader.
    fn release(&self, leader: u64) -> bool {
        let vote =
            self.vote().get().filter(|vote| vote.committed && vote.leader_id.voted_for == leader);
        vote.inspect(|vote| self.released_term.store(vote.leader_id.term, Relaxed)).is_some()
    }
}
