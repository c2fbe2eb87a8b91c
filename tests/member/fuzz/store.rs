//! Model-based fuzzing of the store. Requests take the whole path through a member except
//! consensus, on two members, and the responses must match the model.
//!
//! ```text
//! bytes -> etcd's message -> rejected? -> command -> encoded for the log -> applied by both
//!   -> etcd's response = the model's
//! ```
//! Meanwhile the members restart, compact, and purge their log. One of them is sometimes down, and
//! catches up from the log or a snapshot.

use crate::fuzz::line::Line;
use crate::fuzz::model::{Model, ModelResult};
use crate::fuzz::requests::{self, resolve_revision};
use bytes::Bytes;
use pb::request_op::Request;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd::server::Error;
use rusd_storage::command::{self, ApplyResult, Response, proposal::Command};
use rusd_storage::mvcc::ReadError;
use rusd_testkit::store::{Member, moving};
use std::collections::BTreeMap;
use tempfile::TempDir;
use tonic::Status;

/// etcd's default.
const OPERATIONS_MAX: usize = 128;
/// The memory budgets for values: one that fits almost none, and one that fits all.
const MEMORY_BYTES: [u64; 2] = [100, 1 << 30];

pub fn inputs() -> BoxedStrategy<Vec<Line>> {
    let member = (0u8..2).prop_map(|member| vec![member]);
    let line = prop_oneof![
        200 => requests::any_request(),
        2 => member.clone().prop_map(|member| Line::new("restart", member)),
        2 => member.clone().prop_map(|member| Line::new("purge", member)),
        3 => (0u8..2, any::<u8>()).prop_map(|(member, steps)| Line::new("work", [member, steps])),
        1 => Just(Line::new("leave", [])),
        1 => (0u8..2).prop_map(|by_snapshot| Line::new("return", [by_snapshot])),
        2 => Just(Line::new("check", [])),
        4 => (any::<u8>(), "[a-c]{0,2}").prop_map(|(most, prefix)| Line::new("limit", [vec![most], prefix.into_bytes()].concat())),
        1 => (prop_oneof![9 => 0u8..4, 1 => 0u8..80], 0u8..60).prop_map(|(hundreds, kept)| Line::new("many", [hundreds, kept])),
    ];
    vec(line.boxed(), 1..200).boxed()
}

pub fn play(lines: &[Line]) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    runtime.block_on(async {
        let mut world = World::new();
        for line in lines {
            world.step(line).await;
        }
        world.come_back(false).await;
        world.check();
        for member in 0..2 {
            world.restart(member).await;
            world.members[member].as_ref().expect("it is there").run_gc();
        }
        world.check();
    });
}

struct World {
    members: [Option<Member>; 2],
    directories: [TempDir; 2],
    model: Model,
    /// The commands that the second member has missed, with the results of the first; `None` while
    /// both are up.
    missed: Option<Vec<(Command, ApplyResult)>>,
}

pub fn directory() -> TempDir {
    // Syncs cost nothing on a file system in memory.
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .expect("a temporary directory")
}

/// Keeps unread results, because previous values may be read long after a write, whatever has
/// changed since.
fn remembering(member: Member) -> Member {
    *member.answers.unread.lock() = Some(Vec::new());
    member
}

/// Reads the kept results, which must be the same as when they were read at once.
fn read_again(member: &Member) {
    let unread = member.answers.unread.lock().replace(Vec::new());
    for (unread, read) in unread.into_iter().flatten() {
        assert_eq!(unread.read().expect("readable"), read, "an answer changes until it is read");
    }
}

/// Compares what etcd's client sees: an error message, or a response whose header has only a
/// revision.
fn same<T: PartialEq + std::fmt::Debug>(
    what: &dyn std::fmt::Debug,
    got: Result<T, Status>,
    expected: ModelResult<T>,
) {
    let got = got.map_err(|status| status.message().to_string());
    let same = match (&got, &expected) {
        (Ok(got), Ok(expected)) => got == expected,
        (Err(got), Err(expected)) => got == expected,
        _ => false,
    };
    assert!(same, "{}\nanswered {}\nshould be {}", short(what), short(&got), short(&expected));
}

fn short(what: &dyn std::fmt::Debug) -> String {
    let text = format!("{what:?}");
    let cut = text.char_indices().nth(3000).map_or(text.len(), |(at, _)| at);
    text[..cut].to_string()
}

impl World {
    fn new() -> Self {
        let directories = [directory(), directory()];
        let members = [0, 1].map(|member| {
            Some(remembering(Member::open_with(directories[member].path(), MEMORY_BYTES[member])))
        });
        Self { members, directories, model: Model::default(), missed: None }
    }

