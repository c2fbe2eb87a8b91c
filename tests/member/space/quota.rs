//! The backend quota and NOSPACE alarm, with the size that etcd's own tests use: 13 pages.

use super::{alarms, compact, defragment, disarm, is_refused};
use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, tool};
use tonic::transport::Endpoint;

/// The quota in etcd's own tests.
const QUOTA: &str = "--quota-backend-bytes=53248";
const VALUE_BYTES: usize = 4096;
/// Far more writes than fit.
const PUTS_MAX: usize = 1000;

/// Puts until that is refused, and returns how many succeeded. The values compress well, but the
/// quota counts uncompressed bytes.
async fn fill(client: &Client) -> usize {
    for number in 0..PUTS_MAX {
        match client.put("key", vec![b'v'; VALUE_BYTES]).await {
            Ok(_) => {}
            Err(error) => {
                assert!(is_refused(&error), "{error}");
                return number;
            }
        }
    }
    panic!("{PUTS_MAX} puts of {VALUE_BYTES} bytes had room");
}

/// Reads and deletes succeed; requests that need space are rejected.
async fn assert_only_reads_and_deletes(client: &Client) {
    let mut kv = client.kv.clone();
    let small = client.put("small", "v").await.expect_err("the alarm is on");
    assert!(is_refused(&small), "{small}");
    let grant = client
        .lease
        .clone()
        .lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 })
        .await
        .expect_err("the alarm is on");
    assert!(is_refused(&grant), "{grant}");
    let put = pb::request_op::Request::RequestPut(pb::PutRequest {
        key: "t".into(),
        ..Default::default()
    });
    let delete = pb::request_op::Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: "t".into(),
        ..Default::default()
    });
    let txn = |request| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    let refused = kv.txn(txn(put)).await.expect_err("the alarm is on");
    assert!(is_refused(&refused), "{refused}");
    kv.txn(txn(delete)).await.expect("a txn that only deletes");
    kv.delete_range(pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() })
        .await
        .expect("a deletion");
    assert!(client.get("key").await.expect("a read").is_some());
}

/// Fills the quota and recovers, twice. Fewer than `puts_max` puts may fit.
async fn scenario(cluster: &Cluster, puts_max: usize) {
    let clients: Vec<Client> = (0..cluster.len()).map(|member| cluster.client(member)).collect();
    let (first, last) = (&clients[0], &clients[clients.len() - 1]);
    first.put("small", vec![b'v'; 64]).await.expect("the first put has room");
    for _ in 0..2 {
        let puts = fill(first).await;
        println!("{puts} puts of {VALUE_BYTES} bytes");
        assert!(puts > 0 && puts < puts_max, "{puts} puts had room");
        let status = first.status().await.expect("a status");
        let alarmed = alarms(last).await;
        match clients.len() {
            1 => assert_eq!(alarmed, [status.header.as_ref().expect("a header").member_id]),
            // As with etcd, each member that applies too much may raise it.
            members => assert!((1..=members).contains(&alarmed.len()), "{alarmed:?}"),
        }
        assert_eq!(status.db_size_quota, 53_248);
        assert!(status.errors.iter().any(|error| error.contains("NOSPACE")), "{:?}", status.errors);
        for client in &clients {
            assert_only_reads_and_deletes(client).await;
        }
        for client in &clients {
            compact(client).await;
            defragment(client).await;
        }
        disarm(last).await;
        assert_eq!(alarms(first).await, [0; 0]);
        let put = || async { last.put("small", "v").await.ok() };
        eventually("a put after the alarm", put).await;
    }
}

#[tokio::test]
async fn a_quota_is_kept_and_left_as_with_etcd() {
    let mut etcd = Cluster::prepare(1, &[QUOTA]);
    etcd.members[0].binary = tool("etcd");
    etcd.start_all();
    etcd.wait_all().await;
    // etcd updates its size only at commits, ten times a second, so a faster machine overshoots
    // more.
    scenario(&etcd, PUTS_MAX).await;
    drop(etcd);
    for count in [1, 3] {
        scenario(&Cluster::running(count, &[QUOTA]).await, 8 * 53_248 / VALUE_BYTES).await;
    }
}

#[tokio::test]
async fn without_a_quota_there_is_no_alarm() {
    let cluster = Cluster::running(1, &["--quota-backend-bytes=-1"]).await;
    let client = cluster.client(0);
    for _ in 0..50 {
        client.put("key", vec![b'v'; VALUE_BYTES]).await.expect("no quota");
    }
    assert_eq!(alarms(&client).await, [0; 0]);
    assert_eq!(client.status().await.expect("a status").db_size_quota, -1);
}

/// Compacts without waiting for the garbage to be collected.
async fn compact_logically(client: &Client, revision: i64) {
    let request = pb::CompactionRequest { revision, physical: false };
    client.kv.clone().compact(request).await.expect("compacted");
}

