//! Sets the pace of searches, so that nobody else notices them. All searches of a member work by
//! turns, so they take one core at most. After each turn nobody searches for a while, for there may
//! be no other core.

use parking_lot::{Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How long a search works at a time. Whoever wants its core waits so long at most.
const WORK: Duration = Duration::from_millis(4);
/// How long nobody searches after a turn. A put takes less, and searches lose only a fifth.
const REST: Duration = Duration::from_millis(1);

static TURN: Mutex<()> = Mutex::new(());

/// The work of one search, on a thread that may sleep.
pub struct Pace<'a> {
    gone: &'a CancellationToken,
    turn: MutexGuard<'static, ()>,
    since: Instant,
}

impl<'a> Pace<'a> {
    /// Waits for the first turn. The work ends when its client has `gone`.
    pub fn new(gone: &'a CancellationToken) -> Self {
        Self { gone, turn: TURN.lock(), since: Instant::now() }
    }

    /// Must be called often, and while nothing is locked.
    pub fn rest(&mut self) {
        if self.since.elapsed() >= WORK {
            std::thread::sleep(REST);
            // Whoever has waited longest goes on.
            MutexGuard::bump(&mut self.turn);
            self.since = Instant::now();
        }
    }

    /// Rests if it is time, and says whether the work is still wanted.
    pub fn goes_on(&mut self) -> bool {
        self.rest();
        !self.gone.is_cancelled()
    }
}
