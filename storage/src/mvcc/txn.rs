//! The write transaction: the changes of one log entry. Only the apply thread writes, one entry at
//! a time.

use super::entry::IndexEntry;
use super::item::PackedKv;
use super::read::MAX_INLINE_KEYS;
use super::scan::{BatchLimits, ScanCursor, missing};
use super::{MaybeDeferred, ReadError, Store, in_range};
use crate::command::{DeleteRange, Put, Range};
use crate::error::{Rejection, StorageError};
use crate::measure::OperationCounts;
use crate::types::{KeyValue, RangeResult, Record, Revision};
use bytes::Bytes;
use std::sync::atomic::Ordering;

/// Keys deleted or compared per lock acquisition.
const DELETE_KEYS: usize = 512;
/// Keys prefetched together: about as many cache misses as a CPU can overlap.
const PREFETCH_KEYS: usize = 32;
/// With fewer keys, too few misses overlap to pay for the second search.
const MIN_PREFETCH_KEYS: usize = 4;

/// Batch limits of a compare over a range: the first for disk reads, the second for cached keys.
/// The latter is small, because the first key may decide.
const COMPARE_LIMITS: BatchLimits =
    BatchLimits { keys: usize::MAX, disk_bytes: 8 << 20, cached_bytes: 64 << 10 };

/// What a put has replaced.
#[derive(Debug)]
pub struct ReplacedKv {
    /// The lease that was attached; 0 = none.
    pub lease: i64,
    /// The previous key and value, if requested.
    pub kv: Option<MaybeDeferred<KeyValue>>,
}

/// What a delete has removed.
#[derive(Debug)]
pub struct DeletedKeys {
    /// Number of deleted keys.
    pub count: usize,
    /// The previous keys and values, if requested.
    pub kvs: MaybeDeferred<Vec<KeyValue>>,
    /// The deleted keys that had a lease, as (lease, key).
    pub leased: Vec<(i64, Bytes)>,
}

impl Default for DeletedKeys {
    fn default() -> Self {
        Self { count: 0, kvs: MaybeDeferred::Ready(Vec::new()), leased: Vec::new() }
    }
}

/// The smallest key above `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// The changes of one entry. Readers see all of them at once, after `publish`.
pub struct WriteTxn<'a> {
    store: &'a Store,
    main: i64,
    /// The next sub revision, which is also the number of changes so far.
    sub: i64,
    /// The operations so far. They are added to the metrics on drop, published or not.
    tally: OperationCounts,
}

impl Store {
    // ---- apply thread only

    /// Starts the changes of one entry. To be called between `StateLog::begin` and `StateLog::end`.
    pub fn write(&self) -> WriteTxn<'_> {
        WriteTxn {
            store: self,
            main: self.revision() + 1,
            sub: 0,
            tally: OperationCounts::default(),
        }
    }

    /// The key and value of an item. The value is read from disk if it isn't cached.
    pub(super) fn load_item(&self, item: &PackedKv) -> Result<KeyValue, StorageError> {
        if item.resident().is_some() {
            return Ok(item.kv());
        }
        let revision = item.revision();
        let mut loaded = self.log.read(&[revision])?;
        loaded.pop().flatten().map(|record| record.kv).ok_or_else(|| missing(revision))
    }

    // ---- any thread

    /// Makes the searches for these keys fast, if they follow soon (`tree/prefetch.rs`).
    pub(crate) fn prefetch_keys(&self, keys: &[&[u8]]) {
        for keys in keys.chunks(PREFETCH_KEYS).filter(|keys| keys.len() >= MIN_PREFETCH_KEYS) {
            self.index.read().tree.prefetch(keys);
        }
    }

    /// Like [`WriteTxn::all`], but at a past revision.
    ///
    /// # Errors
    /// The revision is compacted, or the disk fails.
    pub fn all_at(
        &self,
        key: &[u8],
        range_end: &[u8],
        revision: i64,
        values: bool,
        test: &mut dyn FnMut(Option<&KeyValue>) -> bool,
    ) -> Result<bool, ReadError> {
        let pin = self.pin();
        if revision < pin.compact_revision() {
            return Err(Rejection::Compacted.into());
        }
        Ok(self.all(key, range_end, Revision::new(revision, i64::MAX), values, test)?)
    }

    /// Reads the range in batches, since it may be as large as the store.
    fn all(
        &self,
        key: &[u8],
        range_end: &[u8],
        at: Revision,
        values: bool,
        test: &mut dyn FnMut(Option<&KeyValue>) -> bool,
    ) -> Result<bool, StorageError> {
        let (start, end) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(range_end));
        let mut walk = ScanCursor::new(&start, &end, at);
        let mut empty = true;
        loop {
            let kvs = self.walk(&mut walk, COMPARE_LIMITS, values)?;
            if kvs.is_empty() {
                return Ok(!empty || test(None));
            }
            empty = false;
            if !kvs.iter().all(|kv| test(Some(kv))) {
                return Ok(false);
            }
        }
    }
}

