//! One client's watch stream: its watches, their ids and its ordered responses.
//!
//! The stream is driven only by sending its responses. While the client does not read, the bounded
//! queue fills and nothing else happens.

use super::delay::{DelayTracker, DequeuedEvents};
use super::hub::{Hub, NewWatcher};
use super::merge::Merger;
use super::range::KeyRange;
use super::response::Response;
use super::sending::SendTimer;
use super::watcher::QUEUE_ITEMS;
use super::watcher::{Delivery, Filters, QueueItem, StreamQueue, SyncState, Watcher};
use crate::client_stats::ClientConn;
use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Cancel reason for a negative start revision; etcd sends it without a compact revision.
pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// Cancel reason for an empty range.
pub const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
/// Cancel reason for a duplicate id.
pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
/// Watch id of a rejected watch, and of stream-wide responses.
pub const INVALID_ID: i64 = -1;
/// Queue length at which a client counts as slow, until it catches up. A slow client's responses
/// are merged. Other clients get one per batch, as with etcd.
pub(super) const SLOW_CLIENT_ITEMS: usize = 8;

/// A watch create request, not yet validated.
#[derive(Clone, Debug, Default)]
pub struct CreateRequest {
    /// First key, may be empty.
    pub key: Bytes,
    /// etcd's range end.
    pub range_end: Bytes,
    /// The first revision wanted; 0 means from now on.
    pub start_revision: i64,
    /// Whether the client wants periodic progress notifications.
    pub progress_notify: bool,
    /// The kinds of events that the client doesn't want.
    pub filters: Filters,
    /// Whether the client wants previous values.
    pub prev_kv: bool,
    /// The id that the client wants; 0 means the next free one.
    pub watch_id: i64,
    /// Whether the client accepts fragmented responses.
    pub fragment: bool,
}

/// Stream settings.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// `--watch-progress-notify-interval`.
    pub progress_interval: Duration,
    /// Size at which responses are fragmented, for clients that accept that: `--max-request-bytes`
    /// + 512 KiB.
    pub fragment_bytes: usize,
}

struct WatchEntry {
    watcher: Arc<Watcher>,
    /// Whether there were no events since the last tick, so that the next tick sends a progress
    /// notification.
    idle: bool,
    /// The revision after which its client would resume.
    seen: i64,
    /// Whether it began in the future, and has had no event yet.
    is_early: bool,
}

/// A client's stream. Dropping it cancels all its watches.
pub struct WatchStream {
    hub: Arc<Hub>,
    options: Options,
    stream_queue: Arc<StreamQueue>,
    queue: mpsc::Receiver<QueueItem>,
    watches: HashMap<i64, WatchEntry>,
    next_id: i64,
    outbox: VecDeque<Response>,
    /// Timer of the response returned last.
    sending: Option<SendTimer>,
    /// Dequeued batches whose delay is not recorded yet.
    taken: Vec<DequeuedEvents>,
    delay_tracker: DelayTracker,
    /// See [`SLOW_CLIENT_ITEMS`].
    is_slow: bool,
    /// How many watches want progress notifications. Without any there is no timer.
    notified: usize,
    next_tick: Instant,
    tick: Duration,
}

impl WatchStream {
    /// Opens an empty stream for internal use.
    pub fn open(hub: Arc<Hub>, options: Options) -> Self {
        Self::open_for(None, hub, options)
    }

    /// Opens an empty stream for a client.
    pub fn open_for(caller: Option<Arc<ClientConn>>, hub: Arc<Hub>, options: Options) -> Self {
        let (stream_queue, queue) = hub.open(caller.clone());
        // etcd's jitter, so that a fleet of streams doesn't tick at once.
        let jitter = rand::rng().random_range(0.0..0.1);
        let tick = options.progress_interval.mul_f64(1.0 + jitter);
        let now = Instant::now();
        let (watches, outbox, next_tick) = (HashMap::new(), VecDeque::new(), now + tick);
        let (sending, taken, delay_tracker) = (None, Vec::new(), DelayTracker::new(caller, now));
        Self {
            hub,
            options,
            stream_queue,
            queue,
            watches,
            next_id: 0,
            outbox,
            sending,
            taken,
            delay_tracker,
            is_slow: false,
            notified: 0,
            next_tick,
            tick,
        }
    }

