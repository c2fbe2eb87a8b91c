//! Packed in-memory encoding of a key's newest change (an item): key and value in one shared
//! allocation. Items take most of a store's memory.
//!
//! | bytes | what |
//! |---|---|
//! | 0..4 | length of the key |
//! | 4..12 | main revision |
//! | 12 | flags: tombstone, value is cached, value was read, value has a checksum |
//! | 13.. | key; varints: sub revision, main - create revision, version, lease; then the value |
//!
//! A value that is only on disk is replaced by its length. A cached one that is large enough to be
//! the base of a delta is preceded by its CRC-32, so that a bit that flips in memory does not reach
//! the log.
//!
//! Most of these numbers are small, so a key that was put once has 17 to 20 bytes of overhead.

use crate::types::{KeyValue, Record, Revision};
use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use std::cell::RefCell;
use std::sync::Arc;

const KEY_OFFSET: usize = 13;
const TOMBSTONE: u8 = 1;
const VALUE: u8 = 2;
const WAS_READ: u8 = 4;
const CHECKSUM: u8 = 8;
/// Half of the smallest value that is encoded as a delta.
const CHECKSUM_FROM_BYTES: usize = 512;
/// Capacity of the buffer that each thread keeps for encoding items.
const SCRATCH_BYTES: usize = 4096;

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// An item: immutable, and shared with readers.
#[derive(Clone, Debug)]
pub struct PackedKv(Arc<[u8]>);

/// Everything in an item except key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvMeta {
    /// The revision of the change.
    pub revision: Revision,
    /// As in [`KeyValue`].
    pub create_revision: i64,
    /// As in [`KeyValue`].
    pub version: i64,
    /// As in [`KeyValue`].
    pub lease: i64,
}

/// What an item holds of a value.
enum ValueSlot<'a> {
    Cached(&'a [u8]),
    /// The length of a value that is only on disk.
    OnDisk(u64),
    /// A tombstone has no value.
    None,
}

impl<'a> ValueSlot<'a> {
    fn of(value: &'a [u8], resident: bool) -> Self {
        if resident { Self::Cached(value) } else { Self::OnDisk(value.len() as u64) }
    }
}

impl PackedKv {
    /// Encodes a record. The value is included only if it is to be `resident` (cached). A tombstone
    /// has none.
    pub fn new(record: &Record, resident: bool) -> Self {
        Self::of(record, ValueSlot::of(&record.kv.value, resident))
    }

    /// Encodes a record whose value was not read.
    pub fn unread(record: &Record, value_len: u64) -> Self {
        let value =
            if value_len == 0 { ValueSlot::Cached(&[]) } else { ValueSlot::OnDisk(value_len) };
        Self::of(record, value)
    }

    fn of(record: &Record, value: ValueSlot<'_>) -> Self {
        let kv = &record.kv;
        let value = if record.tombstone { ValueSlot::None } else { value };
        let meta = KvMeta {
            revision: record.revision,
            create_revision: kv.create_revision,
            version: kv.version,
            lease: kv.lease,
        };
        Self::encode(&kv.key, record.tombstone, &meta, value)
    }

    /// The item of a put, with its value.
    pub fn put(key: &[u8], meta: &KvMeta, value: &[u8]) -> Self {
        Self::encode(key, false, meta, ValueSlot::Cached(value))
    }

