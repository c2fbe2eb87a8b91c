//! Corruption detection without repair: when one member's MVCC history diverges, the leader raises
//! the CORRUPT alarm, which every member obeys. A healthy cluster must never raise it.

use bytes::Bytes;
use prost::Message;
use rusd::pb::etcdserverpb as pb;
use rusd::server::background::self_check::{self, ScrubPace};
use rusd_storage::command::{Proposal, Put, proposal::Command};
use rusd_storage::engine::FrameId;
use rusd_storage::raft::{Options, open};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{
    QUICK, add_with_retry, ctl, id_of, remove_with_retry, retry, start_joining, wait_equal,
};
use rusd_testkit::store::{ResultCollector, altered::alter};
use rusd_testkit::writer::Writer;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const CORRUPT: i32 = pb::AlarmType::Corrupt as i32;

/// Changes the value, like a bug that makes members apply the same entry differently.
pub fn wrong(put: Put) -> Vec<u8> {
    let put = Put { value: Bytes::from_static(b"wrong"), ..put };
    Proposal { command: Some(Command::Put(put)), ..Proposal::default() }.encode_to_vec()
}

pub async fn alarms(client: &Client) -> Option<Vec<(u64, i32)>> {
    let answer =
        client.maintenance.clone().alarm(pb::AlarmRequest::default()).await.ok()?.into_inner();
    Some(answer.alarms.into_iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect())
}

