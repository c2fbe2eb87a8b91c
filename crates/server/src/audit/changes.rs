//! Describes administrative commands, for the log of every member and for audit records.

use super::shortened;
use rusd_config::names::{CHANGE_LOG_TARGET, alarm_name};
use rusd_gocompat::quote;
use rusd_storage::command::change_member::Change;
use rusd_storage::command::{Limit, Proposal, proposal::Command};

/// Logs an applied change of users, roles, limits or members, with the user who has asked for it.
pub fn log_change(proposal: &Proposal) {
    let Some(command) = &proposal.command else { return };
    // These have their own lines.
    if matches!(command, Command::Alarm(_) | Command::Compact(_)) {
        return;
    }
    if let Some((message, subject)) = describe(command) {
        // A member's own proposals have no auth revision.
        let actor = (proposal.auth_revision != 0).then(|| shortened(&proposal.user));
        let subject = Some(subject).filter(|subject| !subject.is_empty());
        tracing::info!(target: CHANGE_LOG_TARGET, actor, subject, "{message}");
    }
}

/// What an administrative command does, and to what. `None` for other commands.
pub(super) fn describe(command: &Command) -> Option<(&'static str, String)> {
    let user = |name: &str| format!("user {}", quote(shortened(name)));
    let role = |name: &str| format!("role {}", quote(shortened(name)));
    let range = |key: &[u8], end: &[u8]| match end {
        [] => format!("key {}", quote(key)),
        _ => format!("keys {} to {}", quote(key), quote(end)),
    };
    // Exhaustive on purpose: a new command must state whether it is logged.
    let (message, subject) = match command {
        Command::AuthEnable(_) => ("enabled authentication", String::new()),
        Command::AuthDisable(_) => ("disabled authentication", String::new()),
        Command::UserAdd(add) => ("added a user", user(&add.name)),
        Command::UserDelete(delete) => ("deleted a user", user(&delete.name)),
        Command::UserChangePassword(change) => ("changed a password of a user", user(&change.name)),
        Command::UserGrantRole(grant) => {
            ("granted a role to a user", format!("{}, {}", role(&grant.role), user(&grant.user)))
        }
        Command::UserRevokeRole(revoke) => (
            "revoked a role from a user",
            format!("{}, {}", role(&revoke.role), user(&revoke.user)),
        ),
        Command::RoleAdd(add) => ("created a role", role(&add.name)),
        Command::RoleDelete(delete) => ("deleted a role", role(&delete.name)),
        Command::RoleGrantPermission(grant) | Command::RoleAddPermission(grant) => {
            let permission = grant.permission.clone().unwrap_or_default();
            let keys = range(&permission.key, &permission.range_end);
            let kind = permission.kind().as_str_name();
            ("granted a permission to a role", format!("{}, {kind} {keys}", role(&grant.name)))
        }
        Command::RoleRevokePermission(revoke) => {
            let keys = range(&revoke.key, &revoke.range_end);
            ("revoked a permission from a role", format!("{}, {keys}", role(&revoke.role)))
        }
        Command::ChangeLimits(change) => {
            let name = |it: &Limit| format!("{} {}", it.kind().as_str_name(), quote(&it.name));
            let set = change.set.iter().map(|it| format!("set {} to {}", name(it), it.most));
            let removed = change.removed.iter().map(|it| format!("remove {}", name(it)));
            ("changed limits", set.chain(removed).collect::<Vec<_>>().join(", "))
        }
        Command::CompactRange(keys) => (
            "compacted a range",
            format!("{}, at {}", range(&keys.key, &keys.range_end), keys.revision),
        ),
        Command::RaiseRevision(raise) => ("raised the revision", format!("to {}", raise.revision)),
        Command::ChangeMember(change) => {
            let subject = match change.change.as_ref()? {
                Change::Add(new) => format!("add {:x} at {}", new.id, new.peer_urls.join(",")),
                Change::Update(it) => format!("move {:x} to {}", it.id, it.peer_urls.join(",")),
                Change::Remove(id) => format!("remove {id:x}"),
                Change::Demote(id) => format!("make {id:x} a standby"),
                Change::KeepSite(site) => format!("keep only the site of {:x}", site.voter),
                Change::Promote(id) | Change::Activate(id) => format!("promote {id:x}"),
                Change::KeepOnly(id) => format!("keep only {id:x}"),
            };
            ("changed the member list", subject)
        }
        Command::Alarm(alarm) => {
            let action = alarm.action().as_str_name();
            let name = alarm_name(alarm.r#type);
            ("changed an alarm", format!("{action} {name} of {:x}", alarm.member_id))
        }
        Command::Compact(compact) => ("compacted", format!("revision {}", compact.revision)),
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Txn(_)
        | Command::DeltaTxn(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseExpire(_)
        | Command::LeaseCheckpoint(_)
        | Command::Authenticate(_)
        | Command::PublishMember(_)
        | Command::SetClusterVersion(_)
        | Command::SetDowngrade(_) => return None,
    };
    Some((message, shortened(&subject).into()))
}
