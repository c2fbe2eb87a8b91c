//! Metric primitives: counters, gauges, histograms and timers. Updates are relaxed atomic adds, so
//! values read together are only approximately consistent.
//!
//! The clock is used only for measurement and never affects the state.
#![allow(clippy::disallowed_methods)]

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

/// A counter that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds one.
    pub fn inc(&self) {
        self.add(1);
    }
    /// Adds `more`.
    pub fn add(&self, more: u64) {
        self.0.fetch_add(more, Relaxed);
    }
    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// Number of operations in progress.
#[derive(Debug, Default)]
pub struct Inflight(AtomicU64);

/// An operation in progress. It ends when this is dropped.
pub struct InflightGuard<'a>(&'a Inflight);

impl Inflight {
    /// Counts an operation until the returned value is dropped.
    pub fn begin(&self) -> InflightGuard<'_> {
        self.0.fetch_add(1, Relaxed);
        InflightGuard(self)
    }
    /// The current number.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Drop for InflightGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}

/// A histogram. Most have exponential buckets, like etcd's.
#[derive(Debug)]
pub struct Histogram {
    bounds: Box<[f64]>,
    /// One count for each bound, and one for numbers beyond the last.
    counts: Box<[AtomicU64]>,
    sum: AtomicU64,
    /// Observed numbers are divided by this to get the unit of the bounds.
    scale: f64,
}

/// The content of a histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramSnapshot {
    /// Each upper bound, and how many numbers are not above it.
    pub buckets: Vec<(f64, u64)>,
    /// How many numbers were observed.
    pub count: u64,
    /// Their sum, in the unit of the bounds.
    pub sum: f64,
}

impl Histogram {
    /// A histogram for plain numbers, with `buckets` bounds that double from `first` on.
    pub fn numbers(first: f64, buckets: i32) -> Self {
        let bounds: Vec<f64> = (0..buckets).map(|power| first * 2f64.powi(power)).collect();
        Self { scale: 1.0, ..Self::seconds_within(&bounds) }
    }

    /// A histogram for durations, with these bounds in seconds.
    pub fn seconds_within(bounds: &[f64]) -> Self {
        let counts = (0..=bounds.len()).map(|_| AtomicU64::new(0)).collect();
        Self { bounds: bounds.into(), counts, sum: AtomicU64::new(0), scale: 1e6 }
    }

    /// A histogram for durations, with bounds in seconds.
    pub fn seconds(first: f64, buckets: i32) -> Self {
        Self { scale: 1e6, ..Self::numbers(first, buckets) }
    }

    /// Adds a number.
    pub fn observe(&self, number: u64) {
        let value = number as f64 / self.scale;
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.counts[bucket].fetch_add(1, Relaxed);
        self.sum.fetch_add(number, Relaxed);
    }

    /// Adds a duration, for a histogram made by [`Self::seconds`].
    pub fn took(&self, duration: Duration) {
        self.observe(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    /// Everything observed so far.
    pub fn observed(&self) -> HistogramSnapshot {
        let counts: Vec<u64> = self.counts.iter().map(|count| count.load(Relaxed)).collect();
        let mut count = 0;
        let buckets = self
            .bounds
            .iter()
            .zip(&counts)
            .map(|(bound, within)| {
                count += within;
                (*bound, count)
            })
            .collect();
        let beyond = counts.last().copied().unwrap_or(0);
        HistogramSnapshot {
            buckets,
            count: count + beyond,
            sum: self.sum.load(Relaxed) as f64 / self.scale,
        }
    }
}

/// Measures how long something takes.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(Instant);

impl Stopwatch {
    /// Starts to measure.
    pub fn start() -> Self {
        Self(Instant::now())
    }
    /// The time since the start.
    pub fn elapsed(self) -> Duration {
        self.0.elapsed()
    }
    /// The time since the start in whole milliseconds.
    pub fn millis(self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Tracks when the oldest unread revision was published. It is lock-free, for one publisher and one
/// reader, and reuses the publisher's clock reading.
#[derive(Debug)]
pub struct PublishTimer {
    begin: Instant,
    /// 0 while the reader is caught up.
    revision: AtomicI64,
    micros: AtomicU64,
}

impl Default for PublishTimer {
    fn default() -> Self {
        Self { begin: Instant::now(), revision: AtomicI64::new(0), micros: AtomicU64::new(0) }
    }
}

impl PublishTimer {
    /// Records that a revision was published `took` after `watch` was started.
    pub fn published(&self, revision: i64, watch: Stopwatch, took: Duration) {
        if self.revision.load(Acquire) == 0 {
            let at = (watch.0 + took).saturating_duration_since(self.begin);
            self.micros.store(u64::try_from(at.as_micros()).unwrap_or(u64::MAX), Relaxed);
            self.revision.store(revision, Release);
        }
    }

    /// When `from`, or the first revision recorded after it, was published. In a race a revision
    /// may be delivered before it is recorded; the next one is then not recorded.
    pub fn since(&self, from: i64) -> Option<Instant> {
        let revision = self.revision.load(Acquire);
        if revision == 0 {
            return None;
        }
        let at = self.begin.checked_add(Duration::from_micros(self.micros.load(Relaxed)));
        self.revision.store(0, Release);
        at.filter(|_| revision >= from)
    }
}

/// Durations of one kind of operation, separated by success.
#[derive(Debug)]
pub struct Outcomes {
    /// Durations of the operations that succeeded.
    pub success: Histogram,
    /// Durations of the operations that failed.
    pub failure: Histogram,
}

impl Outcomes {
    /// See [`Histogram::seconds`].
    pub fn seconds(first: f64, buckets: i32) -> Self {
        Self {
            success: Histogram::seconds(first, buckets),
            failure: Histogram::seconds(first, buckets),
        }
    }
    /// Adds the duration of an operation.
    pub fn took(&self, success: bool, duration: Duration) {
        if success { &self.success } else { &self.failure }.took(duration);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_on_a_bound_counts_below_it() {
        let histogram = Histogram::seconds(0.001, 3);
        for micros in [0, 1000, 1001, 4000, 4001] {
            histogram.observe(micros);
        }
        let observed = histogram.observed();
        assert_eq!(observed.buckets, [(0.001, 2), (0.002, 3), (0.004, 4)]);
        assert_eq!((observed.count, observed.sum), (5, 0.010002));
    }

    #[test]
    fn the_oldest_unread_revision_is_timed() {
        let (unread, watch) = (PublishTimer::default(), Stopwatch::start());
        let publish =
            |revision, millis| unread.published(revision, watch, Duration::from_millis(millis));
        assert_eq!(unread.since(1), None);
        publish(7, 10);
        publish(8, 20);
        let first = unread.since(7).expect("it was noted");
        assert_eq!(unread.since(9), None, "once");
        publish(9, 30);
        let (next, apart) = (unread.since(9).expect("it was noted"), Duration::from_millis(20));
        assert!((next - first).abs_diff(apart) <= Duration::from_micros(1));
        publish(10, 40);
        assert_eq!(unread.since(11), None, "it was handed out already");
    }
}