    fn encode(key: &[u8], tombstone: bool, meta: &KvMeta, value: ValueSlot<'_>) -> Self {
        let numbers = [
            meta.revision.sub,
            meta.revision.main.wrapping_sub(meta.create_revision),
            meta.version,
            meta.lease,
        ];
        let numbers = numbers.map(i64::cast_unsigned);
        SCRATCH.with_borrow_mut(|bytes| {
            bytes.extend_from_slice(
                &u32::try_from(key.len()).expect("a key is far below 4 GiB").to_le_bytes(),
            );
            bytes.extend_from_slice(&meta.revision.main.to_le_bytes());
            bytes.push(
                if tombstone { TOMBSTONE } else { 0 }
                    | if matches!(value, ValueSlot::Cached(_)) { VALUE } else { 0 },
            );
            bytes.extend_from_slice(key);
            numbers.into_iter().for_each(|number| encode_varint(number, bytes));
            if let ValueSlot::OnDisk(length) = value {
                encode_varint(length, bytes);
            }
            if let ValueSlot::Cached(value) = value
                && value.len() >= CHECKSUM_FROM_BYTES
            {
                bytes[12] |= CHECKSUM;
                bytes.extend_from_slice(&crc32fast::hash(value).to_le_bytes());
            }
            let item = match value {
                ValueSlot::Cached(value) => Self::concat(bytes, value),
                ValueSlot::OnDisk(_) | ValueSlot::None => Self(Arc::from(&bytes[..])),
            };
            bytes.clear();
            bytes.shrink_to(SCRATCH_BYTES);
            item
        })
    }

    /// Copies the value once, straight into the item.
    fn concat(head: &[u8], value: &[u8]) -> Self {
        let mut item = Arc::new_uninit_slice(head.len() + value.len());
        let (front, back) = Arc::get_mut(&mut item).expect("it is new").split_at_mut(head.len());
        front.write_copy_of_slice(head);
        back.write_copy_of_slice(value);
        // SAFETY: `front` and `back` cover the allocation, and both were just written.
        #[allow(unsafe_code)]
        Self(unsafe { item.assume_init() })
    }

    fn key_end(&self) -> usize {
        KEY_OFFSET + u32::from_le_bytes(self.0[..4].try_into().expect("four bytes")) as usize
    }

    /// The key.
    pub fn key(&self) -> &[u8] {
        &self.0[KEY_OFFSET..self.key_end()]
    }

    /// The main revision of the change.
    pub fn main(&self) -> i64 {
        i64::from_le_bytes(self.0[4..12].try_into().expect("eight bytes"))
    }

    /// Whether the change deleted the key.
    pub fn tombstone(&self) -> bool {
        self.0[12] & TOMBSTONE != 0
    }

    /// Marks a new item as read, which keeps its value cached longer.
    pub fn mark_read(mut self) -> Self {
        if let Some(bytes) = Arc::get_mut(&mut self.0) {
            bytes[12] |= WAS_READ;
        }
        self
    }

    /// Whether the value was read while it was cached.
    pub fn was_read(&self) -> bool {
        self.0[12] & WAS_READ != 0
    }

    /// The decoded numbers, and the offset at which the value or its length begins.
    fn numbers(&self) -> (KvMeta, usize) {
        let mut rest = &self.0[self.key_end()..];
        let mut number = || decode_varint(&mut rest).expect("written by encode").cast_signed();
        let (sub, age, version, lease) = (number(), number(), number(), number());
        let main = self.main();
        let meta = KvMeta {
            revision: Revision::new(main, sub),
            create_revision: main.wrapping_sub(age),
            version,
            lease,
        };
        let checksum_bytes = if self.0[12] & CHECKSUM == 0 { 0 } else { 4 };
        (meta, self.0.len() - rest.remaining() + checksum_bytes)
    }

    /// Whether the value is cached with a checksum, and that holds.
    pub fn has_verified_value(&self) -> bool {
        let (head, value) = self.0.split_at(self.numbers().1);
        self.0[12] & CHECKSUM != 0 && head.ends_with(&crc32fast::hash(value).to_le_bytes())
    }

    /// Everything except key and value.
    pub fn meta(&self) -> KvMeta {
        self.numbers().0
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        self.meta().revision
    }

    /// The attached lease; 0 = none.
    pub fn lease(&self) -> i64 {
        self.meta().lease
    }

    /// Length of the value if it is in memory; `None` if it is only on disk, or if there is none.
    pub fn resident(&self) -> Option<usize> {
        (self.0[12] & VALUE != 0).then(|| self.0.len() - self.numbers().1)
    }

