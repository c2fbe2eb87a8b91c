//! Role-based access control (RBAC), with etcd's semantics.
//!
//! A user has roles, a role has permissions on key ranges, and a user's permissions are their union
//! (`permissions.rs`). The role `root` may do everything; the user name `root` alone grants
//! nothing. Each change increments the auth revision, so that stale decisions can be detected
//! (`rules.rs`).
//!
//! The apply thread changes the state. Readers take an immutable [`AuthView`]:
//!
//! ```text
//! One relaxed load, and nothing else with auth disabled.
//! if state.is_auth_enabled() {
//!     let permissions = state.auth().authorize(user, auth_revision)?;
//!     // A binary search; on failure, return AuthRejection::PermissionDenied.
//!     permissions.may_read(key, range_end)
//! }
//! .. read ..
//! On failure, discard the response and return AuthRejection::AuthOldRevision.
//! state.auth_revision() == auth_revision
//! ```
//!
//! `user` and `auth_revision` come from the client's token, or from its certificate and the current
//! revision. An `Arc<Permissions>` may be cached until the auth revision changes. For a lease's
//! keys use `State::may_read_lease` and `State::may_write_lease`. Writes need none of this: they
//! are authorized at apply time, by the user and auth revision in their entry. Lease expiry, which
//! the server itself proposes, runs as `root`.
//!
//! Passwords are hashed and verified before anything is proposed; this module holds only hashes,
//! which no `Debug` output shows. For tokens see [`crate::command::TokenChange`].

mod grants;
mod permissions;
mod ranges;
mod rules;
#[cfg(test)]
mod tests;
mod view;

pub use grants::GrantPlan;
pub use permissions::Permissions;
pub(crate) use rules::RuleResult;
pub use view::{AuthView, User};

use crate::command::proposal::Command;
use crate::command::state::{AuthChange, Image, auth_change::Change};
use crate::error::AuthRejection;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The user that must exist before auth is enabled, and the role that may do everything.
pub const ROOT: &str = "root";

/// The current auth state. It survives a snapshot install, which replaces its content.
#[derive(Debug)]
pub struct Auth {
    view: RwLock<Arc<AuthView>>,
    enabled: AtomicBool,
    revision: AtomicU64,
}

impl Auth {
    pub(crate) fn new(view: AuthView) -> Self {
        let (enabled, revision) =
            (AtomicBool::new(view.is_enabled()), AtomicU64::new(view.revision()));
        Self { view: RwLock::new(Arc::new(view)), enabled, revision }
    }

    /// A copy outside any store, for [`Self::preview`].
    pub fn of_image(image: &Image) -> Self {
        Self::new(image.auth.clone().map(AuthView::restored).unwrap_or_default())
    }

    /// Makes the change that applying this user's command would make, if any.
    pub fn preview(&self, user: &str, command: &Command) {
        // A rejection changes nothing.
        let _ = self.change(|auth| auth.must_be_root(user).and_then(|()| auth.rule_for(command)));
    }

    /// Returns an immutable view of the current state; no lock is held afterwards.
    pub fn view(&self) -> Arc<AuthView> {
        Arc::clone(&self.view.read())
    }

    /// Whether auth is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// The auth revision. A reader that has seen a key change also sees all permission changes
    /// applied before it: the key-value store's locks order them.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// Applies the change that `rule` computes from the current state; `None` for a no-op. Apply
    /// thread only.
    pub(crate) fn change(
        &self,
        rule: impl FnOnce(&AuthView) -> RuleResult,
    ) -> Result<Option<AuthChange>, AuthRejection> {
        let mut current = self.view.write();
        let Some(change) = rule(&current)? else { return Ok(None) };
        // As in etcd, enabling auth doesn't increment the revision, but disabling it does.
        let revision = current.revision() + u64::from(change != Change::Enabled(true));
        let change = AuthChange { revision, change: Some(change) };
        // Copy-on-write: in place unless a reader holds the view.
        Arc::make_mut(&mut current).apply(change.clone());
        self.publish(&current);
        Ok(Some(change))
    }

    /// Replaces the content after a snapshot install.
    pub(crate) fn replace(&self, view: &Arc<AuthView>) {
        let mut current = self.view.write();
        *current = Arc::clone(view);
        self.publish(&current);
    }

    fn publish(&self, view: &AuthView) {
        self.revision.store(view.revision(), Ordering::Relaxed);
        self.enabled.store(view.is_enabled(), Ordering::Relaxed);
    }
}
