//! RequestVote and PreVote, between the election machine, openraft and the peers. A candidate
//! counts a vote by the voter's [standing](crate::membership::Standing).
//!
//! openraft also refuses candidates while it has a leader, but by a setting that must be much
//! longer than the election timeout (`timeouts.rs`). So that rule is bypassed, and the machine's
//! applies.

use crate::codec::Malformed;
use crate::election::{Action, Candidacy, Event, Round};
use crate::{CallError, Client, PeerLinks, Raft, TrafficClass, codec, pb};
use futures::future::join_all;
use openraft::errors::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};
use rusd_storage::raft::types::TypeConfig;
use std::time::{Duration, Instant};

/// Why a reachable quorum elects no leader, and the remedy.
pub const UNJOINED_VOTER: &str = "waiting for all voters: the quorum needs a member with a new data \
    dir, and writes that it acknowledged with an earlier one may exist only on a voter that is down. \
    Start the missing voters. If they are lost for good, stop the new member and start the member \
    with the newest data with --force-new-cluster";

/// Why a request for a vote has no usable response.
#[derive(Debug, thiserror::Error)]
pub enum VoteError {
    /// The RPC has failed.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The response must not reach openraft.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// A fenced member must not be elected.
    #[error("this member is leaving")]
    Fenced,
}

/// Requests a vote, and tells the machine the response. Returns that, with the machine's action.
///
/// # Errors
/// See [`VoteError`].
pub async fn request(
    links: &PeerLinks,
    voter: u64,
    round: Round,
    rpc: &VoteRequest<TypeConfig>,
    lead: Duration,
) -> Result<(VoteResponse<TypeConfig>, Option<Action>), VoteError> {
    let asked_at = Instant::now();
    let response = codec::vote_response_from(by_standing(links, voter, round, rpc, lead).await?)?;
    let (vote, is_granted) = (response.vote, response.vote_granted);
    links.check_vote(&vote)?;
    if links.fenced.is_set() {
        return Err(VoteError::Fenced);
    }
    let action = links.elections.step(Event::Response { round, voter, asked_at, vote, is_granted });
    Ok((response, action))
}

/// A vote that does not count towards a mere quorum is returned as denied, unless all other voters
/// grant the same request.
async fn by_standing(
    links: &PeerLinks,
    voter: u64,
    round: Round,
    rpc: &VoteRequest<TypeConfig>,
    lead: Duration,
) -> Result<pb::VoteResponse, CallError> {
    let send = |mut client: Client, request| async move {
        match round {
            Round::PreVote => client.pre_vote(request).await,
            Round::Vote => client.request_vote(request).await,
        }
    };
    let lead_micros = u64::try_from(lead.as_micros()).unwrap_or(u64::MAX);
    let message = pb::VoteRequest { lead_micros, ..codec::vote_request_to(rpc) };
    let ask =
        |id| links.call(id, TrafficClass::Heartbeat, Some(links.timeouts.stall), message, send);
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
    links.unjoined_vote.touch();
    let answers = join_all(others.map(ask)).await;
    let is_unanimous = answers.iter().all(|answer| answer.as_ref().is_ok_and(|it| it.granted));
    Ok(pb::VoteResponse { granted: is_unanimous && voters.contains(&me), ..response })
}

/// Handles a request for a vote or a pre-vote. `request` is the decoded `message`.
pub(crate) async fn respond(
    raft: &Raft,
    links: &PeerLinks,
    round: Round,
    message: pb::VoteRequest,
    request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>> {
    let (arrived_at, mut hastened) = (Instant::now(), links.elections.watch());
    loop {
        // This changes nothing, and returns the state that the machine and the candidate need.
        let own = raft.pre_vote(request.clone()).await?;
        let candidacy = Candidacy {
            round,
            vote: request.vote,
            log: request.last_log_id.cmp(&own.last_log_id),
            lead: Duration::from_micros(message.lead_micros),
            is_transfer: round == Round::Vote && message.leadership_transfer,
            is_fenced: links.fenced.is_set(),
            arrived_at,
        };
        hastened.mark_unchanged();
        match links.elections.step(Event::Request(candidacy)) {
            Some(Action::Hold(until)) => {
                let _ = tokio::time::timeout_at(until.into(), hastened.changed()).await;
            }
            Some(Action::Refuse) => return Ok(VoteResponse { vote_granted: false, ..own }),
            Some(Action::Grant) if round == Round::PreVote => {
                return Ok(VoteResponse { vote_granted: true, ..own });
            }
            // Naming the current leader bypasses openraft's lease, and nothing else. If a newer
            // leader has just appeared, its lease holds.
            Some(Action::Grant) => {
                let leadership_transfer_from = Some(own.vote);
                return raft.vote(VoteRequest { leadership_transfer_from, ..request }).await;
            }
            other => unreachable!("a request leads to {other:?}"),
        }
    }
}
