//! Fuzzes the peer protocol of a member that runs consensus. The member must handle or reject each
//! message, keep running, and be able to restart.
//!
//! If an input begins with `leads`, the member is the leader of a cluster with one learner, and all
//! RPCs come from the learner. At the end the member must accept a write. Otherwise the member
//! waits for its first leader. The generated leaders obey Raft in that each has the log of the
//! previous one, and the commands in their entries are valid. Proposals are arbitrary.

use crate::fuzz::line::Line;
use crate::fuzz::requests;
use crate::fuzz::store::directory;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use prost::Message;
use rusd::access::Tokens;
use rusd::boot::{ResultDispatcher, TlsSetup, start_consensus};
use rusd::config::{Config, Flags};
use rusd::identity::StoredIdentity;
use rusd::pb::etcdserverpb as etcd;
use rusd::server::Server;
use rusd::server::consensus::waiters::Waiters;
use rusd::server::requests::principal::Principal;
use rusd_network::pb::raft_internal_server::RaftInternal;
use rusd_network::{Caller, Service, caller, pb};
use rusd_storage::command::state::{LogPosition, Membership, Node, Voters};
use rusd_storage::command::{
    ChangeMember, MemberRecord, Proposal, Put, change_member::Change, proposal::Command,
};
use rusd_storage::raft::{Options, open};
use std::sync::Arc;
use std::time::Duration;
use tonic::Request;

const ME: u64 = 1;
/// The id of the calling peer.
const PEER: u64 = 2;
const CLUSTER: u64 = 9;
/// Timeout for one message. Some of them wait for a leader.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the last write may take. It includes an election, if the messages have cost the member
/// its leadership.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

fn number() -> BoxedStrategy<u64> {
    prop_oneof![30 => 0u64..5, 1 => select(vec![u64::MAX, u64::MAX - 1, 1 << 63, (1 << 63) - 1, 1 << 40])].boxed()
}

fn vote() -> BoxedStrategy<Option<pb::Vote>> {
    let vote = (number(), prop_oneof![9 => Just(PEER), 1 => 0u64..4], prop::bool::weighted(0.7));
    option::weighted(
        0.97,
        vote.prop_map(|(term, voted_for, committed)| pb::Vote { term, voted_for, committed }),
    )
    .boxed()
}

fn position() -> BoxedStrategy<Option<LogPosition>> {
    option::weighted(
        0.7,
        (number(), number()).prop_map(|(term, index)| LogPosition { term, index }),
    )
    .boxed()
}

fn membership() -> BoxedStrategy<Membership> {
    let ids = || vec(0u64..4, 0..4);
    (vec(ids(), 0..3), ids())
        .prop_map(|(configs, nodes)| Membership {
            configs: configs.into_iter().map(|ids| Voters { ids }).collect(),
            nodes: nodes.into_iter().map(|id| Node { id, peer_urls: vec![url(id)] }).collect(),
        })
        .boxed()
}

/// A URL with no listener.
fn url(id: u64) -> String {
    format!("http://127.0.0.1:{}", id + 1)
}

fn put() -> Command {
    Command::Put(Put { key: "k".into(), value: "v".into(), ..Put::default() })
}

fn proposal() -> BoxedStrategy<Bytes> {
    let record = (0u64..4).prop_map(|id| MemberRecord {
        id,
        peer_urls: vec![url(id)],
        is_learner: true,
        ..MemberRecord::default()
    });
    let change = prop_oneof![
        record.clone().prop_map(Change::Add),
        record.prop_map(Change::Update),
        (0u64..4).prop_map(Change::Remove),
        (0u64..4).prop_map(Change::Promote),
        (0u64..4).prop_map(Change::KeepOnly),
    ];
    let change = option::weighted(0.9, change)
        .prop_map(|change| Command::ChangeMember(ChangeMember { change }));
    let command = prop_oneof![4 => Just(put()), 4 => change, 1 => Just(Command::AuthEnable(Default::default()))];
    let sound = (command, number(), option::weighted(0.95, Just(()))).prop_map(
        |(command, term, has_command)| Proposal {
            origin: 3,
            sequence: 4,
            term,
            command: has_command.map(|()| command),
            ..Proposal::default()
        },
    );
    prop_oneof![
        10 => sound.prop_map(|proposal| Bytes::from(proposal.encode_to_vec())),
        3 => requests::any_request().prop_map(|line| line.bytes.into()),
        2 => vec(any::<u8>(), 0..20).prop_map(Bytes::from),
    ]
    .boxed()
}

/// The position of an entry in the log that all leaders share.
fn in_log(index: u64) -> LogPosition {
    LogPosition { term: 1 + (index / 2).min(1 << 62), index }
}

