//! The watch dispatcher (`Hub`): fans out newly published events to synced watchers, and catches up
//! unsynced ones.
//!
//! Events are queued under one lock, which is never held across a wait or a disk read.
//! `Hub::dispatch` reads new events before it locks, and the catch-up task reads and matches
//! history outside the lock.

mod catch_up;
mod confirm;
mod retention;
mod state;

use super::delay::{DelayMetrics, PublishTimes};
use super::event::{self, Event, EventBudget};
use super::history::History;
use super::range::KeyRange;
use super::recent::RecentEvents;
use super::sending::SendTimes;
use super::watcher::{EventBatch, QueueItem, StreamQueue, SyncState, Watcher};
use super::watcher_index::{GroupId, WatcherIndex};
use crate::client_stats::{Client, ClientConn};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rusd_config::memory_limit;
use rusd_storage::Record;
use rusd_storage::measure::Counter;
use rusd_storage::mvcc::ReadError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

/// Bytes of events read per step, by both `Hub::dispatch` and the catch-up task.
pub const BATCH_BYTES: usize = 512 << 10;
/// Queued events may use 1/N of the process's memory limit in total.
const EVENT_MEMORY_DIVISOR: u64 = 16;
/// Lower bound of that budget.
const MIN_EVENT_MEMORY_BYTES: u64 = 16 << 20;
/// Up to this many previous values are loaded on the stream's own thread.
const MAX_INLINE_LOOKUPS: usize = 8;
/// A response of up to this many events, one batch of apply, first takes the previous values that
/// are at hand.
const MAX_RECENT_LOOKUPS: usize = 256;
/// Previous values loaded per batch. They are scattered, so each batch reads nearly every frame.
const LOOKUP_BATCH: usize = 1 << 14;
/// Delay after a failed history read.
const READ_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of ranges listed.
const RANGES_MAX: usize = 100_000;
/// Number of ranges listed per lock acquisition.
const RANGES_PER_LOCK: usize = 4096;
/// Maximum number of revisions per catch-up step, as in etcd.
pub const CATCH_UP_REVISIONS: i64 = 1000;

/// The watch dispatcher. It lives as long as the member; [`Hub::dispatch`], [`Hub::catch_up`] and
/// [`Hub::confirm_starts`] are its tasks.
pub struct Hub {
    history: Arc<dyn History>,
    shared: Mutex<HubState>,
    /// Wakes the catch-up task when a watcher has become unsynced.
    lagging: Notify,
    /// Wakes the task of `confirm.rs`.
    held: Notify,
    /// Serializes large loads of previous values. A waiting stream may then find its values already
    /// loaded.
    lookup_lock: tokio::sync::Mutex<()>,
    /// Number of events that streams have dequeued.
    pub sent: Counter,
    /// Send latency of the streams.
    pub send_times: SendTimes,
    /// How long events wait before streams dequeue them.
    pub delays: DelayMetrics,
    budget: Arc<EventBudget>,
}

/// Current counts, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// Streams.
    pub streams: usize,
    /// Watchers that their clients haven't cancelled.
    pub watchers: usize,
    /// Unsynced watchers that can still catch up.
    pub lagging: usize,
    /// Events in the queues of streams.
    pub pending_events: usize,
}

struct HubState {
    /// The next revision to dispatch. Everything below it has been offered to all synced watchers.
    next: i64,
    index: WatcherIndex<Arc<Watcher>>,
    recent: RecentEvents,
    published: PublishTimes,
    /// Watchers that wait for the catch-up task, by (cursor, serial).
    unsynced: BTreeMap<(i64, u64), Arc<Watcher>>,
    /// New watchers that wait for `confirm.rs`, which empties this at least once per timeout.
    /// `None` while its task does not run.
    held: Option<Vec<Arc<Watcher>>>,
    streams: Vec<Option<StreamState>>,
    free_slots: Vec<usize>,
    serial: u64,
    /// Number of watchers that are neither synced nor gone.
    behind: usize,
    /// How many of those were reported as compacted and wait for the client to cancel them.
    compacted: usize,
    /// Streams that requested progress up to a revision not yet dispatched.
    awaiting_progress: Vec<(Arc<StreamQueue>, i64)>,
    /// Events recently missed by a watcher with a full queue.
    missed: Option<retention::MissedEvents>,
    /// Events per group of the batch being built; empty between batches.
    matched: Vec<Vec<Arc<Event>>>,
}

