//! A watcher, and the bounded queue between the dispatcher and a stream.

use super::delay::PendingSince;
use super::event::{Event, EventBudget, Events};
use super::range::KeyRange;
use crate::client_stats::ClientConn;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::mpsc;

/// Capacity of a stream's queue, in items.
pub const QUEUE_ITEMS: usize = 64;
/// A stream's queue accepts no more items once its events have this many bytes.
pub const QUEUE_BYTES: usize = 1 << 20;

/// Which events are not wanted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// Puts aren't wanted (etcd's NOPUT).
    pub no_put: bool,
    /// Deletes aren't wanted (etcd's NODELETE).
    pub no_delete: bool,
}

/// A watcher's sync state. It changes only under the dispatcher's lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncState {
    /// In the index; it has been offered everything below the dispatcher's position.
    Synced,
    /// The watcher waits for the catch-up task at this cursor.
    Unsynced(i64),
    /// The catch-up task is reading for the watcher from this cursor.
    CatchingUp(i64),
    /// The watcher waits at this cursor because its stream's queue is full.
    Blocked(i64),
    /// The watcher's cursor was reported as compacted. It keeps its id until the client cancels it.
    Compacted,
    /// The watcher was cancelled.
    Gone,
}

/// A watch.
#[derive(Debug)]
pub struct Watcher {
    /// Unique within the dispatcher.
    pub serial: u64,
    /// The client's id for the watch, unique in its stream.
    pub id: i64,
    /// The watched keys.
    pub range: KeyRange,
    /// The first revision it may see.
    pub start: i64,
    /// The start revision that the client requested; 0 means now.
    pub requested_start: i64,
    /// The compact revision when the watch started. Older events count as compacted even if they
    /// still exist here, so that the response does not depend on caches. Events at the compact
    /// revision itself are available, but their previous values are not.
    pub compacted: i64,
    /// The kinds of events that it doesn't want.
    pub filters: Filters,
    /// Whether it gets the previous value with each event.
    pub prev_kv: bool,
    /// Whether large responses may be fragmented.
    pub fragment: bool,
    /// Whether it gets periodic progress notifications.
    pub progress_notify: bool,
    /// The queue of its stream.
    pub stream_queue: Arc<StreamQueue>,
    /// Its sync state.
    pub(super) state: Mutex<SyncState>,
}

impl Watcher {
    /// Its current sync state.
    pub fn state(&self) -> SyncState {
        *self.state.lock()
    }

    /// Whether it wants an event of its range.
    pub fn wants(&self, event: &Event) -> bool {
        let filtered =
            if event.record.tombstone { self.filters.no_delete } else { self.filters.no_put };
        !filtered && event.revision() >= self.start
    }

    /// Returns those of its group's events that it wants from `cursor` on. The list is shared if it
    /// wants all of them.
    pub fn select(&self, events: &Events, cursor: i64) -> Option<Events> {
        let wanted = |event: &&Arc<Event>| event.revision() >= cursor && self.wants(event);
        if events.iter().all(|event| wanted(&event)) {
            return (!events.is_empty()).then(|| events.clone());
        }
        let some: Vec<Arc<Event>> = events.iter().filter(wanted).cloned().collect();
        (!some.is_empty()).then(|| some.into())
    }
}

/// Events for one watcher.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The watcher that gets them.
    pub watcher: Arc<Watcher>,
    /// The events, at least one.
    pub events: Events,
}

/// The events that one dispatcher step produces for one stream.
#[derive(Debug, Default)]
pub struct EventBatch {
    /// Revision of the header; 0 means that of the last event of each delivery.
    pub revision: i64,
    /// One delivery for each watcher.
    pub deliveries: Vec<Delivery>,
    /// When the events started waiting.
    pub since: Option<PendingSince>,
    bytes: usize,
    events: usize,
}

impl EventBatch {
    /// Creates an empty batch with a header revision.
    pub fn new(revision: i64, since: Option<PendingSince>) -> Self {
        Self { revision, since, ..Self::default() }
    }

    /// Adds a delivery. Events that it shares with the delivery before count once.
    pub fn push(&mut self, delivery: Delivery) {
        let shared =
            self.deliveries.last().is_some_and(|last| Arc::ptr_eq(&last.events, &delivery.events));
        if !shared {
            self.bytes += delivery.events.iter().map(|event| event.weight()).sum::<usize>();
        }
        self.bytes += size_of::<Delivery>();
        self.events += delivery.events.len();
        self.deliveries.push(delivery);
    }
}

