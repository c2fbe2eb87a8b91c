//! Transactions, with etcd's semantics: the compares of nested txns are evaluated up front against
//! the prior state, and the chosen path is fully validated before anything is written.

use super::kv::{deferred, delete_in, deleted_response, put_in, put_response};
use super::size::{self, SizeEffect};
use super::{StateParts, holds, unknown};
use crate::command::compare::Target;
use crate::command::{ApplyResult, Compare, Operation, Put, Range, Response, Txn, operation};
use crate::error::{Rejection, StorageError};
use crate::measure::OperationCounts;
use crate::mvcc::{MaybeDeferred, ReadError, Spans, WriteTxn};
use crate::types::LogPosition;

/// The branch that runs, and recursively those of its nested txns, in order.
struct BranchPath {
    succeeded: bool,
    nested: Vec<BranchPath>,
}

fn branch<'t>(txn: &'t Txn, path: &BranchPath) -> &'t [Operation] {
    if path.succeeded { &txn.success } else { &txn.failure }
}

/// Whether any branch may put.
pub fn has_put(txn: &Txn) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.operation {
        Some(operation::Operation::Put(_)) => true,
        Some(operation::Operation::Txn(nested)) => has_put(&nested.0),
        _ => false,
    })
}

/// Applies a txn.
pub fn txn(
    parts: &StateParts,
    position: LogPosition,
    txn: &Txn,
) -> Result<ApplyResult, StorageError> {
    let mut write = parts.store.write();
    let mut compared = OperationCounts::default();
    let path = choose(&write, position, txn, &mut compared);
    parts.log.measures().keys.add(compared);
    let path = path?;
    if let Err(rejection) = check(parts, &write, txn, &path, &mut Spans::default())? {
        return Ok(Err(rejection));
    }
    if size::is_limited(parts) {
        let mut effect = SizeEffect::default();
        add_size_effect(parts, txn, &path, &mut effect);
        if let Err(full) = effect.check(parts) {
            return Ok(Err(full));
        }
    }
    let responses = match run(parts, &mut write, txn, &path) {
        Ok(responses) => responses,
        Err(ReadError::Storage(error)) => return Err(error),
        // The path was validated above, and a half-applied txn must not be published.
        Err(ReadError::Rejected(rejection)) => {
            return Err(StorageError::Assertion(format!("a checked txn was refused: {rejection}")));
        }
    };
    Ok(Ok(Response::Txn { revision: write.publish(), succeeded: path.succeeded, responses }))
}

fn choose(
    write: &WriteTxn<'_>,
    position: LogPosition,
    txn: &Txn,
    compared: &mut OperationCounts,
) -> Result<BranchPath, StorageError> {
    let mut succeeded = true;
    for compare in &txn.compare {
        if !succeeded {
            break;
        }
        compared.ranges += 1;
        succeeded = compares(write, compare)?;
    }
    let mut path = BranchPath { succeeded, nested: Vec::new() };
    for op in branch(txn, &path) {
        match &op.operation {
            Some(operation::Operation::Txn(nested)) => {
                path.nested.push(choose(write, position, &nested.0, compared)?)
            }
            Some(_) => {}
            None => return Err(unknown(position, "an operation of a txn")),
        }
    }
    Ok(path)
}

fn compares(write: &WriteTxn<'_>, compare: &Compare) -> Result<bool, StorageError> {
    let values = matches!(compare.target, Some(Target::Value(_)));
    write.all(&compare.key, &compare.range_end, values, &mut |kv| holds(compare, kv))
}

