//! Storage formats in a cluster: members with different formats, online conversion, the quota,
//! and the log that is retained for a restarting member.

use crate::metrics::value as metric;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{CALM, QUICK, retry, wait_equal};
use rusd_testkit::process::run;
use rusd_testkit::writer::Writer;
use rusd_testkit::{TEST_TIMEOUT, eventually};

const VALUE_BYTES: usize = 20_000;

fn text(number: usize) -> Vec<u8> {
    format!("value {number}; ").bytes().cycle().take(VALUE_BYTES).collect()
}

async fn put_all(cluster: &Cluster, member: usize, numbers: std::ops::Range<usize>) {
    let client = Client::long_timeout(&cluster.members[member].client_url());
    for batch in numbers.collect::<Vec<_>>().chunks(16) {
        let put = |number: &usize| {
            let (client, number) = (&client, *number);
            retry("a put", move || client.put(format!("k{number:04}"), text(number)))
        };
        futures::future::join_all(batch.iter().map(put)).await;
    }
}

async fn wait_format(cluster: &Cluster, member: usize, format: &str) {
    let path = cluster.members[member].data_dir.join("member/FORMAT");
    eventually(format, || async {
        let stored = std::fs::read_to_string(&path).ok()?.replace(" retained", "");
        let is_stored = stored == format!("{format} journal\n");
        let reported = metric(cluster, member, "rusd_storage_format").await;
        (is_stored && reported == format.parse().ok()).then_some(())
    })
    .await;
}

async fn restart_with(cluster: &mut Cluster, member: usize, flag: Option<&str>) {
    cluster.kill(member);
    let flags = &mut cluster.members[member].flags;
    flags.retain(|flag| {
        !flag.starts_with("--rusd-compression") && !flag.starts_with("--rusd-storage-format")
    });
    flags.extend(flag.map(str::to_owned));
    cluster.start(member);
    cluster.wait_ready(member).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_convert_one_by_one_under_writes() {
    let mut cluster =
        Cluster::running(3, &[&QUICK[..], &["--rusd-compression=none"]].concat()).await;
    put_all(&cluster, 0, 0..200).await;
    let writer = Writer::start(&cluster);
    for (member, flag, format) in [
        (0, None, "1"),
        (0, Some("--rusd-compression"), "2"),
        (1, Some("--rusd-compression=lz4"), "2"),
        (1, None, "2"),
        (0, Some("--rusd-compression=none"), "1"),
        (1, Some("--rusd-storage-format=3"), "3"),
        (2, Some("--rusd-storage-format=3"), "3"),
        (1, Some("--rusd-compression=lz4"), "3"),
        (1, Some("--rusd-storage-format=2"), "2"),
        (2, Some("--rusd-storage-format=1"), "1"),
    ] {
        restart_with(&mut cluster, member, flag).await;
        wait_format(&cluster, member, format).await;
        wait_equal(&cluster, &[0, 1, 2]).await;
    }
    let written = writer.stop().await;
    for member in 0..3 {
        written.must_be_at(&cluster.client(member)).await;
        let client = cluster.client(member);
        assert_eq!(retry("a read", || client.get("k0199")).await, Some(text(199)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_with_different_formats_exchange_snapshots() {
    for (senders, receiver) in [("2", "1"), ("1", "3"), ("3", "2")] {
        let purge = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];
        let mut cluster = Cluster::prepare(3, &[&QUICK[..], &purge].concat());
        for (member, format) in [senders, senders, receiver].into_iter().enumerate() {
            cluster.members[member].flags.push(format!("--rusd-storage-format={format}"));
        }
        cluster.start_all();
        cluster.wait_all().await;
        cluster.kill(2);
        put_all(&cluster, 0, 0..200).await;
        for member in 0..2 {
            cluster.wait_purged(member).await;
        }
        cluster.start(2);
        cluster.wait_ready(2).await;
        wait_equal(&cluster, &[0, 1, 2]).await;
        assert!(cluster.log(2).contains("snapshot installed"), "{}", cluster.log(2));
        wait_format(&cluster, 2, receiver).await;
    }
}

#[test]
fn unknown_and_contradictory_formats_are_refused() {
    for (format, compression, expected) in [
        ("4", "lz4", "must be 1, 2 or 3, not 4"),
        ("4294967299", "lz4", "must be 1, 2 or 3, not 4294967299"),
        ("three", "lz4", "invalid value"),
        ("1", "lz4", "contradicts --rusd-storage-format=1"),
        ("2", "none", "contradicts --rusd-storage-format=2"),
        ("3", "none", "contradicts --rusd-storage-format=3"),
    ] {
        let format = format!("--rusd-storage-format={format}");
        let cluster = Cluster::prepare(1, &[&format, &format!("--rusd-compression={compression}")]);
        let ended = run(cluster.command(0), TEST_TIMEOUT);
        assert!(ended.code > Some(0) && ended.stderr.contains(expected), "{format}: {ended:?}");
        assert!(!cluster.members[0].data_dir.join("member").exists(), "{format}");
    }
}

/// etcd's alert compares these two metrics, so the size must not be the compressed one.
#[tokio::test(flavor = "multi_thread")]
async fn the_quota_alert_fires_before_writes_are_refused() {
    let cluster = Cluster::running(1, &["--quota-backend-bytes=4000000"]).await;
    let (client, mut fullness) = (cluster.client(0), 0.0);
    for number in 0.. {
        assert!(number < 400, "twice the quota was written");
        if let Err(status) = client.put(format!("k{number}"), text(number)).await {
            assert_eq!(status.message(), "etcdserver: mvcc: database space exceeded");
            break;
        }
        let size = metric(&cluster, 0, "etcd_mvcc_db_total_size_in_bytes").await;
        let quota = metric(&cluster, 0, "etcd_server_quota_backend_bytes").await;
        fullness = size.expect("the size") / quota.expect("the quota");
    }
    assert!(fullness > 0.95, "the last write was accepted at {fullness} of the quota");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarting_member_catches_up_from_the_log() {
    let mut cluster = Cluster::running(3, &[&CALM[..], &["--snapshot-count=100"]].concat()).await;
    let leader = cluster.wait_leader().await;
    let absent = (leader + 1) % 3;
    cluster.kill(absent);
    // More entries than the default of --snapshot-catchup-entries.
    let client = Client::long_timeout(&cluster.members[leader].client_url());
    for _ in 0..30 {
        let puts = (0..200).map(|_| retry("a put", || client.put("key", "value")));
        futures::future::join_all(puts).await;
    }
    cluster.start(absent);
    cluster.wait_ready(absent).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert!(!cluster.log(absent).contains("snapshot installed"), "{}", cluster.log(absent));
}
