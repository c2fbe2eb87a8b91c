//! Auth token provider: issues and validates the kind of token selected by `--auth-token`.

use super::credentials::{Token, text};
use super::jwt::{Jwt, JwtError};
use super::simple::SimpleTokens;
use crate::requests::principal::Principal;
use crate::{Error, error::LoginError};
use rand::RngExt;
use rand::distr::Alphabetic;
use rusd_config::value;
use rusd_storage::command::TokenChange;
use rusd_storage::types::LogPosition;
use rusd_storage::{AuthRejection, Rejection};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

/// Length of a simple token's random prefix, as in etcd.
const PREFIX_LEN: usize = 16;
/// JWT lifetime if the `ttl` option is not set.
const JWT_TTL: Duration = Duration::from_secs(300);
const JWT_OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];

/// The token provider selected by `--auth-token`.
pub enum Tokens {
    /// Random tokens, which every member stores until they expire.
    Simple(SimpleTokens),
    /// Signed, stateless tokens.
    Jwt(Jwt),
    /// `--auth-token=''`: no tokens; only client certificates authenticate.
    None,
}

/// An invalid `--auth-token`. The messages are etcd's.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum TokensError {
    #[error("auth: invalid auth options")]
    Options,
    #[error(transparent)]
    Jwt(#[from] JwtError),
}

impl Tokens {
    /// Parses `--auth-token`. `ttl` applies to simple tokens (`--auth-token-ttl`).
    ///
    /// # Errors
    /// The flag is malformed or names unusable keys.
    pub fn new(flag: &str, ttl: Duration) -> Result<Self, TokensError> {
        let (kind, options) =
            flag.split_once(',').map_or((flag, None), |(kind, options)| (kind, Some(options)));
        let mut known = BTreeMap::new();
        for pair in options.into_iter().flat_map(|options| options.split(',')) {
            let (name, value) = pair
                .split_once('=')
                .filter(|(_, value)| !value.contains('='))
                .ok_or(TokensError::Options)?;
            if known.insert(name, value).is_some() {
                return Err(TokensError::Options);
            }
        }
        match kind {
            "simple" => Ok(Self::Simple(SimpleTokens::new(ttl))),
            "" => Ok(Self::None),
            "jwt" => Self::jwt(&known),
            _ => Err(TokensError::Options),
        }
    }

    fn jwt(options: &BTreeMap<&str, &str>) -> Result<Self, TokensError> {
        let unknown: Vec<&str> =
            options.keys().filter(|name| !JWT_OPTIONS.contains(name)).copied().collect();
        if !unknown.is_empty() {
            tracing::warn!(keys = unknown.join(","), "unknown JWT options");
        }
        let option = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let ttl = option("ttl")
            .map(value::duration)
            .transpose()
            .map_err(|_| TokensError::Options)?
            .unwrap_or(JWT_TTL);
        let method = option("sign-method").ok_or(TokensError::Options)?;
        Ok(Self::Jwt(Jwt::new(
            method,
            option("priv-key").map(str::as_ref),
            option("pub-key").map(str::as_ref),
            ttl,
        )?))
    }

    /// Returns the random part of a new token, for the entry that assigns it to a user. Empty
    /// unless simple tokens are used.
    pub fn prefix(&self) -> String {
        match self {
            Self::Simple(_) => {
                rand::rng().sample_iter(Alphabetic).take(PREFIX_LEN).map(char::from).collect()
            }
            Self::Jwt(_) | Self::None => String::new(),
        }
    }

    /// Returns the token for the client, once its entry is applied.
    ///
    /// # Errors
    /// This member cannot issue tokens.
    pub fn issue(
        &self,
        prefix: &str,
        user: &str,
        index: u64,
        auth_revision: u64,
    ) -> Result<String, Error> {
        match self {
            Self::Simple(_) => Ok(format!("{prefix}.{index}")),
            Self::Jwt(jwt) => {
                jwt.sign(user, auth_revision).ok_or(Error::Login(LoginError::VerifyOnly))
            }
            Self::None => Err(Rejection::from(AuthRejection::AuthFailed).into()),
        }
    }

    /// Returns a JWT that ends with this password; `None` unless this member signs tokens.
    pub fn sign(&self, user: &str, auth_revision: u64, password_hash: &[u8]) -> Option<String> {
        let Self::Jwt(jwt) = self else { return None };
        jwt.sign_for(user, auth_revision, Some(password_hash))
    }

