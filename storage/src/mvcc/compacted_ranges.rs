//! Compaction of one key range. It hides history, but frees no space.
//!
//! Keys that were copied from another cluster have clients who remember that cluster's revisions.
//! Here the range was empty at those revisions, so a paged list would end early without an error.
//! A compaction prevents that. One of the whole store would also take the other tenants' history.
//!
//! | after `/blue/` is compacted at 1000 | revision 999 | revision 1000 |
//! |---|---|---|
//! | a read or watch of `/blue/a`, or of all keys | compacted | served |
//! | a read or watch of `/green/` | served | served |

use super::{Store, in_range};
use crate::command::CompactRange;

/// How many ranges may be compacted further than the whole store. A read of the past checks each.
pub const COMPACTED_RANGES_MAX: usize = 1000;

/// The ranges that are compacted further than the whole store, in the order of their commands.
#[derive(Debug, Default)]
pub(crate) struct CompactedRanges(pub Vec<CompactRange>);

impl CompactedRanges {
    pub fn add(&mut self, new: CompactRange) {
        match self.0.iter_mut().find(|old| old.key == new.key && old.range_end == new.range_end) {
            Some(old) => old.revision = old.revision.max(new.revision),
            None => self.0.push(new),
        }
    }

    /// Forgets the ranges that a compaction of the whole store has made redundant.
    pub fn forget_up_to(&mut self, revision: i64) {
        self.0.retain(|range| range.revision > revision);
    }
}

impl Store {
    /// The oldest revision at which all of these keys can be read; -1 if none is compacted.
    pub fn compact_revision_of(&self, key: &[u8], range_end: &[u8]) -> i64 {
        let overlaps = |range: &&CompactRange| {
            in_range(key, &range.key, &range.range_end) || in_range(&range.key, key, range_end)
        };
        let ranges = self.compacted_ranges.read();
        // This is read under the lock, because a compaction of the whole store forgets ranges.
        let of_store = self.compact_revision();
        ranges.0.iter().filter(overlaps).map(|range| range.revision).fold(of_store, i64::max)
    }

    /// The ranges that are compacted further than the whole store.
    pub fn compacted_ranges(&self) -> Vec<CompactRange> {
        self.compacted_ranges.read().0.clone()
    }

    /// The caller writes the delta to the state log.
    pub(crate) fn compact_range(&self, range: CompactRange) {
        self.compacted_ranges.write().add(range);
    }
}
