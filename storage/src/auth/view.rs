//! Immutable view of the auth state at one auth revision. Changes are applied by the same code live
//! and during state log replay.

use super::{Permissions, ROOT};
use crate::command::Permission;
use crate::command::permission::Kind;
use crate::command::state::{self, AuthChange, auth_change::Change};
use crate::error::AuthRejection;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// A user.
#[derive(Clone, Debug)]
pub struct User {
    stored: state::User,
    /// Merged lazily: a role may have ten thousand users, of whom few are active. Cleared when one
    /// of the user's roles changes.
    merged: OnceLock<Arc<Permissions>>,
}

impl User {
    /// Names of its roles, sorted.
    pub fn roles(&self) -> &[String] {
        &self.stored.roles
    }
    /// Whether it has this role.
    pub fn has_role(&self, role: &str) -> bool {
        self.stored.roles.binary_search_by(|own| own[..].cmp(role)).is_ok()
    }
    /// Whether it was created with `no_password`: it authenticates by certificate, and can't log
    /// in.
    pub fn has_no_password(&self) -> bool {
        self.stored.no_password
    }
    /// Its password hash, as proposed. If it is empty, no password matches.
    pub fn password_hash(&self) -> &[u8] {
        &self.stored.password_hash
    }
    pub(super) fn stored(&self) -> &state::User {
        &self.stored
    }
}

/// The auth state at one auth revision.
#[derive(Clone, Debug)]
pub struct AuthView {
    enabled: bool,
    revision: u64,
    users: BTreeMap<Arc<str>, Arc<User>>,
    roles: BTreeMap<Arc<str>, Arc<[Permission]>>,
}