    /// Resolves when the stream must end, because this member cannot read its events.
    pub fn failed(&self) -> impl Future<Output = ()> + use<> {
        self.stream_queue.failed.clone().cancelled_owned()
    }

    /// Starts a watch and returns its id, or queues a rejection. The create response precedes all
    /// events of the watch.
    pub fn create(&mut self, create: CreateRequest) -> Option<i64> {
        self.create_on(create, false)
    }

    /// Like [`Self::create`]. With `may_lag`, history is sent only after this member has applied
    /// the compactions that others have acknowledged.
    pub fn create_on(&mut self, create: CreateRequest, may_lag: bool) -> Option<i64> {
        let reject = |stream: &mut Self, reason: &str| {
            stream.reject(reason.to_owned());
            None
        };
        if create.start_revision < 0 {
            return reject(self, COMPACTED);
        }
        let Some(range) = KeyRange::from_request(create.key, create.range_end) else {
            return reject(self, EMPTY_RANGE);
        };
        let Some(id) = self.choose_id(create.watch_id) else { return reject(self, DUPLICATE_ID) };
        // Queued items predate this watch. Clients apply a stream-wide progress notification for R
        // to all watches they know, and would resume after R. So those items must precede the
        // create response.
        self.take_queued();
        let stream_queue = self.stream_queue.clone();
        let requested_start = create.start_revision;
        let (filters, prev_kv) = (create.filters, create.prev_kv);
        let (fragment, progress_notify) = (create.fragment, create.progress_notify);
        let build = Box::new(move |serial, start| Watcher {
            serial,
            id,
            range,
            start,
            requested_start,
            compacted: -1,
            filters,
            prev_kv,
            fragment,
            progress_notify,
            stream_queue,
            state: Mutex::new(SyncState::Gone),
        });
        let (watcher, revision) =
            self.hub.add(NewWatcher { may_lag, build, start_revision: requested_start });
        let seen = watcher.start - 1;
        self.watches
            .insert(id, WatchEntry { watcher, idle: true, seen, is_early: seen > revision });
        if progress_notify {
            self.notified += 1;
            let now = Instant::now();
            if self.next_tick <= now {
                self.next_tick = now + self.tick;
            }
        }
        self.outbox.push_back(Response {
            revision,
            watch_id: id,
            created: true,
            ..Response::default()
        });
        Some(id)
    }

    /// Rejects a create request; the stream stays open.
    pub fn reject(&mut self, reason: String) {
        let revision = self.hub.history().revision();
        self.outbox.push_back(Response {
            revision,
            watch_id: INVALID_ID,
            created: true,
            canceled: true,
            cancel_reason: reason,
            ..Response::default()
        });
    }

    /// Cancels a watch; an unknown id is ignored. No event of the watch follows the cancel
    /// response.
    pub fn cancel(&mut self, id: i64) {
        let Some(entry) = self.watches.remove(&id) else { return };
        self.hub.cancel(&entry.watcher);
        self.notified -= usize::from(entry.watcher.progress_notify);
        let revision = self.hub.history().revision();
        self.outbox.push_back(Response {
            revision,
            watch_id: id,
            canceled: true,
            ..Response::default()
        });
    }

    /// Requests a progress notification with id -1, sent after all events up to its revision. There
    /// is none if a watch is unsynced or there are no watches.
    pub fn request_progress(&mut self) {
        if !self.watches.is_empty() {
            self.hub.request_progress(&self.stream_queue);
        }
    }

