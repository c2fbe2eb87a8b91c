//! Memory budget for the buffers of large reads, outside the index: a listing's next batch, and
//! values about to be cached.

use super::Store;
use std::sync::atomic::Ordering;

/// Approximate limit for all readers together. Each batch takes half of what is left, but never
/// less than the minimum, because each batch may have to read every frame.
const READ_BUDGET_BYTES: usize = 128 << 20;
/// Minimum size of a disk read batch. A listing that reads from disk holds at least this much.
pub const MIN_READ_BATCH_BYTES: usize = 1 << 20;

impl Store {
    /// Reserves memory for the next batch, and returns its size. The caller must release it.
    pub(super) fn reserve(&self) -> usize {
        let budget = READ_BUDGET_BYTES.min(self.index.read().budget.max_readahead());
        let batch = |held: usize| (budget.saturating_sub(held) / 2).max(MIN_READ_BATCH_BYTES);
        batch(
            self.reserved_bytes
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |held| Some(held + batch(held)))
                .unwrap_or(0),
        )
    }

    /// Releases a reservation made by [`Self::reserve`].
    pub(super) fn release(&self, bytes: usize) {
        self.reserved_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
