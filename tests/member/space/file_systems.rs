//! Disks filled to the last block by other processes: file systems that need free space for more
//! operations than ext4 does, and the `--wal-dir` disk.

use super::is_refused;
use rusd::pb::etcdserverpb::DeleteRangeRequest;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::disk::Disk;
use rusd_testkit::values::incompressible;
use rusd_testkit::{eventually, skipped};

const LARGE_BYTES: usize = 1_000_000;

async fn start(cluster: &mut Cluster) -> Client {
    cluster.start(0);
    assert!(cluster.wait_ready_or_exit(0).await, "{}", cluster.log(0));
    Client::long_timeout(&cluster.members[0].client_url())
}

/// The member keeps running, starts again after a kill and after a clean stop, and deletes keys.
async fn serves_on_a_full(mkfs: &str) {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = match Disk::formatted(cluster.root(), "full", 320, mkfs) {
        Ok(disk) => disk,
        Err(error) => return skipped(&format!("a full disk made by {mkfs}"), &error),
    };
    cluster.members[0].data_dir = disk.path().join("data");
    let mut client = start(&mut cluster).await;
    for key in ["kept", "0", "1", "2"] {
        client.put(key, "v").await.expect("there is space");
    }
    for round in 0..3 {
        disk.top_up();
        if round == 0 {
            eventually("a refusal", || async {
                client.put("more", "v").await.err().filter(is_refused)
            })
            .await;
        } else {
            client = start(&mut cluster).await;
        }
        let deletion = DeleteRangeRequest { key: format!("{round}").into(), ..Default::default() };
        assert_eq!(
            client.kv.delete_range(deletion).await.expect("a deletion").into_inner().deleted,
            1,
            "round {round}"
        );
        assert_eq!(client.get("kept").await.expect("a read"), Some(b"v".to_vec()), "round {round}");
        match round {
            0 => cluster.kill(0),
            _ => assert!(cluster.terminate(0).await.success(), "{}", cluster.log(0)),
        }
    }
}

#[tokio::test]
async fn a_member_serves_on_a_full_xfs() {
    serves_on_a_full("mkfs.xfs -q").await;
}

#[tokio::test]
async fn a_member_serves_on_a_full_btrfs() {
    serves_on_a_full("mkfs.btrfs -q").await;
}

/// The data dir has all data and enough space.
#[tokio::test]
async fn a_member_does_without_a_full_wal_dir() {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = match Disk::new(cluster.root(), "log", 16) {
        Ok(disk) => disk,
        Err(error) => return skipped("a full --wal-dir", &error),
    };
    for (round, name) in ["wal", "wal", "another"].into_iter().enumerate() {
        cluster.members[0].flags = vec![format!("--wal-dir={}", disk.path().join(name).display())];
        let client = start(&mut cluster).await;
        assert_eq!(
            cluster.log(0).contains("no space for the journal"),
            round > 0,
            "{}",
            cluster.log(0)
        );
        assert_eq!(
            client.get("k").await.expect("a read"),
            round.checked_sub(1).map(|before| format!("{before}").into_bytes())
        );
        client.put("k", format!("{round}")).await.expect("a put");
        match round {
            0 => assert!(cluster.terminate(0).await.success()),
            _ => cluster.kill(0),
        }
        disk.top_up();
    }
}

/// Puts values that stay in the journal, and kills the member.
async fn put_large_values_and_kill(cluster: &mut Cluster, count: u64) {
    let client = start(cluster).await;
    for number in 0..count {
        let value = incompressible(number, LARGE_BYTES);
        client.put(number.to_string(), value).await.expect("the data dir has space");
    }
    cluster.kill(0);
    assert!(cluster.log(0).contains("large entries stay in the journal"), "{}", cluster.log(0));
}

async fn start_and_read_large_values(cluster: &mut Cluster, count: u64) {
    let client = start(cluster).await;
    for number in 0..count {
        let value = client.get(number.to_string()).await.expect("a read");
        assert!(value == Some(incompressible(number, LARGE_BYTES).into()), "key {number} differs");
    }
}

#[tokio::test]
async fn large_values_need_not_fit_into_the_wal_dir() {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = match Disk::new(cluster.root(), "log", 64) {
        Ok(disk) => disk,
        Err(error) => return skipped("a small --wal-dir", &error),
    };
    cluster.members[0].flags = vec![format!("--wal-dir={}", disk.path().join("wal").display())];
    put_large_values_and_kill(&mut cluster, 100).await;
    start_and_read_large_values(&mut cluster, 100).await;
}

#[tokio::test]
async fn a_member_with_retained_journals_starts_and_stops_on_a_full_disk() {
    let mut cluster = Cluster::prepare(1, &[]);
    let disk = match Disk::new(cluster.root(), "full", 400) {
        Ok(disk) => disk,
        Err(error) => return skipped("retained journals on a full disk", &error),
    };
    cluster.members[0].data_dir = disk.path().join("data");
    put_large_values_and_kill(&mut cluster, 24).await;
    for _ in 0..2 {
        disk.top_up();
        start_and_read_large_values(&mut cluster, 24).await;
        assert!(cluster.terminate(0).await.success(), "{}", cluster.log(0));
    }
}

/// Tests drop the cluster first, because its members use the disk.
#[test]
fn a_cluster_that_is_dropped_before_its_disk_leaves_no_image() {
    let cluster = Cluster::prepare(1, &[]);
    let root = cluster.root().to_owned();
    let disk = match Disk::new(&root, "dropped", 16) {
        Ok(disk) => disk,
        Err(error) => return skipped("the cleanup of a disk", &error),
    };
    drop((cluster, disk));
    assert!(!root.exists(), "{} remains", root.display());
}
