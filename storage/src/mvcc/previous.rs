//! Batch lookup of keys, each at its own revision, for the `prev_kv` of watch events.

use super::entry::Seen;
use super::{ReadError, Store};
use crate::types::{KeyValue, Revision};
use bytes::Bytes;

/// Keys looked up per lock acquisition.
const LOOKED_UP_AT_ONCE: usize = 256;

/// Where a key can be read as of the wanted revision.
enum Place {
    Memory(KeyValue),
    Disk(Revision),
}

impl Store {
    /// The keys at these revisions, in the same order; `None` if a key didn't exist then, or if the
    /// revision is compacted. Each frame is read once for the whole batch, and only these keys are
    /// kept from it.
    pub fn values_at(&self, wanted: &[(Bytes, i64)]) -> Result<Vec<Option<KeyValue>>, ReadError> {
        let pin = self.pin();
        let mut places = Vec::with_capacity(wanted.len());
        for some in wanted.chunks(LOOKED_UP_AT_ONCE) {
            let index = self.index.read();
            places.extend(some.iter().map(|(key, revision)| {
                let readable = (pin.compact_revision()..=pin.revision()).contains(revision);
                let seen = index.tree.get(key).filter(|_| readable)?.seen_at(*revision)?;
                Some(match seen {
                    Seen::Current(item) if item.resident().is_some() => Place::Memory(item.kv()),
                    Seen::Current(item) => Place::Disk(item.revision()),
                    Seen::Older(older) => Place::Disk(older.revision()),
                })
            }));
        }
        let on_disk = |place: &Option<Place>| if let Some(Place::Disk(revision)) = place { Some(*revision) } else { None };
        let revisions: Vec<Revision> = places.iter().filter_map(on_disk).collect();
        let mut read = self.log.read(&revisions)?.into_iter();
        let values = places.into_iter().map(|place| match place? {
            Place::Memory(kv) => Some(kv),
            Place::Disk(_) => Some(read.next()??.kv),
        });
        Ok(values.collect())
    }
}
