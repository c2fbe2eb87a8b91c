//! Equal watches with equal credentials, and the feeds that they subscribe to.

use super::batch::Batch;
use super::queue::{Queue, Update};
use crate::forwarder::Forwarder;
use parking_lot::Mutex;
use prost::Message;
use rusd_api::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::mpsc;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

/// The metadata that a member's responses depend on.
const SIGNIFICANT_METADATA: [&str; 4] =
    ["token", "authorization", "hasleader", "client-api-version"];

/// All watches of a proxy.
pub struct Watches {
    pub(crate) cluster: Forwarder,
    groups: Mutex<HashMap<Key, Weak<Group>>>,
    next_id: AtomicU64,
    coalesced_events: AtomicU64,
}

/// A create request without its ID and revision, and the significant metadata.
type Key = (Vec<u8>, [Option<Vec<u8>>; 4]);

pub(super) struct Group {
    pub watches: Arc<Watches>,
    /// The create request, without ID and revision.
    pub request: WatchCreateRequest,
    key: Key,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    feeds: HashMap<u64, Audience>,
    /// The feeds that have caught up. They are few, because they merge.
    synced: BTreeMap<u64, Position>,
    /// The feed of each subscriber.
    feed_of: HashMap<u64, u64>,
}

/// The subscribers of a feed; at least one.
struct Audience {
    subscribers: BTreeMap<u64, Subscriber>,
    /// Asks the feed for progress. The feed ends when this is dropped.
    wake: mpsc::Sender<()>,
}

struct Subscriber {
    queue: Arc<Queue>,
    /// It needs no event below this revision.
    next: i64,
    progress: ProgressRequest,
}

/// An answer is recent enough only for those who wanted it before the member was asked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ProgressRequest {
    None,
    Wanted,
    Sent,
}

/// How far a feed is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    /// The start revision that the member got. It reports no progress below it.
    pub start: i64,
    /// The feed has delivered no event from this revision on, and will deliver them all.
    pub complete_from: i64,
    /// It has delivered all events below this revision.
    pub next: i64,
}

impl Position {
    /// Whether this feed can serve the subscribers of `other`.
    fn covers(&self, other: &Self) -> bool {
        self.complete_from <= other.next && (self.start <= other.start || self.start < other.next)
    }
}

/// One client watch. Dropping it unsubscribes.
pub(super) struct Subscription {
    pub group: Arc<Group>,
    pub id: u64,
}

impl Watches {
    pub(crate) fn new(cluster: Forwarder) -> Self {
        Self { cluster, groups: Mutex::default(), next_id: 0.into(), coalesced_events: 0.into() }
    }

    /// How many watches the members are spared now, and how many events so far.
    pub fn coalesced(&self) -> (usize, u64) {
        // Dropping a group takes the lock.
        let groups: Vec<_> = self.groups.lock().values().filter_map(Weak::upgrade).collect();
        let spared = groups.iter().map(|group| {
            let state = group.state.lock();
            state.feed_of.len() - state.feeds.len()
        });
        (spared.sum(), self.coalesced_events.load(Ordering::Relaxed))
    }

    /// Enters the group of a request, as yet without a feed.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        request: WatchCreateRequest,
        metadata: &MetadataMap,
    ) -> Subscription {
        let request = WatchCreateRequest { watch_id: 0, start_revision: 0, ..request };
        let value =
            |name: &str| metadata.get(name).map(AsciiMetadataValue::as_bytes).map(Vec::from);
        let key = (request.encode_to_vec(), SIGNIFICANT_METADATA.map(value));
        let mut groups = self.groups.lock();
        let entry = groups.entry(key.clone()).or_default();
        let group = entry.upgrade().unwrap_or_else(|| {
            Arc::new(Group { watches: self.clone(), request, key, state: Mutex::default() })
        });
        *entry = Arc::downgrade(&group);
        Subscription { group, id: self.next_id.fetch_add(1, Ordering::Relaxed) }
    }
}

impl Subscription {
    /// Registers a feed for this subscriber alone. Returns its ID and the other end of `wake`.
    pub fn add_feed(&self, queue: Arc<Queue>, next: i64) -> (u64, mpsc::Receiver<()>) {
        let feed = self.group.watches.next_id.fetch_add(1, Ordering::Relaxed);
        let (wake, woken) = mpsc::channel(1);
        let subscriber = Subscriber { queue, next, progress: ProgressRequest::None };
        let mut state = self.group.state.lock();
        state.feeds.insert(feed, Audience { subscribers: [(self.id, subscriber)].into(), wake });
        state.feed_of.insert(self.id, feed);
        (feed, woken)
    }

