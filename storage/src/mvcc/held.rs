//! Shares out the memory for what large reads have taken from disk, and hold outside of the index:
//! a listing's next piece, and values that are about to be admitted.

use super::Store;
use std::sync::atomic::Ordering;

/// Approximate limit for what all readers together hold. Each piece takes half of what is left, but
/// never less than the minimum, however many readers there are, because each piece may have to look
/// at every frame.
const HELD_BYTES: usize = 128 << 20;
/// The least that is read from disk at once. A listing that reads from disk holds at
/// least this much.
pub const PIECE_BYTES_MIN: usize = 1 << 20;

impl Store {
    /// Reserves memory for the next piece, and returns how many bytes. They must be given back.
    pub(super) fn reserve(&self) -> usize {
        let most = HELD_BYTES.min(self.index.read().budget.part());
        let piece = |held: usize| (most.saturating_sub(held) / 2).max(PIECE_BYTES_MIN);
        piece(self.held.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |held| Some(held + piece(held))).unwrap_or(0))
    }

    /// Gives back what [`Self::reserve`] has returned.
    pub(super) fn give_back(&self, bytes: usize) {
        self.held.fetch_sub(bytes, Ordering::Relaxed);
    }
}
