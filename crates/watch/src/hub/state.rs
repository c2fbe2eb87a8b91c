//! The state under the dispatcher's lock: each watcher's sync state, and the batch being built for
//! synced watchers.

use super::super::delay::PendingSince;
use super::super::event::{Event, Events};
use super::super::watcher::{Delivery, EventBatch, QueueItem, StreamQueue, SyncState, Watcher};
use super::super::watcher_index::GroupId;
use super::{HubState, StreamState};
use std::sync::Arc;
use tokio::time::Instant;

/// Maximum number of watchers synced from recent events per lock acquisition.
const SYNC_BATCH: usize = 64;

impl HubState {
    // ---- sync states

    /// Moves a watcher to a new state and updates all counts.
    pub(super) fn set_state(&mut self, watcher: &Arc<Watcher>, state: SyncState) {
        let old = std::mem::replace(&mut *watcher.state.lock(), state);
        match old {
            SyncState::Synced => drop(self.index.remove(&watcher.range, watcher.serial)),
            SyncState::Unsynced(cursor) => drop(self.unsynced.remove(&(cursor, watcher.serial))),
            SyncState::Blocked(_) => {
                if let Some(stream) = &mut self.streams[watcher.stream_queue.slot] {
                    stream.blocked.retain(|other| !Arc::ptr_eq(other, watcher));
                }
            }
            SyncState::CatchingUp(_) | SyncState::Compacted | SyncState::Gone => {}
        }
        let behind = |state| usize::from(!matches!(state, SyncState::Synced | SyncState::Gone));
        if let Some(stream) = &mut self.streams[watcher.stream_queue.slot] {
            stream.watchers = stream.watchers + usize::from(state != SyncState::Gone)
                - usize::from(old != SyncState::Gone);
            stream.behind = stream.behind + behind(state) - behind(old);
            match stream.behind {
                0 => stream.lags_since = None,
                _ => {
                    stream.lags_since.get_or_insert_with(Instant::now);
                }
            }
        }
        self.behind = self.behind + behind(state) - behind(old);
        self.compacted = self.compacted + usize::from(state == SyncState::Compacted)
            - usize::from(old == SyncState::Compacted);
    }

    pub(super) fn remove(&mut self, watcher: &Arc<Watcher>) {
        self.set_state(watcher, SyncState::Gone);
    }

    pub(super) fn set_synced(&mut self, watcher: &Arc<Watcher>) {
        self.set_state(watcher, SyncState::Synced);
        self.index.insert(&watcher.range, watcher.serial, watcher.clone());
    }

    pub(super) fn set_unsynced(&mut self, watcher: &Arc<Watcher>, cursor: i64) {
        self.set_state(watcher, SyncState::Unsynced(cursor));
        self.unsynced.insert((cursor, watcher.serial), watcher.clone());
    }

    pub(super) fn set_blocked(&mut self, watcher: &Arc<Watcher>, cursor: i64) {
        self.set_state(watcher, SyncState::Blocked(cursor));
        watcher.stream_queue.blocked.store(true, std::sync::atomic::Ordering::SeqCst);
        if let Some(stream) = &mut self.streams[watcher.stream_queue.slot] {
            stream.blocked.push(watcher.clone());
        }
    }

    /// Marks the watcher as synced if `cursor` has reached the dispatcher; otherwise it waits for
    /// the next chunk.
    pub(super) fn resume_at(&mut self, watcher: &Arc<Watcher>, cursor: i64) {
        if cursor >= self.next {
            self.set_synced(watcher);
        } else {
            self.set_unsynced(watcher, cursor);
        }
    }

    pub(super) fn unblock(&mut self, outlet: &Arc<StreamQueue>) {
        outlet.blocked.store(false, std::sync::atomic::Ordering::SeqCst);
        let Some(stream) = &mut self.streams[outlet.slot] else { return };
        if !Arc::ptr_eq(&stream.outlet, outlet) {
            return;
        }
        for watcher in std::mem::take(&mut stream.blocked) {
            if let SyncState::Blocked(cursor) = watcher.state() {
                self.set_unsynced(&watcher, cursor);
            }
        }
    }

    /// Unblocks streams whose queue is empty: their reader may have emptied it between the failed
    /// offer and setting the flag, and would never call `unblock`. A reader with items left calls
    /// it later. Unblocking such a stream here would reread the same events from disk only to find
    /// the queue full.
    pub(super) fn unblock_emptied(&mut self) {
        let ready = |stream: &&StreamState| !stream.blocked.is_empty() && stream.outlet.is_empty();
        let outlets: Vec<Arc<StreamQueue>> = self
            .streams
            .iter()
            .flatten()
            .filter(ready)
            .map(|stream| stream.outlet.clone())
            .collect();
        for outlet in outlets {
            self.unblock(&outlet);
        }
    }

    // ---- position

    /// Skips to `next` without reading history, when no watcher needs the revisions below it.
    pub(super) fn skip_to(&mut self, next: i64) {
        self.recent.restart(next);
        self.advance_to(next);
    }

    pub(super) fn advance_to(&mut self, next: i64) {
        self.next = next;
        if self.awaiting_progress.is_empty() {
            return;
        }
        for (outlet, target) in std::mem::take(&mut self.awaiting_progress) {
            if target < next {
                self.offer_progress(&outlet);
            } else {
                self.awaiting_progress.push((outlet, target));
            }
        }
    }

