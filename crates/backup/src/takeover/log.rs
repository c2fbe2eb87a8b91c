//! Reads from etcd's WAL what its database lacks: the member's identity, its durable vote and
//! commit index, and the unapplied entries.

use super::requests::RequestError;
use super::rules::ApplyRules;
use crate::contents::{Contents, MemberJson};
use crate::import::Entry;
use prost::Message;
use rusd_etcdfiles::wal::{ConfChange, ConfChangeKind, EntryKind, Log, WalError};
use rusd_storage::LogPosition;
use rusd_storage::command::{EncodedProposal, MemberRecord};
use std::collections::BTreeSet;

/// Bytes of applied log retained for lagging followers. Those further behind get a snapshot.
const RETAINED_LOG_BYTES: u64 = 32 << 20;

/// Why the WAL and the database can't be imported together.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum LogError {
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(
        "term mismatch: entry {index} has term {log} in the log, but {database} in the \
         database; they come from different members or points in time"
    )]
    TermMismatch { index: u64, log: u64, database: u64 },
    #[error("entries {from} to {to} are neither in the database nor in the log")]
    Missing { from: u64, to: u64 },
    #[error("cannot import log entry {index}: {error}")]
    Request { index: u64, error: RequestError },
    #[error(
        "log entry {0} is an unapplied membership change; start this etcd once more, and stop \
         it with SIGTERM"
    )]
    MembersChange(u64),
    #[error(
        "membership differs between the database and the log, a bug of early etcd 3.5 releases. \
         Save a snapshot, and restore it with `rusd snapshot restore`"
    )]
    MembersDiffer,
}

/// Returns the database's applied position. The database's `term` is 0 before 3.5.
pub fn applied(log: &Log, contents: &Contents) -> Result<LogPosition, LogError> {
    let (index, database) = (contents.consistent_index, contents.term);
    let term = term_of(log, index)?;
    match term {
        Some(log) if database != 0 && log != database => {
            Err(LogError::TermMismatch { index, log, database })
        }
        _ => Ok(LogPosition { term: term.unwrap_or(database), index }),
    }
}

/// Counts the entries that add the initial members as applied. etcd 3.4 saves its applied index
/// only together with a key, so an unused member has these members in its database, but index 0.
pub fn skip_bootstrap_entries(log: &Log, contents: &mut Contents) -> Result<(), LogError> {
    if contents.consistent_index > 0 || !log.indexes().contains(&1) {
        return Ok(());
    }
    for entry in log.entries(1).take(contents.image.members.len()) {
        let entry = entry?;
        if entry.kind != EntryKind::ConfChange as i32 || entry.index > log.state().commit {
            break;
        }
        contents.consistent_index = entry.index;
    }
    Ok(())
}

fn term_of(log: &Log, index: u64) -> Result<Option<u64>, LogError> {
    if log.snapshot().index == index && index > 0 {
        return Ok(Some(log.snapshot().term));
    }
    match log.indexes().contains(&index) {
        true => Ok(log.entries(index).next().transpose()?.map(|entry| entry.term)),
        false => Ok(None),
    }
}

/// Whether this log was just created by `etcdutl`: it holds only the members and a snapshot right
/// after them.
pub fn is_restored(log: &Log, applied: LogPosition, members: usize) -> bool {
    let end = LogPosition { term: log.snapshot().term, index: log.snapshot().index };
    applied == end && end.index == members as u64 && log.indexes().end <= end.index + 1
}

/// Returns the last position known to be committed. The commit index on disk lags behind what the
/// member has acknowledged. If this member is the only voter (`is_only_voter`), it is the quorum,
/// so all that it has written is committed.
pub fn committed(
    log: &Log,
    applied: LogPosition,
    is_only_voter: bool,
) -> Result<LogPosition, LogError> {
    let last = log.indexes().end.saturating_sub(1);
    let index = if is_only_voter { last } else { log.state().commit.min(last) };
    match term_of(log, index)? {
        Some(term) if index > applied.index => Ok(LogPosition { term, index }),
        _ => Ok(applied),
    }
}

/// Returns the number of unapplied entries.
pub fn unapplied_count(log: &Log, applied: LogPosition) -> i64 {
    i64::try_from(log.indexes().end.saturating_sub(applied.index + 1)).unwrap_or(i64::MAX)
}

