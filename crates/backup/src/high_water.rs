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
use std::time::{Duration, UNIX_EPOCH};

/// The suggested bump is a multiple of this, which is also the default of `rusd restore`.
pub const BUMP_STEP: i64 = 1_000_000_000;
/// Minimum term increase: more elections than can follow any backup worth restoring.
pub(super) const TERM_JUMP_MIN: u64 = 1_000_000;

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
    /// Whether the cluster adds [`clock_bump`] to that revision before it serves.
    #[serde(default)]
    pub adds_clock: bool,
}

/// What a new incarnation adds to its revision if rusd chooses the bump: the microseconds since
/// 2025. No cluster issues revisions that fast, so a later incarnation from the same point begins
/// above all those of an earlier one.
pub fn clock_bump() -> i64 {
    /// A wrong clock must not use up the revisions. This is reached in 2310.
    const BUMP_MAX: u128 = 1 << 53;
    let epoch = UNIX_EPOCH + Duration::from_secs(1_735_689_600);
    epoch.elapsed().unwrap_or_default().as_micros().min(BUMP_MAX) as i64
}

/// A restore whose cluster must add the clock to its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockedRestore {
    /// The revision at which the member directory was restored.
    pub start: i64,
    /// The highest revision of the data that it has replaced.
    replaced: i64,
}

impl ClockedRestore {
    /// `None` if this member directory was not restored in that way.
    pub fn of(member: &Path) -> Option<Self> {
        let record = RestoreRecord::load(member).filter(|it| it.adds_clock)?;
        Some(Self { start: record.start.revision, replaced: record.replaced.revision })
    }

    /// The revision at which the cluster begins. The clock may have gone back since the restore
    /// has checked it.
    pub fn first_revision(self, clock: i64) -> i64 {
        self.start.saturating_add(clock).max(self.replaced.saturating_add(BUMP_STEP))
    }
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
        // An unreadable store may have held any number of elections since its restore.
        let term = if record.start.term == 0 {
            0
        } else {
            record.start.term.saturating_add(TERM_JUMP_MIN)
        };
        let unreadable = (Self { term, ..record.start }, LocalMembers::default());
        let (stored, members) = Self::of_store(&member).unwrap_or(unreadable);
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

#[test]
fn a_clock_that_has_gone_back_repeats_no_revision_that_this_host_has_served() {
    let restore = ClockedRestore { start: BUMP_STEP, replaced: 70 * BUMP_STEP };
    assert_eq!(restore.first_revision(80 * BUMP_STEP), 81 * BUMP_STEP);
    assert_eq!(restore.first_revision(0), 71 * BUMP_STEP);
}
