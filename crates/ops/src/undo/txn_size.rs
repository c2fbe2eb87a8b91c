//! Splits changes into transactions that fit the server's operation and request size limits.

use rusd_client::pb::Event;

/// Safely below the default `--max-request-bytes` of 1.5 MiB.
const MAX_TXN_BYTES: usize = 1 << 20;
/// Approximate overhead of a change beyond its value and its key, which appears twice.
const OP_OVERHEAD_BYTES: usize = 64;

/// The size of the transaction being built.
#[derive(Clone, Copy, Debug, Default)]
pub struct TxnSize {
    ops: usize,
    bytes: usize,
}

impl TxnSize {
    /// Adds a change. Returns whether it starts a new transaction.
    pub fn starts_new_txn(&mut self, change: &Event, max_ops: usize) -> bool {
        let bytes = change.kv.as_ref().map_or(0, |kv| 2 * kv.key.len() + kv.value.len())
            + OP_OVERHEAD_BYTES;
        let is_full = self.ops == 0 || self.ops >= max_ops || self.bytes + bytes > MAX_TXN_BYTES;
        *self = if is_full {
            Self { ops: 1, bytes }
        } else {
            Self { ops: self.ops + 1, bytes: self.bytes + bytes }
        };
        is_full
    }
}

#[test]
fn transactions_are_split_by_ops_and_bytes() {
    let count = |sizes: &[usize]| {
        let mut size_so_far = TxnSize::default();
        let change = |size: &usize| Event {
            kv: Some(rusd_client::pb::KeyValue {
                value: vec![0; *size],
                ..rusd_client::pb::KeyValue::default()
            }),
            ..Event::default()
        };
        sizes.iter().filter(|size| size_so_far.starts_new_txn(&change(size), 128)).count()
    };
    assert_eq!((count(&[]), count(&[1]), count(&[1; 128]), count(&[1; 129])), (0, 1, 1, 2));
    // An oversized change gets a transaction of its own.
    assert_eq!((count(&[600 << 10, 600 << 10]), count(&[1, 2 << 20, 1])), (2, 3));
}
