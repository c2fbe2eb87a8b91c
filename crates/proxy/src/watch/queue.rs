//! The queue from all feeds to one client stream.

use super::batch::Batch;
use parking_lot::Mutex;
use rusd_api::etcdserverpb::{ResponseHeader, WatchResponse};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::Notify;
use tonic::Status;

/// A queue of this size takes no more events. It has room for a few of the largest values.
const MAX_QUEUE_BYTES: usize = 4 << 20;

/// What a feed tells a subscriber. Only `Events` and `Idle` come without limit; each of the others
/// answers a request or is the last.
#[derive(Clone)]
pub enum Update {
    /// The member's response to the create request, which may be a rejection.
    Created(WatchResponse),
    /// The events of the batch from this revision on.
    Events(Arc<Batch>, i64),
    /// A periodic progress notification.
    Idle(ResponseHeader),
    /// The answer to a progress request.
    Progress(ResponseHeader),
    /// The subscriber needs a new feed from this revision on.
    Detached(i64),
    Canceled(WatchResponse),
    /// Ends the client's stream.
    Failed(Status),
}

#[derive(Default)]
pub struct Queue {
    state: Mutex<State>,
    pushed: Notify,
    drained: Notify,
}

#[derive(Default)]
struct State {
    entries: VecDeque<Entry>,
    bytes: usize,
}

struct Entry {
    subscriber: u64,
    update: Update,
    bytes: usize,
}

impl Queue {
    /// Returns false if the queue is too full for this update.
    pub fn push(&self, subscriber: u64, update: Update) -> bool {
        let mut state = self.state.lock();
        let is_full = state.bytes >= MAX_QUEUE_BYTES;
        let payload_bytes = match (&update, state.entries.back().map(|entry| &entry.update)) {
            // Equal watches of one stream share the batch.
            (Update::Events(new, _), Some(Update::Events(last, _))) if Arc::ptr_eq(new, last) => 0,
            (Update::Events(..) | Update::Idle(_), _) if is_full => return false,
            (Update::Events(batch, _), _) => batch.bytes,
            _ => 0,
        };
        let bytes = size_of::<Entry>() + payload_bytes;
        state.bytes += bytes;
        state.entries.push_back(Entry { subscriber, update, bytes });
        drop(state);
        self.pushed.notify_one();
        true
    }

    /// Returns the next update and its subscriber. Cancel-safe.
    pub async fn pop(&self) -> (u64, Update) {
        loop {
            if let Some(entry) = self.try_pop() {
                return (entry.subscriber, entry.update);
            }
            self.pushed.notified().await;
        }
    }

    fn try_pop(&self) -> Option<Entry> {
        let mut state = self.state.lock();
        let entry = state.entries.pop_front()?;
        let was_above_half = state.bytes > MAX_QUEUE_BYTES / 2;
        state.bytes -= entry.bytes;
        if was_above_half && state.bytes <= MAX_QUEUE_BYTES / 2 {
            self.drained.notify_waiters();
        }
        Some(entry)
    }

    pub fn is_full(&self) -> bool {
        self.state.lock().bytes >= MAX_QUEUE_BYTES
    }

    /// If the queue is full, waits until the client has read half of it.
    pub async fn wait_for_room(&self) {
        loop {
            let drained = self.drained.notified();
            if !self.is_full() {
                return;
            }
            drained.await;
        }
    }
}
