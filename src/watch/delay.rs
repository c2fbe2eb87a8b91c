//! How long events wait: from the publication of their revision to the moment when a stream takes
//! them. What comes late is told of in the log, with the stream's client and the reason.
//!
//! Nobody looks at the clock for this more than once for each step of the hub. The store says when
//! the oldest revision of a step was published, and a stream knows the time anyway when it takes
//! something.

use crate::callers::{Caller, Cost};
use rusd_storage::measure::Histogram;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// What takes longer is late.
pub const LATE: Duration = Duration::from_secs(1);
/// Bounds of the histograms in seconds.
const BOUNDS: [f64; 12] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 10.0, 60.0];

/// Times of publication lie at least so far apart. What is between two of them counts as older.
const GRAIN: Duration = Duration::from_millis(250);
/// How many times of publication are remembered. They reach back for a minute and more.
const TIMES_MAX: usize = 256;

/// Since when the events of a round are waited for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Since {
    /// The publication of the oldest event. For one that is older than the watch, or was published
    /// before the stream began to lag, it is that moment.
    pub at: Instant,
    /// Whether its watchers have kept up. Otherwise they have read history.
    pub kept_up: bool,
}

/// When revisions were published, as far as it matters for whom reads them later.
#[derive(Debug, Default)]
pub struct Published(VecDeque<(i64, Instant)>);

impl Published {
    /// The revisions from `revision` on have been published since `at`.
    pub fn note(&mut self, revision: i64, at: Instant) {
        if self.0.back().is_some_and(|(_, last)| at.saturating_duration_since(*last) < GRAIN) {
            return;
        }
        if self.0.len() >= TIMES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((revision, at));
    }

    /// When a revision was published, or a little earlier. `None` if that is long ago.
    pub fn at(&self, revision: i64) -> Option<Instant> {
        let after = self.0.partition_point(|(first, _)| *first <= revision);
        after.checked_sub(1).and_then(|at| self.0.get(at)).map(|(_, at)| *at)
    }
}

/// The delays of all streams together.
#[derive(Debug)]
pub struct Delays {
    /// The delays of watchers that have kept up.
    pub kept_up: Histogram,
    /// The delays of watchers that had to read history.
    pub caught_up: Histogram,
}

impl Default for Delays {
    fn default() -> Self {
        let times = || Histogram::seconds_within(&BOUNDS);
        Self { kept_up: times(), caught_up: times() }
    }
}

/// Events that a stream takes.
#[derive(Debug)]
pub struct Taken {
    /// Since when they have waited.
    pub since: Since,
    /// How many there are.
    pub events: usize,
}

/// Measures how long the events of one stream wait, and logs when they begin to be late.
#[derive(Debug)]
pub struct Reader {
    caller: Option<Arc<Caller>>,
    /// Since when it has nothing to send, unless it is sending.
    idle: Instant,
    /// Whether the last events came late. The log tells when that begins.
    is_late: bool,
}

impl Reader {
    /// One that begins to wait now, for a client or for the member itself.
    pub fn new(caller: Option<Arc<Caller>>, now: Instant) -> Self {
        Self { caller, idle: now, is_late: false }
    }

    /// There is nothing to send any more.
    pub fn waits(&mut self, now: Instant) {
        self.idle = now;
    }

    /// It takes the events of these rounds at once. The first round has waited longest, and decides
    /// whether the stream is late.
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
        // The client is to blame if the stream was still sending earlier events for more than half
        // of the wait.
        let by_client = self.idle.saturating_duration_since(since.at) > waited / 2;
        let reason = match (by_client, since.kept_up) {
            (true, _) => "the client takes them slowly",
            (false, true) => "this member was slow to hand them out",
            (false, false) => "they had to be read from history",
        };
        self.late(waited, late_events, by_client, reason);
    }

    /// It ends, and leaves these behind.
    pub fn leaves(&mut self, left: &Taken, now: Instant) {
        let waited = now.saturating_duration_since(left.since.at);
        if waited > LATE {
            self.late(waited, left.events, true, "the client has left without taking them");
        }
    }

    fn late(&mut self, waited: Duration, events: usize, by_client: bool, reason: &str) {
        // The member's own watches, behind the services Lock and Election, are read at once.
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
