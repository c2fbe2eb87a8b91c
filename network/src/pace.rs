//! Decides when queued proposals are handed over to the leader.
//!
//! Each hand-over wakes a chain of threads on every member, and ends in a sync. That costs as much
//! as dozens of small puts. With few clients it cannot be helped, because each waits for its
//! response. With many, the others keep the cluster busy, so a proposal can wait a moment for
//! others to join it. For example, 1,000 clients are served in batches of about 250, and not one
//! connection's few requests at a time.
//!
//! A proposal waits only if all of these hold, so the waiting ends with the load that caused it:
//!
//! - At least [`MIN_CLIENTS`] requests were in flight at once, within the last [`PEAK_PERIOD`].
//! - The previous batch was not much smaller than that peak, so those clients are still writing.
//! - That batch left less than [`MAX_DELAY`] ago. So a lone request never waits.
//! - There are at least [`MANY_CLIENTS`], or they have written [`MIN_ROUNDS`] times each. That
//!   count starts again after a gap of [`MAX_DELAY`], so a small burst on an idle member does not
//!   wait. It also starts again after a wait that timed out, so the writes that follow such a burst
//!   seldom wait.
//!
//! A batch also leaves when no proposal has joined it for [`MAX_PAUSE`]. So if all this is wrong,
//! for example when the load ends, the last requests lose only a few milliseconds.

use std::time::Duration;
use tokio::time::Instant;

/// Fewer clients would run out of work while some of them wait.
const MIN_CLIENTS: usize = 48;
/// A burst of this many requests takes so long that a wait at its end matters little.
const MANY_CLIENTS: usize = 80;
/// Clients that have come back this often will probably come back again.
const MIN_ROUNDS: usize = 2;
/// A batch leaves once it has one in this many clients' requests. The others are then on their way
/// through the cluster, or back to their clients.
const BATCHES_IN_FLIGHT: usize = 3;
/// A batch with fewer than one in this many clients' requests ends the waiting.
const MAX_CLIENTS_PER_PROPOSAL: usize = 20;
/// The longest time from one batch to the next.
const MAX_DELAY: Duration = Duration::from_millis(10);
/// A pause of this length between proposals ends a batch.
pub const MAX_PAUSE: Duration = Duration::from_millis(5);
/// How long the number of clients is remembered.
const PEAK_PERIOD: Duration = Duration::from_millis(500);

/// The recent load of one member's clients.
pub struct Pace {
    /// The most requests in flight at once, and when that was seen.
    peak: usize,
    peak_at: Instant,
    last_batch: usize,
    last_batch_at: Instant,
    /// The proposals that have left since the last gap of [`MAX_DELAY`], or the last wait in vain.
    streak: usize,
}

/// A wait for more proposals.
#[derive(Debug, PartialEq, Eq)]
pub struct Hold {
    /// It ends at this time,
    pub until: Instant,
    /// or once this many proposals are queued.
    pub proposals: usize,
}

impl Pace {
    /// The pace of a member that has had no load.
    pub fn new(now: Instant) -> Self {
        Self { peak: 0, peak_at: now, last_batch: 0, last_batch_at: now, streak: 0 }
    }

    /// Records a hand-over of `batch` proposals, while `in_flight` requests wait for results.
    pub fn record(&mut self, batch: usize, in_flight: usize, now: Instant) {
        if in_flight >= self.peak || now - self.peak_at > PEAK_PERIOD {
            self.peak = in_flight;
            self.peak_at = now;
        }
        self.last_batch = batch;
        self.last_batch_at = now;
        self.streak = self.streak.saturating_add(batch);
    }

    /// Records that a wait has ended before its proposals came.
    pub fn waited_in_vain(&mut self) {
        self.streak = 0;
    }

    /// How the batch waits whose first proposal has just arrived; `None` if it leaves at once.
    pub fn hold(&mut self, now: Instant) -> Option<Hold> {
        let until = self.last_batch_at + MAX_DELAY;
        if now >= until {
            self.streak = 0;
            return None;
        }
        let is_busy = self.peak >= MIN_CLIENTS
            && self.last_batch * MAX_CLIENTS_PER_PROPOSAL >= self.peak
            && (self.peak >= MANY_CLIENTS || self.streak >= MIN_ROUNDS * self.peak);
        is_busy.then_some(Hold { until, proposals: self.peak / BATCHES_IN_FLIGHT })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn under_load(now: Instant) -> Pace {
        let mut pace = Pace::new(now);
        pace.record(100, 900, now);
        pace
    }

    #[test]
    fn many_clients_wait_for_a_third_of_them() {
        let now = Instant::now();
        let hold = Hold { until: now + MAX_DELAY, proposals: 300 };
        assert_eq!(under_load(now).hold(now + MILLISECOND), Some(hold));
    }

    #[test]
    fn a_lone_request_never_waits() {
        let now = Instant::now();
        assert_eq!(under_load(now).hold(now + MAX_DELAY), None);
        let mut pace = under_load(now);
        pace.record(1, 1, now);
        assert_eq!(pace.hold(now), None);
    }

    #[test]
    fn a_few_dozen_clients_wait_only_once_they_have_come_back() {
        let mut now = Instant::now();
        let mut pace = Pace::new(now);
        // Whether each of these batches of 16 has waited, after a gap.
        let mut waits = |batches: usize| {
            now += MAX_DELAY;
            let batch = |_| {
                let has_waited = pace.hold(now).is_some();
                pace.record(16, 64, now);
                now += MILLISECOND;
                has_waited
            };
            (0..batches).map(batch).collect::<Vec<_>>()
        };
        for _burst in 0..10 {
            assert_eq!(waits(4), [false; 4]);
        }
        assert_eq!(waits(20), [&[false; 8][..], &[true; 12]].concat());
        assert_eq!(waits(4), [false; 4]);
    }

    proptest! {
        /// Whatever the load was, and however the remaining clients behave.
        #[test]
        fn the_waiting_ends_with_the_load(
            before in prop::collection::vec((1..=256_usize, 1..5000_usize), 1..20),
            after in prop::collection::vec((1..MIN_CLIENTS, 1..20_u32), 600),
        ) {
            let mut now = Instant::now();
            let mut pace = Pace::new(now);
            for (batch, in_flight) in before {
                now += MILLISECOND;
                pace.record(batch, in_flight, now);
            }
            let ended = now;
            for (clients, millis) in after {
                now += MILLISECOND * millis;
                pace.record(clients, clients, now);
                prop_assert!(pace.hold(now).is_none() || now - ended <= PEAK_PERIOD);
            }
        }
    }
}