    fn member(&mut self, number: usize) -> &mut Member {
        self.members[number].as_mut().expect("it is there")
    }

    async fn step(&mut self, line: &Line) {
        let bytes = Bytes::from(line.bytes.clone());
        let argument = |at: usize| usize::from(line.bytes.get(at).copied().unwrap_or(0));
        match &line.word[..] {
            "restart" => self.restart(argument(0) % 2).await,
            "purge" => {
                // Applied entries must be durable before the log is purged.
                let member = self.member(argument(0) % 2);
                member.settle().await;
                let Some(applied) = member.opened.state.applied() else { return };
                let (sender, purged) = tokio::sync::oneshot::channel();
                member.opened.engine.purge(applied, Box::new(|result| drop(sender.send(result))));
                purged.await.expect("the writer lives").expect("the disk is well");
            }
            "work" => {
                let store = self.member(argument(0) % 2).opened.state.store();
                for _ in 0..argument(1) {
                    store.compact_step().expect("a step");
                }
            }
            "leave" => self.missed = Some(self.missed.take().unwrap_or_default()),
            "return" => self.come_back(argument(0) == 1).await,
            "check" => self.check(),
            "limit" => self.limit(argument(0) as u64, bytes.slice(1.min(bytes.len())..)).await,
            "many" => self.many(argument(0) * 100, argument(1)).await,
            _ => self.request(&line.word, bytes).await,
        }
    }

    /// Sets or removes the size limit of a prefix.
    async fn limit(&mut self, most: u64, prefix: Bytes) {
        let limit = command::Limit {
            kind: command::limit::Kind::Size as i32,
            name: prefix.clone(),
            most: most * 4,
        };
        let (command, expected) = match most {
            0..200 => {
                self.model.limits.insert(prefix, most * 4);
                (command::ChangeLimits { set: vec![limit], removed: Vec::new() }, true)
            }
            _ => (
                command::ChangeLimits { set: Vec::new(), removed: vec![limit] },
                self.model.limits.remove(&prefix).is_some(),
            ),
        };
        assert_eq!(
            self.apply(Command::ChangeLimits(command)).await.is_ok(),
            expected,
            "only what is there can be removed"
        );
    }

    /// Writes `count` keys, and deletes all except every `kept`th. This leaves an index of several
    /// levels that has lost most of its keys.
    async fn many(&mut self, count: usize, kept: usize) {
        let key = |number: usize| Bytes::from(format!("many{:06}", number * 7919 % 1_000_003));
        let keys: Vec<Bytes> = (0..count).map(key).collect();
        for keys in keys.chunks(OPERATIONS_MAX) {
            let put = |key: &Bytes| {
                Request::RequestPut(pb::PutRequest {
                    key: key.clone(),
                    value: key.clone(),
                    ..Default::default()
                })
            };
            let success =
                keys.iter().map(|key| pb::RequestOp { request: Some(put(key)) }).collect();
            self.request(
                "txn",
                pb::TxnRequest { success, ..Default::default() }.encode_to_vec().into(),
            )
            .await;
        }
        for key in keys
            .into_iter()
            .enumerate()
            .filter(|(number, _)| kept > 0 && number % kept > 0)
            .map(|(_, key)| key)
        {
            self.request(
                "delete",
                pb::DeleteRangeRequest { key, ..Default::default() }.encode_to_vec().into(),
            )
            .await;
        }
    }

    async fn restart(&mut self, number: usize) {
        let member = self.members[number].take().expect("it is there");
        read_again(&member);
        let member =
            member.restart_with(self.directories[number].path(), MEMORY_BYTES[number]).await;
        self.members[number] = Some(remembering(member));
    }

    async fn come_back(&mut self, by_snapshot: bool) {
        let Some(missed) = self.missed.take() else { return };
        if by_snapshot && !missed.is_empty() {
            let (meta, mut outgoing) = moving::outgoing(self.member(0)).await;
            let chunks = moving::chunks(&mut outgoing);
            read_again(self.member(1));
            moving::install(self.member(1), &meta, chunks).await;
            return;
        }
        for (command, answered) in missed {
            let answer = self.member(1).apply(command.clone()).await;
            assert_eq!(answer, answered, "members answer {} differently", short(&command));
        }
    }

    /// Applies a command on both members, and compares their results.
    async fn apply(&mut self, command: Command) -> Result<Response, Status> {
        let answered = self.member(0).apply(command.clone()).await;
        if let Some(missed) = &mut self.missed {
            missed.push((command, answered.clone()));
        } else {
            let answer = self.member(1).apply(command.clone()).await;
            assert_eq!(answer, answered, "members answer {} differently", short(&command));
        }
        answered.map_err(|rejection| Error::from(rejection).into())
    }

