//! Moves all that counts into a new file while the store is in use, since sled's file hardly
//! ever gets smaller.
//!
//! Frames are copied as they are, ids included, by whoever asked for it; the writer thread goes on
//! meanwhile. So a first pass misses what was written during it, and keeps what was freed. Each
//! further pass makes up for the one before, until little is missing. The writer thread makes the
//! last pass itself, between two jobs, and then names the copy in the pointer. Until then the old
//! file is the store, and a failure of the copy costs nothing.

use super::Engine;
use super::copy::{Copied, Rest, full};
use super::files::empty_gently;
use super::headroom::free_reserve;
use crate::error::StorageError;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// If the last pass has copied more than this, the writer thread would hold up everybody
/// with the next one.
const MISSING_BYTES_MAX: u64 = 16 << 20;
/// A file that was just made is larger than its frames by about this much.
const LOOSE_BYTES: u64 = 16 << 20;

impl Engine {
    /// Copies all that counts into a new file, goes on with that and removes the old one. It blocks
    /// the caller, but nobody else: `rest` says how much of the time this thread may use.
    ///
    /// # Errors
    /// The disk has no room for a copy, or it failed. The store goes on as before, unless
    /// [`Engine::failure`] says otherwise.
    pub fn relocate(&self, rest: Rest<'_>) -> Result<(), StorageError> {
        let shared = self.shared();
        let before = shared.current_db.load(Ordering::Acquire);
        let _alone = shared.relocating.lock();
        if shared.current_db.load(Ordering::Acquire) != before && !self.is_loose() {
            // Who had the lock has done it.
            return Ok(());
        }
        self.make_room_for_a_copy()?;
        let (of, old) = {
            // Both change with this lock held.
            let disk = shared.disk.read();
            (shared.current_db.load(Ordering::Acquire), Arc::clone(&disk))
        };
        let mut copy = Copied { incoming: self.begin_install()?, log: HashMap::new(), of };
        let missing = copy.catch_up_by_passes(shared, &old, rest)?;
        if missing > MISSING_BYTES_MAX {
            return Err(StorageError::Abandoned("more is written than can be copied meanwhile"));
        }
        copy.incoming.finish()?;
        let moved = self.go_on_in(copy);
        // Closing and removing a large file takes long, so the writer thread leaves
        // both to this one. While somebody still reads the old file it must stay whole.
        if let Some(old) = Arc::into_inner(old).filter(|_| moved.is_ok()) {
            empty_gently(&old.into_file());
        }
        moved.and(shared.directory.remove_partial(|| shared.current_db.load(Ordering::Acquire)))
    }
}

impl Engine {
    /// How many bytes of free space are lacking for a copy of the store.
    pub fn lacks_for_a_copy(&self) -> u64 {
        let used = self.usage().frame_bytes;
        self.space().map_or(0, |space| (used + used / 4 + space.beside_a_copy()).saturating_sub(space.free))
    }

    /// Whether a copy would be much smaller.
    fn is_loose(&self) -> bool {
        let usage = self.usage();
        usage.file_bytes > usage.frame_bytes / 4 * 5 + LOOSE_BYTES
    }

    fn make_room_for_a_copy(&self) -> Result<(), StorageError> {
        let reserve = self.space().map_or(0, |space| space.reserve());
        let directory = self.shared().directory.path();
        if (1..=reserve).contains(&self.lacks_for_a_copy()) {
            free_reserve(directory);
        }
        match self.lacks_for_a_copy() {
            0 => Ok(()),
            bytes => Err(full(directory, format!("a smaller copy lacks {} MiB of free space", (bytes >> 20) + 1))),
        }
    }
}