fn append() -> BoxedStrategy<pb::AppendRequest> {
    let sound =
        Bytes::from(Proposal { command: Some(put()), ..Proposal::default() }.encode_to_vec());
    let entry = (option::of(Just(sound)), option::weighted(0.2, membership()));
    (vote(), option::of(number()), vec(entry, 0..4), option::of(number()), 0u64..20)
        .prop_map(|(vote, previous, entries, committed, gap)| {
            let first = previous
                .map_or(0, |previous| previous.saturating_add(1))
                .saturating_add(u64::from(gap == 0));
            let at = |(at, (command, membership))| pb::Entry {
                position: Some(in_log(first.saturating_add(at))),
                command,
                membership,
                delta_position: None,
            };
            let entries = (0..).zip(entries).map(at).collect();
            pb::AppendRequest {
                vote,
                previous: previous.map(in_log),
                entries,
                committed: committed.map(in_log),
                acknowledged: None,
            }
        })
        .boxed()
}

fn message() -> BoxedStrategy<Line> {
    let line = |word: &'static str, message: &dyn Fn() -> Vec<u8>| Line::new(word, message());
    let ask = (vote(), position(), any::<bool>(), any::<u64>()).prop_map(
        |(vote, last, leadership_transfer, lead_micros)| pb::VoteRequest {
            vote,
            last,
            leadership_transfer,
            lead_micros,
        },
    );
    let transfer = (vote(), 0u64..4, position()).prop_map(|(from, to, last)| pb::TransferRequest {
        from,
        to,
        last,
    });
    let forwarded = (any::<u64>(), proposal(), number())
        .prop_map(|(sequence, proposal, term)| pb::ForwardedProposal { sequence, proposal, term });
    let urls = vec(
        prop_oneof![(0u64..4).prop_map(url), "[a-z:/0-9.]{0,12}", Just("http://a:1".repeat(3000))],
        0..3,
    )
    .boxed();
    prop_oneof![
        8 => append().prop_map(move |message| line("append", &|| message.encode_to_vec())),
        3 => ask.clone().prop_map(move |message| line("vote", &|| message.encode_to_vec())),
        3 => ask.prop_map(move |message| line("pre-vote", &|| message.encode_to_vec())),
        1 => transfer.prop_map(move |message| line("transfer", &|| message.encode_to_vec())),
        1 => vote().prop_map(move |vote| line("progress", &|| pb::SnapshotProgressRequest { vote }.encode_to_vec())),
        8 => vec(forwarded, 0..4).prop_map(move |proposals| line("forward", &|| pb::ForwardRequest { number: 1, proposals: proposals.clone() }.encode_to_vec())),
        4 => (proposal(), any::<bool>())
            .prop_map(move |(proposal, again)| line("change", &|| pb::ChangeMemberRequest { proposal: proposal.clone(), again }.encode_to_vec())),
        1 => number().prop_map(move |granted_term| line("read-index", &|| pb::ReadIndexRequest { granted_term }.encode_to_vec())),
        1 => (any::<i64>(), any::<bool>())
            .prop_map(move |(revision, paced)| line("hash", &|| pb::HashQuestion { revision, paced, of_compaction: !paced, form: 1 }.encode_to_vec())),
        1 => vec(any::<i64>(), 0..9).prop_map(move |keep_alive| line("leases", &|| pb::LeaseForwardRequest { keep_alive: keep_alive.clone(), ..Default::default() }.encode_to_vec())),
        2 => (urls.clone(), any::<bool>())
            .prop_map(move |(peer_ur_ls, is_learner)| line("member-add", &|| etcd::MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner }.encode_to_vec())),
        1 => (0u64..4, urls).prop_map(move |(id, peer_ur_ls)| line("member-update", &|| etcd::MemberUpdateRequest { id, peer_ur_ls: peer_ur_ls.clone() }.encode_to_vec())),
        1 => (0u64..4).prop_map(move |id| line("member-remove", &|| etcd::MemberRemoveRequest { id }.encode_to_vec())),
        1 => (0u64..4).prop_map(move |id| line("member-promote", &|| etcd::MemberPromoteRequest { id }.encode_to_vec())),
    ]
    .boxed()
}

pub fn inputs() -> BoxedStrategy<Vec<Line>> {
    (any::<bool>(), vec(message(), 1..30))
        .prop_map(|(is_leader, mut lines)| {
            if is_leader {
                // A leader has its own log, so append requests carry only a vote.
                for line in lines.iter_mut().filter(|line| line.word == "append") {
                    let vote =
                        pb::AppendRequest::decode(&line.bytes[..]).expect("encoded above").vote;
                    line.bytes = pb::AppendRequest { vote, ..Default::default() }.encode_to_vec();
                }
                lines.insert(0, Line::new("leads", []));
            }
            lines
        })
        .boxed()
}

