//! Model-based fuzzing of watches while keys change. Each watch must get every event that the model
//! has for it, once and in order, or be cancelled as compacted.

use crate::fuzz::line::Line;
use crate::fuzz::model::Model;
use crate::fuzz::requests::{self, resolve_revision};
use crate::fuzz::store::directory;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd::watch::history::StateHistory;
use rusd::watch::watcher::Filters;
use rusd::watch::{CreateRequest, Hub, WatchStream, stream};
use rusd_storage::command::{self, proposal::Command};
use rusd_testkit::store::Member;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// After this time an event counts as lost.
const EVENT_TIMEOUT: Duration = Duration::from_secs(20);

pub fn inputs() -> BoxedStrategy<Vec<Line>> {
    let create = (
        requests::key(),
        requests::range_end(),
        requests::revision(),
        vec(0i32..3, 0..2),
        0i64..4,
        any::<bool>(),
    );
    let create =
        create.prop_map(|(key, range_end, start_revision, filters, watch_id, fragment)| {
            pb::WatchCreateRequest {
                key,
                range_end,
                start_revision,
                filters,
                watch_id,
                fragment,
                ..Default::default()
            }
        });
    use pb::watch_request::RequestUnion;
    let request = prop_oneof![
        8 => create.prop_map(RequestUnion::CreateRequest),
        2 => (0i64..5).prop_map(|watch_id| RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })),
        1 => Just(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})),
    ];
    let request = request.prop_map(|union| {
        Line::new("watch", pb::WatchRequest { request_union: Some(union) }.encode_to_vec())
    });
    let line = prop_oneof![
        20 => requests::put().prop_map(|put| Line::new("put", put.encode_to_vec())),
        6 => requests::delete().prop_map(|delete| Line::new("delete", delete.encode_to_vec())),
        4 => requests::txn().prop_map(|txn| Line::new("txn", txn.encode_to_vec())),
        3 => requests::revision().prop_map(|revision| Line::new("compact", pb::CompactionRequest { revision, physical: false }.encode_to_vec())),
        12 => request,
        6 => Just(Line::new("read", [])),
    ];
    vec(line.boxed(), 1..120).boxed()
}

/// What a client knows about one of its watches.
struct Watched {
    create: CreateRequest,
    /// The revision at which the watch begins.
    start: i64,
    events: Vec<(Bytes, Option<Bytes>, i64)>,
    compacted: Option<i64>,
}

struct World {
    member: Member,
    model: Model,
    stream: WatchStream,
    watches: BTreeMap<i64, Watched>,
    /// The watches that were requested, and not answered yet.
    asked: std::collections::VecDeque<CreateRequest>,
}

pub fn play(lines: &[Line]) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
    let directory = directory();
    runtime.block_on(async {
        let member = Member::open(directory.path());
        let hub = Hub::new(Arc::new(StateHistory(member.opened.state.clone())));
        let stop = CancellationToken::new();
        tokio::spawn(hub.clone().dispatch(stop.clone()));
        tokio::spawn(hub.clone().catch_up(stop.clone()));
        let options =
            stream::Options { progress_interval: Duration::from_secs(600), fragment_bytes: 1000 };
        let stream = WatchStream::open(hub, options);
        let mut world = World {
            member,
            model: Model::default(),
            stream,
            watches: BTreeMap::new(),
            asked: Default::default(),
        };
        for line in lines {
            world.step(line).await;
        }
        world.read_all().await;
        stop.cancel();
    });
}

impl World {
    async fn step(&mut self, line: &Line) {
        let (now, bytes) = (self.model.revision, &line.bytes[..]);
        let command = match &line.word[..] {
            "put" => pb::PutRequest::decode(bytes).ok().and_then(|put| {
                let command = Command::Put(put.clone().try_into().ok()?);
                let _ = self.model.put(&put);
                Some(command)
            }),
            "delete" => pb::DeleteRangeRequest::decode(bytes).ok().and_then(|delete| {
                let command = Command::DeleteRange(delete.clone().try_into().ok()?);
                let _ = self.model.delete_range(&delete);
                Some(command)
            }),
            "txn" => pb::TxnRequest::decode(bytes).ok().and_then(|txn| {
                let command = Command::Txn(rusd::pb::txn(txn.clone(), 128).ok()?);
                let _ = self.model.txn(&txn, 128);
                Some(command)
            }),
            "compact" => pb::CompactionRequest::decode(bytes).ok().map(|request| {
                let revision = resolve_revision(request.revision, now);
                let _ = self.model.compact(&pb::CompactionRequest { revision, physical: false });
                Command::Compact(command::Compact { revision })
            }),
            "watch" => {
                if let Ok(request) = pb::WatchRequest::decode(bytes) {
                    self.request(request, now);
                }
                None
            }
            "read" => {
                tokio::task::yield_now().await;
                self.read().await;
                None
            }
            other => panic!("nothing is called {other:?}"),
        };
        if let Some(command) = command {
            let _ = self.member.apply(command).await;
        }
    }

