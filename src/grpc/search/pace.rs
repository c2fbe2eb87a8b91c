//! CPU throttling for searches, to protect other requests. A member's searches take turns in time
//! slices, so together they use at most one core. All of them sleep after each slice, because there
//! may be no other core.

use parking_lot::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Length of a time slice: the longest that another thread waits for the core.
const WORK: Duration = Duration::from_millis(4);
/// Sleep after each slice. It is long enough for a put, and costs searches only a fifth.
const REST: Duration = Duration::from_millis(1);

static TURN: Mutex<()> = Mutex::new(());

/// Throttles one search, on a thread that may block.
pub struct Pace<'a> {
    gone: &'a CancellationToken,
    turn: MutexGuard<'static, ()>,
    since: Instant,
}

impl<'a> Pace<'a> {
    /// Waits for the first time slice. `cancelled` stops the search.
    pub fn new(gone: &'a CancellationToken) -> Self {
        Self { gone, turn: TURN.lock(), since: Instant::now() }
    }

    /// Must be called often, and with no lock held.
    pub fn rest(&mut self) {
        if self.since.elapsed() >= WORK {
            std::thread::sleep(REST);
            // Hand the lock to the longest waiter.
            MutexGuard::bump(&mut self.turn);
            self.since = Instant::now();
        }
    }

    /// Yields if the slice is over, and returns whether the search is still wanted.
    pub fn goes_on(&mut self) -> bool {
        self.rest();
        !self.gone.is_cancelled()
    }
}
