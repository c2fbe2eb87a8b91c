//! The index entry of one key (etcd's `keyIndex`): 24 bytes in its leaf, plus one allocated item.

use super::item::PackedKv;
use super::sum::KeyTotals;
use crate::statelog::DeadRecord;
use crate::types::{Revision, SUB_MAX};
use std::collections::VecDeque;
use std::ops::Deref;

/// A reference to one change of a key, in 16 bytes. The index keeps older changes in this form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeRef {
    main: i64,
    /// Packed, from the highest bit down: the sub revision, the value length, and the tombstone
    /// flag.
    rest: u64,
}

/// Bits for the value length; enough because a log entry is shorter than 128 MiB. The other 36 bits
/// hold the sub revision.
const LENGTH_BITS: u32 = 27;
const LENGTH_MAX: usize = (1 << LENGTH_BITS) - 1;
const _: () = assert!(
    SUB_MAX.leading_zeros() == LENGTH_BITS + 1,
    "sub revision, length and kind fill 64 bits"
);

impl ChangeRef {
    /// A change at this revision.
    pub fn new(revision: Revision, tombstone: bool, value_len: usize) -> Self {
        let rest = revision.sub.cast_unsigned() << LENGTH_BITS | value_len.min(LENGTH_MAX) as u64;
        Self { main: revision.main, rest: rest << 1 | u64::from(tombstone) }
    }

    fn of(item: &PackedKv) -> Self {
        Self::new(item.revision(), item.tombstone(), item.value_len())
    }

    /// The revision of the change.
    pub fn revision(&self) -> Revision {
        Revision::new(self.main, (self.rest >> (LENGTH_BITS + 1)).cast_signed())
    }

    /// Whether the change deleted the key.
    pub fn tombstone(&self) -> bool {
        self.rest & 1 != 0
    }

    /// This change of `key`, as the state log counts it once it is pruned.
    pub fn dead<'k>(&self, key: &'k [u8]) -> DeadRecord<'k> {
        DeadRecord {
            key,
            revision: self.revision(),
            tombstone: self.tombstone(),
            value_len: self.value_len(),
        }
    }

    /// Length of the value in bytes.
    pub fn value_len(&self) -> usize {
        (self.rest >> 1) as usize & LENGTH_MAX
    }
}

/// One key: its newest change in full, and only the revisions, kinds and value
/// lengths of older ones.
#[derive(Clone, Debug)]
pub struct IndexEntry {
    /// The newest change.
    pub item: PackedKv,
    /// The earlier changes; takes 8 bytes if there are none.
    older: Option<Box<KeyHistory>>,
}

/// A key's earlier changes in ascending order (unsorted during the bulk load). A deque, because
/// compaction removes from the front, and a key may have millions.
#[derive(Clone, Debug, Default)]
struct KeyHistory {
    changes: VecDeque<ChangeRef>,
    /// Total length of their values, cached to avoid a scan. Used only for statistics, so it wraps
    /// rather than failing a write.
    value_bytes: u64,
}

impl KeyHistory {
    fn push(&mut self, older: ChangeRef) {
        self.value_bytes = self.value_bytes.wrapping_add(older.value_len() as u64);
        self.changes.push_back(older);
    }
}

impl Deref for KeyHistory {
    type Target = VecDeque<ChangeRef>;

    fn deref(&self) -> &VecDeque<ChangeRef> {
        &self.changes
    }
}

const _: () = assert!(size_of::<IndexEntry>() == 24, "a million keys have a million of these");

/// A key as of some revision: its item, or the change that must be read from disk.
pub enum KeyVersion<'a> {
    /// The newest change, possibly without its value.
    Current(&'a PackedKv),
    /// An older put, which must be read from disk.
    ChangeRef(ChangeRef),
}

/// The result of pruning a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PruneOutcome {
    /// Nothing is left of the key, so its entry must be removed.
    Gone,
    /// Everything hidden is removed.
    Done,
    /// There is more to remove; the caller must prune the key again.
    More,
}

impl IndexEntry {
    /// A key with a single change.
    pub fn new(item: PackedKv) -> Self {
        Self { item, older: None }
    }

