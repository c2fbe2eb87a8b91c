//! Scheduled backups: whether their directory is usable.

use super::target::Target;
use super::{DATA_DIR_TIMEOUT, Finding, blocking, data_dir, disk_hang};

/// Checks `--rusd-backup-dir`, if it is set.
pub async fn check(target: &Target) -> Vec<Finding> {
    let Some(directory) = &target.config.backups.directory else { return Vec::new() };
    let path = std::path::absolute(directory).unwrap_or_else(|_| directory.clone());
    let access = move || {
        let existing = path.ancestors().find(|above| above.exists())?;
        data_dir::check_writable("rusd-backup-dir", &path, existing)
    };
    let finding = match blocking(DATA_DIR_TIMEOUT, access).await {
        None => return disk_hang("backups", directory).findings,
        Some(Some(unusable)) => unusable,
        Some(None) => Finding::ok(format!("{} can take backups", directory.display())),
    };
    vec![finding]
}
