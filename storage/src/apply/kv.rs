//! Applies KV commands: put, delete and compact.

use super::{StateParts, empty, size};
use crate::command::state::delta;
use crate::command::{ApplyResult, CompactRange, DeleteRange, Later, Put, Response};
use crate::error::{Rejection, StorageError};
use crate::mvcc::{DeletedKeys, MaybeDeferred, PinnedRange, ReplacedKv, WriteTxn};
use crate::types::RangeResult;
use std::sync::Arc;

/// Applies a standalone put.
pub fn put(parts: &StateParts, put: &Put) -> Result<ApplyResult, StorageError> {
    if let Err(full) = size::check_put(parts, put) {
        return Ok(Err(full));
    }
    let mut write = parts.store.write();
    let previous = match put_in(parts, &mut write, put)? {
        Ok(previous) => previous,
        Err(rejection) => return Ok(Err(rejection)),
    };
    Ok(Ok(put_response(parts, write.publish(), previous)))
}

/// Builds the response to a put.
pub fn put_response(parts: &StateParts, revision: i64, previous: Option<ReplacedKv>) -> Response {
    match previous.and_then(|previous| previous.kv) {
        None => Response::Put { revision, prev_kv: None },
        Some(MaybeDeferred::Ready(kv)) => Response::Put { revision, prev_kv: Some(kv) },
        Some(MaybeDeferred::Deferred(range)) => deferred(parts, range, move |mut found| {
            Response::Put { revision, prev_kv: found.kvs.pop() }
        }),
    }
}

/// Builds a deferred response, which is read from the store on demand.
pub fn deferred(
    parts: &StateParts,
    range: PinnedRange,
    build_response: impl Fn(RangeResult) -> Response + Send + Sync + 'static,
) -> Response {
    let store = Arc::clone(&parts.store);
    Response::Later(Later::new(move || Ok(build_response(store.read_pinned(&range)?))))
}

/// Applies a put within a write txn, and updates the lease attachments.
pub fn put_in(
    parts: &StateParts,
    write: &mut WriteTxn<'_>,
    put: &Put,
) -> Result<Result<Option<ReplacedKv>, Rejection>, StorageError> {
    if put.lease != 0 && !parts.lessor.read().contains(put.lease) {
        return Ok(Err(Rejection::LeaseNotFound));
    }
    let previous = match write.put(put)? {
        Ok(previous) => previous,
        Err(rejection) => return Ok(Err(rejection)),
    };
    let before = previous.as_ref().map_or(0, |previous| previous.lease);
    let after = if put.ignore_lease { before } else { put.lease };
    if before != after {
        let mut lessor = parts.lessor.write();
        lessor.detach(before, &put.key);
        lessor.attach(after, put.key.to_vec().into());
    }
    Ok(Ok(previous))
}

/// Applies a standalone delete.
pub fn delete_range(parts: &StateParts, delete: &DeleteRange) -> Result<ApplyResult, StorageError> {
    let mut write = parts.store.write();
    let deleted = delete_in(parts, &mut write, delete)?;
    let revision = write.publish();
    Ok(Ok(deleted_response(parts, revision, deleted)))
}

/// Applies a delete within a write txn.
pub fn delete_in(
    parts: &StateParts,
    write: &mut WriteTxn<'_>,
    delete: &DeleteRange,
) -> Result<DeletedKeys, StorageError> {
    let deleted = write.delete_range(delete)?;
    if !deleted.leased.is_empty() {
        let mut lessor = parts.lessor.write();
        deleted.leased.iter().for_each(|(lease, key)| lessor.detach(*lease, key));
    }
    Ok(deleted)
}

/// Builds the response to a delete.
pub fn deleted_response(parts: &StateParts, revision: i64, deleted: DeletedKeys) -> Response {
    let count = i64::try_from(deleted.count).expect("keys fit in memory");
    match deleted.kvs {
        MaybeDeferred::Ready(prev_kvs) => {
            Response::DeleteRange { revision, deleted: count, prev_kvs }
        }
        MaybeDeferred::Deferred(range) => deferred(parts, range, move |found| {
            Response::DeleteRange { revision, deleted: count, prev_kvs: found.kvs }
        }),
    }
}

/// Skips to a revision.
pub fn raise_revision(parts: &StateParts, revision: i64) -> ApplyResult {
    if revision > crate::mvcc::RAISED_REVISION_MAX {
        return Err(Rejection::NoRevisionLeft);
    }
    parts.store.raise(revision);
    Ok(empty(parts))
}

/// Hides the history of a key range. Repeating it is no error.
pub fn compact_range(parts: &StateParts, range: &CompactRange) -> ApplyResult {
    if range.revision > parts.store.revision() {
        return Err(Rejection::FutureRevision);
    }
    if range.revision > parts.store.compact_revision() {
        // The command's keys would keep its whole batch of log entries in memory.
        let (key, range_end) = (range.key.to_vec().into(), range.range_end.to_vec().into());
        parts.store.compact_range(CompactRange { key, range_end, revision: range.revision });
        parts.delta(delta::Delta::CompactedRange(range.clone()));
    }
    Ok(empty(parts))
}

/// Logical compaction.
pub fn compact(parts: &StateParts, revision: i64) -> ApplyResult {
    parts.store.compact(revision)?;
    parts.delta(delta::Delta::CompactRevision(revision));
    Ok(empty(parts))
}
