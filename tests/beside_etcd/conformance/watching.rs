//! Watch streams to both servers.

use crate::conformance::call::{Normalize, normalize_header};
use crate::conformance::pair::Pair;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::*;
use rusd::pb::mvccpb::Event;
use rusd_testkit::TEST_TIMEOUT;
use rusd_testkit::client::Client;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// One stream to one server. When it is dropped, the client disappears without closing it.
pub struct Stream {
    requests: Option<mpsc::Sender<WatchRequest>>,
    answers: mpsc::Receiver<Result<WatchResponse, Status>>,
}

impl Stream {
    /// The call runs in a task, because the server sends nothing, not even headers, before
    /// the first request.
    pub fn open(client: &Client) -> Self {
        let (requests, receiver) = mpsc::channel(1000);
        let (sender, answers) = mpsc::channel(1000);
        let mut watch = client.watch.clone();
        tokio::spawn(async move {
            let mut stream = match watch.watch(ReceiverStream::new(receiver)).await {
                Ok(stream) => stream.into_inner(),
                Err(status) => return drop(sender.send(Err(status)).await),
            };
            while let Some(answer) = stream.message().await.transpose() {
                let ended = answer.is_err();
                if sender.send(answer).await.is_err() || ended {
                    return;
                }
            }
        });
        Self { requests: Some(requests), answers }
    }

    /// Sends a request.
    pub async fn send(&self, request: RequestUnion) {
        self.raw(WatchRequest { request_union: Some(request) }).await;
    }

    /// Sends any message.
    pub async fn raw(&self, request: WatchRequest) {
        self.requests.as_ref().expect("not closed").send(request).await.expect("the stream lives");
    }

    /// Closes the client's direction of the stream.
    pub fn close(&mut self) {
        self.requests = None;
    }

    /// The next response; `None` if the stream has ended without an error.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, Status>> {
        tokio::time::timeout(TEST_TIMEOUT, self.answers.recv()).await.expect("the stream is silent")
    }

    /// The next response of a stream that must not end.
    pub async fn answer(&mut self) -> WatchResponse {
        self.next().await.expect("the stream has ended").expect("the stream has failed")
    }
}

impl Normalize for WatchResponse {
    fn normal(&mut self) {
        normalize_header(&mut self.header);
    }
}

/// One stream to each server. Both get the same requests.
pub struct Streams(pub [Stream; 2]);

impl Streams {
    pub fn open(pair: &Pair) -> Self {
        let [etcd, rusd] = pair.clients();
        Self([Stream::open(etcd), Stream::open(rusd)])
    }

    pub async fn send(&self, request: RequestUnion) {
        for stream in &self.0 {
            stream.send(request.clone()).await;
        }
    }

    /// Creates a watch, and compares the responses.
    pub async fn create(&mut self, create: WatchCreateRequest) -> WatchResponse {
        self.send(RequestUnion::CreateRequest(create.clone())).await;
        self.same(&format!("{create:?}")).await
    }

    pub async fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })).await;
    }

    pub async fn progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {})).await;
    }

    /// Compares the next response of both servers, and returns it.
    pub async fn same(&mut self, what: &str) -> WatchResponse {
        self.same_in_any_order(1, what).await.remove(0)
    }

    /// Compares the next `count` responses of both servers, in any order of the watches.
    pub async fn same_in_any_order(&mut self, count: usize, what: &str) -> Vec<WatchResponse> {
        let mut all: Vec<Vec<WatchResponse>> = Vec::new();
        for stream in &mut self.0 {
            let mut answers = Vec::new();
            for _ in 0..count {
                let mut answer = stream.answer().await;
                answer.normal();
                answers.push(answer);
            }
            answers.sort_by_key(|answer| answer.watch_id);
            all.push(answers);
        }
        assert!(all[0] == all[1], "{what}\n  etcd: {:#?}\n  rusd: {:#?}", all[0], all[1]);
        all.remove(1)
    }

    /// Checks that no response is pending: the response to the next request must come first.
    pub async fn silent(&mut self, what: &str) {
        let refused =
            WatchCreateRequest { key: "b".into(), range_end: "a".into(), ..Default::default() };
        let answer = self.create(refused).await;
        assert!(answer.created && answer.canceled, "{what}: {answer:?}");
    }
}

/// A watch of one key.
pub fn key(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.to_string().into(), ..Default::default() }
}

