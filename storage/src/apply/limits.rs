//! Applies commands that set and remove limits.

use super::{StateParts, empty, unknown};
use crate::command::state::delta;
use crate::command::{ApplyResult, ChangeLimits};
use crate::error::StorageError;
use crate::types::LogPosition;

/// Changes limits atomically.
pub fn change(
    parts: &StateParts,
    position: LogPosition,
    change: &ChangeLimits,
) -> Result<ApplyResult, StorageError> {
    if !change.is_known() {
        return Err(unknown(position, "a kind of limit"));
    }
    if let Err(rejection) = parts.limits.change(change) {
        return Ok(Err(rejection.into()));
    }
    parts.delta(delta::Delta::Limits(change.clone()));
    Ok(Ok(empty(parts)))
}