struct StreamState {
    outlet: Arc<StreamQueue>,
    /// How many of its watchers aren't gone.
    watchers: usize,
    /// Number of the stream's watchers that are neither synced nor gone.
    behind: usize,
    /// When the first of these fell behind.
    lags_since: Option<Instant>,
    blocked: Vec<Arc<Watcher>>,
    /// The batch being built for this stream.
    batch: Option<EventBatch>,
}

/// Parameters of a new [`Watcher`].
pub struct NewWatcher {
    /// Whether another member may have applied a compaction that this one has not.
    pub may_lag: bool,
    /// Builds the watcher from its serial and first revision.
    pub build: Box<dyn FnOnce(u64, i64) -> Watcher + Send>,
    /// The first revision wanted; 0 means from now on.
    pub start_revision: i64,
}

impl Hub {
    /// Creates a dispatcher at the published revision. History is pinned for it until
    /// [`Hub::dispatch`] returns.
    pub fn new(history: Arc<dyn History>) -> Arc<Self> {
        Self::with_memory_limit(history, memory_limit::memory_bytes())
    }

    /// Like [`Hub::new`], for a member with a memory limit of its own.
    pub fn with_memory_limit(history: Arc<dyn History>, memory_bytes: u64) -> Arc<Self> {
        let next = history.revision() + 1;
        history.keep_from(next);
        let shared = HubState {
            next,
            index: WatcherIndex::default(),
            recent: RecentEvents::new(next),
            published: PublishTimes::default(),
            unsynced: BTreeMap::new(),
            streams: Vec::new(),
            held: None,
            free_slots: Vec::new(),
            serial: 0,
            behind: 0,
            compacted: 0,
            awaiting_progress: Vec::new(),
            missed: None,
            matched: Vec::new(),
        };
        let events_bytes_max =
            (memory_bytes / EVENT_MEMORY_DIVISOR).max(MIN_EVENT_MEMORY_BYTES) as usize;
        Arc::new(Self {
            history,
            shared: Mutex::new(shared),
            lagging: Notify::new(),
            held: Notify::new(),
            lookup_lock: Default::default(),
            sent: Counter::default(),
            send_times: SendTimes::default(),
            delays: DelayMetrics::default(),
            budget: EventBudget::new(events_bytes_max),
        })
    }

    /// The store as watchers see it.
    pub fn history(&self) -> &dyn History {
        self.history.as_ref()
    }

    /// Ends all streams, and forgets the events of a state that is damaged.
    pub fn reset(&self) {
        let mut shared = self.shared.lock();
        for stream in shared.streams.iter().flatten() {
            stream.outlet.failed.cancel();
        }
        // A repaired state may have fewer revisions than a diverged one.
        let next = shared.next.min(self.history.revision() + 1);
        shared.skip_to(next);
    }

    /// Returns the counts for metrics.
    pub fn counts(&self) -> WatchCounts {
        let shared = self.shared.lock();
        let streams = || shared.streams.iter().flatten();
        WatchCounts {
            streams: streams().count(),
            watchers: shared.index.len() + shared.behind,
            lagging: shared.behind - shared.compacted,
            pending_events: streams().map(|stream| stream.outlet.events()).sum(),
        }
    }

