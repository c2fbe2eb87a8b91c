//! etcd trusts a learner completely. Each test guards one way in which a canary could harm it.

use crate::conformance::build::{Op, compact, delete, grant, put, then};
use crate::conformance::call::{Call, Outcome};
use crate::mixed::harness::{Etcd, Trial};
use rusd::pb::etcdserverpb::alarm_request::AlarmAction;
use rusd::pb::etcdserverpb::{AlarmRequest, AlarmType, LeaseRevokeRequest, MoveLeaderRequest};
use rusd_testkit::client::http_request;
use rusd_testkit::disk::Disk;
use rusd_testkit::operator::{add, add_with_retry, id_of, newcomer, promote};
use rusd_testkit::operator::{remove_with_retry, retry};
use rusd_testkit::shim::Shim;
use rusd_testkit::values::incompressible;
use rusd_testkit::{eventually, skipped};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

for_each_version!(core: proposes_only_its_name, offers_no_hash);
for_each_version!(
    long: never_tells_a_member_that_it_was_removed,
    never_raises_the_term,
    raises_no_alarm_without_space,
    a_stuck_import_does_not_hold_the_leaders_snapshot,
    restarts_cause_no_endless_transfers,
    frees_the_learner_slot_when_removed,
    votes_but_never_campaigns_when_promoted,
);

/// With these an ordinary member would campaign many times during one failed read.
const SHORT_ELECTIONS: [&str; 2] = ["--election-timeout=500", "--pre-vote=false"];