    async fn request(&mut self, word: &str, bytes: Bytes) {
        let now = self.model.revision;
        match word {
            "range" => {
                let Ok(mut request) = pb::RangeRequest::decode(bytes) else { return };
                settle_range(&mut request, now);
                let expected = self.model.range(&request);
                for member in 0..if self.missed.is_some() { 1 } else { 2 } {
                    same(&request, self.range(member, request.clone()), expected.clone());
                }
            }
            "put" => {
                let Ok(request) = pb::PutRequest::decode(bytes) else { return };
                let got = match command::Put::try_from(request.clone()) {
                    Ok(put) => self.apply(Command::Put(put)).await.map(|response| match response {
                        Response::Put { revision, prev_kv } => {
                            rusd::pb::put_response(header(revision), prev_kv)
                        }
                        other => panic!("{other:?}"),
                    }),
                    Err(refusal) => Err(refusal.into()),
                };
                same(&request, got, self.model.put(&request));
            }
            "delete" => {
                let Ok(request) = pb::DeleteRangeRequest::decode(bytes) else { return };
                let got = match command::DeleteRange::try_from(request.clone()) {
                    Ok(delete) => {
                        self.apply(Command::DeleteRange(delete)).await.map(
                            |response| match response {
                                Response::DeleteRange { revision, deleted, prev_kvs } => {
                                    let prev_kvs = prev_kvs.into_iter().map(Into::into).collect();
                                    pb::DeleteRangeResponse {
                                        header: header(revision),
                                        deleted,
                                        prev_kvs,
                                    }
                                }
                                other => panic!("{other:?}"),
                            },
                        )
                    }
                    Err(refusal) => Err(refusal.into()),
                };
                same(&request, got, self.model.delete_range(&request));
            }
            "txn" => {
                let Ok(request) = pb::TxnRequest::decode(bytes) else { return };
                self.txn(request).await;
            }
            "compact" => {
                let Ok(mut request) = pb::CompactionRequest::decode(bytes) else { return };
                request.revision = resolve_revision(request.revision, now);
                let got = self
                    .apply(Command::Compact(command::Compact { revision: request.revision }))
                    .await;
                let got = got
                    .map(|response| pb::CompactionResponse { header: header(response.revision()) });
                same(&request, got, self.model.compact(&request));
            }
            "grant" => {
                let Ok(request) = pb::LeaseGrantRequest::decode(bytes) else { return };
                // The server replaces lease id 0 by one of its choice, so the response can't be
                // compared.
                if request.id == 0 {
                    return;
                }
                let got = self
                    .apply(Command::LeaseGrant(command::LeaseGrant {
                        id: request.id,
                        ttl_secs: request.ttl,
                    }))
                    .await;
                let got = got.map(|response| match response {
                    Response::LeaseGrant { revision, id, ttl_secs, .. } => pb::LeaseGrantResponse {
                        header: header(revision),
                        id,
                        ttl: ttl_secs,
                        error: String::new(),
                    },
                    other => panic!("{other:?}"),
                });
                same(&request, got, self.model.grant(&request));
            }
            "revoke" => {
                let Ok(request) = pb::LeaseRevokeRequest::decode(bytes) else { return };
                let got =
                    self.apply(Command::LeaseRevoke(command::LeaseRevoke { id: request.id })).await;
                let got = got.map(|response| pb::LeaseRevokeResponse {
                    header: header(response.revision()),
                });
                same(&request, got, self.model.revoke(&request));
            }
            "alarm" => {
                let Ok(request) = pb::AlarmRequest::decode(bytes) else { return };
                let action = match request.action {
                    1 => command::alarm::Action::Activate,
                    2 => command::alarm::Action::Deactivate,
                    _ => return,
                };
                let alarm = command::Alarm {
                    action: action as i32,
                    member_id: request.member_id,
                    r#type: request.alarm,
                };
                let got = self.apply(Command::Alarm(alarm)).await.map(|response| match response {
                    Response::Alarms { revision, alarms } => {
                        let alarms = alarms.into_iter().map(|alarm| pb::AlarmMember {
                            member_id: alarm.member_id,
                            alarm: alarm.r#type,
                        });
                        pb::AlarmResponse { header: header(revision), alarms: alarms.collect() }
                    }
                    other => panic!("{other:?}"),
                });
                same(&request, got, self.model.alarm(&request));
            }
            other => panic!("nothing is called {other:?}"),
        }
    }

