//! The state of the continuous backup, from the members' metrics.

use super::member::{Member, Role};
use super::report::{CheckContext, Finding, names};
use crate::client::HttpResponse;
use rusd_gocompat::format_duration;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// An idle cluster uploads once a minute.
const UPLOAD_AGE_SECS_MAX: u64 = 180;

/// A member's view of the continuous backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ContinuousBackup {
    upload_age_secs: Option<u64>,
    verification_age_secs: Option<u64>,
    is_upload_failing: bool,
    is_verification_failing: bool,
    is_hold_exceeded: bool,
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

/// The leader's view, or else that of any member that has one.
pub fn of_cluster<'a>(
    members: impl Iterator<Item = &'a Member>,
) -> Option<(&'a Member, ContinuousBackup)> {
    let views = members.filter_map(|member| Some((member, member.continuous_backup?)));
    views.max_by_key(|(member, _)| member.role == Role::Leader)
}

/// Reports a backup that fails, and members that would not continue it as the leader.
pub fn findings(scene: &CheckContext<'_>) -> Vec<Finding> {
    let Some((member, backup)) = of_cluster(scene.reachable()) else { return Vec::new() };
    let is_stale = backup.upload_age_secs > Some(UPLOAD_AGE_SECS_MAX);
    let faults = [
        (
            backup.is_upload_failing || is_stale,
            "is not being uploaded. The leader's log has the cause",
        ),
        (backup.is_hold_exceeded, "is too far behind, and will have a gap"),
        (
            backup.is_verification_failing,
            "has failed its test restore. `rusd backup verify URL` names the object",
        ),
    ];
    let finding = |(_, fault): (bool, &str)| Finding {
        name: "continuous_backup",
        members: vec![member.name.clone()],
        text: format!("The continuous backup {fault}."),
        next: vec![scene.log_of(member)],
    };
    let mut found: Vec<Finding> =
        faults.into_iter().filter(|(is_on, _)| *is_on).map(finding).collect();
    let lacks_flag =
        |member: &&Member| member.revision.is_some() && member.continuous_backup.is_none();
    let without: Vec<&Member> = scene.reachable().filter(lacks_flag).collect();
    if !without.is_empty() {
        found.push(Finding {
            name: "continuous_backup_unset",
            members: names(&without),
            text: format!(
                "--rusd-backup-to is not set on {}. Nothing is uploaded while such a member leads.",
                names(&without).join(", ")
            ),
            next: Vec::new(),
        });
    }
    found
}
