//! Two members have the same log. One applies it as rusd, and the other as etcd.

use super::{client, expect, start_etcd, to_etcd};
use crate::conformance::generate::Generator;
use crate::mixed::harness::Etcd;
use bytes::Bytes;
use rusd::identity::{self, StoredIdentity};
use rusd_etcdfiles::bolt::read::{Database, Lock};
use rusd_etcdfiles::{schema, wal};
use rusd_storage::cluster::IMPORTS_BEGIN;
use rusd_storage::command::proposal::Command as C;
use rusd_storage::command::state::{Image, Membership, Node, StoredMembership, Voters};
use rusd_storage::command::*;
use rusd_storage::raft::{Import, ImportEnd, Options, ResultSink};
use rusd_storage::{LogPosition, StorageError};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{CALM, QUICK, add, id_of, newcomer, remove_with_retry, wait_equal};
use rusd_testkit::shim::Shim;
use rusd_testkit::{eventually, seed, swaps};
use std::sync::Arc;

for_each_version!(core: the_tail_has_the_same_effect_in_etcd);
for_each_version!(long:
    an_uncommitted_membership_change_is_refused_until_a_restart,
    an_uncommitted_membership_change_is_dropped_once_etcd_serves,
    an_undecided_member_is_converted_once_etcd_serves,
);

const TERM: u64 = 3;

struct NoWaiters;

impl ResultSink for NoWaiters {
    fn applied(&self, _: u64, _: u64, _: LogPosition, _: ApplyResult) {}
    fn advanced(&self, _: LogPosition) {}
}

/// Creates a member that knows `committed` entries of `log` to be committed, and has voted for
/// itself in the next term.
fn create(cluster: &Cluster, member: usize, log: &[Proposal], committed: usize) {
    let stored = identity_of(cluster, member);
    let mut image = Image { compact_revision: -1, ..Image::default() };
    let mut membership = Membership { configs: vec![Voters::default()], nodes: Vec::new() };
    for identity::InitialMember { id, name, peer_urls } in stored.founders.clone() {
        membership.configs[0].ids.push(id);
        membership.nodes.push(Node { id, peer_urls: peer_urls.clone() });
        let own = cluster.members.iter().filter(|it| it.name == name);
        let client_urls = own.map(|it| it.client_url()).collect();
        image.members.push(MemberRecord { id, name, peer_urls, client_urls, ..Default::default() });
    }
    image.membership = Some(StoredMembership { log_position: None, membership: Some(membership) });
    let at = |count: usize| LogPosition { term: TERM, index: IMPORTS_BEGIN + count as u64 };
    let vote = (TERM + 1, stored.member_id);
    let end = ImportEnd { image, applied: at(0), floor: at(0), vote, committed: at(committed) };
    let entries = log.iter().zip(1..).map(|(proposal, count)| {
        let encoded = EncodedProposal::of(proposal, EntryPayloadKind::Command).expect("valid");
        Ok::<_, StorageError>((at(count), Some(encoded)))
    });
    let directory = cluster.members[member].data_dir.join("member");
    let import = Import::begin(&directory, Options::default()).expect("an empty directory");
    let opened = import.finish(end, entries, Arc::new(NoWaiters)).expect("a store");
    opened.engine.close().expect("closed");
    identity::save(&directory, &stored).expect("saved");
}

fn identity_of(cluster: &Cluster, member: usize) -> StoredIdentity {
    let all =
        Vec::from_iter(cluster.members.iter().map(|it| (it.name.clone(), vec![it.peer_url()])));
    StoredIdentity::of_new_cluster(&all[member].0, &all, "").expect("it is listed")
}

fn by(user: &str, command: C) -> Proposal {
    let command = Some(command);
    Proposal { user: user.into(), auth_revision: 1000, term: TERM, command, ..Default::default() }
}

fn put(key: &'static str, lease: i64) -> C {
    C::Put(Put { key: key.into(), value: "value".into(), lease, ..Default::default() })
}

fn grant(kind: i32, key: &'static str, end: &'static str) -> C {
    let permission = Some(Permission { kind, key: key.into(), range_end: end.into() });
    C::RoleGrantPermission(RoleGrantPermission { name: "r".into(), permission })
}

