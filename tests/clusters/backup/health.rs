//! Members report what can be restored, repair what can't, and raise no false alarm.

use rusd_testkit::object_store;

use super::faults::toggle;
use super::store::{Store, wait_metric};
use super::{assert_has, put};
use rusd::backup::continuous::generate_key;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, ports};
use std::fs;

async fn wait_value(cluster: &Cluster, member: usize, name: &str, value: i64) {
    wait_metric(cluster, member, &format!("rusd_backup_{name}"), |at| at == value as f64).await;
}

async fn wait_files(store: &Store, kind: &str, count: usize) {
    eventually(kind, || async { (store.files(kind).len() >= count).then_some(()) }).await;
}

/// Causes a new base.
fn rotate_key(store: &Store) {
    let old = fs::read_to_string(store.path("key")).expect("read");
    fs::write(store.path("new"), format!("{}\n{old}", generate_key())).expect("written");
    fs::rename(store.path("new"), store.path("key")).expect("renamed");
}

fn status(store: &Store, cluster: &Cluster) -> String {
    store.rusd(&["status", &format!("--endpoints={}", cluster.endpoints().join(","))]).stdout
}

#[tokio::test]
async fn a_store_that_returns_without_its_newest_segment_gets_a_base() {
    let store = Store::local();
    let cluster = store.cluster(1, &[]).await;
    wait_metric(&cluster, 0, "rusd_backup_verification_age_seconds", |_| true).await;
    wait_value(&cluster, 0, "uploaded_revision", put(&cluster, "key", "lost").await).await;
    let newest = store.files("log").pop().expect("a segment");
    toggle(&store);
    let name = newest.strip_prefix(store.path("store")).expect("it is in the store");
    fs::remove_file(store.path("aside").join(name)).expect("removed");
    let revision = put(&cluster, "key", "later").await;
    wait_value(&cluster, 0, "upload_failing", 1).await;
    toggle(&store);
    wait_value(&cluster, 0, "gaps_total", 1).await;
    wait_value(&cluster, 0, "newest_restorable_revision", revision).await;
    store.output(&["restore", "URL", "--output", store.path("out.db").to_str().expect("UTF-8")]);
    assert_has(&status(&store, &cluster), &[&format!("revisions {revision} to {revision} are")]);
}

#[tokio::test]
async fn damage_that_a_verification_finds_is_repaired() {
    let store = Store::local();
    let mut cluster = store.cluster(1, &["--rusd-backup-verify-interval=1s"]).await;
    let revision = put(&cluster, "key", "").await;
    fs::write(&store.files("base")[0], "damaged").expect("written");
    wait_files(&store, "base", 2).await;
    wait_value(&cluster, 0, "oldest_restorable_revision", revision).await;
    for (name, value) in [("verification_failing", 0), ("broken", 0), ("gaps_total", 1)] {
        wait_value(&cluster, 0, name, value).await;
    }
    // A verification shows that the new process has listed the whole timeline.
    cluster.kill(0);
    cluster.start(0);
    let marks = store.files("verified").len();
    rotate_key(&store);
    wait_files(&store, "verified", marks + 1).await;
    wait_value(&cluster, 0, "oldest_restorable_revision", revision).await;
}

#[tokio::test]
async fn a_lost_oldest_base_is_a_gap_also_after_a_restart() {
    let store = Store::local();
    let mut cluster = store.cluster(1, &["--rusd-backup-verify-interval=1s"]).await;
    wait_files(&store, "verified", 1).await;
    let first_mark = || fs::read(&store.files("verified")[0]).expect("read");
    let mark = first_mark();
    let revision = put(&cluster, "key", "").await;
    rotate_key(&store);
    wait_files(&store, "verified", 2).await;
    assert_eq!(first_mark(), mark, "it was overwritten");
    wait_value(&cluster, 0, "oldest_restorable_revision", 1).await;
    fs::remove_file(&store.files("base")[0]).expect("removed");
    wait_value(&cluster, 0, "oldest_restorable_revision", revision).await;
    wait_value(&cluster, 0, "gaps_total", 1).await;
    cluster.kill(0);
    cluster.start(0);
    wait_value(&cluster, 0, "gaps_total", 1).await;
}

#[tokio::test]
async fn another_member_verifies_if_the_follower_cannot() {
    let store = Store::local();
    let mut cluster = store.prepare(2, &["--rusd-backup-verify-interval=1s"]);
    let key = store.path("own-key");
    fs::copy(store.path("key"), &key).expect("copied");
    cluster.members[1].flags.push(format!("--rusd-backup-key-file={}", key.display()));
    cluster.start_all();
    cluster.wait_all().await;
    fs::remove_file(key).expect("removed");
    eventually("a verification by the leader", || async {
        cluster.make_leader(0).await;
        let log = cluster.log(1);
        assert!(!log.contains("has failed its verification"), "{log}");
        let has_passed = cluster.log(0).contains("verified the continuous backup");
        (has_passed && log.contains("could not verify")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_paused_leader_finds_no_gap_in_its_successors_uploads() {
    let store = Store::local();
    let mut cluster = store.cluster(3, &[]).await;
    let paused = cluster.wait_leader().await;
    cluster.stop(paused);
    let bases = store.files("base").len();
    rotate_key(&store);
    wait_files(&store, "base", bases + 1).await;
    cluster.resume(paused);
    wait_value(&cluster, paused, "uploaded_revision", put(&cluster, "key", "").await).await;
    let log = cluster.log(paused);
    assert!(!log.contains("has a gap") && !log.contains("are gone"), "{log}");
}

#[tokio::test]
async fn a_base_falls_due_however_well_the_changes_compress() {
    let store = Store::local();
    let cluster = store.cluster(1, &[]).await;
    for number in 0..257 {
        let revision = put(&cluster, "key", vec![0; 1 << 20]).await;
        if number % 50 == 0 {
            super::compact(&cluster, revision).await;
        }
    }
    wait_files(&store, "base", 2).await;
}

/// The simulator's store refuses all deletes.
#[tokio::test(flavor = "multi_thread")]
async fn refused_deletes_are_reported() {
    let server = object_store::ObjectStore::new(1);
    let address = format!("127.0.0.1:{}", ports::free());
    let mut store = Store::local();
    store.url = format!("s3://bucket/path?endpoint=http://{address}");
    tokio::spawn(async move { server.serve(&address).await });
    let flags = ["retention", "base-interval", "verify-interval"]
        .map(|name| format!("--rusd-backup-{name}=1s"));
    let cluster = store.cluster(1, &flags.each_ref().map(String::as_str)).await;
    wait_value(&cluster, 0, "retention_failing", 1).await;
    assert_has(&status(&store, &cluster), &["can't delete expired objects"]);
}

#[tokio::test]
async fn a_verification_that_cannot_reach_the_store_finds_no_damage() {
    let store = Store::local();
    let cluster = store.cluster(1, &["--rusd-backup-verify-interval=1s"]).await;
    wait_files(&store, "verified", 1).await;
    // Everything is uploaded, so the verification gets as far as the store.
    wait_value(&cluster, 0, "uploaded_revision", put(&cluster, "key", "").await).await;
    // Right after one has ended, because a read in progress would find its object missing.
    let passes = || cluster.log(0).matches("verified the continuous backup").count();
    let before = passes();
    eventually("a verification", || async { (passes() > before).then_some(()) }).await;
    toggle(&store);
    eventually("an attempt", || async {
        let log = cluster.log(0);
        assert!(!log.contains("has failed its verification"), "{log}");
        log.contains("could not verify").then_some(())
    })
    .await;
}
