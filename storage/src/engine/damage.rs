//! The one place that decides what a failed read of the state means. The log and the vote are not
//! affected, so the store stays open, and the failure is recorded for the member to repair.

use super::segments::remove_index;
use super::{Engine, FrameId};
use crate::error::StorageError;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::sync::watch;

/// The damage of the current state.
#[derive(Default)]
pub(super) struct Damage {
    is_tolerated: AtomicBool,
    /// The frame whose read has failed last.
    frame: AtomicU64,
    /// The first failed read since the state was last known to be intact.
    pub found: watch::Sender<Option<StorageError>>,
}

impl Engine {
    /// From now on damaged state does not close the store. The caller must watch [`Self::damage`]
    /// and [`crate::apply::State::pause`].
    pub fn tolerate_damage(&self) {
        self.shared().damage.is_tolerated.store(true, Relaxed);
    }

    pub(crate) fn tolerates_damage(&self) -> bool {
        self.shared().damage.is_tolerated.load(Relaxed)
    }

    /// The failed read that shows the state to be damaged. A new state clears it.
    pub fn damage(&self) -> watch::Receiver<Option<StorageError>> {
        self.shared().damage.found.subscribe()
    }

    /// Resolves once no damage is known.
    pub async fn repaired(&self) {
        let _ = self.damage().wait_for(Option::is_none).await;
    }

    /// Whether a read of the state has failed.
    pub fn is_damaged(&self) -> bool {
        self.shared().damage.found.borrow().is_some()
    }

    /// Reads every state frame, beginning with the one that has failed, and clears the damage if
    /// all are intact. It blocks.
    ///
    /// # Errors
    /// The first read that fails, which is then the recorded one.
    pub fn recheck_state(&self) -> Result<(), StorageError> {
        let mut ids: Vec<u64> = self.shared().state.lock().keys().copied().collect();
        let suspect = self.shared().damage.frame.load(Relaxed);
        ids.sort_unstable_by_key(|id| (*id != suspect, *id));
        let result = ids.into_iter().try_for_each(|id| self.read_state(FrameId(id)).map(drop));
        self.shared().damage.found.send_replace(result.clone().err());
        result
    }

    /// Records a failed read of a frame, unless that is no longer part of the state.
    pub(super) fn read_failed(&self, id: FrameId, error: &StorageError) {
        if error.is_damage() && self.shared().state.lock().contains_key(&id.0) {
            self.shared().damage.frame.store(id.0, Relaxed);
            self.distrust_index(error);
            self.record_damage(error);
        }
    }

    /// Makes the next start read a damaged segment, so that a restart does not hide the damage.
    pub(super) fn distrust_index(&self, error: &StorageError) {
        if let Some(path) = error.damaged_segment()
            && self.shared().is_open.load(Relaxed)
        {
            remove_index(path);
        }
    }

    /// Records an error as damage of the state if it is that, and the store may stay open.
    pub(super) fn survives(&self, error: &StorageError) -> bool {
        if !self.tolerates_damage() {
            return false;
        }
        let segments = self.shared().disk.read().segments().map(|segments| segments.number);
        // In the older formats only `read_failed` can tell the state from the log.
        let Some(number) = segments else { return error.is_damage() && self.is_damaged() };
        let Some(path) = error.damaged_segment() else { return false };
        if path.starts_with(self.shared().directory.segments(number)) {
            self.record_damage(error);
        }
        true
    }

    fn record_damage(&self, error: &StorageError) {
        self.shared().damage.found.send_if_modified(|found| {
            let is_first = found.is_none();
            found.get_or_insert_with(|| error.clone());
            is_first
        });
    }
}