    /// Returns the next ready response, with previous values if requested. Not cancel-safe. Calling
    /// it implies that the previous response has been sent.
    pub async fn pop(&mut self) -> Option<Response> {
        let now = Instant::now();
        let before = self.sending.take().and_then(|sending| self.hub.send_times.sent(sending, now));
        self.delay_tracker.on_dequeue(&self.taken, now, &self.hub.delays);
        self.taken.clear();
        let Some(response) = self.outbox.pop_front() else {
            self.delay_tracker.on_idle(now);
            return None;
        };
        if response.prev_kv {
            self.hub.load_previous(response.events()).await;
        }
        let response = if response.splits { self.first_fragment(response) } else { response };
        self.sending = SendTimer::new(&response, before, now);
        Some(response)
    }

    /// Waits until there may be another response. Cancel-safe.
    pub async fn wait(&mut self) {
        tokio::select! {
            item = self.queue.recv() => if let Some(item) = item {
                let behind = self.queue.len();
                self.is_slow = behind + 1 >= SLOW_CLIENT_ITEMS || (self.is_slow && behind > 0);
                if self.is_slow { self.take_merged(item, behind) } else { self.take(item) }
            },
            () = tokio::time::sleep_until(self.next_tick), if self.notified > 0 => self.tick(),
        }
    }

    /// Dequeues all items, up to the queue's capacity.
    fn take_queued(&mut self) {
        for _ in 0..QUEUE_ITEMS {
            let Ok(item) = self.queue.try_recv() else { return };
            self.take(item);
        }
    }

    /// Takes an item, and merges its responses with those of the items `behind` it.
    fn take_merged(&mut self, first: QueueItem, mut behind: usize) {
        let (earlier, mut merger, mut next) = (self.outbox.len(), Merger::default(), Some(first));
        while let Some(item) = next.take_if(|item| merger.admit(item)) {
            self.take(item);
            self.outbox.drain(earlier..).for_each(|response| merger.push(response));
            if behind > 0 {
                (next, behind) = (self.queue.try_recv().ok(), behind - 1);
            }
        }
        self.outbox.extend(merger.finish());
        if let Some(unmerged) = next {
            self.take(unmerged);
        }
    }

    fn take(&mut self, item: QueueItem) {
        if self.stream_queue.on_dequeue(&item) {
            self.hub.unblock(&self.stream_queue);
        }
        self.hub.sent.add(item.events() as u64);
        self.taken.extend(taken(&item));
        self.unpack(item);
    }

    fn choose_id(&mut self, wanted: i64) -> Option<i64> {
        if wanted != 0 {
            return (!self.watches.contains_key(&wanted)).then_some(wanted);
        }
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Some(self.next_id - 1)
    }

    fn tick(&mut self) {
        let now = Instant::now();
        while self.next_tick <= now {
            self.next_tick += self.tick;
        }
        let notified = || self.watches.values().filter(|entry| entry.watcher.progress_notify);
        let mut idle = notified().filter(|entry| entry.idle).map(|entry| &entry.watcher).peekable();
        if idle.peek().is_some() {
            self.hub.notify_progress(&self.stream_queue, idle);
        }
        for entry in self.watches.values_mut() {
            entry.idle = true;
        }
        self.hub.send_times.ticks.took(now.elapsed());
    }

    /// Returns the watcher's entry, unless its id has been reused.
    fn current(&mut self, watcher: &Arc<Watcher>) -> Option<&mut WatchEntry> {
        self.watches.get_mut(&watcher.id).filter(|entry| Arc::ptr_eq(&entry.watcher, watcher))
    }

    pub(super) fn unpack(&mut self, item: QueueItem) {
        match item {
            QueueItem::EventBatch(batch) => {
                for delivery in batch.deliveries {
                    self.unpack_delivery(delivery, batch.revision);
                }
            }
            QueueItem::Compacted { watcher, compact_revision } => {
                if self.current(&watcher).is_some() {
                    let watch_id = watcher.id;
                    self.outbox.push_back(Response {
                        watch_id,
                        canceled: true,
                        compact_revision,
                        ..Response::default()
                    });
                }
            }
            QueueItem::Progress { watch_ids, revision, newest } => {
                self.unpack_progress(&watch_ids, revision, newest)
            }
        }
    }

