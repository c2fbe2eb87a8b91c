//! Authentication and authorization of client requests.
//!
//! ```text
//! connection, metadata -> Credentials -> Access::principal (authenticates lazily)
//!   write: Access::write -> the principal is stored in the entry -> every member authorizes it
//!   read:  Access::read_keys -> Permit -> read -> Access::confirm (permissions may have changed)
//! ```
//!
//! Checks run in etcd's order: request validation, then ReadIndex (for linearizable reads), then
//! the token, then the permission. With auth disabled all of this is one relaxed load.

mod credentials;
mod jwt;
mod passwords;
mod sealed;
mod simple;
mod tokens;

pub use credentials::{CertificateName, Credentials, header_token};
pub use tokens::{Tokens, TokensError};

use crate::Error;
use crate::audit::AuditLog;
use crate::consensus::waiters::Waiters;
use crate::requests::principal::Principal;
use crate::requests::read::ReadIndex;
use passwords::Passwords;
use rusd_config::Config;
use rusd_storage::apply::{State, may_read_txn, ranges};
use rusd_storage::auth::Permissions;
use rusd_storage::command::{Txn, proposal::Command};
use rusd_storage::{AuthRejection, Rejection};
use std::sync::Arc;

/// etcd's simple tokens end with the index before their entry's, which in a canary's log is higher
/// by this much.
pub const ETCD_TOKEN_OFFSET: u64 = rusd_storage::cluster::IMPORTS_BEGIN;

/// Authenticates and authorizes client requests.
pub struct Access {
    state: Arc<State>,
    waiters: Arc<Waiters>,
    tokens: Arc<Tokens>,
    /// Hashes and compares passwords.
    pub passwords: Passwords,
    read: ReadIndex,
    /// How far the index in a simple token is below that of its entry.
    token_offset: u64,
    is_canary: bool,
    max_request_bytes: usize,
    audit: Option<Arc<AuditLog>>,
}

/// Proof that a read was authorized. Its result may be returned only after [`Access::confirm`].
#[must_use = "permissions may have changed during the read"]
#[derive(Clone, Copy, Debug)]
pub struct Permit {
    /// The auth revision at which the read was authorized; `None` if auth was disabled.
    revision: Option<u64>,
}

impl Access {
    /// `tokens` must be the instance that is updated when entries are applied.
    pub fn new(
        config: &Config,
        state: Arc<State>,
        waiters: Arc<Waiters>,
        read: ReadIndex,
        tokens: Arc<Tokens>,
    ) -> Arc<Self> {
        Arc::new(Self {
            state,
            waiters,
            tokens,
            passwords: Passwords::new(config.bcrypt_cost),
            read,
            token_offset: if config.canary { ETCD_TOKEN_OFFSET } else { 0 },
            is_canary: config.canary,
            max_request_bytes: config.max_request_bytes,
            audit: AuditLog::open(config),
        })
    }

    /// The audit log, if it is on.
    pub fn audit(&self) -> Option<&Arc<AuditLog>> {
        self.audit.as_ref()
    }

    /// Authenticates the credentials. The principal is anonymous if auth is disabled or there are
    /// no credentials.
    ///
    /// # Errors
    /// The token is unknown or expired. There is no fallback to the certificate.
    pub async fn principal(&self, credentials: &Credentials) -> Result<Principal, Error> {
        if !self.state.is_auth_enabled() {
            return Ok(Principal::anonymous());
        }
        let Some(token) = &credentials.token else {
            let name = credentials.name.as_ref();
            return Ok(name.map_or_else(Principal::anonymous, |name| {
                credentials.audit(|call| call.set_user(name));
                Principal::new(name, self.state.auth_revision())
            }));
        };
        let applied = self.waiters.applied_index().saturating_sub(self.token_offset);
        if self.tokens.issued_at(token).is_some_and(|index| index >= applied) {
            // Another member may have issued the token in an entry not yet applied here. That entry
            // was committed before the client got the token, so one ReadIndex batch, shared by all
            // waiting requests, settles whether the token exists.
            let _ = Box::pin(self.read.linearizable()).await;
        }
        let revision = self.state.auth_revision();
        let principal = match self.tokens.principal(token, revision) {
            Some(principal) => principal,
            None => Box::pin(self.accept_sealed(token)).await.ok_or(Error::InvalidToken)?,
        };
        if let Tokens::Jwt(jwt) = &*self.tokens
            && principal.auth_revision() < revision
            && !jwt.is_current(credentials::text(token), &self.state.auth())
        {
            return Err(Error::InvalidToken);
        }
        credentials.audit(|call| call.set_user(principal.name()));
        Ok(principal)
    }