    /// Returns the watched ranges with their watcher counts: the first 100,000 ranges, plus a
    /// bounded number of unsynced watchers. The lock is released every few thousand ranges.
    pub fn watched(&self) -> Vec<(KeyRange, usize)> {
        let (mut watched, mut next) = (Vec::new(), 0);
        loop {
            let shared = self.shared.lock();
            let bound = shared.index.group_bound();
            let upto = bound.min(next + RANGES_PER_LOCK);
            let groups = (next..upto)
                .filter_map(|id| GroupId::try_from(id).ok())
                .map(|id| shared.index.group(id));
            watched.extend(
                groups.filter_map(|group| {
                    Some((group.members().next()?.range.clone(), group.size()))
                }),
            );
            if upto == bound || watched.len() >= RANGES_MAX {
                watched.extend(
                    shared
                        .unsynced
                        .values()
                        .take(RANGES_PER_LOCK)
                        .map(|watcher| (watcher.range.clone(), 1)),
                );
                return watched;
            }
            next = upto;
        }
    }

    /// Returns the client and queued event count of each stream that has any.
    pub fn pending_events_by_client(&self) -> Vec<(Arc<Client>, usize)> {
        let shared = self.shared.lock();
        let outlets = shared
            .streams
            .iter()
            .flatten()
            .map(|stream| &stream.outlet)
            .filter(|outlet| outlet.events() > 0);
        outlets
            .filter_map(|outlet| Some((outlet.caller.as_ref()?.client().clone(), outlet.events())))
            .collect()
    }

    /// Returns the client and watcher count of each stream.
    pub fn watchers_by_client(&self) -> Vec<(Arc<Client>, usize)> {
        let shared = self.shared.lock();
        let streams = shared.streams.iter().flatten();
        streams
            .filter_map(|stream| {
                Some((stream.outlet.caller.as_ref()?.client().clone(), stream.watchers))
            })
            .collect()
    }

    /// Loads missing previous values. Large sets are loaded in batches on the blocking pool,
    /// because streams share few threads.
    pub(super) async fn load_previous(&self, events: &[Arc<Event>]) {
        if events.len() <= MAX_RECENT_LOOKUPS {
            event::take_recent_previous(events, &*self.history);
        }
        if events.iter().filter(|event| event.lacks_previous()).nth(MAX_INLINE_LOOKUPS).is_none() {
            return event::load_previous(events, &*self.history);
        }
        for part in events.chunks(LOOKUP_BATCH) {
            let _alone = self.lookup_lock.lock().await;
            let (part, history) = (part.to_vec(), self.history.clone());
            if let Err(error) =
                tokio::task::spawn_blocking(move || event::load_previous(&part, &*history)).await
            {
                error!(%error, "watch: failed to load previous values");
            }
        }
    }

    // ---- streams

    pub(super) fn open(
        &self,
        caller: Option<Arc<ClientConn>>,
    ) -> (Arc<StreamQueue>, mpsc::Receiver<QueueItem>) {
        let mut shared = self.shared.lock();
        let slot = shared.free_slots.pop().unwrap_or(shared.streams.len());
        let (outlet, receiver) = StreamQueue::new(slot, caller, self.budget.clone());
        let state = StreamState {
            outlet: outlet.clone(),
            watchers: 0,
            behind: 0,
            lags_since: None,
            blocked: Vec::new(),
            batch: None,
        };
        if slot == shared.streams.len() {
            shared.streams.push(Some(state));
        } else {
            shared.streams[slot] = Some(state);
        }
        (outlet, receiver)
    }

