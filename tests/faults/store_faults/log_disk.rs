//! The write-ahead log on a separate disk (`--wal-dir`). Adding, removing or changing the flag
//! loses no data.

use crate::store_faults::store::{copy, refusal};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::process::run;
use rusd_testkit::{TEST_TIMEOUT, eventually, skipped};
use std::fs::{File, Permissions, TryLockError};
use std::io::Read;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// The number of journals in use here. A killed member's journal in a former `--wal-dir` is never
/// deleted: it might belong to another member, of which this one is a copy.
fn used(directory: &Path) -> usize {
    let is_used = |path: &Path| {
        File::open(path).is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
    };
    std::fs::read_dir(directory)
        .map_or(0, |entries| entries.flatten().filter(|entry| is_used(&entry.path())).count())
}

#[tokio::test]
async fn the_disk_of_the_log_may_change() {
    let mut cluster = Cluster::prepare(1, &[]);
    let (one, other) = (cluster.root().join("one"), cluster.root().join("other"));
    let mut written = Vec::new();
    for (round, wal_dir) in
        [None, Some(&one), Some(&one), None, Some(&other), Some(&one), None].into_iter().enumerate()
    {
        cluster.members[0].flags =
            wal_dir.iter().map(|path| format!("--wal-dir={}", path.display())).collect();
        cluster.start(0);
        cluster.wait_ready(0).await;
        assert_eq!(
            (used(&one), used(&other)),
            (usize::from(wal_dir == Some(&one)), usize::from(wal_dir == Some(&other))),
            "round {round}"
        );
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for key in &written {
            assert_eq!(
                client.get(format!("{key}")).await.expect("a read"),
                Some(b"v".to_vec()),
                "{key} in round {round}"
            );
        }
        client.put(format!("{round}"), "v").await.expect("a put");
        written.push(round);
        cluster.kill(0);
    }
}

