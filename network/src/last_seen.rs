//! The time of the last occurrence of an event, such as a message from a peer.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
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
