//! Slow shutdown: the member logs what it waits for, and a second signal skips the wait without
//! losing acknowledged writes.

use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{WatchCreateRequest, WatchRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use tokio_stream::StreamExt;

#[tokio::test]
async fn a_second_signal_skips_the_grace_period_and_loses_nothing() {
    for count in [1, 3] {
        let mut cluster = Cluster::running(count, &[]).await;
        let leader = cluster.wait_leader().await;
        let client = Client::long_timeout(&cluster.members[leader].client_url());
        // A watch never closes by itself, so the member waits for its client.
        let create = WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let input = tokio_stream::once(request).chain(tokio_stream::pending());
        let _watch = client.watch.clone().watch(input).await.expect("a stream");
        client.put("k", count.to_string()).await.expect("a put");

        let process = cluster.members[leader].process();
        process.signal(libc::SIGINT);
        let waits = "still shutting down: waiting for client requests to finish";
        eventually("it says what it waits for", || async {
            process.log().contains(waits).then_some(())
        })
        .await;
        process.signal(libc::SIGINT);
        assert_eq!(process.wait().await.code(), Some(0), "{count} members");
        let log = process.log();
        assert!(
            log.contains("received another signal; shutting down without waiting")
                && log.contains("closed the member"),
            "{log}"
        );

        cluster.kill(leader);
        cluster.start(leader);
        cluster.wait_ready(leader).await;
        let client = Client::long_timeout(&cluster.members[leader].client_url());
        assert_eq!(client.get("k").await.expect("a read"), Some(count.to_string().into_bytes()));
    }
}
