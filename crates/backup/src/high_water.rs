//! High-water mark: the highest revision and Raft term that clients may have seen from a data dir.
//! A restore must continue above both: a watch that resumes at a reused revision misses events
//! without an error, and clients such as Patroni take a lower term under the same cluster id for a
//! stale member.
//!
//! The store is the best source, but is often corrupt when it is being replaced. So each restore
//! also writes the file `RESTORED`, which gives a lower bound.

use super::inspect::{self, DataSource};
use super::members::LocalMembers;
use rusd_storage::StorageError;
use rusd_storage::engine::write_synced;
use rusd_storage::markers;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// A revision and a term. Both are 0 if nothing is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighWater {
    /// The revision.
    pub revision: i64,
    /// The Raft term.
    pub term: u64,
}

/// The content of `RESTORED`.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RestoreRecord {
    /// The high-water mark of the data that the restore replaced.
    pub replaced: HighWater,
    /// Where the restored store began.
    pub start: HighWater,
}

impl RestoreRecord {
    pub fn save(&self, member: &Path) -> io::Result<()> {
        write_synced(
            &member.join(markers::RESTORED),
            &serde_json::to_vec(self).expect("numbers always encode"),
        )
    }

    fn load(member: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(member.join(markers::RESTORED)).ok()?).ok()
    }
}

impl HighWater {
    /// Reads the high-water mark and the membership in a stopped member's `data_dir`, best effort.
    pub fn of(data_dir: &Path) -> (Self, LocalMembers) {
        let Ok(DataSource::Rusd(member)) = inspect::locate(data_dir) else {
            return Default::default();
        };
        let record = RestoreRecord::load(&member).unwrap_or_default();
        let (stored, members) =
            Self::of_store(&member).unwrap_or((record.start, LocalMembers::default()));
        (record.replaced.max(stored), members)
    }

    fn of_store(member: &Path) -> Result<(Self, LocalMembers), StorageError> {
        let opened = inspect::open_rusd(member)?;
        let unapplied = inspect::to_apply(&opened);
        // A member publishes its client URLs before it serves. Until the first one has, a restore
        // can be repeated freely.
        let has_served = unapplied > 0
            || opened.state.members().iter().any(|member| !member.client_urls.is_empty());
        let local = LocalMembers {
            members: opened.state.members(),
            removed: opened.state_machine.pinned_state().image.removed_members.clone(),
            revision: *opened.state.revision().borrow(),
        };
        // An entry creates at most one revision. A raise is the exception, and is missed here only
        // if the member stopped before it learned that the raise was committed.
        let revision = local.revision.saturating_add_unsigned(unapplied);
        let term = opened.log_store.vote_cell().get().map_or(0, |vote| vote.leader_id.term);
        opened.engine.close()?;
        Ok(if has_served { (Self { revision, term }, local) } else { Default::default() })
    }

    fn max(self, other: Self) -> Self {
        Self { revision: self.revision.max(other.revision), term: self.term.max(other.term) }
    }
}
