//! Downgrade to the previous version, as far as it goes without replacing the binaries.

use crate::conformance::call::{Call, Outcome};
use crate::conformance::http::fetch;
use crate::conformance::pair::Pair;
use rusd::pb::etcdserverpb::DowngradeRequest;
use rusd::pb::etcdserverpb::downgrade_request::DowngradeAction::{self, Cancel, Enable, Validate};
use rusd_etcdfiles::bolt::read::{Database, Lock};
use rusd_etcdfiles::schema;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;

const TARGETS: [&str; 10] = ["3.6", "3.6.9", "3.06", "v3.6", "3", "", "3.5", "3.7", "3.8", "2.6.0"];

fn downgrade(action: DowngradeAction, version: &str) -> DowngradeRequest {
    DowngradeRequest { action: action as i32, version: version.into() }
}

/// Waits until both have this version: the leader checks every four seconds.
async fn wait_for_version(pair: &Pair, version: &str) {
    let expected = format!(r#""etcdcluster":"{version}","storage":"{version}""#);
    for cluster in [&pair.etcd, &pair.rusd] {
        let port = cluster.members[0].client_port;
        eventually("the version", || async {
            fetch(port, "GET", "/version").await.body.contains(&expected).then_some(())
        })
        .await;
    }
}

/// The versions recorded in a snapshot file.
fn snapshot_versions(cluster: &Cluster) -> Vec<(String, String)> {
    let path = cluster.root().join("snapshot.db");
    let saved = cluster.etcdctl(&["snapshot", "save", &path.display().to_string()]);
    assert_eq!(saved.code, Some(0), "{}", saved.stderr);
    let database = Database::open(&path, Lock::Shared).expect("a database");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let meta = database.bucket(schema::META).expect("it reads").expect("it is there");
    let storage = meta.get(schema::STORAGE_VERSION).expect("it reads").expect("it is there");
    let all = database.bucket(schema::CLUSTER).expect("it reads").expect("it is there").records();
    let records =
        all.map(|record| record.expect("it reads")).map(|(key, value)| (text(&key), text(&value)));
    [("storage".to_owned(), text(&storage))].into_iter().chain(records).collect()
}

/// Compares all version information that an operator can see.
async fn assert_same_versions(pair: &Pair) {
    pair.accepted(Call::Status).await;
    let (etcd, rusd) = (&pair.etcd.members[0], &pair.rusd.members[0]);
    for (method, path) in [
        ("GET", "/version"),
        ("GET", "/downgrade/enabled"),
        ("POST", "/downgrade/enabled"),
        ("HEAD", "/downgrade/enabled"),
    ] {
        assert_eq!(
            fetch(etcd.peer_port, method, path).await,
            fetch(rusd.peer_port, method, path).await,
            "{method} {path}"
        );
    }
    assert_eq!(snapshot_versions(&pair.etcd), snapshot_versions(&pair.rusd));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_downgrade_is_enabled_and_cancelled() {
    let mut pair = Pair::start(&["--downgrade-check-time=100ms"]).await;
    wait_for_version(&pair, "3.7.0").await;
    assert_same_versions(&pair).await;
    for version in TARGETS {
        pair.same(downgrade(Validate, version)).await;
    }
    pair.refused(downgrade(Enable, "3.5"), "etcdserver: invalid downgrade target version").await;
    pair.refused(downgrade(Enable, "3"), "etcdserver: wrong downgrade target version format").await;

    // The response has the old version, unless the leader checks at this very moment.
    let begun = pair.send(&downgrade(Enable, "3.6.4").into()).await;
    assert!(begun.iter().all(|outcome| matches!(outcome, Outcome::Answer(_))), "{begun:?}");
    wait_for_version(&pair, "3.6.0").await;
    assert_same_versions(&pair).await;
    for version in TARGETS {
        pair.same(downgrade(Validate, version)).await;
        pair.same(downgrade(Enable, version)).await;
    }
    pair.refused(downgrade(Enable, "3.5"), "etcdserver: cluster has a downgrade job in progress")
        .await;

    // It goes on after a restart.
    for cluster in [&mut pair.etcd, &mut pair.rusd] {
        cluster.terminate(0).await;
        cluster.start(0);
        cluster.wait_ready(0).await;
        eventually("the log says so", || async {
            cluster.log(0).contains("cluster is downgrading to target version").then_some(())
        })
        .await;
    }
    wait_for_version(&pair, "3.6.0").await;
    assert_same_versions(&pair).await;

    for _ in 0..2 {
        let ended = pair.send(&downgrade(Cancel, "").into()).await;
        assert!(ended.iter().all(|outcome| matches!(outcome, Outcome::Answer(_))), "{ended:?}");
    }
    wait_for_version(&pair, "3.7.0").await;
    assert_same_versions(&pair).await;
    pair.accepted(downgrade(Validate, "3.6")).await;
}
