//! Catch-up task: syncs unsynced watchers from history, which is read and matched outside the lock.

use super::super::event::{Event, EventBudget, Events};
use super::super::watcher::{QueueItem, SyncState, Watcher};
use super::super::watcher_index::{GroupId, WatcherIndex};
use super::{BATCH_BYTES, CATCH_UP_REVISIONS, Hub, READ_RETRY_DELAY};
use futures::future::BoxFuture;
use rusd_storage::Record;
use rusd_storage::mvcc::ReadError;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use tracing::error;

impl Hub {
    /// Advances unsynced watchers through history until cancelled.
    pub fn catch_up(self: Arc<Self>, cancel: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.catch_up_loop(cancel))
    }

    async fn catch_up_loop(self: Arc<Self>, cancel: CancellationToken) {
        // Where the last step ended. The next step starts at the lowest cursor from here on, so
        // watchers are served round-robin.
        let mut position = 0;
        loop {
            match self.begin_chunk(position) {
                Chunk::Idle => tokio::select! {
                    () = self.lagging.notified() => {}
                    () = cancel.cancelled() => return,
                },
                Chunk::Synced => tokio::task::yield_now().await,
                Chunk::Read { from, to, watchers } => {
                    let hub = self.clone();
                    match tokio::task::spawn_blocking(move || hub.read_chunk(from, to, watchers))
                        .await
                    {
                        Ok(Some(reached)) => position = reached,
                        // The store has failed or is stopping; back off instead of spinning.
                        Ok(None) => tokio::time::sleep(READ_RETRY_DELAY).await,
                        Err(error) => error!(%error, "watch: a catch-up step failed"),
                    }
                }
            }
            if cancel.is_cancelled() {
                return;
            }
        }
    }

    fn begin_chunk(&self, position: i64) -> Chunk {
        let mut shared = self.shared.lock();
        let shared = &mut *shared;
        let Some(from) = shared.next_cursor(position) else { return Chunk::Idle };
        if from >= shared.recent.from() && shared.sync_from_recent(from, self.history.revision()) {
            return Chunk::Synced;
        }
        let to = (shared.next - 1).min(from.saturating_add(CATCH_UP_REVISIONS - 1)).max(from);
        let within: Vec<(i64, u64)> =
            shared.unsynced.range((from, 0)..=(to, u64::MAX)).map(|(key, _)| *key).collect();
        let mut watchers = Vec::with_capacity(within.len());
        for key in within {
            if let Some(watcher) = shared.unsynced.remove(&key) {
                *watcher.state.lock() = SyncState::CatchingUp(key.0);
                watchers.push((key.0, watcher));
            }
        }
        Chunk::Read { from, to, watchers }
    }

    /// Reads one chunk and delivers it to its watchers. Returns the revision reached, or `None` on
    /// a read error. Runs on the blocking pool.
    fn read_chunk(&self, from: i64, to: i64, watchers: Vec<(i64, Arc<Watcher>)>) -> Option<i64> {
        let (too_old, watchers): (Vec<_>, Vec<_>) =
            watchers.into_iter().partition(|(cursor, watcher)| *cursor < watcher.compacted);
        if !too_old.is_empty() {
            self.cancel_compacted(i64::MAX, too_old);
        }
        let Some(from) = watchers.first().map(|(cursor, _)| *cursor) else { return Some(from) };
        match self.read_across_gap(from, to) {
            Ok((records, next)) => {
                let next = next.max(from + 1);
                let deliveries = match_chunk(&watchers, records, &self.budget);
                self.end_chunk(next, watchers, deliveries);
                Some(next)
            }
            Err(ReadError::Rejected(_)) => {
                self.cancel_compacted(self.history.oldest().max(from + 1), watchers);
                Some(from)
            }
            Err(ReadError::Storage(error)) => {
                error!(error = error.fault(), revision = from, "watch: failed to read history");
                for (_, watcher) in watchers.iter().filter(|(cursor, _)| *cursor == from) {
                    watcher.stream_queue.failed.cancel();
                }
                self.end_chunk(from, watchers, Vec::new());
                None
            }
        }
    }

    /// Reads a chunk. If it is empty, the revision was raised there. Then this also finds the end
    /// of the gap, which may be a million chunks away.
    fn read_across_gap(&self, from: i64, to: i64) -> Result<(Vec<Record>, i64), ReadError> {
        let (records, next) = self.history.read(from, to, BATCH_BYTES)?;
        let dispatched = self.shared.lock().next - 1;
        if !records.is_empty() || next > dispatched {
            return Ok((records, next));
        }
        let (later, end) = self.history.read(next, dispatched, 1)?;
        Ok((records, later.first().map_or(end, |record| record.revision.main)))
    }

    /// Queues the deliveries and updates each watcher's state. `deliveries` is parallel to
    /// `watchers`.
    fn end_chunk(
        &self,
        next: i64,
        watchers: Vec<(i64, Arc<Watcher>)>,
        deliveries: Vec<Option<Events>>,
    ) {
        let revision = self.history.revision();
        let mut deliveries = deliveries.into_iter();
        let mut shared = self.shared.lock();
        let shared = &mut *shared;
        let mut touched_slots = Vec::new();
        for (cursor, watcher) in &watchers {
            let events = deliveries.next().flatten();
            if watcher.state() == SyncState::Gone {
                continue;
            }
            match events {
                Some(events) => shared.add_to_batch(watcher, events, revision, &mut touched_slots),
                None => shared.resume_at(watcher, next.max(*cursor)),
            }
        }
        let any_blocked = shared.offer_batches(&touched_slots, |shared, watcher, accepted| {
            if accepted {
                shared.resume_at(watcher, next);
            } else if let SyncState::CatchingUp(cursor) = watcher.state() {
                shared.set_blocked(watcher, cursor);
            }
        });
        if any_blocked {
            shared.unblock_emptied();
        }
    }

    /// Cancels watchers below `oldest` as compacted. The others stay unsynced.
    pub(super) fn cancel_compacted(&self, oldest: i64, watchers: Vec<(i64, Arc<Watcher>)>) {
        let mut shared = self.shared.lock();
        for (cursor, watcher) in watchers {
            if watcher.state() == SyncState::Gone {
                continue;
            }
            if cursor >= oldest {
                shared.set_unsynced(&watcher, cursor);
                continue;
            }
            let compact_revision = self.history.compact_revision_of(&watcher.range);
            match watcher
                .stream_queue
                .offer(QueueItem::Compacted { watcher: watcher.clone(), compact_revision })
            {
                Ok(()) => shared.set_state(&watcher, SyncState::Compacted),
                Err(_) => shared.set_blocked(&watcher, cursor),
            }
        }
        shared.unblock_emptied();
    }
}

