//! Batch lookup of keys, each at its own revision, for the `prev_kv` of watch events.

use super::entry::KeyVersion;
use super::{ReadError, Store};
use crate::types::{KeyValue, Record, Revision};
use bytes::Bytes;

/// Keys looked up per lock acquisition.
const KEYS_PER_LOCK: usize = 256;

/// Where a key can be read as of the wanted revision.
enum ValueLocation {
    Memory(KeyValue),
    Disk(Revision),
}

impl Store {
    /// What [`Self::values_at`] would return for the revision before each of these changes, if it
    /// is among the recent changes. That needs neither a search in the tree nor the disk.
    pub fn recently_replaced(&self, changes: &[&Record]) -> Vec<Option<KeyValue>> {
        let index = self.index.read();
        let compacted = self.compact_revision();
        let replaced = |change: &&Record| {
            let main = change.revision.main;
            let item = index.recent.replaced_by(change.revision)?;
            let is_previous = item.main() < main && item.key() == change.kv.key;
            (is_previous && main > compacted).then(|| item.kv())
        };
        changes.iter().map(replaced).collect()
    }

    /// The keys at these revisions, in the same order; `None` if a key didn't exist then, or if the
    /// revision is compacted. Each frame is read once for the whole batch, and only these keys are
    /// kept from it.
    pub fn values_at(&self, wanted: &[(Bytes, i64)]) -> Result<Vec<Option<KeyValue>>, ReadError> {
        let pin = self.pin();
        let mut locations = Vec::with_capacity(wanted.len());
        for chunk in wanted.chunks(KEYS_PER_LOCK) {
            let index = self.index.read();
            locations.extend(chunk.iter().map(|(key, revision)| {
                let readable = (pin.compact_revision()..=pin.revision()).contains(revision);
                let entry = index.tree.get(key).filter(|_| readable)?;
                Some(match entry.seen_at(*revision)? {
                    KeyVersion::Current(item) if item.resident().is_some() => {
                        ValueLocation::Memory(item.kv())
                    }
                    KeyVersion::Current(item) => ValueLocation::Disk(item.revision()),
                    KeyVersion::ChangeRef(older) => {
                        match index.recent.replaced_by(entry.revision_after(older)) {
                            Some(item) => ValueLocation::Memory(item.kv()),
                            None => ValueLocation::Disk(older.revision()),
                        }
                    }
                })
            }));
        }
        let on_disk = |location: &Option<ValueLocation>| {
            if let Some(ValueLocation::Disk(revision)) = location { Some(*revision) } else { None }
        };
        let revisions: Vec<Revision> = locations.iter().filter_map(on_disk).collect();
        // Even an empty read would lock the open frame, which apply needs.
        let read = if revisions.is_empty() { Vec::new() } else { self.log.read(&revisions)? };
        let mut read = read.into_iter();
        let values = locations.into_iter().map(|location| match location? {
            ValueLocation::Memory(kv) => Some(kv),
            ValueLocation::Disk(_) => Some(read.next()??.kv),
        });
        Ok(values.collect())
    }
}
