//! Disk metrics and slow-disk detection: fdatasync counts and latencies, in etcd's buckets (14,
//! doubling from 1 ms).
//!
//! The clock is used only for measurement and never affects the state.
#![allow(clippy::disallowed_methods)]

use crate::measure::{Counter, Histogram};
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The values are cumulative since the start of the process.
#[derive(Debug)]
pub struct EngineMetrics {
    /// Seconds taken to put the log frames of one sync into sled.
    pub log_writes: Histogram,
    /// Bytes of these log frames.
    pub log_bytes: Counter,
    /// Seconds taken by each fdatasync.
    pub syncs: Histogram,
    /// Seconds taken to write and sync everything that one sync makes durable, log and state.
    pub commits: Histogram,
    /// The part of `commits` before the sync: everything is put into sled.
    pub inserts: Histogram,
    /// Seconds for which each defragmentation's cutover blocked writes.
    pub moves: Histogram,
    recent: Mutex<RecentSyncs>,
}

/// A slower fdatasync is logged, as in etcd.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_secs(1);
/// This many consecutive slow syncs indicate a slow disk.
const SLOW_SYNC_STREAK: usize = 3;

/// The last syncs, and the one that is running.
#[derive(Debug, Default)]
struct RecentSyncs {
    running: Option<Instant>,
    /// Since when the writer has been working on segments without finishing a sync.
    writing: Option<Instant>,
    /// Since when a probe of the idle disk has been running.
    probing: Option<Instant>,
    /// When each sync began and how long it took, the oldest first.
    last: std::collections::VecDeque<(Instant, Duration)>,
}

impl RecentSyncs {
    fn is_slow(&self, now: Instant, slow: Duration, stall: Duration) -> bool {
        if self.running.or(self.writing).is_some_and(|began| now - began >= stall) {
            return true;
        }
        self.last.len() == SLOW_SYNC_STREAK && self.last.iter().all(|(_, took)| *took >= slow)
    }

    fn record(&mut self, began: Instant, took: Duration) {
        self.last.push_back((began, took));
        if self.last.len() > SLOW_SYNC_STREAK {
            self.last.pop_front();
        }
    }
}

impl EngineMetrics {
    /// Records that an fdatasync begins.
    pub fn syncing(&self) {
        self.recent.lock().running = Some(Instant::now());
    }

    /// Records whether the writer is in a call that a stalled disk blocks. Returns whether it was.
    pub(super) fn set_writing(&self, is_writing: bool) -> bool {
        std::mem::replace(&mut self.recent.lock().writing, is_writing.then(Instant::now)).is_some()
    }

    /// A probe counts as a sync, so that an idle disk can prove that it is quick again.
    pub(super) fn set_probing(&self, is_probing: bool) {
        let mut recent = self.recent.lock();
        if let Some(began) = std::mem::replace(&mut recent.probing, is_probing.then(Instant::now)) {
            recent.record(began, began.elapsed());
        }
    }

    /// Whether a write, a sync or a probe has been running for `timeout`.
    pub fn hangs(&self, timeout: Duration) -> bool {
        let recent = self.recent.lock();
        let mut running = [recent.running, recent.writing, recent.probing].into_iter().flatten();
        running.any(|began| began.elapsed() >= timeout)
    }

    /// Whether a sync has ended within `period`.
    pub fn has_synced_within(&self, period: Duration) -> bool {
        self.recent.lock().last.back().is_some_and(|(began, took)| began.elapsed() < *took + period)
    }

    /// Whether the disk is slow: the last three syncs each took at least `slow`, however long ago,
    /// or one has been running for `stall`.
    pub fn is_slow(&self, slow: Duration, stall: Duration) -> bool {
        self.recent.lock().is_slow(Instant::now(), slow, stall)
    }

    /// Records the end of the running fdatasync and logs it if slow, with etcd's message, which
    /// operators search for.
    pub fn fdatasynced(&self, took: Duration) {
        if took > SLOW_SYNC_THRESHOLD {
            tracing::warn!(?took, expected_duration = ?SLOW_SYNC_THRESHOLD, "slow fdatasync");
        }
        self.synced(took);
    }

    /// Records that what began with [`Self::syncing`] has ended, and how long it took.
    pub fn synced(&self, took: Duration) {
        let mut recent = self.recent.lock();
        recent.writing = recent.writing.map(|_| Instant::now());
        if let Some(began) = recent.running.take() {
            recent.record(began, took);
        }
        drop(recent);
        self.syncs.took(took);
    }
}

impl Default for EngineMetrics {
    fn default() -> Self {
        let disk = || Histogram::seconds(0.001, 14);
        Self {
            log_writes: disk(),
            log_bytes: Counter::default(),
            syncs: disk(),
            commits: disk(),
            inserts: disk(),
            moves: disk(),
            recent: Mutex::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_after_a_streak_or_a_stall() {
        let (slow, stall) = (Duration::from_secs(1), Duration::from_secs(5));
        let begin = Instant::now();
        let at = |secs: u64| begin + Duration::from_secs(secs);
        let took = |last: &[(u64, u64)], running: Option<u64>| RecentSyncs {
            probing: None,
            running: running.map(at),
            writing: None,
            last: last
                .iter()
                .map(|(began, took)| (at(*began), Duration::from_secs(*took)))
                .collect(),
        };
        assert!(!took(&[], None).is_slow(at(9), slow, stall));
        assert!(!took(&[(0, 2), (2, 2)], None).is_slow(at(4), slow, stall), "two are not a streak");
        assert!(took(&[(0, 2), (2, 2), (4, 2)], None).is_slow(at(6), slow, stall));
        assert!(
            !took(&[(0, 2), (2, 0), (4, 2)], None).is_slow(at(6), slow, stall),
            "one was quick"
        );
        assert!(took(&[(0, 2), (2, 2), (4, 2)], None).is_slow(at(60), slow, stall), "it is idle");
        assert!(!took(&[], Some(0)).is_slow(at(4), slow, stall));
        assert!(took(&[], Some(0)).is_slow(at(5), slow, stall));
    }

    #[test]
    fn a_quick_probe_ends_the_streak() {
        let (metrics, hour) = (EngineMetrics::default(), Duration::from_hours(1));
        for _ in 0..SLOW_SYNC_STREAK {
            metrics.syncing();
            metrics.synced(hour);
        }
        assert!(metrics.is_slow(hour, hour));
        metrics.set_probing(true);
        metrics.set_probing(false);
        assert!(!metrics.is_slow(hour, hour));
    }
}
