//! Tracks the last entry of this member's Raft log that holds value deltas, which older releases
//! cannot read. The log store maintains it; it is not replicated state.

use crate::command::is_delta_txn;
use crate::engine::{Engine, LogEntry};
use crate::error::StorageError;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use tokio::sync::Notify;

/// Bytes of the log that are read at once.
const SCAN_BYTES: usize = 1 << 20;

/// The extent of the deltas in the log.
#[derive(Debug, Default)]
pub struct DeltaEntries {
    /// No entry from this index on holds a delta; 0 if none does.
    end: AtomicU64,
    first_appended: Notify,
}

impl DeltaEntries {
    /// The index up to which the log must be purged to hold no delta; `None` if it holds none.
    pub fn last(&self) -> Option<u64> {
        self.end.load(SeqCst).checked_sub(1)
    }

    /// Resolves when a log without deltas has got one since the previous call. For one task only.
    pub async fn first_appended(&self) {
        self.first_appended.notified().await;
    }

    /// Finds the deltas that an earlier process has left.
    pub(crate) fn recover(&self, engine: &Engine) -> Result<(), StorageError> {
        let Some((mut next, last)) = engine.log_bounds().0 else { return Ok(()) };
        while next <= last.index {
            let entries = engine.read_log(next, last.index + 1, SCAN_BYTES)?;
            let Some(newest) = entries.last() else { break };
            next = newest.position.index + 1;
            self.appended(&entries);
        }
        Ok(())
    }

    pub(crate) fn appended(&self, entries: &[LogEntry]) {
        if let Some(last) = entries.iter().rfind(|entry| is_delta_txn(&entry.body))
            && self.end.swap(last.position.index + 1, SeqCst) == 0
        {
            self.first_appended.notify_one();
        }
    }

    /// Must be called after a truncation or a purge, once it is durable.
    pub(crate) fn shrunk(&self, engine: &Engine) {
        let end = self.end.load(SeqCst);
        let left = engine.log_bounds().0.filter(|(first, _)| *first < end);
        self.end.store(left.map_or(0, |(_, last)| end.min(last.index + 1)), SeqCst);
    }
}
