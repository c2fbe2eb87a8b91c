//! Makes fewer responses of those that have waited in a stream's queue.
//!
//! A client pays for each response, and far less for each event in it. One that can't keep up with
//! a response for each revision gets several revisions in one, and so it catches up.

use super::event::Event;
use super::response::Response;
use super::watcher::Queued;
use std::collections::HashMap;
use std::sync::Arc;

/// How many bytes of events a merged response has at most. That is far less than any client accepts
/// in one message.
pub const MERGED_BYTES: usize = 64 << 10;
/// How many bytes the items may take that are merged at once.
const ITEMS_BYTES: usize = 256 << 10;

/// Responses in their order. Events are added to an earlier response of their watch if that is
/// possible, so they may overtake those of other watches.
#[derive(Default)]
pub struct Merger {
    merged: Vec<Merged>,
    /// For each watch, the place of the response that takes more events.
    open: HashMap<i64, usize>,
    /// What the items take for which room was made.
    bytes: usize,
}

struct Merged {
    first: Response,
    /// The events that follow those of `first`.
    later: Vec<Arc<Event>>,
    bytes: usize,
}

impl Merger {
    /// Counts an item whose responses are to be added. Returns false if it is too much, or if it
    /// has nothing to merge: then those behind it had better stay in the queue, where metrics
    /// count them.
    pub fn makes_room(&mut self, item: &Queued) -> bool {
        // Watches share the lists of a round, but each merged response has a list of its own.
        self.bytes += item.bytes() + item.events() * size_of::<Arc<Event>>();
        let stays_apart = matches!(item, Queued::Round(round) if round.deliveries.iter().all(|delivery| delivery.watcher.prev_kv));
        self.bytes <= ITEMS_BYTES && !stays_apart
    }

    /// Adds the next response, which must be whole.
    pub fn push(&mut self, response: Response) {
        let bytes = response.events().iter().map(|event| event.weight()).sum();
        if response.events().is_empty() {
            // No event may overtake a note of progress. The client would go on from that older
            // revision after a break, and get the event again.
            self.open.clear();
        } else if response.prev_kv {
            // Previous values aren't looked up yet, so nobody knows how large the response will be.
        } else if let Some(open) = self.open.get(&response.watch_id).map(|at| &mut self.merged[*at])
            && open.bytes + bytes <= MERGED_BYTES
        {
            open.first.revision = open.first.revision.max(response.revision);
            open.later.extend_from_slice(response.events());
            open.bytes += bytes;
            return;
        } else {
            self.open.insert(response.watch_id, self.merged.len());
        }
        self.merged.push(Merged { first: response, later: Vec::new(), bytes });
    }

    /// Returns the responses that are to be sent.
    pub fn finish(self) -> impl Iterator<Item = Response> {
        self.merged.into_iter().map(|Merged { first, later, .. }| {
            if later.is_empty() {
                return first;
            }
            let events: Arc<[Arc<Event>]> = first.events().iter().cloned().chain(later).collect();
            Response { part: 0..events.len(), events: Some(events), ..first }
        })
    }
}