/// Validates the chosen path. `deleted` holds the keys that earlier operations delete.
fn check<'t>(
    parts: &StateParts,
    write: &WriteTxn<'_>,
    txn: &'t Txn,
    path: &BranchPath,
    deleted: &mut Spans<'t>,
) -> Result<Result<(), Rejection>, StorageError> {
    let mut nested = path.nested.iter();
    for op in branch(txn, path) {
        let checked = match &op.operation {
            Some(operation::Operation::Range(range)) => check_range(parts, range),
            Some(operation::Operation::Put(put)) => check_put(parts, write, put, deleted)?,
            Some(operation::Operation::DeleteRange(delete)) => {
                deleted.insert(&delete.key, &delete.range_end);
                Ok(())
            }
            Some(operation::Operation::Txn(inner)) => check(
                parts,
                write,
                &inner.0,
                nested.next().expect("one path per nested txn"),
                deleted,
            )?,
            Some(operation::Operation::Overdraft(_)) | None => Ok(()),
        };
        if checked.is_err() {
            return Ok(checked);
        }
    }
    Ok(Ok(()))
}

fn check_range(parts: &StateParts, range: &Range) -> Result<(), Rejection> {
    if range.revision > parts.store.revision() {
        return Err(Rejection::FutureRevision);
    }
    if range.revision != 0
        && range.revision < parts.store.compact_revision_of(&range.key, &range.range_end)
    {
        return Err(Rejection::Compacted);
    }
    Ok(())
}

/// Checks the lease first, as for a standalone put. A key whose value or lease is kept must exist,
/// and not be deleted by an earlier operation.
fn check_put(
    parts: &StateParts,
    write: &WriteTxn<'_>,
    put: &Put,
    deleted: &Spans<'_>,
) -> Result<Result<(), Rejection>, StorageError> {
    if put.lease != 0 && !parts.lessor.read().contains(put.lease) {
        return Ok(Err(Rejection::LeaseNotFound));
    }
    let keeps = put.ignore_value || put.ignore_lease;
    if keeps && (deleted.contains(&put.key) || !write.contains(&put.key)) {
        return Ok(Err(Rejection::KeyNotFound));
    }
    Ok(Ok(()))
}

/// Accumulates the chosen path's effect on prefix sizes.
fn add_size_effect<'t>(
    parts: &StateParts,
    txn: &'t Txn,
    path: &BranchPath,
    effect: &mut SizeEffect<'t>,
) {
    let mut nested = path.nested.iter();
    for op in branch(txn, path) {
        match &op.operation {
            Some(operation::Operation::Put(put)) => effect.put(&parts.store, put),
            Some(operation::Operation::DeleteRange(delete)) => effect.delete(delete),
            Some(operation::Operation::Txn(inner)) => {
                add_size_effect(
                    parts,
                    &inner.0,
                    nested.next().expect("one path per nested txn"),
                    effect,
                );
            }
            Some(operation::Operation::Overdraft(_)) => effect.overdraw(),
            Some(operation::Operation::Range(_)) | None => {}
        }
    }
}

fn run(
    parts: &StateParts,
    write: &mut WriteTxn<'_>,
    txn: &Txn,
    path: &BranchPath,
) -> Result<Vec<Response>, ReadError> {
    let mut nested = path.nested.iter();
    let mut responses = Vec::with_capacity(branch(txn, path).len());
    for op in branch(txn, path) {
        let response = match &op.operation {
            Some(operation::Operation::Range(range)) => match write.range(range)? {
                MaybeDeferred::Ready(found) => Response::Range(found),
                MaybeDeferred::Deferred(question) => deferred(parts, question, Response::Range),
            },
            Some(operation::Operation::Put(put)) => {
                let previous = put_in(parts, write, put)??;
                put_response(parts, write.revision(), previous)
            }
            Some(operation::Operation::DeleteRange(delete)) => {
                let deleted = delete_in(parts, write, delete)?;
                let revision =
                    if write.changed() { write.revision() } else { write.revision() - 1 };
                deleted_response(parts, revision, deleted)
            }
            Some(operation::Operation::Txn(inner)) => {
                let path = nested.next().expect("one path per nested txn");
                let responses = run(parts, write, &inner.0, path)?;
                Response::Txn { revision: 0, succeeded: path.succeeded, responses }
            }
            Some(operation::Operation::Overdraft(_)) => continue,
            None => return Err(ReadError::Rejected(Rejection::KeyNotFound)),
        };
        responses.push(response);
    }
    Ok(responses)
}
