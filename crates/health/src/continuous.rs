//! The state of the continuous backup, from the members' metrics.

use super::page::HttpResponse;
use rusd_gocompat::format_duration;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// With a short interval, a verification may take longer than another one.
const OVERDUE_SECS_MIN: u64 = 180;

/// A member's view of the continuous backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ContinuousBackup {
    /// The age of the newest restorable state.
    pub upload_age_secs: Option<u64>,
    pub newest_restorable_revision: Option<u64>,
    pub oldest_restorable_age_secs: Option<u64>,
    pub oldest_restorable_revision: Option<u64>,
    pub verification_age_secs: Option<u64>,
    pub is_upload_failing: bool,
    pub is_verification_failing: bool,
    pub is_hold_exceeded: bool,
    pub is_broken: bool,
    pub is_verification_blocked: bool,
    pub is_verification_overdue: bool,
    pub is_retention_failing: bool,
}

impl ContinuousBackup {
    pub fn read(page: &HttpResponse) -> Option<Self> {
        let number = |name: &str| page.metric(name).map(|value| value as u64);
        let verification_age_secs = number("rusd_backup_verification_age_seconds");
        let unverified_secs =
            verification_age_secs.or(number("rusd_backup_oldest_restorable_age_seconds"));
        let is_overdue = |interval: u64| {
            unverified_secs > Some(interval.saturating_mul(2).max(OVERDUE_SECS_MIN))
        };
        Some(Self {
            upload_age_secs: number("rusd_backup_upload_age_seconds"),
            newest_restorable_revision: number("rusd_backup_newest_restorable_revision"),
            oldest_restorable_age_secs: number("rusd_backup_oldest_restorable_age_seconds"),
            oldest_restorable_revision: number("rusd_backup_oldest_restorable_revision"),
            verification_age_secs,
            is_upload_failing: number("rusd_backup_upload_failing")? > 0,
            is_verification_failing: number("rusd_backup_verification_failing")? > 0,
            is_hold_exceeded: number("rusd_backup_hold_exceeded")? > 0,
            is_broken: number("rusd_backup_broken") == Some(1),
            is_verification_blocked: number("rusd_backup_verification_blocked") == Some(1),
            is_verification_overdue: number("rusd_backup_verification_interval_seconds")
                .is_some_and(is_overdue),
            is_retention_failing: number("rusd_backup_retention_failing") == Some(1),
        })
    }
}

impl fmt::Display for ContinuousBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ago = |age: Option<u64>| match age {
            Some(seconds) => format!("{} ago", format_duration(Duration::from_secs(seconds))),
            None => "not yet".into(),
        };
        let newest = ago(self.upload_age_secs);
        match self.oldest_restorable_revision.zip(self.newest_restorable_revision) {
            Some((first, last)) => {
                let oldest = ago(self.oldest_restorable_age_secs);
                write!(f, "revisions {first} to {last} are restorable, from {oldest} to {newest}")?;
            }
            None if self.upload_age_secs.is_some() => write!(f, "restorable up to {newest}")?,
            None => write!(f, "no restorable state is known")?,
        }
        write!(f, ", verified {}", ago(self.verification_age_secs))
    }
}
