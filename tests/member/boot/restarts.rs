//! What outlasts an orderly restart.

use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{WatchCreateRequest, WatchRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, operator};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_watcher_learns_where_to_resume() {
    let mut cluster = Cluster::running(1, &[]).await;
    let mut client = Client::long_timeout(&cluster.members[0].client_url());
    let create = WatchCreateRequest { key: "idle".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let watch = client.watch.watch(tokio_stream::once(create)).await;
    let mut responses = watch.expect("a stream").into_inner();
    assert!(responses.message().await.expect("no error").expect("a response").created);
    let revision = client.put("other", "v").await.expect("a put");
    cluster.members[0].process().signal(libc::SIGTERM);
    let progress = responses.message().await.expect("no error").expect("a response");
    assert_eq!((progress.header.expect("a header").revision, progress.events.len()), (revision, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_times_of_revisions_survive() {
    let mut cluster = Cluster::running(1, &[]).await;
    let url = cluster.members[0].client_url();
    let oldest =
        async || operator::http(&url, "/rusd/revisions").await?["revisions"][0][1].as_i64();
    assert_eq!(eventually("a sample", oldest).await, 1);
    Client::long_timeout(&url).put("k", "v").await.expect("a put");
    assert!(cluster.terminate(0).await.success());
    cluster.members[0].flags.push("--auto-compaction-retention=2s".into());
    cluster.start(0);
    cluster.members[0].process().wait_line("auto compaction").await;
    assert_eq!(oldest().await, Some(1));
}
