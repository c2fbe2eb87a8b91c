//! The state of the continuous backup, from the members' metrics.

use crate::client::HttpResponse;
use rusd_gocompat::format_duration;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// A member's view of the continuous backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ContinuousBackup {
    pub upload_age_secs: Option<u64>,
    pub verification_age_secs: Option<u64>,
    pub is_upload_failing: bool,
    pub is_verification_failing: bool,
    pub is_hold_exceeded: bool,
}

impl ContinuousBackup {
    pub fn read(page: &HttpResponse) -> Option<Self> {
        let number = |name: &str| page.metric(name).map(|value| value as u64);
        Some(Self {
            upload_age_secs: number("rusd_backup_upload_age_seconds"),
            verification_age_secs: number("rusd_backup_verification_age_seconds"),
            is_upload_failing: number("rusd_backup_upload_failing")? > 0,
            is_verification_failing: number("rusd_backup_verification_failing")? > 0,
            is_hold_exceeded: number("rusd_backup_hold_exceeded")? > 0,
        })
    }
}

impl fmt::Display for ContinuousBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ago = |age: Option<u64>| match age {
            Some(seconds) => format!("{} ago", format_duration(Duration::from_secs(seconds))),
            None => "not yet".into(),
        };
        let (uploaded, verified) = (ago(self.upload_age_secs), ago(self.verification_age_secs));
        write!(f, "uploaded {uploaded}, verified {verified}")
    }
}