enum Chunk {
    Idle,
    Synced,
    Read { from: i64, to: i64, watchers: Vec<(i64, Arc<Watcher>)> },
}

/// Returns the events for each watcher of a chunk, in the order of `watchers`. A temporary index
/// matches a thousand watchers of one prefix only once.
fn match_chunk(
    watchers: &[(i64, Arc<Watcher>)],
    records: Vec<Record>,
    budget: &Arc<EventBudget>,
) -> Vec<Option<Events>> {
    let mut index: WatcherIndex<usize> = WatcherIndex::default();
    for (at, (_, watcher)) in watchers.iter().enumerate() {
        index.insert(&watcher.range, watcher.serial, at);
    }
    let mut matched: Vec<Vec<Arc<Event>>> = Vec::new();
    matched.resize_with(index.group_bound(), Vec::new);
    for record in records {
        let event = Arc::new(Event::new(record, budget));
        index.matches(&event.record.kv.key, &mut |group| {
            matched[group as usize].push(event.clone())
        });
    }
    let mut deliveries = vec![None; watchers.len()];
    for (group, events) in matched.into_iter().enumerate().filter(|(_, events)| !events.is_empty())
    {
        let events: Events = events.into();
        for at in index.group(group as GroupId).members() {
            let (cursor, watcher) = &watchers[*at];
            deliveries[*at] = watcher.select(&events, *cursor);
        }
    }
    deliveries
}
