//! Watch delivery latency: the time from a revision's publication until a stream dequeues its
//! events. Late events are logged with the client and the cause.
//!
//! This costs at most one clock read per dispatcher step. The store supplies the publication time
//! of the step's oldest revision, and a stream reads the clock anyway when it dequeues.

use crate::client_stats::{ClientConn, ClientCounter};
use rusd_storage::measure::Histogram;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Events delayed for longer are late.
pub const LATE_THRESHOLD: Duration = Duration::from_secs(1);
/// Histogram bucket bounds, in seconds.
const BUCKET_BOUNDS: [f64; 12] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 10.0, 60.0];

/// Minimum gap between recorded publication times. Revisions in between get the earlier time.
const PUBLISH_TIME_RESOLUTION: Duration = Duration::from_millis(250);
/// Number of publication times kept. They cover at least a minute.
const MAX_PUBLISH_TIMES: usize = 256;

/// When a batch's events started waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingSince {
    /// Publication time of the oldest event, or the time the watch started or the stream fell
    /// behind, if that is later.
    pub at: Instant,
    /// Whether its watchers were synced. Otherwise they read from history.
    pub kept_up: bool,
}

/// Recent publication times, for measuring the delay of unsynced watchers.
#[derive(Debug, Default)]
pub struct PublishTimes(VecDeque<(i64, Instant)>);

impl PublishTimes {
    /// Records that the revisions from `revision` on were published no earlier than `at`.
    pub fn record(&mut self, revision: i64, at: Instant) {
        if self
            .0
            .back()
            .is_some_and(|(_, last)| at.saturating_duration_since(*last) < PUBLISH_TIME_RESOLUTION)
        {
            return;
        }
        if self.0.len() >= MAX_PUBLISH_TIMES {
            self.0.pop_front();
        }
        self.0.push_back((revision, at));
    }

    /// A revision's publication time, or slightly earlier. `None` if it is too old.
    pub fn at(&self, revision: i64) -> Option<Instant> {
        let after = self.0.partition_point(|(first, _)| *first <= revision);
        after.checked_sub(1).and_then(|at| self.0.get(at)).map(|(_, at)| *at)
    }
}

/// Delay histograms over all streams.
#[derive(Debug)]
pub struct DelayMetrics {
    /// Delays of synced watchers.
    pub kept_up: Histogram,
    /// Delays of watchers that had to read history.
    pub caught_up: Histogram,
}

impl Default for DelayMetrics {
    fn default() -> Self {
        let times = || Histogram::seconds_within(&BUCKET_BOUNDS);
        Self { kept_up: times(), caught_up: times() }
    }
}

/// Events that a stream has dequeued.
#[derive(Debug)]
pub struct DequeuedEvents {
    /// When they started waiting.
    pub since: PendingSince,
    /// Number of events.
    pub events: usize,
}

/// Measures one stream's event delays, and logs when they become late.
#[derive(Debug)]
pub struct DelayTracker {
    caller: Option<Arc<ClientConn>>,
    /// When the stream last became idle.
    idle: Instant,
    /// Whether the last events were late. Only the transition is logged.
    is_late: bool,
}

impl DelayTracker {
    /// Creates an idle tracker; `caller` is `None` for an internal stream.
    pub fn new(caller: Option<Arc<ClientConn>>, now: Instant) -> Self {
        Self { caller, idle: now, is_late: false }
    }

    /// Records that the stream has nothing left to send.
    pub fn on_idle(&mut self, now: Instant) {
        self.idle = now;
    }

    /// Records batches dequeued together. The first has waited longest and decides whether the
    /// stream is late.
    pub fn on_dequeue(&mut self, taken: &[DequeuedEvents], now: Instant, delays: &DelayMetrics) {
        let waited = |since: &PendingSince| now.saturating_duration_since(since.at);
        let mut late_events = 0;
        for DequeuedEvents { since, events } in taken {
            if since.kept_up { &delays.kept_up } else { &delays.caught_up }.took(waited(since));
            late_events += if waited(since) > LATE_THRESHOLD { *events } else { 0 };
        }
        let Some(DequeuedEvents { since, .. }) = taken.first() else { return };
        let waited = waited(since);
        if waited <= LATE_THRESHOLD {
            self.is_late = false;
            return;
        }
        // Blame the client if the stream spent over half of the wait sending earlier events.
        let by_client = self.idle.saturating_duration_since(since.at) > waited / 2;
        let reason = match (by_client, since.kept_up) {
            (true, _) => "slow consumer: the client takes them slowly",
            (false, true) => "slow dispatch: this member was slow to hand them out",
            (false, false) => "they had to be read from history",
        };
        self.report_late(waited, late_events, by_client, reason);
    }

    /// Records the events left behind when the stream closes.
    pub fn on_close(&mut self, left: &DequeuedEvents, now: Instant) {
        let waited = now.saturating_duration_since(left.since.at);
        if waited > LATE_THRESHOLD {
            self.report_late(
                waited,
                left.events,
                true,
                "disconnected: the client has left without taking them",
            );
        }
    }

    fn report_late(&mut self, waited: Duration, events: usize, by_client: bool, reason: &str) {
        // Internal watches, used by the Lock and Election services, are read immediately.
        let Some(caller) = &self.caller else { return };
        let client = caller.client();
        if by_client {
            client.add(ClientCounter::LateEvents, events as u64);
        }
        if !std::mem::replace(&mut self.is_late, true) {
            let late = format!("{waited:.1?}");
            tracing::warn!(
                remote = &*caller.remote,
                user = client.user,
                late,
                events,
                reason,
                "watch events came late"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_stats::ClientStats;

    #[tokio::test(start_paused = true)]
    async fn a_stream_stays_late_while_its_oldest_batch_is() {
        let caller = Arc::new(ClientStats::default()).connected(
            rusd_transport::Address::Unix,
            "slow".into(),
            "",
        );
        let (begin, delays) = (Instant::now(), DelayMetrics::default());
        let (mut tracker, now) =
            (DelayTracker::new(Some(caller), begin), begin + 3 * LATE_THRESHOLD);
        let taken = [begin, now]
            .map(|at| DequeuedEvents { since: PendingSince { at, kept_up: true }, events: 1 });
        tracker.on_dequeue(&taken, now, &delays);
        tracker.on_dequeue(&[], now, &delays);
        assert_eq!((tracker.is_late, delays.kept_up.observed().count), (true, 2));
        tracker.on_dequeue(&taken[1..], now, &delays);
        assert!(!tracker.is_late);
    }

    #[tokio::test(start_paused = true)]
    async fn publish_times_are_looked_up() {
        let (mut published, begin) = (PublishTimes::default(), Instant::now());
        let at = |millis| begin + Duration::from_millis(millis);
        assert_eq!(published.at(7), None);
        for (revision, millis) in [(10, 0), (11, 100), (20, 300), (30, 5000)] {
            published.record(revision, at(millis));
        }
        assert_eq!(published.at(9), None);
        assert_eq!(
            [10, 15, 20, 29, 30, 99].map(|revision| published.at(revision)),
            [0, 0, 300, 300, 5000, 5000].map(|ms| Some(at(ms)))
        );
        (0..2 * MAX_PUBLISH_TIMES as u64)
            .for_each(|second| published.record(100 + second as i64, at(6000 + 1000 * second)));
        assert_eq!((published.0.len(), published.at(30)), (MAX_PUBLISH_TIMES, None));
    }
}
