//! Health checks of the continuous backup.

use super::continuous::ContinuousBackup;
use super::member::{Member, Role};
use super::report::{CheckContext, Finding, names};

/// An idle cluster uploads once a minute.
const UPLOAD_AGE_SECS_MAX: u64 = 180;

/// The leader's view, or else that of any member that has one.
pub fn of_cluster<'a>(
    members: impl Iterator<Item = &'a Member>,
) -> Option<(&'a Member, ContinuousBackup)> {
    let views = members.filter_map(|member| Some((member, member.continuous_backup?)));
    views.max_by_key(|(member, _)| member.role == Role::Leader)
}

/// Reports a backup that fails, and members that would not continue it as the leader.
pub fn findings(context: &CheckContext<'_>) -> Vec<Finding> {
    let Some((member, backup)) = of_cluster(context.reachable()) else { return Vec::new() };
    let is_stale = backup.upload_age_secs > Some(UPLOAD_AGE_SECS_MAX);
    let faults = [
        (
            backup.is_upload_failing || is_stale && !backup.is_broken,
            "is not being uploaded. The leader's log has the cause",
        ),
        (backup.is_broken, "can't restore the newest changes. A new base will repair that"),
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
        next: vec![context.log_of(member)],
    };
    let mut found: Vec<Finding> =
        faults.into_iter().filter(|(is_on, _)| *is_on).map(finding).collect();
    let warnings = [
        (
            "continuous_backup_unverified",
            (backup.is_verification_blocked || backup.is_verification_overdue)
                && !backup.is_verification_failing,
            "is overdue for its test restore. Each member that has tried logs why it could not",
        ),
        (
            "continuous_backup_retention",
            backup.is_retention_failing,
            "can't delete expired objects. Allow deletes, or set --rusd-backup-retention beyond \
             the bucket's lock period, or to 0",
        ),
    ];
    let raised = warnings.into_iter().filter(|(_, is_on, _)| *is_on);
    found.extend(raised.map(|(name, is_on, fault)| Finding { name, ..finding((is_on, fault)) }));
    let lacks_flag =
        |member: &&Member| member.revision.is_some() && member.continuous_backup.is_none();
    let without: Vec<&Member> = context.reachable().filter(lacks_flag).collect();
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
