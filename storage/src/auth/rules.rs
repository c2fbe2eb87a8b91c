//! Validation of auth changes, with etcd's errors in etcd's order.
//!
//! A rule only computes the change from the current state, so a rejected change has no effect.
//! `None` is a no-op, which leaves the auth revision unchanged.

use super::{AuthView, GrantPlan, ROOT, grants};
use crate::command::proposal::Command;
use crate::command::state::{Role, User, auth_change::Change};
use crate::command::{
    Permission, RoleGrantPermission, RoleRevokePermission, UserAdd, UserChangePassword,
};
use crate::error::AuthRejection;

/// The outcome of a rule: a change, a no-op or a rejection.
pub(crate) type RuleResult = Result<Option<Change>, AuthRejection>;

impl AuthView {
    /// The change that a command makes. Those that don't manage auth make none.
    pub(crate) fn rule_for(&self, command: &Command) -> RuleResult {
        match command {
            Command::AuthEnable(_) => self.enable(),
            Command::AuthDisable(_) => self.disable(),
            Command::UserAdd(add) => self.add_user(add),
            Command::UserDelete(delete) => self.delete_user(&delete.name),
            Command::UserChangePassword(change) => self.change_password(change),
            Command::UserGrantRole(grant) => self.grant_role(&grant.user, &grant.role),
            Command::UserRevokeRole(revoke) => self.revoke_role(&revoke.user, &revoke.role),
            Command::RoleAdd(add) => self.add_role(&add.name),
            Command::RoleDelete(delete) => self.delete_role(&delete.name),
            Command::RoleGrantPermission(grant) => self.grant_permission(grant),
            Command::RoleAddPermission(grant) => self.add_permission(grant),
            Command::RoleRevokePermission(revoke) => self.revoke_permission(revoke),
            _ => Ok(None),
        }
    }

    /// Enables auth. Requires a root user, who can disable it again.
    pub(crate) fn enable(&self) -> RuleResult {
        if self.is_enabled() {
            return Ok(None);
        }
        let root = self.user(ROOT).ok_or(AuthRejection::RootUserNotExist)?;
        if root.has_role(ROOT) {
            Ok(Some(Change::Enabled(true)))
        } else {
            Err(AuthRejection::RootRoleNotExist)
        }
    }

    /// Disables auth.
    pub(crate) fn disable(&self) -> RuleResult {
        Ok(self.is_enabled().then_some(Change::Enabled(false)))
    }

    /// Admits a login whose password was verified at `auth_revision`. After any auth change it must
    /// be verified again, since the password may have changed.
    pub(crate) fn admit(&self, user: &str, auth_revision: u64) -> Result<(), AuthRejection> {
        if !self.is_enabled() {
            return Err(AuthRejection::AuthNotEnabled);
        }
        self.user(user).filter(|user| !user.has_no_password()).ok_or(AuthRejection::AuthFailed)?;
        if auth_revision == self.revision() { Ok(()) } else { Err(AuthRejection::AuthOldRevision) }
    }

    /// While auth is enabled, the user `root` and its role can't be removed.
    fn protect(&self, is_root: bool) -> Result<(), AuthRejection> {
        if self.is_enabled() && is_root {
            Err(AuthRejection::InvalidAuthManagement)
        } else {
            Ok(())
        }
    }

    fn existing_user(&self, user: &str) -> Result<&User, AuthRejection> {
        self.user(user).map(super::User::stored).ok_or(AuthRejection::UserNotFound)
    }

    /// Returns the permissions of a role as they were granted, also for `root`.
    fn granted(&self, role: &str) -> Result<&[Permission], AuthRejection> {
        self.permissions_of(role).ok_or(AuthRejection::RoleNotFound)
    }

    pub(crate) fn add_user(&self, add: &UserAdd) -> RuleResult {
        if add.name.is_empty() {
            return Err(AuthRejection::UserEmpty);
        }
        if self.user(&add.name).is_some() {
            return Err(AuthRejection::UserAlreadyExist);
        }
        let password_hash =
            if add.no_password { bytes::Bytes::new() } else { add.password_hash.clone() };
        Ok(Some(Change::User(User {
            name: add.name.clone(),
            password_hash,
            no_password: add.no_password,
            roles: Vec::new(),
        })))
    }

