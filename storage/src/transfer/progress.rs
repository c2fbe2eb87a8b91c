//! Resumable snapshot transfers: how much a receiver has, and which snapshots may continue from
//! there.
//!
//! A snapshot's content depends only on the log, not on the sender's GC: it is all records up to
//! its revision, in order, that survive its compact revision. So for equal compact revisions, the
//! prefix up to a revision k is the same from every member that has applied that far.
//!
//! A snapshot with a newer compact revision may still resume the prefix if that revision is at most
//! k: every change that superseded a record of the prefix is then in the prefix or still to be
//! sent, and the receiver's own compaction finds the dead records, as after any restart. If it is
//! above k, resuming is unsafe: a key of the prefix may have been deleted and its tombstone erased,
//! so the key would be resurrected.

use crate::mvcc::Pin;
use crate::types::LogPosition;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A receiver's progress. It counts only fully received revisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Applied position of the newest snapshot that contributed a part.
    pub position: LogPosition,
    /// Compact revision of the first snapshot that contributed a part.
    pub compact_revision: i64,
    /// The last revision received; 0 before the first.
    pub revision: i64,
    /// Number of revisions received.
    pub units: u64,
    /// Number of frames received.
    pub frames: u64,
    /// Number of records received.
    pub records: u64,
}

impl Progress {
    /// Whether a snapshot with this position and compact revision may resume the transfer; see the
    /// module comment.
    pub fn precedes(&self, position: LogPosition, compact_revision: i64) -> bool {
        let covered = self.compact_revision < compact_revision && compact_revision <= self.revision;
        self.revision > 0
            && self.position <= position
            && (self.compact_revision == compact_revision || covered)
    }

    /// Sanity-checks these numbers. They come from another member, and the sender continues
    /// counting from them.
    pub(super) fn is_plausible(&self) -> bool {
        let ascending = self.frames <= self.units && self.units <= self.records;
        // Every unit took an entry, or came by an import, whose position is above their number.
        ascending && self.units <= self.position.index && self.records < 1 << 62
    }
}

/// While this lives, the state machine hands out the same snapshot again, whatever is
/// compacted meanwhile.
pub struct SnapshotGuard {
    pub(super) _pin: Arc<Pin>,
    pub(super) interruptions: Arc<AtomicU64>,
}

impl SnapshotGuard {
    /// Records how a transfer has ended. Repeated interruptions make later snapshots resumable.
    pub fn record_outcome(&self, is_complete: bool) {
        if is_complete {
            self.interruptions.store(0, Ordering::Relaxed);
        } else {
            self.interruptions.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_continued_only_where_nothing_can_have_vanished() {
        let at = |index| LogPosition { term: 2, index };
        let part = Progress {
            position: at(100),
            compact_revision: 20,
            revision: 50,
            units: 40,
            frames: 2,
            records: 60,
        };
        assert!(part.precedes(at(100), 20) && part.precedes(at(200), 20));
        assert!(
            part.precedes(LogPosition { term: 3, index: 101 }, 50),
            "what it compacts is all here"
        );
        assert!(!part.precedes(at(200), 51), "revision 51 may have deleted something, and be gone");
        assert!(!part.precedes(at(200), 19) && !part.precedes(at(99), 20), "an older state");
        assert!(!Progress { revision: 0, ..part }.precedes(at(100), 20), "nothing");
        assert!(part.is_plausible());
        assert!(
            !Progress { units: u64::MAX, ..part }.is_plausible()
                && !Progress { records: u64::MAX, ..part }.is_plausible()
        );
    }
}
