//! Offline inspection of a stopped member's data dir. The commands never modify it, and they show
//! every acknowledged write.

use crate::store_faults::store::{Store, alter, copy, differences, tree};
use rusd::pb::etcdserverpb::DeleteRangeRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::process::{RunOutput, run};
use rusd_testkit::{TEST_TIMEOUT, eventually, rusd, skipped};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

pub const INSPECTIONS: [&[&str]; 5] = [
    &["snapshot", "status", "DIR"],
    &["snapshot", "check", "DIR"],
    &["snapshot", "get", "DIR", "--prefix=", "--keys-only"],
    &["utl", "snapshot", "status", "DIR"],
    &["utl", "hashkv", "DIR"],
];

pub fn offline(args: &[&str], directory: &Path) -> RunOutput {
    let mut command = Command::new(rusd());
    command.args(
        args.iter().map(|word| if *word == "DIR" { directory.as_os_str() } else { word.as_ref() }),
    );
    run(command, TEST_TIMEOUT)
}

/// Runs every inspection, none of which may change anything.
fn inspect(case: &str, directory: &Path, is_intact: bool) {
    let before = tree(directory);
    for args in INSPECTIONS {
        let ended = offline(args, directory);
        assert_eq!(ended.code == Some(0), is_intact, "{case}, {args:?}: {}", ended.stderr);
        assert_eq!(
            differences(&before, &tree(directory)),
            Vec::<String>::new(),
            "{case}, {args:?}"
        );
    }
}

#[tokio::test]
async fn inspections_change_nothing() {
    for format in [2, 3] {
        let mut store = Store::in_format(format).await;
        inspect("after a clean stop", store.data_dir(), true);
        let flip = |bytes: &mut Vec<u8>| {
            let at = bytes.windows(7).position(|key| key == b"key-060").expect("it is stored");
            bytes[at] ^= 1;
        };
        alter(&store.file("db-1/db"), flip);
        inspect("with a flipped bit", store.data_dir(), false);
        store.restore();
        store.cluster.start(0);
        store.cluster.wait_ready(0).await;
        store.cluster.kill(0);
        inspect("after a kill", store.data_dir(), true);
        store.assert_intact("after the inspections").await;
    }
}

/// Its disk benchmark uses an unnamed temporary file.
#[tokio::test]
async fn the_doctor_changes_nothing() {
    let store = Store::filled().await;
    let modified = || {
        std::fs::metadata(store.data_dir())
            .and_then(|directory| directory.modified())
            .expect("it is there")
    };
    let (before, then) = (tree(store.data_dir()), modified());
    let mut doctor = Command::new(rusd());
    doctor.arg("doctor").args(store.cluster.command(0).get_args());
    let ended = run(doctor, TEST_TIMEOUT);
    assert!(ended.stdout.contains("fdatasync"), "{}{}", ended.stdout, ended.stderr);
    assert_eq!((differences(&before, &tree(store.data_dir())), modified()), (Vec::new(), then));
}

async fn change(client: &Client) {
    for (key, value) in [("gone", "old"), ("k", "old"), ("k", "new")] {
        client.put(key, value).await.expect("a put");
    }
    client
        .kv
        .clone()
        .delete_range(DeleteRangeRequest { key: "gone".into(), ..Default::default() })
        .await
        .expect("a deletion");
}

fn keys(directory: &Path) -> String {
    let ended = offline(&["snapshot", "get", "DIR", "--prefix="], directory);
    format!("{}{}", ended.stdout, ended.stderr)
}

#[tokio::test]
async fn a_killed_member_shows_its_last_write_also_on_a_read_only_mount() {
    let mut cluster = Cluster::running(1, &[]).await;
    change(&Client::long_timeout(&cluster.members[0].client_url())).await;
    cluster.kill(0);
    assert_eq!(keys(&cluster.members[0].data_dir), "k\nnew\n");
    let mut disk = match Disk::new(cluster.root(), "copy", 64) {
        Ok(disk) => disk,
        Err(error) => return skipped("a data dir on a read-only mount", &error),
    };
    let directory = disk.path().join("data");
    copy(&cluster.members[0].data_dir, &directory);
    disk.allow_writes(false);
    inspect("on a read-only mount", &directory, true);
    assert_eq!(keys(&directory), "k\nnew\n");
}

/// No later entry records that the last one was committed.
#[tokio::test]
async fn so_does_each_member_of_a_quiet_cluster() {
    let cluster = Cluster::running(3, &[]).await;
    change(&Client::long_timeout(&cluster.members[0].client_url())).await;
    for member in &cluster.members {
        // The files of a quiet member are what a kill would leave.
        let left = cluster.root().join("left");
        eventually("the last write in the files", || async {
            let _ = std::fs::remove_dir_all(&left);
            copy(&member.data_dir, &left);
            (keys(&left) == "k\nnew\n").then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn what_root_defragments_stays_the_members() {
    let store = Store::filled().await;
    let given = Command::new("chown")
        .args(["-R", "64321:64321"])
        .arg(store.data_dir())
        .output()
        .expect("chown starts");
    if !given.status.success() {
        return skipped("a data dir of another user", "it needs root");
    }
    let ended = offline(&["utl", "defrag", "--data-dir", "DIR"], store.data_dir());
    assert_eq!(ended.code, Some(0), "{}", ended.stderr);
    assert!(store.file("db-2").exists(), "{}", ended.stderr);
    for path in tree(store.data_dir()).into_keys() {
        assert_eq!(
            std::fs::metadata(&path).expect("it is there").uid(),
            64321,
            "{}",
            path.display()
        );
    }
}
