//! Raft election timer. openraft runs the election and this module triggers it, because openraft's
//! own timer is tied to its RPC timeouts (`rusd_network::timeouts`).
//!
//! A member campaigns after a randomized election timeout. The timer is reset:
//!
//! - by every message from a leader that responds to pings. Over lossy links a leader commits
//!   almost nothing, yet enough of its messages arrive to prevent an election;
//! - when this member's vote becomes durable, so that a slow disk does not consume the timeout;
//! - when it grants a pre-vote, but only once, since that candidate may be unable to win.
//!
//! A single-member cluster campaigns immediately.

use crate::consensus::Consensus;
use openraft::ServerState;
use openraft::raft::TransferLeaderRequest;
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// For this many election timeouts, a new leader need not respond to pings. Connecting takes time,
/// and each leader must get to serve even if no member can be reached by a quorum.
const NEW_LEADER_GRACE_TIMEOUTS: u32 = 5;

/// Campaigns whenever there is no leader, starting after `delay`. `early` shortens the first
/// timeout, like etcd's `--initial-election-tick-advance`. Must be cancelled when consensus stops.
pub async fn run(consensus: Arc<Consensus>, early: bool, delay: Duration) {
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
    let (timeouts, contact) = (consensus.timeouts(), &consensus.links().contact);
    let mut view = consensus.view.subscribe();
    let mut head_start = if early { timeouts.election * 3 / 4 } else { Duration::ZERO };
    let (mut since, mut may_defer) = (Instant::now(), true);
    let (mut term, mut term_start) = (0, Instant::now());
    // The last campaign against a leader that has been heard, but not reachable, ever since.
    let mut challenged: Option<Instant> = None;
    let mut wait = rand::rng().random_range(timeouts.campaign_after());
    loop {
        let seen = *view.borrow_and_update();
        if seen.term != term {
            (term, term_start, challenged) = (seen.term, Instant::now(), None);
        }
        if !consensus.elect_if_alone().await {
            return;
        }
        // Let a member with a longer log campaign first.
        let was_behind = contact.is_behind.load(Relaxed);
        let lag = if was_behind { timeouts.round_trip } else { Duration::ZERO };
        // An idle leader's slack would delay a failover, so the random part of the timeout is
        // halved. Half still avoids split votes, since slack needs short round trips.
        let is_idle = contact.idle_leader.at() >= Some(since);
        let timeout = if is_idle { (timeouts.election + wait) / 2 } else { wait };
        let mut has_voted =
            tokio::time::timeout_at((since + timeout + lag - head_start).into(), view.changed())
                .await
                .is_ok();
        // openraft responds only once a vote it is saving is durable.
        has_voted = has_voted
            || consensus
                .read_state(|state| state.vote_ref().leader_id.term)
                .await
                .is_some_and(|term| term != seen.term);
        head_start = Duration::ZERO;
        let is_new = term_start.elapsed() < timeouts.election * NEW_LEADER_GRACE_TIMEOUTS;
        let leader = if is_new { &contact.leader } else { &contact.reachable_leader };
        if has_voted {
            (since, may_defer) = (Instant::now(), true);
        } else if let Some(heard) = leader.at().filter(|heard| *heard > since) {
            contact.is_behind.store(false, Relaxed);
            (since, may_defer, challenged) = (heard, true, None);
        } else if let Some(granted) =
            contact.candidate.at().filter(|granted| may_defer && *granted > since)
        {
            (since, may_defer) = (granted, false);
        } else if contact.is_behind.load(Relaxed) == was_behind {
            let pre_vote = if contact.leader.is_within(timeouts.election) {
                // The fault may be this member's, so it takes a quorum to depose that leader.
                let previous = challenged.replace(Instant::now());
                if previous.is_none() {
                    consensus.log_unreachable_leader();
                }
                !previous.is_some_and(|at| consensus.has_won_pre_vote(at))
            } else {
                challenged = None;
                // openraft's voters do not adopt the term of a candidate with a shorter log. If
                // it kept raising its term, it would depose each leader that they elect.
                consensus.pre_vote || was_behind
            };
            consensus.campaign(pre_vote).await;
            (since, may_defer) = (Instant::now(), true);
            wait = rand::rng().random_range(timeouts.campaign_after());
        }
    }
}

impl Consensus {
    /// Starts an election; with `pre_vote`, only if a quorum would vote for this member. openraft
    /// ignores this on a leader or learner.
    pub(super) async fn campaign(&self, pre_vote: bool) {
        if self.links.contact.gives_way.load(Relaxed) {
            return;
        }
        // Errors mean that openraft has stopped, which `track_metrics` reports.
        if let Some(vote) = self
            .vote
            .get()
            .filter(|vote| vote.committed && vote.leader_id.voted_for != self.member_id)
        {
            // openraft sends no pre-votes until its own long leader lease has expired. This request
            // ends the lease, and makes only the named member a candidate.
            let _ = self
                .raft
                .handle_transfer_leader(TransferLeaderRequest::new(
                    vote,
                    vote.leader_id.voted_for,
                    None,
                ))
                .await;
        }
        self.links.contact.has_yielded.store(false, Relaxed);
        self.links.contact.is_behind.store(false, Relaxed);
        let _ = self.raft.trigger().elect(pre_vote).await;
    }

    /// Whether a quorum has granted a pre-vote `since` then. openraft discards its own count with
    /// each message from the leader, and these may be less than a round trip apart.
    fn has_won_pre_vote(&self, since: Instant) -> bool {
        !self.links.contact.has_yielded.load(Relaxed)
            && self.is_quorum(|peer| peer.pre_voted.at() >= Some(since))
    }

    fn log_unreachable_leader(&self) {
        let leader = self.vote.get().map_or(0, |vote| vote.leader_id.voted_for);
        // A member that is far behind may not know the leader's URLs yet.
        if self.links.table.ids().contains(&leader) {
            tracing::warn!(
                leader = format!("{leader:x}"),
                "the leader sends heartbeats but does not respond to pings; it is replaced if a \
                 quorum agrees. Check the network and the leader's peer URLs"
            );
        }
    }

    /// Elects this member if it is the only voter and is neither leader nor candidate. Returns
    /// false once openraft has stopped.
    async fn elect_if_alone(&self) -> bool {
        let me = self.member_id;
        let is_due = self.read_state(move |state| {
            state.server_state == ServerState::Follower
                && state.membership_state.effective().voter_ids().eq([me])
        });
        match is_due.await {
            Some(true) => self.raft.trigger().elect(false).await.is_ok(),
            is_due => is_due.is_some(),
        }
    }
}
