//! Timer coalescing: periodic tasks sleep until the same instants, so that they share one wake-up.
//! On an idle member, waking a thread costs more than the checks that it runs.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The interval between pings, and between the checks of background tasks.
pub const INTERVAL: Duration = Duration::from_millis(250);

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Sleeps until the next tick, so for at most [`INTERVAL`].
pub async fn next() {
    every(INTERVAL).await;
}

/// Sleeps until the next multiple of `period`.
pub async fn every(period: Duration) {
    tokio::time::sleep(remaining(ORIGIN.elapsed(), period)).await;
}

fn remaining(elapsed: Duration, period: Duration) -> Duration {
    let passed = elapsed.as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
    period - Duration::from_nanos(passed as u64)
}

#[test]
fn a_sleep_ends_at_the_next_multiple() {
    let sleep = |elapsed| remaining(Duration::from_millis(elapsed), INTERVAL).as_millis();
    assert_eq!([0, 1, 249, 250, 1010].map(sleep), [250, 249, 1, 250, 240]);
}
