//! Continuous backup: whether its store, credentials and keys work, and how old the newest upload
//! and verification are.

use super::target::Target;
use super::{Finding, backups, blocking};
use crate::backup::continuous::{Archive, ArchiveError};
use rusd_gocompat::format_duration;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long the store may take to respond.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// An idle cluster uploads once a minute.
const UPLOAD_AGE_MAX: Duration = Duration::from_secs(180);
const SEE_LOG: &str = "`journalctl -u rusd -g 'continuous backup'` on each member shows the cause";

/// Checks `--rusd-backup-to`, if it is set.
pub async fn check(target: &Target) -> Vec<Finding> {
    let Some(config) = &target.config.backups.continuous else { return Vec::new() };
    let (access, url) = (config.access.clone(), &config.access.url);
    let cancel = CancellationToken::new();
    let _stop = cancel.clone().drop_guard();
    let list = move || -> Result<_, ArchiveError> {
        Archive::check_settings(&access)?;
        Archive::open(&access, Arc::default(), cancel)?.timelines()
    };
    let advice = "check the URL, the credentials and the key file of --rusd-backup-to";
    let store = match blocking(STORE_TIMEOUT, list).await {
        None => Finding::error(format!("{url} does not respond"), advice),
        Some(Err(error)) => Finding::error(format!("{url}: {error}"), advice),
        Some(Ok(_)) => Finding::ok(format!("{url} can be listed")),
    };
    let page = backups::metrics(target).await;
    let is_set = |name: &str| page.metric(name) == Some(1.0);
    let age = |name: &str| page.metric(name).map(|seconds| Duration::from_secs(seconds as u64));
    let ago = |age: Option<Duration>| {
        age.map_or("none".into(), |age| format!("{} ago", format_duration(age)))
    };
    let uploaded = age("rusd_backup_upload_age_seconds");
    let verified = age("rusd_backup_verification_age_seconds");
    let ages = format!("last upload: {}; last verification: {}", ago(uploaded), ago(verified));
    let is_late = uploaded > Some(UPLOAD_AGE_MAX)
        || verified > Some(config.verify_interval.saturating_mul(2).max(UPLOAD_AGE_MAX));
    let member = match () {
        () if page.metric("rusd_backup_upload_failing").is_none() => return vec![store],
        () if is_set("rusd_backup_upload_failing") => "uploads fail",
        () if is_set("rusd_backup_verification_failing") => "the verification has failed",
        () if is_late => "the backup is behind",
        () => return vec![store, Finding::ok(ages)],
    };
    vec![store, Finding::error(format!("{member}; {ages}"), SEE_LOG)]
}
