//! Configuration of scheduled backups.

use super::Flags;
use std::path::PathBuf;
use std::time::Duration;

/// Backup file names have a resolution of one second.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The `--rusd-backup-*` flags.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// `--rusd-backup-dir`; `None` disables backups.
    pub directory: Option<PathBuf>,
    /// `--rusd-backup-interval`.
    pub interval: Duration,
    /// `--rusd-backup-keep`.
    pub keep: usize,
    /// `--rusd-backup-by=leader`; otherwise every member writes its own.
    pub only_leader: bool,
}

impl BackupConfig {
    pub(super) fn new(flags: &Flags) -> Self {
        Self {
            directory: Some(flags.text("rusd-backup-dir"))
                .filter(|text| !text.is_empty())
                .map(PathBuf::from),
            interval: flags.duration("rusd-backup-interval").max(MIN_INTERVAL),
            keep: usize::try_from(flags.uint("rusd-backup-keep")).unwrap_or(usize::MAX).max(1),
            only_leader: flags.text("rusd-backup-by") == "leader",
        }
    }
}
