//! Several clusters at one URL keep apart, and retention stays within its own timeline.

use super::store::{Store, UploadHold, wait_metric};
use super::{assert_has, put};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use std::process::Command;

/// Retention as short as it can be.
const HASTY: [&str; 3] = [
    "--rusd-backup-retention=1s",
    "--rusd-backup-base-interval=1s",
    "--rusd-backup-verify-interval=1s",
];

/// A copy of a whole disk would keep the inode, and so look like one without `BACKUP_HOLD`.
fn copy(store: &Store, original: &Cluster, is_disk_image: bool) -> Cluster {
    let copy = store.prepare(1, &[]);
    let paths = [&original.members[0].data_dir, &copy.members[0].data_dir];
    assert!(Command::new("cp").arg("-a").args(paths).status().expect("it runs").success());
    if is_disk_image {
        std::fs::remove_file(paths[1].join("member/BACKUP_HOLD")).expect("removed");
    }
    copy
}

/// The values of `key` at the ends of all timelines, sorted.
fn latest_values(store: &Store) -> Vec<String> {
    let value = |timeline: &serde_json::Value| {
        let timeline = format!("--timeline={}", timeline["id"].as_str().expect("an id"));
        let history =
            store.rusd(&["history", "key", "--backup=URL", "--limit=1", &timeline]).stdout;
        history.rsplit_once("+ ").map(|(_, value)| value.trim().to_owned())
    };
    let mut values: Vec<String> = store.timelines().iter().filter_map(value).collect();
    values.sort();
    values
}

/// Both reach the same terms, indexes and revisions, so only the fingerprints tell them apart.
#[tokio::test]
async fn a_copy_of_a_cluster_never_mixes_with_the_original() {
    let store = Store::local();
    let mut original = store.cluster(1, &[]).await;
    let revision = put(&original, "key", "shared").await;
    original.terminate(0).await;
    // A shutdown uploads the last writes.
    assert_eq!(store.timelines()[0]["windows"][0]["to"]["revision"], revision);
    let mut files = copy(&store, &original, false);
    files.start(0);
    store.wait_uploaded(2, put(&files, "key", "files").await).await;
    drop(files);
    let mut copy = copy(&store, &original, true);
    original.start(0);
    copy.start(0);
    for (cluster, value) in [(&original, "original"), (&copy, "copy")] {
        put(cluster, "key", value).await;
    }
    eventually("two timelines", || async {
        put(&original, "other", "").await;
        put(&copy, "other", "").await;
        let values = latest_values(&store);
        (values.contains(&"copy".into()) && values.contains(&"original".into())).then_some(())
    })
    .await;
}

/// The original is quiet while the copy starts, so the copy finds its own history at the tip.
#[tokio::test]
async fn a_timeline_that_two_clusters_have_continued_is_not_restored_without_a_choice() {
    let store = Store::local();
    let mut original = store.cluster(1, &[]).await;
    store.wait_uploaded(1, put(&original, "key", "shared").await).await;
    original.stop(0);
    let mut copy = copy(&store, &original, true);
    copy.start(0);
    for _ in 0..10 {
        put(&copy, "key", "copy").await;
    }
    put(&copy, "key", "newest copy").await;
    eventually("its upload", || async {
        latest_values(&store).contains(&"newest copy".into()).then_some(())
    })
    .await;
    copy.terminate(0).await;
    original.resume(0);
    put(&original, "key", "original").await;
    original.terminate(0).await;
    let mut values = latest_values(&store);
    values.dedup();
    assert_eq!(values, ["newest copy", "original"]);
    assert_has(
        &store.rusd(&["restore", "URL", "--dry-run"]).stderr,
        &["Choose one with --timeline"],
    );
}

#[tokio::test]
async fn a_forced_or_refounded_cluster_neither_continues_nor_expires_the_old_timeline() {
    let store = Store::local();
    let mut cluster = store.cluster(2, &[]).await;
    store.wait_uploaded(1, put(&cluster, "key", "first").await).await;
    (0..2).for_each(|member| cluster.kill(member));
    let before = [store.files("base"), store.files("log")].concat();
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.start(0);
    store.wait_uploaded(2, put(&cluster, "key", "forced").await).await;
    cluster.kill(0);

    for member in &mut cluster.members {
        std::fs::remove_dir_all(&member.data_dir).expect("removed");
        member.flags = [store.flags(), HASTY.map(String::from).into()].concat();
    }
    cluster.start_all();
    store.wait_uploaded(3, put(&cluster, "key", "refounded").await).await;
    let leader = cluster.wait_leader().await;
    cluster.members[leader].process().wait_line("deleted expired backups").await;
    wait_metric(&cluster, leader, "rusd_backup_verification_age_seconds", |_| true).await;
    assert_has(&cluster.log(1 - leader), &["verified the continuous backup"]);
    let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
    assert_has(&store.rusd(&["status", &endpoints]).stdout, &["s ago, verified "]);
    let command = cluster.command(leader);
    let flags = command.get_args().map(|flag| flag.to_str().expect("UTF-8"));
    let doctor = store.rusd(&["doctor"].into_iter().chain(flags).collect::<Vec<_>>());
    assert_has(&doctor.stdout, &["can be listed", "s ago, verified "]);
    drop(cluster);

    assert!(before.iter().all(|file| file.exists()));
    assert_eq!(latest_values(&store), ["first", "forced", "refounded"]);
    store.output(&["backup", "verify", "URL"]);
    // The newest timeline is nearly empty, and must not pass for the latest state.
    assert_has(
        &store.rusd(&["restore", "URL", "--dry-run"]).stderr,
        &["Choose one with --timeline"],
    );
}

/// For all it knows, a successor has found the store empty and has started another timeline.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_loses_its_quorum_during_its_first_upload_adds_no_base() {
    let Some(mut store) = Store::minio("a deposed leader's first upload").await else { return };
    let hold = UploadHold::default();
    store.hold_uploads(hold.clone()).await;
    let mut cluster = store.prepare(2, &["--election-timeout=2000"]);
    cluster.start_all();
    cluster.wait_all().await;
    let leader = cluster.wait_leader().await;
    eventually("an upload", || async { hold.reached.is_cancelled().then_some(()) }).await;
    cluster.kill(1 - leader);
    hold.released.cancel();
    eventually("two attempts", || async {
        let log = cluster.log(leader);
        assert!(!log.contains("uploaded a base"), "{log}");
        log.matches("failed to upload a base").nth(1).map(drop)
    })
    .await;
    assert_eq!(store.timelines()[0]["segments"], 1);
    cluster.start(1 - leader);
    store.wait_uploaded(1, put(&cluster, "key", "value").await).await;
}

#[tokio::test]
async fn an_abandoned_first_segment_is_no_missing_base() {
    let store = Store::local();
    let mut cluster = store.cluster(1, &[]).await;
    cluster.kill(0);
    // The next leader does not see the first segment, which arrives later.
    let (segment, late) = (store.files("log").remove(0), store.path("late"));
    let directory = segment.parent().expect("a directory");
    std::fs::rename(&segment, &late).expect("moved");
    std::fs::remove_dir_all(directory.parent().expect("a timeline")).expect("removed");
    cluster.start(0);
    store.wait_uploaded(1, put(&cluster, "key", "value").await).await;
    assert!(!directory.exists(), "the timeline was continued");
    std::fs::create_dir_all(directory).expect("created");
    std::fs::rename(&late, &segment).expect("moved");
    assert_has(&store.output(&["backup", "verify", "URL"]), &["the newest state"]);
}
