//! Configuration of scheduled and continuous backups.

use super::store_url::{StoreAccess, StoreUrl};
use super::{ConfigError, Flags};
pub use rusd_storage::layout::DROP_IN_BACKUPS;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Backup file names have a resolution of one second.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The flag's default. As with etcd's intervals, 0 selects it.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// The same for bases and verifications of continuous backup.
const DEFAULT_CONTINUOUS_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// How many it keeps by default.
const DROP_IN_KEEP: usize = 3;

/// The flags that only `--rusd-backup-to` gives a meaning.
const UPLOAD_FLAGS: [&str; 5] = [
    "rusd-backup-retention",
    "rusd-backup-base-interval",
    "rusd-backup-verify-interval",
    "rusd-backup-hold-bytes",
    "rusd-backup-local-bytes",
];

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
    /// `--rusd-backup-to`, with its other flags.
    pub continuous: Option<ContinuousConfig>,
}

/// The flags of continuous backup.
#[derive(Clone, Debug)]
pub struct ContinuousConfig {
    /// The URL, keys and credentials.
    pub access: StoreAccess,
    /// `--rusd-backup-retention`.
    pub retention: Duration,
    /// `--rusd-backup-base-interval`.
    pub base_interval: Duration,
    /// `--rusd-backup-verify-interval`.
    pub verify_interval: Duration,
    /// `--rusd-backup-hold-bytes`.
    pub hold_bytes: u64,
}

impl ContinuousConfig {
    fn new(flags: &Flags) -> Result<Option<Self>, ConfigError> {
        let url = flags.text("rusd-backup-to");
        if url.is_empty() {
            // Keys and credentials may be set for `rusd restore` alone.
            let unused = UPLOAD_FLAGS.into_iter().find(|flag| flags.is_set(flag));
            return unused.map_or(Ok(None), |flag| Err(ConfigError::BackupToMissing(flag)));
        }
        let access = StoreAccess::of_member(StoreUrl::parse(url)?, flags);
        if access.key_file.is_none() && !access.plaintext {
            return Err(ConfigError::BackupKey);
        }
        if flags.uint("rusd-backup-local-bytes") > 0 && access.url.scheme != "file" {
            return Err(ConfigError::BackupNotLocal);
        }
        let interval = |flag: &str| match flags.duration(flag) {
            Duration::ZERO => DEFAULT_CONTINUOUS_INTERVAL,
            interval => interval.max(MIN_INTERVAL),
        };
        Ok(Some(Self {
            access,
            retention: match flags.duration("rusd-backup-retention") {
                Duration::ZERO => Duration::MAX,
                retention => retention,
            },
            base_interval: interval("rusd-backup-base-interval"),
            verify_interval: interval("rusd-backup-verify-interval"),
            hold_bytes: flags.uint("rusd-backup-hold-bytes"),
        }))
    }
}

impl BackupConfig {
    pub(super) fn new(flags: &Flags, data_dir: &Path) -> Result<Self, ConfigError> {
        let directory = flags.text("rusd-backup-dir");
        if StoreUrl::is_url(directory) {
            return Err(ConfigError::BackupUrl);
        }
        let is_implicit = directory.is_empty() && flags.boolean("rusd-drop-in");
        let is_default = |flag| is_implicit && !flags.is_set(flag);
        Ok(Self {
            directory: match directory {
                "" => is_implicit.then(|| data_dir.join(DROP_IN_BACKUPS)),
                given => Some(given.into()),
            },
            interval: match flags.duration("rusd-backup-interval") {
                Duration::ZERO => DEFAULT_INTERVAL,
                interval => interval.max(MIN_INTERVAL),
            },
            keep: match flags.uint("rusd-backup-keep") {
                _ if is_default("rusd-backup-keep") => DROP_IN_KEEP,
                0 => usize::MAX,
                keep => usize::try_from(keep).unwrap_or(usize::MAX),
            },
            only_leader: flags.text("rusd-backup-by") == "leader" && !is_default("rusd-backup-by"),
            continuous: ContinuousConfig::new(flags)?,
        })
    }
}
