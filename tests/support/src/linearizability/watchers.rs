//! Watch workload. Each watcher follows a key range through crashes and partitions, fails over
//! between members, and records what it receives. Some watch all keys, and together they give the
//! log.

use crate::linearizability::clients::{Route, Shared, Token, channel};
use crate::linearizability::history::{Change, Version};
use crate::linearizability::perform::version;
use crate::linearizability::wire::{Range, WatchRequests};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_api::etcdserverpb::WatchResponse;
use rusd_api::etcdserverpb::watch_client::WatchClient;
use rusd_api::mvccpb::event::EventType;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tonic::Streaming;

/// A watcher leaves a member that has sent nothing for this long, although it was
/// asked for progress.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a watcher asks for progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

/// One event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// The revision of the event.
    pub revision: i64,
    /// The change that it reports.
    pub change: Change,
    /// The previous version, if it was asked for, existed, and isn't compacted.
    pub previous: Option<Version>,
}

/// One entry in a watcher's recorded history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchRecord {
    /// It asked a member for all events from this revision on; 0 = from now on.
    Requested { member: usize, start: i64 },
    /// The member has created the watch, and was at revision `header`.
    Created { header: i64 },
    /// Events of one response. If it is a fragment, more of the same response follows.
    Events { header: i64, events: Vec<WatchEvent>, fragment: bool },
    /// A progress notification: there were no other events up to here.
    Progress { header: i64 },
    /// The member has cancelled the watch, because history before this revision is compacted.
    Compacted { revision: i64 },
}

/// A watcher and its recorded history.
pub struct Watcher {
    /// The keys that it follows.
    pub range: Range,
    /// Whether it asks for previous values.
    pub prev_kv: bool,
    /// It has received all events below this revision.
    pub next: AtomicI64,
    moments: Mutex<Vec<(u64, WatchRecord)>>,
}

impl Watcher {
    /// A watcher that starts at revision `start`, or when it first gets through if `start` is 0.
    pub fn new(range: Range, prev_kv: bool, start: i64) -> Arc<Self> {
        Arc::new(Self { range, prev_kv, next: AtomicI64::new(start), moments: Mutex::default() })
    }

    /// Everything that has happened to it, with times.
    pub fn moments(&self) -> Vec<(u64, WatchRecord)> {
        self.moments.lock().expect("no panic while held").clone()
    }

    fn note(&self, shared: &Shared, moment: WatchRecord) {
        self.moments.lock().expect("no panic while held").push((shared.now(), moment));
    }

    /// Follows its keys until the task is aborted.
    pub async fn run(self: Arc<Self>, shared: Arc<Shared>, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        loop {
            let member = shared.choose(&mut random);
            // It mostly stays until the member fails, and sometimes only for a while.
            let stay = Duration::from_millis(if random.random_bool(0.5) {
                random.random_range(50..3000)
            } else {
                60_000
            });
            let lazy = random.random_bool(0.1);
            let _ = tokio::time::timeout(stay, self.follow(&shared, member, lazy)).await;
            // This limits the number of attempts, and waits for no condition.
            tokio::time::sleep(Duration::from_millis(random.random_range(5..100))).await;
        }
    }

    /// Follows one member as long as it responds.
    async fn follow(&self, shared: &Shared, member: usize, lazy: bool) -> Option<()> {
        let start = self.next.load(Ordering::Relaxed);
        self.note(shared, WatchRecord::Requested { member, start });
        let (requests, mut responses) =
            open(shared, member, &self.range, start, self.prev_kv).await?;
        let mut asking = tokio::time::interval(PROGRESS_INTERVAL);
        let mut last_response = Instant::now();
        loop {
            let response = tokio::select! {
                response = responses.message() => response.ok()??,
                _ = asking.tick() => {
                    requests.ask_progress();
                    if last_response.elapsed() > IDLE_TIMEOUT {
                        return None;
                    }
                    continue;
                }
            };
            last_response = Instant::now();
            // Without a certificate, a watch needs a token, which may have ended.
            let needs_token = matches!(shared.routes[member], Route::Proxy);
            if needs_token && response.canceled && response.compact_revision == 0 {
                return None;
            }
            self.take(shared, response)?;
            if lazy && !shared.stopped() {
                // A slow watcher makes the member queue events. After the run all watchers are
                // quick, because the end waits for them.
                tokio::time::sleep(Duration::from_millis(400)).await;
            }
        }
    }

    /// Records a response. `None` ends the stream.
    fn take(&self, shared: &Shared, response: WatchResponse) -> Option<()> {
        let header = response.header.map_or(0, |header| header.revision);
        if response.created && !response.canceled {
            self.next.compare_exchange(0, header + 1, Ordering::Relaxed, Ordering::Relaxed).ok();
            self.note(shared, WatchRecord::Created { header });
        }
        if response.canceled {
            assert!(
                response.compact_revision > 0,
                "a watch was cancelled without reason: {response:?}"
            );
            self.note(shared, WatchRecord::Compacted { revision: response.compact_revision });
            self.next.fetch_max(response.compact_revision, Ordering::Relaxed);
            return None;
        }
        if !response.events.is_empty() {
            let fragment = response.fragment;
            let events: Vec<WatchEvent> = response.events.into_iter().map(watch_event).collect();
            let last = events.last().map_or(0, |event| event.revision);
            self.note(shared, WatchRecord::Events { header, events, fragment });
            // If a fragment has cut a revision, the watcher asks for the whole revision again.
            self.next.fetch_max(if fragment { last } else { last + 1 }, Ordering::Relaxed);
        } else if !response.created {
            self.note(shared, WatchRecord::Progress { header });
            self.next.fetch_max(header + 1, Ordering::Relaxed);
        }
        Some(())
    }
}

/// Opens a stream with one watch. It has no deadline.
pub async fn open(
    shared: &Shared,
    member: usize,
    range: &Range,
    start: i64,
    prev_kv: bool,
) -> Option<(WatchRequests, Streaming<WatchResponse>)> {
    let (requests, incoming) = WatchRequests::new(range, start, prev_kv);
    let opening = async {
        let channel = channel(&shared.endpoints[member], Duration::from_secs(3600));
        let token = Token::default();
        shared.admit(member, &channel, &token).await;
        let client = WatchClient::with_interceptor(channel, token);
        client.max_decoding_message_size(usize::MAX).watch(incoming).await
    };
    Some((requests, tokio::time::timeout(IDLE_TIMEOUT, opening).await.ok()?.ok()?.into_inner()))
}

/// Converts an event from its message.
pub fn watch_event(event: rusd_api::mvccpb::Event) -> WatchEvent {
    let deleted = event.r#type == EventType::Delete as i32;
    let kv = event.kv.expect("every event names a key");
    let (key, revision) = (String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision);
    let now = (!deleted).then(|| version(kv));
    WatchEvent { revision, change: Change { key, now }, previous: event.prev_kv.map(version) }
}