/// Three quarters of the quota are live, and every third key is rewritten, so that no frame is half
/// dead. Then new keys do fill the quota.
#[tokio::test]
async fn garbage_raises_no_alarm_but_live_data_does() {
    for format in 1..=3 {
        let mut cluster = Cluster::prepare(1, &["--quota-backend-bytes=800000"]);
        cluster.members[0].flags.push(format!("--rusd-storage-format={format}"));
        cluster.start_all();
        cluster.wait_all().await;
        let client = Client::long_timeout(&cluster.members[0].client_url());
        let put = |key: usize| client.put(format!("k{key}"), vec![b'v'; 10_000]);
        for key in (0..60).chain((0..60).map(|number| number * 3 % 59)) {
            let revision = put(key).await.expect("the live data fits");
            if revision % 5 == 0 {
                compact_logically(&client, revision).await;
            }
        }
        compact(&client).await;
        let mut keys = 60;
        while let Ok(revision) = put(keys).await {
            keys += 1;
            assert!(keys <= 81, "{keys} keys fit in format {format}");
            compact_logically(&client, revision).await;
        }
        assert!(keys >= 70, "only {keys} keys fit in format {format}");
        assert_eq!(alarms(&client).await.len(), 1);
    }
}

/// Fills three quarters of the quota, and begins a snapshot that nobody reads. It is larger than
/// the buffers on its way, so it pins the history. Then overwrites and compacts these megabytes.
/// The snapshot must give way, with an error that says why, and no write may fail.
async fn assert_snapshot_gives_way(garbage_megabytes: usize) {
    let mut cluster = Cluster::running(1, &["--quota-backend-bytes=16000000"]).await;
    let url = cluster.members[0].client_url();
    let client = Client::long_timeout(&url);
    let put = |number: usize| client.put(format!("k{}", number % 12), vec![b'v'; 1_000_000]);
    for number in 0..12 {
        put(number).await.expect("there is room");
    }
    // Buffered bytes count as read, so a small window keeps the test short.
    let endpoint = Endpoint::from_shared(url).expect("a URL").initial_stream_window_size(64 << 10);
    let mut reader = Client::over(endpoint.connect_lazy());
    let snapshot = reader.maintenance.snapshot(pb::SnapshotRequest {}).await.expect("a stream");
    for number in 12..12 + garbage_megabytes {
        let revision = put(number).await.expect("garbage does not count");
        compact_logically(&client, revision).await;
    }
    assert_eq!(alarms(&client).await.len(), 0);
    cluster.members[0].process().wait_line("failed to send a snapshot to a client").await;
    let mut blobs = snapshot.into_inner();
    let error = loop {
        match blobs.message().await {
            Ok(blob) => assert!(blob.is_some(), "the snapshot looks complete"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.code(), tonic::Code::Unavailable);
    assert!(error.message().contains("a compaction waits"), "{error}");
}

#[tokio::test]
async fn a_snapshot_ends_before_the_garbage_that_it_holds_back_stops_writes() {
    assert_snapshot_gives_way(38).await;
}

/// The garbage is far from stopping writes, so only the minimum rate ends this snapshot.
#[tokio::test]
async fn a_snapshot_below_the_minimum_rate_ends_while_space_is_short() {
    assert_snapshot_gives_way(4).await;
}

#[tokio::test]
async fn a_physical_compaction_waits_for_a_snapshot_unless_that_has_stalled() {
    let cluster = Cluster::running(1, &[]).await;
    let [client, mut reader] =
        [(); 2].map(|()| Client::long_timeout(&cluster.members[0].client_url()));
    for _ in 0..20 {
        client.put("key", vec![b'v'; 1_000_000]).await.expect("a put");
    }
    let mut snapshot = reader.maintenance.snapshot(pb::SnapshotRequest {}).await.expect("a stream");
    let compacted_size = || async {
        compact(&client).await;
        client.status().await.expect("a status").db_size
    };
    assert!(compacted_size().await > 20_000_000);
    let read = async { while snapshot.get_mut().message().await.expect("a chunk").is_some() {} };
    assert!(tokio::join!(compacted_size(), read).0 < 2_000_000);
}

/// The follower replays five times its quota, and its garbage collection is throttled.
#[tokio::test]
async fn a_follower_catches_up_without_an_alarm() {
    let flags = ["--quota-backend-bytes=600000", "--election-timeout=5000"];
    let mut cluster = Cluster::running(3, &flags).await;
    let leader = cluster.wait_leader().await;
    let absent = (leader + 1) % 3;
    cluster.kill(absent);
    let client = Client::long_timeout(&cluster.members[leader].client_url());
    for number in 1..=60 {
        client.put("key", vec![number; 50_000]).await.expect("there is room");
        if number % 3 == 0 {
            compact(&client).await;
        }
    }
    cluster.members[absent].flags.push("--compaction-sleep-interval=1h".into());
    cluster.start(absent);
    let follower = Client::long_timeout(&cluster.members[absent].client_url());
    let value = eventually("the follower", || async { follower.get("key").await.ok()? }).await;
    assert!(value == vec![60; 50_000]);
    // Their cost exceeds the quota, so the follower must measure its store.
    for _ in 0..4 {
        let revision = follower.put("key", vec![0; 150_000]).await.expect("there is room");
        compact_logically(&follower, revision).await;
    }
    assert_eq!(alarms(&follower).await, [0; 0]);
}
