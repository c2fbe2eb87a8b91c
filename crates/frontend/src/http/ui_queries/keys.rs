//! The contents of a folder, and the versions of a key. Both come from the index, a page at a time.

use super::{Base64, StoreQuery};
use bytes::Bytes;
use rusd_server::Error;
use rusd_storage::mvcc::{KeyPartition, Store};
use serde::Deserialize;
use serde_json::{Value, json};

/// Entries of a folder per page.
const MAX_ENTRIES: usize = 100;
/// A page also ends after this many bytes of names, since a key may be as long as a request.
const MAX_NAME_BYTES: usize = 1 << 20;
/// It also ends after this many deleted entries, which take about a microsecond each.
const MAX_SKIPPED: usize = 200_000;
/// Versions per page.
const MAX_VERSIONS: usize = 500;

/// Lists the keys with `prefix`, and sums up those that have a further slash as folders. A folder
/// costs the same however many keys it has.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Folder {
    prefix: Base64,
    /// The `next` of the previous page.
    from: Base64,
}

impl StoreQuery for Folder {
    fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        vec![self.prefix.prefix_range()]
    }

    fn run(&self, store: &Store) -> Result<Value, Error> {
        let prefix = &self.prefix.0;
        // A leading slash is no folder by itself.
        let start = prefix.len().max(1);
        let name_len = |key: &[u8]| {
            let slash = key.get(start..).and_then(|rest| memchr::memchr(b'/', rest));
            slash.map_or(key.len(), |at| start + at + 1)
        };
        let mut parts: Vec<KeyPartition> = Vec::new();
        let mut name_bytes = 0;
        let mut skipped = 0;
        let mut next = None;
        store.visit_parts(prefix, &self.from.0, &name_len, &mut |part| {
            if part.sum.keys == 0 && skipped < MAX_SKIPPED {
                skipped += 1;
            } else if part.sum.keys > 0 && parts.len() < MAX_ENTRIES && name_bytes < MAX_NAME_BYTES
            {
                name_bytes += part.name.len();
                parts.push(part);
            } else {
                // A folder begins after the key that has its name.
                let is_repeated = parts.last().is_some_and(|last| last.name == part.name);
                next = Some(if is_repeated { [&part.name[..], &[0]].concat() } else { part.name });
            }
            next.is_none()
        });
        let entries = parts.iter().map(|part| {
            json!({
                "name": Base64::copy(&part.name),
                "is_key": part.is_key,
                "keys": part.sum.keys,
                "bytes": part.sum.bytes,
            })
        });
        let total = store.prefix_total(prefix).sum;
        Ok(json!({
            "entries": entries.collect::<Value>(),
            "next": next.as_deref().map(Base64::copy),
            "keys": total.keys,
            "bytes": total.bytes,
        }))
    }
}

/// Lists the changes of `key` that are not compacted, newest first, deletions included.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Versions {
    key: Base64,
    /// Only changes below this revision.
    before: Option<i64>,
}

impl StoreQuery for Versions {
    fn ranges(&self) -> Vec<(Bytes, Bytes)> {
        vec![self.key.key_range()]
    }

    fn run(&self, store: &Store) -> Result<Value, Error> {
        let newest = self.before.unwrap_or(i64::MAX).saturating_sub(1);
        let versions = store.versions(&self.key.0, newest, MAX_VERSIONS + 1);
        let page = versions.iter().take(MAX_VERSIONS);
        let page = page.map(|(revision, bytes)| json!({"revision": revision, "bytes": bytes}));
        Ok(json!({
            "versions": page.collect::<Value>(),
            "more": versions.len() > MAX_VERSIONS,
            "compacted": store.compact_revision(),
        }))
    }
}
