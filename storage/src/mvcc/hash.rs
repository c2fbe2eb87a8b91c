//! etcd's HashKV: the CRC-32C of the history, encoded as in etcd's `key` bucket.

use super::crc::Crc;
use super::crc_segments::append_record;
use super::running_hash::{Removed, RunningHash};
use super::scan::missing;
use super::{CHUNK_RECORDS, ReadError, Store};
use crate::error::{Rejection, StorageError};
use crate::measure::{Histogram, Stopwatch};
use crate::types::Record;
use parking_lot::Mutex;
use std::borrow::Borrow;

/// Number of compaction hashes that are cached.
pub(super) const MAX_CACHED_HASHES: usize = 10;
/// Bytes of history that are read at a time.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// Keys scanned per lock acquisition.
const CHUNK_KEYS: usize = 1000;

#[cfg(test)]
thread_local! {
    /// How many records this thread has looked up in the index.
    pub(super) static LIVENESS_LOOKUPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// A hash in progress, or the finished hash of a compaction. The latter is based on the previous
/// compact revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct HashState {
    /// The last revision that is hashed. For a compaction this is its compact revision.
    pub(super) revision: i64,
    /// The compact revision that decides which records count. For a compaction this is
    /// the previous one.
    pub(super) compact_revision: i64,
    /// At or below the compact revision, only the newest change of each key that is live at this
    /// revision is hashed.
    pub(super) kept_at: i64,
    /// The main revision to continue from.
    next: i64,
    /// The crc32c so far.
    pub(super) hash: u32,
}

impl Store {
    /// etcd's HashKV: (hash, compact revision, hash revision). Revision 0 stands for
    /// the current one.
    pub fn hash_kv(&self, revision: i64) -> Result<(u32, i64, i64), ReadError> {
        // Revision 0 means the current revision, so a cached hash of a compaction at 0 must not be
        // used.
        match self.compaction_hash(revision).filter(|_| revision != 0) {
            Some((hash, compact_revision)) => Ok((hash, compact_revision, revision)),
            None => self.timed_hash(&self.log.measures().compactions.hash_revision, revision),
        }
    }

    /// etcd's Hash: the same hash over the whole history.
    pub fn hash(&self) -> Result<u32, ReadError> {
        let (hash, _, _) = self.timed_hash(&self.log.measures().compactions.hash, 0)?;
        Ok(hash)
    }

    fn timed_hash(
        &self,
        histogram: &Histogram,
        revision: i64,
    ) -> Result<(u32, i64, i64), ReadError> {
        let watch = Stopwatch::start();
        let result = self.hash_kv_in_steps(revision, &mut || {})?;
        histogram.took(watch.elapsed());
        Ok(result)
    }

    /// The newest compaction whose hash is cached.
    pub fn newest_compaction_hash(&self) -> Option<i64> {
        self.hashes.lock().back().map(|done| done.revision)
    }

    /// The cached hash of the compaction at `revision`, and the compact revision before it.
    pub fn compaction_hash(&self, revision: i64) -> Option<(u32, i64)> {
        self.hashes
            .lock()
            .iter()
            .find(|done| done.revision == revision)
            .map(|done| (done.hash, done.compact_revision))
    }

    /// Computes the hash, bypassing the cached compaction hashes, which treat tombstones
    /// differently. `between` is called after each chunk of about 1 MiB. Compaction goes on
    /// meanwhile, and does not change the result.
    ///
    /// # Errors
    /// See [`Self::hash_kv`].
    pub fn hash_kv_in_steps(
        &self,
        revision: i64,
        between: &mut dyn FnMut(),
    ) -> Result<(u32, i64, i64), ReadError> {
        let hash = self.hash_kv_while(revision, &mut || {
            between();
            true
        })?;
        Ok(hash.expect("it is never cancelled"))
    }

    /// Like [`Self::hash_kv_in_steps`], but returns `None` once `should_continue` returns false.
    ///
    /// # Errors
    /// See [`Self::hash_kv`].
    pub fn hash_kv_while(
        &self,
        revision: i64,
        should_continue: &mut dyn FnMut() -> bool,
    ) -> Result<Option<(u32, i64, i64)>, ReadError> {
        let pin = self.pin();
        if revision < 0 {
            // No change is that old, so etcd hashes nothing.
            return Ok(Some((crc32c::crc32c(b"key"), pin.compact_revision(), revision)));
        }
        let at = if revision == 0 { pin.revision() } else { revision };
        if at > pin.revision() {
            return Err(Rejection::FutureRevision.into());
        }
        if at < pin.compact_revision() {
            return Err(Rejection::Compacted.into());
        }
        let mut hashing = self.begin_hash(at, pin.compact_revision(), false);
        let running = self.running_hashes.add(RunningHash {
            remaining: 1..=at,
            compact_revision: hashing.compact_revision,
            kept_at: hashing.kept_at,
            removed: Removed::new(),
        });
        let pin = running.is_none().then_some(pin);
        while !self.hash_some(&mut hashing, running.as_deref())? {
            if let Some(pin) = &pin {
                self.count_read(pin);
            }
            if !should_continue() {
                return Ok(None);
            }
        }
        Ok(Some((hashing.hash, hashing.compact_revision, at)))
    }

