//! Tests the dispatcher's guarantees against a fake history: whatever the client does, no event is
//! lost, duplicated or reordered.

mod compaction;
mod late;
mod merged;
mod previous;
mod progress;
mod random;
mod scale;

use super::history::History;
use super::hub::{Hub, WatchCounts};
use super::response::Response;
use super::stream::{self, CreateRequest, Options, WatchStream};
use super::watcher::QUEUE_ITEMS;
use super::watcher::{Filters, QueueItem};
use bytes::Bytes;
use parking_lot::Mutex;
use rusd_storage::mvcc::ReadError;
use rusd_storage::{KeyValue, Record, Rejection, Revision, StorageError};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// An in-memory history.
struct FakeHistory {
    records: Mutex<Vec<Record>>,
    compacted: Mutex<i64>,
    /// The revision up to which GC has run.
    erased: Mutex<i64>,
    /// The pinned revision, from which nothing may be erased.
    kept: Mutex<i64>,
    published: watch::Sender<i64>,
    /// The oldest revision that the dispatcher has not requested, and its publication time.
    unread: Mutex<Option<(i64, Instant)>>,
    /// Number of previous values requested.
    lookups: AtomicUsize,
    /// Number of calls that requested them.
    lookup_calls: AtomicUsize,
    reads: AtomicUsize,
    /// While set, reads fail.
    broken: AtomicBool,
    /// The changes from this revision on have their previous values at hand.
    recent_from: Mutex<i64>,
}

impl FakeHistory {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            records: Mutex::default(),
            compacted: Mutex::new(-1),
            erased: Mutex::new(-1),
            kept: Mutex::new(i64::MAX),
            published: watch::Sender::new(1),
            unread: Mutex::default(),
            lookups: AtomicUsize::new(0),
            lookup_calls: AtomicUsize::new(0),
            reads: AtomicUsize::new(0),
            broken: AtomicBool::new(false),
            recent_from: Mutex::new(i64::MAX),
        })
    }

    /// Writes one revision that changes these keys; a value of `None` deletes.
    fn write(&self, changes: &[(&str, Option<&str>)]) -> i64 {
        let main = *self.published.borrow() + 1;
        let mut records = self.records.lock();
        for (sub, (key, value)) in changes.iter().enumerate() {
            let key = Bytes::copy_from_slice(key.as_bytes());
            let before = records
                .iter()
                .rev()
                .find(|record| record.kv.key == key)
                .filter(|record| !record.tombstone)
                .map(|r| r.kv.clone());
            let kv = match value {
                None => KeyValue { key, mod_revision: main, ..KeyValue::default() },
                Some(value) => KeyValue {
                    key,
                    value: Bytes::copy_from_slice(value.as_bytes()),
                    create_revision: before.as_ref().map_or(main, |kv| kv.create_revision),
                    mod_revision: main,
                    version: before.map_or(1, |kv| kv.version + 1),
                    lease: 0,
                },
            };
            records.push(Record {
                revision: Revision::new(main, sub as i64),
                tombstone: value.is_none(),
                kv,
            });
        }
        drop(records);
        self.unread.lock().get_or_insert_with(|| (main, Instant::now()));
        self.published.send_replace(main);
        main
    }

    fn put(&self, key: &str) -> i64 {
        self.write(&[(key, Some("v"))])
    }

    /// Hides older revisions.
    fn compact(&self, revision: i64) {
        *self.compacted.lock() = revision;
    }

    /// Garbage-collects compacted revisions, unless they are pinned.
    fn erase(&self) {
        let (compacted, kept) = (*self.compacted.lock(), *self.kept.lock());
        if compacted <= kept {
            *self.erased.lock() = compacted;
        }
    }

    /// Simulates a snapshot install: the revision jumps, and the records below it were not
    /// published one by one.
    fn jump(&self, changes: i64, compacted: i64) {
        let mut main = *self.published.borrow();
        let mut records = self.records.lock();
        for _ in 0..changes {
            main += 1;
            let kv = KeyValue {
                key: Bytes::from_static(b"k"),
                create_revision: 2,
                mod_revision: main,
                version: main,
                ..KeyValue::default()
            };
            records.push(Record { revision: Revision::new(main, 0), tombstone: false, kv });
        }
        (*self.compacted.lock(), *self.erased.lock()) = (compacted, compacted);
        drop(records);
        self.published.send_replace(main);
    }
}

