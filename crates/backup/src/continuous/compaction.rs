//! Compaction without a store. As in MVCC, it keeps each key's newest record up to the compact
//! revision, unless that is a tombstone before that revision, and all later records.

use super::ArchiveError;
use super::key_table::KeyTable;
use rusd_storage::{Record, Revision};
use std::path::Path;

/// Takes records in revision order.
pub struct Compaction {
    revision: i64,
    newest: KeyTable<16>,
}

impl Compaction {
    pub fn new(revision: i64, scratch: &Path) -> Result<Self, ArchiveError> {
        Ok(Self { revision, newest: KeyTable::new(scratch)? })
    }

    pub fn add(&mut self, record: &Record) -> Result<(), ArchiveError> {
        let Revision { main, sub } = record.revision;
        if main > self.revision {
            return Ok(());
        }
        let is_removed = record.tombstone && main < self.revision;
        let packed = if is_removed { 0 } else { i128::from(main) << 64 | i128::from(sub) };
        self.newest.set(&record.kv.key, packed.to_be_bytes())
    }

    pub fn finish(self) -> Result<Survivors, ArchiveError> {
        let mut kept = Vec::new();
        self.newest.finish(|packed| {
            let packed = i128::from_be_bytes(packed);
            kept.push(Revision::new((packed >> 64) as i64, packed as i64));
        })?;
        kept.sort_unstable();
        Ok(Survivors { revision: self.revision, kept })
    }
}

/// The records that a compaction keeps. The default keeps all.
#[derive(Default)]
pub struct Survivors {
    revision: i64,
    /// Those up to `revision`, in order.
    kept: Vec<Revision>,
}

impl Survivors {
    pub fn contains(&self, record: &Record) -> bool {
        record.revision.main > self.revision || self.kept.binary_search(&record.revision).is_ok()
    }

    /// Whether there is any after the revision `after` and up to `last`.
    pub fn any_between(&self, after: i64, last: i64) -> bool {
        let next = self.kept.get(self.kept.partition_point(|kept| kept.main <= after));
        last > self.revision || next.is_some_and(|kept| kept.main <= last)
    }
}