    fn request(&mut self, request: pb::WatchRequest, now: i64) {
        use pb::watch_request::RequestUnion;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                let create = CreateRequest {
                    filters: Filters {
                        no_put: create.filters.contains(&0),
                        no_delete: create.filters.contains(&1),
                    },
                    key: create.key,
                    range_end: create.range_end,
                    start_revision: resolve_revision(create.start_revision, now),
                    watch_id: create.watch_id,
                    fragment: create.fragment,
                    ..CreateRequest::default()
                };
                self.asked.push_back(create.clone());
                self.stream.create(create);
            }
            Some(RequestUnion::CancelRequest(cancel)) => self.stream.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => self.stream.request_progress(),
            None => {}
        }
    }

    /// Takes all responses that are there.
    async fn read(&mut self) {
        while let Some(response) = self.stream.pop().await {
            if response.created {
                let create = self.asked.pop_front().expect("an answer to each create");
                if response.canceled {
                    continue;
                }
                let start = if create.start_revision == 0 {
                    response.revision + 1
                } else {
                    create.start_revision
                };
                let watched = Watched { create, start, events: Vec::new(), compacted: None };
                assert!(
                    self.watches.insert(response.watch_id, watched).is_none(),
                    "id {} is taken",
                    response.watch_id
                );
                continue;
            }
            if response.canceled && response.compact_revision == 0 {
                let watched = self.watches.remove(&response.watch_id).expect("it was there");
                self.check(&watched, false);
                continue;
            }
            if response.watch_id == stream::INVALID_ID {
                for watched in self.watches.values() {
                    let delivered =
                        watched.events.iter().filter(|event| event.2 <= response.revision).count();
                    let expected = self
                        .expected(watched)
                        .iter()
                        .filter(|event| event.2 <= response.revision)
                        .count();
                    assert_eq!(
                        delivered, expected,
                        "progress {} was sent too early to {:?}",
                        response.revision, watched.create
                    );
                }
                continue;
            }
            let watched = self.watches.get_mut(&response.watch_id).expect("events of a watch");
            assert!(watched.compacted.is_none(), "events after the end");
            let kv = |event: &Arc<rusd::watch::Event>| {
                let record = &event.record;
                (
                    record.kv.key.clone(),
                    (!record.tombstone).then(|| record.kv.value.clone()),
                    record.revision.main,
                )
            };
            watched.events.extend(response.events().iter().map(kv));
            if response.compact_revision != 0 {
                watched.compacted = Some(response.compact_revision);
            }
        }
    }

    fn expected(&self, watched: &Watched) -> Vec<(Bytes, Option<Bytes>, i64)> {
        let CreateRequest { key, range_end, filters, .. } = &watched.create;
        let key: &[u8] = if key.is_empty() { &[0] } else { key };
        let mut events = self.model.all_events();
        events.retain(|(at, value, revision)| {
            let filtered = if value.is_some() { filters.no_put } else { filters.no_delete };
            *revision >= watched.start
                && !filtered
                && crate::fuzz::model::within(at, key, range_end)
        });
        events
    }

    /// Compares the events of a watch with the model. If `whole`, no event may be missing.
    fn check(&self, watched: &Watched, whole: bool) {
        let expected = self.expected(watched);
        let got = &watched.events;
        assert!(expected.starts_with(got), "{:?} got {got:?}\nof {expected:?}", watched.create);
        match watched.compacted {
            // The watch may have passed revisions that didn't change its keys. But it is only
            // cancelled if a revision that it still needs is compacted.
            Some(compacted) => {
                let next = got.last().map_or(watched.start, |event| event.2 + 1);
                assert!(
                    next < compacted,
                    "{:?} lacks nothing below {compacted}, but was cancelled",
                    watched.create
                );
            }
            None if whole => assert_eq!(
                got.len(),
                expected.len(),
                "{:?} lacks the end of {expected:?}",
                watched.create
            ),
            None => {}
        }
    }

    /// Reads until all watches have what they should have, and a moment longer to catch
    /// surplus events.
    async fn read_all(&mut self) {
        let complete = |world: &Self| {
            let has_all = |watched: &Watched| {
                watched.compacted.is_some() || watched.events.len() >= world.expected(watched).len()
            };
            world.asked.is_empty() && world.watches.values().all(has_all)
        };
        let waiting = async {
            self.read().await;
            while !complete(self) {
                self.stream.wait().await;
                self.read().await;
            }
        };
        let _ = tokio::time::timeout(EVENT_TIMEOUT, waiting).await;
        for _ in 0..10 {
            tokio::task::yield_now().await;
            self.read().await;
        }
        self.watches.values().for_each(|watched| self.check(watched, true));
    }
}
