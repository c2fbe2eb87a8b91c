//! Streaming range read (a listing): a large range is measured first, so that the response can be
//! sent while it is still being read.

use super::entry::KeyVersion;
use super::read::PinnedRange;
use super::scan::{BatchLimits, RangeKey, ScanCursor, kvs, missing};
use super::value_cache::is_large;
use super::{ReadError, Store};
use crate::command::Range;
use crate::types::{KeyValue, Revision};
use std::sync::Arc;

/// Number of keys with a newer change that are read per batch for measuring. Nothing of them is
/// kept.
const MEASURED_KEYS: usize = if cfg!(test) { 12_000 } else { 256 << 10 };

/// Everything that determines a key's size in a response.
#[derive(Clone, Copy, Debug)]
pub struct KvShape {
    /// Length of the key.
    pub key: usize,
    /// Length of the value.
    pub value: usize,
    /// As in [`KeyValue`].
    pub create_revision: i64,
    /// As in [`KeyValue`].
    pub mod_revision: i64,
    /// As in [`KeyValue`].
    pub version: i64,
    /// As in [`KeyValue`].
    pub lease: i64,
}

impl KvShape {
    /// The shape of a key that was read.
    pub fn of(kv: &KeyValue) -> Self {
        Self {
            key: kv.key.len(),
            value: kv.value.len(),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            lease: kv.lease,
        }
    }
}

/// A range in key order at one revision. Its history is pinned while the listing lives.
///
/// Uncached values are read in large batches, because nearly every frame holds a few keys of each
/// batch. A batch is buffered until it is consumed.
pub struct RangeListing {
    store: Arc<Store>,
    pinned: PinnedRange,
    count: i64,
    walk: ScanCursor,
    left: usize,
    /// Keys that were read but not yet consumed.
    buffered: std::vec::IntoIter<KeyValue>,
    /// Bytes reserved for them.
    reserved: usize,
    /// Whether to load all small values into the cache first. Done if they fit; each frame is then
    /// read only once.
    prefetch: bool,
}

impl Store {
    /// Measures a range, and passes the shape of each result key to `on_shape`, in any order. The
    /// listing yields keys in key order; sort order and filters are ignored, and `keys_only` is up
    /// to the caller.
    ///
    /// # Errors
    /// The same as for a range.
    pub fn listing(
        self: &Arc<Self>,
        range: &Range,
        on_shape: &mut dyn FnMut(KvShape),
    ) -> Result<RangeListing, ReadError> {
        let pinned = self.pin_range(range, None)?;
        let left =
            usize::try_from(range.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let walk = pinned.walk();
        let evicted = self.measure(walk.clone(), left, on_shape)?;
        let count = self.count_of(&pinned);
        let prefetch = evicted > 0 && evicted <= self.admissible_bytes();
        Ok(RangeListing {
            store: Arc::clone(self),
            pinned,
            count,
            walk,
            left,
            buffered: Vec::new().into_iter(),
            reserved: 0,
            prefetch,
        })
    }

    /// Measures the range. Only keys changed since the revision are read from disk, because the
    /// index lacks their old metadata. Returns the bytes of the newest small values that aren't
    /// cached.
    fn measure(
        &self,
        mut walk: ScanCursor,
        mut left: usize,
        on_shape: &mut dyn FnMut(KvShape),
    ) -> Result<usize, ReadError> {
        let mut evicted = 0;
        while walk.next.is_some() && left > 0 {
            let mut older: Vec<Revision> = Vec::new();
            while walk.next.is_some() && left > 0 && older.len() < MEASURED_KEYS {
                self.visit(&mut walk, &mut |_, seen| {
                    if left == 0 {
                        return false;
                    }
                    left -= 1;
                    match seen {
                        KeyVersion::ChangeRef(change) => older.push(change.revision()),
                        KeyVersion::Current(item) => {
                            if item.resident().is_none() && !is_large(item.value_len()) {
                                evicted += item.value_len();
                            }
                            let meta = item.meta();
                            let (key, value, mod_revision) =
                                (item.key().len(), item.value_len(), meta.revision.main);
                            let (create_revision, version, lease) =
                                (meta.create_revision, meta.version, meta.lease);
                            on_shape(KvShape {
                                key,
                                value,
                                create_revision,
                                mod_revision,
                                version,
                                lease,
                            });
                        }
                    }
                    true
                });
            }
            let mut seen = vec![false; older.len()];
            self.log.visit(&older, &mut |place, record| {
                seen[place] = true;
                let (key, value, mod_revision) =
                    (record.key.len(), record.value.len(), record.revision.main);
                let (create_revision, version, lease) =
                    (record.create_revision, record.version, record.lease);
                on_shape(KvShape { key, value, create_revision, mod_revision, version, lease });
            })?;
            if let Some(lost) = seen.iter().position(|seen| !seen) {
                return Err(missing(older[lost]).into());
            }
        }
        Ok(evicted)
    }
}

impl RangeListing {
    /// The store's revision at the start, for the header of the response.
    pub fn revision(&self) -> i64 {
        self.pinned.revision
    }

    /// The compact revision at the start. Later compactions wait for this listing.
    pub fn compact_revision(&self) -> i64 {
        self.pinned.pin.compact_revision()
    }

    /// Number of keys in the range, regardless of the limit.
    pub fn count(&self) -> i64 {
        self.count
    }

    /// The next keys, with about `bytes_max` bytes of keys and values but at least one key; empty
    /// at the end.
    ///
    /// # Errors
    /// The disk fails, or a snapshot has replaced this state.
    pub fn next(&mut self, bytes_max: usize) -> Result<Vec<KeyValue>, ReadError> {
        self.store.count_read(&self.pinned.pin);
        if self.buffered.len() == 0 {
            self.buffered = Vec::new().into_iter();
            self.read(bytes_max)?;
        }
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_max
            && let Some(kv) = self.buffered.next()
        {
            bytes += kv.key.len() + kv.value.len();
            taken.push(kv);
        }
        Ok(taken)
    }

    /// Reads the next batch: a large one if small values must be read from disk, else `bytes_max`.
    fn read(&mut self, bytes_max: usize) -> Result<(), ReadError> {
        self.release();
        if std::mem::take(&mut self.prefetch) {
            self.store.prefetch(self.walk.clone(), self.left, usize::MAX)?;
        }
        self.reserved = self.store.reserve();
        let limits = BatchLimits {
            keys: self.left,
            disk_bytes: self.reserved.max(bytes_max),
            cached_bytes: bytes_max,
        };
        let mut found = self.store.gather(&mut self.walk, limits, true);
        self.left -= found.len();
        if !found.iter().any(RangeKey::is_partial) {
            self.release();
        }
        self.store.load(&mut found)?;
        self.buffered = kvs(found).into_iter();
        Ok(())
    }

    fn release(&mut self) {
        self.store.release(std::mem::take(&mut self.reserved));
    }
}

impl Drop for RangeListing {
    fn drop(&mut self) {
        self.release();
    }
}
