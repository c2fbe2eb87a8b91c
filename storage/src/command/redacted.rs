//! Secret redaction: `Debug` for messages with password hashes or tokens, so that logs and errors
//! omit them.

use super::state::User;
use super::{Authenticate, UserAdd, UserChangePassword};
use std::fmt;

/// Placeholder for a secret. It shows the length, because an empty secret is worth noticing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Hidden(pub usize);

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({} bytes, hidden)", self.0)
    }
}

// Fields are destructured, so that a new one must be handled here.

impl fmt::Debug for Authenticate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, token } = self;
        f.debug_struct("Authenticate")
            .field("name", name)
            .field("token", &Hidden(token.len()))
            .finish()
    }
}

impl fmt::Debug for UserAdd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, password_hash, no_password } = self;
        let mut shown = f.debug_struct("UserAdd");
        shown
            .field("name", name)
            .field("password_hash", &Hidden(password_hash.len()))
            .field("no_password", no_password)
            .finish()
    }
}

impl fmt::Debug for UserChangePassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, password_hash } = self;
        f.debug_struct("UserChangePassword")
            .field("name", name)
            .field("password_hash", &Hidden(password_hash.len()))
            .finish()
    }
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, password_hash, no_password, roles } = self;
        let mut shown = f.debug_struct("User");
        shown.field("name", name).field("password_hash", &Hidden(password_hash.len()));
        shown.field("no_password", no_password).field("roles", roles).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::state::{AuthChange, Delta, auth_change, delta};
    use crate::command::{Proposal, proposal::Command};

    #[test]
    fn no_message_shows_what_it_hides() {
        let (name, hash) = ("alice".to_string(), bytes::Bytes::from_static(b"SECRET"));
        let user = User { name: name.clone(), password_hash: hash.clone(), ..User::default() };
        let change = AuthChange { revision: 2, change: Some(auth_change::Change::User(user)) };
        let commands = [
            Command::Authenticate(Authenticate { name: name.clone(), token: "SECRET".into() }),
            Command::UserAdd(UserAdd {
                name: name.clone(),
                password_hash: hash.clone(),
                no_password: false,
            }),
            Command::UserChangePassword(UserChangePassword { name, password_hash: hash }),
        ];
        let mut shown: Vec<String> = commands
            .into_iter()
            .map(|command| {
                format!("{:?}", Proposal { command: Some(command), ..Proposal::default() })
            })
            .collect();
        shown.push(format!("{:?}", Delta::of(delta::Delta::Auth(change))));
        for text in shown {
            assert!(text.contains("alice") && text.contains("(6 bytes, hidden)"), "{text}");
            assert!(!text.contains("SECRET") && !text.contains("83, 69"), "{text}");
        }
    }
}