    /// Length of the value, wherever it is; 0 for a tombstone.
    pub fn value_len(&self) -> usize {
        let at = self.numbers().1;
        match self.0[12] & (VALUE | TOMBSTONE) {
            VALUE => self.0.len() - at,
            0 => usize::try_from(decode_varint(&mut &self.0[at..]).expect("written by encode"))
                .expect("it was in memory"),
            _ => 0,
        }
    }

    /// A copy of the item without the value.
    pub fn without_value(&self) -> Self {
        let value = if self.tombstone() {
            ValueSlot::None
        } else {
            ValueSlot::OnDisk(self.value_len() as u64)
        };
        Self::encode(self.key(), self.tombstone(), &self.meta(), value)
    }

    /// The key with its metadata and value, sharing the item's memory. The value is empty if it
    /// is not in memory.
    pub fn kv(&self) -> KeyValue {
        let (meta, value) = self.numbers();
        let value = if self.0[12] & VALUE != 0 { value } else { self.0.len() };
        let whole = Bytes::from_owner(self.clone());
        KeyValue {
            key: whole.slice(KEY_OFFSET..self.key_end()),
            value: whole.slice(value..),
            create_revision: meta.create_revision,
            mod_revision: meta.revision.main,
            version: meta.version,
            lease: meta.lease,
        }
    }

    /// Like `kv`, but without the value and with a copied key, so that a response waiting for a
    /// slow client keeps no values alive.
    pub fn kv_without_value(&self) -> KeyValue {
        let meta = self.meta();
        KeyValue {
            key: Bytes::copy_from_slice(self.key()),
            value: Bytes::new(),
            create_revision: meta.create_revision,
            mod_revision: meta.revision.main,
            version: meta.version,
            lease: meta.lease,
        }
    }
}

/// Loads the start of these items into the CPU's cache. Items are scattered in memory, and a tight
/// loop lets the CPU overlap their cache misses.
pub fn prefetch<'a>(items: impl Iterator<Item = &'a PackedKv>) {
    std::hint::black_box(items.fold(0, |all, item| all ^ item.0[0]));
}

impl AsRef<[u8]> for PackedKv {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(tombstone: bool, lease: i64, value: &'static str) -> Record {
        let kv = KeyValue {
            key: "key".into(),
            value: value.into(),
            create_revision: 3,
            mod_revision: 9,
            version: 4,
            lease,
        };
        let kv = if tombstone {
            KeyValue { create_revision: 0, version: 0, lease: 0, value: Bytes::new(), ..kv }
        } else {
            kv
        };
        Record { revision: Revision::new(9, 300), tombstone, kv }
    }

    #[test]
    fn items_round_trip() {
        for (tombstone, lease, value) in
            [(false, 0, "value"), (false, -7, ""), (false, i64::MAX, "v"), (true, 0, "")]
        {
            let record = record(tombstone, lease, value);
            let item = PackedKv::new(&record, true);
            assert_eq!((item.key(), item.main(), item.tombstone()), (&b"key"[..], 9, tombstone));
            assert_eq!((item.revision(), item.kv()), (record.revision, record.kv.clone()));
            assert_eq!(item.resident(), (!tombstone).then_some(value.len()));
            let bare = item.without_value();
            assert_eq!((bare.meta(), bare.resident(), bare.key()), (item.meta(), None, item.key()));
            assert_eq!((item.value_len(), bare.value_len()), (value.len(), value.len()));
            assert_eq!(item.kv_without_value(), bare.kv());
            assert_eq!(PackedKv::new(&record, false).kv(), bare.kv());
        }
    }

    #[test]
    fn overhead_is_small() {
        let item = PackedKv::new(&record(false, 0, "value"), true);
        assert_eq!(item.as_ref().len(), "key".len() + "value".len() + 18);
    }
}
