//! Configuration of scheduled backups.

use super::{ConfigError, Flags};
use std::path::PathBuf;
use std::time::Duration;

/// Backup file names have a resolution of one second.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The flag's default. As with etcd's intervals, 0 selects it.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60 * 60);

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
    pub(super) fn new(flags: &Flags) -> Result<Self, ConfigError> {
        let directory = flags.text("rusd-backup-dir");
        if directory.split_once("://").is_some_and(|(scheme, _)| !scheme.contains('/')) {
            return Err(ConfigError::BackupUrl);
        }
        Ok(Self {
            directory: (!directory.is_empty()).then(|| directory.into()),
            interval: match flags.duration("rusd-backup-interval") {
                Duration::ZERO => DEFAULT_INTERVAL,
                interval => interval.max(MIN_INTERVAL),
            },
            keep: match flags.uint("rusd-backup-keep") {
                0 => usize::MAX,
                keep => usize::try_from(keep).unwrap_or(usize::MAX),
            },
            only_leader: flags.text("rusd-backup-by") == "leader",
        })
    }
}
