//! Effects of entries on auth tokens. Tokens expire by the clock, so they are not replicated state:
//! each member maintains its own table from the log.

use super::proposal::Command;

/// A change to the token table. It has no `Debug`, because tokens are secrets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TokenChange<'a> {
    /// A token was issued to a user.
    Issued {
        /// The token's user.
        user: &'a str,
        /// The token as it was proposed.
        token: &'a str,
    },
    /// The user was deleted or changed password: its earlier tokens are invalid.
    UserRevoked(&'a str),
    /// Authentication was disabled: all tokens are invalid.
    AllRevoked,
}

impl<'a> TokenChange<'a> {
    /// Returns the effect of an accepted command on the table.
    pub fn of(command: &'a Command) -> Option<Self> {
        match command {
            Command::Authenticate(login) => {
                Some(Self::Issued { user: &login.name, token: &login.token })
            }
            Command::UserDelete(delete) => Some(Self::UserRevoked(&delete.name)),
            Command::UserChangePassword(change) => Some(Self::UserRevoked(&change.name)),
            Command::AuthDisable(_) => Some(Self::AllRevoked),
            _ => None,
        }
    }
}