    fn unpack_progress(&mut self, watch_ids: &[i64], revision: i64, newest: u64) {
        if watch_ids.is_empty() {
            let behind = self.watches.values().filter(|entry| entry.seen < revision);
            return self.hub.notify_progress(&self.stream_queue, behind.map(|it| &it.watcher));
        }
        let complete = |entry: &WatchEntry| {
            entry.watcher.requested_start <= revision && entry.watcher.serial <= newest
        };
        for id in watch_ids {
            let due = match self.watches.get(id) {
                _ if *id == INVALID_ID && watch_ids.len() == 1 => {
                    if self.watches.values().any(|entry| entry.watcher.serial > newest) {
                        // Queued while a watch was being created, so it may not hold for all
                        // watches. Request it again.
                        return self.request_progress();
                    }
                    !self.watches.is_empty() && self.watches.values().all(complete)
                }
                Some(entry) => complete(entry),
                None => false,
            };
            if due {
                if let Some(entry) = self.watches.get_mut(id) {
                    entry.seen = revision;
                }
                self.outbox.push_back(Response { revision, watch_id: *id, ..Response::default() });
            }
        }
    }

    fn unpack_delivery(&mut self, delivery: Delivery, revision: i64) {
        let Delivery { watcher, events } = delivery;
        // Its start may be a revision of another cluster, whose keys have been copied here since.
        if self.current(&watcher).is_some_and(|entry| entry.is_early) {
            let history = self.hub.history();
            let compact_revision = history.compact_revision_of(&watcher.range);
            if watcher.state() == SyncState::Gone {
                return;
            }
            if compact_revision > watcher.start.max(history.compact_revision()) {
                self.hub.cancel(&watcher);
                return self.unpack(QueueItem::Compacted { watcher, compact_revision });
            }
        }
        let Some(entry) = self.current(&watcher) else { return };
        (entry.idle, entry.is_early) = (false, false);
        let last = events.last().map_or(0, |event| event.revision());
        // Its client would resume after `seen`, and never get an earlier event.
        let first = events.first().map_or(0, |event| event.revision());
        assert!(first > entry.seen, "a watch at revision {} gets revision {first}", entry.seen);
        entry.seen = last;
        let revision = if revision == 0 { last } else { revision };
        self.outbox.push_back(Response {
            revision,
            watch_id: watcher.id,
            prev_kv: watcher.prev_kv,
            splits: watcher.fragment,
            part: 0..events.len(),
            events: Some(events),
            ..Response::default()
        });
    }

    /// Fragments a response before each event that would reach the limit, with at least one event
    /// per fragment. Returns the first fragment and requeues the rest.
    fn first_fragment(&mut self, whole: Response) -> Response {
        let whole = Response { splits: false, ..whole };
        let (mut start, mut bytes, mut parts) = (0, 0, Vec::new());
        for (at, event) in whole.events().iter().enumerate() {
            let mut weight = event.weight();
            if whole.prev_kv {
                weight += event.previous().map_or(0, |kv| kv.key.len() + kv.value.len() + 64);
            }
            if at > start && bytes + weight >= self.options.fragment_bytes {
                parts.push(start..at);
                (start, bytes) = (at, 0);
            }
            bytes += weight;
        }
        let last = Response { part: start..whole.part.end, ..whole.clone() };
        let parts =
            parts.into_iter().map(|part| Response { fragment: true, part, ..whole.clone() });
        let mut parts = parts.chain(std::iter::once(last));
        let first = parts.next().expect("the last one at least");
        parts.rev().for_each(|part| self.outbox.push_front(part));
        first
    }
}

/// The delay sample of a dequeued item.
fn taken(item: &QueueItem) -> Option<DequeuedEvents> {
    let QueueItem::EventBatch(batch) = item else { return None };
    Some(DequeuedEvents { since: batch.since?, events: item.events() })
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        if let Some(left) = self.queue.try_recv().ok().as_ref().and_then(taken) {
            self.delay_tracker.on_close(&left, Instant::now());
        }
        self.hub.close(&self.stream_queue, self.watches.values().map(|entry| &entry.watcher));
    }
}
