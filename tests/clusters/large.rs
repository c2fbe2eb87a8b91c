//! Requests of the largest allowed size, sent through a follower.

use rusd::pb::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op};
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::values::incompressible;
use rusd_testkit::{TEST_TIMEOUT, eventually};

const REQUEST_BYTES_MAX: usize = 32 << 20;

async fn follower(cluster: &Cluster) -> usize {
    let leader = cluster.wait_leader().await;
    (0..cluster.len()).find(|member| *member != leader).expect("there are others")
}

/// A transaction just below the largest limit that the flag accepts is forwarded, replicated,
/// applied, and read from the log again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_request_is_taken_everywhere() {
    // The request timeout is 5 s plus two election timeouts. A busy machine needs part of that to
    // write this on three members.
    let mut cluster = Cluster::running(
        3,
        &["--election-timeout=25000", &format!("--max-request-bytes={REQUEST_BYTES_MAX}")],
    )
    .await;
    let follower = follower(&cluster).await;
    let client = Client::over(channel(&cluster.members[follower].client_url(), TEST_TIMEOUT));
    let part = |number: u8, bytes: usize| {
        let put = PutRequest {
            key: format!("part/{number}").into(),
            value: incompressible(number, bytes).into(),
            ..Default::default()
        };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    };
    let txn = |bytes| TxnRequest {
        success: (0..8).map(|number| part(number, bytes)).collect(),
        ..Default::default()
    };
    let refused = client
        .kv
        .clone()
        .txn(txn(REQUEST_BYTES_MAX / 8))
        .await
        .expect_err("with its keys it is too large");
    assert_eq!(refused.message(), "etcdserver: request is too large");
    let bytes = REQUEST_BYTES_MAX / 8 - 50;
    client.kv.clone().txn(txn(bytes)).await.expect("it is small enough");
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.start_all();
    cluster.wait_all().await;
    for (member, host) in cluster.members.iter().enumerate() {
        let client = Client::over(channel(&host.client_url(), TEST_TIMEOUT));
        let value = eventually("a read", || async { client.get("part/7").await.ok() })
            .await
            .expect("it is there");
        assert!(
            value == incompressible(7_u8, bytes).into_bytes(),
            "member {member} has {} bytes",
            value.len()
        );
    }
}