/// One item of a stream's queue.
#[derive(Debug)]
pub enum QueueItem {
    /// Events for some watchers of the stream.
    EventBatch(EventBatch),
    /// The watcher's cursor is compacted.
    Compacted {
        /// The watcher.
        watcher: Arc<Watcher>,
        /// The compact revision.
        compact_revision: i64,
    },
    /// Everything up to `revision` has been sent to these watches (-1: all of the stream).
    Progress {
        /// Watch ids. With none, the stream requests progress for the watches that need it.
        watch_ids: Vec<i64>,
        /// The revision.
        revision: i64,
        /// Serial of the newest watcher when the item was queued. It does not cover newer ones.
        newest: u64,
    },
}

impl QueueItem {
    /// Returns how many bytes the item takes in the queue.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::EventBatch(batch) => batch.bytes,
            Self::Compacted { .. } => 0,
            Self::Progress { watch_ids, .. } => watch_ids.len() * 8,
        }
    }

    /// Returns how many events the item carries.
    pub(super) fn events(&self) -> usize {
        match self {
            Self::EventBatch(batch) => batch.events,
            Self::Compacted { .. } | Self::Progress { .. } => 0,
        }
    }
}

/// The dispatcher's end of a stream's bounded queue.
#[derive(Debug)]
pub struct StreamQueue {
    /// Index in the dispatcher's table of streams.
    pub(super) slot: usize,
    /// The client; `None` for an internal stream.
    pub(super) caller: Option<Arc<ClientConn>>,
    sender: mpsc::Sender<QueueItem>,
    items: AtomicUsize,
    bytes: AtomicUsize,
    events: AtomicUsize,
    /// Whether a watcher is blocked on this queue.
    pub(super) blocked: AtomicBool,
    /// Cancelled when the stream must end, because its events cannot be read.
    pub(super) failed: tokio_util::sync::CancellationToken,
    /// Memory budget for the events of all streams. Above it, only an empty queue accepts an item.
    budget: Arc<EventBudget>,
}

impl StreamQueue {
    pub(super) fn new(
        slot: usize,
        caller: Option<Arc<ClientConn>>,
        budget: Arc<EventBudget>,
    ) -> (Arc<Self>, mpsc::Receiver<QueueItem>) {
        let (sender, receiver) = mpsc::channel(QUEUE_ITEMS);
        let stream_queue = Self {
            slot,
            caller,
            sender,
            items: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            events: AtomicUsize::new(0),
            blocked: AtomicBool::new(false),
            failed: Default::default(),
            budget,
        };
        (Arc::new(stream_queue), receiver)
    }

    /// Returns how many events are in the queue.
    pub(super) fn events(&self) -> usize {
        self.events.load(Ordering::Relaxed)
    }

    /// Whether the queue accepts another item.
    pub fn has_capacity(&self) -> bool {
        let (items, bytes) = (self.items.load(Ordering::SeqCst), self.bytes.load(Ordering::SeqCst));
        // An empty queue always accepts an item, so slow streams cannot starve others.
        items == 0 || (items < QUEUE_ITEMS && bytes < QUEUE_BYTES && self.budget.has_capacity())
    }

    /// Whether enough is free to unblock watchers.
    fn half_free(&self) -> bool {
        self.items.load(Ordering::SeqCst) <= QUEUE_ITEMS / 2
            && self.bytes.load(Ordering::SeqCst) <= QUEUE_BYTES / 2
    }

    /// Whether the queue is empty.
    pub(super) fn is_empty(&self) -> bool {
        self.items.load(Ordering::SeqCst) == 0
    }

    /// Queues an item, or returns it if the queue is full. Must be called under the dispatcher's
    /// lock, which makes the bounds exact.
    pub(super) fn offer(&self, item: QueueItem) -> Result<(), QueueItem> {
        if !self.has_capacity() {
            return Err(item);
        }
        self.push(item);
        Ok(())
    }

    /// Queues an item after a capacity check. Its watchers already count it as delivered, so
    /// capacity must not be rechecked: it also depends on other streams' events, which change
    /// constantly.
    pub(super) fn push(&self, item: QueueItem) {
        let bytes = item.bytes();
        self.items.fetch_add(1, Ordering::SeqCst);
        self.bytes.fetch_add(bytes, Ordering::SeqCst);
        self.events.fetch_add(item.events(), Ordering::Relaxed);
        // The channel cannot be full, because `items` never undercounts it. If it is closed, the
        // stream is closing.
        let is_full = matches!(self.sender.try_send(item), Err(mpsc::error::TrySendError::Full(_)));
        assert!(!is_full, "events that count as delivered were dropped");
    }

    /// Must be called for each dequeued item. Returns true if blocked watchers should be unblocked.
    pub(super) fn on_dequeue(&self, item: &QueueItem) -> bool {
        self.items.fetch_sub(1, Ordering::SeqCst);
        self.bytes.fetch_sub(item.bytes(), Ordering::SeqCst);
        self.events.fetch_sub(item.events(), Ordering::Relaxed);
        self.blocked.load(Ordering::SeqCst) && self.half_free()
    }
}
