//! The engine's calls for a snapshot: a second Db is filled, and then replaces the current one.

use super::queue::{Job, SwitchPositions};
use super::{Completion, Engine, IncomingDb, StorageFormat};
use crate::error::StorageError;
use crate::types::LogPosition;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Engine {
    /// Creates a partial Db beside the current one, to be filled while a snapshot is received. What
    /// an earlier attempt left is removed first.
    pub fn begin_install(&self) -> Result<IncomingDb, StorageError> {
        self.create_db(self.shared().directory.format().target() == StorageFormat::Segmented)
    }

    pub(super) fn create_db(&self, has_segments: bool) -> Result<IncomingDb, StorageError> {
        let shared = self.shared();
        shared.directory.remove_partial(|| shared.current_db.load(Ordering::Acquire))?;
        let number = shared.last_db.fetch_add(1, Ordering::Relaxed) + 1;
        IncomingDb::create(
            &shared.directory,
            number,
            &shared.options,
            Arc::clone(&shared.next_id),
            has_segments,
        )
    }

    /// Preallocates the headroom of `incoming` while the current Db still exists.
    ///
    /// # Errors
    /// The disk is too full for both.
    pub fn reserve_for(&self, incoming: &IncomingDb) -> Result<(), StorageError> {
        incoming.reserve(self.shared())
    }

    /// Makes `incoming` the current Db. The writer thread copies into it the vote, the floor
    /// (`last`) and the log entries after `last`, syncs, durably renames the pointer file,
    /// and removes the old Db. From then on the frame ids of `incoming` are valid and all
    /// older ones aren't.
    pub fn switch(&self, incoming: IncomingDb, last: LogPosition, done: Completion) {
        self.switch_behind(incoming, last, Some(last), done);
    }

    /// Like [`Self::switch`] for a state up to `applied`, but the log begins after `floor`,
    /// which may be older. Without one, the whole log is kept.
    pub fn switch_behind(
        &self,
        incoming: IncomingDb,
        applied: LogPosition,
        floor: Option<LogPosition>,
        done: Completion,
    ) {
        self.push(Job::Switch(Box::new(incoming), SwitchPositions { applied, floor }, done));
    }
}
