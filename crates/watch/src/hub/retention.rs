//! History retention for watchers: which revisions a compaction may hide but GC must not yet
//! remove.
//!
//! The dispatcher needs the revisions it has not dispatched yet, which are few. If a synced
//! watcher's queue is full, its events are kept for a grace period, so that a briefly slow client
//! is not cancelled as compacted. No watcher blocks GC for longer.

use super::HubState;
use std::time::Duration;
use tokio::time::Instant;

/// How long GC waits for watchers that fell behind.
pub const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The first revision that did not fit into a watcher's queue, and how long it is kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct MissedEvents {
    from: i64,
    until: Instant,
}

impl HubState {
    /// Must be called when a synced watcher's queue rejects the events from `from` on. Watchers
    /// that fall behind during a grace period share it.
    pub(super) fn fell_behind(&mut self, from: i64) {
        self.missed
            .get_or_insert_with(|| MissedEvents { from, until: Instant::now() + GRACE_PERIOD });
    }

    /// Returns the oldest revision still needed and, if it is kept for watchers that fell behind,
    /// the end of their grace period.
    pub(super) fn needed_history(&mut self) -> (i64, Option<Instant>) {
        let all_synced = self.behind == self.compacted;
        self.missed = self.missed.filter(|missed| !all_synced && Instant::now() < missed.until);
        self.missed.map_or((self.next, None), |missed| (missed.from, Some(missed.until)))
    }
}
