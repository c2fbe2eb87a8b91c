//! Backpressure from garbage collection (GC) on apply. A member that catches up applies hours of
//! writes and compactions in seconds, and at startup before any background task runs. So while GC
//! is behind, apply runs GC steps in proportion to the bytes that it adds to the store (a mutator
//! assist). It never waits for a compaction that a reader holds back.

use crate::apply::State;
use crate::mvcc::Store;

/// One step is due for this much growth. A step typically frees tens of KiB, which leaves a margin
/// for the steps that only hash and prune.
const BYTES_PER_STEP: u64 = 4 << 10;
/// GC is behind if the waiting compactions span more revisions than this, and than there are keys.
/// Each of them takes memory in the index, and each round scans all keys.
const MIN_BACKLOG_REVISIONS: u64 = 10_000;

/// Decides how many GC steps apply must run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GcAssist {
    quota_bytes: Option<u64>,
    /// The size of the store from which growth is counted.
    base_bytes: Option<u64>,
}

impl GcAssist {
    pub(super) fn new(quota_bytes: Option<u64>) -> Self {
        Self { quota_bytes, base_bytes: None }
    }

    /// An installed snapshot is no growth.
    pub(super) fn reset(&mut self) {
        self.base_bytes = None;
    }

    /// The steps that are due for the growth since the last ones.
    pub(super) fn steps_due(&mut self, state: &State) -> u64 {
        let held = state.held_bytes();
        let base = self.base_bytes.map_or(held, |base| base.min(held));
        let steps = (held - base) / BYTES_PER_STEP;
        self.base_bytes = Some(base + steps * BYTES_PER_STEP);
        if steps > 0 && self.is_behind(&state.store(), held) { steps } else { 0 }
    }

    fn is_behind(&self, store: &Store, held: u64) -> bool {
        store.can_compact()
            && (self.quota_bytes.is_some_and(|quota| held > quota)
                || store.compaction_backlog() > MIN_BACKLOG_REVISIONS.max(store.key_count() as u64))
    }

    /// Runs up to `steps` steps. It blocks, and must be called between two entries.
    pub(super) fn run(&mut self, state: &State, steps: u64) {
        let store = state.store();
        for _ in 0..steps {
            let stepped = store.compact_step();
            let has_more = stepped.unwrap_or_else(|error| {
                tracing::error!(%error, "compaction failed");
                false
            });
            if !has_more || !self.is_behind(&store, state.held_bytes()) {
                break;
            }
        }
        self.base_bytes = Some(state.held_bytes());
    }
}
