//! Version gating: the peer protocol version that introduced each command.
//!
//! A member stops at an unknown command, because skipping it would make its state diverge. So a
//! command is proposed only once all members support its version, and once it is in the log, older
//! members are rejected (`State::oldest_reader`).
//!
//! No match here has a wildcard, so a new variant at any depth does not compile without a version.

#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::change_member::Change;
use super::operation::Operation;
use super::proposal::Command;
use super::{
    Alarm, AlarmType, Compare, Limit, Range, RoleGrantPermission, SortOrder, SortTarget, Txn,
    alarm, compare, limit, permission,
};

/// The protocol of the first release.
pub const FIRST_PROTOCOL: u32 = 1;
/// The version that introduced [`super::SetDowngrade`].
pub const DOWNGRADES_SINCE: u32 = 2;
/// The version that introduced [`super::LeaseExpire`].
pub const LEASE_GRANTS_SINCE: u32 = 3;
/// The version that introduced [`Command::RoleAddPermission`].
pub const GRANTS_SINCE: u32 = 3;
/// The version that introduced [`super::ChangeLimits`].
pub const LIMITS_SINCE: u32 = 4;
/// The version that introduced [`super::DeltaTxn`]. It is applied as a plain txn and leaves no
/// trace in the state, so it does not raise `State::oldest_reader`.
pub const DELTAS_SINCE: u32 = 5;
/// The version that introduced [`Operation::Overdraft`].
pub const OVERDRAFTS_SINCE: u32 = 6;
/// The version that introduced [`super::RaiseRevision`].
pub const RAISES_SINCE: u32 = 6;
/// The version that introduced [`super::CompactRange`].
pub const RANGE_COMPACTIONS_SINCE: u32 = 7;
/// The version that introduced standby members.
pub const STANDBYS_SINCE: u32 = 7;

/// The oldest peer protocol whose members can read a command.
pub fn since(command: &Command) -> u32 {
    match command {
        Command::SetDowngrade(_) => DOWNGRADES_SINCE,
        Command::LeaseExpire(_) => LEASE_GRANTS_SINCE,
        Command::RoleAddPermission(grant) => grant_since(grant).max(GRANTS_SINCE),
        Command::RoleGrantPermission(grant) => grant_since(grant),
        Command::ChangeLimits(change) => {
            change.set.iter().chain(&change.removed).map(limit_since).fold(LIMITS_SINCE, u32::max)
        }
        Command::RaiseRevision(_) => RAISES_SINCE,
        Command::CompactRange(_) => RANGE_COMPACTIONS_SINCE,
        Command::Txn(txn) => txn_since(txn),
        Command::DeltaTxn(delta) => delta.txn.iter().map(txn_since).fold(DELTAS_SINCE, u32::max),
        Command::Alarm(alarm) => alarm_since(alarm),
        Command::ChangeMember(change) => match &change.change {
            Some(Change::Add(record)) if record.role() == super::MemberRole::Standby => {
                STANDBYS_SINCE
            }
            Some(Change::Demote(_) | Change::Activate(_) | Change::KeepSite(_)) => STANDBYS_SINCE,
            Some(
                Change::Add(_)
                | Change::Remove(_)
                | Change::Promote(_)
                | Change::Update(_)
                | Change::KeepOnly(_),
            )
            | None => FIRST_PROTOCOL,
        },
        Command::Put(_)
        | Command::DeleteRange(_)
        | Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseCheckpoint(_)
        | Command::PublishMember(_)
        | Command::SetClusterVersion(_)
        | Command::AuthEnable(_)
        | Command::AuthDisable(_)
        | Command::Authenticate(_)
        | Command::UserAdd(_)
        | Command::UserDelete(_)
        | Command::UserChangePassword(_)
        | Command::UserGrantRole(_)
        | Command::UserRevokeRole(_)
        | Command::RoleAdd(_)
        | Command::RoleDelete(_)
        | Command::RoleRevokePermission(_) => FIRST_PROTOCOL,
    }
}

fn txn_since(txn: &Txn) -> u32 {
    let operations = txn.success.iter().chain(&txn.failure).map(|op| match &op.operation {
        Some(Operation::Txn(nested)) => txn_since(&nested.0),
        Some(Operation::Range(range)) => range_since(range),
        Some(Operation::Overdraft(_)) => OVERDRAFTS_SINCE,
        Some(Operation::Put(_) | Operation::DeleteRange(_)) | None => FIRST_PROTOCOL,
    });
    operations.chain(txn.compare.iter().map(compare_since)).fold(FIRST_PROTOCOL, u32::max)
}

fn compare_since(compare: &Compare) -> u32 {
    use compare::Result::{Equal, Greater, Less, NotEqual};
    use compare::Target::{AlwaysEqual, CreateRevision, Lease, ModRevision, Value, Version};
    match (compare::Result::try_from(compare.result).ok(), &compare.target) {
        (
            Some(Equal | Greater | Less | NotEqual) | None,
            Some(
                Version(_) | CreateRevision(_) | ModRevision(_) | Value(_) | Lease(_)
                | AlwaysEqual(_),
            )
            | None,
        ) => FIRST_PROTOCOL,
    }
}

fn range_since(range: &Range) -> u32 {
    use SortTarget::{Create, Key, Mod, Value, Version};
    match (range.sort_order(), range.sort_target()) {
        (
            SortOrder::None | SortOrder::Ascend | SortOrder::Descend,
            Key | Version | Create | Mod | Value,
        ) => FIRST_PROTOCOL,
    }
}

fn alarm_since(alarm: &Alarm) -> u32 {
    match (alarm.action(), alarm.r#type()) {
        (
            alarm::Action::Activate | alarm::Action::Deactivate,
            AlarmType::NoAlarm | AlarmType::Nospace | AlarmType::Corrupt,
        ) => FIRST_PROTOCOL,
    }
}

fn grant_since(grant: &RoleGrantPermission) -> u32 {
    use permission::Kind::{Read, Readwrite, Write};
    match grant.permission.as_ref().map(super::Permission::kind) {
        Some(Read | Write | Readwrite) | None => FIRST_PROTOCOL,
    }
}

fn limit_since(limit: &Limit) -> u32 {
    use limit::Kind;
    match limit.kind() {
        Kind::None | Kind::Size | Kind::Writes | Kind::User | Kind::Client => LIMITS_SINCE,
    }
}
