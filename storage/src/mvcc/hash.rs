//! etcd's HashKV: the CRC-32C of the history, encoded as in etcd's `key` bucket.

use super::entry::IndexEntry;
use super::{CHUNK_RECORDS, ReadError, Store, etcd_encoding};
use crate::error::{Rejection, StorageError};
use crate::measure::{Histogram, Stopwatch};
use crate::types::Record;

/// Number of compaction hashes that are cached.
pub(super) const MAX_CACHED_HASHES: usize = 10;
/// Bytes of history that are read at a time.
pub(super) const CHUNK_BYTES: usize = 1 << 20;
/// Keys scanned per lock acquisition.
const CHUNK_KEYS: usize = 1000;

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
    /// differently. `between` is called after each chunk of about 1 MiB. History is pinned
    /// meanwhile.
    ///
    /// # Errors
    /// See [`Self::hash_kv`].
    pub fn hash_kv_in_steps(
        &self,
        revision: i64,
        between: &mut dyn FnMut(),
    ) -> Result<(u32, i64, i64), ReadError> {
        let pin = self.pin();
        if revision < 0 {
            // No change is that old, so etcd hashes nothing.
            return Ok((crc32c::crc32c(b"key"), pin.compact_revision(), revision));
        }
        let at = if revision == 0 { pin.revision() } else { revision };
        if at > pin.revision() {
            return Err(Rejection::FutureRevision.into());
        }
        if at < pin.compact_revision() {
            return Err(Rejection::Compacted.into());
        }
        let mut hashing = self.begin_hash(at, pin.compact_revision(), false);
        while !self.hash_some(&mut hashing)? {
            between();
        }
        Ok((hashing.hash, hashing.compact_revision, at))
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
    pub(super) fn hash_some(&self, hashing: &mut HashState) -> Result<bool, StorageError> {
        if hashing.next > hashing.revision {
            return Ok(true);
        }
        let (records, next) = self.log.history(hashing.next, hashing.revision, CHUNK_BYTES)?;
        let mut bytes = Vec::new();
        for records in records.chunks(CHUNK_RECORDS) {
            let index = self.index.read();
            let counts = |record: &&Record| {
                let is_live =
                    |entry: &IndexEntry| entry.is_live_at(record.revision, hashing.kept_at);
                record.revision.main > hashing.compact_revision
                    || index.tree.get(&record.kv.key).is_some_and(is_live)
            };
            let counting: Vec<&Record> = records.iter().filter(counts).collect();
            drop(index);
            for record in counting {
                etcd_encoding::put_key(record, &mut bytes);
                etcd_encoding::put_value(record, &mut bytes);
            }
        }
        hashing.hash = crc32c::crc32c_append(hashing.hash, &bytes);
        hashing.next = next;
        Ok(next > hashing.revision)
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
