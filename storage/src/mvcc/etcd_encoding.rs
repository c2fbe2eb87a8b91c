//! Encodes a record as in etcd's `key` bucket. etcd's hashes and snapshot files consist of these
//! bytes.

use crate::types::Record;
use bytes::{BufMut, Bytes};
use prost::encoding::{WireType, bytes as pb_bytes, encode_key, encode_varint, int64};

/// Writes the bucket key: `main _ sub`, followed by `t` for a tombstone.
pub fn put_key(record: &Record, out: &mut Vec<u8>) {
    out.put_i64(record.revision.main);
    out.put_u8(b'_');
    out.put_i64(record.revision.sub);
    if record.tombstone {
        out.put_u8(b't');
    }
}

/// Writes the bucket value: an `mvccpb.KeyValue` without its empty fields. A tombstone has only the
/// key. A record without a key is the placeholder of a raise or of `--bump-revision`, and its
/// value is empty.
pub fn put_value(record: &Record, out: &mut Vec<u8>) {
    put_value_with(record, out, |out, value| out.extend_from_slice(value));
}

/// Like [`put_value`], but `put` handles the bytes of the key's value, and need not copy them.
pub(super) fn put_value_with(
    record: &Record,
    out: &mut Vec<u8>,
    put: impl FnOnce(&mut Vec<u8>, &[u8]),
) {
    let kv = &record.kv;
    if kv.key.is_empty() {
        return;
    }
    pb_bytes::encode(1, &kv.key, out);
    if record.tombstone {
        return;
    }
    for (tag, number) in [(2, kv.create_revision), (3, kv.mod_revision), (4, kv.version)] {
        number_field(tag, number, out);
    }
    if !kv.value.is_empty() {
        encode_key(5, WireType::LengthDelimited, out);
        encode_varint(kv.value.len() as u64, out);
        put(out, &kv.value);
    }
    number_field(6, kv.lease, out);
}

/// How many bytes [`put_value`] writes.
pub fn value_len(record: &Record) -> usize {
    let kv = &record.kv;
    if kv.key.is_empty() {
        return 0;
    }
    let bytes =
        |tag, bytes: &Bytes| if bytes.is_empty() { 0 } else { pb_bytes::encoded_len(tag, bytes) };
    let number = |tag, number: i64| if number == 0 { 0 } else { int64::encoded_len(tag, &number) };
    if record.tombstone {
        return bytes(1, &kv.key);
    }
    let numbers = number(2, kv.create_revision)
        + number(3, kv.mod_revision)
        + number(4, kv.version)
        + number(6, kv.lease);
    bytes(1, &kv.key) + bytes(5, &kv.value) + numbers
}

fn number_field(tag: u32, number: i64, out: &mut Vec<u8>) {
    if number != 0 {
        int64::encode(tag, &number, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{KeyValue, Revision};

    #[test]
    fn the_length_is_known_beforehand() {
        for (value, lease, tombstone) in
            [("", 0, false), ("v", -1, false), ("x", i64::MAX, false), ("", 0, true)]
        {
            for repeat in [1, 127, 128, 20_000] {
                let (key, value) = ("k".repeat(repeat).into(), value.repeat(repeat).into());
                let kv = KeyValue {
                    key,
                    value,
                    create_revision: 3,
                    mod_revision: 300,
                    version: 2,
                    lease,
                };
                let record = Record { revision: Revision::new(300, 1), tombstone, kv };
                let mut out = Vec::new();
                put_value(&record, &mut out);
                assert_eq!(out.len(), value_len(&record));
            }
        }
    }

    #[test]
    fn a_placeholder_record_has_no_value() {
        let kv = KeyValue { mod_revision: 1003, ..KeyValue::default() };
        let (record, mut out) =
            (Record { revision: Revision::new(1003, 0), tombstone: false, kv }, Vec::new());
        put_value(&record, &mut out);
        assert_eq!((value_len(&record), out), (0, Vec::new()));
    }
}
