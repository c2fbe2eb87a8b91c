//! Relates etcd's WAL to its database: the applied position, and the members there.

use super::requests::RequestError;
use prost::Message;
use rusd_etcdfiles::wal::{ConfChange, ConfChangeKind, EntryKind, Log, WalError};
use rusd_snapshot::contents::Contents;
use rusd_storage::LogPosition;
use rusd_storage::command::{MemberRecord, MemberRole};
use std::collections::{BTreeMap, BTreeSet};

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
        "log entry {index} is {what}, so only etcd can apply it. Start etcd here until it has \
         caught up, and stop it with SIGTERM. If a quorum runs rusd already, move this data dir \
         aside and replace the member"
    )]
    Undecided { index: u64, what: &'static str },
    #[error(
        "etcd's database lists the members {database:x?}, but its Raft log has {log:x?}, or other \
         roles. Restores by etcd 3.4 and early 3.5 leave such lists. Save a snapshot, and \
         restore it with `rusd restore --members`"
    )]
    MemberListsDiffer { database: Vec<u64>, log: Vec<u64> },
    /// Only for programs that name it: `Undecided` is returned instead.
    #[error("log entry {0} is an unapplied membership change")]
    MembersChange(u64),
    /// Only from `TakeOver::check_running`.
    #[error("membership differs between the database and the log")]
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

/// Returns the number of unapplied entries.
pub fn unapplied_count(log: &Log, applied: LogPosition) -> i64 {
    i64::try_from(log.indexes().end.saturating_sub(applied.index + 1)).unwrap_or(i64::MAX)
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
    let voters = initial.voters.iter().map(|id| (*id, false));
    let mut membership = LogMembership {
        is_learner: voters.chain(initial.learners.iter().map(|id| (*id, true))).collect(),
        promoted: initial.voters.into_iter().collect(),
    };
    for entry in log.entries(log.snapshot().index + 1) {
        let entry = entry?;
        if entry.index > contents.consistent_index {
            break;
        }
        if entry.kind == EntryKind::ConfChange as i32 {
            let undecodable =
                |_| LogError::Request { index: entry.index, error: RequestError::Undecodable };
            let change = ConfChange::decode(entry.data).map_err(undecodable)?;
            membership.change(&change, entry.term, &contents.image.members);
        }
    }
    let logged = membership.is_learner;
    for member in &mut contents.image.members {
        if logged.get(&member.id) == Some(&false) {
            member.set_role(MemberRole::Voter);
        }
    }
    let stored: BTreeMap<_, _> = contents
        .image
        .members
        .iter()
        .map(|member| (member.id, !member.role().has_vote()))
        .collect();
    if stored == logged {
        return Ok(());
    }
    Err(LogError::MemberListsDiffer {
        database: stored.into_keys().collect(),
        log: logged.into_keys().collect(),
    })
}

struct LogMembership {
    is_learner: BTreeMap<u64, bool>,
    /// Voters whatever the database says.
    promoted: BTreeSet<u64>,
}

impl LogMembership {
    /// etcd also logs the changes that it rejects at apply, partly by flags that may have changed
    /// since. So the members that it has `now` decide: any other was rejected, or removed later.
    fn change(&mut self, change: &ConfChange, term: u64, now: &[MemberRecord]) {
        /// The initial members are added in this term, and never rejected.
        const BOOTSTRAP_TERM: u64 = 1;
        let id = change.member;
        let context: serde_json::Value =
            serde_json::from_slice(&change.context).unwrap_or_default();
        let is_member = self.is_learner.contains_key(&id);
        match change.kind() {
            ConfChangeKind::RemoveNode => _ = self.is_learner.remove(&id),
            ConfChangeKind::UpdateNode => {}
            _ if context["isPromote"] == true => {
                if is_member {
                    self.is_learner.insert(id, false);
                    self.promoted.insert(id);
                }
            }
            kind => {
                let is_learner = kind == ConfChangeKind::AddLearner;
                // Requests for one URL within a second have the same ID.
                let fits = |stored: &MemberRecord| {
                    !is_member
                        || (stored.role().has_vote() != is_learner && !self.promoted.contains(&id))
                };
                if term == BOOTSTRAP_TERM
                    || now.iter().any(|stored| stored.id == id && fits(stored))
                {
                    self.is_learner.insert(id, is_learner);
                }
            }
        }
    }
}
