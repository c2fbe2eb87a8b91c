//! Whether this member serves its clients as a learner or as a voter.
//!
//! | | told by openraft | told by the member's record |
//! |---|---|---|
//! | before the record is known here | counts | |
//! | a learner | learner | learner |
//! | a voter that was added and waits for its vote | learner | voter, as with etcd |
//! | a voter | voter | voter |
//!
//! So the record counts as soon as there is one.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Combines what openraft and the member's record say.
#[derive(Debug, Default)]
pub struct Standing {
    signs: Mutex<Signs>,
    /// The result of both, which every request reads without a lock.
    learner: AtomicBool,
}

#[derive(Debug, Default)]
struct Signs {
    by_raft: bool,
    by_record: Option<bool>,
}

impl Standing {
    /// Sets whether openraft takes this member for a learner.
    pub fn by_raft(&self, learner: bool) {
        self.note(|signs| signs.by_raft = learner);
    }

    /// Sets whether the member's record calls it a learner; `None` if there is no record.
    pub fn by_record(&self, learner: Option<bool>) {
        self.note(|signs| signs.by_record = learner);
    }

    /// Whether this member serves as a learner.
    pub fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Acquire)
    }

    /// The result is stored under the lock, so that of two concurrent callers the later one sees
    /// both changes.
    fn note(&self, change: impl FnOnce(&mut Signs)) {
        let mut signs = self.signs.lock();
        change(&mut signs);
        self.learner.store(signs.by_record.unwrap_or(signs.by_raft), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_counts_once_there_is_one() {
        let standing = Standing::default();
        standing.by_raft(true);
        assert!(standing.is_learner(), "nothing else is known yet");
        standing.by_record(Some(false));
        assert!(!standing.is_learner(), "a voter that waits for its vote");
        standing.by_raft(true);
        assert!(!standing.is_learner(), "openraft hasn't given it its vote");
        standing.by_raft(false);
        standing.by_record(Some(true));
        assert!(standing.is_learner());
        standing.by_record(None);
        assert!(!standing.is_learner());
    }
}
