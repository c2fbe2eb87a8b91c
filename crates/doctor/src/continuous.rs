//! Continuous backup: whether its store, credentials and keys work.

use super::target::Target;
use super::{Finding, blocking};
use rusd_backup::continuous::{Archive, ArchiveError};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long the store may take to respond.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks `--rusd-backup-to`, if it is set.
pub async fn check(target: &Target) -> Vec<Finding> {
    let Some(config) = &target.config.backups.continuous else { return Vec::new() };
    let (access, url) = (config.access.clone(), &config.access.url);
    let cancel = CancellationToken::new();
    let _stop = cancel.clone().drop_guard();
    let list = move || -> Result<_, ArchiveError> {
        Archive::check_settings(&access)?;
        let mut archive = Archive::open(&access, Arc::default(), cancel)?;
        archive.fail_fast();
        archive.timelines()
    };
    let advice = "check the URL, the credentials and the key file of --rusd-backup-to";
    let store = match blocking(STORE_TIMEOUT, list).await {
        None => Finding::error(format!("{url} does not respond"), advice),
        Some(Err(error)) => Finding::error(format!("{url}: {error}"), advice),
        Some(Ok(_)) => Finding::ok(format!("{url} can be listed")),
    };
    vec![store]
}
