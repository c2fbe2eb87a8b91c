//! Whole clusters go to etcd: killed under load, host by host, and after a long life.

use super::{client, expect, start_etcd, switch, to_etcd};
use crate::etcd_files::dataset::{fill, read_contents, rng};
use crate::etcd_files::load::Load;
use crate::mixed::harness::{Etcd, rusd_at, secure};
use rusd::pb::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::linearizability::clients::Shared;
use rusd_testkit::linearizability::recording::{self, Recording};
use rusd_testkit::operator::{
    add_url_with_retry, add_with_retry, ctl, grow, id_of, members, newcomer, remove_with_retry,
    retry, start_joining, wait_equal,
};
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, ports, rusd, seed};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;

for_each_version!(core: host_by_host_under_load, obstacles_are_named_and_can_be_overridden);
for_each_version!(long:
    killed_under_load_and_converted_in_every_order,
    an_old_cluster_goes_to_etcd_twice,
    the_first_member_can_return,
    each_refusal_has_a_way_out,
    five_members_go_host_by_host,
);

const FLAGS: [&str; 2] = ["--strict-reconfig-check=false", "--bcrypt-cost=4"];

/// Checks that these members run etcd, agree, and have no alarm.
async fn assert_healthy(cluster: &Cluster, which: &[usize], etcd: Etcd) {
    wait_equal(cluster, which).await;
    for member in which {
        let status = client(cluster, *member).status().await.expect("a status");
        assert!(status.version.starts_with(etcd.version()), "{status:?}");
        assert!(!status.errors.concat().contains("alarm"), "{status:?}");
        assert!(cluster.members[*member].data_dir.join("member/snap/db").exists());
    }
}

/// The first two members serve before the third is converted, so each pair must have every write.
async fn killed_under_load_and_converted_in_every_order(etcd: Etcd) {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut cluster = Cluster::running(3, &[]).await;
        cluster.make_leader(0).await;
        let shared = Shared::new(cluster.endpoints(), Arc::default());
        let load = recording::Load { clients: 8, value_bytes_max: 4000, tenants: 2 };
        let recording = Recording::begin(shared.clone(), load, seed());
        let advance = async || {
            let newest = || shared.newest.load(Ordering::Relaxed);
            let goal = newest() + 150;
            eventually("more revisions", || async { (newest() > goal).then_some(()) }).await;
        };
        advance().await;
        for member in &mut cluster.members {
            member.process().signal(libc::SIGKILL);
        }
        for member in order {
            cluster.kill(member);
            switch(&mut cluster, member, etcd);
            if member != order[0] {
                advance().await;
            }
        }
        cluster.wait_all().await;
        let verdict =
            recording.verify(&cluster.endpoints().into_iter().enumerate().collect()).await;
        assert_eq!(verdict.violations, [""; 0], "in the order {order:?}");
        assert_healthy(&cluster, &order, etcd).await;
    }
}

/// With mutual TLS. The load checks writes, resumed watches and a lease.
async fn host_by_host_under_load(etcd: Etcd) {
    let mut cluster = Cluster::prepare(3, &[]);
    secure(&mut cluster);
    cluster.start_all();
    cluster.wait_all().await;
    expect(&to_etcd(&cluster, 0, etcd, &["--check"]), 0, "Nothing stands in the way");
    let listed = members(&client(&cluster, 0)).await.expect("members");
    let before = client(&cluster, 0).status().await.expect("a status");
    let load = Load::start(&cluster).await;
    for member in 0..3 {
        load.wait_for_writes(20).await;
        cluster.terminate(member).await;
        switch(&mut cluster, member, etcd);
    }
    cluster.wait_all().await;
    load.end().await;
    assert_healthy(&cluster, &[0, 1, 2], etcd).await;
    assert_eq!(members(&client(&cluster, 0)).await.expect("members"), listed);
    let after = client(&cluster, 0).status().await.expect("a status");
    let ids = [&before, &after].map(|it| it.header.map(|it| (it.cluster_id, it.member_id)));
    assert_eq!(ids[0], ids[1]);
    assert!(after.raft_term > before.raft_term && after.raft_index > before.raft_index);
}