/// A cluster of three without alarms, whose member `1` is altered and down.
pub async fn altered_cluster(flags: &[&str]) -> (Cluster, u64) {
    let mut cluster = Cluster::running(3, &[&QUICK[..], flags].concat()).await;
    let id = id_of(&cluster, 0, 1).await;
    for number in 0..5 {
        Client::long_timeout(&cluster.members[0].client_url())
            .put(format!("k{number}"), "right")
            .await
            .expect("a put");
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.kill(1);
    alter(&cluster.members[1].data_dir, wrong);
    (cluster, id)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_member_is_detected_and_stops_serving() {
    let (mut cluster, id) =
        altered_cluster(&["--rusd-repair=off", "--corrupt-check-time=300ms"]).await;
    cluster.start(1);
    cluster.wait_ready(1).await;
    let clients: Vec<Client> = (0..3).map(|member| cluster.client(member)).collect();
    for client in &clients {
        let on = eventually("the alarm", || async {
            alarms(client).await.filter(|alarms| !alarms.is_empty())
        })
        .await;
        assert_eq!(on, [(id, CORRUPT)]);
        let refused = client.put("k", "v").await.expect_err("a corrupt cluster takes no writes");
        assert_eq!(
            (refused.code(), refused.message()),
            (tonic::Code::DataLoss, "etcdserver: corrupt cluster")
        );
    }
    for serializable in [true, false] {
        assert_eq!(
            clients[0].read("k0", serializable).await.expect("it is well").as_deref(),
            Some(&b"right"[..])
        );
        // It first compares hashes with its peers, because clients can raise the alarm too.
        let refused =
            eventually("a refusal", || async { clients[1].read("k0", serializable).await.err() })
                .await;
        assert_eq!(
            (refused.code(), refused.message()),
            (tonic::Code::DataLoss, "etcdserver: corrupt cluster")
        );
    }
    let listed = ctl(&cluster, &[0], &["alarm", "list"]);
    // The number of spaces between the two fields depends on the build of etcdctl.
    assert!(
        listed.stdout.starts_with(&format!("memberID:{id} "))
            && listed.stdout.ends_with("alarm:CORRUPT\n"),
        "{listed:?}"
    );

    // Disarming repairs nothing, so the divergence is detected again. The queried member has
    // applied the disarm.
    assert!(ctl(&cluster, &[0], &["alarm", "disarm"]).stdout.contains("CORRUPT"));
    eventually("the alarm again", || async {
        alarms(&clients[0]).await.filter(|alarms| !alarms.is_empty())
    })
    .await;

    // The documented procedure repairs it.
    remove_with_retry(&cluster, 0, id).await;
    cluster.members[1].process().wait().await;
    cluster.kill(1);
    std::fs::remove_dir_all(&cluster.members[1].data_dir).expect("it was there");
    assert!(ctl(&cluster, &[0], &["alarm", "disarm"]).stdout.contains("CORRUPT"));
    add_with_retry(&cluster, 0, 1, false).await;
    cluster.members[1].flags.push("--initial-cluster-state=existing".into());
    start_joining(&mut cluster, 1, &[0, 2]);
    cluster.wait_ready(1).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    retry("a write", || async { cluster.client(1).put("healed", "v").await }).await;
    assert_eq!(alarms(&cluster.client(0)).await, Some(Vec::new()));
}

/// Each compaction leaves a hash, and these hashes are compared without any flag.
#[tokio::test(flavor = "multi_thread")]
async fn compaction_hashes_are_compared_by_default() {
    let (mut cluster, id) =
        altered_cluster(&["--rusd-repair=off", "--compact-hash-check-time=300ms"]).await;
    cluster.start(1);
    cluster.wait_ready(1).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    let request = pb::CompactionRequest { revision: 5, physical: true };
    client.kv.clone().compact(request).await.expect("compacted");
    let on = eventually("the alarm", || async {
        alarms(&client).await.filter(|alarms| !alarms.is_empty())
    })
    .await;
    assert_eq!(on, [(id, CORRUPT)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_member_fails_the_initial_corrupt_check() {
    let (mut cluster, id) =
        altered_cluster(&["--rusd-repair=off", "--feature-gates=InitialCorruptCheck=true"]).await;
    cluster.start(1);
    let status = cluster.members[1].process().wait().await;
    let log = cluster.log(1);
    assert_eq!(status.code(), Some(1), "{log}");
    assert!(log.contains(&format!("{id:x} found data inconsistency with peers")), "{log}");
    cluster.kill(1);
    // The others can restart: they agree with each other, and the diverged member is down.
    cluster.kill(2);
    cluster.start(2);
    cluster.wait_ready(2).await;
    assert!(cluster.log(2).contains("initial corruption checking passed"));
}

/// A state frame vanishes from a running member's disk. The self-check detects it, and the error
/// gives the remedy.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_checks_itself_finds_damage() {
    let mut cluster = Cluster::running(1, &[]).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    for number in 0..300 {
        client.put(format!("k{number}"), "v".repeat(500)).await.expect("a put");
    }
    cluster.terminate(0).await;
    let options = Options { memory_bytes: 64 << 20, ..Options::default() };
    let opened = open(
        &cluster.members[0].data_dir.join("member"),
        options,
        Arc::new(ResultCollector::default()),
    )
    .expect("it opens");
    let (engine, measures, mut failure) =
        (opened.engine.clone(), opened.engine.measures(), opened.engine.failure());
    let pace = ScrubPace {
        sleep_factor: 1,
        max_sleep: Duration::from_millis(1),
        min_pass_interval: Duration::ZERO,
    };
    let checking = tokio::spawn(self_check::run(
        engine.clone(),
        opened.state.clone(),
        pace,
        CancellationToken::new(),
    ));
    eventually("some passes", || async { (measures.checks.passes.get() > 10).then_some(()) }).await;
    let (keys, records) = (measures.checks.keys.get(), measures.checks.records.get());
    assert!(keys > 0 && records > 0, "{keys} keys, {records} records");
    assert!(failure.borrow().is_none(), "{:?}", *failure.borrow());
    // These are all frames that can exist.
    engine.replace_state(None, (0..4096).map(FrameId).collect());
    let error = failure
        .wait_for(Option::is_some)
        .await
        .expect("it lives")
        .clone()
        .expect("it has failed")
        .to_string();
    assert!(error.contains("it is missing. First check that its disk is mounted"), "{error}");
    checking.await.expect("a store that is out of service isn't checked any more");
    assert_eq!(measures.checks.failures.get(), 1);
}

/// Restarts, compactions and installed snapshots change what is on disk, but never what is hashed.
#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_cluster_never_has_the_alarm() {
    let flags = [
        "--corrupt-check-time=50ms",
        "--compact-hash-check-time=50ms",
        "--snapshot-count=50",
        "--snapshot-catchup-entries=5",
    ];
    let flags =
        [&QUICK[..], &flags, &["--feature-gates=InitialCorruptCheck=true", "--log-level=debug"]]
            .concat();
    let mut cluster = Cluster::running(3, &flags).await;
    let writer = Writer::start(&cluster);
    for round in 0..6 {
        let member = round % 3;
        cluster.kill(member);
        let other = cluster.client((member + 1) % 3);
        let before =
            retry("a revision", || async { other.put("round", round.to_string()).await }).await;
        // After this many writes the member needs a snapshot.
        eventually("many writes", || async {
            (other.status().await.ok()?.header?.revision > before + 150).then_some(())
        })
        .await;
        let delete = pb::DeleteRangeRequest {
            key: "w/000".into(),
            range_end: "w/00000100".into(),
            ..Default::default()
        };
        retry("a delete", || async { other.kv.clone().delete_range(delete.clone()).await }).await;
        let compact = pb::CompactionRequest { revision: before + 100, physical: round % 2 == 0 };
        retry("a compaction", || async { other.kv.clone().compact(compact).await }).await;
        cluster.start(member);
        cluster.wait_ready(member).await;
    }
    writer.stop().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let leader = cluster.wait_leader().await;
    // This is the last compaction, with all three members there. A member that installs a snapshot
    // has no hashes of earlier compactions.
    let revision = cluster
        .client(leader)
        .status()
        .await
        .expect("it answers")
        .header
        .expect("a header")
        .revision;
    let last = pb::CompactionRequest { revision, physical: true };
    cluster.client(leader).kv.clone().compact(last).await.expect("compacted");
    for kind in ["Full", "Compaction"] {
        eventually("a check of all three", || async {
            let equal = |line: &str| {
                line.contains("corruption check passed: hashes match")
                    && line.contains("\"members\":3")
                    && line.contains(kind)
            };
            // Only the leader checks, and the leader may have changed.
            (0..3).any(|member| cluster.log(member).lines().any(equal)).then_some(())
        })
        .await;
    }
    for member in 0..3 {
        assert_eq!(alarms(&cluster.client(member)).await, Some(Vec::new()));
        assert!(
            !cluster.log(member).contains("hash mismatch between members"),
            "{}",
            cluster.log(member)
        );
    }
}
