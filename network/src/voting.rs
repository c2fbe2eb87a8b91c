//! RequestVote and PreVote handlers with leader stickiness: a member with a live leader rejects
//! candidates.
//!
//! openraft has that rule too, but bases it on a setting that must be much longer than the election
//! timeout (`timeouts.rs`). So the rule is applied here, and openraft's is bypassed. It only
//! prevents disruptive elections: neither reads nor leases rely on it.

use crate::{PeerLinks, Raft};
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use rusd_storage::raft::types::{TypeConfig, Vote};
use std::sync::atomic::Ordering::Relaxed;

type Outcome = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>;

/// Handles a vote request. `own` is this member's vote. It `keeps_leader` if that is alive and has
/// not transferred leadership to the candidate.
pub async fn vote(
    raft: &Raft,
    request: VoteRequest<TypeConfig>,
    own: Option<Vote>,
    keeps_leader: bool,
) -> Outcome {
    if keeps_leader {
        // A pre-vote changes nothing, and returns the state that the candidate needs.
        return Ok(VoteResponse { vote_granted: false, ..raft.pre_vote(request).await? });
    }
    // Naming the current leader bypasses openraft's lease, and nothing else. If a newer leader has
    // just appeared, its lease holds.
    raft.vote(VoteRequest { leadership_transfer_from: own, ..request }).await
}

/// Handles a pre-vote request: would this member vote for the candidate?
pub async fn pre_vote(
    raft: &Raft,
    links: &PeerLinks,
    request: VoteRequest<TypeConfig>,
    has_live_leader: bool,
) -> Outcome {
    let (vote, last) = (request.vote, request.last_log_id);
    let own = raft.pre_vote(request).await?;
    let vote_granted = !has_live_leader && last >= own.last_log_id && vote >= own.vote;
    if vote_granted {
        links.contact.candidate.touch();
        // Of two concurrent candidates, exactly one sees the other as better.
        if last > own.last_log_id || vote.leader_id.voted_for < links.roster.caller().member_id {
            links.contact.has_yielded.store(true, Relaxed);
        }
    }
    Ok(VoteResponse { vote_granted, ..own })
}
