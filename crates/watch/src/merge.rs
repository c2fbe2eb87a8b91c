//! Response coalescing for slow clients: merges the responses that have piled up in a stream's
//! queue.
//!
//! A client's cost is mostly per response, not per event. One that cannot keep up with a response
//! per revision gets several revisions in each, and so catches up.

use super::event::Event;
use super::response::Response;
use super::watcher::QueueItem;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum event bytes in a merged response; far below any client's message limit.
pub const MAX_MERGED_BYTES: usize = 64 << 10;
/// Maximum size of the queue items merged in one go.
const MAX_INPUT_BYTES: usize = 256 << 10;

/// Responses in order. Events are appended to an earlier response of their watch where possible, so
/// they may overtake those of other watches.
#[derive(Default)]
pub struct Merger {
    merged: Vec<Merged>,
    /// For each watch, the index of the response that accepts more events.
    open: HashMap<i64, usize>,
    /// Size of the items admitted so far.
    bytes: usize,
}

struct Merged {
    first: Response,
    /// The events that follow those of `first`.
    later: Vec<Arc<Event>>,
    bytes: usize,
}

impl Merger {
    /// Accounts for an item whose responses are to be added. Returns false if it exceeds the limit
    /// or cannot be merged; later items should then stay in the queue, where metrics count them.
    pub fn admit(&mut self, item: &QueueItem) -> bool {
        // Watches share a batch's event lists, but each merged response has its own.
        self.bytes += item.bytes() + item.events() * size_of::<Arc<Event>>();
        let unmergeable = matches!(item, QueueItem::EventBatch(round) if round.deliveries.iter().all(|delivery| delivery.watcher.prev_kv));
        self.bytes <= MAX_INPUT_BYTES && !unmergeable
    }

    /// Adds the next response, which must not be a fragment.
    pub fn push(&mut self, response: Response) {
        let bytes = response.events().iter().map(|event| event.weight()).sum();
        if response.events().is_empty() {
            // No event may overtake a progress notification: after a reconnect the client would
            // resume from that older revision and get the event again.
            self.open.clear();
        } else if response.prev_kv {
            // Previous values are not loaded yet, so the response's size is unknown.
        } else if let Some(open) = self.open.get(&response.watch_id).map(|at| &mut self.merged[*at])
            && open.bytes + bytes <= MAX_MERGED_BYTES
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