/// An unknown proposal would crash every etcd member, again at each restart.
async fn proposes_only_its_name(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 1, &[]);
    trial.canary_flags(&["--auto-compaction-retention=100ms"]);
    trial.start().await;
    let mut leader = trial.client(0);
    leader.lease.lease_grant(grant(7, 600)).await.expect("a lease");
    trial.caught_up().await;
    let before = leader.status().await.expect("a status").raft_index;

    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        alarm: AlarmType::Nospace.into(),
        member_id: trial.id,
    };
    let writes: [Call; 7] = [
        put("k", "v").into(),
        delete("probe", "").into(),
        then(vec![put("k", "v").op()]).into(),
        compact(2).into(),
        grant(8, 60).into(),
        LeaseRevokeRequest { id: 7 }.into(),
        alarm.into(),
    ];
    for call in writes {
        let outcome = call.send(&trial.client(trial.canary)).await;
        let refused = matches!(&outcome, Outcome::Refusal(_, text) if text.contains("learner"));
        assert!(refused, "{call:?}: {outcome:?}");
    }
    let url = trial.cluster.members[trial.canary].client_url();
    for (path, body) in [
        ("/v3/kv/put", r#"{"key":"aw=="}"#),
        ("/v3/lock/lock", r#"{"name":"aw==","lease":7}"#),
        ("/v3/auth/role/add", r#"{"name":"r"}"#),
        ("/v3/cluster/member/remove", &format!(r#"{{"ID":"{}"}}"#, trial.id)),
    ] {
        let (status, text) = http_request(&url, "POST", path, body).await.expect("a response");
        assert!(status != 200 && text.contains("learner"), "{path}: {status} {text}");
    }
    assert!(trial.cluster.terminate(trial.canary).await.success());
    trial.start_canary().await;
    leader.put("last", "").await.expect("a write");
    assert_eq!(leader.status().await.expect("a status").raft_index, before + 1);
    trial.assert_unharmed().await;
}

/// The HTTP status with which the canary answers a request of etcd's peer protocol.
async fn peer_status(trial: &Trial, request: &str, [cluster, from, to]: [u64; 3]) -> u16 {
    let address = ("127.0.0.1", trial.cluster.members[trial.canary].peer_port);
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let version = trial.client(0).status().await.expect("a status").version;
    let head = format!(
        "{request} HTTP/1.1\r\nHost: canary\r\nContent-Length: 0\r\n\
         X-Etcd-Cluster-ID: {cluster:x}\r\nX-Server-From: {from:x}\r\nX-Raft-To: {to:x}\r\n\
         X-Server-Version: {version}\r\nX-Min-Cluster-Version: 3.0.0\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.expect("sent");
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).await.expect("a response");
    line.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status line")
}

/// An etcd exits on HTTP 410 or 403. A canary that lags does not know the newest members.
async fn never_tells_a_member_that_it_was_removed(etcd: Etcd) {
    let mut trial = Trial::running(etcd, 2, &[]).await;
    trial.cluster.kill(trial.canary);
    let new = newcomer(&mut trial.cluster, &[]);
    let flags = trial.cluster.members[0].flags.clone();
    trial.cluster.members[new].flags.extend(flags);
    trial.cluster.members[new].binary = etcd.binary();
    add_with_retry(&trial.cluster, 0, new, false).await;
    trial.start_canary().await;
    // It asks the canary too for the members and its version.
    trial.cluster.initial_cluster = trial.cluster.peers();
    trial.cluster.start(new);
    trial.cluster.wait_ready(new).await;
    trial.assert_unharmed().await;

    trial.cluster.make_leader(new).await;
    trial.accept_term().await;
    let removed = id_of(&trial.cluster, 0, 1).await;
    remove_with_retry(&trial.cluster, 0, removed).await;
    trial.cluster.kill(1);
    trial.caught_up().await;

    let header = trial.client(0).status().await.expect("a status").header.expect("a header");
    for ids @ [_, from, _] in [
        [header.cluster_id, 0xbad, trial.id],
        [header.cluster_id, removed, trial.id],
        [header.cluster_id, header.member_id, 0xbad],
        [0xbad, header.member_id, trial.id],
    ] {
        let streams = ["message", "msgapp"].map(|kind| format!("GET /raft/stream/{kind}/{from:x}"));
        for request in ["POST /raft", "POST /raft/snapshot", &streams[0], &streams[1]] {
            let status = peer_status(&trial, request, ids).await;
            assert!(status != 403 && status != 410, "{request} {ids:x?}: {status}");
        }
    }
    trial.caught_up().await;
    trial.assert_unharmed().await;
}

/// A wrong hash would raise the CORRUPT alarm.
async fn offers_no_hash(etcd: Etcd) {
    let trial = Trial::running(etcd, 1, &[&etcd.flag("corrupt-check-time=200ms")]).await;
    trial.caught_up().await;
    let header = trial.client(0).status().await.expect("a status").header.expect("a header");
    let ids = [header.cluster_id, header.member_id, trial.id];
    assert_eq!(peer_status(&trial, "GET /members/hashkv", ids).await, 404);
    let checks = || trial.cluster.log(0).matches("finished peer corruption check").count();
    let before = checks();
    eventually("two more checks", || async { (checks() > before + 1).then_some(()) }).await;
    trial.assert_unharmed().await;
}

/// Lets a linearizable read time out, and checks that the canary has stayed in its term.
async fn assert_waits_without_a_leader(trial: &Trial, term: u64) {
    let canary = trial.cluster.client(trial.canary);
    canary.get("probe").await.expect_err("no leader confirms the read");
    assert_eq!(retry("a status", || canary.status()).await.raft_term, term);
    assert!(retry("a local read", || canary.read("probe", true)).await.is_some());
}

/// A higher term would depose the leader.
async fn never_raises_the_term(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 1, &[]);
    trial.canary_flags(&SHORT_ELECTIONS);
    trial.start().await;
    trial.caught_up().await;
    trial.cluster.stop(0);
    assert_waits_without_a_leader(&trial, trial.term).await;
    trial.cluster.resume(0);
    trial.caught_up().await;
    trial.assert_unharmed().await;
}

/// NOSPACE would stop all writes.
async fn raises_no_alarm_without_space(etcd: Etcd) {
    let directory = tempfile::tempdir().expect("a directory");
    let disk = match Disk::new(directory.path(), "canary", 256) {
        Ok(disk) => disk,
        Err(error) => return skipped("a canary on a full disk", &error),
    };
    let mut trial = Trial::prepare(etcd, 1, &[]);
    trial.cluster.members[trial.canary].data_dir = disk.path().join("data");
    trial.canary_flags(&["--quota-backend-bytes=1048576"]);
    trial.start().await;
    let leader = trial.client(0);
    let value = incompressible(0, 1 << 20);
    for number in 0..48 {
        leader.put(format!("k{number}"), value.clone()).await.expect("etcd has space");
        if number == 3 {
            // The canary is over its quota, and must still apply what etcd has accepted.
            trial.caught_up().await;
            disk.fill();
        }
    }
    trial.assert_exits(1, "No space left").await;
    disk.make_room();
    trial.start_canary().await;
    trial.caught_up().await;
    trial.assert_unharmed().await;
}

/// A leader does not compact its log while it sends a snapshot.
async fn a_stuck_import_does_not_hold_the_leaders_snapshot(etcd: Etcd) {
    let mut trial = Trial::with_short_log(etcd, 1);
    trial.start_etcd().await;
    // More than the sockets can buffer.
    for number in 0..16 {
        trial.client(0).put(format!("k{number}"), vec![b'v'; 1 << 20]).await.expect("a write");
    }
    trial.purge_log().await;
    let shim = Shim::new(&trial.cluster.root().join("faults")).expect("a C compiler");
    let canary = &mut trial.cluster.members[trial.canary];
    // The import goes into a second database.
    canary.environment = shim.environment(&canary.data_dir.join("member/db-2"));
    shim.stall();
    trial.add_learner().await;
    trial.cluster.start(trial.canary);
    eventually("the import begins", || async { (shim.calls() > 0).then_some(()) }).await;
    trial.cluster.members[0].process().wait_line("sent database snapshot").await;
    trial.assert_unharmed().await;

    // A crash in the middle of the import needs no repair.
    trial.cluster.kill(trial.canary);
    shim.heal();
    trial.start_canary().await;
    trial.caught_up().await;
    trial.assert_unharmed().await;
}

/// The canary is killed during each import, as for lack of memory.
async fn restarts_cause_no_endless_transfers(etcd: Etcd) {
    let mut trial = Trial::with_short_log(etcd, 1);
    trial.start_etcd().await;
    trial.purge_log().await;
    let shim = Shim::new(&trial.cluster.root().join("faults")).expect("a C compiler");
    let canary = &mut trial.cluster.members[trial.canary];
    let counts = canary.data_dir.join("member/CANARY_TRANSFERS");
    canary.environment = shim.environment(&canary.data_dir.join("member/db-2"));
    shim.stall();
    trial.add_learner().await;
    for _ in 0..2 {
        trial.cluster.start(trial.canary);
        trial.wait_log("receiving a snapshot").await;
        trial.cluster.kill(trial.canary);
    }
    shim.heal();
    for _ in 0..3 {
        trial.cluster.start(trial.canary);
        assert!(!trial.cluster.wait_ready_or_exit(trial.canary).await);
        trial.assert_exits(1, "stays down").await;
    }
    assert!(trial.cluster.log(0).matches(r#""sent database snapshot""#).count() <= 2);
    std::fs::rename(counts, trial.cluster.root().join("aside")).expect("moved");
    trial.start_canary().await;
    trial.wait_log("CORRUPT alarm may name member 0").await;
    trial.caught_up().await;
}

async fn frees_the_learner_slot_when_removed(etcd: Etcd) {
    // 3.5 has one slot, and no flag for more.
    let flags: &[&str] = if etcd == Etcd::V3_5 { &[] } else { &["--max-learners=2"] };
    let mut trial = Trial::running(etcd, 1, flags).await;
    if !flags.is_empty() {
        let second = trial.cluster.add(&[]);
        add(&trial.cluster, 0, second, true).await.expect("a second slot");
    }
    let another = trial.cluster.add(&[]);
    let refusal = add(&trial.cluster, 0, another, true).await.expect_err("no free slot");
    assert!(refusal.message().contains("too many learner"), "{refusal}");
    // etcd has logged the change that it then rejected.
    trial.caught_up().await;
    remove_with_retry(&trial.cluster, 0, trial.id).await;
    trial.assert_exits(0, "permanently removed from the cluster").await;
    add(&trial.cluster, 0, another, true).await.expect("the slot is free");
    trial.assert_unharmed().await;
}

/// With two etcds, a promoted canary decides every election while one of them is down.
async fn votes_but_never_campaigns_when_promoted(etcd: Etcd) {
    let mut trial = Trial::prepare(etcd, 2, &[]);
    trial.canary_flags(&SHORT_ELECTIONS);
    trial.start().await;
    retry("promoted", || promote(&trial.cluster, 0, trial.id)).await;
    trial.wait_log("canary was promoted").await;
    let leader = trial.cluster.wait_leader().await;
    let behind = 1 - leader;
    let transfer = MoveLeaderRequest { target_id: trial.id };
    let mut maintenance = trial.cluster.client(leader).maintenance;
    maintenance.move_leader(transfer).await.expect_err("the canary does not take over");
    trial.assert_unharmed().await;

    trial.cluster.kill(behind);
    trial.client(leader).put("needs the canary", "").await.expect("it acknowledges");
    trial.cluster.kill(leader);
    assert_waits_without_a_leader(&trial, trial.term).await;

    // Even after a crash it refuses a candidate that lacks that write.
    trial.cluster.kill(trial.canary);
    trial.cluster.start(trial.canary);
    trial.cluster.members[behind].flags.extend(SHORT_ELECTIONS.map(String::from));
    trial.cluster.start(behind);
    let rejection = format!("received MsgVoteResp rejection from {:x}", trial.id);
    eventually("a rejected candidate", || async {
        let log = trial.cluster.log(behind);
        assert!(!log.contains("became leader"), "it lacks an acknowledged write");
        log.contains(&rejection).then_some(())
    })
    .await;
    trial.cluster.kill(behind);

    trial.cluster.start(leader);
    trial.cluster.wait_all().await;
    trial.accept_term().await;
    assert!(trial.client(leader).get("needs the canary").await.expect("a read").is_some());
    trial.wait_log("canary was promoted").await;
    trial.cluster.members[behind].flags = trial.cluster.members[leader].flags.clone();
    trial.cluster.start(behind);
    trial.cluster.wait_ready(behind).await;
    // Its campaigns may have left it in a higher term.
    trial.accept_term().await;
    trial.caught_up().await;
    remove_with_retry(&trial.cluster, leader, trial.id).await;
    trial.assert_exits(0, "permanently removed from the cluster").await;
}