impl History for FakeHistory {
    fn revision(&self) -> i64 {
        *self.published.borrow()
    }
    fn compact_revision(&self) -> i64 {
        *self.compacted.lock()
    }
    fn published_since(&self, from: i64) -> Option<Instant> {
        self.unread.lock().take().filter(|(revision, _)| *revision >= from).map(|(_, at)| at)
    }
    fn subscribe(&self) -> watch::Receiver<i64> {
        self.published.subscribe()
    }
    fn read(&self, from: i64, to: i64, bytes_max: usize) -> Result<(Vec<Record>, i64), ReadError> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        if self.broken.load(Ordering::SeqCst) {
            return Err(StorageError::Ended("a test disk").into());
        }
        if from < *self.erased.lock() {
            return Err(Rejection::Compacted.into());
        }
        let records = self.records.lock();
        let (mut found, mut bytes): (Vec<Record>, usize) = (Vec::new(), 0);
        let first = records.partition_point(|record| record.revision.main < from);
        for record in records[first..].iter().take_while(|record| record.revision.main <= to) {
            let new_main =
                found.last().is_some_and(|last| last.revision.main != record.revision.main);
            if new_main && bytes >= bytes_max {
                return Ok((found, record.revision.main));
            }
            bytes += record.kv.value.len() + record.kv.key.len();
            found.push(record.clone());
        }
        Ok((found, to + 1))
    }
    fn oldest(&self) -> i64 {
        *self.erased.lock()
    }
    fn keep_from(&self, revision: i64) {
        *self.kept.lock() = revision;
    }
    fn values_at(&self, wanted: &[(Bytes, i64)]) -> Result<Vec<Option<KeyValue>>, ReadError> {
        self.lookup_calls.fetch_add(1, Ordering::SeqCst);
        self.lookups.fetch_add(wanted.len(), Ordering::SeqCst);
        Ok(wanted.iter().map(|(key, revision)| self.value_at(key, *revision)).collect())
    }
    fn recently_replaced(&self, changes: &[&Record]) -> Vec<Option<KeyValue>> {
        let from = *self.recent_from.lock();
        let previous = |Record { kv, revision, .. }: &Record| {
            self.value_at(&kv.key, revision.main - 1).filter(|_| revision.main >= from)
        };
        changes.iter().copied().map(previous).collect()
    }
}

impl FakeHistory {
    fn value_at(&self, key: &Bytes, revision: i64) -> Option<KeyValue> {
        if revision < *self.compacted.lock() {
            return None;
        }
        let records = self.records.lock();
        let last = records
            .iter()
            .rev()
            .find(|record| record.kv.key == *key && record.revision.main <= revision)?;
        (!last.tombstone).then(|| last.kv.clone())
    }
}

struct Fixture {
    history: Arc<FakeHistory>,
    hub: Arc<Hub>,
    cancel: CancellationToken,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.cancel.cancel();
    }
}

impl Fixture {
    fn new() -> Self {
        let history = FakeHistory::new();
        let hub = Hub::new(history.clone());
        let cancel = CancellationToken::new();
        tokio::spawn(hub.clone().dispatch(cancel.clone()));
        tokio::spawn(hub.clone().catch_up(cancel.clone()));
        Self { history, hub, cancel }
    }

    fn stream(&self) -> WatchStream {
        self.stream_with(1 << 20)
    }

    fn stream_with(&self, fragment_bytes: usize) -> WatchStream {
        let options = Options { progress_interval: Duration::from_secs(600), fragment_bytes };
        WatchStream::open(self.hub.clone(), options)
    }

    /// Lets the dispatcher run until it is idle.
    async fn settle(&self) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn create(key: &str) -> CreateRequest {
    CreateRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..CreateRequest::default() }
}

fn prefix(key: &str, end: &str) -> CreateRequest {
    CreateRequest { range_end: Bytes::copy_from_slice(end.as_bytes()), ..create(key) }
}

async fn next(stream: &mut WatchStream) -> Response {
    loop {
        if let Some(response) = stream.pop().await {
            return response;
        }
        tokio::time::timeout(Duration::from_secs(3000), stream.wait())
            .await
            .expect("a response within the test's (paused) time");
    }
}

async fn nothing_more(stream: &mut WatchStream) {
    while tokio::time::timeout(Duration::from_secs(5), stream.wait()).await.is_ok() {}
    let more = stream.pop().await;
    assert!(more.is_none(), "unexpected {more:?}");
}

fn revisions(response: &Response) -> Vec<i64> {
    response.events().iter().map(|event| event.revision()).collect()
}

async fn collect(stream: &mut WatchStream, until: i64) -> Vec<i64> {
    let mut seen = Vec::new();
    while seen.last() != Some(&until) {
        let response = next(stream).await;
        assert!(!response.canceled, "{response:?}");
        seen.extend(revisions(&response));
    }
    seen
}

