//! Data dirs that belong to an etcd, another member or another process.

use crate::store_faults::store::{Store, copy, differences, refusal, tree};
use rusd_testkit::client::{Client, etcdctl};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, find_tool, skipped};

/// The log of an etcd without its database can't be taken over. It is refused, and etcd can still
/// use it afterwards.
#[tokio::test]
async fn an_etcds_log_alone_is_left_as_it_is() {
    let Some(etcd) = find_tool("etcd") else {
        return skipped("an etcd's data dir", "tools/bin/etcd is missing");
    };
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.members[0].binary = etcd.clone();
    cluster.start(0);
    cluster.wait_ready(0).await;
    let url = [cluster.members[0].client_url()];
    assert_eq!(etcdctl(&url, &["put", "k", "etcd's"]).code, Some(0));
    cluster.terminate(0).await;
    let directory = cluster.members[0].data_dir.clone();
    let (database, elsewhere) = (directory.join("member/snap/db"), directory.with_extension("db"));
    std::fs::rename(&database, &elsewhere).expect("moved");
    let before = tree(&directory);
    cluster.members[0].binary = rusd_testkit::rusd();
    let log = directory.join("member/wal").display().to_string();
    let ended = run(cluster.command(0), TEST_TIMEOUT);
    refusal(
        "an etcd's log",
        &ended,
        &[
            &log,
            "belongs to an etcd whose database is missing",
            "nothing was touched",
            "Check that its disk is mounted",
            "restore a snapshot to an empty --data-dir",
            "move this WAL aside for a new member",
        ],
    );
    assert_eq!(differences(&before, &tree(&directory)), Vec::<String>::new());
    std::fs::rename(&elsewhere, &database).expect("moved back");
    cluster.members[0].binary = etcd;
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(cluster.client(0).get("k").await.expect("a read"), Some(b"etcd's".to_vec()));
}

/// A member is started with the data dir of another one by mistake. Neither of the
/// two may be harmed.
#[tokio::test]
async fn another_members_directory_is_refused() {
    let mut cluster = Cluster::running(3, &[]).await;
    Client::long_timeout(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
    for member in 0..3 {
        cluster.terminate(member).await;
    }
    let own = cluster.members[1].data_dir.clone();
    cluster.members[1].data_dir = cluster.members[0].data_dir.clone();
    let before = tree(&cluster.members[0].data_dir);
    let directory = cluster.members[0].data_dir.join("member").display().to_string();
    let ended = run(cluster.command(1), TEST_TIMEOUT);
    let (m0, m1) = (cluster.members[0].peer_url(), cluster.members[1].peer_url());
    refusal(
        "another member's",
        &ended,
        &[&directory, "belongs to member", &m0, &m1, "\"m1\"", "--data-dir"],
    );
    assert_eq!(differences(&before, &tree(&cluster.members[0].data_dir)), Vec::<String>::new());
    cluster.members[1].data_dir = own;
    cluster.start_all();
    cluster.wait_all().await;
    for member in &cluster.members {
        assert_eq!(
            Client::long_timeout(&member.client_url()).get("k").await.expect("a read"),
            Some(b"v".to_vec())
        );
    }
}

#[tokio::test]
async fn a_directory_in_use_is_refused_and_its_holder_goes_on() {
    let mut store = Store::filled().await;
    store.cluster.start(0);
    store.cluster.wait_ready(0).await;
    let other = store.cluster.add(&[]);
    store.cluster.members[other].data_dir = store.data_dir().into();
    store.cluster.members[other].name = "m0".into();
    let ended = run(store.cluster.command(other), TEST_TIMEOUT);
    let directory = store.file("").display().to_string();
    refusal(
        "in use",
        &ended,
        &[directory.trim_end_matches('/'), "is in use by another process", "Stop it", "--data-dir"],
    );
    let client = store.cluster.client(0);
    eventually("the holder serves", || async { client.put("key-000", "new").await.ok() }).await;
    assert!(store.cluster.terminate(0).await.success());
    store.restore();
    store.assert_intact("after the refusal").await;
}

/// A copy of a data dir can be started while the original isn't in use, as after
/// restoring a backup.
#[tokio::test]
async fn a_copy_of_a_directory_serves() {
    let mut store = Store::filled().await;
    let elsewhere = store.cluster.root().join("elsewhere");
    copy(store.data_dir(), &elsewhere);
    store.cluster.members[0].data_dir = elsewhere;
    store.assert_intact("a copy").await;
}
