//! Send latency of watch responses: from dequeuing one, through loading previous values and
//! encoding, until the connection polls for the next. A client that does not read therefore
//! inflates it.

use super::response::Response;
use rusd_storage::measure::Histogram;
use std::time::Duration;
use tokio::time::Instant;

/// Send latency histograms over all streams.
#[derive(Debug)]
pub struct SendTimes {
    /// Responses to create requests.
    pub create_responses: Histogram,
    /// Events, progress notifications and compaction notices.
    pub deliveries: Histogram,
    /// Average time per event of a delivery. etcd divides by zero if there are none.
    pub events: Histogram,
    /// Time a stream takes to select the watches that are due a progress notification.
    pub ticks: Histogram,
}

impl Default for SendTimes {
    fn default() -> Self {
        let times = || Histogram::seconds(0.001, 14);
        Self { create_responses: times(), deliveries: times(), events: times(), ticks: times() }
    }
}

/// Times a response being sent.
#[derive(Debug)]
pub struct SendTimer {
    since: Instant,
    is_create_response: bool,
    events: u32,
    /// Whether more fragments follow.
    has_more: bool,
}

impl SendTimer {
    /// Starts timing a response, or continues with its next fragment. As in etcd, cancel responses
    /// are not timed.
    pub fn new(response: &Response, before: Option<Self>, now: Instant) -> Option<Self> {
        if response.canceled && !response.created && response.compact_revision == 0 {
            return None;
        }
        let (since, events) = before.map_or((now, 0), |before| (before.since, before.events));
        let events =
            events.saturating_add(u32::try_from(response.events().len()).unwrap_or(u32::MAX));
        Some(Self {
            since,
            is_create_response: response.created,
            events,
            has_more: response.fragment,
        })
    }
}

impl SendTimes {
    /// Records that the connection has taken the response. Returns the timer if more fragments
    /// follow.
    pub fn sent(&self, sending: SendTimer, now: Instant) -> Option<SendTimer> {
        if sending.has_more {
            return Some(sending);
        }
        let took: Duration = now - sending.since;
        if sending.is_create_response {
            self.create_responses.took(took);
            return None;
        }
        self.deliveries.took(took);
        if let Some(each) = took.checked_div(sending.events) {
            self.events.took(each);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(what: impl FnOnce(&mut Response)) -> Response {
        let mut response = Response::default();
        what(&mut response);
        response
    }

    #[test]
    fn the_fragments_of_a_response_are_measured_together() {
        let (times, begin) = (SendTimes::default(), Instant::now());
        let at = |millis| begin + Duration::from_millis(millis);
        let first = SendTimer::new(&response(|part| part.fragment = true), None, at(0))
            .expect("it is measured");
        let first = times.sent(first, at(3)).expect("more follows");
        let last =
            SendTimer::new(&Response::default(), Some(first), at(3)).expect("it is measured");
        assert!(times.sent(last, at(7)).is_none());
        let deliveries = times.deliveries.observed();
        assert_eq!((deliveries.count, deliveries.sum), (1, 0.007));
        assert_eq!(times.events.observed().count, 0, "there were no events");
    }

    #[test]
    fn creates_count_separately_and_cancels_not_at_all() {
        let (times, now) = (SendTimes::default(), Instant::now());
        let refusal = response(|refusal| (refusal.created, refusal.canceled) = (true, true));
        assert!(
            times.sent(SendTimer::new(&refusal, None, now).expect("it is measured"), now).is_none()
        );
        assert_eq!(
            (times.create_responses.observed().count, times.deliveries.observed().count),
            (1, 0)
        );
        assert!(SendTimer::new(&response(|end| end.canceled = true), None, now).is_none());
        let compacted = response(|end| (end.canceled, end.compact_revision) = (true, 7));
        assert!(SendTimer::new(&compacted, None, now).is_some());
    }
}
