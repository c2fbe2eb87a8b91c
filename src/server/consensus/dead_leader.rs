//! A leader whose process has ended is replaced at once, not after an election timeout.
//!
//! A killed process leaves traces that a slow, paused or cut-off one doesn't: its append stream
//! ends, its peer port refuses connections, and a ping over the connection that is there fails at
//! once. Who sees all of them stops trusting the leader, for the rest of the term,
//! and campaigns by pre-vote. That is as safe as any election: a vote is granted as
//! always to who has the log, and a pre-vote is refused by everybody who still hears the leader.
//! Members take turns, so that they don't split the vote, and look for the traces again before each
//! try. Where a host refuses nothing (a firewall that drops, one dead address of several) the
//! election timeout decides, as ever.

use crate::server::consensus::Consensus;
use rusd_network::Presence;
use rusd_transport::port_is_closed;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Pauses before each request for pre-votes in a member's turn. A member that still trusts the
/// leader refuses its pre-vote, so the later tries give the others time to find out, too.
const TRIES: [Duration; 3] = [Duration::from_millis(15), Duration::from_millis(30), Duration::from_millis(45)];
/// How long a member's turn lasts. The election that its tries may win takes three fdatasyncs.
const TURN: Duration = Duration::from_millis(200);

/// Pauses before each look at the leader. A process that ends closes its connections one after the
/// other, so its port may stay open a moment longer than a stream.
const LOOKS: [Duration; 4] = [Duration::ZERO, Duration::from_millis(3), Duration::from_millis(10), Duration::from_millis(30)];

/// Watches the append streams of peers, and their pings, until the member stops.
pub async fn watch(consensus: Arc<Consensus>, presence: Arc<Presence>) {
    let mut ended = consensus.links().appends_ended.subscribe();
    let mut seen = presence.watch();
    let stop = consensus.stopping().clone();
    let work = async {
        let mut unclear_until: Option<Instant> = None;
        loop {
            let told = tokio::select! {
                told = ended.changed() => told,
                told = seen.changed() => told,
                // On a busy machine the traces may come later than both of these.
                () = tokio::time::sleep(TURN), if unclear_until.is_some() => Ok(()),
            };
            if told.is_err() {
                return;
            }
            replace(&consensus, &presence).await;
            let is_unclear = presence.gone(consensus.believed_leader()).is_some();
            let until = unclear_until.unwrap_or_else(|| Instant::now() + consensus.timeouts().election);
            // After that the election timers decide, as where a host refuses nothing.
            unclear_until = (is_unclear && (Instant::now() < until)).then_some(until);
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Replaces the leader, if it is dead; else does nothing.
async fn replace(consensus: &Consensus, presence: &Presence) {
    let dead = consensus.believed_leader();
    if dead == 0 || dead == consensus.member_id() || !turns_out_dead(consensus, presence, dead).await {
        return;
    }
    let mut term = voted_term(consensus);
    let mut voters: Vec<u64> = consensus.voters().into_iter().filter(|id| *id != dead).collect();
    voters.sort_unstable();
    if !consensus.release(dead) {
        return;
    }
    let Some(turn) = voters.iter().position(|id| *id == consensus.member_id()) else { return };
    tracing::warn!(leader = format!("{dead:x}"), "the leader's process has ended: its peer port is closed; campaigning without waiting");
    let mut leader = consensus.watch_leader();
    let replaced = async {
        let _ = leader.wait_for(|now| *now != dead && *now != 0).await;
    };
    let count = u32::try_from(voters.len()).unwrap_or(u32::MAX);
    let work = async {
        tokio::time::sleep(TURN * u32::try_from(turn).unwrap_or(u32::MAX)).await;
        while take_turn(consensus, presence, dead, term).await {
            // openraft answers when this member's vote is on its disk, however slow that is.
            let Some(voted) = consensus.look(|state| state.vote_ref().leader_id.term).await else { return };
            tokio::time::sleep(TURN * count).await;
            // The candidate of this term has had its time. After a split vote the turns must go on.
            if voted_term(consensus) == voted && !consensus.links().contact.leader.is_within(TURN) {
                term = voted;
            }
        }
    };
    tokio::select! {
        () = replaced => {}
        () = work => {}
        // From here on the election timer decides.
        () = tokio::time::sleep(consensus.timeouts().election) => {}
    }
}

/// Asks for pre-votes, a few times. Returns false once the leader isn't certainly dead any more.
async fn take_turn(consensus: &Consensus, presence: &Presence, dead: u64, term: u64) -> bool {
    for pause in TRIES {
        tokio::time::sleep(pause).await;
        if sign_of(consensus, presence, dead).await != Sign::Dead {
            return false;
        }
        // If this member has voted or granted a pre-vote, another candidate gets its time.
        if voted_term(consensus) == term && !consensus.links().contact.candidate.is_within(TURN) {
            consensus.campaign(true).await;
        }
    }
    true
}

async fn turns_out_dead(consensus: &Consensus, presence: &Presence, id: u64) -> bool {
    for pause in LOOKS {
        tokio::time::sleep(pause).await;
        if consensus.believed_leader() != id {
            return false;
        }
        match sign_of(consensus, presence, id).await {
            Sign::Alive => return false,
            Sign::Dead => return true,
            Sign::Unclear => {}
        }
    }
    false
}

/// What one look at a member tells.
#[derive(PartialEq, Eq)]
enum Sign {
    Alive,
    Dead,
    Unclear,
}

/// Pings the member over the connection that is there, which settles almost every case. No answer
/// in time is no proof, because the kernel of a dead process refuses at once.
async fn sign_of(consensus: &Consensus, presence: &Presence, id: u64) -> Sign {
    match tokio::time::timeout(TURN / 2, presence.answers(id)).await {
        Ok(true) => Sign::Alive,
        Ok(false) if port_is_closed(&consensus.links().table.to_dial(id), TURN / 2).await => Sign::Dead,
        _ => Sign::Unclear,
    }
}

/// The term of the newest vote.
fn voted_term(consensus: &Consensus) -> u64 {
    consensus.vote().get().map_or(0, |vote| vote.leader_id.term)
}

impl Consensus {
    /// Ends this member's promise to vote for nobody else while its leader may be there. Returns
    /// false if somebody else leads already.
    fn release(&self, leader: u64) -> bool {
        let vote = self.vote().get().filter(|vote| vote.committed && vote.leader_id.voted_for == leader);
        vote.inspect(|vote| self.released_term.store(vote.leader_id.term, Relaxed)).is_some()
    }
}
