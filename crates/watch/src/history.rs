//! The watch dispatcher's view of MVCC history. It is a trait so that tests can fake it.

use crate::range::{KeyRange, RangeEnd};
use bytes::Bytes;
use rusd_storage::apply::State;
use rusd_storage::mvcc::{ReadError, Store};
use rusd_storage::{KeyValue, Record, StorageError};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The store as watchers see it. Calls may read frames from disk and block briefly.
pub trait History: Send + Sync + 'static {
    /// The published revision.
    fn revision(&self) -> i64;
    /// The logical compact revision, -1 at first.
    fn compact_revision(&self) -> i64;
    /// The same for a key range, which may be compacted further than the whole store.
    fn compact_revision_of(&self, _keys: &KeyRange) -> i64 {
        self.compact_revision()
    }
    /// The revision that lies `count` revisions before the published one, without counting those
    /// that a raise has skipped.
    fn revision_before(&self, count: i64) -> Result<i64, ReadError> {
        Ok(self.revision() - count)
    }
    /// Publication time of the oldest revision from `from` on that the dispatcher has not requested
    /// yet. Called only by `Hub::dispatch`. `None` if it was not recorded, as can happen when the
    /// call races with the publication.
    fn published_since(&self, from: i64) -> Option<Instant>;
    /// Returns a watch on the published revision. The revision may jump when a snapshot is
    /// installed, and the watch survives that.
    fn subscribe(&self) -> watch::Receiver<i64>;
    /// Returns the records of `[from, to]` in revision order, and the next revision to read. Stops
    /// after about `bytes_max`, but only between revisions. Compacted records are included until
    /// they are garbage-collected. Fails as compacted if `from` is below [`History::oldest`].
    fn read(&self, from: i64, to: i64, bytes_max: usize) -> Result<(Vec<Record>, i64), ReadError>;
    /// Returns the lowest revision from which nothing has been garbage-collected. At most the
    /// compact revision.
    fn oldest(&self) -> i64;
    /// Pins history from `revision` on against GC, replacing the previous pin; `i64::MAX` pins
    /// nothing. Called only by `Hub::dispatch`.
    fn keep_from(&self, revision: i64);
    /// Returns the value of each key at its revision, in the same order; `None` if the key didn't
    /// exist or is compacted.
    fn values_at(&self, wanted: &[(Bytes, i64)]) -> Result<Vec<Option<KeyValue>>, ReadError>;
    /// Returns the previous value of each change, if it is at hand. `None` means that
    /// [`History::values_at`] must be asked. It never reads the disk.
    fn recently_replaced(&self, changes: &[&Record]) -> Vec<Option<KeyValue>> {
        vec![None; changes.len()]
    }
}

/// A snapshot install replaces the store on disk first, and the one in memory shortly after.
const REPLACED_RETRIES: usize = 100;
const REPLACED_RETRY_DELAY: Duration = Duration::from_millis(1);

/// The replicated state's history. The store is fetched anew for each call, because an installed
/// snapshot replaces it.
pub struct StateHistory(pub Arc<State>);

impl History for StateHistory {
    fn revision(&self) -> i64 {
        self.0.store().revision()
    }
    fn compact_revision(&self) -> i64 {
        self.0.store().compact_revision()
    }
    fn compact_revision_of(&self, keys: &KeyRange) -> i64 {
        let (key, range_end): (&[u8], &[u8]) = match keys {
            KeyRange::Point(key) => (key, b""),
            KeyRange::Span(key, RangeEnd::Open) => (key, b"\0"),
            KeyRange::Span(key, RangeEnd::Before(end)) => (key, end),
        };
        self.0.store().compact_revision_of(key, range_end)
    }
    fn revision_before(&self, count: i64) -> Result<i64, ReadError> {
        self.retry_if_replaced(|store| Ok(store.revision_before(count)?))
    }
    fn published_since(&self, from: i64) -> Option<Instant> {
        self.0.published_since(from).map(Instant::from_std)
    }
    fn subscribe(&self) -> watch::Receiver<i64> {
        self.0.revision()
    }
    fn read(&self, from: i64, to: i64, bytes_max: usize) -> Result<(Vec<Record>, i64), ReadError> {
        self.retry_if_replaced(|store| store.remaining_history(from, to, bytes_max))
    }
    fn oldest(&self) -> i64 {
        self.0.store().oldest()
    }
    fn keep_from(&self, revision: i64) {
        self.0.store().keep_from(revision);
    }
    fn values_at(&self, wanted: &[(Bytes, i64)]) -> Result<Vec<Option<KeyValue>>, ReadError> {
        self.retry_if_replaced(|store| store.values_at(wanted))
    }
    fn recently_replaced(&self, changes: &[&Record]) -> Vec<Option<KeyValue>> {
        self.0.store().recently_replaced(changes)
    }
}

impl StateHistory {
    /// Retries if a snapshot install replaced the store meanwhile.
    fn retry_if_replaced<T>(
        &self,
        query: impl Fn(&Store) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        for _ in 0..REPLACED_RETRIES {
            match query(&self.0.store()) {
                Err(ReadError::Storage(StorageError::Replaced)) => {
                    std::thread::sleep(REPLACED_RETRY_DELAY)
                }
                result => return result,
            }
        }
        query(&self.0.store())
    }
}