pub fn play(lines: &[Line]) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let directory = directory();
    runtime.block_on(async {
        let started = start(directory.path()).await;
        let is_leader = lines.first().is_some_and(|line| line.word == "leads");
        if is_leader {
            let node = |id| Node { id, peer_urls: vec![url(id)] };
            let membership = Membership {
                configs: vec![Voters { ids: vec![ME] }],
                nodes: vec![node(ME), node(PEER)],
            };
            let first = Some(LogPosition { term: 1, index: 0 });
            let entries = vec![pb::Entry {
                position: first,
                membership: Some(membership),
                ..Default::default()
            }];
            let vote = Some(pb::Vote { term: 1, voted_for: PEER, committed: true });
            let found = pb::AppendRequest {
                vote,
                previous: None,
                entries,
                committed: first,
                acknowledged: None,
            };
            deliver(&started, &Line::new("append", found.encode_to_vec())).await;
            started.server.propose.submit(put(), &Principal::anonymous()).await.expect("it leads");
        }
        for line in lines {
            let _ = tokio::time::timeout(MESSAGE_TIMEOUT, deliver(&started, line)).await;
        }
        if is_leader {
            let written = tokio::time::timeout(RECOVERY_TIMEOUT, async {
                while started.server.propose.submit(put(), &Principal::anonymous()).await.is_err() {
                    assert!(
                        started.server.consensus.failure().borrow().is_none(),
                        "consensus has ended"
                    );
                    tokio::time::sleep(MESSAGE_TIMEOUT).await;
                }
            });
            assert!(
                written.await.is_ok(),
                "nothing can be written any more: {:?}",
                started.server.consensus.status()
            );
        }
        started.server.consensus.shutdown().await;
    });
    // Dropping the runtime closes everything that the member had open.
    drop(runtime);
    let engine = open(
        directory.path(),
        Options { memory_bytes: 1 << 20, ..Options::default() },
        Waiters::new(8),
    )
    .expect("it starts again")
    .engine;
    engine.close().expect("the disk is well");
}

/// A member without ports: the messages go to its service.
struct Started {
    server: Arc<Server>,
    service: Service,
}

async fn start(path: &std::path::Path) -> Started {
    let flags =
        ["--heartbeat-interval=20", "--election-timeout=100", "--strict-reconfig-check=false"]
            .map(str::to_owned);
    let config = Config::new(&Flags::read(&flags, &[]).expect("flags")).expect("they go together");
    let tokens =
        Tokens::new(&config.auth_token, config.auth_token_ttl).expect("there are some by default");
    let results = ResultDispatcher::new(Waiters::new(7), Arc::new(tokens));
    let opened =
        open(path, Options { memory_bytes: 1 << 20, ..Options::default() }, results.clone())
            .expect("a new store");
    let stored = StoredIdentity {
        data_dir_id: 11,
        ..StoredIdentity::of_running_cluster(ME, CLUSTER, Vec::new())
    };
    let front = tokio::runtime::Handle::current();
    let joined =
        start_consensus(Arc::new(config), &stored, opened, &results, &TlsSetup::default(), &front)
            .await;
    let (api, service) = joined.expect("it starts");
    Started { server: api.server, service }
}

/// Sends a message as a peer RPC. Membership changes are sent as client requests.
async fn deliver(started: &Started, line: &Line) {
    fn call<T: Message + Default>(line: &Line) -> Option<Request<T>> {
        let mut request = Request::new(T::decode(&line.bytes[..]).ok()?);
        request.metadata_mut().insert(caller::KEY, Caller::new(CLUSTER, PEER, 12).to_value());
        Some(request)
    }
    async fn dispatch(line: &Line, started: &Started) -> Option<()> {
        let (service, members) = (&started.service, &started.server.members);
        match &line.word[..] {
            "leads" => {}
            "append" => drop(service.heartbeat(call(line)?).await),
            "vote" => drop(service.request_vote(call(line)?).await),
            "pre-vote" => drop(service.pre_vote(call(line)?).await),
            "transfer" => drop(service.transfer_leader(call(line)?).await),
            "progress" => drop(service.snapshot_progress(call(line)?).await),
            "read-index" => drop(service.read_index(call(line)?).await),
            "hash" => drop(service.hash(call(line)?).await),
            "leases" => drop(service.lease_forward(call(line)?).await),
            "change" => drop(service.change_member(call(line)?).await),
            "forward" => drop(
                started
                    .server
                    .propose
                    .submit_encoded(pb::ForwardRequest::decode(&line.bytes[..]).ok()?.proposals)
                    .await,
            ),
            "member-add" => {
                let request = etcd::MemberAddRequest::decode(&line.bytes[..]).ok()?;
                drop(members.add(&request.peer_ur_ls, request.is_learner).await);
            }
            "member-update" => {
                let request = etcd::MemberUpdateRequest::decode(&line.bytes[..]).ok()?;
                drop(members.update(request.id, &request.peer_ur_ls).await);
            }
            "member-remove" => drop(
                members.remove(etcd::MemberRemoveRequest::decode(&line.bytes[..]).ok()?.id).await,
            ),
            "member-promote" => drop(
                members.promote(etcd::MemberPromoteRequest::decode(&line.bytes[..]).ok()?.id).await,
            ),
            other => panic!("nothing is called {other:?}"),
        }
        Some(())
    }
    dispatch(line, started).await;
}