/// Returns the tail of the applied log, for lagging followers: the position before it, and the
/// entries. It starts after the last membership change or other entry that can't be converted.
pub fn kept(
    log: &Log,
    applied: LogPosition,
    rules: ApplyRules,
) -> Result<(LogPosition, Vec<Entry>), LogError> {
    let (mut floor, mut kept) = (applied, Vec::new());
    if !log.indexes().contains(&applied.index) {
        return Ok((floor, kept));
    }
    let first = log.within(applied.index, RETAINED_LOG_BYTES);
    for entry in log.entries(first).take((applied.index + 1 - first) as usize) {
        let entry = entry?;
        let at = LogPosition { term: entry.term, index: entry.index };
        match command(entry, &mut rules.for_the_past()) {
            Ok(command) if floor != applied => kept.push((at, command)),
            _ => {
                kept.clear();
                floor = at;
            }
        }
    }
    Ok((floor, kept))
}

/// Returns the unapplied entries as commands, including those not known to be committed: the next
/// election decides on them, as after a restart of etcd.
pub fn entries(
    log: &Log,
    applied: LogPosition,
    mut rules: ApplyRules,
) -> Result<impl Iterator<Item = Result<Entry, LogError>> + use<'_>, LogError> {
    let (from, indexes) = (applied.index + 1, log.indexes());
    if indexes.start > from && !indexes.is_empty() {
        return Err(LogError::Missing { from, to: indexes.start - 1 });
    }
    Ok(log.entries(from).map(move |entry| {
        let entry = entry?;
        let at = LogPosition { term: entry.term, index: entry.index };
        Ok((at, command(entry, &mut rules)?))
    }))
}

fn command(
    entry: rusd_etcdfiles::wal::Entry,
    rules: &mut ApplyRules,
) -> Result<Option<EncodedProposal>, LogError> {
    let index = entry.index;
    if entry.kind != EntryKind::Normal as i32 {
        return Err(LogError::MembersChange(index));
    }
    rules.convert(entry.data).map_err(|error| LogError::Request { index, error })
}

/// Corrects the database's members by the membership replayed from the log. etcd 3.5.1 to 3.5.19
/// never stored a promotion in the database, and later releases keep that. Any other difference is
/// an error: a removed member would count as a voter here.
pub fn reconcile_members(log: &Log, contents: &mut Contents) -> Result<(), LogError> {
    let initial = log.snapshot().members.clone();
    // Snapshots of 3.4 have no membership.
    if (initial.is_none() && log.snapshot().index > 0)
        || log.indexes().start > log.snapshot().index + 1
    {
        return Ok(());
    }
    let initial = initial.unwrap_or_default();
    let mut membership = LogMembership {
        voters: initial.voters.into_iter().collect(),
        learners: initial.learners.into_iter().collect(),
    };
    for entry in log.entries(log.snapshot().index + 1) {
        let entry = entry?;
        if entry.index > contents.consistent_index {
            break;
        }
        if entry.kind == EntryKind::ConfChange as i32 {
            let undecodable =
                |_| LogError::Request { index: entry.index, error: RequestError::Undecodable };
            membership.change(
                &ConfChange::decode(entry.data).map_err(undecodable)?,
                &contents.image.members,
            );
        }
    }
    for member in &mut contents.image.members {
        member.is_learner &= !membership.voters.contains(&member.id);
    }
    let ids = |learners: bool| {
        contents
            .image
            .members
            .iter()
            .filter(move |member| member.is_learner == learners)
            .map(|member| member.id)
    };
    match membership.voters.into_iter().eq(ids(false).collect::<BTreeSet<_>>())
        && membership.learners.into_iter().eq(ids(true).collect::<BTreeSet<_>>())
    {
        true => Ok(()),
        false => Err(LogError::MembersDiffer),
    }
}

struct LogMembership {
    voters: BTreeSet<u64>,
    learners: BTreeSet<u64>,
}

impl LogMembership {
    fn change(&mut self, change: &ConfChange, now: &[MemberRecord]) {
        match change.kind() {
            ConfChangeKind::RemoveNode => {
                self.voters.remove(&change.member);
                self.learners.remove(&change.member);
            }
            ConfChangeKind::AddNode if !was_rejected(change, now) => {
                self.learners.remove(&change.member);
                self.voters.insert(change.member);
            }
            ConfChangeKind::AddLearner if !was_rejected(change, now) => {
                self.learners.insert(change.member);
            }
            _ => {}
        }
    }
}

/// Whether etcd rejected this change at apply time: a member with a duplicate peer URL is in the
/// log, but was never added.
fn was_rejected(change: &ConfChange, now: &[MemberRecord]) -> bool {
    let Ok(MemberJson { peer_urls, .. }) = serde_json::from_slice(&change.context) else {
        return false;
    };
    let is_taken = |member: &MemberRecord| {
        member.id != change.member && member.peer_urls.iter().any(|url| peer_urls.contains(url))
    };
    !now.iter().any(|member| member.id == change.member) && now.iter().any(is_taken)
}
