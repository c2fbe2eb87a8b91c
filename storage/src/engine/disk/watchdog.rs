//! Repairs a lost wake-up in sled.
//!
//! If one thread seals sled's buffer while another still fills it, the latter starts the write. If
//! that write fails, sled records the error but wakes nobody, so a flush would wait for ever. Any
//! later flush finds the error and wakes them all, and this thread makes one.

use crate::error::StorageError;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The longest delay before a failed write takes the member out of service.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The thread, which ends when this is dropped.
pub struct Watchdog(Option<(mpsc::SyncSender<()>, JoinHandle<()>)>);

impl Watchdog {
    pub fn start(db: sled::Db) -> Result<Self, StorageError> {
        let (stop, stopped) = mpsc::sync_channel(0);
        let thread = Builder::new().name("sled-watchdog".into()).spawn(move || {
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if db.context.global_error().is_err() {
                    let _ = db.flush();
                }
            }
        });
        let thread = thread.map_err(|error| StorageError::NoThread {
            task: "watchdog",
            detail: error.to_string(),
        })?;
        Ok(Self(Some((stop, thread))))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Options;
    use crate::engine::disk::Disk;
    use std::fs::{self, File};
    use std::os::fd::AsRawFd;
    use std::path::Path;
    use std::sync::Arc;

    /// Makes every descriptor of this file read-only.
    #[allow(unsafe_code)]
    fn fail_writes(path: &Path) {
        let path = path.canonicalize().expect("it exists");
        let read_only = File::open(&path).expect("it opens");
        for entry in fs::read_dir("/proc/self/fd").expect("it lists").flatten() {
            if fs::read_link(entry.path()).is_ok_and(|target| target == path) {
                let fd = entry.file_name().to_string_lossy().parse().expect("a number");
                // SAFETY: both descriptors are open, and stay so.
                assert_eq!(unsafe { libc::dup2(read_only.as_raw_fd(), fd) }, fd);
            }
        }
    }

    #[test]
    fn a_sync_returns_after_another_threads_write_has_failed() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = Disk::create(&directory.path().join("db-1"), &Options::default());
        let disk = Arc::new(disk.expect("a new Db"));
        fail_writes(&disk.file_path());
        // This thread still fills the buffer when the other seals it and begins to wait.
        let log = &disk.writable().db.context.pagecache.log;
        let filling = log.reserve(sled::LogKind::Link, 9, &0_u64, &sled::pin()).expect("room");
        let (started, task) = mpsc::channel();
        let (ended, outcome) = mpsc::channel();
        let syncing = Arc::clone(&disk);
        std::thread::spawn(move || {
            let _ = started.send(fs::canonicalize("/proc/thread-self/stat").expect("procfs"));
            let _ = ended.send(syncing.sync());
        });
        let stat = task.recv().expect("it starts");
        while !fs::read_to_string(&stat).expect("it waits for the buffer").contains(") S ") {
            std::thread::yield_now();
        }
        filling.abort().expect("the write has not failed yet");
        let synced = outcome.recv_timeout(POLL_INTERVAL * 60).expect("the sync is woken");
        assert!(matches!(synced, Err(StorageError::Io { .. })), "{synced:?}");
    }
}
