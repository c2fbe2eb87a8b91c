//! A watch event, shared by all watchers that receive it.

use super::history::History;
use bytes::Bytes;
use rusd_storage::{KeyValue, Record};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tracing::error;

/// Events of one delivery, in revision order; shared by all watchers of a group.
pub type Events = Arc<[Arc<Event>]>;

/// The memory budget for the events of one hub. An event in a thousand queues counts once.
#[derive(Debug)]
pub(crate) struct EventBudget {
    live_bytes: AtomicUsize,
    bytes_max: usize,
}

impl EventBudget {
    pub fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { live_bytes: AtomicUsize::new(0), bytes_max })
    }

    pub fn has_capacity(&self) -> bool {
        self.live_bytes.load(Relaxed) < self.bytes_max
    }
}

/// One change of one key. Its previous value is looked up once for all watchers.
#[derive(Debug)]
pub struct Event {
    /// The change.
    pub record: Record,
    previous: OnceLock<Option<KeyValue>>,
    budget: Arc<EventBudget>,
}

impl Event {
    /// Wraps an MVCC record, which counts against `budget` until it is dropped.
    pub(crate) fn new(record: Record, budget: &Arc<EventBudget>) -> Self {
        let event = Self { record, previous: OnceLock::new(), budget: budget.clone() };
        budget.live_bytes.fetch_add(event.weight(), Relaxed);
        event
    }

    /// Main revision of the change.
    pub fn revision(&self) -> i64 {
        self.record.revision.main
    }

    /// The key's value one revision before the event; `None` for a creation or if it was compacted.
    /// [`load_previous`] must have run first.
    pub fn previous(&self) -> Option<&KeyValue> {
        self.previous.get()?.as_ref()
    }

    /// Whether there may be a previous value that is not loaded yet.
    pub fn lacks_previous(&self) -> bool {
        let kv = &self.record.kv;
        (self.record.tombstone || kv.create_revision != kv.mod_revision)
            && self.previous.get().is_none()
    }

    fn set_previous(&self, previous: Option<KeyValue>) {
        let bytes = weight(previous.as_ref());
        if self.previous.set(previous).is_ok() {
            self.budget.live_bytes.fetch_add(bytes, Relaxed);
        }
    }

    /// Size of key and value plus a fixed overhead. Used to bound queues and fragments.
    pub fn weight(&self) -> usize {
        self.record.kv.key.len() + self.record.kv.value.len() + 96
    }
}

fn weight(previous: Option<&KeyValue>) -> usize {
    previous.map_or(0, |kv| kv.key.len() + kv.value.len())
}

impl Drop for Event {
    fn drop(&mut self) {
        let previous = self.previous.get().and_then(Option::as_ref);
        self.budget.live_bytes.fetch_sub(self.weight() + weight(previous), Relaxed);
    }
}

/// Sets the missing previous values that are at hand, as they are for a watcher that keeps up.
pub fn take_recent_previous(events: &[Arc<Event>], history: &dyn History) {
    let missing: Vec<&Arc<Event>> = events.iter().filter(|event| event.lacks_previous()).collect();
    if missing.is_empty() {
        return;
    }
    let changes: Vec<&Record> = missing.iter().map(|event| &event.record).collect();
    for (event, previous) in missing.iter().zip(history.recently_replaced(&changes)) {
        if previous.is_some() {
            event.set_previous(previous);
        }
    }
}

/// Loads the missing previous values in one batch, because each single lookup would read a whole
/// frame. For a shared event, the first watcher that needs the value loads it.
pub fn load_previous(events: &[Arc<Event>], history: &dyn History) {
    let missing: Vec<&Arc<Event>> = events.iter().filter(|event| event.lacks_previous()).collect();
    if missing.is_empty() {
        return;
    }
    let wanted: Vec<(Bytes, i64)> =
        missing.iter().map(|event| (event.record.kv.key.clone(), event.revision() - 1)).collect();
    match history.values_at(&wanted) {
        Ok(values) => missing
            .into_iter()
            .zip(values)
            .for_each(|(event, previous)| event.set_previous(previous)),
        // The stream sees that the events still lack them, and ends.
        Err(error) => error!(%error, "watch: failed to read previous values"),
    }
}
