//! Delta encoding of a compare-and-swap, for the Raft log.
//!
//! A put in the success branch of a txn that compares `mod_revision(key) == R` runs only if the key
//! is at R before the entry. So every member then has that value, the *base*, whatever it has
//! cached or compacted, and the new value is compressed with the base as LZ4's dictionary.
//!
//! A [`DeltaTxn`] is expanded before any of it is applied. Everything else sees a plain [`Txn`],
//! and what the txn itself does to the key is irrelevant.

use super::operation::Operation;
use super::{Compare, DeltaTxn, Put, Txn, ValueDelta, compare, dictionary};
use bytes::Bytes;

/// A smaller value would save less than its encoding costs.
const MIN_VALUE_BYTES: usize = 1 << 10;
/// LZ4 looks back only 64 KiB, so a value is cut into blocks. Part of the log format.
const BLOCK_BYTES: usize = 32 << 10;
/// A block's dictionary is the same part of the base, and this much on either side. Part of the log
/// format.
const MARGIN_BYTES: usize = 16 << 10;

impl Compare {
    /// The mod revision that it requires of exactly this key, which must then exist.
    fn required_revision(&self, key: &[u8]) -> Option<i64> {
        let Some(compare::Target::ModRevision(revision @ 1..)) = self.target else { return None };
        let is_equality = self.result == compare::Result::Equal as i32;
        (is_equality && self.range_end.is_empty() && self.key == key).then_some(revision)
    }
}

impl Txn {
    /// The total size of the values that [`DeltaTxn::of`] would try to encode.
    pub fn swapped_bytes(&self) -> usize {
        self.swaps().map(|swap| swap.put.value.len()).sum()
    }

    /// The keys and mod revisions of the bases that [`DeltaTxn::of`] would ask for.
    pub fn bases(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.swaps().map(|swap| (&swap.put.key[..], swap.revision))
    }

    fn swaps(&self) -> impl Iterator<Item = Swap<'_>> {
        (0..).zip(&self.success).filter_map(|(operation, op)| match &op.operation {
            Some(Operation::Put(put)) if put.value.len() >= MIN_VALUE_BYTES => {
                (0..).zip(&self.compare).find_map(|(compare, guard)| {
                    Some(Swap {
                        operation,
                        compare,
                        put,
                        revision: guard.required_revision(&put.key)?,
                    })
                })
            }
            _ => None,
        })
    }

    fn set_value(&mut self, operation: u32, value: Bytes) {
        if let Some(op) = self.success.get_mut(operation as usize)
            && let Some(Operation::Put(put)) = &mut op.operation
        {
            put.value = value;
        }
    }
}

/// A put whose key a compare fixes at `revision`, with the indexes of both.
struct Swap<'t> {
    operation: u32,
    compare: u32,
    put: &'t Put,
    revision: i64,
}

impl DeltaTxn {
    /// Encodes the values whose `base` is known, by key and mod revision, and that shrink to half.
    /// `None` if there is no such value.
    pub fn of(txn: &Txn, base: impl Fn(&[u8], i64) -> Option<Bytes>) -> Option<Self> {
        let deltas: Vec<ValueDelta> = txn
            .swaps()
            .filter_map(|swap| ValueDelta::of(&swap, &base(&swap.put.key, swap.revision)?))
            .collect();
        if deltas.is_empty() {
            return None;
        }
        let mut txn = txn.clone();
        for delta in &deltas {
            txn.set_value(delta.operation, Bytes::new());
        }
        Some(Self { txn: Some(txn), deltas })
    }

    /// The key and mod revision of a delta's base; `None` if it names no guarded put.
    pub fn base_of(&self, delta: &ValueDelta) -> Option<(&[u8], i64)> {
        let txn = self.txn.as_ref()?;
        let Some(Operation::Put(put)) = &txn.success.get(delta.operation as usize)?.operation
        else {
            return None;
        };
        Some((&put.key[..], txn.compare.get(delta.compare as usize)?.required_revision(&put.key)?))
    }

    /// The keys and mod revisions of all bases.
    pub fn bases(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.deltas.iter().filter_map(|delta| self.base_of(delta))
    }

    /// The total size of the values.
    pub fn plain_bytes(&self) -> u64 {
        self.deltas.iter().map(|delta| u64::from(delta.length)).sum()
    }

    /// The plain txn, given one value for each delta.
    pub fn into_txn(self, values: Vec<Bytes>) -> Txn {
        assert_eq!(values.len(), self.deltas.len());
        let mut txn = self.txn.unwrap_or_default();
        for (delta, value) in self.deltas.iter().zip(values) {
            txn.set_value(delta.operation, value);
        }
        txn
    }
}

impl ValueDelta {
    fn of(swap: &Swap<'_>, base: &[u8]) -> Option<Self> {
        let value = &swap.put.value;
        let mut buffer = vec![0; value.len() / 2];
        let mut left = buffer.len();
        let mut blocks = Vec::new();
        for (number, plain) in value.chunks(BLOCK_BYTES).enumerate() {
            let used = dictionary::compress(plain, window(base, number), &mut buffer[..left])?;
            blocks.push(Bytes::copy_from_slice(&buffer[..used]));
            left -= used;
        }
        Some(Self {
            operation: swap.operation,
            compare: swap.compare,
            length: u32::try_from(value.len()).ok()?,
            crc32: crc32fast::hash(value),
            blocks,
        })
    }

    /// The value; `None` if the result lacks the proposer's length and checksum.
    pub fn expand(&self, base: &[u8]) -> Option<Bytes> {
        let length = self.length as usize;
        if self.blocks.len() != length.div_ceil(BLOCK_BYTES) {
            return None;
        }
        let mut value = vec![0; length];
        for (number, plain) in value.chunks_mut(BLOCK_BYTES).enumerate() {
            dictionary::decompress(&self.blocks[number], window(base, number), plain)?;
        }
        self.describes(&value).then(|| value.into())
    }

    /// Whether a value has the proposer's length and checksum.
    pub fn describes(&self, value: &[u8]) -> bool {
        value.len() == self.length as usize && crc32fast::hash(value) == self.crc32
    }
}

/// The dictionary of the block with this number.
fn window(base: &[u8], number: usize) -> &[u8] {
    let end = base.len().min((number + 1) * BLOCK_BYTES + MARGIN_BYTES);
    &base[end.saturating_sub(BLOCK_BYTES + 2 * MARGIN_BYTES)..end]
}
