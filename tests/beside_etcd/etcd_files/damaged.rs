//! Corrupt files are rejected with one error line and exit code 1, and leave nothing behind.

use crate::etcd_files::dataset::{etcd_cluster, fill, rng};
use rand::RngExt;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::process::run;
use rusd_testkit::{rusd, tool};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Nothing here is large.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `rusd snapshot` with these arguments, and returns its exit code and stderr.
fn snapshot(args: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(rusd());
    // A file may claim a size of gigabytes, which must not be trusted.
    command.arg("snapshot").args(args);
    let ended = run(command, COMMAND_TIMEOUT);
    (ended.code, ended.stderr)
}

fn refused(path: &Path, what: &str) {
    let (directory, path) = (tempfile::tempdir().expect("a directory"), path.display().to_string());
    let data_dir = directory.path().join("data");
    for args in [
        &["status", &path][..],
        &["check", &path],
        &["get", &path, "--prefix="],
        &["restore", &path, "--skip-hash-check", "--data-dir", &data_dir.display().to_string()],
    ] {
        let (code, stderr) = snapshot(args);
        let errors: Vec<&str> = stderr.lines().filter(|line| line.starts_with("Error: ")).collect();
        assert!(code == Some(1) && errors.len() == 1, "{what}, {args:?}: {code:?} {stderr}");
    }
    assert!(!data_dir.exists(), "{what}: something was left behind");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_snapshot_is_refused() {
    let files = tempfile::tempdir().expect("a directory");
    let path = files.path().join("it");
    refused(&path, "no file");
    for (what, content) in [
        ("empty", vec![]),
        ("text", b"hello".repeat(2000)),
        ("zeros", vec![0; 65_536]),
        ("ones", vec![0xff; 65_536]),
    ] {
        std::fs::write(&path, content).expect("it writes");
        refused(&path, what);
    }
    refused(files.path(), "a directory of something else");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_was_cut_or_flipped_is_refused() {
    let mut rng = rng();
    let files = tempfile::tempdir().expect("a directory");
    let (whole, path) = (files.path().join("whole"), files.path().join("spoiled"));
    let source = Cluster::running(1, &[]).await;
    fill(&source.client(0), 60, &mut rng).await;
    let saved = source.etcdctl(&["snapshot", "save", &whole.display().to_string()]);
    assert_eq!(saved.code, Some(0), "{saved:?}");
    assert_eq!(snapshot(&["check", &whole.display().to_string()]).0, Some(0));
    let good = std::fs::read(&whole).expect("it reads");
    for _ in 0..6 {
        let end = rng.random_range(0..good.len() - 4096);
        std::fs::write(&path, &good[..end]).expect("it writes");
        refused(&path, &format!("cut at {end}"));
    }
    for _ in 0..10 {
        let (at, mut bad) = (rng.random_range(0..good.len()), good.clone());
        bad[at] ^= 1 << rng.random_range(0..8);
        std::fs::write(&path, &bad).expect("it writes");
        // The digest detects a flip at any position.
        let data_dir = files.path().join("data");
        let (code, stderr) = snapshot(&[
            "restore",
            &path.display().to_string(),
            "--data-dir",
            &data_dir.display().to_string(),
        ]);
        assert!(
            code == Some(1) && stderr.contains("expected sha256 ["),
            "a flip at {at}: {code:?} {stderr}"
        );
        assert!(!data_dir.exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_or_a_missing_one_is_refused_and_stays_as_it_is() {
    let mut cluster = etcd_cluster(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    fill(&cluster.client(0), 50, &mut rng()).await;
    cluster.terminate(0).await;
    let member = cluster.members[0].data_dir.join("member");
    let segment =
        std::fs::read_dir(member.join("wal")).expect("a log").flatten().map(|entry| entry.path());
    let segment = segment
        .filter(|path| path.extension().is_some_and(|extension| extension == "wal"))
        .min()
        .expect("a segment");
    let good = std::fs::read(&segment).expect("it reads");
    let mut flipped = good.clone();
    flipped[3000] ^= 4;
    cluster.members[0].binary = rusd();
    for (content, message) in [(Some(flipped), "is damaged at byte"), (None, "no etcd WAL in")] {
        match &content {
            Some(content) => std::fs::write(&segment, content).expect("it writes"),
            None => std::fs::remove_file(&segment).expect("it removes"),
        }
        cluster.start(0);
        assert!(!cluster.members[0].process().wait().await.success());
        assert!(cluster.log(0).contains(message), "{}", cluster.log(0));
        assert!(member.join("snap/db").exists() && !member.with_extension("new").exists());
    }
    std::fs::write(&segment, &good).expect("it writes");
    cluster.members[0].binary = tool("etcd");
    cluster.start(0);
    cluster.wait_ready(0).await;
}

/// A database copied from a stopped etcd has no hash. The error suggests the flag that skips the
/// check.
#[tokio::test(flavor = "multi_thread")]
async fn a_copied_database_is_restored_as_it_says() {
    let mut cluster = etcd_cluster(1, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    cluster.client(0).put("kept", "here").await.expect("a put");
    cluster.terminate(0).await;
    let (copied, data_dir) = (cluster.root().join("copied.db"), cluster.root().join("restored"));
    std::fs::copy(cluster.members[0].data_dir.join("member/snap/db"), &copied).expect("copied");
    let (file, directory, peer) = (
        copied.display().to_string(),
        data_dir.display().to_string(),
        cluster.members[0].peer_url(),
    );
    let args = [
        "restore",
        &file,
        "--data-dir",
        &directory,
        "--name",
        &cluster.members[0].name,
        "--initial-cluster",
        &cluster.initial_cluster,
    ];
    let args = [&args[..], &["--initial-advertise-peer-urls", &peer]].concat();
    let (code, stderr) = snapshot(&args);
    assert!(code == Some(1) && stderr.contains("it can be restored with that flag"), "{stderr}");
    assert_eq!(snapshot(&[&args[..], &["--skip-hash-check"]].concat()).0, Some(0));
    cluster.members[0].binary = rusd();
    cluster.members[0].data_dir = data_dir;
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(cluster.client(0).get("kept").await.expect("a read"), Some(b"here".to_vec()));
}
