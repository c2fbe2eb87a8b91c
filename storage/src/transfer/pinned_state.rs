//! A consistent point-in-time view of the state, for online backups.

use crate::command::state::Image;
use crate::error::StorageError;
use crate::mvcc::{Pin, Store};
use crate::types::{LogPosition, Record};
use std::sync::Arc;

/// The state at one applied position. While it lives, compaction keeps the history that it needs.
pub struct PinnedState {
    /// The last entry that was applied; `None` in an empty state.
    pub applied: Option<LogPosition>,
    /// Everything but keys and values.
    pub image: Image,
    store: Arc<Store>,
    pin: Pin,
}

impl PinnedState {
    pub(crate) fn new(
        applied: Option<LogPosition>,
        image: Image,
        store: Arc<Store>,
        pin: Pin,
    ) -> Self {
        Self { applied, image, store, pin }
    }

    /// The revision of the last change.
    pub fn revision(&self) -> i64 {
        self.pin.revision()
    }

    /// The compact revision; -1 before the first compaction.
    pub fn compact_revision(&self) -> i64 {
        self.pin.compact_revision()
    }

    /// About `bytes_max` of the records from main revision `from` on that survive a compaction at
    /// [`compact_revision`](Self::compact_revision), and the revision to resume from, which exceeds
    /// [`revision`](Self::revision) at the end. It blocks.
    ///
    /// # Errors
    /// An I/O error.
    pub fn records(&self, from: i64, bytes_max: usize) -> Result<(Vec<Record>, i64), StorageError> {
        self.store.pinned_history(&self.pin, from, bytes_max)
    }
}
