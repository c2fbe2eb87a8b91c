//! Detects a leader that commits nothing although its followers respond.
//!
//! A follower whose disk hangs still answers heartbeats. If a majority does, the leader keeps its
//! quorum, and every retry of every client would grow a log that cannot be purged. So a stalled
//! leader appends nothing, like one without a quorum.

use super::Consensus;
use openraft::async_runtime::WatchReceiver;
use std::time::{Duration, Instant};

/// Since when entries have waited behind one commit position.
pub(super) struct CommitWait {
    /// The term of the last entry, and the commit index.
    position: (u64, Option<u64>),
    since: Instant,
    is_logged: bool,
}

impl Consensus {
    /// Whether entries wait, and none was committed for as long as openraft's leader lease lasts.
    pub(crate) fn is_commit_stalled(&self) -> bool {
        let data = self.data.borrow_watched();
        let committed = data.local_committed.map(|id| id.index);
        let Some(last) = data.last_log.filter(|last| Some(last.index) > committed) else {
            return false;
        };
        drop(data);
        let position = (rusd_storage::raft::types::position(&last).term, committed);
        let mut current = self.commit_wait.lock();
        let Some(wait) = current.as_mut().filter(|wait| wait.position == position) else {
            *current = Some(CommitWait { position, since: Instant::now(), is_logged: false });
            return false;
        };
        let timeout = Duration::from_millis(self.raft.config().election_timeout_max);
        let is_stalled = wait.since.elapsed() > timeout;
        if is_stalled && !std::mem::replace(&mut wait.is_logged, true) {
            tracing::warn!(
                ?timeout,
                "commits have stalled, so writes wait; check the members' disks"
            );
        }
        is_stalled
    }
}
