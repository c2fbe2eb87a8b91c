//! Metrics for peers, for clients, and for linearizable reads that no quorum confirmed.

use futures::StreamExt;
use rusd::pb::etcdserverpb::{RangeRequest, WatchCreateRequest, WatchRequest, watch_request};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{QUICK, id_of, leadership, retry, wait_equal};

/// The value of one series; `None` if there is no such series.
pub async fn value(cluster: &Cluster, member: usize, series: &str) -> Option<f64> {
    cluster.metric(member, series).await
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_and_failed_reads_are_counted() {
    let cluster = &mut Cluster::running(3, &QUICK).await;
    // The leader must not change, so that it is the one that sends the value to both followers.
    let leader = loop {
        let before = leadership(cluster).await;
        let client = Client::long_timeout(&cluster.members[before.0].client_url());
        retry("a put", || async { client.put("k", "v".repeat(10_000)).await }).await;
        wait_equal(cluster, &[0, 1, 2]).await;
        if leadership(cluster).await == before {
            break before.0;
        }
    };
    let local = id_of(cluster, leader, leader).await;
    for other in (0..3).filter(|member| *member != leader) {
        let remote = id_of(cluster, leader, other).await;
        for family in ["etcd_network_known_peers", "etcd_network_active_peers"] {
            let series = format!("{family}{{Local=\"{local:x}\",Remote=\"{remote:x}\"}}");
            eventually(&series, || async {
                (value(cluster, leader, &series).await? == 1.0).then_some(())
            })
            .await;
        }
        let sent = format!("etcd_network_peer_sent_bytes_total{{To=\"{remote:x}\"}}");
        eventually(&sent, || async {
            (value(cluster, leader, &sent).await? >= 10_000.0).then_some(())
        })
        .await;
        let received = format!("etcd_network_peer_received_bytes_total{{From=\"{local:x}\"}}");
        eventually(&received, || async {
            (value(cluster, other, &received).await? >= 10_000.0).then_some(())
        })
        .await;
    }
    // A follower forwards writes to the leader.
    eventually("a follower that forwards", || async {
        let leader = cluster.leader().await?;
        let follower = (leader + 1) % 3;
        let sent = format!(
            "etcd_network_peer_sent_bytes_total{{To=\"{:x}\"}}",
            id_of(cluster, follower, leader).await
        );
        let before = value(cluster, follower, &sent).await?;
        cluster.client(follower).put("k", "v".repeat(10_000)).await.ok()?;
        (value(cluster, follower, &sent).await? >= before + 10_000.0).then_some(())
    })
    .await;
    let leader = cluster.wait_leader().await;
    let client = Client::long_timeout(&cluster.members[leader].client_url());
    for other in (0..3).filter(|member| *member != leader) {
        cluster.stop(other);
    }
    let reads = (0..5).map(|_| client.get("k"));
    assert!(
        futures::future::join_all(reads).await.iter().all(Result::is_err),
        "no quorum confirms them"
    );
    // All reads shared one ReadIndex batch.
    assert_eq!(value(cluster, leader, "etcd_server_slow_read_indexes_total").await, Some(1.0));
    for other in (0..3).filter(|member| *member != leader) {
        cluster.resume(other);
    }
    let failed = "etcd_server_read_indexes_failed_total";
    loop {
        let leader = cluster.wait_leader().await;
        let follower = (leader + 1) % 3;
        cluster.stop(leader);
        // etcd would let it fail.
        let read = Client::long_timeout(&cluster.members[follower].client_url())
            .kv
            .clone()
            .range(get("k"))
            .await;
        cluster.resume(leader);
        read.expect("the next leader confirms it");
        // The leader may have been replaced before the read began.
        if value(cluster, follower, failed).await >= Some(1.0) {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_metrics_show_writers_and_slow_watchers() {
    let cluster = &mut Cluster::running(1, &[]).await;
    let client = cluster.client(0);
    for _ in 0..7 {
        client.put("secret-key", "v".repeat(1000)).await.expect("it is written");
    }
    let of = |family: &str, user: &str| {
        format!("rusd_client_{family}{{client=\"127.0.0.1\",user=\"{user}\"}}")
    };
    assert_eq!(value(cluster, 0, &of("writes_total", "")).await, Some(7.0));
    assert!(value(cluster, 0, &of("written_bytes_total", "")).await > Some(7000.0));

    // A watch whose client doesn't read: events beyond the flow-control window queue up in the
    // member.
    let create = WatchCreateRequest { key: "secret-key".into(), ..Default::default() };
    let request =
        WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    let mut events = client.watch.clone().watch(requests).await.expect("a stream").into_inner();
    assert!(events.message().await.expect("an answer").expect("an answer").created);
    eventually("events that wait", || async {
        cluster.client(0).put("secret-key", "v".repeat(100_000)).await.expect("it is written");
        value(cluster, 0, &of("waiting_events", "")).await.filter(|waiting| *waiting > 1.0)
    })
    .await;
    let taken = "rusd_watch_delay_seconds_count{watch=\"kept_up\"}";
    let (before, last) = (
        value(cluster, 0, taken).await,
        client.put("secret-key", "").await.expect("it is written"),
    );
    assert!(before > Some(0.0));
    while events
        .message()
        .await
        .expect("an event")
        .expect("an event")
        .header
        .is_none_or(|header| header.revision < last)
    {}
    assert!(value(cluster, 0, taken).await > before);
    assert_eq!(value(cluster, 0, &of("waiting_events", "")).await, None);
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}