    /// The key itself.
    pub fn key(&self) -> &[u8] {
        self.item.key()
    }

    /// Whether the key is live: its newest change is a put.
    pub fn live(&self) -> bool {
        !self.item.tombstone()
    }

    /// The key's count and size statistics.
    pub fn sum(&self) -> KeyTotals {
        let (key, value) = (self.item.key().len() as u64, self.item.value_len() as u64);
        let (older, older_bytes) =
            self.older.as_ref().map_or((0, 0), |past| (past.len() as u64, past.value_bytes));
        KeyTotals {
            keys: usize::from(self.live()),
            bytes: if self.live() { key + value } else { 0 },
            revisions: 1 + older,
            history: (1 + older).wrapping_mul(key).wrapping_add(value).wrapping_add(older_bytes),
        }
    }

    #[cfg(test)]
    pub fn verify_sum(&self) {
        if let Some(past) = &self.older {
            let value_bytes = past.iter().map(|older| older.value_len() as u64).sum::<u64>();
            assert_eq!(past.value_bytes, value_bytes, "the bytes of older values");
        }
    }

    /// Whether the entry holds more than a single put.
    pub fn has_history(&self) -> bool {
        self.older.is_some() || self.item.tombstone()
    }

    /// Whether compaction at `compact` would remove anything.
    pub fn prunable(&self, compact: i64) -> bool {
        let Some(older) = &self.older else {
            return self.item.tombstone() && self.item.main() < compact;
        };
        let second = older.get(1).map_or(self.item.main(), |older| older.main);
        second <= compact
            || older.front().is_some_and(|first| first.tombstone() && first.main < compact)
    }

    /// The newest change at or below the main revision `main`.
    pub fn change_at(&self, main: i64) -> Option<ChangeRef> {
        self.change(Revision::new(main, i64::MAX))
    }

    /// The newest change at or below `at`.
    fn change(&self, at: Revision) -> Option<ChangeRef> {
        if self.is_newest_at(at) {
            return Some(ChangeRef::of(&self.item));
        }
        let older = self.older.as_ref()?;
        older.partition_point(|older| older.revision() <= at).checked_sub(1).map(|last| older[last])
    }

    /// The revision of the change that follows `change`, one of the older ones.
    pub fn revision_after(&self, change: ChangeRef) -> Revision {
        let next = self.older.as_ref().and_then(|older| {
            older.get(older.partition_point(|older| older.revision() <= change.revision()))
        });
        next.map_or_else(|| self.item.revision(), ChangeRef::revision)
    }

    /// Whether the change `revision` is a put, and the key's state at the main revision `main`.
    pub fn is_live_at(&self, revision: Revision, main: i64) -> bool {
        self.change_at(main)
            .is_some_and(|change| change.revision() == revision && !change.tombstone())
    }

    /// The revision of the first change after `after`.
    pub fn first_revision_after(&self, after: Revision) -> Option<Revision> {
        let older = self
            .older
            .as_ref()
            .and_then(|older| older.get(older.partition_point(|older| older.revision() <= after)));
        older
            .map(ChangeRef::revision)
            .or_else(|| Some(self.item.revision()).filter(|it| *it > after))
    }

    fn is_newest_at(&self, at: Revision) -> bool {
        let main = self.item.main();
        main < at.main || (main == at.main && self.item.revision() <= at)
    }