    async fn txn(&mut self, mut request: pb::TxnRequest) {
        settle_txn(&mut request, self.model.revision);
        let got = match rusd::pb::txn(request.clone(), OPERATIONS_MAX) {
            Ok(txn) => self.apply(Command::Txn(txn)).await.map(|response| match response {
                Response::Txn { revision, succeeded, responses } => {
                    let responses = responses.into_iter().map(rusd::pb::txn_op).collect();
                    pb::TxnResponse { header: header(revision), succeeded, responses }
                }
                other => panic!("{other:?}"),
            }),
            Err(refusal) => Err(refusal.into()),
        };
        let expected = self.model.txn(&request, OPERATIONS_MAX);
        if let Ok(response) = &got {
            assert_eq!(response.encode_to_vec().len(), response.encoded_len());
        }
        same(&request, got, expected);
    }

    fn range(
        &mut self,
        member: usize,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let range = command::Range::try_from(request)?;
        let result =
            self.member(member).opened.state.store().range(&range).map_err(
                |error| match error {
                    ReadError::Rejected(rejection) => Error::from(rejection),
                    ReadError::Storage(error) => panic!("{error}"),
                },
            )?;
        Ok(pb::RangeResponse { header: header(result.revision), ..result.into() })
    }

    /// Compares all readable state with the model, on all members that are up.
    fn check(&self) {
        let hash = self.model.hash();
        let all: Vec<_> = self.model.all().into_iter().collect();
        for member in self.members.iter().flatten().take(if self.missed.is_some() { 1 } else { 2 })
        {
            read_again(member);
            member.self_check().expect("nothing is wrong with it");
            let state = &member.opened.state;
            let store = state.store();
            assert_eq!(
                (store.revision(), store.compact_revision()),
                (self.model.revision, self.model.compacted)
            );
            let kvs: Vec<rusd::pb::mvccpb::KeyValue> =
                member.all().into_iter().map(Into::into).collect();
            assert!(kvs == all, "keys are {}\nshould be {}", short(&kvs), short(&all));
            let from = store.compact_revision().max(0) + 1;
            let (records, _) = store.history(from, store.revision(), usize::MAX).expect("history");
            let events = records.into_iter().map(|record| {
                let value = (!record.tombstone).then_some(record.kv.value);
                (record.kv.key, value, record.revision.main)
            });
            let (events, expected) = (events.collect::<Vec<_>>(), self.model.events());
            assert!(
                events == expected,
                "events are {}\nshould be {}",
                short(&events),
                short(&expected)
            );
            let leases: Vec<_> = state
                .leases()
                .iter()
                .map(|lease| {
                    (lease.id, lease.ttl_secs, state.lease(lease.id, true).expect("listed").1)
                })
                .collect();
            let expected: Vec<_> = self
                .model
                .leases
                .iter()
                .map(|(id, ttl)| (*id, *ttl, self.model.leased(*id)))
                .collect();
            assert!(
                leases == expected,
                "leases are {}\nshould be {}",
                short(&leases),
                short(&expected)
            );
            let alarms: Vec<_> =
                state.alarms().iter().map(|alarm| (alarm.r#type, alarm.member_id)).collect();
            assert_eq!(alarms, self.model.alarms.iter().copied().collect::<Vec<_>>());
            let limits: BTreeMap<_, _> = state
                .limits()
                .view()
                .of(command::limit::Kind::Size)
                .map(|(prefix, most)| (prefix.clone(), most))
                .collect();
            assert_eq!(limits, self.model.limits);
            // This computes the hash, and never returns one remembered from a compaction.
            let hashed = store.hash_kv_in_steps(0, &mut || {}).expect("a hash");
            assert_eq!(hashed, (hash, self.model.compacted, self.model.revision), "HashKV");
        }
    }
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

fn settle_range(range: &mut pb::RangeRequest, now: i64) {
    for revision in [
        &mut range.revision,
        &mut range.min_mod_revision,
        &mut range.max_mod_revision,
        &mut range.min_create_revision,
        &mut range.max_create_revision,
    ] {
        *revision = resolve_revision(*revision, now);
    }
}

fn settle_txn(txn: &mut pb::TxnRequest, now: i64) {
    use pb::compare::TargetUnion;
    for compare in &mut txn.compare {
        if let Some(TargetUnion::CreateRevision(revision) | TargetUnion::ModRevision(revision)) =
            &mut compare.target_union
        {
            *revision = resolve_revision(*revision, now);
        }
    }
    for operation in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut operation.request {
            Some(Request::RequestRange(range)) => settle_range(range, now),
            Some(Request::RequestTxn(txn)) => settle_txn(&mut txn.0, now),
            _ => {}
        }
    }
}