/// The disk may not be mounted yet. Starting without the WAL would lose acknowledged writes.
#[tokio::test]
async fn a_log_that_is_away_is_waited_for() {
    let mut cluster = Cluster::prepare(1, &[]);
    let (disk, elsewhere) = (cluster.root().join("disk"), cluster.root().join("elsewhere"));
    cluster.members[0].flags = vec![format!("--wal-dir={}", disk.display())];
    cluster.start(0);
    cluster.wait_ready(0).await;
    Client::long_timeout(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
    cluster.kill(0);
    std::fs::rename(&disk, &elsewhere).expect("unmounted");
    let path = disk.display().to_string();
    refusal(
        "without its log",
        &run(cluster.command(0), TEST_TIMEOUT),
        &[&path, "no such file", "newest writes", "--wal-dir"],
    );
    let _ = std::fs::remove_dir(&disk);
    std::fs::rename(&elsewhere, &disk).expect("mounted again");
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(
        Client::long_timeout(&cluster.members[0].client_url()).get("k").await.expect("a read"),
        Some(b"v".to_vec())
    );
}

/// After a power cut the WAL disk is rolled back by several writes.
#[tokio::test]
async fn an_older_log_is_refused_after_a_power_cut() {
    let mut cluster = Cluster::prepare(1, &[]);
    let mut disk = match Disk::new(cluster.root(), "data", 200) {
        Ok(disk) => disk,
        Err(error) => return skipped("an older log after a power cut", &error),
    };
    let [log, older, image] = ["log", "older", "data.image"].map(|name| cluster.root().join(name));
    cluster.members[0].data_dir = disk.path().join("data");
    cluster.members[0].flags = vec![format!("--wal-dir={}", log.display())];
    cluster.start(0);
    cluster.wait_ready(0).await;
    let client = Client::long_timeout(&cluster.members[0].client_url());
    copy(&log, &older);
    for number in 0..5 {
        client.put("k", format!("{number}")).await.expect("a put");
    }
    let synced = disk.path().join("data/member/db-1/SYNCED");
    eventually("a checkpoint on the device", || async {
        let (synced, mut image, mut block) =
            (std::fs::read(&synced).ok()?, File::open(&image).ok()?, [0; 1024]);
        std::iter::from_fn(|| {
            image.read_exact(&mut block).ok().map(|()| block.starts_with(&synced))
        })
        .find(|found| *found)
    })
    .await;
    disk.cut();
    cluster.kill(0);
    disk.repower();
    let flags = std::mem::replace(
        &mut cluster.members[0].flags,
        vec![format!("--wal-dir={}", older.display())],
    );
    refusal(
        "with an older log",
        &run(cluster.command(0), TEST_TIMEOUT),
        &["newest writes", "there were more"],
    );
    cluster.members[0].flags = flags;
    cluster.start(0);
    cluster.wait_ready(0).await;
    assert_eq!(
        Client::long_timeout(&cluster.members[0].client_url()).get("k").await.expect("a read"),
        Some(b"4".to_vec())
    );
    cluster.kill(0);
}

/// The database itself is intact, and may be the only copy.
#[tokio::test]
async fn without_a_lost_log_the_only_member_goes_on_with_the_rest() {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = cluster.root().join("disk");
    let flags = vec![format!("--wal-dir={}", disk.display())];
    cluster.members[0].flags = flags.clone();
    cluster.start(0);
    cluster.wait_ready(0).await;
    Client::long_timeout(&cluster.members[0].client_url()).put("kept", "v").await.expect("a put");
    // After a clean shutdown the database has all writes.
    cluster.terminate(0).await;
    cluster.start(0);
    cluster.wait_ready(0).await;
    cluster.kill(0);
    std::fs::remove_dir_all(&disk).expect("it was there");
    refusal(
        "without its log",
        &run(cluster.command(0), TEST_TIMEOUT),
        &["newest writes", "--force-new-cluster"],
    );
    let forced = [&flags[..], &["--force-new-cluster".into()]].concat();
    cluster.members[0].flags = forced.clone();
    cluster.start(0);
    cluster.wait_ready(0).await;
    Client::long_timeout(&cluster.members[0].client_url()).put("later", "v").await.expect("a put");
    cluster.kill(0);
    // The flag is still set, but this time the disk is merely mounted late.
    let elsewhere = cluster.root().join("elsewhere");
    std::fs::rename(&disk, &elsewhere).expect("unmounted");
    let ended = run(cluster.command(0), TEST_TIMEOUT);
    refusal("with a late disk", &ended, &["newest writes"]);
    assert!(ended.stderr.contains("was already applied and is ignored"), "{}", ended.stderr);
    std::fs::rename(&elsewhere, &disk).expect("mounted again");
    for flags in [forced, flags] {
        cluster.members[0].flags = flags;
        cluster.start(0);
        cluster.wait_ready(0).await;
        let client = Client::long_timeout(&cluster.members[0].client_url());
        for key in ["kept", "later"] {
            assert_eq!(client.get(key).await.expect("a read"), Some(b"v".to_vec()), "{key}");
        }
        cluster.kill(0);
    }
}

/// The records after a damaged one are acknowledged writes.
#[tokio::test]
async fn a_forced_start_keeps_the_damaged_log() {
    let mut cluster = Cluster::running(1, &[]).await;
    Client::long_timeout(&cluster.members[0].client_url()).put("k", "v").await.expect("a put");
    cluster.kill(0);
    let files = std::fs::read_dir(cluster.members[0].data_dir.join("member")).expect("it lists");
    let mut paths = files.flatten().map(|entry| entry.path());
    let log = paths.find(|path| path.extension().is_some_and(|it| it == "journal")).expect("a log");
    let mut bytes = std::fs::read(&log).expect("it reads");
    bytes.pop();
    std::fs::write(&log, &bytes).expect("it writes");
    for flags in [vec!["--force-new-cluster".into()], Vec::new()] {
        cluster.members[0].flags = flags;
        cluster.start(0);
        cluster.wait_ready(0).await;
        cluster.kill(0);
        assert!(std::fs::read(log.with_extension("journal.damaged")).expect("it is kept") == bytes);
    }
}

#[tokio::test]
async fn the_parent_of_log_and_data_need_not_be_listable() {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = cluster.root().join("disk");
    std::fs::create_dir(&disk).expect("a directory");
    let chmod = |mode| std::fs::set_permissions(&disk, Permissions::from_mode(mode));
    let member = &mut cluster.members[0];
    if disk.metadata().expect("it exists").uid() == 0 {
        // Without capabilities, permissions apply to root too.
        member.prefix =
            ["setpriv", "--bounding-set=-all", "--inh-caps=-all"].map(Into::into).into();
    }
    member.data_dir = disk.join("data");
    member.flags = vec![format!("--wal-dir={}", disk.join("log").display())];
    for mode in [0o300, 0o100] {
        chmod(mode).expect("new permissions");
        cluster.start(0);
        cluster.wait_ready(0).await;
        assert_eq!(used(&disk.join("log")), 1);
        cluster.kill(0);
    }
    chmod(0o700).expect("new permissions");
}
