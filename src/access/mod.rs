//! Finds out who sends a request, and decides what they may do.
//!
//! ```text
//! connection, metadata -> Credentials (what a request shows)
//!   -> Access::principal (who that is, once it matters)
//!   a write:  the principal goes into the entry, and every member decides when it applies it
//!   a read:   Access::read -> Permit -> read -> Permit::confirm, for what was allowed may have
//!             changed meanwhile
//! ```
//!
//! The order is etcd's: first what is wrong with the request itself, then (for linearizable
//! reads) the wait for fresh state, then the token, then the permission. With auth off all of
//! this is one relaxed load.

mod credentials;
mod jwt;
mod passwords;
mod simple;
mod tokens;

pub use credentials::{CertificateName, Credentials, shown_token};
pub use tokens::{Tokens, TokensError};

use crate::config::Config;
use crate::server::Error;
use crate::server::consensus::waiters::Waiters;
use crate::server::requests::principal::Principal;
use crate::server::requests::read::Read;
use passwords::Passwords;
use rusd_storage::apply::State;
use rusd_storage::auth::Permissions;
use rusd_storage::{AuthRejection, Rejection};
use std::sync::Arc;

/// Decides on the requests of clients.
pub struct Access {
    state: Arc<State>,
    waiters: Arc<Waiters>,
    tokens: Arc<Tokens>,
    /// Hashes and compares passwords.
    pub(crate) passwords: Passwords,
    read: Read,
}

/// Shows that a read was allowed. What the read found may be told only after [`Access::confirm`].
#[must_use = "what was allowed may have changed while the read went on"]
#[derive(Clone, Copy, Debug)]
pub struct Permit {
    /// The auth revision at which the read was allowed; `None` if auth was off.
    revision: Option<u64>,
}

impl Access {
    /// `tokens` must be the ones that are updated when entries are applied.
    pub fn new(config: &Config, state: Arc<State>, waiters: Arc<Waiters>, read: Read, tokens: Arc<Tokens>) -> Arc<Self> {
        Arc::new(Self { state, waiters, tokens, passwords: Passwords::new(config.bcrypt_cost), read })
    }

    /// Returns who shows these credentials. This is nobody while auth is off, and for
    /// callers who show none.
    ///
    /// # Errors
    /// The token is unknown, or no longer valid. The certificate isn't tried then.
    pub async fn principal(&self, credentials: &Credentials) -> Result<Principal, Error> {
        if !self.state.is_auth_enabled() {
            return Ok(Principal::nobody());
        }
        let Some(token) = &credentials.token else {
            let name = credentials.name.as_ref();
            return Ok(name.map_or_else(Principal::nobody, |name| Principal::new(name, self.state.auth_revision())));
        };
        if self.tokens.issued_at(token).is_some_and(|index| index >= self.waiters.applied_index()) {
            // Another member may have issued the token in an entry that this one hasn't applied
            // yet. That entry was committed before the client got the token. So one round of the
            // quorum, which all waiting requests share, tells whether there is such a token.
            let _ = Box::pin(self.read.linearizable()).await;
        }
        self.tokens.principal(token, self.state.auth_revision()).ok_or(Error::InvalidToken)
    }

    /// Returns whom a token stands for, if this member knows it already. It is for counting only,
    /// and allows nothing.
    pub fn name_of(&self, token: &http::HeaderValue) -> Option<String> {
        let token = token.as_bytes().try_into().ok()?;
        Some(self.tokens.principal(&token, self.state.auth_revision())?.name().to_owned())
    }

    /// Allows a read if `allowed` accepts the permissions of the caller.
    ///
    /// # Errors
    /// The caller is unknown, or lacks the permission.
    pub async fn read(&self, credentials: &Credentials, allowed: impl FnOnce(&Permissions) -> bool) -> Result<Permit, Error> {
        if !self.state.is_auth_enabled() {
            return Ok(Permit { revision: None });
        }
        let principal = self.principal(credentials).await?;
        let permissions = self.state.auth().authorize(principal.name(), principal.auth_revision()).map_err(Rejection::from)?;
        match allowed(&permissions) {
            true => Ok(Permit { revision: Some(principal.auth_revision()) }),
            false => Err(Rejection::from(AuthRejection::PermissionDenied).into()),
        }
    }

    /// Allows what concerns leases, if `allowed` accepts what the caller may do with their keys.
    ///
    /// The order is etcd's: the role `root` comes first, and counts at any auth revision. So
    /// whoever has it goes on renewing leases with a signed token that a change of some user has
    /// made old. Others may do nothing with keys then, which is enough for leases without any.
    ///
    /// # Errors
    /// The caller is unknown, or lacks the permission.
    pub async fn leases(&self, credentials: &Credentials, allowed: impl Fn(&Permissions) -> bool) -> Result<Permit, Error> {
        let principal = self.must_be_known(credentials).await?;
        if !self.state.is_auth_enabled() {
            return Ok(Permit { revision: None });
        }
        let auth = self.state.auth();
        let permit = Permit { revision: Some(auth.revision()) };
        if auth.is_root(principal.name()) {
            return Ok(permit);
        }
        match auth.authorize(principal.name(), principal.auth_revision()) {
            Ok(permissions) if allowed(&permissions) => Ok(permit),
            Ok(_) => Err(Rejection::from(AuthRejection::PermissionDenied).into()),
            Err(_) if allowed(&Permissions::default()) => Ok(permit),
            Err(rejection) => Err(Rejection::from(rejection).into()),
        }
    }

    /// Lets the answer of a read out, if the auth revision is still the one at which
    /// it was allowed.
    ///
    /// # Errors
    /// The auth revision has changed, and the client must ask again.
    pub fn confirm(&self, permit: Permit) -> Result<(), Error> {
        match permit.revision {
            Some(revision) if revision != self.state.auth_revision() => Err(Rejection::from(AuthRejection::AuthOldRevision).into()),
            // Auth was switched on during the read, which may have found what was written since.
            None if self.state.is_auth_enabled() => Err(Rejection::from(AuthRejection::AuthOldRevision).into()),
            _ => Ok(()),
        }
    }

    /// Refuses callers without the role `root`. This member decides alone, as in etcd.
    ///
    /// # Errors
    /// The caller lacks the role, or is unknown.
    pub async fn must_be_root(&self, credentials: &Credentials) -> Result<(), Error> {
        if !self.state.is_auth_enabled() {
            return Ok(());
        }
        let principal = self.principal(credentials).await?;
        Ok(self.state.auth().must_be_root(principal.name()).map_err(Rejection::from)?)
    }

    /// Refuses callers who show nothing of themselves, while auth is on. The name of a certificate
    /// needn't be that of a user, and may be empty.
    ///
    /// # Errors
    /// The caller hasn't logged in, or the token isn't valid.
    pub async fn must_be_known(&self, credentials: &Credentials) -> Result<Principal, Error> {
        let principal = self.principal(credentials).await?;
        match self.state.is_auth_enabled() && principal.is_nobody() {
            true => Err(Rejection::from(AuthRejection::UserEmpty).into()),
            false => Ok(principal),
        }
    }

    /// Tokens of this member.
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }
}