/// Every kind of command, and after each some random txns of a user with few permissions.
fn log() -> Vec<Proposal> {
    let swap = |revision| {
        let txn = rusd::pb::txn(swaps::swap_at(revision), 128).expect("valid");
        let base = |_: &[u8], _| Some(swaps::pod(0).into());
        DeltaTxn::of(&txn, base).map_or(C::Txn(txn), C::DeltaTxn)
    };
    assert!(matches!(swap(2), C::DeltaTxn(_)));
    let mut log = Vec::from([0, 2, 2].map(|revision| by("", swap(revision))));
    log.push(Proposal { term: TERM - 1, ..by("", put("wrong term", 0)) });
    let lease = |id| C::LeaseGrant(LeaseGrant { id, ttl_secs: 5000 + id });
    let user = |name: &str, no_password| {
        let password_hash = if no_password { Bytes::new() } else { "$2a$hash".into() };
        C::UserAdd(UserAdd { name: name.into(), password_hash, no_password })
    };
    let give = |user: &str, role: &str| {
        C::UserGrantRole(UserGrantRole { user: user.into(), role: role.into() })
    };
    let alarm = |action| C::Alarm(Alarm { action, member_id: 1, r#type: 1 });
    let limit = vec![Limit { kind: limit::Kind::Size as i32, name: "k/".into(), most: 1 }];
    let commands = [
        lease(1),
        lease(2),
        lease(3),
        lease(4),
        put("~regranted", 4),
        C::LeaseExpire(LeaseExpire { id: 4, granted: 1 }),
        C::LeaseCheckpoint(LeaseCheckpoint {
            items: vec![lease_checkpoint::Item { id: 4, remaining_ttl_secs: 1, granted: 0 }],
        }),
        C::ChangeLimits(ChangeLimits { set: limit.clone(), removed: Vec::new() }),
        put("k/limited", 0),
        C::ChangeLimits(ChangeLimits { set: Vec::new(), removed: limit }),
        C::Compact(Compact { revision: 3 }),
        alarm(0),
        alarm(1),
        C::SetClusterVersion(SetClusterVersion { version: "3.7.0".into() }),
        C::SetDowngrade(SetDowngrade { target: "3.6.0".into() }),
        user("root", false),
        user("ann", true),
        user("bob", false),
        give("root", "root"),
        C::RoleAdd(RoleAdd { name: "r".into() }),
        C::RoleAdd(RoleAdd { name: "s".into() }),
        grant(0, "a", "z"),
        grant(2, "a", "z"),
        grant(1, "z", ""),
        give("ann", "r"),
        give("ann", "s"),
        give("root", "r"),
        C::AuthEnable(AuthEnable {}),
        C::Authenticate(Authenticate { name: "root".into(), token: "token".into() }),
        put("~expired", 1),
        C::LeaseExpire(LeaseExpire { id: 1, granted: u64::MAX }),
        C::LeaseRevoke(LeaseRevoke { id: 2 }),
        C::UserChangePassword(UserChangePassword {
            name: "root".into(),
            password_hash: "x".into(),
        }),
        C::UserDelete(UserDelete { name: "bob".into() }),
        C::RoleDelete(RoleDelete { name: "s".into() }),
        C::UserRevokeRole(UserRevokeRole { user: "root".into(), role: "r".into() }),
        C::RoleRevokePermission(RoleRevokePermission {
            role: "r".into(),
            key: "z".into(),
            range_end: Bytes::new(),
        }),
        C::DeleteRange(DeleteRange { key: "a".into(), range_end: "c".into(), prev_kv: true }),
        C::AuthDisable(AuthDisable {}),
    ];
    let mut generator = Generator::new(seed());
    generator.revision = 10;
    for command in commands {
        log.push(by("root", command));
        log.push(Proposal { auth_revision: 1, ..by("ann", put("by an old token", 0)) });
        let txns = (0..40).filter_map(|_| rusd::pb::txn(generator.txn(2), 128).ok());
        log.extend(txns.map(|txn| by("ann", C::Txn(txn))));
    }
    log
}

async fn the_tail_has_the_same_effect_in_etcd(etcd: Etcd) {
    let mut cluster = Cluster::prepare(2, &QUICK);
    let log = log();
    for (member, committed) in [(0, log.len()), (1, 0)] {
        create(&cluster, member, &log, committed);
        let tail = format!("log entries after it: {}.", log.len() - committed);
        expect(&to_etcd(&cluster, member, etcd, &[]), 0, &tail);
        let wal = cluster.members[member].data_dir.join("member/wal");
        let wal = wal::Log::open(&wal).expect("a WAL");
        assert_eq!((wal.state().term, wal.state().vote), (TERM + 1, wal.owner().member));
        start_etcd(&mut cluster, member, etcd);
    }
    cluster.wait_all().await;
    assert!(client(&cluster, 1).put("last", "").await.expect("a put") > 100);
    wait_equal(&cluster, &[0, 1]).await;
    assert!(!cluster.log(1).contains("applying snapshot"));
    let mut found = Vec::new();
    // A leader would wait for a successor.
    let leader = cluster.wait_leader().await;
    for member in [1 - leader, leader] {
        cluster.terminate(member).await;
        let path = cluster.members[member].data_dir.join("member/snap/db");
        let database = Database::open(&path, Lock::Shared).expect("a database");
        let names = schema::BUCKETS.into_iter();
        let compared = names.filter(|name| ![schema::KEY, schema::META].contains(name));
        let buckets = compared.flat_map(|name| database.bucket(name).expect("readable"));
        let elements = buckets.flat_map(|bucket| bucket.records());
        found.push(elements.collect::<Result<Vec<_>, _>>().expect("readable"));
    }
    assert_eq!(found[0], found[1]);

    let cluster = Cluster::prepare(2, &[]);
    let role = C::RoleAdd(RoleAdd { name: "r".into() });
    let ambiguous = [role, grant(0, "a", ""), grant(0, "a", "b"), grant(1, "a", "b")];
    create(&cluster, 0, &ambiguous.map(|command| by("", command)), 0);
    expect(&to_etcd(&cluster, 0, etcd, &["--force"]), 1, "uncommitted grant of a permission");
}

/// The follower's disk hangs, so the leader can't commit. The follower is converted first.
async fn an_uncommitted_membership_change_is_refused_until_a_restart(etcd: Etcd) {
    let mut cluster = Cluster::prepare(2, &CALM);
    let shim = Shim::new(&cluster.root().join("faults")).expect("a C compiler");
    cluster.members[1].environment = shim.environment(&cluster.members[1].data_dir);
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    client(&cluster, 1).put("k", "v").await.expect("a put");
    let learner = newcomer(&mut cluster, &[]);
    shim.stall();
    add(&cluster, 0, learner, true).await.expect_err("it times out");
    cluster.kill(0);
    cluster.kill(1);
    shim.heal();
    expect(&to_etcd(&cluster, 1, etcd, &[]), 0, "Converted");
    expect(&to_etcd(&cluster, 0, etcd, &["--force"]), 1, "uncommitted membership change");
    expect(&to_etcd(&cluster, 1, etcd, &["--undo"]), 0, "rusd's data again");
    for member in [0, 1] {
        cluster.members[member].flags = QUICK.map(Into::into).into();
        cluster.start(member);
    }
    cluster.wait_all().await;
    // A committed change is no obstacle, even as the last entry before a kill.
    remove_with_retry(&cluster, 0, id_of(&cluster, 0, learner).await).await;
    wait_equal(&cluster, &[0, 1]).await;
    assert_eq!(cluster.etcdctl(&["member", "list"]).stdout.lines().count(), 2);
    cluster.kill(0);
    cluster.kill(1);
    for member in [0, 1] {
        super::switch(&mut cluster, member, etcd);
    }
    let read = eventually("a read", || async { cluster.client(1).get("k").await.ok() }).await;
    assert_eq!(read, Some("v".into()));
}

/// The first member has rusd's first entries, and can't know whether they are committed. That
/// decides how the others number their logs.
async fn an_undecided_member_is_converted_once_etcd_serves(etcd: Etcd) {
    for committed in [1, 3] {
        let mut cluster = Cluster::prepare(3, &QUICK);
        let publish = C::PublishMember(PublishMember {
            id: identity_of(&cluster, 0).member_id,
            name: "m0".into(),
            data_dir_id: 1,
            protocol_version: 1,
            ..Default::default()
        });
        let log = [put("by etcd", 0), publish, put("by rusd", 0)].map(|it| by("", it));
        create(&cluster, 0, &log, 1);
        create(&cluster, 1, &log[..committed], committed);
        create(&cluster, 2, &log[..1], 0);
        for member in [2, 1] {
            let refused = to_etcd(&cluster, 0, etcd, &["--force", "--command-timeout=200ms"]);
            expect(&refused, 1, "uncommitted first start of rusd");
            super::switch(&mut cluster, member, etcd);
        }
        cluster.wait_all().await;
        expect(&to_etcd(&cluster, 0, etcd, &["--check"]), 0, "Nothing stands in the way");
        super::switch(&mut cluster, 0, etcd);
        super::wait_all_while_writing(&cluster, 1).await;
        wait_equal(&cluster, &[0, 1, 2]).await;
        for (key, exists) in [("by etcd", true), ("by rusd", committed == 3)] {
            assert_eq!(client(&cluster, 0).get(key).await.expect("a read").is_some(), exists);
        }
    }
}

/// The disks of both followers hang when the leader appends the change.
async fn an_uncommitted_membership_change_is_dropped_once_etcd_serves(etcd: Etcd) {
    let mut cluster = Cluster::running(3, &CALM).await;
    cluster.make_leader(0).await;
    client(&cluster, 0).put("k", "v").await.expect("a put");
    wait_equal(&cluster, &[0, 1, 2]).await;
    let shim = Shim::new(&cluster.root().join("faults")).expect("a C compiler");
    for member in [1, 2] {
        cluster.terminate(member).await;
        cluster.members[member].environment = shim.environment(&cluster.members[member].data_dir);
        cluster.start(member);
        cluster.wait_all().await;
    }
    let learner = newcomer(&mut cluster, &[]);
    shim.stall();
    add(&cluster, 0, learner, true).await.expect_err("it times out");
    for member in 0..3 {
        cluster.kill(member);
        cluster.members[member].flags = QUICK.map(Into::into).into();
        cluster.members[member].environment.clear();
    }
    expect(&to_etcd(&cluster, 0, etcd, &[]), 1, "uncommitted membership change");
    for member in [1, 2] {
        super::switch(&mut cluster, member, etcd);
    }
    cluster.wait_all().await;
    super::switch(&mut cluster, 0, etcd);
    cluster.wait_all().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert_eq!(client(&cluster, 0).get("k").await.expect("a read"), Some("v".into()));
}
