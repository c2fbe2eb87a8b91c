//! RequestVote and PreVote, with two rules beyond openraft's: a candidate counts a vote by the
//! voter's [standing](crate::membership::Standing), and a member with a live leader rejects
//! candidates.
//!
//! openraft has the latter too, but bases it on a setting that must be much longer than the
//! election timeout (`timeouts.rs`). So the rule is applied here, and openraft's is bypassed. It
//! only prevents disruptive elections: neither reads nor leases rely on it.

use crate::{CallError, Client, PeerLinks, Raft, TrafficClass, codec, pb};
use futures::future::join_all;
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use rusd_storage::raft::types::{TypeConfig, Vote};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Why a reachable quorum elects no leader, and the remedy.
pub const UNJOINED_VOTER: &str = "waiting for all voters: the quorum needs a member with a new data \
    dir, and writes that it acknowledged with an earlier one may exist only on a voter that is down. \
    Start the missing voters. If they are lost for good, stop the new member and start the member \
    with the newest data with --force-new-cluster";

/// The two rounds of an election.
#[derive(Clone, Copy)]
pub enum Round {
    PreVote,
    Vote,
}

/// Requests a vote. One that does not count towards a mere quorum is returned as denied, unless all
/// other voters grant the same request.
pub async fn request(
    links: &PeerLinks,
    voter: u64,
    round: Round,
    rpc: &VoteRequest<TypeConfig>,
    timeout: Duration,
) -> Result<pb::VoteResponse, CallError> {
    let send = |mut client: Client, request| async move {
        match round {
            Round::PreVote => client.pre_vote(request).await,
            Round::Vote => client.request_vote(request).await,
        }
    };
    let ask = |id| {
        links.call(id, TrafficClass::Heartbeat, Some(timeout), codec::vote_request_to(rpc), send)
    };
    let own = links.roster.standing();
    let response = ask(voter).await;
    links.metrics(voter).outcome(response.is_ok());
    let response = response?;
    // An older release reports no standing, and is taken for this member's equal.
    if !response.granted || own.counts(codec::standing_from(&response).unwrap_or(own)) {
        return Ok(response);
    }
    let voters = links.voters.get().map_or_else(Vec::new, |voters| voters());
    let me = rpc.vote.leader_id.voted_for;
    let others = voters.iter().copied().filter(|id| ![me, voter].contains(id));
    // A voter that hangs is noticed only after this request has timed out.
    links.contact.unjoined_vote.touch();
    let answers = join_all(others.map(ask)).await;
    let is_unanimous = answers.iter().all(|answer| answer.as_ref().is_ok_and(|it| it.granted));
    Ok(pb::VoteResponse { granted: is_unanimous && voters.contains(&me), ..response })
}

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
