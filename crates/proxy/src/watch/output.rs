//! The responses of one client stream, in an order that makes its progress notifications true.
//!
//! A notification for revision R comes after all events up to R and before all later ones, since
//! clients resume every watch at R + 1. The feeds of a stream advance separately, so a progress
//! request takes two steps:
//!
//! 1. Each watch reports its progress, which shows that it has caught up. R is the highest.
//! 2. Those below R are asked until they reach it. Meanwhile later events are held back.

use super::batch::{Batch, memory_bytes};
use rusd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// The watch ID of a rejection, and of a response for the whole stream.
pub const NO_WATCH_ID: i64 = -1;
/// Beyond these limits a request gets no answer, as on a member where a watch lags.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_HELD_BYTES: usize = 4 << 20;
/// More progress requests than this share their answers.
const MAX_PROGRESS_REQUESTS: usize = 1024;

#[derive(Default)]
pub struct Output {
    /// The session sends all of these before it adds more.
    pub ready: VecDeque<WatchResponse>,
    /// The watches whose feeds the session has to ask for progress.
    pub to_ask: Vec<i64>,
    /// The header with the highest revision so far.
    pub header: ResponseHeader,
    cursors: HashMap<i64, Cursor>,
    round: Option<Round>,
    /// Progress requests for the next round.
    requests: usize,
}

struct Cursor {
    /// The start revision that the client has asked for.
    start: i64,
    /// The watch has all events up to this revision.
    revision: i64,
}

/// Progress requests that are being answered.
#[derive(Default)]
struct Round {
    requests: usize,
    waiting: HashSet<i64>,
    /// In the second step: the revision, and when to give up.
    barrier: Option<(i64, Instant)>,
    held: Vec<WatchResponse>,
    held_bytes: usize,
}

impl Output {
    pub fn created(&mut self, response: WatchResponse, start: i64) {
        let id = response.watch_id;
        let current = response.header.unwrap_or_default().revision;
        let revision = if start == 0 { current } else { start.saturating_sub(1) };
        self.cursors.insert(id, Cursor { start, revision });
        if let Some(round) = &mut self.round
            && round.barrier.is_none()
            && start != 0
        {
            round.waiting.insert(id);
            self.to_ask.push(id);
        }
        self.push(response);
    }

    pub fn canceled(&mut self, response: WatchResponse) {
        let id = response.watch_id;
        self.cursors.remove(&id);
        self.push(response);
        // The notification would come before the cancellation, and so cover this watch.
        if let Some(round) = self.round.take_if(|round| round.barrier.is_some()) {
            self.ready.extend(round.held);
            self.request_progress(round.requests);
        } else {
            self.stop_waiting(id);
        }
    }

    pub fn events(&mut self, id: i64, batch: &Batch, mut from: i64) {
        self.advance(id, batch.last_revision, batch.header);
        if let Some((barrier, _)) = self.barrier().filter(|_| self.waits_for(id)) {
            self.ready.extend(batch.responses(id, from..=barrier));
            if batch.last_revision < barrier {
                return;
            }
            from = from.max(barrier.saturating_add(1));
            self.stop_waiting(id);
        }
        for response in batch.responses(id, from..=i64::MAX) {
            self.push(response);
        }
    }

    /// Passes on a periodic notification, unless the watch is further than that.
    pub fn idle(&mut self, id: i64, header: ResponseHeader) {
        let is_due = |cursor: &Cursor| header.revision >= cursor.revision.max(cursor.start);
        // At a barrier, the watch's next events could overtake it.
        let is_behind = self.barrier().is_some() && self.waits_for(id);
        if self.cursors.get(&id).is_some_and(is_due) && !is_behind {
            self.advance(id, header.revision, header);
            self.push(WatchResponse { header: Some(header), watch_id: id, ..Default::default() });
        }
    }

    pub fn request_progress(&mut self, requests: usize) {
        self.requests = (self.requests + requests).min(MAX_PROGRESS_REQUESTS);
        if self.round.is_some() {
            return;
        }
        let requests = std::mem::take(&mut self.requests);
        if requests > 0 && !self.cursors.is_empty() {
            self.to_ask = self.cursors.keys().copied().collect();
            let waiting = self.to_ask.iter().copied().collect();
            self.round = Some(Round { requests, waiting, ..Round::default() });
        }
    }

    /// Takes a feed's answer to a progress request.
    pub fn progress(&mut self, id: i64, header: ResponseHeader) {
        if !self.waits_for(id) {
            return;
        }
        self.advance(id, header.revision, header);
        if self.cursors.get(&id).is_some_and(|cursor| cursor.start > cursor.revision) {
            // A member does not answer either while a watch starts in the future.
            self.end_round();
        } else if self.barrier().is_some_and(|(barrier, _)| header.revision < barrier) {
            self.to_ask.push(id);
        } else {
            self.stop_waiting(id);
        }
    }

    pub fn waits_for(&self, id: i64) -> bool {
        self.round.as_ref().is_some_and(|round| round.waiting.contains(&id))
    }

