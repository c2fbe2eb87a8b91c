//! Apply-time authorization: checks that an entry's user may run its command.
//!
//! All members decide identically at apply time, because the member that received the request may
//! not have known of a grant or revoke earlier in the log. Alarms are checked first, then
//! permissions, then everything else.
//!
//! Internal commands (member names, cluster version, alarms, compactions, lease checkpoints) need
//! no user. When clients request compactions, alarms, downgrades or membership changes, the
//! receiving member authorizes them.

use super::StateParts;
use crate::auth::Permissions;
use crate::command::operation::Operation;
use crate::command::proposal::Command;
use crate::command::{DeleteRange, LeaseExpire, LeaseRevoke, Proposal, Put, Txn};
use crate::error::AuthRejection;
use std::sync::Arc;

/// The predicted authorization of an entry before it is proposed. The final decision is made at
/// apply time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthPrecheck {
    /// It will be allowed.
    Allowed,
    /// It will be rejected, unless permissions change first.
    LikelyDenied,
}

/// An entry's user: its permissions, or why they can't be determined.
struct Authorizer<'r> {
    parts: &'r StateParts,
    permissions: Result<Arc<Permissions>, AuthRejection>,
}

/// Authorizes an entry. Call only with auth enabled.
pub fn check(
    parts: &StateParts,
    proposal: &Proposal,
    command: &Command,
) -> Result<(), AuthRejection> {
    authorize(parts, &proposal.user, proposal.auth_revision, command)
}

/// Authorizes a client request before it is proposed. Call only with auth enabled.
pub fn precheck(
    parts: &StateParts,
    user: &str,
    auth_revision: u64,
    command: &Command,
) -> AuthPrecheck {
    match authorize(parts, user, auth_revision, command) {
        Ok(()) => AuthPrecheck::Allowed,
        Err(_) => AuthPrecheck::LikelyDenied,
    }
}

pub(super) fn authorize(
    parts: &StateParts,
    user: &str,
    auth_revision: u64,
    command: &Command,
) -> Result<(), AuthRejection> {
    let auth = parts.auth.view();
    let authorizer = Authorizer { parts, permissions: auth.authorize(user, auth_revision) };
    // Exhaustive on purpose: a new command must state who may use it.
    match command {
        Command::Put(put) => authorizer.put(put),
        Command::DeleteRange(delete) => authorizer.delete(delete),
        Command::Txn(txn) => authorizer.txn(txn),
        Command::DeltaTxn(delta) => delta.txn.iter().try_for_each(|txn| authorizer.txn(txn)),
        // At any auth revision: an expired lease must be revoked, and the leader can't
        // reauthenticate.
        Command::LeaseRevoke(_) | Command::LeaseExpire(_) if auth.is_root(user) => Ok(()),
        Command::LeaseRevoke(LeaseRevoke { id }) | Command::LeaseExpire(LeaseExpire { id, .. }) => {
            authorizer.lease(*id)
        }
        // Also at any auth revision, as in etcd.
        Command::AuthEnable(_)
        | Command::AuthDisable(_)
        | Command::UserAdd(_)
        | Command::UserDelete(_)
        | Command::UserChangePassword(_)
        | Command::UserGrantRole(_)
        | Command::UserRevokeRole(_)
        | Command::RoleAdd(_)
        | Command::RoleDelete(_)
        | Command::RoleGrantPermission(_)
        | Command::RoleAddPermission(_)
        | Command::RoleRevokePermission(_)
        | Command::RaiseRevision(_)
        | Command::CompactRange(_)
        | Command::ChangeLimits(_) => auth.must_be_root(user),
        Command::Authenticate(_)
        | Command::Compact(_)
        | Command::LeaseGrant(_)
        | Command::LeaseCheckpoint(_)
        | Command::Alarm(_)
        | Command::PublishMember(_)
        | Command::SetClusterVersion(_)
        | Command::SetDowngrade(_)
        | Command::ChangeMember(_) => Ok(()),
    }
}

impl Authorizer<'_> {
    fn require(&self, may: impl FnOnce(&Permissions) -> bool) -> Result<(), AuthRejection> {
        let permissions = self.permissions.as_ref().map_err(|rejection| *rejection)?;
        if may(permissions) { Ok(()) } else { Err(AuthRejection::PermissionDenied) }
    }

    fn read(&self, key: &[u8], range_end: &[u8]) -> Result<(), AuthRejection> {
        self.require(|may| may.may_read(key, range_end))
    }

    fn write(&self, key: &[u8], range_end: &[u8]) -> Result<(), AuthRejection> {
        self.require(|may| may.may_write(key, range_end))
    }

    fn put(&self, put: &Put) -> Result<(), AuthRejection> {
        self.write(&put.key, &[])?;
        self.lease(put.lease)?;
        if put.prev_kv { self.read(&put.key, &[]) } else { Ok(()) }
    }

    /// Checks that keys may be attached to this lease. A user who can't write all its keys can't
    /// revoke it, and so must not attach keys to it.
    fn lease(&self, id: i64) -> Result<(), AuthRejection> {
        if id == 0 {
            return Ok(());
        }
        let lessor = self.parts.lessor.read();
        let keys = lessor.keys(id).filter(|keys| !keys.is_empty());
        keys.map_or(Ok(()), |keys| self.require(|permissions| permissions.may_write_all(keys)))
    }

    fn delete(&self, delete: &DeleteRange) -> Result<(), AuthRejection> {
        self.write(&delete.key, &delete.range_end)?;
        if delete.prev_kv { self.read(&delete.key, &delete.range_end) } else { Ok(()) }
    }

    /// Checks both branches, whichever would run. Otherwise a txn could leak data that its user may
    /// not read.
    fn txn(&self, txn: &Txn) -> Result<(), AuthRejection> {
        txn.compare.iter().try_for_each(|compare| self.read(&compare.key, &compare.range_end))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|operation| {
            match &operation.operation {
                Some(Operation::Range(range)) => self.read(&range.key, &range.range_end),
                Some(Operation::Put(put)) => self.put(put),
                Some(Operation::DeleteRange(delete)) => self.delete(delete),
                Some(Operation::Txn(nested)) => self.txn(&nested.0),
                Some(Operation::Overdraft(_)) => Ok(()),
                // A newer release's operation: applying the txn will stop this member.
                None => Ok(()),
            }
        })
    }
}
