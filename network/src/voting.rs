//! Responds to candidates. A member whose leader is alive refuses them (leader stickiness).
//!
//! openraft has that rule too, but measures it by a setting that must be much longer than the
//! election timeout (`timeouts.rs`). So the rule is applied here, and openraft's is bypassed. It
//! only keeps a cluster calm: neither reads nor leases rely on it.

use crate::{Links, Raft};
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use rusd_storage::raft::types::TypeConfig;
use std::sync::atomic::Ordering::Relaxed;

type Outcome = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>;

/// Responds to a request for a vote.
pub async fn vote(raft: &Raft, request: VoteRequest<TypeConfig>, has_live_leader: bool) -> Outcome {
    if has_live_leader && !request.leadership_transfer {
        // A pre-vote changes nothing, and returns what the candidate must know of this member.
        return Ok(VoteResponse { vote_granted: false, ..raft.pre_vote(request).await? });
    }
    // The flag bypasses openraft's lease, and nothing else.
    raft.vote(VoteRequest { leadership_transfer: true, ..request }).await
}

/// Responds to the question whether this member would vote for a candidate.
pub async fn pre_vote(raft: &Raft, links: &Links, request: VoteRequest<TypeConfig>, has_live_leader: bool) -> Outcome {
    let (vote, last) = (request.vote, request.last_log_id);
    let own = raft.pre_vote(request).await?;
    let vote_granted = !has_live_leader && last >= own.last_log_id && vote >= own.vote;
    if vote_granted {
        links.contact.candidate.touch();
        // Of two members that ask at the same time, exactly one sees a better one in the other.
        if last > own.last_log_id || vote.leader_id.voted_for < links.roster.caller().member_id {
            links.contact.has_yielded.store(true, Relaxed);
        }
    }
    Ok(VoteResponse { vote_granted, ..own })
}
