//! Applies lease commands: grant, revoke (deletes the keys in one revision), checkpoint.

use super::{StateParts, empty};
use crate::command::state::delta;
use crate::command::{ApplyResult, LeaseCheckpoint, LeaseExpire, LeaseGrant, Response};
use crate::error::{Rejection, StorageError};
use crate::lessor::TTL_SECS_MAX;
use crate::types::LogPosition;

/// Grants a lease.
pub fn grant(parts: &StateParts, position: LogPosition, grant: &LeaseGrant) -> ApplyResult {
    let lease = parts.lessor.write().grant(grant.id, grant.ttl_secs, position.index)?;
    let leases = &parts.log.measures().leases;
    leases.granted.inc();
    leases.ttl.observe(u64::try_from(lease.ttl_secs).unwrap_or(0));
    parts.delta(delta::Delta::Lease(lease));
    let (id, ttl_secs, granted) = (lease.id, lease.ttl_secs, lease.granted);
    Ok(Response::LeaseGrant { revision: parts.store.revision(), id, ttl_secs, granted })
}

/// Revokes an expired lease. If its id was revoked and granted again before this entry, the new
/// lease is kept.
pub fn expire(
    parts: &StateParts,
    LeaseExpire { id, granted }: &LeaseExpire,
) -> Result<ApplyResult, StorageError> {
    // Members that applied a grant on an older release recorded its index as 0, so only a later
    // index counts.
    let is_regranted = parts.lessor.read().get(*id).is_some_and(|lease| lease.granted > *granted);
    if is_regranted { Ok(Err(Rejection::LeaseNotFound)) } else { revoke(parts, *id) }
}

/// Revokes a lease, and deletes its keys in key order, in one revision.
pub fn revoke(parts: &StateParts, id: i64) -> Result<ApplyResult, StorageError> {
    let Some(keys) = parts.lessor.write().revoke(id) else {
        return Ok(Err(Rejection::LeaseNotFound));
    };
    parts.log.measures().leases.revoked.inc();
    let revision = parts.store.revision() + i64::from(!keys.is_empty());
    parts.delta_at(revision, delta::Delta::RevokedLease(id));
    let mut write = parts.store.write();
    write.delete_keys(keys.iter().map(|key| &key[..]))?;
    Ok(Ok(Response::Empty { revision: write.publish() }))
}

/// Checkpoints the remaining TTLs.
pub fn checkpoint(parts: &StateParts, checkpoint: &LeaseCheckpoint) -> ApplyResult {
    for item in &checkpoint.items {
        // Clamped, because deadlines are computed from it.
        let remaining = item.remaining_ttl_secs.clamp(0, TTL_SECS_MAX);
        let changed = parts.lessor.write().checkpoint(item.id, item.granted, remaining);
        if let Some(lease) = changed {
            parts.delta(delta::Delta::Lease(lease));
        }
    }
    Ok(empty(parts))
}