    /// Checks a token that a standby has issued. From then on it is a simple token like any other.
    async fn accept_sealed(&self, token: &credentials::Token) -> Option<Principal> {
        let Tokens::Simple(simple) = &*self.tokens else { return None };
        let prefix = credentials::text(token).strip_suffix(".0")?;
        let sealed = sealed::Sealed::parse(prefix)?;
        let hash_of = || Some(self.state.auth().user(&sealed.user)?.password_hash().to_vec());
        let hash = hash_of()?;
        let password = sealed.open(&hash, std::time::SystemTime::now(), simple.ttl)?;
        self.passwords.verify(&sealed.user, &hash, password).await.ok()?.then_some(())?;
        simple.add(&sealed.user, prefix, 0);
        // From here on a revocation finds the token, but an earlier one has missed it.
        let revision = self.state.auth_revision();
        if hash_of() != Some(hash) {
            simple.remove(prefix);
            return None;
        }
        Some(Principal::new(&sealed.user, revision))
    }

    /// The principal for an administrative entry. While auth is disabled, it is the user that the
    /// certificate would be, so that the members can log who has made a change.
    pub fn actor(&self, credentials: &Credentials, principal: Principal) -> Principal {
        let name = credentials.name.as_ref().filter(|_| principal.is_anonymous());
        name.map_or(principal, |name| Principal::new(name, self.state.auth_revision()))
    }

    /// Authorizes a command, so that a denied one never enters the log.
    ///
    /// # Errors
    /// What applying the command would return to this caller.
    pub async fn write(
        &self,
        credentials: &Credentials,
        command: &Command,
    ) -> Result<Principal, Error> {
        credentials.audit(|call| call.proposing(command, &self.state));
        let mut is_current = false;
        loop {
            let principal = self.principal(credentials).await?;
            let Some(denial) =
                self.state.denial(principal.name(), principal.auth_revision(), command)
            else {
                return Ok(principal);
            };
            if self.is_canary {
                return Err(Error::NotForLearner);
            }
            if command.encoded_len() > self.max_request_bytes {
                return Err(Error::RequestTooLarge);
            }
            if is_current {
                return checked(credentials, Err(denial.into()));
            }
            // This member may not have applied a grant that another has acknowledged.
            Box::pin(self.read.linearizable()).await?;
            is_current = true;
        }
    }

    /// Authorizes and audits a read of these keys, each with its range end.
    ///
    /// # Errors
    /// The caller is unauthenticated or lacks the permission.
    pub async fn read_keys(
        &self,
        credentials: &Credentials,
        ranges: &[(&[u8], &[u8])],
    ) -> Result<Permit, Error> {
        credentials.audit(|call| {
            for (key, end) in ranges {
                call.read(key, end);
            }
        });
        let allowed = |may: &Permissions| ranges.iter().all(|(key, end)| may.may_read(key, end));
        checked(credentials, self.read(credentials, allowed).await)
    }

    /// Like [`Self::read_keys`], for the compares and both branches of a read-only txn.
    pub async fn read_txn(&self, credentials: &Credentials, txn: &Txn) -> Result<Permit, Error> {
        credentials.audit(|call| {
            for compare in &txn.compare {
                call.read(&compare.key, &compare.range_end);
            }
            for range in ranges(&txn.success).chain(ranges(&txn.failure)) {
                call.read(&range.key, &range.range_end);
            }
        });
        checked(credentials, self.read(credentials, |may| may_read_txn(txn, may)).await)
    }