/// A watch of [key, end).
pub fn span(first: &str, end: &str) -> WatchCreateRequest {
    WatchCreateRequest { range_end: end.to_string().into(), ..key(first) }
}

/// Everything that one stream has reported.
#[derive(Default)]
pub struct Seen {
    /// The name of the server.
    of: &'static str,
    /// Number of watches created.
    pub created: u64,
    /// The events of each watch.
    events: BTreeMap<i64, Vec<Event>>,
    /// For each watch, the revision up to which it has reported everything.
    complete: BTreeMap<i64, i64>,
    /// The watch whose last response was a fragment, so that more must follow.
    unfinished: Option<i64>,
}

impl Seen {
    /// An empty record for each server.
    pub fn both() -> [Self; 2] {
        ["etcd", "rusd"].map(|of| Self { of, ..Self::default() })
    }

    /// Takes one response, and checks what can be checked on it alone. Returns whether it had
    /// events.
    pub async fn take(&mut self, stream: &mut Stream) -> bool {
        let (of, answer) = (self.of, stream.answer().await);
        let (id, header) = (answer.watch_id, answer.header.expect("always there").revision);
        if answer.created {
            self.created += 1;
            // A watch of an empty range is refused.
            if answer.canceled {
                return false;
            }
            self.complete.insert(id, 0);
        }
        assert!(
            !answer.canceled,
            "{of}: watch {id} is cancelled at {header}: {:?}, compacted {}",
            answer.cancel_reason, answer.compact_revision
        );
        let events = self.events.entry(id).or_default();
        if let (Some(before), Some(first)) = (events.last(), answer.events.first()) {
            let (before, first) = (revision_of(before), revision_of(first));
            let goes_on = self.unfinished == Some(id) && before == first;
            assert!(
                before < first || goes_on,
                "{of}: a revision is never split, and never sent twice: watch {id}, {first} \
                 after {before}"
            );
        }
        if let (Some(first), Some(last)) = (answer.events.first(), answer.events.last()) {
            assert!(header >= revision_of(last), "{of}: the header is not older than the events");
            let complete = self.complete[&id];
            assert!(
                revision_of(first) > complete,
                "{of}: watch {id} was reported complete up to {complete} before {first:?}"
            );
            self.unfinished = answer.fragment.then_some(id);
        } else if id == -1 {
            self.complete.values_mut().for_each(|complete| *complete = header);
        }
        let before = events.len();
        events.extend(answer.events);
        events.len() > before
    }

    /// Waits until all events up to `revision` have arrived. A server that is behind ignores a
    /// progress request, so it is repeated.
    pub async fn catch_up(&mut self, stream: &mut Stream, revision: i64) {
        if let Err(late) = self.try_to_catch_up(stream, revision).await {
            panic!("{}: {late}", self.of);
        }
    }

    /// Like [`Self::catch_up`]; the error names the watch that has stalled.
    pub async fn try_to_catch_up(
        &mut self,
        stream: &mut Stream,
        revision: i64,
    ) -> Result<(), String> {
        let mut deadline = Instant::now() + TEST_TIMEOUT;
        while let Some((id, complete)) =
            self.complete.iter().find(|(_, complete)| **complete < revision)
        {
            let (id, complete) = (*id, *complete);
            stream.send(RequestUnion::ProgressRequest(Default::default())).await;
            while let Ok(news) =
                tokio::time::timeout(Duration::from_millis(50), self.take(stream)).await
            {
                deadline = if news { Instant::now() + TEST_TIMEOUT } else { deadline };
            }
            if Instant::now() >= deadline {
                return Err(format!("watch {id} is complete up to {complete} only, of {revision}"));
            }
        }
        Ok(())
    }

    /// Number of events.
    pub fn count(&self) -> usize {
        self.events.values().map(Vec::len).sum()
    }

    /// Panics unless every watch has seen the same events in the same order.
    pub fn assert_same(etcd: &Self, rusd: &Self) {
        for (id, events) in &etcd.events {
            let ours = rusd.events.get(id).map_or(&[][..], Vec::as_slice);
            let at = events
                .iter()
                .zip(ours)
                .position(|(a, b)| a != b)
                .unwrap_or(events.len().min(ours.len()));
            let counts = (events.len(), ours.len());
            assert!(
                events == ours,
                "watch {id}: {counts:?} events\n  etcd: {:?}\n  rusd: {:?}",
                events.get(at),
                ours.get(at)
            );
        }
        assert_eq!(etcd.events.len(), rusd.events.len());
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
