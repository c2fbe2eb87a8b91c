//! Learner status: whether this member serves clients as a learner or as a voter.
//!
//! | | according to openraft | according to the member record |
//! |---|---|---|
//! | no local record yet | used | |
//! | learner | learner | learner |
//! | pending voter | learner | voter, as in etcd |
//! | voter | voter | voter |
//!
//! The member record takes precedence once it exists.

use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Combines openraft's view with the member record.
#[derive(Debug, Default)]
pub struct LearnerStatus {
    sources: Mutex<LearnerSources>,
    /// The combined result, which every request reads without a lock.
    learner: AtomicBool,
}

#[derive(Debug, Default)]
struct LearnerSources {
    by_raft: bool,
    by_record: Option<bool>,
}

impl LearnerStatus {
    /// Sets whether openraft considers this member a learner.
    pub fn by_raft(&self, learner: bool) {
        self.update(|sources| sources.by_raft = learner);
    }

    /// Sets whether the member record marks it as a learner; `None` if there is no record.
    pub fn by_record(&self, learner: Option<bool>) {
        self.update(|sources| sources.by_record = learner);
    }

    /// Whether this member serves as a learner.
    pub fn is_learner(&self) -> bool {
        self.learner.load(Ordering::Acquire)
    }

    /// The result is stored under the lock, so that of two concurrent callers the later one sees
    /// both changes.
    fn update(&self, change: impl FnOnce(&mut LearnerSources)) {
        let mut sources = self.sources.lock();
        change(&mut sources);
        self.learner.store(sources.by_record.unwrap_or(sources.by_raft), Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_member_record_takes_precedence() {
        let status = LearnerStatus::default();
        status.by_raft(true);
        assert!(status.is_learner(), "nothing else is known yet");
        status.by_record(Some(false));
        assert!(!status.is_learner(), "a pending voter");
        status.by_raft(true);
        assert!(!status.is_learner(), "still a learner in openraft");
        status.by_raft(false);
        status.by_record(Some(true));
        assert!(status.is_learner());
        status.by_record(None);
        assert!(!status.is_learner());
    }
}
