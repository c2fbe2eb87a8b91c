//! Reads the values that a command depends on before any of it is applied, so that a failed read
//! leaves no half-applied entry. Only value compares and `ignore_value` need any.

use super::holds;
use crate::command::compare::Target;
use crate::command::operation::Operation;
use crate::command::proposal::Command;
use crate::command::{Compare, Put, Txn};
use crate::error::StorageError;
use crate::mvcc::{ReadError, Store};

/// Fails if a value that the command would read is unreadable.
pub(crate) fn preflight(state: &super::State, command: &Command) -> Result<(), StorageError> {
    let result = match command {
        Command::Put(put) if put.ignore_value => read_kept(&state.store(), put),
        Command::Txn(txn) if reads_values(txn) => read_path(&state.store(), txn),
        _ => Ok(()),
    };
    match result {
        Err(ReadError::Storage(error)) => Err(error),
        Ok(()) | Err(ReadError::Rejected(_)) => Ok(()),
    }
}

fn is_of_value(compare: &Compare) -> bool {
    matches!(compare.target, Some(Target::Value(_)))
}

fn reads_values(txn: &Txn) -> bool {
    txn.compare.iter().any(is_of_value)
        || txn.success.iter().chain(&txn.failure).any(|op| match &op.operation {
            Some(Operation::Put(put)) => put.ignore_value,
            Some(Operation::Txn(nested)) => reads_values(&nested.0),
            _ => false,
        })
}

fn read_kept(store: &Store, put: &Put) -> Result<(), ReadError> {
    store.all_at(&put.key, &[], store.revision(), true, &mut |_| true).map(drop)
}

fn read_path(store: &Store, txn: &Txn) -> Result<(), ReadError> {
    let mut branch = &txn.success;
    for compare in &txn.compare {
        let Compare { key, range_end, .. } = compare;
        let values = is_of_value(compare);
        if !store.all_at(key, range_end, store.revision(), values, &mut |kv| holds(compare, kv))? {
            branch = &txn.failure;
            break;
        }
    }
    branch.iter().try_for_each(|op| match &op.operation {
        Some(Operation::Put(put)) if put.ignore_value => read_kept(store, put),
        Some(Operation::Txn(nested)) => read_path(store, &nested.0),
        _ => Ok(()),
    })
}
