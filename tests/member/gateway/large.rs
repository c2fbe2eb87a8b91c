//! Gateway requests and responses of realistic sizes.

use crate::gateway::http_client::{ServerPair, post};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::fmt::Write;

fn put(value_bytes: usize) -> crate::gateway::http_client::HttpRequest {
    let value: Vec<u8> = (0..=255u8).cycle().take(value_bytes).collect();
    post("kv/put", format!("{{\"key\":\"YQ==\",\"value\":\"{}\"}}", STANDARD.encode(value)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_as_large_as_over_grpc() {
    let pair = ServerPair::start(&[]).await;
    assert_eq!(pair.same(put(1_500_000)).await.status, 200);
    assert!(pair.same(post("kv/range", "{\"key\":\"YQ==\"}")).await.body.len() > 2_000_000);
    for (bytes, status) in [(1_572_864, 400), (2_097_130, 400), (2_097_200, 429), (3_000_000, 429)]
    {
        assert_eq!(pair.same(put(bytes)).await.status, status, "{bytes}");
    }
    // A body this large isn't read completely, so the reported size is approximate.
    let [etcd, rusd] = pair.ports();
    for port in [etcd, rusd] {
        let reply = put(10_000_000).send(port).await;
        assert!(
            reply.status == 429
                && reply.body.contains("grpc: received message larger than max (100"),
            "{reply:?}"
        );
    }
}

/// A list is streamed while it is read, however long it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_20_000_keys_is_etcds() {
    const KEYS: usize = 20_000;
    let pair = ServerPair::start(&[]).await;
    for first in (0..KEYS).step_by(100) {
        let mut txn = String::new();
        for key in first..first + 100 {
            let (key, value) = (
                STANDARD.encode(format!("/registry/pods/{key:05}")),
                STANDARD.encode(vec![key as u8; key % 700]),
            );
            write!(txn, ",{{\"request_put\":{{\"key\":\"{key}\",\"value\":\"{value}\"}}}}")
                .expect("room");
        }
        assert_eq!(
            pair.same(post("kv/txn", format!("{{\"success\":[{}]}}", &txn[1..]))).await.status,
            200
        );
    }
    let list = pair.same(post("kv/range", "{\"key\":\"AA==\",\"range_end\":\"AA==\"}")).await.body;
    assert!(
        list.ends_with(&format!("\"count\":\"{KEYS}\"}}")) && list.len() > 10_000_000,
        "{}",
        list.len()
    );
    let sorted = "{\"key\":\"AA==\",\"range_end\":\"AA==\",\"sort_target\":\"KEY\",\"sort_order\":\"DESCEND\",\"limit\":5000}";
    assert!(pair.same(post("kv/range", sorted)).await.body.contains("\"more\":true"));
}