impl Default for AuthView {
    /// Makes the view of a new cluster.
    fn default() -> Self {
        Self { enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl AuthView {
    /// Whether auth is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision, from 1.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// All users by name.
    pub fn users(&self) -> impl Iterator<Item = (&str, &User)> {
        self.users.iter().map(|(name, user)| (&name[..], &**user))
    }

    /// A user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|user| &**user)
    }

    /// All roles by name, with the permissions that were granted to them.
    pub fn roles(&self) -> impl Iterator<Item = (&str, &[Permission])> {
        self.roles.iter().map(|(name, permissions)| (&name[..], &permissions[..]))
    }

    /// A role's permissions by key, as shown to clients: `root` always has a single one for all
    /// keys. Users may hold the role `root` in any case, but it is found here only once it was
    /// added.
    pub fn role(&self, name: &str) -> Option<&[Permission]> {
        static EVERYTHING: [Permission; 1] = [Permission {
            kind: Kind::Readwrite as i32,
            key: Bytes::new(),
            range_end: Bytes::from_static(&[0]),
        }];
        let permissions = self.roles.get(name)?;
        Some(if name == ROOT { &EVERYTHING[..] } else { &permissions[..] })
    }

    /// Returns the permissions that were granted to a role, also for `root`.
    pub(super) fn permissions_of(&self, role: &str) -> Option<&[Permission]> {
        self.roles.get(role).map(|permissions| &permissions[..])
    }

    /// The number of users and roles.
    pub(crate) fn len(&self) -> usize {
        self.users.len() + self.roles.len()
    }

    /// A user's key permissions; `None` if there is no such user.
    pub fn permissions(&self, user: &str) -> Option<Arc<Permissions>> {
        let user = self.users.get(user)?;
        Some(Arc::clone(user.merged.get_or_init(|| Arc::new(self.merged(user)))))
    }

    fn merged(&self, user: &User) -> Permissions {
        if user.has_role(ROOT) {
            return Permissions::everything();
        }
        let roles = user.roles().iter().filter_map(|role| self.roles.get(&role[..]));
        Permissions::merged(roles.flat_map(|permissions| permissions.iter()))
    }

    /// Whether the user has the role `root`.
    pub fn is_root(&self, user: &str) -> bool {
        self.user(user).is_some_and(|user| user.has_role(ROOT))
    }

    /// Returns the key permissions of `user`, authenticated at `auth_revision`. Everything is
    /// allowed while auth is disabled.
    ///
    /// # Errors
    /// In etcd's order: no user (the revision is 0), a stale auth revision, or an unknown user.
    pub fn authorize(
        &self,
        user: &str,
        auth_revision: u64,
    ) -> Result<Arc<Permissions>, AuthRejection> {
        if !self.enabled {
            return Ok(Arc::new(Permissions::everything()));
        }
        if auth_revision == 0 {
            return Err(AuthRejection::UserEmpty);
        }
        if auth_revision < self.revision {
            return Err(AuthRejection::AuthOldRevision);
        }
        self.permissions(user).ok_or(AuthRejection::PermissionDenied)
    }

    /// Requires the role `root`, unless auth is disabled. As in etcd, the auth revision is not
    /// checked: only key permissions depend on it.
    ///
    /// # Errors
    /// The user is empty, unknown, or lacks that role.
    pub fn must_be_root(&self, user: &str) -> Result<(), AuthRejection> {
        if !self.enabled {
            return Ok(());
        }
        if user.is_empty() {
            return Err(AuthRejection::UserEmpty);
        }
        let user = self.user(user).ok_or(AuthRejection::UserNotFound)?;
        if user.has_role(ROOT) { Ok(()) } else { Err(AuthRejection::PermissionDenied) }
    }

    // ---- the state log

    /// Returns the state for an image; `None` if it was never modified.
    pub(crate) fn image(&self) -> Option<state::Auth> {
        let role = |(name, permissions): (&Arc<str>, &Arc<[Permission]>)| state::Role {
            name: name.to_string(),
            permissions: permissions.to_vec(),
        };
        (self.revision > 1).then(|| state::Auth {
            enabled: self.enabled,
            revision: self.revision,
            users: self.users.values().map(|user| user.stored.clone()).collect(),
            roles: self.roles.iter().map(role).collect(),
        })
    }

    /// Makes a view from an image.
    pub(crate) fn restored(image: state::Auth) -> Self {
        let mut view = Self { enabled: image.enabled, revision: image.revision, ..Self::default() };
        image.roles.into_iter().for_each(|role| view.put_role(role));
        image.users.into_iter().for_each(|user| view.put_user(user));
        view
    }

    /// Applies a validated change.
    pub(crate) fn apply(&mut self, change: AuthChange) {
        self.revision = change.revision;
        match change.change {
            Some(Change::Enabled(enabled)) => self.enabled = enabled,
            Some(Change::User(user)) => self.put_user(user),
            Some(Change::DeletedUser(name)) => drop(self.users.remove(&name[..])),
            Some(Change::Role(role)) => self.put_role(role),
            Some(Change::DeletedRole(name)) => self.remove_role(&name),
            None => {}
        }
    }

    /// Copies the bytes: a decoded `Bytes` keeps its whole entry or frame alive.
    fn put_user(&mut self, mut user: state::User) {
        user.password_hash = Bytes::copy_from_slice(&user.password_hash);
        self.users
            .insert(user.name[..].into(), Arc::new(User { stored: user, merged: OnceLock::new() }));
    }

    fn put_role(&mut self, role: state::Role) {
        let copied = |permission: Permission| Permission {
            key: Bytes::copy_from_slice(&permission.key),
            range_end: Bytes::copy_from_slice(&permission.range_end),
            ..permission
        };
        self.users_of(&role.name).for_each(|user| user.merged = OnceLock::new());
        self.roles.insert(role.name.into(), role.permissions.into_iter().map(copied).collect());
    }

    /// Removes a role, and revokes it from its users.
    fn remove_role(&mut self, name: &str) {
        for user in self.users_of(name) {
            user.stored.roles.retain(|role| role != name);
            user.merged = OnceLock::new();
        }
        self.roles.remove(name);
    }

    fn users_of(&mut self, role: &str) -> impl Iterator<Item = &mut User> {
        self.users.values_mut().filter(move |user| user.has_role(role)).map(Arc::make_mut)
    }
}
