//! Progress reporting for long operations, and backoff for the log lines that report it.
//!
//! The clock is used only for measurement and never affects the state.

use crate::measure::Stopwatch;
use parking_lot::Mutex;
use std::fmt::Write as _;
use std::time::Duration;

/// Seconds after which an ongoing condition is logged again: soon enough to be noticed, yet too
/// rarely to fill a disk overnight.
const REPORT_AFTER_SECS: [u64; 5] = [2, 5, 15, 30, 60];
/// After that the interval doubles, up to this.
const MAX_REPORT_INTERVAL_SECS: u64 = 600;
/// No estimate of the remaining time is given before this.
const ESTIMATED_AFTER: Duration = Duration::from_secs(1);

/// Schedules repeated log lines about an ongoing condition, at growing intervals.
#[derive(Clone, Copy, Debug)]
pub struct LogBackoff {
    since: Stopwatch,
    next_secs: u64,
}

impl Default for LogBackoff {
    fn default() -> Self {
        Self::after(REPORT_AFTER_SECS[0])
    }
}

impl LogBackoff {
    /// Starts now; first due after `first_secs`.
    pub fn after(first_secs: u64) -> Self {
        Self { since: Stopwatch::start(), next_secs: first_secs }
    }

    /// Whether a report is due. If so, schedules the next one.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.left().is_zero();
        while self.left().is_zero() {
            self.next_secs = following(self.next_secs);
        }
        is_due
    }

    /// The time until it is due.
    pub fn left(&self) -> Duration {
        Duration::from_secs(self.next_secs).saturating_sub(self.since.elapsed())
    }

    /// The time since it began.
    pub fn elapsed(&self) -> Duration {
        self.since.elapsed()
    }
}

fn following(secs: u64) -> u64 {
    let early = REPORT_AFTER_SECS.into_iter().find(|next| *next > secs);
    early.unwrap_or_else(|| secs.saturating_add(secs.min(MAX_REPORT_INTERVAL_SECS)))
}

/// The progress of one long operation, if any is running. The worker updates it.
#[derive(Debug, Default)]
pub struct ProgressTracker(Mutex<Option<Stage>>);

#[derive(Clone, Copy, Debug)]
struct Stage {
    activity: &'static str,
    since: Stopwatch,
    /// The progress when the stage began, e.g. for a resumed snapshot transfer.
    begun_at: u64,
    done: u64,
    /// 0 if unknown.
    total: u64,
    bytes: u64,
}

impl ProgressTracker {
    /// Starts a stage at `done` of `total`, in the caller's unit. A `total` of 0 means unknown.
    pub fn begin(&self, activity: &'static str, done: u64, total: u64) {
        *self.0.lock() = Some(Stage {
            activity,
            since: Stopwatch::start(),
            begun_at: done,
            done,
            total,
            bytes: 0,
        });
    }

    /// Sets the progress to `done` and adds `bytes` to the bytes processed.
    pub fn reached(&self, done: u64, bytes: u64) {
        if let Some(stage) = &mut *self.0.lock() {
            (stage.done, stage.bytes) = (done, stage.bytes + bytes);
        }
    }

    /// Ends the operation.
    pub fn end(&self) {
        *self.0.lock() = None;
    }

    /// The part that is done, from 0 to 1; 0 if idle.
    pub fn ratio(&self) -> f64 {
        let ratio = |stage: Stage| stage.done.min(stage.total) as f64 / stage.total.max(1) as f64;
        self.0.lock().map_or(0.0, ratio)
    }

    /// Describes the activity, its progress and the estimated time left; `None` if idle.
    pub fn describe(&self) -> Option<String> {
        let stage = *self.0.lock();
        stage.map(|stage| stage.describe(stage.since.elapsed()))
    }
}

impl Stage {
    fn describe(&self, elapsed: Duration) -> String {
        let mut text = self.activity.to_owned();
        let done = self.done.min(self.total);
        let percent = (u128::from(done) * 100).checked_div(u128::from(self.total));
        let bytes = (self.bytes > 0).then(|| format!("{} MiB", self.bytes >> 20));
        // Writing to a String can't fail.
        let _ = match (percent, bytes) {
            (Some(percent), Some(bytes)) => write!(text, ": {percent} % ({bytes} so far)"),
            (Some(percent), None) => write!(text, ": {percent} %"),
            (None, Some(bytes)) => write!(text, ": {bytes} so far"),
            (None, None) => Ok(()),
        };
        let fresh = done.saturating_sub(self.begun_at);
        if fresh > 0 && elapsed >= ESTIMATED_AFTER {
            let left = elapsed.as_secs_f64() * (self.total - done) as f64 / fresh as f64;
            let _ = write!(
                text,
                ", about {} left",
                format_duration(Duration::try_from_secs_f64(left).unwrap_or(Duration::MAX))
            );
        }
        text
    }
}

/// Formats a rounded duration: `12 s`, `3 min`, `2 h 5 min`.
pub fn format_duration(time: Duration) -> String {
    let secs = time.as_secs().saturating_add(u64::from(time.subsec_millis() >= 500));
    match secs {
        0..90 => format!("{secs} s"),
        90..5400 => format!("{} min", (secs + 30) / 60),
        _ => format!("{} h {} min", secs / 3600, secs % 3600 / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_back_off() {
        let mut times = vec![REPORT_AFTER_SECS[0]];
        while times.len() < 12 {
            times.push(following(times[times.len() - 1]));
        }
        assert_eq!(times, [2, 5, 15, 30, 60, 120, 240, 480, 960, 1560, 2160, 2760]);
        assert!(!LogBackoff::default().is_due());
        let mut at_once = LogBackoff::after(0);
        assert!(at_once.is_due() && !at_once.is_due());
    }

    #[test]
    fn progress_is_formatted() {
        let stage = |begun_at, done, total, bytes| Stage {
            activity: "reading",
            since: Stopwatch::start(),
            begun_at,
            done,
            total,
            bytes,
        };
        let after = |stage: Stage, secs| stage.describe(Duration::from_secs(secs));
        assert_eq!(after(stage(0, 0, 0, 0), 9), "reading");
        assert_eq!(after(stage(0, 0, 0, 7_900_000), 9), "reading: 7 MiB so far");
        assert_eq!(
            after(stage(0, 25, 100, 5 << 20), 10),
            "reading: 25 % (5 MiB so far), about 30 s left"
        );
        assert_eq!(after(stage(50, 75, 100, 0), 10), "reading: 75 %, about 10 s left");
        assert_eq!(after(stage(0, 25, 100, 0), 0), "reading: 25 %", "too early to say");
        assert_eq!(after(stage(0, 200, 100, 0), 10), "reading: 100 %, about 0 s left");
        assert_eq!(
            after(stage(0, 1, u64::MAX, 0), 3600).split(", about ").next(),
            Some("reading: 0 %")
        );
    }

    #[test]
    fn durations_are_rounded() {
        let formatted =
            [0, 89, 90, 3600, 7500].map(|secs| format_duration(Duration::from_secs(secs)));
        assert_eq!(formatted, ["0 s", "89 s", "2 min", "60 min", "2 h 5 min"]);
    }

    #[test]
    fn progress_is_reported_until_the_end() {
        let progress = ProgressTracker::default();
        progress.reached(1, 1);
        assert_eq!(progress.describe(), None);
        progress.begin("reading", 0, 10);
        progress.reached(5, 0);
        assert_eq!(progress.describe().as_deref(), Some("reading: 50 %"));
        progress.end();
        assert_eq!(progress.describe(), None);
    }
}
