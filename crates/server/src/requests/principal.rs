//! The principal: the user on whose behalf a command is proposed.

use std::sync::Arc;

/// A user and the auth revision at which it was authenticated. Every member authorizes by both at
/// apply time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    name: Option<Arc<str>>,
    auth_revision: u64,
}

impl Principal {
    /// Any caller while auth is disabled, or a caller without credentials while it is enabled.
    pub fn anonymous() -> Self {
        Self { name: None, auth_revision: 0 }
    }

    /// A user authenticated at `auth_revision`.
    pub fn new(name: &str, auth_revision: u64) -> Self {
        Self { name: Some(name.into()), auth_revision }
    }

    /// The member itself, which revokes leases, compacts and publishes its attributes.
    pub fn member() -> Self {
        Self::new(rusd_storage::auth::ROOT, 0)
    }

    /// The member itself when it changes keys, which needs an auth revision that is never stale.
    pub fn member_for_keys() -> Self {
        Self::new(rusd_storage::auth::ROOT, u64::MAX)
    }

    /// Whether the caller is anonymous. A certificate with an empty name is not: it is a principal
    /// without permissions.
    pub fn is_anonymous(&self) -> bool {
        self.name.is_none()
    }

    /// The user's name; empty if anonymous.
    pub fn name(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    /// The auth revision at which the user was authenticated.
    pub fn auth_revision(&self) -> u64 {
        self.auth_revision
    }
}
