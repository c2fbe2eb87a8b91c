//! Offline inspection: opens a stopped member's store read-only.

use super::types::position;
use super::{OpenedStore, Options, ResultSink, Substitute, open};
use crate::command::proposal::Command;
use crate::command::{ApplyResult, Proposal, Response};
use crate::error::StorageError;
use crate::types::LogPosition;
use std::path::Path;
use std::sync::Arc;

pub(super) struct NoWaiters;

impl ResultSink for NoWaiters {
    fn applied(&self, _: u64, _: u64, _: LogPosition, _: ApplyResult) {}
    fn advanced(&self, _: LogPosition) {}
}

/// Opens the store of member `id` read-only. After a crash the stored state lags the log, so the
/// committed entries are applied in memory. Without an id, only the recorded commit position is
/// used.
///
/// # Errors
/// The member is running, or the store is corrupt or unreadable.
pub fn inspect(
    directory: &Path,
    id: Option<u64>,
    memory_bytes: u64,
) -> Result<OpenedStore, StorageError> {
    inspect_with(directory, id, Options { memory_bytes, ..Options::default() })
}

/// Like [`inspect`], with all options.
///
/// # Errors
/// The same.
pub fn inspect_with(
    directory: &Path,
    id: Option<u64>,
    mut options: Options,
) -> Result<OpenedStore, StorageError> {
    options.engine.read_only = true;
    let mut opened = open(directory, options, Arc::new(NoWaiters))?;
    opened.state_machine.substitute = Substitute::Previous;
    opened.apply_through(opened.committed)?;
    // The only voter commits its whole log at its next start.
    let voters: Vec<u64> = opened.newest_membership()?.voter_ids().collect();
    if id.is_some_and(|id| voters == [id]) {
        opened.apply_through(opened.engine.log_bounds().0.map(|(_, last)| last))?;
    }
    Ok(opened)
}

/// What an entry does if it is committed.
pub enum Preview {
    /// Nothing: it is blank, meant for another term, or rejected.
    Nothing,
    /// It changes the membership.
    Membership,
    /// Its command is accepted. Value deltas are expanded.
    Accepted(Box<(Command, Response)>),
}

impl OpenedStore {
    /// The current term, and the member voted for in it; 0 for none.
    pub fn term_and_vote(&self) -> (u64, u64) {
        let vote = self.log_store.vote_cell().get();
        vote.map_or((0, 0), |vote| (vote.leader_id.term, vote.leader_id.voted_for))
    }

    /// Applies the uncommitted entries of an inspected store in memory, and visits each afterwards.
    ///
    /// # Errors
    /// The log can't be read or applied, or `visit` fails.
    pub fn preview_tail<E: From<StorageError>>(
        &self,
        mut visit: impl FnMut(LogPosition, Preview) -> Result<(), E>,
    ) -> Result<(), E> {
        let end = self.engine.log_bounds().0.map_or(0, |(_, last)| last.index + 1);
        loop {
            let next = self.state.applied().map_or(0, |applied| applied.index + 1);
            let entries = self.log_store.read(next, end, true)?;
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                let at = position(&entry.log_id);
                let changes_members = entry.payload.membership.is_some();
                let preview = match self.state_machine.evaluate(at, entry.payload)? {
                    _ if changes_members => Preview::Membership,
                    Some((Proposal { command: Some(command), .. }, Ok(response))) => {
                        Preview::Accepted(Box::new((command, response)))
                    }
                    _ => Preview::Nothing,
                };
                visit(at, preview)?;
            }
        }
    }

    fn apply_through(&self, last: Option<LogPosition>) -> Result<(), StorageError> {
        let Some(last) = last else { return Ok(()) };
        loop {
            let next = self.state.applied().map_or(0, |applied| applied.index + 1);
            let entries = self.log_store.read(next, last.index + 1, true)?;
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                self.state_machine.apply_one(self.state.applied(), entry)?;
            }
        }
    }
}
