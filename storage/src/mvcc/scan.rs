//! Batched range scan: first the index, then the values that must be read from disk.
//!
//! Adjacent keys are in distant frames unless they were written in order, so reading a few keys at
//! a time would read nearly every frame each time. Keys are therefore collected first, under many
//! short read locks, and then each frame is read once for the whole batch.

use super::Store;
use super::entry::KeyVersion;
use super::in_range;
use super::item::{KvMeta, PackedKv};
use super::read_budget::MIN_READ_BATCH_BYTES;
use super::value_cache::is_large;
use crate::error::StorageError;
use crate::types::{KeyValue, Record, Revision};
use bytes::Bytes;
use std::path::PathBuf;

/// Keys scanned per lock acquisition.
const CHUNK_KEYS: usize = 512;
/// Values admitted to the cache per lock acquisition.
const ADMISSIONS_PER_LOCK: usize = 64;
/// Values buffered before they are admitted. In a larger batch more of them share an index leaf.
const ADMISSION_BATCH_KEYS: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };
/// Reads of up to this many values reserve no memory, and use the minimum batch size. Many small
/// reads would otherwise starve the listings.
const SMALL_READ_KEYS: usize = 1 << 10;
/// Values per disk read batch when prefetching.
const PREFETCH_BATCH_KEYS: usize = 1 << 20;
/// Approximate overhead of a key buffered for a response, besides key and value.
const KEY_OVERHEAD_BYTES: usize = 128;
/// Values of this average size rarely share a frame with another key of the same batch. A small
/// batch is then faster, because its memory is reused.
const UNSHARED_VALUE_BYTES: usize = 8 << 10;

/// The position of a scan within its range, at one revision.
#[derive(Clone, Debug)]
pub(super) struct ScanCursor {
    /// The keys are read as they were after this change.
    pub(super) at: Revision,
    pub(super) next: Option<Bytes>,
    end: Bytes,
}

impl ScanCursor {
    /// Reads from `start` to `end`, as the keys were after change `at`.
    pub(super) fn new(start: &Bytes, end: &Bytes, at: Revision) -> Self {
        Self { at, next: Some(start.clone()), end: end.clone() }
    }
}

/// The limits of one batch. The key that reaches a limit is included.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchLimits {
    /// Number of keys.
    pub(super) keys: usize,
    /// Bytes, if small values must be read from disk.
    pub(super) disk_bytes: usize,
    /// Bytes otherwise.
    pub(super) cached_bytes: usize,
}

impl BatchLimits {
    /// This many keys, however long they are.
    pub(super) fn of_keys(keys: usize) -> Self {
        Self { keys, disk_bytes: usize::MAX, cached_bytes: usize::MAX }
    }
}

/// Which part of a key must still be read from disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unloaded {
    Nothing,
    /// The value at this revision, with its length.
    Value(Revision, usize),
    /// The whole record at this revision, because the key was changed since.
    Record(Revision),
}

/// A key of a range.
#[derive(Debug)]
pub(super) struct RangeKey {
    pub(super) kv: KeyValue,
    missing: Unloaded,
}

impl RangeKey {
    pub(super) fn of(key: &[u8], seen: &KeyVersion<'_>, values: bool) -> Self {
        let (kv, missing) = match seen {
            KeyVersion::Current(item) if !values => (item.kv_without_value(), Unloaded::Nothing),
            KeyVersion::Current(item) if item.resident().is_some() => {
                (item.kv(), Unloaded::Nothing)
            }
            KeyVersion::Current(item) => {
                (item.kv(), Unloaded::Value(item.revision(), item.value_len()))
            }
            KeyVersion::ChangeRef(older) => {
                let (key, revision) = (Bytes::copy_from_slice(key), older.revision());
                (
                    KeyValue { key, mod_revision: revision.main, ..KeyValue::default() },
                    Unloaded::Record(revision),
                )
            }
        };
        Self { kv, missing }
    }

    /// The length of the value, if it is loaded or its key's newest.
    pub(super) fn value_len(&self) -> usize {
        if let Unloaded::Value(_, length) = self.missing { length } else { self.kv.value.len() }
    }

    /// Whether something must still be read from disk.
    pub(super) fn is_partial(&self) -> bool {
        self.missing != Unloaded::Nothing
    }

    /// Whether the value is its key's newest, and would be cached by a prefetch.
    pub(super) fn is_prefetchable(&self) -> bool {
        matches!(self.missing, Unloaded::Value(_, length) if !is_large(length))
    }
}

