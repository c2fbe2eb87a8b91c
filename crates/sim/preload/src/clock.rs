//! The clocks of a process, derived from the simulated time.

use rusd_sim::protocol::{Nanos, SECOND};

const MILLION: u128 = 1_000_000;
/// The monotonic clock at the start of a run. Programs subtract from it, so it can't be 0.
const UPTIME: Nanos = 1_000_000 * SECOND;
/// The wall clock at the start of a run: 2030-01-01 00:00 UTC.
const START_UNIX_SECS: i64 = 1_893_456_000;

#[derive(Default)]
pub struct Clock {
    pub slow_ppm: u32,
    pub wall_error_secs: i64,
    /// For how long the host has slept in all.
    pub slept: Nanos,
}

impl Clock {
    /// What a clock shows at the simulated time `now`.
    pub fn read(&self, clock: libc::clockid_t, now: Nanos) -> Nanos {
        let elapsed = |time: Nanos| (u128::from(time) * self.rate() / MILLION) as Nanos;
        match clock {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => {
                (START_UNIX_SECS + self.wall_error_secs) as Nanos * SECOND + elapsed(now)
            }
            _ => UPTIME + elapsed(now - self.slept),
        }
    }

    /// The simulated time at which the clocks have advanced by `span`.
    pub fn after(&self, now: Nanos, span: Nanos) -> Nanos {
        let span = (u128::from(span) * MILLION).div_ceil(self.rate());
        now.saturating_add(span.try_into().unwrap_or(Nanos::MAX))
    }

    fn rate(&self) -> u128 {
        MILLION - u128::from(self.slow_ppm)
    }
}

pub fn nanos(time: &libc::timespec) -> Nanos {
    (time.tv_sec as Nanos).saturating_mul(SECOND).saturating_add(time.tv_nsec as Nanos)
}