    pub(super) fn offer_progress(&mut self, outlet: &Arc<StreamQueue>) {
        let all_synced =
            self.streams[outlet.slot].as_ref().is_some_and(|stream| stream.behind == 0);
        if all_synced {
            // As in etcd, there is no response while the stream's queue is full.
            let _ = outlet.offer(QueueItem::Progress {
                watch_ids: vec![-1],
                revision: self.next - 1,
                newest: self.serial,
            });
        }
    }

    // ---- batches

    /// Matches and offers one batch, whose oldest event was `published` then. Returns true if a
    /// stream's queue was full.
    pub(super) fn dispatch_events(
        &mut self,
        from: i64,
        published: Instant,
        events: &[Arc<Event>],
    ) -> bool {
        let Self { index: interest, matched, .. } = self;
        matched.resize_with(interest.group_bound(), Vec::new);
        let mut groups: Vec<GroupId> = Vec::new();
        for event in events {
            interest.matches(&event.record.kv.key, &mut |group| {
                let list = &mut matched[group as usize];
                if list.is_empty() {
                    groups.push(group);
                }
                list.push(event.clone());
            });
        }
        let (mut touched, since) =
            (Vec::new(), Some(PendingSince { at: published, kept_up: true }));
        for group in groups {
            let events: Events = std::mem::take(&mut self.matched[group as usize]).into();
            let Self { index: interest, streams, .. } = self;
            for watcher in interest.group(group).members() {
                if let Some(events) = watcher.select(&events, from) {
                    push_delivery(streams, watcher, events, (0, since), &mut touched);
                }
            }
        }
        self.offer_batches(&touched, |shared, watcher, accepted| {
            if !accepted {
                shared.set_blocked(watcher, from.max(watcher.start));
            }
        })
    }

    pub(super) fn add_to_batch(
        &mut self,
        watcher: &Arc<Watcher>,
        events: Events,
        revision: i64,
        touched: &mut Vec<usize>,
    ) {
        let since = self.pending_since(watcher, &events);
        push_delivery(&mut self.streams, watcher, events, (revision, since), touched);
    }

    /// The earliest time at which an unsynced watcher could have had the first of these events. It
    /// is used for the stream's whole batch, whose other events are hardly older.
    fn pending_since(&self, watcher: &Watcher, events: &[Arc<Event>]) -> Option<PendingSince> {
        let published = self.published.at(events.first()?.revision());
        let at = self.streams[watcher.stream_queue.slot].as_ref()?.lags_since.max(published)?;
        Some(PendingSince { at, kept_up: false })
    }

    /// Offers the batches built for the `touched` streams and reports each delivery's outcome.
    /// Returns true if any was rejected.
    pub(super) fn offer_batches(
        &mut self,
        touched: &[usize],
        mut on_outcome: impl FnMut(&mut Self, &Arc<Watcher>, bool),
    ) -> bool {
        let mut any_refused = false;
        for slot in touched {
            let Some(stream) = &mut self.streams[*slot] else { continue };
            let Some(batch) = stream.batch.take() else { continue };
            let outlet = stream.outlet.clone();
            if outlet.has_capacity() {
                for delivery in &batch.deliveries {
                    on_outcome(self, &delivery.watcher, true);
                }
                outlet.push(QueueItem::EventBatch(batch));
            } else {
                any_refused = true;
                for delivery in &batch.deliveries {
                    on_outcome(self, &delivery.watcher, false);
                }
            }
        }
        any_refused
    }

    // ---- catching up

    /// Returns the lowest cursor from `position` on, or else the lowest of all.
    pub(super) fn next_cursor(&self, position: i64) -> Option<i64> {
        let after = self.unsynced.range((position, 0)..).next();
        after.or_else(|| self.unsynced.first_key_value()).map(|((cursor, _), _)| *cursor)
    }

    /// Syncs up to [`SYNC_BATCH`] watchers with cursors from `from` on, serving their missed events
    /// from the recent-event cache. Returns false if there is no such watcher.
    pub(super) fn sync_from_recent(&mut self, from: i64, revision: i64) -> bool {
        let candidates = self
            .unsynced
            .range((from, 0)..)
            .filter(|((cursor, _), watcher)| *cursor > watcher.compacted);
        let ready: Vec<((i64, u64), Arc<Watcher>)> =
            candidates.take(SYNC_BATCH).map(|(key, watcher)| (*key, watcher.clone())).collect();
        let (any, mut any_blocked) = (!ready.is_empty(), false);
        for ((cursor, _), watcher) in ready {
            let missed: Vec<Arc<Event>> = self
                .recent
                .since(cursor)
                .filter(|event| {
                    watcher.range.contains(&event.record.kv.key) && watcher.wants(event)
                })
                .cloned()
                .collect();
            if !missed.is_empty() {
                let mut batch = EventBatch::new(revision, self.pending_since(&watcher, &missed));
                batch.push(Delivery { watcher: watcher.clone(), events: missed.into() });
                if watcher.stream_queue.offer(QueueItem::EventBatch(batch)).is_err() {
                    self.set_blocked(&watcher, cursor);
                    any_blocked = true;
                    continue;
                }
            }
            self.set_synced(&watcher);
        }
        if any_blocked {
            self.unblock_emptied();
        }
        any
    }
}

fn push_delivery(
    streams: &mut [Option<StreamState>],
    watcher: &Arc<Watcher>,
    events: Events,
    (revision, since): (i64, Option<PendingSince>),
    touched: &mut Vec<usize>,
) {
    let slot = watcher.stream_queue.slot;
    let Some(stream) = &mut streams[slot] else { return };
    let batch = stream.batch.get_or_insert_with(|| {
        touched.push(slot);
        EventBatch::new(revision, since)
    });
    batch.push(Delivery { watcher: watcher.clone(), events });
}