    pub(super) fn close<'a>(
        &self,
        outlet: &Arc<StreamQueue>,
        watchers: impl Iterator<Item = &'a Arc<Watcher>>,
    ) {
        let mut shared = self.shared.lock();
        if let Some(stream) = &mut shared.streams[outlet.slot] {
            stream.blocked = Vec::new();
        }
        for watcher in watchers {
            shared.remove(watcher);
        }
        shared.awaiting_progress.retain(|(other, _)| !Arc::ptr_eq(other, outlet));
        shared.streams[outlet.slot] = None;
        shared.free_slots.push(outlet.slot);
    }

    /// Starts a watcher. Also returns the published revision, for the response header.
    pub(super) fn add(&self, new: NewWatcher) -> (Arc<Watcher>, i64) {
        let mut shared = self.shared.lock();
        // Read the compact revision first. Later writes may be compacted immediately, but are not
        // older than the watcher.
        let compacted = self.history.compact_revision();
        let published = self.history.revision();
        let start = if new.start_revision == 0 { published + 1 } else { new.start_revision };
        shared.serial += 1;
        let watcher = (new.build)(shared.serial, start);
        let compacted = if start > published {
            compacted
        } else {
            self.history.compact_revision_of(&watcher.range)
        };
        let watcher = Arc::new(Watcher { compacted, ..watcher });
        // `Gone` is not counted, so the first real state below counts the watcher.
        *watcher.state.lock() = SyncState::Gone;
        if new.may_lag
            && (compacted..=published).contains(&start)
            && let Some(held) = &mut shared.held
        {
            held.push(watcher.clone());
            shared.set_state(&watcher, SyncState::CatchingUp(start));
            self.held.notify_one();
        } else if start >= shared.next.max(compacted) {
            shared.set_synced(&watcher);
        } else {
            shared.set_unsynced(&watcher, start);
            self.lagging.notify_one();
        }
        (watcher, published)
    }

    pub(super) fn cancel(&self, watcher: &Arc<Watcher>) {
        self.shared.lock().remove(watcher);
    }

    /// Must be called when half of the queue is free again. Blocked watchers resume from their
    /// cursors.
    pub(super) fn unblock(&self, outlet: &Arc<StreamQueue>) {
        self.shared.lock().unblock(outlet);
        self.lagging.notify_one();
    }

    /// Queues a stream-wide progress notification once the currently published revision is
    /// dispatched. Nothing is queued if any watcher of the stream is unsynced at that point.
    pub(super) fn request_progress(&self, outlet: &Arc<StreamQueue>) {
        let mut shared = self.shared.lock();
        let published = self.history.revision();
        if shared.next > published {
            shared.offer_progress(outlet);
        } else if !shared.awaiting_progress.iter().any(|(other, _)| Arc::ptr_eq(other, outlet)) {
            shared.awaiting_progress.push((outlet.clone(), published));
        }
    }

    /// Queues a progress notification for these watchers of one stream, skipping unsynced ones.
    pub(super) fn notify_progress<'a>(
        &self,
        outlet: &Arc<StreamQueue>,
        watchers: impl Iterator<Item = &'a Arc<Watcher>>,
    ) {
        let shared = self.shared.lock();
        let revision = shared.next - 1;
        let is_due = |watcher: &&Arc<Watcher>| {
            watcher.state() == SyncState::Synced && watcher.requested_start <= revision
        };
        let watch_ids: Vec<i64> = watchers.filter(is_due).map(|watcher| watcher.id).collect();
        if !watch_ids.is_empty() {
            // If the queue is full, its events already carry the revision.
            let _ =
                outlet.offer(QueueItem::Progress { watch_ids, revision, newest: shared.serial });
        }
    }

    /// Sends a progress notification to each synced watcher that has not heard of the current
    /// revision. After a shutdown its client then resumes there, and not below a compaction.
    pub fn announce_progress(&self) {
        let shared = self.shared.lock();
        for stream in shared.streams.iter().flatten() {
            let _ = stream.outlet.offer(QueueItem::Progress {
                watch_ids: Vec::new(),
                revision: shared.next - 1,
                newest: shared.serial,
            });
        }
    }

    // ---- the dispatch task

    /// Dispatches events as they are published, until cancelled.
    pub fn dispatch(self: Arc<Self>, cancel: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.dispatch_loop(cancel))
    }

    async fn dispatch_loop(self: Arc<Self>, cancel: CancellationToken) {
        let _following = UnpinGuard(&*self.history);
        let mut revisions = self.history.subscribe();
        let mut failing: Option<Instant> = None;
        loop {
            // Drop the guard before calling `history`, which may read the same channel.
            let notified = *revisions.borrow_and_update();
            let published = notified.max(self.history.revision());
            let mut step = self.step(published);
            while let Step::More = step {
                // There may be much to read, for example after a snapshot install; yield to other
                // tasks.
                tokio::task::yield_now().await;
                step = self.step(published);
            }
            let wake_at = if let Step::Failed = step {
                // The next read may succeed, but GC must not wait for it forever.
                if failing.get_or_insert_with(Instant::now).elapsed() > retention::GRACE_PERIOD {
                    self.history.keep_from(i64::MAX);
                }
                Some(Instant::now() + READ_RETRY_DELAY)
            } else {
                failing = None;
                self.pin_history()
            };
            tokio::select! {
                changed = revisions.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
                () = cancel.cancelled() => return,
            }
        }
    }

    /// Updates the history pin. Returns when to do so again, if that cannot wait for the next
    /// events.
    fn pin_history(&self) -> Option<Instant> {
        let (from, until) = self.shared.lock().needed_history();
        self.history.keep_from(from);
        until
    }

    /// Makes one step towards `published`.
    fn step(&self, published: i64) -> Step {
        let from = {
            let mut shared = self.shared.lock();
            if shared.next > published {
                return Step::CaughtUp;
            }
            if shared.index.is_empty() && shared.behind == 0 {
                shared.skip_to(published + 1);
                return Step::CaughtUp;
            }
            shared.next
        };
        let next = match self.history.read(from, published, BATCH_BYTES) {
            Ok((records, next)) => self.dispatch_records(from, next.max(from + 1), records),
            Err(ReadError::Rejected(_)) => self.skip_compacted(from),
            Err(ReadError::Storage(error)) => {
                error!(error = error.fault(), revision = from, "watch: failed to read history");
                if error.is_damage() {
                    self.reset();
                }
                return Step::Failed;
            }
        };
        if next > published {
            return Step::CaughtUp;
        }
        // There is more to read; unpin what has been dispatched.
        self.pin_history();
        Step::More
    }

    /// Dispatches the records and returns the new position.
    fn dispatch_records(&self, from: i64, next: i64, records: Vec<Record>) -> i64 {
        let events: Vec<Arc<Event>> =
            records.into_iter().map(|record| Arc::new(Event::new(record, &self.budget))).collect();
        let revisions = events.iter().map(|event| event.revision());
        assert!(
            std::iter::once(from).chain(revisions).chain([next - 1]).is_sorted(),
            "the history of revisions {from} to {next} is out of order"
        );
        let published = self.history.published_since(from).unwrap_or_else(Instant::now);
        let mut shared = self.shared.lock();
        shared.published.record(from, published);
        let any_blocked = shared.dispatch_events(from, published, &events);
        shared.recent.extend(&events);
        shared.advance_to(next);
        if any_blocked {
            shared.fell_behind(from);
            shared.unblock_emptied();
            self.lagging.notify_one();
        }
        next
    }

    /// Skips history that is gone, because an installed snapshot lacks it or it was unreadable for
    /// too long. Synced watchers have missed it; the catch-up task cancels them.
    fn skip_compacted(&self, from: i64) -> i64 {
        let oldest = self.history.oldest().max(from + 1);
        warn!(from, oldest, "watch: history was compacted before it was dispatched");
        let mut shared = self.shared.lock();
        let missed: Vec<Arc<Watcher>> =
            shared.index.iter().filter(|watcher| watcher.start < oldest).cloned().collect();
        for watcher in missed {
            let cursor = from.max(watcher.start);
            shared.set_unsynced(&watcher, cursor);
        }
        shared.skip_to(oldest);
        self.lagging.notify_one();
        oldest
    }
}

/// Result of a dispatch step.
enum Step {
    /// The published revision has been dispatched.
    CaughtUp,
    /// There is more to read.
    More,
    /// History can't be read.
    Failed,
}

/// Unpins history however `Hub::dispatch` exits.
struct UnpinGuard<'a>(&'a dyn History);

impl Drop for UnpinGuard<'_> {
    fn drop(&mut self) {
        self.0.keep_from(i64::MAX);
    }
}
