//! Conversion between openraft's types and protobuf messages. Decoding validates its input: a
//! malformed message gives an error, never a panic.

use crate::membership::Standing;
use crate::pb;
use openraft::errors::{NetworkError, RPCError};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use rusd_storage::command::{is_delta_txn, state};
use rusd_storage::raft::can_share_log;
use rusd_storage::raft::types::{
    Command, Entry, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig, Vote, log_id,
    membership_from_state, membership_to_state, position,
};
use rusd_storage::transfer::Progress;
use rusd_storage::types::LogPosition;

/// An invalid peer message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed peer message: {0}")]
pub struct Malformed(pub &'static str);

impl From<Malformed> for tonic::Status {
    fn from(error: Malformed) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

impl From<Malformed> for RPCError<TypeConfig> {
    fn from(error: Malformed) -> Self {
        Self::Network(NetworkError::new(&error))
    }
}

/// Encodes a log id.
pub fn log_id_to(id: &LogId) -> state::LogPosition {
    let LogPosition { term, index } = position(id);
    state::LogPosition { term, index }
}

/// Larger terms and indexes are rejected. openraft adopts any number it receives and counts on from
/// there.
const MAX_TERM_OR_INDEX: u64 = 1 << 62;

/// Decodes a log id.
pub fn log_id_from(message: state::LogPosition) -> Result<LogId, Malformed> {
    if message.term > MAX_TERM_OR_INDEX || message.index > MAX_TERM_OR_INDEX {
        return Err(Malformed("log position out of range"));
    }
    Ok(log_id(LogPosition { term: message.term, index: message.index }))
}

/// Encodes a vote.
pub fn vote_to(vote: &Vote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id.term,
        voted_for: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

/// Decodes a vote.
pub fn vote_from(message: Option<pb::Vote>) -> Result<Vote, Malformed> {
    let message = message.ok_or(Malformed("no vote"))?;
    if message.term > MAX_TERM_OR_INDEX {
        return Err(Malformed("term out of range"));
    }
    let new = if message.committed { Vote::new_committed } else { Vote::new };
    Ok(new(message.term, message.voted_for))
}

/// Rejects a vote whose term is billions ahead of this member's. An adopted term is permanent, and
/// every later one must be greater.
pub fn check_term_jump(vote: &Vote, own: Option<Vote>) -> Result<(), Malformed> {
    const MAX_TERM_JUMP: u64 = 1 << 32;
    match vote.leader_id.term
        > own.map_or(0, |own| own.leader_id.term).saturating_add(MAX_TERM_JUMP)
    {
        true => Err(Malformed("term out of range")),
        false => Ok(()),
    }
}

/// Decodes a leader's vote. openraft asserts that such requests come only from a leader, so
/// anything else must be rejected here.
fn leader_from(message: Option<pb::Vote>) -> Result<Vote, Malformed> {
    vote_from(message).and_then(|vote| {
        if vote.committed { Ok(vote) } else { Err(Malformed("sender is not a leader")) }
    })
}

/// Encodes an append; commands are shared, not copied. `acknowledged` is the last position that the
/// receiver has acknowledged to this leader.
pub fn append_to(
    request: AppendEntriesRequest<TypeConfig>,
    acknowledged: Option<LogPosition>,
) -> pb::AppendRequest {
    pb::AppendRequest {
        vote: Some(vote_to(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to),
        entries: request.entries.into_iter().map(entry_to).collect(),
        committed: request.leader_commit.as_ref().map(log_id_to),
        acknowledged: acknowledged
            .map(|LogPosition { term, index }| state::LogPosition { term, index }),
    }
}

fn entry_to(entry: Entry) -> pb::Entry {
    let position = log_id_to(&entry.log_id);
    let is_delta =
        entry.payload.command.as_ref().is_some_and(|command| is_delta_txn(command.bytes()));
    pb::Entry {
        position: (!is_delta).then_some(position),
        delta_position: is_delta.then_some(position),
        command: entry.payload.command.map(Command::into_bytes),
        membership: entry.payload.membership.as_ref().map(membership_to_state),
    }
}

/// Decodes an append. openraft asserts that entries are contiguous, so anything else must be
/// rejected here.
pub fn append_from(
    message: pb::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, Malformed> {
    let vote = leader_from(message.vote)?;
    let prev_log_id = message.previous.map(log_id_from).transpose()?;
    let leader_commit = message.committed.map(log_id_from).transpose()?;
    let newer = |id: &LogId| id.leader_id.term > vote.leader_id.term;
    if prev_log_id.as_ref().is_some_and(newer) || leader_commit.as_ref().is_some_and(newer) {
        return Err(Malformed("log term is greater than the leader's"));
    }
    let entries = message.entries.into_iter().map(entry_from).collect::<Result<Vec<_>, _>>()?;
    let mut last = prev_log_id;
    for entry in &entries {
        let expected = last.map_or(0, |last| last.index.saturating_add(1));
        if entry.log_id.index != expected
            || last.is_some_and(|last| entry.log_id.leader_id < last.leader_id)
        {
            return Err(Malformed("entries are not contiguous"));
        }
        if newer(&entry.log_id) {
            return Err(Malformed("entry term is greater than the leader's"));
        }
        last = Some(entry.log_id);
    }
    if let (Some(committed), Some(last)) = (&leader_commit, &last)
        && !can_share_log(committed, last)
    {
        return Err(Malformed("commit position is inconsistent with the entries"));
    }
    Ok(AppendEntriesRequest { vote, prev_log_id, entries, leader_commit })
}

fn entry_from(message: pb::Entry) -> Result<Entry, Malformed> {
    let position = message.position.or(message.delta_position);
    let log_id = log_id_from(position.ok_or(Malformed("an entry without position"))?)?;
    let membership = match message.membership {
        Some(membership) => Some(
            membership_from_state(&membership).ok_or(Malformed("an inconsistent membership"))?,
        ),
        None => None,
    };
    Ok(Entry {
        log_id,
        payload: Payload { command: message.command.map(Command::logged), membership },
    })
}

/// Encodes a response of the append stream.
pub fn stream_response_to(response: AppendResult<TypeConfig>) -> pb::AppendResponse {
    use pb::append_response::Outcome;
    let (outcome, position, vote) = match response {
        Ok(last) => (Outcome::Success, last.as_ref().map(log_id_to), None),
        Err(AppendError::Conflict { log_id: at, .. }) => {
            (Outcome::Conflict, Some(log_id_to(&at)), None)
        }
        Err(AppendError::HigherVote(vote)) => (Outcome::HigherVote, None, Some(vote_to(&vote))),
    };
    pb::AppendResponse { outcome: outcome as i32, position, vote }
}

/// Decodes a response of the append stream.
pub fn stream_response_from(
    message: pb::AppendResponse,
) -> Result<AppendResult<TypeConfig>, Malformed> {
    use pb::append_response::Outcome;
    Ok(match message.outcome() {
        Outcome::Success | Outcome::Partial => Ok(message.position.map(log_id_from).transpose()?),
        Outcome::Conflict => Err(conflict(log_id_from(
            message.position.ok_or(Malformed("a conflict without position"))?,
        )?)),
        Outcome::HigherVote => Err(AppendError::HigherVote(vote_from(message.vote)?)),
        Outcome::Unspecified => return Err(Malformed("an unknown append outcome")),
    })
}

fn conflict(log_id: LogId) -> AppendError<TypeConfig> {
    AppendError::Conflict { log_id, hint: None }
}

/// Encodes the response to a unary append. Its position follows from the request.
pub fn append_response_to(response: AppendResult<TypeConfig>) -> pb::AppendResponse {
    pb::AppendResponse { position: None, ..stream_response_to(response) }
}

/// Decodes the response to a unary append. That has no entries, so it is about `previous`.
pub fn append_response_from(
    message: pb::AppendResponse,
    previous: Option<LogId>,
) -> Result<AppendResult<TypeConfig>, Malformed> {
    use pb::append_response::Outcome;
    Ok(match message.outcome() {
        Outcome::Success => Ok(previous),
        // openraft assumes that an append from the start of the log never conflicts.
        Outcome::Conflict => {
            Err(conflict(previous.ok_or(Malformed("conflict without a previous entry"))?))
        }
        Outcome::HigherVote => Err(AppendError::HigherVote(vote_from(message.vote)?)),
        Outcome::Partial => return Err(Malformed("partial success without entries")),
        Outcome::Unspecified => return Err(Malformed("an unknown append outcome")),
    })
}

/// Encodes a (pre-)vote request.
pub fn vote_request_to(request: &VoteRequest<TypeConfig>) -> pb::VoteRequest {
    pb::VoteRequest {
        vote: Some(vote_to(&request.vote)),
        last: request.last_log_id.as_ref().map(log_id_to),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        lead_micros: 0,
    }
}

/// Decodes a (pre-)vote request, except for the fields that only the election machine reads.
pub fn vote_request_from(message: pb::VoteRequest) -> Result<VoteRequest<TypeConfig>, Malformed> {
    Ok(VoteRequest::new(vote_from(message.vote)?, message.last.map(log_id_from).transpose()?))
}

/// Encodes a (pre-)vote response.
pub fn vote_response_to(
    response: &VoteResponse<TypeConfig>,
    standing: Standing,
) -> pb::VoteResponse {
    pb::VoteResponse {
        vote: Some(vote_to(&response.vote)),
        granted: response.vote_granted,
        standing: match standing {
            Standing::Founding => pb::Standing::Founding,
            Standing::Joining => pb::Standing::Joining,
            Standing::Joined => pb::Standing::Joined,
        } as i32,
        last: response.last_log_id.as_ref().map(log_id_to),
    }
}

/// Decodes the voter's standing; `None` for an older release.
pub fn standing_from(message: &pb::VoteResponse) -> Option<Standing> {
    match pb::Standing::try_from(message.standing) {
        Ok(pb::Standing::Unreported) => None,
        Ok(pb::Standing::Founding) => Some(Standing::Founding),
        Ok(pb::Standing::Joining) | Err(_) => Some(Standing::Joining),
        Ok(pb::Standing::Joined) => Some(Standing::Joined),
    }
}

/// Decodes a (pre-)vote response.
pub fn vote_response_from(
    message: pb::VoteResponse,
) -> Result<VoteResponse<TypeConfig>, Malformed> {
    Ok(VoteResponse::new(
        vote_from(message.vote)?,
        message.last.map(log_id_from).transpose()?,
        message.granted,
    ))
}

/// Encodes a leader transfer request.
pub fn transfer_to(request: &TransferLeaderRequest<TypeConfig>) -> pb::TransferRequest {
    pb::TransferRequest {
        from: Some(vote_to(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(log_id_to),
    }
}

/// Decodes a leader transfer request.
pub fn transfer_from(
    message: pb::TransferRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, Malformed> {
    Ok(TransferLeaderRequest::new(
        leader_from(message.from)?,
        message.to,
        message.last.map(log_id_from).transpose()?,
    ))
}

/// Encodes a leader transfer response.
pub fn transfer_response_to(response: TransferLeaderResponse<TypeConfig>) -> pb::TransferResponse {
    use pb::transfer_response::Outcome;
    let mut message =
        pb::TransferResponse { outcome: Outcome::Accepted as i32, ..Default::default() };
    match response {
        Ok(()) => {}
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            message.outcome = Outcome::VoteChanged as i32;
            (message.expected_vote, message.actual_vote) =
                (Some(vote_to(&expected)), Some(vote_to(&actual)));
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            message.outcome = Outcome::LogNotFlushed as i32;
            (message.expected_last, message.actual_last) =
                (expected.as_ref().map(log_id_to), actual.as_ref().map(log_id_to));
        }
    }
    message
}

/// Decodes a leader transfer response.
pub fn transfer_response_from(
    message: pb::TransferResponse,
) -> Result<TransferLeaderResponse<TypeConfig>, Malformed> {
    use pb::transfer_response::Outcome;
    Ok(match message.outcome() {
        Outcome::Accepted => Ok(()),
        Outcome::VoteChanged => Err(TransferLeaderError::VoteChanged {
            expected: vote_from(message.expected_vote)?,
            actual: vote_from(message.actual_vote)?,
        }),
        Outcome::LogNotFlushed => Err(TransferLeaderError::LogNotFlushed {
            expected: message.expected_last.map(log_id_from).transpose()?,
            actual: message.actual_last.map(log_id_from).transpose()?,
        }),
        Outcome::Unspecified => return Err(Malformed("an unknown transfer outcome")),
    })
}

/// Encodes a snapshot header.
pub fn head_to(vote: &Vote, meta: &SnapshotMeta) -> pb::SnapshotHead {
    let membership = &meta.last_membership;
    pb::SnapshotHead {
        vote: Some(vote_to(vote)),
        last: meta.last_log_id.as_ref().map(log_id_to),
        membership: Some(state::StoredMembership {
            log_position: membership.log_id().as_ref().map(log_id_to),
            membership: Some(membership_to_state(membership.membership())),
        }),
        ..pb::SnapshotHead::default()
    }
}

/// Encodes a receiver's progress.
pub fn progress_to(progress: &Progress) -> pb::SnapshotPosition {
    let LogPosition { term, index } = progress.position;
    let Progress { compact_revision, revision, units, frames, records, .. } = *progress;
    pb::SnapshotPosition {
        snapshot: Some(state::LogPosition { term, index }),
        compact_revision,
        revision,
        units,
        frames,
        records,
    }
}

/// Decodes a receiver's progress, without validating it.
pub fn progress_from(message: pb::SnapshotPosition) -> Progress {
    let position = message
        .snapshot
        .map(|at| LogPosition { term: at.term, index: at.index })
        .unwrap_or_default();
    let pb::SnapshotPosition { compact_revision, revision, units, frames, records, .. } = message;
    Progress { position, compact_revision, revision, units, frames, records }
}

/// Decodes a snapshot header. A snapshot that is newer than its leader's vote would make openraft
/// panic, so it is rejected here.
pub fn head_from(message: pb::SnapshotHead) -> Result<(Vote, SnapshotMeta), Malformed> {
    let vote = leader_from(message.vote)?;
    let last_log_id = message.last.map(log_id_from).transpose()?;
    if last_log_id.is_some_and(|last| last.leader_id.term > vote.leader_id.term) {
        return Err(Malformed("snapshot term is greater than the leader's"));
    }
    let stored = message.membership.ok_or(Malformed("a snapshot without membership"))?;
    let membership = membership_from_state(&stored.membership.unwrap_or_default())
        .ok_or(Malformed("an inconsistent membership"))?;
    let last_membership =
        StoredMembership::new(stored.log_position.map(log_id_from).transpose()?, membership);
    Ok((vote, SnapshotMeta { last_log_id, last_membership }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use prost::Message;
    use rusd_storage::raft::types::{Membership, Node};
    use std::collections::{BTreeMap, BTreeSet};

    fn id(term: u64, index: u64) -> LogId {
        log_id(LogPosition { term, index })
    }

    fn request() -> AppendEntriesRequest<TypeConfig> {
        let nodes = BTreeMap::from([
            (1, Node { peer_urls: vec!["http://127.0.0.1:1".into()] }),
            (2, Node::default()),
        ]);
        let membership = Membership::new(vec![BTreeSet::from([1])], nodes).expect("consistent");
        let command = Some(Command::logged(Bytes::from_static(b"command")));
        let entry = |index, payload| Entry { log_id: id(2, index), payload };
        AppendEntriesRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: Some(id(1, 4)),
            entries: vec![
                entry(5, Payload { command: command.clone(), membership: Some(membership) }),
                entry(6, Payload { command, membership: None }),
                entry(7, Payload::default()),
            ],
            leader_commit: Some(id(2, 5)),
        }
    }

    #[test]
    fn append_survives_the_wire() {
        let bytes = append_to(request(), None).encode_to_vec();
        let back = append_from(pb::AppendRequest::decode(&bytes[..]).expect("decodes"))
            .expect("is well formed");
        let sent = request();
        assert_eq!(
            (back.vote, back.prev_log_id, back.leader_commit),
            (sent.vote, sent.prev_log_id, sent.leader_commit)
        );
        assert_eq!(back.entries, sent.entries);
    }

    #[test]
    fn responses_survive_the_wire() {
        for response in [
            Ok(None),
            Ok(Some(id(1, 2))),
            Err(conflict(id(1, 2))),
            Err(AppendError::HigherVote(Vote::new(2, 1))),
        ] {
            assert_eq!(stream_response_from(stream_response_to(response.clone())), Ok(response));
        }
        for response in [
            Ok(Some(id(1, 1))),
            Err(conflict(id(1, 1))),
            Err(AppendError::HigherVote(Vote::new_committed(2, 1))),
        ] {
            let message = append_response_to(response.clone());
            assert_eq!(message.position, None);
            assert_eq!(append_response_from(message, Some(id(1, 1))), Ok(response));
        }
        let mut vote_request = VoteRequest::new(Vote::new(4, 2), Some(id(3, 9)));
        assert_eq!(vote_request_from(vote_request_to(&vote_request)).as_ref(), Ok(&vote_request));
        assert!(!vote_request_to(&vote_request).leadership_transfer);
        vote_request.leadership_transfer_from = Some(Vote::new_committed(3, 1));
        assert!(vote_request_to(&vote_request).leadership_transfer);
        let response = VoteResponse::new(Vote::new(4, 2), Some(id(3, 9)), true);
        for standing in [Standing::Founding, Standing::Joining, Standing::Joined] {
            let message = vote_response_to(&response, standing);
            assert_eq!(standing_from(&message), Some(standing));
            assert_eq!(vote_response_from(message).as_ref(), Ok(&response));
        }
        let transfer = TransferLeaderRequest::new(Vote::new_committed(1, 1), 2, None);
        assert_eq!(transfer_from(transfer_to(&transfer)), Ok(transfer));
        let refused =
            Err(TransferLeaderError::LogNotFlushed { expected: Some(id(1, 2)), actual: None });
        assert_eq!(transfer_response_from(transfer_response_to(refused.clone())), Ok(refused));
    }

    #[test]
    fn garbage_is_refused() {
        assert!(append_from(pb::AppendRequest::default()).is_err());
        let corrupt = |damage: fn(&mut pb::AppendRequest)| {
            let mut message = append_to(request(), None);
            damage(&mut message);
            append_from(message)
        };
        assert!(corrupt(|message| message.previous = None).is_err(), "a gap");
        assert!(corrupt(|message| message.entries[1].position = None).is_err());
        assert!(corrupt(|message| message.entries.swap(0, 1)).is_err());
        assert!(
            corrupt(|message| message.vote = Some(vote_to(&Vote::new_committed(1, 1)))).is_err(),
            "newer than its leader"
        );
        assert!(
            corrupt(|message| message.vote = Some(vote_to(&Vote::new(3, 1)))).is_err(),
            "the sender is not a leader"
        );
        assert!(
            corrupt(|message| message.vote = Some(vote_to(&Vote::new_committed(u64::MAX, 1))))
                .is_err(),
            "no term could follow"
        );
        assert!(
            corrupt(|message| message.committed = Some(log_id_to(&id(4, 5)))).is_err(),
            "committed in a later term"
        );
        assert!(
            corrupt(|message| message.committed = Some(log_id_to(&id(1, 8)))).is_err(),
            "term 1 after entry 7 of term 2"
        );
        assert!(
            corrupt(|message| message.entries[0]
                .membership
                .as_mut()
                .expect("is there")
                .nodes
                .clear())
            .is_err()
        );
        let no_voters = corrupt(|message| {
            message.entries[0].membership.as_mut().expect("is there").configs[0].ids.clear();
        });
        assert!(no_voters.is_err());
        assert!(append_response_from(append_response_to(Err(conflict(id(1, 1)))), None).is_err());
        assert!(
            stream_response_from(pb::AppendResponse { outcome: 77, ..Default::default() }).is_err()
        );
        assert!(
            transfer_response_from(pb::TransferResponse { outcome: 2, ..Default::default() })
                .is_err()
        );
        assert!(
            head_from(pb::SnapshotHead {
                vote: Some(vote_to(&Vote::new(1, 1))),
                ..Default::default()
            })
            .is_err()
        );
    }
}