    /// Returns the token's user if this member already knows the token. For statistics only; it
    /// authorizes nothing.
    pub fn name_of(&self, token: &http::HeaderValue) -> Option<String> {
        let token = token.as_bytes().try_into().ok()?;
        Some(self.tokens.principal(&token, self.state.auth_revision())?.name().to_owned())
    }

    /// Authorizes a read if `allowed` accepts the caller's permissions. It audits no keys.
    ///
    /// # Errors
    /// The caller is unauthenticated or lacks the permission.
    pub async fn read(
        &self,
        credentials: &Credentials,
        allowed: impl FnOnce(&Permissions) -> bool,
    ) -> Result<Permit, Error> {
        if !self.state.is_auth_enabled() {
            return Ok(Permit { revision: None });
        }
        let principal = self.principal(credentials).await?;
        let permissions = self
            .state
            .auth()
            .authorize(principal.name(), principal.auth_revision())
            .map_err(Rejection::from)?;
        match allowed(&permissions) {
            true => Ok(Permit { revision: Some(principal.auth_revision()) }),
            false => Err(Rejection::from(AuthRejection::PermissionDenied).into()),
        }
    }

    /// Authorizes a lease request if `allowed` accepts the caller's permissions on the attached
    /// keys.
    ///
    /// As in etcd, the `root` role is checked first and is valid at any auth revision, so root can
    /// keep renewing leases with a stale JWT. Other users with a stale JWT have no key permissions,
    /// which suffices for leases without keys.
    ///
    /// # Errors
    /// The caller is unauthenticated or lacks the permission.
    pub async fn leases(
        &self,
        credentials: &Credentials,
        allowed: impl Fn(&Permissions) -> bool,
    ) -> Result<Permit, Error> {
        let principal = self.require_authenticated(credentials).await;
        checked(credentials, principal.and_then(|principal| self.check_leases(&principal, allowed)))
    }

    fn check_leases(
        &self,
        principal: &Principal,
        allowed: impl Fn(&Permissions) -> bool,
    ) -> Result<Permit, Error> {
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

    /// Checks that the auth revision has not changed since the read was authorized.
    ///
    /// # Errors
    /// The auth revision has changed; the client must retry.
    pub fn confirm(&self, permit: Permit) -> Result<(), Error> {
        match permit.revision {
            Some(revision) if revision != self.state.auth_revision() => {
                Err(Rejection::from(AuthRejection::AuthOldRevision).into())
            }
            // Auth was enabled during the read, which may have seen later writes.
            None if self.state.is_auth_enabled() => {
                Err(Rejection::from(AuthRejection::AuthOldRevision).into())
            }
            _ => Ok(()),
        }
    }

    /// Rejects callers without the `root` role. The check is local, as in etcd.
    ///
    /// # Errors
    /// The caller is unauthenticated or lacks the role.
    pub async fn require_root(&self, credentials: &Credentials) -> Result<(), Error> {
        if !self.state.is_auth_enabled() {
            return Ok(());
        }
        let principal = self.principal(credentials).await?;
        let result = self.state.auth().must_be_root(principal.name());
        checked(credentials, result.map_err(|denial| Rejection::from(denial).into()))
    }

    /// Rejects anonymous callers while auth is enabled. A certificate's common name need not match
    /// a user, and may be empty.
    ///
    /// # Errors
    /// The caller has no credentials, or the token is invalid.
    pub async fn require_authenticated(
        &self,
        credentials: &Credentials,
    ) -> Result<Principal, Error> {
        let principal = self.principal(credentials).await?;
        match self.state.is_auth_enabled() && principal.is_anonymous() {
            true => Err(Rejection::from(AuthRejection::UserEmpty).into()),
            false => Ok(principal),
        }
    }

    /// Counts the snapshots that this process has installed. A snapshot carries no tokens, so after
    /// one this member may lack some that the others accept.
    pub fn snapshot_installs(&self) -> u64 {
        self.waiters.epoch().installs
    }

    /// This member's token provider.
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }
}

/// Reports the result of a permission check to the audit log.
fn checked<T>(credentials: &Credentials, result: Result<T, Error>) -> Result<T, Error> {
    credentials.audit(|call| call.checked(result.as_ref().err()));
    result
}
