//! The backend quota and NOSPACE alarm, with the size that etcd's own tests use: 13 pages.

use super::{alarms, compact, defragment, disarm, is_refused};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::{eventually, tool};
use rusd::pb::etcdserverpb as pb;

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
