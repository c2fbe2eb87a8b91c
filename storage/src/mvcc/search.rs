//! Full scan of keys and values at one revision, for searches.
//!
//! The caller sets the pace. It scans a few hundred keys at a time under a short index lock, and
//! then reads their uncached values. Each frame is read once, and nothing is cached: a search must
//! not evict the working set.

use super::entry::KeyVersion;
use super::item::PackedKv;
use super::read::PinnedRange;
use super::scan::{ScanCursor, missing};
use super::{ReadError, Store};
use crate::command::Range;
use crate::types::Revision;
use bytes::Bytes;
use std::sync::Arc;

/// A scan step ends after this many bytes of keys, since a key may be as long as a request.
const SCAN_STEP_BYTES: usize = 64 << 10;

/// A borrowed key and value.
#[derive(Clone, Copy, Debug)]
pub struct SearchHit<'a> {
    /// Its position among all scanned keys.
    pub place: usize,
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// As in [`crate::KeyValue`].
    pub create_revision: i64,
    /// As in [`crate::KeyValue`].
    pub mod_revision: i64,
    /// As in [`crate::KeyValue`].
    pub version: i64,
    /// As in [`crate::KeyValue`].
    pub lease: i64,
}

/// A search through a range. It pins history while it lives, so it must not wait for a client.
pub struct RangeSearch {
    store: Arc<Store>,
    /// Holds the pin.
    _pinned: PinnedRange,
    walk: ScanCursor,
    keys: usize,
    last: Vec<u8>,
    /// Selected keys whose values must be read from disk, with their positions.
    uncached: Vec<(Revision, usize)>,
    uncached_bytes: usize,
}

impl Store {
    /// Starts a search of a range in key order. Its limit, order and filters are ignored.
    ///
    /// # Errors
    /// The revision is compacted, or in the future.
    pub fn search(self: &Arc<Self>, range: &Range) -> Result<RangeSearch, ReadError> {
        let pinned = self.pin_range(range, None)?;
        let walk = pinned.walk();
        let (store, uncached) = (Arc::clone(self), Vec::new());
        Ok(RangeSearch {
            store,
            _pinned: pinned,
            walk,
            keys: 0,
            last: Vec::new(),
            uncached,
            uncached_bytes: 0,
        })
    }
}

impl RangeSearch {
    /// The revision at which everything is read.
    pub fn revision(&self) -> i64 {
        self.walk.at.main
    }

    /// Number of keys scanned.
    pub fn keys(&self) -> usize {
        self.keys
    }

    /// The last key scanned; empty if there was none.
    pub fn last(&self) -> &[u8] {
        &self.last
    }

    /// The key at which the scan continues; `None` at the end of the range.
    pub fn rest(&self) -> Option<&Bytes> {
        self.walk.next.as_ref()
    }

    /// Number of selected keys queued for [`Self::read`].
    pub fn waiting(&self) -> usize {
        self.uncached.len()
    }

    /// Total size of their values.
    pub fn waiting_bytes(&self) -> usize {
        self.uncached_bytes
    }

    /// Scans the next keys. `filter` must be quick, because it blocks writers. Selected keys are
    /// passed to `visit` if their values are cached, and queued for [`Self::read`] if not.
    pub fn scan_next(
        &mut self,
        filter: &mut dyn FnMut(&[u8]) -> bool,
        visit: &mut dyn FnMut(&SearchHit<'_>),
    ) {
        let Self { store, walk, keys, last, uncached, uncached_bytes, .. } = self;
        let (mut cached, mut bytes): (Vec<(usize, PackedKv)>, usize) = (Vec::new(), 0);
        store.visit(walk, &mut |key, seen| {
            if bytes >= SCAN_STEP_BYTES {
                return false;
            }
            bytes += key.len();
            last.clear();
            last.extend_from_slice(key);
            let place = *keys;
            *keys += 1;
            if filter(key) {
                let (revision, length) = match seen {
                    KeyVersion::Current(item) if item.resident().is_some() => {
                        cached.push((place, item.clone()));
                        return true;
                    }
                    KeyVersion::Current(item) => (item.revision(), item.value_len()),
                    KeyVersion::ChangeRef(older) => (older.revision(), older.value_len()),
                };
                uncached.push((revision, place));
                *uncached_bytes += length;
            }
            true
        });
        for (place, item) in cached {
            let kv = item.kv();
            let (create_revision, mod_revision, version, lease) =
                (kv.create_revision, kv.mod_revision, kv.version, kv.lease);
            visit(&SearchHit {
                place,
                key: &kv.key,
                value: &kv.value,
                create_revision,
                mod_revision,
                version,
                lease,
            });
        }
    }

    /// Passes the queued keys to `visit`, in any order. Calls `should_continue` before each frame,
    /// with no lock held. Returns false if cancelled.
    ///
    /// # Errors
    /// The disk fails, or a snapshot has replaced this state.
    pub fn read(
        &mut self,
        visit: &mut dyn FnMut(&SearchHit<'_>),
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<bool, ReadError> {
        let wanted = std::mem::take(&mut self.uncached);
        self.uncached_bytes = 0;
        let visited = self.store.log.visit_while(
            wanted,
            &mut |place, record| {
                let (key, value, mod_revision) = (record.key, record.value, record.revision.main);
                let (create_revision, version, lease) =
                    (record.create_revision, record.version, record.lease);
                visit(&SearchHit {
                    place,
                    key,
                    value,
                    create_revision,
                    mod_revision,
                    version,
                    lease,
                });
            },
            should_continue,
        )?;
        // Pinned records can't be compacted, so a missing one is corruption.
        visited.lost.map_or(Ok(visited.is_complete), |revision| Err(missing(revision).into()))
    }
}
