//! Read-only txns: served from the member's own state, without a log entry.
//!
//! All compares and ranges use one revision, taken at the start. If that revision is compacted
//! meanwhile, the txn is retried.

use super::holds;
use crate::auth::Permissions;
use crate::command::compare::Target;
use crate::command::{Compare, Operation, Range, Response, Txn, operation};
use crate::error::Rejection;
use crate::measure::OperationCounts;
use crate::mvcc::{ReadError, Store};

/// The ranges among the operations of a branch.
pub fn ranges(operations: &[Operation]) -> impl Iterator<Item = &Range> {
    operations.iter().filter_map(|operation| match &operation.operation {
        Some(operation::Operation::Range(range)) => Some(range),
        _ => None,
    })
}

/// Whether the permissions cover all keys that the txn reads, in both branches. Otherwise the
/// chosen branch could leak data.
pub fn may_read_txn(txn: &Txn, may: &Permissions) -> bool {
    let compared = txn.compare.iter().all(|compare| may.may_read(&compare.key, &compare.range_end));
    compared
        && ranges(&txn.success)
            .chain(ranges(&txn.failure))
            .all(|range| may.may_read(&range.key, &range.range_end))
}

/// Executes a txn whose operations are all ranges.
///
/// # Errors
/// One of its ranges is rejected, or the disk fails.
pub fn read_txn(
    store: &Store,
    txn: &Txn,
    tally: &mut OperationCounts,
) -> Result<Response, ReadError> {
    loop {
        let revision = store.revision();
        match read_at(store, txn, revision, tally) {
            Err(ReadError::Rejected(Rejection::Compacted))
                if store.compact_revision_of(b"\0", b"\0") > revision =>
            {
                continue;
            }
            result => return result,
        }
    }
}

fn read_at(
    store: &Store,
    txn: &Txn,
    revision: i64,
    tally: &mut OperationCounts,
) -> Result<Response, ReadError> {
    let mut succeeded = true;
    for compare in &txn.compare {
        tally.ranges += 1;
        if !compares(store, compare, revision)? {
            succeeded = false;
            break;
        }
    }
    let branch = if succeeded { &txn.success } else { &txn.failure };
    let mut responses = Vec::with_capacity(branch.len());
    for range in ranges(branch) {
        let range =
            Range { revision: read_revision(store, range.revision, revision)?, ..range.clone() };
        tally.ranges += 1;
        let mut result = store.range(&range)?;
        result.revision = revision;
        responses.push(Response::Range(result));
    }
    Ok(Response::Txn { revision, succeeded, responses })
}

/// Returns the revision that a range in a txn reads at: `requested`, or the txn's. Unlike outside a
/// txn, a negative one is validated.
fn read_revision(store: &Store, requested: i64, revision: i64) -> Result<i64, Rejection> {
    match requested {
        0 => Ok(revision),
        _ if requested > revision => Err(Rejection::FutureRevision),
        _ if requested < store.compact_revision() => Err(Rejection::Compacted),
        _ if requested < 0 => Ok(revision),
        _ => Ok(requested),
    }
}

fn compares(store: &Store, compare: &Compare, revision: i64) -> Result<bool, ReadError> {
    let values = matches!(compare.target, Some(Target::Value(_)));
    store.all_at(&compare.key, &compare.range_end, revision, values, &mut |kv| holds(compare, kv))
}