#[tokio::test(start_paused = true)]
async fn a_watch_from_now_sees_what_follows_and_only_that() {
    let fixture = Fixture::new();
    fixture.history.put("a");
    let mut stream = fixture.stream();
    stream.create(create("a"));
    let created = next(&mut stream).await;
    assert!(created.created && !created.canceled && created.revision == 2 && created.watch_id == 0);
    fixture.history.put("b");
    fixture.history.put("a");
    let response = next(&mut stream).await;
    assert_eq!((response.revision, revisions(&response)), (4, vec![4]));
    nothing_more(&mut stream).await;
}

#[tokio::test(start_paused = true)]
async fn ids_and_rejections_match_etcd() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    let refusal = |response: &Response, reason: &str| {
        assert!(
            response.created
                && response.canceled
                && response.watch_id == -1
                && response.compact_revision == 0,
            "{response:?}"
        );
        assert_eq!(response.cancel_reason, reason);
    };
    stream.create(CreateRequest { watch_id: 1, ..create("a") });
    assert_eq!(next(&mut stream).await.watch_id, 1);
    stream.create(create("a"));
    assert_eq!(next(&mut stream).await.watch_id, 0);
    stream.create(create("a"));
    assert_eq!(next(&mut stream).await.watch_id, 2, "1 is taken");
    stream.create(CreateRequest { watch_id: -7, ..create("a") });
    assert_eq!(next(&mut stream).await.watch_id, -7);
    stream.create(CreateRequest { watch_id: 1, ..create("a") });
    refusal(&next(&mut stream).await, stream::DUPLICATE_ID);
    stream.create(CreateRequest { watch_id: 1, ..prefix("b", "a") });
    refusal(&next(&mut stream).await, stream::EMPTY_RANGE);
    stream.create(CreateRequest { watch_id: 1, start_revision: -1, ..prefix("b", "a") });
    refusal(&next(&mut stream).await, stream::COMPACTED);
    stream.cancel(99);
    stream.cancel(1);
    let canceled = next(&mut stream).await;
    assert!(canceled.canceled && canceled.watch_id == 1 && canceled.cancel_reason.is_empty());
    nothing_more(&mut stream).await;
}