    pub(crate) fn delete_user(&self, name: &str) -> RuleResult {
        self.protect(name == ROOT)?;
        self.existing_user(name)?;
        Ok(Some(Change::DeletedUser(name.into())))
    }

    /// A user created with `no_password` keeps having none.
    pub(crate) fn change_password(&self, change: &UserChangePassword) -> RuleResult {
        let mut user = self.existing_user(&change.name)?.clone();
        if !user.no_password {
            user.password_hash = change.password_hash.clone();
        }
        Ok(Some(Change::User(user)))
    }

    /// The role `root` may be granted even if it was never added.
    pub(crate) fn grant_role(&self, user: &str, role: &str) -> RuleResult {
        let mut user = self.existing_user(user)?.clone();
        if role != ROOT {
            self.granted(role)?;
        }
        let Err(at) = user.roles.binary_search_by(|own| own[..].cmp(role)) else { return Ok(None) };
        user.roles.insert(at, role.into());
        Ok(Some(Change::User(user)))
    }

    pub(crate) fn revoke_role(&self, user: &str, role: &str) -> RuleResult {
        self.protect(user == ROOT && role == ROOT)?;
        let mut user = self.existing_user(user)?.clone();
        let at = user
            .roles
            .binary_search_by(|own| own[..].cmp(role))
            .map_err(|_| AuthRejection::RoleNotGranted)?;
        user.roles.remove(at);
        Ok(Some(Change::User(user)))
    }

    pub(crate) fn add_role(&self, name: &str) -> RuleResult {
        if name.is_empty() {
            return Err(AuthRejection::RoleEmpty);
        }
        if self.permissions_of(name).is_some() {
            return Err(AuthRejection::RoleAlreadyExist);
        }
        Ok(Some(Change::Role(Role { name: name.into(), permissions: Vec::new() })))
    }

    pub(crate) fn delete_role(&self, name: &str) -> RuleResult {
        self.protect(name == ROOT)?;
        self.granted(name)?;
        Ok(Some(Change::DeletedRole(name.into())))
    }

    /// Grants a permission by the rule of the first releases. `grants.rs` describes both rules.
    pub(crate) fn grant_permission(&self, grant: &RoleGrantPermission) -> RuleResult {
        self.grant_with(grant, grants::replacing_any)
    }

    /// Grants a permission by etcd's rule.
    pub(crate) fn add_permission(&self, grant: &RoleGrantPermission) -> RuleResult {
        self.grant_with(grant, grants::replacing_first)
    }

    /// How a grant is to be logged.
    pub fn plan_grant(&self, grant: &RoleGrantPermission) -> GrantPlan {
        match (self.permissions_of(&grant.name), &grant.permission) {
            (Some(granted), Some(permission)) => grants::plan(granted, permission),
            _ => GrantPlan::Replace,
        }
    }

    /// Whether etcd's arbitrary order of a large role decides if this grant adds or replaces.
    pub fn is_grant_ambiguous(&self, grant: &RoleGrantPermission) -> bool {
        let both = self.permissions_of(&grant.name).zip(grant.permission.as_ref());
        both.is_some_and(|(granted, new)| grants::is_ambiguous(granted, new))
    }

    fn grant_with(
        &self,
        grant: &RoleGrantPermission,
        rule: fn(&[Permission], &Permission) -> Vec<Permission>,
    ) -> RuleResult {
        let permission = grant.permission.as_ref().ok_or(AuthRejection::PermissionNotGiven)?;
        let (key, range_end) = (&permission.key, &permission.range_end);
        let is_valid =
            !key.is_empty() && (range_end.is_empty() || key < range_end || range_end[..] == [0]);
        if !is_valid {
            return Err(AuthRejection::InvalidAuthManagement);
        }
        let granted = self.granted(&grant.name)?;
        Ok(Some(Change::Role(Role {
            name: grant.name.clone(),
            permissions: rule(granted, permission),
        })))
    }

    pub(crate) fn revoke_permission(&self, revoke: &RoleRevokePermission) -> RuleResult {
        let mut permissions = self.granted(&revoke.role)?.to_vec();
        let before = permissions.len();
        permissions.retain(|old| old.key != revoke.key || old.range_end != revoke.range_end);
        if permissions.len() == before {
            return Err(AuthRejection::PermissionNotGranted);
        }
        Ok(Some(Change::Role(Role { name: revoke.role.clone(), permissions })))
    }
}