    /// While responses are held back: the revision, and when to call [`Self::end_round`].
    pub fn barrier(&self) -> Option<(i64, Instant)> {
        self.round.as_ref()?.barrier
    }

    /// Releases what was held back, and turns to the requests that have come meanwhile.
    pub fn end_round(&mut self) {
        self.ready.extend(self.round.take().into_iter().flat_map(|round| round.held));
        self.request_progress(0);
    }

    pub fn push(&mut self, response: WatchResponse) {
        self.note(response.header.unwrap_or_default());
        let Some(round) = self.round.as_mut().filter(|round| round.barrier.is_some()) else {
            return self.ready.push_back(response);
        };
        round.held_bytes += memory_bytes(&response);
        round.held.push(response);
        if round.held_bytes > MAX_HELD_BYTES {
            self.end_round();
        }
    }

    fn stop_waiting(&mut self, id: i64) {
        let Some(round) = &mut self.round else { return };
        round.waiting.remove(&id);
        if !round.waiting.is_empty() {
            return;
        }
        if round.barrier.is_none()
            && let Some(highest) = self.cursors.values().map(|cursor| cursor.revision).max()
        {
            let behind = self.cursors.iter().filter(|(_, cursor)| cursor.revision < highest);
            round.waiting = behind.map(|(id, _)| *id).collect();
            round.barrier = Some((highest, Instant::now() + HOLD_TIMEOUT));
            if !round.waiting.is_empty() {
                return self.to_ask.extend(&round.waiting);
            }
        }
        if let Some((revision, _)) = round.barrier {
            let header = Some(ResponseHeader { revision, ..self.header });
            let answer = WatchResponse { header, watch_id: NO_WATCH_ID, ..Default::default() };
            self.ready.extend(std::iter::repeat_n(answer, round.requests));
        }
        self.end_round();
    }

    fn advance(&mut self, id: i64, revision: i64, header: ResponseHeader) {
        self.note(header);
        if let Some(cursor) = self.cursors.get_mut(&id) {
            cursor.revision = cursor.revision.max(revision);
        }
    }

    fn note(&mut self, header: ResponseHeader) {
        if header.revision >= self.header.revision {
            self.header = header;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_api::mvccpb::{Event, KeyValue};

    fn header(revision: i64) -> ResponseHeader {
        ResponseHeader { revision, ..Default::default() }
    }

    fn response(watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: Some(header(revision)), watch_id, ..Default::default() }
    }

    /// A batch with a fragment for each revision.
    fn batch(revisions: &[i64]) -> Batch {
        let mut batch = Batch::default();
        for &mod_revision in revisions {
            let kv = Some(KeyValue { mod_revision, ..Default::default() });
            let events = vec![Event { kv, ..Default::default() }];
            batch.push(WatchResponse { events, ..response(0, mod_revision) });
        }
        batch
    }

    /// The watch ID, revision and fragment flag of each response that is ready.
    fn sent(output: &mut Output) -> Vec<(i64, i64, bool)> {
        let describe = |response: WatchResponse| {
            let kv = response.events.first().and_then(|event| event.kv.as_ref());
            let current = response.header.unwrap_or_default().revision;
            (response.watch_id, kv.map_or(current, |kv| kv.mod_revision), response.fragment)
        };
        output.ready.drain(..).map(describe).collect()
    }

    /// Watch 0 is at revision 5 with an event of revision 6 held back. Watch 1 is at revision 2.
    fn at_barrier() -> Output {
        let mut output = Output::default();
        output.created(response(0, 1), 0);
        output.created(response(1, 1), 0);
        output.request_progress(1);
        output.progress(0, header(5));
        output.progress(1, header(2));
        output.events(0, &batch(&[6]), 6);
        assert_eq!(sent(&mut output), [(0, 1, false), (1, 1, false)]);
        output
    }

    #[test]
    fn a_notification_separates_the_events_of_all_watches() {
        let mut output = at_barrier();
        output.events(1, &batch(&[2, 3, 4, 7]), 3);
        let expected = [(1, 3, true), (1, 4, false), (-1, 5, false), (0, 6, false), (1, 7, false)];
        assert_eq!(sent(&mut output), expected);
    }

    #[test]
    fn a_notification_does_not_cover_a_compacted_watch() {
        let mut output = at_barrier();
        output.canceled(response(1, 0));
        output.progress(0, header(6));
        assert_eq!(sent(&mut output), [(0, 6, false), (1, 0, false), (-1, 6, false)]);
    }

    #[test]
    fn a_lagging_watch_costs_the_notification_but_no_event() {
        let mut output = at_barrier();
        output.progress(1, header(4));
        output.end_round();
        assert_eq!(sent(&mut output), [(0, 6, false)]);
    }

    #[test]
    fn a_future_watch_gets_no_notification() {
        let mut output = Output::default();
        output.created(response(0, 1), 9);
        output.request_progress(1);
        output.progress(0, header(8));
        output.idle(0, header(8));
        assert_eq!(sent(&mut output), [(0, 1, false)]);
    }
}
