//! Online defragmentation: copies the live frames into a new file while the store is in use, since
//! sled's file hardly ever shrinks. In format 3 these are only the log's frames.
//!
//! The calling thread copies frames, ids included, while the writer thread continues (`copy.rs`).
//! A pass misses what is written or freed during it, so passes repeat until little is
//! missing. The writer thread makes the last pass between two jobs and then points `CURRENT` at the
//! copy (`writer/cutover.rs`). Until then the old file is authoritative, and a failed copy is
//! harmless. The copy also converts between storage formats (`format.rs`).

use super::Engine;
use super::copy::{DbCopy, Throttle, no_space_error};
use super::files::truncate_gradually;
use super::headroom::free_reserve;
use super::queue::Job;
use crate::error::StorageError;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// If the last pass copied more than this, the cutover would block writes for too long.
const MAX_CUTOVER_BYTES: u64 = 16 << 20;
/// Approximate overhead of a new file beyond its frames.
const FILE_OVERHEAD_BYTES: u64 = 16 << 20;

impl Engine {
    /// Copies the live data into a new file, switches to it and removes the old one. It blocks only
    /// the caller; `throttle` paces the copy.
    ///
    /// # Errors
    /// There is not enough disk space, or an I/O error. The store continues unchanged, unless
    /// [`Engine::failure`] reports otherwise.
    pub fn relocate(&self, throttle: Throttle<'_>) -> Result<(), StorageError> {
        let shared = self.shared();
        let before = shared.current_db.load(Ordering::Acquire);
        let _alone = shared.relocating.lock();
        if shared.current_db.load(Ordering::Acquire) != before && !self.is_fragmented() {
            // The previous holder of the lock has just done it.
            return Ok(());
        }
        self.ensure_space_for_copy()?;
        let copied = self.copy_and_cut_over(throttle);
        shared.unreclaimed_bytes.store(self.unused_db_bytes(), Ordering::Relaxed);
        copied
    }

    fn copy_and_cut_over(&self, throttle: Throttle<'_>) -> Result<(), StorageError> {
        let shared = self.shared();
        let (source_db, old) = {
            // Both change with this lock held.
            let disk = shared.disk.read();
            (shared.current_db.load(Ordering::Acquire), Arc::clone(&disk))
        };
        let compress = self.needs_conversion().then_some(self.compresses());
        let keeps_segments = old.segments().is_some() && compress.is_none();
        let incoming = if keeps_segments { self.create_db(false)? } else { self.begin_install()? };
        let mut copy =
            DbCopy { incoming, log: HashMap::new(), source_db, compress, keeps_segments };
        let missing = copy.catch_up_by_passes(shared, &old, throttle)?;
        if missing > MAX_CUTOVER_BYTES {
            return Err(StorageError::Abandoned("the copy cannot keep up with the write rate"));
        }
        copy.incoming.finish()?;
        let moved = self.run(|done| Job::Move(Box::new(copy), done));
        // Closing and removing a large file is slow, so it happens here rather than on the writer
        // thread. The file must stay intact while it has readers.
        if let Some(old) = Arc::into_inner(old).filter(|_| moved.is_ok()) {
            truncate_gradually(&old.into_file());
        }
        let removed = shared.directory.remove_partial(|| shared.current_db.load(Ordering::Acquire));
        let disk = Arc::clone(&shared.disk.read());
        shared.fill_headroom(&disk);
        moved.and(removed)
    }
}

impl Engine {
    /// Bytes that the frames take in a copy of the store. They grow if it converts to format 1.
    pub fn copy_bytes(&self) -> u64 {
        if !self.needs_conversion() {
            return self.db_usage().frame_bytes;
        }
        let shared = self.shared();
        let used = self.usage().frame_bytes;
        let mut ids: Vec<u64> = shared.state.lock().keys().copied().collect();
        ids.extend(shared.log.lock().frames.iter().map(|frame| frame.id));
        used + ids.iter().filter_map(|id| shared.expansions.get(id)).sum::<u64>()
    }

    /// Additional bytes of free space needed for a copy of the store.
    pub fn missing_space_for_copy(&self) -> u64 {
        let used = self.copy_bytes();
        self.space().map_or(0, |space| space.for_copy(used).saturating_sub(space.free))
    }

    fn unused_db_bytes(&self) -> u64 {
        let usage = self.db_usage();
        usage.file_bytes.saturating_sub(usage.frame_bytes)
    }

    /// Whether a copy would be much smaller.
    fn is_fragmented(&self) -> bool {
        self.unused_db_bytes() > self.db_usage().frame_bytes / 4 + FILE_OVERHEAD_BYTES
    }

    /// Whether a copy would be much smaller, and the last one has not just failed at that.
    pub(super) fn is_copy_promising(&self) -> bool {
        let unreclaimed = self.shared().unreclaimed_bytes.load(Ordering::Relaxed);
        self.is_fragmented() && self.unused_db_bytes() > unreclaimed + FILE_OVERHEAD_BYTES
    }

    fn ensure_space_for_copy(&self) -> Result<(), StorageError> {
        let reserve = self.space().map_or(0, |space| space.reserve());
        let directory = self.shared().directory.path();
        if (1..=reserve).contains(&self.missing_space_for_copy()) {
            free_reserve(directory);
        }
        match self.missing_space_for_copy() {
            0 => Ok(()),
            bytes => Err(no_space_error(
                directory,
                format!("not enough disk space: the copy needs {} MiB more", (bytes >> 20) + 1),
            )),
        }
    }
}