#[tokio::test(start_paused = true)]
async fn historical_events_precede_new_ones() {
    let fixture = Fixture::new();
    for _ in 0..5000 {
        fixture.history.put("a");
    }
    fixture.settle().await;
    let mut stream = fixture.stream();
    stream.create(CreateRequest { start_revision: 3, ..create("a") });
    fixture.history.put("a");
    assert!(next(&mut stream).await.created);
    let first = next(&mut stream).await;
    assert!(
        first.events().len() <= 1000 && first.revision >= 5001,
        "catch-up headers carry the current revision"
    );
    let mut seen = revisions(&first);
    let last = fixture.history.put("a");
    seen.extend(collect(&mut stream, last).await);
    assert_eq!(seen, (3..=last).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn a_future_start_hides_what_comes_earlier() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(CreateRequest { start_revision: 4, ..create("a") });
    assert!(next(&mut stream).await.created);
    stream.request_progress();
    nothing_more(&mut stream).await;
    for _ in 0..4 {
        fixture.history.put("a");
    }
    assert_eq!(collect(&mut stream, 5).await, [4, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_stopped_reader_costs_a_bounded_queue_and_loses_nothing() {
    let fixture = Fixture::new();
    let (mut stopped, mut reading) = (fixture.stream(), fixture.stream());
    stopped.create(create("a"));
    stopped.create(create("b"));
    reading.create(create("a"));
    assert!(
        next(&mut stopped).await.created
            && next(&mut stopped).await.created
            && next(&mut reading).await.created
    );
    let rounds = 6 * QUEUE_ITEMS as i64;
    for _ in 0..rounds {
        fixture.history.put("a");
        fixture.settle().await;
        assert_eq!(next(&mut reading).await.events().len(), 1, "the other stream isn't held up");
    }
    let counts = WatchCounts { streams: 2, watchers: 3, lagging: 1, pending_events: QUEUE_ITEMS };
    assert_eq!(fixture.hub.counts(), counts, "only the watch with events lags");
    let b = fixture.history.put("b");
    let last = fixture.history.put("a");
    let mut seen = [Vec::new(), Vec::new()];
    while seen[0].last() != Some(&last) || seen[1].last() != Some(&b) {
        let response = next(&mut stopped).await;
        seen[response.watch_id as usize].extend(revisions(&response));
    }
    assert_eq!(seen[0], (2..b).chain([last]).collect::<Vec<_>>());
    assert_eq!(seen[1], [b]);
    fixture.settle().await;
    assert_eq!(
        fixture.hub.counts(),
        WatchCounts { lagging: 0, pending_events: 1, ..counts },
        "it is synced again; the other stream has one event to read"
    );
}

#[tokio::test(start_paused = true)]
async fn one_revision_comes_in_one_response() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(prefix("k", "l"));
    assert!(next(&mut stream).await.created);
    let keys: Vec<String> = (0..3000).map(|n| format!("k{n:04}")).collect();
    let changes: Vec<(&str, Option<&str>)> =
        keys.iter().map(|key| (key.as_str(), Some("some value or other"))).collect();
    fixture.history.write(&changes);
    assert_eq!(next(&mut stream).await.events().len(), 3000);
    // A watcher that catches up gets the same.
    let mut late = fixture.stream();
    late.create(CreateRequest { start_revision: 2, ..prefix("k", "l") });
    assert!(next(&mut late).await.created);
    assert_eq!(next(&mut late).await.events().len(), 3000);
}

#[tokio::test(start_paused = true)]
async fn fragments_stay_below_the_limit_and_are_flagged() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream_with(1000);
    stream.create(CreateRequest { fragment: true, ..prefix("k", "l") });
    stream.create(prefix("k", "l"));
    assert!(next(&mut stream).await.created && next(&mut stream).await.created);
    let big = "x".repeat(2000);
    fixture.history.write(&[
        ("k1", Some("v")),
        ("k2", Some("v")),
        ("k3", Some(&big)),
        ("k4", Some("v")),
    ]);
    let mut parts = Vec::new();
    for _ in 0..3 {
        let response = next(&mut stream).await;
        assert_eq!((response.watch_id, response.revision), (0, 2));
        parts.push((response.fragment, response.events().len()));
    }
    assert_eq!(parts, [(true, 2), (true, 1), (false, 1)]);
    let whole = next(&mut stream).await;
    assert!(whole.watch_id == 1 && whole.events().len() == 4 && !whole.fragment);
}

#[tokio::test(start_paused = true)]
async fn filters_drop_whole_responses() {
    let fixture = Fixture::new();
    let mut stream = fixture.stream();
    stream.create(CreateRequest {
        filters: Filters { no_put: true, no_delete: false },
        ..create("a")
    });
    stream.create(CreateRequest {
        filters: Filters { no_put: false, no_delete: true },
        ..create("a")
    });
    assert!(next(&mut stream).await.created && next(&mut stream).await.created);
    fixture.history.put("a");
    let put = next(&mut stream).await;
    assert_eq!((put.watch_id, revisions(&put)), (1, vec![2]));
    fixture.history.write(&[("a", None)]);
    let delete = next(&mut stream).await;
    assert_eq!((delete.watch_id, revisions(&delete)), (0, vec![3]));
    nothing_more(&mut stream).await;
}

#[tokio::test(start_paused = true)]
async fn unsynced_watchers_share_history_reads() {
    let fixture = Fixture::new();
    for _ in 0..3000 {
        fixture.history.put("a");
    }
    fixture.settle().await;
    let before = fixture.history.reads.load(Ordering::SeqCst);
    let mut streams: Vec<WatchStream> = (0..200).map(|_| fixture.stream()).collect();
    for stream in &mut streams {
        stream.create(CreateRequest { start_revision: 2, ..create("a") });
        assert!(next(stream).await.created);
    }
    for stream in &mut streams {
        assert_eq!(collect(stream, 3001).await, (2..=3001).collect::<Vec<_>>());
    }
    let reads = fixture.history.reads.load(Ordering::SeqCst) - before;
    assert!(reads < 20, "{reads} reads for 200 watchers of 3 chunks");
}

#[tokio::test(start_paused = true)]
async fn streams_and_watches_leave_nothing_behind() {
    let fixture = Fixture::new();
    fixture.history.put("a");
    for _ in 0..3 {
        let mut streams: Vec<WatchStream> = (0..50).map(|_| fixture.stream()).collect();
        for (n, stream) in streams.iter_mut().enumerate() {
            for m in 0..20 {
                stream.create(CreateRequest {
                    start_revision: (m % 3) as i64,
                    ..prefix(&format!("{n}"), "x")
                });
            }
            stream.cancel(3);
        }
        fixture.history.put("5");
        fixture.settle().await;
        assert_eq!(fixture.hub.counts().watchers, 50 * 19);
        assert_eq!(
            fixture.hub.watched().iter().map(|(_, watchers)| watchers).sum::<usize>(),
            50 * 19
        );
    }
    assert_eq!((fixture.hub.counts(), fixture.hub.watched()), (WatchCounts::default(), Vec::new()));
}