    /// Issues a token without an entry. A simple one is valid only here. It has index 0, so that
    /// other members refuse it without waiting.
    ///
    /// # Errors
    /// This member cannot issue tokens.
    pub fn issue_local(&self, user: &str, auth_revision: u64) -> Result<String, Error> {
        let prefix = self.prefix();
        self.apply_change(LogPosition::default(), TokenChange::Issued { user, token: &prefix });
        self.issue(&prefix, user, 0, auth_revision)
    }

    /// Issues a simple token without an entry that all members accept (`sealed.rs`). `None` for
    /// another kind of token, or if the login does not fit into one.
    pub fn issue_sealed(&self, user: &str, password: &str, password_hash: &[u8]) -> Option<String> {
        let Self::Simple(simple) = self else { return None };
        let prefix = super::sealed::seal(user, password, password_hash, SystemTime::now())?;
        simple.add(user, &prefix, 0);
        Some(format!("{prefix}.0"))
    }

    /// Returns the log index of the entry that issued the token. A member knows the token only
    /// after applying that entry.
    pub(super) fn issued_at(&self, token: &Token) -> Option<u64> {
        match self {
            Self::Simple(_) => text(token).split_once('.')?.1.parse().ok(),
            Self::Jwt(_) | Self::None => None,
        }
    }

    /// Returns the token's principal, or `None` if the token is invalid. A simple token is valid at
    /// any auth revision, a JWT only at the one at which it was issued.
    pub(super) fn principal(&self, token: &Token, auth_revision: u64) -> Option<Principal> {
        match self {
            Self::Simple(simple) => Some(Principal::new(&simple.user(text(token))?, auth_revision)),
            Self::Jwt(jwt) => jwt.verify(text(token)),
            Self::None => None,
        }
    }

    /// Must be called for every token change in an applied entry.
    pub fn apply_change(&self, position: LogPosition, change: TokenChange<'_>) {
        let Self::Simple(simple) = self else { return };
        match change {
            // A login on a member with JWT. The token would be just the index, which is no secret.
            TokenChange::Issued { token: "", .. } => {}
            TokenChange::Issued { user, token } => simple.add(user, token, position.index),
            TokenChange::UserRevoked(user) => simple.revoke(Some(user)),
            TokenChange::AllRevoked => simple.revoke(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_etcds() {
        let of =
            |flag: &str| Tokens::new(flag, JWT_TTL).map(drop).map_err(|error| error.to_string());
        assert_eq!((of("simple"), of("")), (Ok(()), Ok(())));
        for flag in [
            "other",
            "simple,x",
            "jwt",
            "jwt,sign-method=RS256,sign-method=RS256",
            "jwt,sign-method=a=b",
            "jwt,sign-method=HS256,ttl=x",
        ] {
            assert_eq!(of(flag), Err("auth: invalid auth options".into()), "{flag}");
        }
    }

    #[test]
    fn a_simple_token_is_valid_until_an_entry_revokes_it() {
        let tokens = Tokens::new("simple", JWT_TTL).expect("simple tokens");
        let at = |index| LogPosition { term: 1, index };
        let token_of = |text: String| Token::try_from(text).expect("letters");
        let prefixes = [tokens.prefix(), tokens.prefix()];
        assert!(prefixes[0] != prefixes[1] && prefixes[0].len() == PREFIX_LEN);
        tokens.apply_change(at(7), TokenChange::Issued { user: "a", token: &prefixes[0] });
        tokens.apply_change(at(8), TokenChange::Issued { user: "b", token: &prefixes[1] });
        let [a, b] = [0, 1].map(|of: usize| {
            token_of(tokens.issue(&prefixes[of], "", 7 + of as u64, 1).expect("simple tokens"))
        });
        let user =
            |token: &Token| tokens.principal(token, 3).map(|principal| principal.name().to_owned());
        assert_eq!(
            (tokens.issued_at(&a), user(&a), user(&b)),
            (Some(7), Some("a".into()), Some("b".into()))
        );
        assert_eq!(
            (user(&token_of(format!("{}.8", prefixes[0]))), user(&token_of("x".into()))),
            (None, None)
        );
        tokens.apply_change(at(6), TokenChange::Issued { user: "with JWT", token: "" });
        assert_eq!(user(&token_of(".6".into())), None);
        tokens.apply_change(at(9), TokenChange::UserRevoked("a"));
        assert_eq!((user(&a), user(&b)), (None, Some("b".into())));
        tokens.apply_change(at(10), TokenChange::AllRevoked);
        assert_eq!(user(&b), None);
    }
}