/// The first two wait together, with different logs and terms, until the third makes them a quorum.
async fn five_members_go_host_by_host(etcd: Etcd) {
    let mut cluster = Cluster::running(5, &[]).await;
    let load = Load::start(&cluster).await;
    cluster.make_leader(0).await;
    for member in [0, 1] {
        load.wait_for_writes(20).await;
        cluster.kill(member);
        switch(&mut cluster, member, etcd);
    }
    let has_learned = || cluster.log(0).contains("message with higher term");
    eventually("the second one's term", || async { has_learned().then_some(()) }).await;
    cluster.kill(0);
    expect(&to_etcd(&cluster, 0, etcd, &["--undo"]), 0, "holds rusd's data again");
    switch(&mut cluster, 0, etcd);
    for member in 2..5 {
        load.wait_for_writes(20).await;
        cluster.kill(member);
        switch(&mut cluster, member, etcd);
    }
    cluster.wait_all().await;
    load.end().await;
    assert_healthy(&cluster, &[0, 1, 2, 3, 4], etcd).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_etcd_ignores_are_named() {
    let mut cluster = Cluster::prepare(1, &[]);
    let variable = "ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME";
    cluster.members[0].environment.push((variable.into(), "1h".into()));
    cluster.start_all();
    cluster.wait_all().await;
    expect(&to_etcd(&cluster, 0, Etcd::V3_7, &["--check"]), 0, &format!("ignores {variable}"));
    assert!(!to_etcd(&cluster, 0, Etcd::V3_5, &["--check"]).stdout.contains("ignores"));

    cluster.kill(0);
    let member = &cluster.members[0];
    let settings = serde_json::json!({
        "name": "m0",
        "data-dir": member.data_dir,
        "listen-peer-urls": member.peer_url(),
        "listen-client-urls": member.client_url(),
        "advertise-client-urls": member.client_url(),
        "compaction-batch-limit": 500,
    });
    let file = cluster.root().join("settings.json");
    std::fs::write(&file, settings.to_string()).expect("written");
    cluster.members[0].flags.push(format!("--config-file={}", file.display()));
    cluster.start_all();
    cluster.wait_all().await;
    expect(&to_etcd(&cluster, 0, Etcd::V3_5, &["--check"]), 0, "ignores compaction-batch-limit in");
    assert!(!to_etcd(&cluster, 0, Etcd::V3_7, &["--check"]).stdout.contains("ignores"));
}

/// An etcd without a quorum changes nothing, and rusd restarts beside it.
async fn the_first_member_can_return(etcd: Etcd) {
    let mut cluster = Cluster::running(3, &[]).await;
    let load = Load::start(&cluster).await;
    load.wait_for_writes(20).await;
    cluster.kill(0);
    switch(&mut cluster, 0, etcd);
    let campaigns = || cluster.log(0).matches("became pre-candidate").count();
    eventually("two campaigns", || async { (campaigns() > 1).then_some(()) }).await;
    cluster.kill(1);
    cluster.start(1);
    load.wait_for_writes(20).await;
    expect(&to_etcd(&cluster, 0, etcd, &["--undo"]), 1, "is in use");
    cluster.kill(0);
    expect(&run(cluster.command(0), TEST_TIMEOUT), 1, "was converted for etcd");
    expect(&to_etcd(&cluster, 0, etcd, &["--undo"]), 0, "holds rusd's data again");
    cluster.start(0);
    cluster.wait_all().await;
    load.end().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
}

/// Restored with a revision bump, in all storage formats, with `--wal-dir`, a removed member, a
/// learner and users; and the second time taken over from etcd.
async fn an_old_cluster_goes_to_etcd_twice(etcd: Etcd) {
    let mut cluster = Cluster::running(1, &FLAGS).await;
    client(&cluster, 0).put("restored", "1").await.expect("a put");
    let backup = cluster.root().join("backup.db").display().to_string();
    expect(&cluster.etcdctl(&["snapshot", "save", &backup]), 0, "");
    cluster.kill(0);
    let mut restore = Command::new(rusd());
    restore.args(["restore", &backup]).args(cluster.command(0).get_args());
    expect(&run(restore, TEST_TIMEOUT), 0, "Restored");
    cluster.start(0);
    cluster.wait_all().await;
    let wal_dir = format!("--wal-dir={}", cluster.root().join("wal").display());
    grow(&mut cluster, 0, &[FLAGS[0], "--rusd-storage-format=1"], &[0]).await;
    grow(&mut cluster, 0, &[FLAGS[0], "--rusd-storage-format=2", &wal_dir], &[0, 1]).await;
    let gone = grow(&mut cluster, 0, &FLAGS, &[0, 1, 2]).await;
    remove_with_retry(&cluster, 0, id_of(&cluster, 0, gone).await).await;
    cluster.members[gone].process().wait().await;
    cluster.kill(gone);
    expect(&to_etcd(&cluster, gone, etcd, &["--force"]), 1, "was removed from its cluster");
    let learner = newcomer(&mut cluster, &FLAGS);
    add_with_retry(&cluster, 0, learner, true).await;
    start_joining(&mut cluster, learner, &[0, 1, 2]);
    cluster.wait_all().await;
    fill(&client(&cluster, 0), 300, &mut rng()).await;
    expect(&ctl(&cluster, &[0], &["user", "add", "root:secret"]), 0, "created");
    expect(&ctl(&cluster, &[0], &["user", "grant-role", "root", "root"]), 0, "granted");
    expect(&ctl(&cluster, &[0], &["downgrade", "enable", "3.6"]), 0, "success");
    let listed = members(&client(&cluster, 0)).await.expect("members");
    let all = [0, 1, 2, learner];
    for kept in ["member.rusd", "member.rusd.2"] {
        let first = client(&cluster, 0);
        retry("a write", || first.put(kept, "by rusd")).await;
        let mut expected = read_contents(&first).await;
        expect(&ctl(&cluster, &[0], &["auth", "enable"]), 0, "Enabled");
        for member in all {
            cluster.kill(member);
        }
        for member in all {
            switch(&mut cluster, member, etcd);
            assert!(cluster.members[member].data_dir.join(kept).is_dir());
        }
        cluster.wait_all().await;
        expect(&ctl(&cluster, &[1], &["--user=ann:secret", "get", "a"]), 0, "");
        expect(&ctl(&cluster, &[1], &["--user=ann:secret", "get", "b"]), 1, "permission denied");
        expect(&ctl(&cluster, &[1], &["--user=root:secret", "auth", "disable"]), 0, "Disabled");
        assert_healthy(&cluster, &[0, 1, 2], etcd).await;
        assert_eq!(members(&client(&cluster, 0)).await.expect("members"), listed);
        expected.auth.1 += 1;
        assert_eq!(read_contents(&client(&cluster, 2)).await, expected);
        client(&cluster, 1).put(kept, "by etcd").await.expect("a put");
        for member in all {
            cluster.kill(member);
        }
        for member in all {
            cluster.start(member);
        }
        cluster.wait_all().await;
        assert_eq!(client(&cluster, 2).get(kept).await.expect("a read"), Some("by etcd".into()));
    }
}

async fn obstacles_are_named_and_can_be_overridden(etcd: Etcd) {
    let flags = [FLAGS[0], "--rusd-storage-format=3", "--quota-backend-bytes=1000000"];
    let mut cluster = Cluster::running(1, &flags).await;
    let first = client(&cluster, 0);
    first.put("k", "v").await.expect("a put");
    expect(&rusd_at(&cluster, 0, &["limit", "set", "/x", "--size=1MiB"]), 0, "");
    let url = format!("http://127.0.0.1:{}", ports::free());
    let pending = add_url_with_retry(&cluster, 0, &url, false).await;
    first.put("large", vec![0; 1_100_000]).await.expect_err("it exceeds the quota");
    eventually("the alarm", || async { first.status().await.ok()?.errors.pop() }).await;
    let remedies = ["rusd limit remove", &format!("member remove {pending:x}")];
    let checked = to_etcd(&cluster, 0, etcd, &["--check"]);
    let others =
        ["NOSPACE", "rejects --rusd-storage-format", "quota of m0 is too small", "123 MiB"];
    for text in remedies.iter().chain(&others) {
        expect(&checked, 1, text);
    }
    expect(&to_etcd(&cluster, 0, etcd, &["--force"]), 1, "is in use");
    cluster.kill(0);
    for output in [&["--check"][..], &[]].map(|flags| to_etcd(&cluster, 0, etcd, flags)) {
        for text in remedies {
            expect(&output, 1, text);
        }
    }
    expect(&to_etcd(&cluster, 0, etcd, &["--force"]), 0, "keeps the NOSPACE alarm");
    start_etcd(&mut cluster, 0, etcd);
    cluster.wait_all().await;
    assert_eq!(client(&cluster, 0).get("k").await.expect("a read"), Some("v".into()));
    let listed = members(&client(&cluster, 0)).await.expect("members");
    assert!(listed.iter().any(|member| member.id == pending && member.is_learner), "{listed:?}");
    expect(&cluster.etcdctl(&["alarm", "disarm"]), 0, "NOSPACE");
    client(&cluster, 0).put("k", "w").await.expect("a put");
}

/// Follows the advice for a member that has not joined, a pending voter and a corrupt member.
async fn each_refusal_has_a_way_out(etcd: Etcd) {
    let mut cluster = Cluster::prepare(3, &FLAGS);
    cluster.start(2);
    eventually("a wait for peers", || async { cluster.log(2).contains("waiting").then_some(()) })
        .await;
    cluster.terminate(2).await;
    expect(&to_etcd(&cluster, 2, etcd, &[]), 1, "has not joined");
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    client(&cluster, 0).put("k", "v").await.expect("a put");

    let url = format!("http://127.0.0.1:{}", ports::free());
    let pending = add_url_with_retry(&cluster, 0, &url, false).await;
    let member_id = id_of(&cluster, 0, 2).await;
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id,
        alarm: AlarmType::Corrupt.into(),
    };
    client(&cluster, 2).maintenance.alarm(alarm).await.expect("an alarm");
    cluster.terminate(2).await;
    let refused = to_etcd(&cluster, 2, etcd, &[]);
    expect(&refused, 1, "is a pending voter");
    expect(&refused, 1, "the CORRUPT alarm is active");
    remove_with_retry(&cluster, 0, pending).await;
    remove_with_retry(&cluster, 0, member_id).await;
    expect(&ctl(&cluster, &[0], &["alarm", "disarm"]), 0, "");
    client(&cluster, 1).put("cleared", "").await.expect("a put");
    for member in [1, 0] {
        cluster.terminate(member).await;
        switch(&mut cluster, member, etcd);
    }

    cluster.wait_ready(0).await;
    add_with_retry(&cluster, 0, 2, false).await;
    client(&cluster, 1).get("k").await.expect("a read");
    std::fs::remove_dir_all(&cluster.members[2].data_dir).expect("wiped");
    cluster.members[2].flags.push("--initial-cluster-state=existing".into());
    start_etcd(&mut cluster, 2, etcd);
    cluster.wait_all().await;
    assert_healthy(&cluster, &[0, 1, 2], etcd).await;
    assert_eq!(client(&cluster, 2).get("k").await.expect("a read"), Some("v".into()));
}