    pub(super) fn cache_hash(&self, done: HashState) {
        let mut hashes = self.hashes.lock();
        hashes.push_back(done);
        if hashes.len() > MAX_CACHED_HASHES {
            hashes.pop_front();
        }
    }

    /// Starts the hash at `revision`, with `compact_revision` as the compact revision. The caller
    /// must keep the history until it is done. With `compacting` it is the hash that a compaction
    /// at `revision` computes.
    ///
    /// As in etcd, at or below the compact revision only the newest records of keys live at
    /// `revision` are hashed. If no key is live then, etcd skips nothing; after a compaction that
    /// leaves the newest record of each key live at the compact revision. A compaction also keeps
    /// tombstones of its own revision, so one of those suffices for it to skip the rest.
    pub(super) fn begin_hash(
        &self,
        revision: i64,
        compact_revision: i64,
        compacting: bool,
    ) -> HashState {
        let kept_at =
            if self.keeps_any(revision, compacting) { revision } else { compact_revision };
        HashState { revision, compact_revision, kept_at, next: 1, hash: crc32c::crc32c(b"key") }
    }

    /// Hashes the next chunk; returns true when done.
    pub(super) fn hash_some(
        &self,
        hashing: &mut HashState,
        running: Option<&Mutex<RunningHash>>,
    ) -> Result<bool, StorageError> {
        if hashing.next > hashing.revision {
            return Ok(true);
        }
        let (records, next) = self.log.history(hashing.next, hashing.revision, CHUNK_BYTES)?;
        let old = records.partition_point(|it| it.revision.main <= hashing.compact_revision);
        let counts = self.are_live(&records[..old], hashing.kept_at);
        let removed = running.map(|running| running.lock().advance(next));
        let mut removed = removed.unwrap_or_default().into_iter().peekable();
        let mut crc = Crc { value: hashing.hash, len: 0 };
        for (at, record) in records.iter().enumerate() {
            while let Some((revision, erased)) = removed.next_if(|it| it.0 < record.revision) {
                crc.concat(erased.ok_or_else(|| missing(revision))?);
            }
            if removed.next_if(|it| it.0 == record.revision).is_some() || at >= old || counts[at] {
                crc = append_record(crc, record);
            }
        }
        for (revision, erased) in removed {
            crc.concat(erased.ok_or_else(|| missing(revision))?);
        }
        hashing.hash = crc.value;
        hashing.next = next;
        Ok(next > hashing.revision)
    }

    /// Removes those of the doubtful records that are not live at the main revision `main`.
    pub(super) fn drop_dead(&self, records: &mut Vec<Record>, is_doubtful: &[bool], main: i64) {
        let doubtful: Vec<&Record> =
            records.iter().zip(is_doubtful).filter_map(|(it, is)| is.then_some(it)).collect();
        let mut is_live = self.are_live(&doubtful, main).into_iter();
        let mut is_doubtful = is_doubtful.iter();
        records.retain(|_| is_doubtful.next() == Some(&false) || is_live.next() == Some(true));
    }

    /// For each record, whether it is a put and its key's state at the main revision `main`.
    fn are_live(&self, records: &[impl Borrow<Record>], main: i64) -> Vec<bool> {
        #[cfg(test)]
        LIVENESS_LOOKUPS.set(LIVENESS_LOOKUPS.get() + records.len());
        let mut are_live = Vec::with_capacity(records.len());
        for records in records.chunks(CHUNK_RECORDS) {
            let index = self.index.read();
            are_live.extend(records.iter().map(Borrow::borrow).map(|record: &Record| {
                let entry = index.tree.get(&record.kv.key);
                entry.is_some_and(|entry| entry.is_live_at(record.revision, main))
            }));
        }
        are_live
    }

    /// Whether any key exists at a revision or, with `tombstones`, was deleted at
    /// exactly that revision.
    fn keeps_any(&self, revision: i64, tombstones: bool) -> bool {
        let mut next = Some(Vec::new());
        while let Some(from) = next.take() {
            let index = self.index.read();
            for (passed, entry) in index.tree.iter_from(&from).enumerate() {
                let change = entry.change_at(revision);
                if change.is_some_and(|change| {
                    !change.tombstone() || (tombstones && change.revision().main == revision)
                }) {
                    return true;
                }
                if passed == CHUNK_KEYS {
                    next = Some(entry.key().to_vec());
                    break;
                }
            }
        }
        false
    }
}
