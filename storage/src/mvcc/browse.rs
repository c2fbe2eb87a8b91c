//! Queries on the index alone, for people who browse the store: deleted keys, and the versions of
//! one key. They read no values and pin nothing, so writes and compactions may happen meanwhile.

use super::Store;
use super::txn::successor;

/// Keys scanned per index lock acquisition.
const KEYS_PER_LOCK: usize = 256;

impl Store {
    /// Passes each key with `prefix` that is deleted now, and whose last value is not compacted, to
    /// `visit` with the revision of its deletion, in key order and with no lock held. Returns false
    /// if it has stopped after about `max_keys` keys, live ones included.
    pub fn visit_deleted(
        &self,
        prefix: &[u8],
        max_keys: usize,
        visit: &mut dyn FnMut(&[u8], i64),
    ) -> bool {
        let revisions = self.compact_revision() + 1..=self.revision();
        let mut from = prefix.to_vec();
        for _ in 0..max_keys.div_ceil(KEYS_PER_LOCK) {
            let index = self.index.read();
            let entries = index.tree.iter_from(&from).take(KEYS_PER_LOCK);
            let mut deleted = Vec::new();
            let mut last = None;
            for entry in entries.take_while(|entry| entry.key().starts_with(prefix)) {
                if !entry.live() && revisions.contains(&entry.item.main()) {
                    deleted.push(entry.item.clone());
                }
                last = Some(entry.key());
            }
            let Some(last) = last else { return true };
            from = successor(last);
            drop(index);
            for item in deleted {
                visit(item.key(), item.main());
            }
        }
        false
    }

    /// Up to `limit` changes of `key` at or below `revision` that can still be read, newest first:
    /// the revision, and the length of the value or `None` for a deletion.
    pub fn versions(&self, key: &[u8], revision: i64, limit: usize) -> Vec<(i64, Option<usize>)> {
        let compacted = self.compact_revision();
        let mut revision = revision.min(self.revision());
        let index = self.index.read();
        let Some(entry) = index.tree.get(key) else { return Vec::new() };
        let mut versions = Vec::new();
        while versions.len() < limit
            && revision >= compacted.max(1)
            && let Some(change) = entry.change_at(revision)
        {
            let main = change.revision().main;
            versions.push((main, (!change.tombstone()).then(|| change.value_len())));
            revision = main - 1;
        }
        versions
    }
}
