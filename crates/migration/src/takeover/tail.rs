//! Translates the end of etcd's log: the unapplied entries, and some applied ones before them.

use super::disputes::dispute;
use super::interpreter::Interpreter;
use super::log::LogError;
use super::prior::{PriorState, Projection};
use super::requests::RequestError;
use rusd_etcdfiles::wal::{EntryKind, Log};
use rusd_snapshot::import;
use rusd_storage::LogPosition;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::state::Image;
use rusd_storage::command::{EncodedProposal, EntryPayloadKind, Proposal};
use rusd_storage::raft::types::{Payload, membership_from_state};

/// Bytes of applied log retained for lagging followers. Those further behind get a snapshot.
const RETAINED_LOG_BYTES: u64 = 32 << 20;

/// Translated entries, at etcd's positions.
pub type Entries = Vec<(LogPosition, Payload)>;

/// Returns the last position known to be committed, and the unapplied entries, which etcd held in
/// memory too. The next election decides on the uncommitted ones, as after a restart of etcd.
/// `state` follows them.
pub fn unapplied(
    log: &Log,
    applied: LogPosition,
    mut interpreter: Interpreter,
    state: &mut Projection,
) -> Result<(LogPosition, Entries), LogError> {
    let (from, indexes) = (applied.index + 1, log.indexes());
    if indexes.start > from && !indexes.is_empty() {
        return Err(LogError::Missing { from, to: indexes.start - 1 });
    }
    let (mut committed, mut entries) = (applied, Vec::new());
    for entry in log.entries(from) {
        let entry = entry?;
        let (index, voters) = (entry.index, state.voters());
        let at = LogPosition { term: entry.term, index };
        // The commit index on disk lags. The only voter is the quorum for all that it has written.
        if index <= log.state().commit || voters == [log.owner().member] {
            committed = at;
        }
        let failed = |error| LogError::Request { index, error };
        let proposal = interpreter
            .translate_entry(state, entry.kind, entry.data)
            .map_err(failed)?
            .unwrap_or_default();
        if let Some(what) = dispute(state, &proposal) {
            return Err(LogError::Undecided { index, what });
        }
        let payload =
            if state.apply(&proposal) { membership(&proposal, state) } else { command(&proposal) };
        // rusd would count the new voters at once, and etcd only after the commit.
        if committed != at && state.voters() != voters {
            return Err(LogError::Undecided { index, what: "an uncommitted change of the voters" });
        }
        entries.push((at, payload.map_err(failed)?));
    }
    Ok((committed, entries))
}

/// Returns the end of the applied log, for lagging followers: the position before it, and the
/// entries. It starts after the last entry whose prior state may differ from the applied `image`,
/// or whose outcome is unknown.
pub fn kept(
    log: &Log,
    applied: LogPosition,
    mut interpreter: Interpreter,
    image: &Image,
) -> Result<(LogPosition, Entries), LogError> {
    let (mut floor, mut kept) = (applied, Vec::new());
    if !log.indexes().contains(&applied.index) {
        return Ok((floor, kept));
    }
    let state = Projection::new(image, None);
    let first = log.within(applied.index, RETAINED_LOG_BYTES);
    for entry in log.entries(first).take((applied.index + 1 - first) as usize) {
        let entry = entry?;
        let at = LogPosition { term: entry.term, index: entry.index };
        let payload = (floor != applied && entry.kind == EntryKind::Normal as i32)
            .then(|| interpreter.translate_entry(&state, entry.kind, entry.data).ok())
            .flatten()
            .map(Option::unwrap_or_default)
            .filter(|proposal| proposal.command.as_ref().is_none_or(Projection::is_unaffected_by))
            .filter(|proposal| dispute(&state, proposal).is_none())
            .and_then(|proposal| command(&proposal).ok());
        match payload {
            Some(payload) => kept.push((at, payload)),
            None => {
                kept.clear();
                floor = at;
            }
        }
    }
    Ok((floor, kept))
}

/// Finds a recent request that would be refused if a client repeated it in the applied `state`.
pub fn recent_obstacle(
    log: &Log,
    applied: LogPosition,
    mut interpreter: Interpreter,
    state: &Projection,
) -> Option<(u64, String)> {
    let recent = log.entries(log.within(applied.index, RETAINED_LOG_BYTES)).map_while(Result::ok);
    recent.filter(|entry| entry.kind == EntryKind::Normal as i32).find_map(|entry| {
        let is_current = |proposal: &Proposal| {
            matches!(proposal.command, Some(Command::Txn(_)))
                && (!state.auth().is_enabled() || proposal.auth_revision == state.auth().revision())
        };
        let cause = match interpreter.translate_entry(state, entry.kind, entry.data) {
            Ok(proposal) => dispute(state, &proposal.filter(is_current)?)?.to_owned(),
            Err(error) => error.to_string(),
        };
        Some((entry.index, cause))
    })
}

/// A rejected membership change becomes a blank entry. So does a login, because tokens don't
/// outlive the members that hold them.
fn command(proposal: &Proposal) -> Result<Payload, RequestError> {
    if matches!(proposal.command, None | Some(Command::ChangeMember(_) | Command::Authenticate(_)))
    {
        return Ok(Payload::default());
    }
    let command = EncodedProposal::of(proposal, EntryPayloadKind::Command)?;
    Ok(Payload { command: Some(command.into()), membership: None })
}

/// An accepted membership change, with the members `after` it.
fn membership(proposal: &Proposal, after: &Projection) -> Result<Payload, RequestError> {
    let image = Image { members: after.cluster.members(), ..Image::default() };
    let stored = import::with_membership(image, LogPosition::default()).membership;
    let membership = stored.and_then(|stored| membership_from_state(&stored.membership?));
    Ok(Payload {
        command: Some(EncodedProposal::of(proposal, EntryPayloadKind::Members)?.into()),
        membership: Some(membership.ok_or(RequestError::Undecodable)?),
    })
}
