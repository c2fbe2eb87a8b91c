//! How the writer bears a full disk.

use super::Writer;
use crate::engine::headroom::Headroom;
use crate::engine::queue::take_moves;
use crate::engine::space::{disk_space, megabytes};
use crate::error::StorageError;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often a full disk is looked at.
const FULL_LOOK: Duration = Duration::from_millis(100);

impl Writer {
    /// Waits while the disk is so full that sled might be refused space: it couldn't
    /// go on after that.
    pub(super) fn wait_for_disk_space(&mut self) -> Result<(), StorageError> {
        let shared = Arc::clone(&self.shared);
        let mut waits_since = None;
        // What a journal adds to the Db at a start is small, and without it nobody could read.
        let is_open = shared.is_open.load(Ordering::Relaxed);
        while is_open && shared.disk_watch.fill_headroom(&shared.directory, &self.disk) == Headroom::Spent {
            if waits_since.is_none() {
                waits_since = Some(Instant::now());
                let (path, free) = (shared.directory.path(), disk_space(shared.directory.path()).map_or(0, |space| space.free));
                tracing::error!(
                    path = %path.display(),
                    "the disk is full: this member waits until there is room on it ({} are free). \
                     Delete other files there, and it goes on by itself",
                    megabytes(free)
                );
                shared.metrics.syncing();
            }
            // A copy that waits for this thread may be what takes the space.
            let moves = take_moves(&mut self.pending).into_iter().chain(shared.queue.take_moves());
            moves.for_each(|copy| copy.fail(&StorageError::DiskFull("the disk is full")));
            if shared.queue.is_closed() {
                let detail = "no space left on device. Make room on that disk, nothing is lost".into();
                return Err(StorageError::Io { action: "write", path: shared.directory.path().to_path_buf(), detail });
            }
            std::thread::sleep(FULL_LOOK);
        }
        if let Some(begun) = waits_since {
            shared.metrics.synced(begun.elapsed());
            tracing::info!("there is room on the disk again");
        }
        Ok(())
    }
}
