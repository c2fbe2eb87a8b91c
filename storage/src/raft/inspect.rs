//! Offline inspection: opens a stopped member's store read-only.

use super::{OpenedStore, Options, ResultSink, open};
use crate::command::ApplyResult;
use crate::engine;
use crate::error::StorageError;
use crate::types::LogPosition;
use std::path::Path;
use std::sync::Arc;

struct NoWaiters;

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
    let engine = engine::Options { read_only: true, ..engine::Options::default() };
    let opened = open(
        directory,
        Options { engine, memory_bytes, ..Options::default() },
        Arc::new(NoWaiters),
    )?;
    opened.apply_through(opened.committed)?;
    // The only voter commits its whole log at its next start.
    let voters: Vec<u64> = opened.newest_membership()?.voter_ids().collect();
    if id.is_some_and(|id| voters == [id]) {
        opened.apply_through(opened.engine.log_bounds().0.map(|(_, last)| last))?;
    }
    Ok(opened)
}

impl OpenedStore {
    fn apply_through(&self, last: Option<LogPosition>) -> Result<(), StorageError> {
        let Some(last) = last else { return Ok(()) };
        loop {
            let next = self.state.applied().map_or(0, |applied| applied.index + 1);
            let entries = self.log_store.read(next, last.index + 1, true)?;
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                self.state_machine.apply_one(self.state.applied(), (entry, None))?;
            }
        }
    }
}
