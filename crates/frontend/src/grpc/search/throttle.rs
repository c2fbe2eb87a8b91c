//! CPU throttling for searches, to protect other requests. A member's searches take turns in time
//! slices, so together they use at most one core. All of them sleep after each slice, because there
//! may be no other core.

use parking_lot::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Length of a time slice: the longest that another thread waits for the core.
const TIME_SLICE: Duration = Duration::from_millis(4);
/// Sleep after each slice. It is long enough for a put, and costs searches only a fifth.
const SLEEP_TIME: Duration = Duration::from_millis(1);

/// Throttles one search, on a thread that may block.
pub struct SearchThrottle<'a> {
    cancelled: &'a CancellationToken,
    guard: MutexGuard<'a, ()>,
    since: Instant,
}

impl<'a> SearchThrottle<'a> {
    /// Waits for the first time slice. `cancelled` stops the search.
    pub fn new(slice: &'a Mutex<()>, cancelled: &'a CancellationToken) -> Self {
        Self { cancelled, guard: slice.lock(), since: Instant::now() }
    }

    /// Must be called often, and with no lock held.
    pub fn yield_if_due(&mut self) {
        if self.since.elapsed() >= TIME_SLICE {
            std::thread::sleep(SLEEP_TIME);
            // Hand the lock to the longest waiter.
            MutexGuard::bump(&mut self.guard);
            self.since = Instant::now();
        }
    }

    /// Yields if the slice is over, and returns whether the search is still wanted.
    pub fn should_continue(&mut self) -> bool {
        self.yield_if_due();
        !self.cancelled.is_cancelled()
    }
}
