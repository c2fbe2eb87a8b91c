//! Metrics of continuous backup. Followers report what the leader has told them.

use super::page::Page;
use crate::backup::continuous::time::now_ms;
use crate::server::Server;
use std::sync::atomic::Ordering::Relaxed;

/// Writes the metrics, if `--rusd-backup-to` is set.
pub fn read(page: &mut Page, server: &Server) {
    if server.config.backups.continuous.is_none() {
        return;
    }
    let (status, progress) = (&server.continuous, server.continuous.progress());
    let age = |time_ms: i64| (time_ms > 0).then(|| (now_ms() - time_ms).max(0) as f64 / 1000.0);
    let flag = |is_set: bool| Some(f64::from(is_set));
    for (name, help, value) in [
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
            "1 if the latest test restore has failed, otherwise 0.",
            flag(progress.verify_failed_ms > progress.verified_ms),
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
