//! Write stall on a full disk: the writer blocks until space is freed.

use super::Writer;
use crate::engine::body::StoredPart;
use crate::engine::headroom::{Headroom, free_reserve};
use crate::engine::queue::take_moves;
use crate::engine::segments::Segments;
use crate::engine::space::{disk_space, format_mib};
use crate::error::StorageError;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often a full disk is rechecked.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Writer {
    /// Blocks while the disk is so full that sled might get ENOSPC, from which it cannot recover.
    pub(super) fn wait_for_disk_space(&mut self) -> Result<(), StorageError> {
        self.is_space_checked = true;
        // Do not block journal replay: it is small, and reads depend on it.
        if !self.shared.is_open.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.wait_until(|writer| {
            Ok(writer.shared.fill_headroom(&writer.disk) == Headroom::Available)
        })
    }

    /// Blocks until the last segment can take these parts.
    pub(super) fn wait_for_segment_space(
        &mut self,
        segments: &Segments,
        parts: &[StoredPart],
    ) -> Result<(), StorageError> {
        if segments.reserve(parts)? {
            return Ok(());
        }
        // This unlinks the dead segments.
        self.commit_segments()?;
        if !segments.reserve(parts)? {
            free_reserve(self.shared.directory.path());
        }
        self.wait_until(|_| segments.reserve(parts))
    }

    fn wait_until(
        &mut self,
        has_space: impl Fn(&Self) -> Result<bool, StorageError>,
    ) -> Result<(), StorageError> {
        let shared = Arc::clone(&self.shared);
        let mut waits_since = None;
        if has_space(self)? {
            return Ok(());
        }
        self.trim_journals(0);
        while !has_space(self)? {
            if waits_since.is_none() {
                waits_since = Some(Instant::now());
                let (path, free) = (
                    shared.directory.path(),
                    disk_space(shared.directory.path()).map_or(0, |space| space.free),
                );
                tracing::error!(
                    path = %path.display(),
                    "the disk is full: writes are blocked ({} free). Delete other files on that \
                     disk, or enlarge it; the member then resumes automatically",
                    format_mib(free)
                );
                shared.metrics.syncing();
            }
            // A copy awaiting its cutover may be what fills the disk.
            let moves = take_moves(&mut self.pending).into_iter().chain(shared.queue.take_moves());
            moves.for_each(|copy| copy.fail(&StorageError::DiskFull("the disk is full")));
            if shared.queue.is_closed() {
                let detail =
                    "no space left on device. Make room on that disk, nothing is lost".into();
                return Err(StorageError::Io {
                    action: "write",
                    path: shared.directory.path().to_path_buf(),
                    detail,
                });
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        if let Some(begun) = waits_since {
            shared.metrics.synced(begun.elapsed());
            tracing::info!("disk space is available again; resuming writes");
        }
        Ok(())
    }
}
