//! A digest of the live keys that does not depend on how far history is compacted.

use super::ArchiveError;
use super::key_table::KeyTable;
use aws_lc_rs::digest::{Context, SHA256};
use rusd_storage::Record;
use std::path::Path;

/// The number of live keys, and the sum of their hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeysDigest {
    pub count: u64,
    sum: u64,
}

/// Takes records in revision order.
pub struct Digester(KeyTable<8>);

impl Digester {
    pub fn new(scratch: &Path) -> Result<Self, ArchiveError> {
        KeyTable::new(scratch).map(Self)
    }

    pub fn add(&mut self, Record { tombstone, kv, .. }: &Record) -> Result<(), ArchiveError> {
        // The placeholder of a revision bump.
        if kv.key.is_empty() {
            return Ok(());
        }
        if *tombstone {
            return self.0.set(&kv.key, [0; 8]);
        }
        let mut hash = Context::new(&SHA256);
        hash.update(&kv.key);
        for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
            hash.update(&number.to_be_bytes());
        }
        hash.update(&kv.value);
        self.0.set(&kv.key, *hash.finish().as_ref().first_chunk().expect("it has 32 bytes"))
    }

    pub fn finish(self) -> Result<KeysDigest, ArchiveError> {
        let mut digest = KeysDigest::default();
        self.0.finish(|hash| {
            digest.count += 1;
            digest.sum = digest.sum.wrapping_add(u64::from_be_bytes(hash));
        })?;
        Ok(digest)
    }
}
