//! Failure detection: time of last contact, and what this member's election timer needs to know
//! about other candidates. openraft's metrics give a follower neither, and its `current_leader`
//! stays set when that leader is partitioned away.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Lock-free timestamp of the last occurrence of an event.
#[derive(Debug)]
pub struct LastSeen {
    start: Instant,
    /// Nanoseconds after `start`, plus one; 0 = never.
    last: AtomicU64,
}

impl Default for LastSeen {
    fn default() -> Self {
        Self { start: Instant::now(), last: AtomicU64::new(0) }
    }
}

impl LastSeen {
    /// Records that it happens now.
    pub fn touch(&self) {
        self.touch_ahead(Duration::ZERO);
    }
    /// Records that it happens now, and also counts as happening after `ahead`.
    pub fn touch_ahead(&self, ahead: Duration) {
        self.last.fetch_max((self.start.elapsed() + ahead).as_nanos() as u64 + 1, Relaxed);
    }
    /// Returns when it last happened; `None` if it never has.
    pub fn at(&self) -> Option<Instant> {
        Some(self.start + Duration::from_nanos(self.last.load(Relaxed).checked_sub(1)?))
    }
    /// Whether it has happened in the last `period`.
    pub fn is_within(&self, period: Duration) -> bool {
        self.at().is_some_and(|at| at.elapsed() < period)
    }
}

/// Recent contact with leaders and candidates.
#[derive(Debug, Default)]
pub struct ElectionContact {
    /// The last message from a leader that isn't known to be deposed.
    pub leader: LastSeen,
    /// The last such message while that leader responded to this member's pings. Only these delay
    /// an election: a leader that can't be reached serves none of this member's clients.
    pub reachable_leader: LastSeen,
    /// The last heartbeat of an idle leader, with its slack added.
    pub idle_leader: LastSeen,
    /// The last pre-vote that this member granted.
    pub candidate: LastSeen,
    /// When this member last got a vote that counts only if all voters grant theirs.
    pub unjoined_vote: LastSeen,
    /// This member has granted a pre-vote to a better candidate since requesting its own, so its
    /// own pre-vote is void. Otherwise both would win their pre-votes and split the vote.
    pub has_yielded: AtomicBool,
    /// A voter with a longer log has rejected this member since its last campaign.
    pub is_behind: AtomicBool,
    /// This member could not replicate as the leader, and lets the others elect one of theirs.
    pub gives_way: AtomicBool,
}