    /// Asks for an [`Update::Progress`]. Does nothing while the subscriber is detached.
    pub fn request_progress(&self) {
        let state = &mut *self.group.state.lock();
        if let Some(feed) = state.feed_of.get(&self.id)
            && let Some(audience) = state.feeds.get_mut(feed)
            && let Some(subscriber) = audience.subscribers.get_mut(&self.id)
        {
            subscriber.progress = ProgressRequest::Wanted;
            // If the channel is full, the feed wakes anyway.
            let _ = audience.wake.try_send(());
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let state = &mut *self.group.state.lock();
        if let Some(feed) = state.feed_of.remove(&self.id)
            && let Some(audience) = state.feeds.get_mut(&feed)
        {
            audience.subscribers.remove(&self.id);
            state.end_if_unused(feed);
        }
    }
}

impl Group {
    /// Delivers a batch from revision `from` on, and detaches those who have no room for it.
    pub fn deliver(&self, feed: u64, batch: &Arc<Batch>, from: i64) {
        let mut state = self.state.lock();
        // Under the same lock, so that nobody joins who needs this batch.
        if let Some(position) = state.synced.get_mut(&feed) {
            position.complete_from = batch.last_revision.saturating_add(1);
        }
        let mut copies = 0_u64;
        state.retain(feed, |id, subscriber| {
            let from = from.max(subscriber.next);
            if from > batch.last_revision {
                return true;
            }
            let has_room = subscriber.queue.push(id, Update::Events(batch.clone(), from));
            if has_room {
                copies += 1;
            } else {
                subscriber.queue.push(id, Update::Detached(from));
            }
            has_room
        });
        let spared = copies.saturating_sub(1) * batch.events as u64;
        self.watches.coalesced_events.fetch_add(spared, Ordering::Relaxed);
    }

    pub fn broadcast(&self, feed: u64, update: &Update) {
        self.state.lock().retain(feed, |id, subscriber| {
            subscriber.queue.push(id, update.clone());
            true
        });
    }

    /// Removes a feed, with a last update for its subscribers.
    pub fn end(&self, feed: u64, update: &Update) {
        self.state.lock().retain(feed, |id, subscriber| {
            let update = match update {
                // This one came from a feed that was further, and needs nothing that is compacted.
                Update::Canceled(WatchResponse { compact_revision, .. })
                    if (1..=subscriber.next).contains(compact_revision) =>
                {
                    Update::Detached(subscriber.next)
                }
                _ => update.clone(),
            };
            subscriber.queue.push(id, update);
            false
        });
    }

    /// Returns whether anyone waits for progress. If so, the feed must now ask its member.
    pub fn take_progress_requests(&self, feed: u64) -> bool {
        let mut is_wanted = false;
        self.state.lock().retain(feed, |_, subscriber| {
            if subscriber.progress != ProgressRequest::None {
                subscriber.progress = ProgressRequest::Sent;
                is_wanted = true;
            }
            true
        });
        is_wanted
    }

    pub fn answer_progress_requests(&self, feed: u64, header: ResponseHeader) {
        self.state.lock().retain(feed, |id, subscriber| {
            if subscriber.progress == ProgressRequest::Sent {
                subscriber.progress = ProgressRequest::None;
                subscriber.queue.push(id, Update::Progress(header));
            }
            true
        });
    }

    /// If the feed has one subscriber, whose queue is full, returns that queue. Nobody joins the
    /// feed then, so it may wait.
    pub fn blocking_queue(&self, feed: u64) -> Option<Arc<Queue>> {
        let state = &mut *self.state.lock();
        let subscribers = &state.feeds.get(&feed)?.subscribers;
        let queue = &subscribers.values().next()?.queue;
        if subscribers.len() > 1 || !queue.is_full() {
            return None;
        }
        state.synced.remove(&feed);
        Some(queue.clone())
    }

    /// Keeps others from joining a feed that has to catch up.
    pub fn set_unsynced(&self, feed: u64) {
        self.state.lock().synced.remove(&feed);
    }

    /// Merges a feed that has caught up into another, or else lets others merge into it.
    pub fn set_synced(&self, feed: u64, position: Position) {
        let state = &mut *self.state.lock();
        let target =
            state.synced.iter().find(|(id, other)| **id != feed && other.covers(&position));
        let Some((&target, _)) = target else {
            if state.feeds.contains_key(&feed) {
                state.synced.insert(feed, position);
            }
            return;
        };
        let Some(source) = state.feeds.remove(&feed) else { return };
        state.synced.remove(&feed);
        let audience = state.feeds.get_mut(&target).expect("a synced feed has subscribers");
        for (id, mut subscriber) in source.subscribers {
            subscriber.next = subscriber.next.max(position.next);
            if subscriber.progress != ProgressRequest::None {
                subscriber.progress = ProgressRequest::Wanted;
                let _ = audience.wake.try_send(());
            }
            audience.subscribers.insert(id, subscriber);
            state.feed_of.insert(id, target);
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let mut groups = self.watches.groups.lock();
        // A new group may have taken the key already.
        if groups.get(&self.key).is_some_and(|group| group.strong_count() == 0) {
            groups.remove(&self.key);
        }
    }
}

impl State {
    /// Visits the subscribers of a feed, and removes those for which `keep` is false.
    fn retain(&mut self, feed: u64, mut keep: impl FnMut(u64, &mut Subscriber) -> bool) {
        let Some(audience) = self.feeds.get_mut(&feed) else { return };
        audience.subscribers.retain(|id, subscriber| {
            let stays = keep(*id, subscriber);
            if !stays {
                self.feed_of.remove(id);
            }
            stays
        });
        self.end_if_unused(feed);
    }

    fn end_if_unused(&mut self, feed: u64) {
        if self.feeds.get(&feed).is_some_and(|audience| audience.subscribers.is_empty()) {
            self.feeds.remove(&feed);
            self.synced.remove(&feed);
        }
    }
}
