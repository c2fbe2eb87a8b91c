//! A watch event, shared by all watchers that receive it.

use super::history::History;
use bytes::Bytes;
use rusd_storage::{KeyValue, Record};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tracing::error;

/// Events of one delivery, in revision order; shared by all watchers of a group.
pub type Events = Arc<[Arc<Event>]>;

/// Total size of all live events. An event in a thousand queues counts once.
static LIVE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns the total size of all live events.
pub fn live_bytes() -> usize {
    LIVE_BYTES.load(Relaxed)
}

/// One change of one key. Its previous value is looked up once for all watchers.
#[derive(Debug)]
pub struct Event {
    /// The change.
    pub record: Record,
    previous: OnceLock<Option<KeyValue>>,
}

impl Event {
    /// Wraps an MVCC record.
    pub fn new(record: Record) -> Self {
        let event = Self { record, previous: OnceLock::new() };
        LIVE_BYTES.fetch_add(event.weight(), Relaxed);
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
            LIVE_BYTES.fetch_add(bytes, Relaxed);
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
        LIVE_BYTES.fetch_sub(self.weight() + weight(previous), Relaxed);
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
        // The events are sent without previous values, as if those had been compacted.
        Err(error) => error!(%error, "watch: failed to read previous values"),
    }
}
