//! Response size estimation. It runs before a command is proposed, because applying the command
//! materializes the response whether or not memory is available.

use bytes::Bytes;
use rusd_storage::command::{
    Operation, PROPOSAL_BYTES_MAX, Range, SortTarget, Txn, operation, proposal::Command,
};
use rusd_storage::mvcc::Store;

/// Estimates the bytes of keys and values in a command's response. Stops counting at `cap`.
pub fn of_command(store: &Store, command: &Command, cap: usize) -> usize {
    let sum = SizeEstimator { store, cap };
    match command {
        Command::Put(put) if put.prev_kv => sum.keys(&put.key, &Bytes::new(), 0),
        Command::DeleteRange(delete) if delete.prev_kv => {
            sum.keys(&delete.key, &delete.range_end, 0)
        }
        Command::Txn(txn) => sum.txn(txn, 0),
        _ => 0,
    }
}

/// Estimates the memory needed to sort or filter a range whose own limit has been cleared. All keys
/// are scanned, but only `limit` values are read unless the sort is by value.
pub fn of_search(store: &Store, range: &Range, limit: i64, cap: usize) -> usize {
    let by_value = range.sort_target == SortTarget::Value as i32;
    let values = usize::try_from(limit)
        .ok()
        .filter(|limit| *limit > 0 && !by_value)
        .map(|limit| limit.saturating_mul(PROPOSAL_BYTES_MAX));
    let Some(values) = values else { return store.estimate_bytes(range, cap) };
    let all = store.estimate_bytes(range, cap.min(values));
    if all < values {
        return all;
    }
    store.estimate_bytes(&Range { keys_only: true, ..range.clone() }, cap).saturating_add(values)
}

/// Estimates the bytes of keys and values in a txn's response. Stops counting at `cap`.
pub fn of_txn(store: &Store, txn: &Txn, cap: usize) -> usize {
    SizeEstimator { store, cap }.txn(txn, 0)
}

/// Returns the bytes of existing values that a txn rewrites (`ignore_value`). Stops counting at
/// `cap`. A 1 MiB request can name thousands of large values, and every member holds all changes of
/// a revision in memory at once.
pub fn rewritten(store: &Store, txn: &Txn, cap: usize) -> usize {
    fn branch(store: &Store, operations: &[Operation], cap: usize, bytes: usize) -> usize {
        operations.iter().fold(bytes, |bytes, operation| match &operation.operation {
            _ if bytes >= cap => bytes,
            Some(operation::Operation::Put(put)) if put.ignore_value => {
                bytes
                    + store.estimate_bytes(
                        &Range { key: put.key.clone(), ..Range::default() },
                        usize::MAX,
                    )
            }
            Some(operation::Operation::Txn(nested)) => both(store, &nested.0, cap, bytes),
            _ => bytes,
        })
    }
    fn both(store: &Store, txn: &Txn, cap: usize, bytes: usize) -> usize {
        branch(store, &txn.success, cap, bytes).max(branch(store, &txn.failure, cap, bytes))
    }
    both(store, txn, cap, 0)
}

struct SizeEstimator<'a> {
    store: &'a Store,
    cap: usize,
}

impl SizeEstimator<'_> {
    /// Adds the size of these keys to `bytes`.
    fn keys(&self, key: &Bytes, range_end: &Bytes, bytes: usize) -> usize {
        self.range(
            &Range { key: key.clone(), range_end: range_end.clone(), ..Range::default() },
            bytes,
        )
    }

    fn range(&self, range: &Range, bytes: usize) -> usize {
        if bytes >= self.cap {
            bytes
        } else {
            bytes + self.store.estimate_bytes(range, self.cap - bytes)
        }
    }

    /// Either branch may run, so count the larger.
    fn txn(&self, txn: &Txn, bytes: usize) -> usize {
        self.branch(&txn.success, bytes).max(self.branch(&txn.failure, bytes))
    }

    fn branch(&self, operations: &[Operation], bytes: usize) -> usize {
        use operation::Operation as Op;
        operations.iter().fold(bytes, |bytes, operation| match &operation.operation {
            Some(Op::Range(range)) if range.count_only => bytes,
            // Sorting or filtering scans all keys in the range, regardless of the limit.
            Some(Op::Range(range))
                if (range.is_sorted() || range.is_filtered()) && bytes < self.cap =>
            {
                bytes
                    + of_search(
                        self.store,
                        &Range { limit: 0, ..range.clone() },
                        range.limit,
                        self.cap - bytes,
                    )
            }
            Some(Op::Range(range)) => self.range(range, bytes),
            Some(Op::DeleteRange(delete)) if delete.prev_kv => {
                self.keys(&delete.key, &delete.range_end, bytes)
            }
            Some(Op::Put(put)) if put.prev_kv => self.keys(&put.key, &Bytes::new(), bytes),
            Some(Op::Txn(nested)) => self.txn(&nested.0, bytes),
            _ => bytes,
        })
    }
}
