//! Limits how often etcd's leader sends its database. It keeps its whole log in memory until 30 s
//! after each transfer, so a canary that fails and restarts for ever would make it grow for ever.
//!
//! A transfer is counted on disk before it is accepted, which also covers a crash or an OOM kill.

use crate::CanaryError;
use rusd_storage::markers;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Transfers without an append after them, from which a canary no longer starts.
const MAX_FAILED_AT_START: u8 = 2;
/// Transfers without `STABLE_AFTER` in between, from which it accepts no more.
const MAX_RECENT: u8 = 5;
/// A canary that follows the log for this long is not in a loop.
const STABLE_AFTER: Duration = Duration::from_secs(600);

pub struct Transfers {
    path: PathBuf,
    failed: u8,
    recent: u8,
    /// The first append since the start, or since the last transfer.
    following_since: Option<Instant>,
}

impl Transfers {
    pub fn new(member_dir: &Path) -> Self {
        Self {
            path: member_dir.join(markers::CANARY_TRANSFERS),
            failed: 0,
            recent: 0,
            following_since: None,
        }
    }

    /// Loads the counts, and checks that they can be saved. After an error the leader must get no
    /// reply, or it would begin a transfer.
    pub fn start(&mut self) -> Result<(), CanaryError> {
        let mut text = *b"0 0\n";
        self.open()
            .and_then(|file| file.read_at(&mut text, 0))
            .map_err(|error| self.error(error))?;
        [self.failed, self.recent] = [text[0], text[2]].map(|digit| digit.wrapping_sub(b'0'));
        if self.failed >= MAX_FAILED_AT_START || self.recent > MAX_RECENT {
            return Err(CanaryError::Halted(self.path.clone()));
        }
        self.save()
    }

    /// Counts a transfer that the leader has begun.
    pub fn begin(&mut self) -> Result<(), CanaryError> {
        self.forget_old();
        self.following_since = None;
        [self.failed, self.recent] =
            [self.failed, self.recent].map(|count| count.min(MAX_RECENT) + 1);
        self.save()?;
        if self.recent > MAX_RECENT {
            return Err(CanaryError::SnapshotLoop(MAX_RECENT.into()));
        }
        Ok(())
    }

    /// Records that the log continues.
    pub fn appended(&mut self) -> Result<(), CanaryError> {
        let before = (std::mem::take(&mut self.failed), self.recent);
        self.following_since.get_or_insert_with(Instant::now);
        self.forget_old();
        if before == (0, self.recent) { Ok(()) } else { self.save() }
    }

    fn forget_old(&mut self) {
        if self.following_since.is_some_and(|since| since.elapsed() > STABLE_AFTER) {
            self.recent = 0;
        }
    }

    fn open(&self) -> io::Result<File> {
        rusd_sys::private_file().read(true).truncate(false).open(&self.path)
    }

    /// It is not synced: a slow disk must not hold up a transfer, and a power cut only allows a few
    /// more.
    fn save(&self) -> Result<(), CanaryError> {
        let text = format!("{} {}\n", self.failed, self.recent);
        self.open()
            .and_then(|file| file.write_all_at(text.as_bytes(), 0))
            .map_err(|error| self.error(error))
    }

    fn error(&self, error: io::Error) -> CanaryError {
        match error.kind() {
            io::ErrorKind::StorageFull => CanaryError::DiskFull(self.path.clone()),
            _ => CanaryError::snapshot(error),
        }
    }
}