impl Store {
    /// Passes the next keys to `visitor` under one short read lock, until it returns false. The
    /// scan resumes at the key that it returned false for.
    pub(super) fn visit(
        &self,
        walk: &mut ScanCursor,
        visitor: &mut dyn FnMut(&[u8], KeyVersion<'_>) -> bool,
    ) {
        let Some(next) = walk.next.take() else { return };
        let index = self.index.read();
        if walk.end.is_empty() {
            if let Some(seen) = index.tree.get(&next).and_then(|entry| entry.seen(walk.at))
                && !visitor(&next, seen)
            {
                drop(index);
                walk.next = Some(next);
            }
            return;
        }
        for (passed, entry) in index.tree.iter_from(&next).enumerate() {
            if !in_range(entry.key(), &next, &walk.end) {
                return;
            }
            if passed == CHUNK_KEYS
                || entry.seen(walk.at).is_some_and(|seen| !visitor(entry.key(), seen))
            {
                walk.next = Some(Bytes::copy_from_slice(entry.key()));
                return;
            }
        }
    }

    /// Collects the next keys of a range from the index alone. At the end of the range `walk.next`
    /// is `None`. Without `values` the values may be missing.
    pub(super) fn gather(
        &self,
        walk: &mut ScanCursor,
        limits: BatchLimits,
        values: bool,
    ) -> Vec<RangeKey> {
        let (mut found, mut bytes, mut bytes_max) = (Vec::new(), 0usize, limits.cached_bytes);
        let mut needs_disk = false;
        while walk.next.is_some() && found.len() < limits.keys && bytes < bytes_max {
            self.visit(walk, &mut |key, seen| {
                if found.len() == limits.keys || bytes >= bytes_max {
                    return false;
                }
                let value = match &seen {
                    KeyVersion::Current(item) => item.value_len(),
                    KeyVersion::ChangeRef(older) => older.value_len(),
                };
                let range_key = RangeKey::of(key, &seen, values);
                needs_disk |= range_key.is_partial();
                bytes += key.len() + if values { value } else { 0 } + KEY_OVERHEAD_BYTES;
                found.push(range_key);
                let shares_frames = bytes / found.len() < UNSHARED_VALUE_BYTES;
                bytes_max = if needs_disk && shares_frames {
                    limits.disk_bytes
                } else {
                    limits.cached_bytes
                };
                true
            });
        }
        found
    }

    /// Reads the metadata, without values, of keys that were changed since, each frame once. The
    /// caller has pinned history.
    pub(super) fn load_metadata(&self, found: &mut [RangeKey]) -> Result<(), StorageError> {
        let (mut places, mut wanted) = (Vec::new(), Vec::new());
        for (place, range_key) in found.iter().enumerate() {
            if let Unloaded::Record(revision) = range_key.missing {
                places.push(place);
                wanted.push(revision);
            }
        }
        self.log.visit(&wanted, &mut |at, record| {
            let range_key = &mut found[places[at]];
            let key = std::mem::take(&mut range_key.kv.key);
            range_key.kv = KeyValue { key, ..record.record(|_| Bytes::new()).kv };
            range_key.missing = Unloaded::Value(record.revision, record.value.len());
        })?;
        let lost = found.iter().find_map(|range_key| {
            if let Unloaded::Record(revision) = range_key.missing { Some(revision) } else { None }
        });
        lost.map_or(Ok(()), |revision| Err(missing(revision)))
    }

    /// Reads everything that isn't cached, each frame once. The caller has pinned history, or wants
    /// the newest records of the keys.
    pub(super) fn load(&self, found: &mut [RangeKey]) -> Result<(), StorageError> {
        let wanted: Vec<Revision> = found
            .iter()
            .filter_map(|range_key| match range_key.missing {
                Unloaded::Nothing => None,
                Unloaded::Value(revision, _) | Unloaded::Record(revision) => Some(revision),
            })
            .collect();
        if wanted.is_empty() {
            return Ok(());
        }
        let records = self.log.read(&wanted)?.into_iter().zip(wanted);
        for (range_key, (record, revision)) in
            found.iter_mut().filter(|range_key| range_key.is_partial()).zip(records)
        {
            let Record { kv, .. } = record.ok_or_else(|| missing(revision))?;
            *range_key = RangeKey { kv, missing: Unloaded::Nothing };
        }
        Ok(())
    }

    /// Reads everything that isn't cached, and caches the keys' newest values if they fit.
    pub(super) fn fetch(
        &self,
        found: &mut [RangeKey],
        is_point_read: bool,
    ) -> Result<(), StorageError> {
        let (mut places, mut wanted, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (place, range_key) in found.iter().enumerate() {
            if let Unloaded::Value(revision, length) = range_key.missing
                && (is_point_read || !is_large(length))
            {
                places.push(place);
                wanted.push(revision);
                bytes += length;
            }
        }
        if !wanted.is_empty() && bytes <= self.admissible_bytes() {
            self.load_into_cache(&wanted, &mut |at, item| {
                found[places[at]] = RangeKey { kv: item.kv(), missing: Unloaded::Nothing }
            })?;
        }
        self.load(found)
    }

    /// Bytes that one reader may add to the cache.
    pub(super) fn admissible_bytes(&self) -> usize {
        let index = self.index.read();
        index.budget.admissible_bytes(index.resident)
    }

    /// Prefetches small values into the cache from the position of `walk` on, until `keys_max` keys
    /// were scanned or about `bytes_max` bytes were read.
    pub(super) fn prefetch(
        &self,
        mut walk: ScanCursor,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<(), StorageError> {
        let (mut keys, mut bytes) = (0, 0);
        while walk.next.is_some() && keys < keys_max && bytes < bytes_max {
            let mut wanted: Vec<Revision> = Vec::new();
            while walk.next.is_some()
                && keys < keys_max
                && bytes < bytes_max
                && wanted.len() < PREFETCH_BATCH_KEYS
            {
                self.visit(&mut walk, &mut |_, seen| {
                    if keys == keys_max || bytes >= bytes_max {
                        return false;
                    }
                    keys += 1;
                    if let KeyVersion::Current(item) = seen
                        && item.resident().is_none()
                        && !is_large(item.value_len())
                    {
                        bytes += item.value_len();
                        wanted.push(item.revision());
                    }
                    true
                });
            }
            self.load_into_cache(&wanted, &mut |_, _| {})?;
        }
        Ok(())
    }

    /// Reads these newest values into the cache, each frame once. `visitor` gets each with its
    /// index in `wanted`.
    fn load_into_cache(
        &self,
        wanted: &[Revision],
        visitor: &mut dyn FnMut(usize, &PackedKv),
    ) -> Result<(), StorageError> {
        let (mut batch, mut bytes): (Vec<(usize, PackedKv)>, usize) = (Vec::new(), 0);
        // The budget doesn't count values until they are admitted.
        let reserved = if wanted.len() > SMALL_READ_KEYS { self.reserve() } else { 0 };
        let visited = self.log.visit(wanted, &mut |place, record| {
            let (create_revision, version, lease) =
                (record.create_revision, record.version, record.lease);
            let meta = KvMeta { revision: record.revision, create_revision, version, lease };
            let item = PackedKv::put(record.key, &meta, record.value).mark_read();
            visitor(place, &item);
            batch.push((place, item));
            bytes += record.key.len() + record.value.len();
            if batch.len() == ADMISSION_BATCH_KEYS || bytes >= reserved.max(MIN_READ_BATCH_BYTES) {
                self.admit(&mut batch);
                bytes = 0;
            }
        });
        self.admit(&mut batch);
        self.release(reserved);
        visited
    }

    /// Admits values in key order, because neighbours in the index share CPU cache misses.
    fn admit(&self, batch: &mut Vec<(usize, PackedKv)>) {
        batch.sort_unstable_by_key(|(place, _)| *place);
        for items in batch.chunks(ADMISSIONS_PER_LOCK) {
            let mut index = self.index.write();
            items.iter().for_each(|(_, item)| index.admit(item));
        }
        batch.clear();
    }

    /// The next keys; empty at the end. Without `values` the values may be missing.
    pub(super) fn walk(
        &self,
        walk: &mut ScanCursor,
        limits: BatchLimits,
        values: bool,
    ) -> Result<Vec<KeyValue>, StorageError> {
        let mut found = self.gather(walk, limits, values);
        if values {
            self.load(&mut found)?
        } else {
            self.load_metadata(&mut found)?
        }
        Ok(kvs(found))
    }
}

/// The keys and values found. They must be fully loaded.
pub(super) fn kvs(found: Vec<RangeKey>) -> Vec<KeyValue> {
    found.into_iter().map(|range_key| range_key.kv).collect()
}

/// The error for a record that is indexed but in no frame.
pub(super) fn missing(revision: Revision) -> StorageError {
    let detail = "no frame holds it".to_string();
    StorageError::Damaged {
        path: PathBuf::from("db"),
        what: format!("record of revision {}.{}", revision.main, revision.sub),
        detail,
    }
}
