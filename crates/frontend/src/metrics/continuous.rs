//! Metrics of continuous backup. Followers report what the leader has told them.

use super::page::Page;
use rusd_backup::continuous::time::now_ms;
use rusd_server::Server;
use std::sync::atomic::Ordering::Relaxed;

/// Writes the metrics, if `--rusd-backup-to` is set.
pub fn read(page: &mut Page, server: &Server) {
    let Some(config) = &server.config.backups.continuous else { return };
    let (status, progress) = (&server.continuous, server.continuous.progress());
    let age = |time_ms: i64| (time_ms > 0).then(|| (now_ms() - time_ms).max(0) as f64 / 1000.0);
    let flag = |is_set: bool| Some(f64::from(is_set));
    // A leader of an older release reports no window.
    let has_window = progress.uploaded_ms > 0 && progress.oldest_ms > 0;
    for (name, help, value) in [
        (
            "rusd_backup_oldest_restorable_age_seconds",
            "Age of the oldest state from which all later ones can be restored; absent if unknown.",
            age(progress.oldest_ms).filter(|_| has_window),
        ),
        (
            "rusd_backup_oldest_restorable_revision",
            "The oldest revision from which all later ones can be restored; absent if unknown.",
            has_window.then_some(progress.oldest_revision as f64),
        ),
        (
            "rusd_backup_newest_restorable_revision",
            "The newest revision that the continuous backup can restore; absent if unknown.",
            has_window.then_some(progress.newest_revision as f64),
        ),
        (
            "rusd_backup_broken",
            "1 while new changes can't be restored until a base is uploaded, otherwise 0.",
            flag(status.is_broken()),
        ),
        (
            "rusd_backup_upload_age_seconds",
            "Age of the newest state that the continuous backup can restore; absent if unknown.",
            age(progress.uploaded_ms),
        ),
        (
            "rusd_backup_verification_age_seconds",
            "Time since the continuous backup last passed a test restore; absent if it never has.",
            age(progress.verified_ms),
        ),
        (
            "rusd_backup_uploaded_revision",
            "The last revision that the continuous backup has uploaded.",
            Some(progress.revision as f64),
        ),
        (
            "rusd_backup_pending_bytes",
            "Approximate size of the writes that are not uploaded yet.",
            Some(status.pending_bytes.load(Relaxed) as f64),
        ),
        (
            "rusd_backup_upload_failing",
            "1 if the latest upload has failed, or no leader is uploading, otherwise 0.",
            flag(progress.is_failing),
        ),
        (
            "rusd_backup_verification_failing",
            "1 if the latest test restore has found damage, otherwise 0.",
            flag(progress.verify_failed_ms > progress.verified_ms),
        ),
        (
            "rusd_backup_verification_blocked",
            "1 while no member is able to finish a test restore, otherwise 0.",
            flag(progress.is_verification_blocked),
        ),
        (
            "rusd_backup_verification_interval_seconds",
            "This member's --rusd-backup-verify-interval.",
            Some(config.verify_interval.as_secs_f64()),
        ),
        (
            "rusd_backup_retention_failing",
            "1 if the latest deletion of expired backups has failed, otherwise 0.",
            flag(progress.is_retention_failing),
        ),
        (
            "rusd_backup_hold_exceeded",
            "1 while compaction may remove changes that are not uploaded, otherwise 0.",
            flag(status.is_over_cap.load(Relaxed)),
        ),
    ] {
        value.into_iter().for_each(|value| page.gauge(name, help, value));
    }
    for (name, help, counter) in [
        (
            "rusd_backup_gaps_total",
            "Number of gaps in the backup that this member has recorded since startup.",
            &status.gaps,
        ),
        (
            "rusd_backup_requests_total",
            "Number of this member's HTTP requests to the object store.",
            &status.traffic.requests,
        ),
        (
            "rusd_backup_uploaded_bytes_total",
            "Bytes that this member has uploaded to the object store.",
            &status.traffic.uploaded_bytes,
        ),
    ] {
        page.counter(name, help, counter);
    }
}
