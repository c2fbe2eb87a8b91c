//! Periodic backups (`--rusd-backup-dir`).

use crate::etcd_files::dataset::{fill, read_contents, rng};
use crate::etcd_files::round::{Kind, restored};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, rusd};
use std::path::{Path, PathBuf};

fn backups(directory: &Path) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> = entries
        .filter(|path| path.extension().is_some_and(|extension| extension == "db"))
        .collect();
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_keeps_some_and_each_can_be_restored() {
    let directory = tempfile::tempdir().expect("a directory");
    let foreign = directory.path().join("rusd-1-2-20200101T000000Z-r5.db");
    std::fs::write(&foreign, "of another cluster").expect("it writes");
    let flag = format!("--rusd-backup-dir={}", directory.path().display());
    let cluster =
        Cluster::running(3, &[&flag, "--rusd-backup-interval=1s", "--rusd-backup-keep=2"]).await;
    fill(&cluster.client(0), 200, &mut rng()).await;
    let expected = read_contents(&cluster.client(0)).await;
    let ours = || {
        backups(directory.path()).into_iter().filter(|path| *path != foreign).collect::<Vec<_>>()
    };
    // Wait for two backups that started after the last write.
    let old = ours();
    let newest = eventually("new backups", || async {
        (ours().len() == 2 && ours().iter().all(|path| !old.contains(path))).then(ours)
    })
    .await;
    assert!(foreign.exists(), "what isn't ours stays");
    // The current leader has written some, or soon will.
    eventually("backup metrics on the leader", || async {
        let leader = cluster.leader().await?;
        let metrics = run_curl(&format!("{}/metrics", cluster.members[leader].client_url()));
        let value = |name: &str| {
            metrics.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok())
        };
        let (made, bytes) =
            (value("rusd_backups_total{outcome=\"made\"}")?, value("rusd_backup_size_bytes")?);
        (made >= 1.0 && bytes > 100_000.0).then_some(())
    })
    .await;
    // The member keeps deleting old backups, so copy the snapshot first.
    let copy = directory.path().join("copy");
    drop(cluster);
    std::fs::copy(backups(directory.path()).pop().expect("one is left"), &copy).expect("it copies");
    assert!(!newest.is_empty());
    let again = restored(Kind::Rusd, &copy, &[]).await;
    assert_eq!(read_contents(&again.client(0)).await, expected);
}

fn run_curl(url: &str) -> String {
    let mut command = std::process::Command::new("curl");
    command.args(["-s", "--max-time", "10", url]);
    rusd_testkit::process::run(command, rusd_testkit::TEST_TIMEOUT).stdout
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unwritable_directory_does_not_affect_clients() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("a file");
    std::fs::write(&file, "x").expect("it writes");
    let mut cluster = Cluster::running(
        1,
        &[&format!("--rusd-backup-dir={}/below", file.display()), "--rusd-backup-interval=1s"],
    )
    .await;
    assert_eq!(cluster.members[0].binary, rusd());
    cluster.members[0].process().wait_line("backup failed").await;
    cluster.client(0).put("a", "b").await.expect("it goes on");
}
