//! The bases of value deltas (`command/value_delta.rs`): current values, by key and mod revision.
//!
//! Encoding and verifying never wait for the disk: their callers cache the bases first, on another
//! thread. Only apply reads a base that the cache does not keep.

use super::Store;
use super::item::{KvMeta, PackedKv};
use crate::command::{DeltaTxn, Txn};
use crate::error::StorageError;
use crate::types::Revision;
use bytes::Bytes;

impl Store {
    /// The revisions of those `bases` that are current and only on disk, and fit in the cache.
    pub fn uncached_bases<'k>(
        &self,
        bases: impl Iterator<Item = (&'k [u8], i64)>,
    ) -> Vec<Revision> {
        bases
            .filter_map(|(key, revision)| self.base(key, revision))
            .filter(|item| item.resident().is_none())
            .filter(|item| self.index.read().budget.admits_write(item.value_len()))
            .map(|item| item.revision())
            .collect()
    }

    /// Reads these values from disk, and caches those that are still current like new writes.
    pub fn cache_bases(&self, revisions: &[Revision]) -> Result<(), StorageError> {
        if revisions.is_empty() {
            return Ok(());
        }
        self.log.visit(revisions, &mut |_, record| {
            let meta = KvMeta {
                revision: record.revision,
                create_revision: record.create_revision,
                version: record.version,
                lease: record.lease,
            };
            let item = PackedKv::put(record.key, &meta, record.value);
            self.index.write().admit(&item);
        })
    }

    /// Encodes a compare-and-swap against the cached values; `None` if that saves little.
    pub fn encode_deltas(&self, txn: &Txn) -> Option<DeltaTxn> {
        // The entry that is being applied may change a key again.
        let published = self.revision();
        DeltaTxn::of(txn, |key, revision| {
            cached_value(&self.base(key, revision).filter(|_| revision <= published)?)
        })
    }

    /// Whether another member's deltas are sure to apply: each expands against a cached base, or
    /// its compare can never hold again. So a follower whose state has diverged stops no other.
    pub fn verify_deltas(&self, txn: &DeltaTxn) -> bool {
        let published = self.revision();
        txn.deltas.iter().all(|delta| {
            let Some((key, revision)) = txn.base_of(delta) else { return false };
            revision <= published
                && self.base(key, revision).is_none_or(|item| {
                    cached_value(&item).is_some_and(|base| delta.expand(&base).is_some())
                })
        })
    }

    /// Whether [`Self::base_value`] would read the disk for one of the bases.
    pub(crate) fn lacks_cached_base(&self, txn: &DeltaTxn) -> bool {
        txn.bases().filter_map(|(key, at)| self.base(key, at)).any(|item| item.resident().is_none())
    }

    /// The value of a key that exists and has this mod revision.
    pub(crate) fn base_value(&self, key: &[u8], at: i64) -> Result<Option<Bytes>, StorageError> {
        self.base(key, at).map(|item| Ok(self.load_item(&item)?.value)).transpose()
    }

    /// The item of a key that exists and has this mod revision.
    fn base(&self, key: &[u8], revision: i64) -> Option<PackedKv> {
        let index = self.index.read();
        let entry = index.tree.get(key)?;
        (entry.live() && entry.item.main() == revision).then(|| entry.item.clone())
    }
}

fn cached_value(item: &PackedKv) -> Option<Bytes> {
    item.has_verified_value().then(|| item.kv().value)
}
