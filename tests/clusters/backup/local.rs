//! `--rusd-backup-local-bytes`: each member keeps a bounded backup of its own.

use super::store::{Store, wait_metric};
use super::{assert_has, compact, etcdctl, put};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use std::path::Path;

fn size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

#[tokio::test]
async fn each_member_can_undo_an_accident_from_before_a_failover_and_a_compaction() {
    let stores = [(); 3].map(|()| Store::local());
    let mut cluster = Cluster::prepare(3, &["--rusd-backup-local-bytes=64MiB"]);
    for (member, store) in cluster.members.iter_mut().zip(&stores) {
        member.flags.extend(store.flags());
    }
    cluster.start_all();
    cluster.wait_all().await;
    let key = "/registry/clusterroles/reader";
    let role = r#"{"apiVersion":"v1","kind":"ClusterRole","metadata":{"name":"reader"}}"#;
    let created = put(&cluster, key, role).await;
    for store in &stores {
        store.wait_uploaded(1, created).await;
    }
    etcdctl(&cluster, &["del", key]);
    let leader = cluster.wait_leader().await;
    cluster.kill(leader);
    let last = put(&cluster, "other", "").await;
    cluster.start(leader);
    cluster.wait_all().await;
    compact(&cluster, last).await;
    let accident = format!("--accident={}", created + 1);
    for store in &stores {
        store.wait_uploaded(1, last).await;
        assert_has(&store.output(&["undo", "--backup=URL"]), &["ClusterRole reader", &accident]);
    }
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    stores[leader].output(&["undo", "--backup=URL", &accident, "--yes", &endpoints]);
    assert_has(&etcdctl(&cluster, &["get", key]), &[role]);
    assert_has(&stores[0].rusd(&["status", &endpoints]).stdout, &["Undo reaches back"]);
    for member in 0..3 {
        wait_metric(&cluster, member, "rusd_backup_verification_age_seconds", |_| true).await;
    }
}

#[tokio::test]
async fn the_oldest_changes_give_way_to_the_limit() {
    let store = Store::local();
    let cluster = store.cluster(1, &["--rusd-backup-local-bytes=1MiB"]).await;
    let mut random = StdRng::seed_from_u64(rusd_testkit::seed());
    let mut last = 0;
    for _ in 0..20 {
        let value: Vec<u8> = (0..100_000).map(|_| random.random()).collect();
        last = put(&cluster, "key", value).await;
        compact(&cluster, last).await;
    }
    store.wait_uploaded(1, last).await;
    eventually("a small, intact backup", || async {
        let is_intact = store.rusd(&["backup", "verify", "URL"]).code == Some(0);
        (is_intact && size(&store.path("store")) <= 1 << 20).then_some(())
    })
    .await;
}