    /// The key as readers at the main revision `main` see it; `None` if it didn't exist then.
    pub fn seen_at(&self, main: i64) -> Option<KeyVersion<'_>> {
        self.seen(Revision::new(main, i64::MAX))
    }

    /// The key as it was after the change with revision `at`, which may be in the middle of an
    /// entry; `None` if it didn't exist then.
    pub fn seen(&self, at: Revision) -> Option<KeyVersion<'_>> {
        if self.is_newest_at(at) {
            return (!self.item.tombstone()).then_some(KeyVersion::Current(&self.item));
        }
        self.change(at).filter(|change| !change.tombstone()).map(KeyVersion::ChangeRef)
    }

    /// Whether the entry has the change with this revision.
    pub fn has_revision(&self, revision: Revision) -> bool {
        let older = || {
            self.older.as_ref().is_some_and(|older| {
                older.binary_search_by_key(&revision, ChangeRef::revision).is_ok()
            })
        };
        self.item.revision() == revision || older()
    }

    /// Makes `item` the newest change, and returns the previous item.
    pub fn supersede(&mut self, item: PackedKv) -> PackedKv {
        let newest = ChangeRef::of(&self.item);
        self.older.get_or_insert_default().push(newest);
        std::mem::replace(&mut self.item, item)
    }

    /// Evicts the value from the cache, and returns the item that still has it.
    pub fn evict(&mut self) -> PackedKv {
        let bare = self.item.without_value();
        std::mem::replace(&mut self.item, bare)
    }

    /// Caches a value again. Returns false if `item` is no longer the newest change, or if the
    /// value is already cached.
    pub fn admit(&mut self, item: &PackedKv) -> bool {
        let admitted = self.live()
            && self.item.resident().is_none()
            && self.item.revision() == item.revision();
        if admitted {
            self.item = item.clone();
        }
        admitted
    }

    /// Adds a change during the bulk load. Changes may come in any order and more than once; call
    /// [`Self::sort_history`] after the last. Returns the item that isn't the newest.
    pub fn join(&mut self, item: PackedKv) -> PackedKv {
        let (newest, revision) = (self.item.revision(), item.revision());
        if newest < revision {
            return self.supersede(item);
        }
        if newest > revision {
            // `sort_history` sorts once at the end. A key may have hundreds of thousands of
            // changes, possibly newest first, so sorted insertion would be too slow.
            self.older.get_or_insert_default().push(ChangeRef::of(&item));
        }
        item
    }

    /// Sorts and deduplicates the changes added by [`Self::join`].
    pub fn sort_history(&mut self) {
        let Some(older) = self.older.as_deref_mut() else { return };
        let ascending =
            |(left, right): (&ChangeRef, &ChangeRef)| left.revision() < right.revision();
        if !older.iter().zip(older.iter().skip(1)).all(ascending) {
            let mut changes = Vec::from(std::mem::take(&mut older.changes));
            // Frames yield ascending sequences, which this sort exploits.
            changes.sort_by_key(ChangeRef::revision);
            changes.dedup_by_key(|older| older.revision());
            older.value_bytes = changes.iter().map(|older| older.value_len() as u64).sum();
            older.changes = changes.into();
        }
    }

    /// Whether the existing change `revision` survives a compaction at `compact`. The result is the
    /// same before and after pruning.
    pub fn survives_compaction(&self, revision: Revision, compact: i64) -> bool {
        let is_base = |base: ChangeRef| {
            base.revision() == revision && !(base.tombstone() && base.main < compact)
        };
        revision.main > compact || self.change_at(compact).is_some_and(is_base)
    }

    /// Removes what compaction at `compact` hides: all changes below the newest one at or below
    /// `compact`, and that one too if it is a tombstone below `compact`. Removes at most
    /// `max_changes` per call, since the index is locked.
    pub fn prune(
        &mut self,
        compact: i64,
        max_changes: usize,
        mut on_removed: impl FnMut(ChangeRef),
    ) -> PruneOutcome {
        let Some(base) = self.change_at(compact) else { return PruneOutcome::Done };
        let base_dies = base.tombstone() && base.main < compact;
        if let Some(older) = &mut self.older {
            let before = older.partition_point(|older| older.revision() < base.revision());
            let hidden = (before + usize::from(base_dies)).min(older.len());
            for gone in older.changes.drain(..hidden.min(max_changes)) {
                older.value_bytes = older.value_bytes.wrapping_sub(gone.value_len() as u64);
                on_removed(gone);
            }
            if hidden > max_changes {
                return PruneOutcome::More;
            }
            if older.is_empty() {
                self.older = None;
            } else if older.capacity() > 4 * older.len() {
                older.changes.shrink_to_fit();
            }
        }
        if base_dies && self.item.revision() == base.revision() {
            on_removed(base);
            return PruneOutcome::Gone;
        }
        PruneOutcome::Done
    }
}
