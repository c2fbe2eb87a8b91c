//! Applies auth commands: changes of users, roles and permissions, and logins.

use super::{StateParts, empty};
use crate::auth::{AuthView, RuleResult};
use crate::command::state::delta;
use crate::command::{ApplyResult, Response};
use crate::types::LogPosition;

/// Applies the change that `rule` computes.
pub fn change(parts: &StateParts, rule: impl FnOnce(&AuthView) -> RuleResult) -> ApplyResult {
    if let Some(changed) = parts.auth.change(rule)? {
        parts.delta(delta::Delta::Auth(changed));
    }
    Ok(empty(parts))
}

/// Admits a login whose password was verified at `auth_revision`. The token is not part of the
/// state: each member is notified of it as it applies this entry.
pub fn authenticate(
    parts: &StateParts,
    position: LogPosition,
    auth_revision: u64,
    user: &str,
) -> ApplyResult {
    parts.auth.view().admit(user, auth_revision)?;
    Ok(Response::Authenticated {
        revision: parts.store.revision(),
        index: position.index,
        auth_revision,
    })
}
