//! Watch delivery latency: the time from a revision's publication until a stream dequeues its
//! events. Late events are logged with the client and the cause.
//!
//! This costs at most one clock read per dispatcher step. The store supplies the publication time
//! of the step's oldest revision, and a stream reads the clock anyway when it dequeues.

use crate::callers::{Caller, Cost};
use rusd_storage::measure::Histogram;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Events delayed for longer are late.
pub const LATE: Duration = Duration::from_secs(1);
/// Histogram bucket bounds, in seconds.
const BOUNDS: [f64; 12] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 10.0, 60.0];

/// Minimum gap between recorded publication times. Revisions in between get the earlier time.
const GRAIN: Duration = Duration::from_millis(250);
/// Number of publication times kept. They cover at least a minute.
const TIMES_MAX: usize = 256;

/// When a batch's events started waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Since {
    /// Publication time of the oldest event, or the time the watch started or the stream fell
    /// behind, if that is later.
    pub at: Instant,
    /// Whether its watchers were synced. Otherwise they read from history.
    pub kept_up: bool,
}

/// Recent publication times, for measuring the delay of unsynced watchers.
#[derive(Debug, Default)]
pub struct Published(VecDeque<(i64, Instant)>);

impl Published {
    /// Records that the revisions from `revision` on were published no earlier than `at`.
    pub fn note(&mut self, revision: i64, at: Instant) {
        if self.0.back().is_some_and(|(_, last)| at.saturating_duration_since(*last) < GRAIN) {
            return;
        }
        if self.0.len() >= TIMES_MAX {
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
pub struct Delays {
    /// Delays of synced watchers.
    pub kept_up: Histogram,
    /// Delays of watchers that had to read history.
    pub caught_up: Histogram,
}

impl Default for Delays {
    fn default() -> Self {
        let times = || Histogram::seconds_within(&BOUNDS);
        Self { kept_up: times(), caught_up: times() }
    }
}

/// Events that a stream has dequeued.
#[derive(Debug)]
pub struct Taken {
    /// When they started waiting.
    pub since: Since,
    /// Number of events.
    pub events: usize,
}

/// Measures one stream's event delays, and logs when they become late.
#[derive(Debug)]
pub struct Reader {
    caller: Option<Arc<Caller>>,
    /// When the stream last became idle.
    idle: Instant,
    /// Whether the last events were late. Only the transition is logged.
    is_late: bool,
}

impl Reader {
    /// Creates an idle tracker; `caller` is `None` for an internal stream.
    pub fn new(caller: Option<Arc<Caller>>, now: Instant) -> Self {
        Self { caller, idle: now, is_late: false }
    }

    /// Records that the stream has nothing left to send.
    pub fn waits(&mut self, now: Instant) {
        self.idle = now;
    }

    /// Records batches dequeued together. The first has waited longest and decides whether the
    /// stream is late.
    pub fn takes(&mut self, taken: &[Taken], now: Instant, delays: &Delays) {
        let waited = |since: &Since| now.saturating_duration_since(since.at);
        let mut late_events = 0;
        for Taken { since, events } in taken {
            if since.kept_up { &delays.kept_up } else { &delays.caught_up }.took(waited(since));
            late_events += if waited(since) > LATE { *events } else { 0 };
        }
        let Some(Taken { since, .. }) = taken.first() else { return };
        let waited = waited(since);
        if waited <= LATE {
            self.is_late = false;
            return;
        }
        // Blame the client if the stream spent over half of the wait sending earlier events.
        let by_client = self.idle.saturating_duration_since(since.at) > waited / 2;
        let reason = match (by_client, since.kept_up) {
            (true, _) => "the client reads slowly",
            (false, true) => "this member was slow to dispatch them",
            (false, false) => "they had to be read from history",
        };
        self.report_late(waited, late_events, by_client, reason);
    }

    /// Records the events left behind when the stream closes.
    pub fn leaves(&mut self, left: &Taken, now: Instant) {
        let waited = now.saturating_duration_since(left.since.at);
        if waited > LATE {
            self.report_late(waited, left.events, true, "the client disconnected without reading them");
        }
    }

    fn report_late(&mut self, waited: Duration, events: usize, by_client: bool, reason: &str) {
        // Internal watches, used by the Lock and Election services, are read immediately.
        let Some(caller) = &self.caller else { return };
        let client = caller.client();
        if by_client {
            client.add(Cost::LateEvents, events as u64);
        }
        if !std::mem::replace(&mut self.is_late, true) {
            let late = format!("{waited:.1?}");
            tracing::warn!(remote = &*caller.remote, user = client.user, late, events, reason, "watch events came late");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::callers::Callers;

    #[tokio::test(start_paused = true)]
    async fn a_stream_stays_late_while_the_oldest_of_what_it_takes_is() {
        let caller = Arc::new(Callers::default()).connected(rusd_transport::Address::Unix, "slow".into(), "");
        let (begin, delays) = (Instant::now(), Delays::default());
        let (mut reader, now) = (Reader::new(Some(caller), begin), begin + 3 * LATE);
        let taken = [begin, now].map(|at| Taken { since: Since { at, kept_up: true }, events: 1 });
        reader.takes(&taken, now, &delays);
        reader.takes(&[], now, &delays);
        assert_eq!((reader.is_late, delays.kept_up.observed().count), (true, 2));
        reader.takes(&taken[1..], now, &delays);
        assert!(!reader.is_late);
    }

    #[tokio::test(start_paused = true)]
    async fn times_of_publication_are_found_again() {
        let (mut published, begin) = (Published::default(), Instant::now());
        let at = |millis| begin + Duration::from_millis(millis);
        assert_eq!(published.at(7), None);
        for (revision, millis) in [(10, 0), (11, 100), (20, 300), (30, 5000)] {
            published.note(revision, at(millis));
        }
        assert_eq!(published.at(9), None);
        assert_eq!([10, 15, 20, 29, 30, 99].map(|revision| published.at(revision)), [0, 0, 300, 300, 5000, 5000].map(|ms| Some(at(ms))));
        (0..2 * TIMES_MAX as u64).for_each(|second| published.note(100 + second as i64, at(6000 + 1000 * second)));
        assert_eq!((published.0.len(), published.at(30)), (TIMES_MAX, None));
    }
}