impl WriteTxn<'_> {
    /// The main revision that the changes will have: the published one + 1.
    pub fn revision(&self) -> i64 {
        self.main
    }

    /// Whether the entry has changed anything so far.
    pub fn changed(&self) -> bool {
        self.sub > 0
    }

    /// The last change, which may be one of this entry. If the entry hasn't changed anything yet,
    /// it is a revision just before its first change.
    fn now(&self) -> Revision {
        Revision::new(self.main, self.sub - 1)
    }

    /// The current value of a key, including the changes of this entry.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, StorageError> {
        let item = self
            .store
            .index
            .read()
            .tree
            .get(key)
            .filter(|entry| entry.live())
            .map(|entry| entry.item.clone());
        item.map(|item| self.store.load_item(&item)).transpose()
    }

    /// Whether a key exists, including the changes of this entry.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.store.index.read().tree.get(key).is_some_and(IndexEntry::live)
    }

    /// Reads a range inside the entry. It sees the earlier changes of this entry and no later ones,
    /// even if it is read later.
    pub fn range(&mut self, range: &Range) -> Result<MaybeDeferred<RangeResult>, ReadError> {
        self.tally.ranges += 1;
        let pinned = self.store.pin_range(range, Some(self.now()))?;
        Ok(self.store.read_or_defer(pinned)?)
    }

    /// Whether all keys of a range satisfy `test`. If there is no key, `test` is called once with
    /// `None`. Without `values` the values may be missing.
    pub fn all(
        &self,
        key: &[u8],
        range_end: &[u8],
        values: bool,
        test: &mut dyn FnMut(Option<&KeyValue>) -> bool,
    ) -> Result<bool, StorageError> {
        self.store.all(key, range_end, self.now(), values, test)
    }

    /// Puts a key, and returns what it has replaced. The caller has checked the lease, and updates
    /// the lessor's attachments.
    pub fn put(
        &mut self,
        put: &Put,
    ) -> Result<Result<Option<ReplacedKv>, Rejection>, StorageError> {
        let (mut value, mut lease) = (put.value.clone(), put.lease);
        self.tally.ranges += u64::from(put.ignore_value || put.ignore_lease || put.prev_kv);
        if put.ignore_value || put.ignore_lease {
            let Some(kept) = self.kept(put)? else { return Ok(Err(Rejection::KeyNotFound)) };
            value = if put.ignore_value { kept.value } else { value };
            lease = if put.ignore_lease { kept.lease } else { lease };
        }
        self.tally.puts += 1;
        self.tally.put_bytes += (put.key.len() + value.len()) as u64;
        let revision = Revision::new(self.main, self.sub);
        self.sub += 1;
        let (record, before) = self.store.index.write().put(revision, &put.key, &value, lease);
        self.store.log.record(&record);
        let Some(before) = before else { return Ok(Ok(None)) };
        let kv = put.prev_kv.then(|| match before.resident() {
            Some(_) => MaybeDeferred::Ready(before.kv()),
            None => MaybeDeferred::Deferred(self.store.pinned_range(
                &put.key,
                &Bytes::new(),
                Revision::new(revision.main, revision.sub - 1),
                1,
            )),
        });
        Ok(Ok(Some(ReplacedKv { lease: before.lease(), kv })))
    }

    /// The existing key of a put with `ignore_value` or `ignore_lease`. Its value is only read if
    /// the put keeps it.
    fn kept(&self, put: &Put) -> Result<Option<KeyValue>, StorageError> {
        if put.ignore_value {
            return self.get(&put.key);
        }
        let index = self.store.index.read();
        Ok(index
            .tree
            .get(&put.key)
            .filter(|entry| entry.live())
            .map(|entry| entry.item.kv_without_value()))
    }

    /// Deletes a range of keys.
    pub fn delete_range(&mut self, delete: &DeleteRange) -> Result<DeletedKeys, StorageError> {
        self.tally.ranges += u64::from(delete.prev_kv);
        self.tally.deletes += 1;
        let before = self.now();
        let mut deleted = DeletedKeys::default();
        let mut kvs = delete.prev_kv.then(Vec::new);
        let mut next = Some(delete.key.to_vec());
        while let Some(from) = next.take() {
            let items: Vec<PackedKv> = {
                let index = self.store.index.read();
                if delete.range_end.is_empty() {
                    index
                        .tree
                        .get(&from)
                        .filter(|entry| entry.live())
                        .map(|entry| entry.item.clone())
                        .into_iter()
                        .collect()
                } else {
                    let within =
                        |entry: &&IndexEntry| in_range(entry.key(), &delete.key, &delete.range_end);
                    let (mut passed, mut items) = (0, Vec::new());
                    for entry in index.tree.iter_from(&from).take_while(within) {
                        if passed == DELETE_KEYS {
                            next = Some(entry.key().to_vec());
                            break;
                        }
                        passed += 1;
                        if entry.live() {
                            items.push(entry.item.clone());
                        }
                    }
                    items
                }
            };
            self.delete(&items, &mut deleted);
            // Previous values aren't read from disk here: that would block the apply thread, and
            // only one member has a client that wants them.
            kvs = kvs.filter(|kvs| {
                kvs.len() + items.len() <= MAX_INLINE_KEYS
                    && items.iter().all(|item| item.resident().is_some())
            });
            if let Some(kvs) = &mut kvs {
                kvs.extend(items.iter().map(PackedKv::kv));
            }
        }
        deleted.kvs = match kvs {
            Some(kvs) => MaybeDeferred::Ready(kvs),
            None if delete.prev_kv => MaybeDeferred::Deferred(self.store.pinned_range(
                &delete.key,
                &delete.range_end,
                before,
                deleted.count,
            )),
            None => MaybeDeferred::Ready(Vec::new()),
        };
        Ok(deleted)
    }

    /// Deletes those of `keys` that exist, in the given order.
    pub fn delete_keys<'k>(
        &mut self,
        keys: impl IntoIterator<Item = &'k [u8]>,
    ) -> Result<DeletedKeys, StorageError> {
        let mut deleted = DeletedKeys::default();
        let mut keys = keys.into_iter().peekable();
        while keys.peek().is_some() {
            let items: Vec<PackedKv> = {
                let index = self.store.index.read();
                let live = |key: &[u8]| {
                    index.tree.get(key).filter(|entry| entry.live()).map(|entry| entry.item.clone())
                };
                keys.by_ref()
                    .take(DELETE_KEYS)
                    .inspect(|_| self.tally.deletes += 1)
                    .filter_map(live)
                    .collect()
            };
            self.delete(&items, &mut deleted);
        }
        Ok(deleted)
    }

    /// Writes the tombstones of live keys under a single lock acquisition. The batch is small
    /// enough not to block readers for long.
    fn delete(&mut self, items: &[PackedKv], deleted: &mut DeletedKeys) {
        let mut records = Vec::with_capacity(items.len());
        for item in items {
            let (key, lease) = (Bytes::copy_from_slice(item.key()), item.lease());
            if lease != 0 {
                deleted.leased.push((lease, key.clone()));
            }
            let kv = KeyValue { key, mod_revision: self.main, ..KeyValue::default() };
            records.push(Record {
                revision: Revision::new(self.main, self.sub),
                tombstone: true,
                kv,
            });
            self.sub += 1;
        }
        deleted.count += records.len();
        {
            let mut index = self.store.index.write();
            records.iter().for_each(|record| index.apply(record));
        }
        self.store.log.records(&records);
    }

    /// Publishes the changes. Returns the revision for the header, which is the new one if
    /// anything was changed.
    pub fn publish(self) -> i64 {
        if self.changed() {
            // The state log must hold the changes before their revision becomes visible.
            self.store.log.end();
            let before = self.store.revision.swap(self.main, Ordering::Release);
            assert_eq!(before + 1, self.main, "a revision is skipped, or assigned twice");
        }
        if self.changed() { self.main } else { self.main - 1 }
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        self.store.log.measures().keys.add(self.tally);
    }
}
