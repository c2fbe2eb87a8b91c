//! Raising the revision: the only way in which a running store skips revisions.
//!
//! A raise writes a *placeholder*, which is a record without a key, as etcd's `--bump-revision`
//! does. So the new revision survives wherever records do: on disk, in snapshots, in backups and in
//! etcd's database. No range contains the empty key, so clients never see it.
//!
//! | revision | record | a read at that revision sees |
//! |---|---|---|
//! | 7 | put a | a |
//! | 8 to 999 | none | a |
//! | 1000 | the placeholder | a |
//! | 1001 | put b | a and b |

use super::Store;
use crate::error::StorageError;
use crate::types::{KeyValue, Record, Revision};
use std::sync::atomic::Ordering;

/// The highest target of a raise. It leaves more revisions than a store can ever use.
pub const RAISED_REVISION_MAX: i64 = 1 << 62;
/// The lowest key of a client. Only the placeholder sorts before it.
pub(super) const FIRST_KEY: &[u8] = b"\0";

impl Store {
    /// Sets the revision, unless it is already that high. Only the apply thread calls this, between
    /// `StateLog::begin` and `StateLog::end`.
    pub(crate) fn raise(&self, revision: i64) {
        if revision <= self.revision() {
            return;
        }
        let kv = KeyValue { mod_revision: revision, ..KeyValue::default() };
        let placeholder = Record { revision: Revision::new(revision, 0), tombstone: false, kv };
        self.index.write().apply(&placeholder);
        self.log.record(&placeholder);
        // The state log must hold the record before its revision becomes visible.
        self.log.end();
        self.revision.store(revision, Ordering::Release);
    }

    /// The newest revision up to `revision` that a raise has led to.
    pub fn last_raise(&self, revision: i64) -> Option<i64> {
        self.versions(b"", revision, 1).first().map(|(raised, _)| *raised)
    }

    /// The oldest revision above `revision` that a raise has led to, and that is not compacted.
    pub fn first_raise_after(&self, revision: i64) -> Option<i64> {
        let newest = self.last_raise(self.revision());
        let raises = std::iter::successors(newest, |raised| self.last_raise(raised - 1));
        raises.take_while(|raised| *raised > revision).last()
    }

    /// The revision that lies `count` revisions before the current one, without counting those
    /// that a raise has skipped. The result may be compacted, or below 1.
    ///
    /// # Errors
    /// History can't be read.
    pub fn revision_before(&self, mut count: i64) -> Result<i64, StorageError> {
        let pin = self.pin();
        let oldest = pin.compact_revision().max(1);
        let mut newest = pin.revision();
        while let Some(raised) = self.last_raise(newest)
            && raised > oldest
            && count > newest - raised
        {
            count -= newest - raised + 1;
            newest = self.last_written(oldest, raised)?;
        }
        Ok(newest - count)
    }

    /// The last revision below `end` that has a record, or `oldest` if there is no later one. The
    /// state log can only be read forwards, so this is a binary search.
    fn last_written(&self, oldest: i64, mut end: i64) -> Result<i64, StorageError> {
        let mut last = oldest;
        while last + 1 < end {
            let middle = last + (end - last) / 2;
            match self.log.walk(middle, end - 1, |_, _| false)? {
                found if found < end => last = found,
                _ => end = middle,
            }
        }
        Ok(last)
    }
}
