//! Members switch from etcd to rusd one at a time without `--rusd-take-over`, as static pods do.

use crate::etcd_files::dataset::etcd_cluster;
use rusd::pb::etcdserverpb::watch_request::RequestUnion;
use rusd::pb::etcdserverpb::{CompactionRequest, WatchCreateRequest, WatchRequest};
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::{eventually, rusd, tool};
use std::path::PathBuf;

async fn replace(cluster: &mut Cluster, member: usize, binary: PathBuf) {
    cluster.terminate(member).await;
    cluster.members[member].binary = binary;
    cluster.start(member);
}

async fn put(cluster: &Cluster, member: usize, key: &str) -> i64 {
    eventually("a write", || async { cluster.client(member).put(key, "1").await.ok() }).await
}

async fn waits_for_a_quorum(cluster: &Cluster, member: usize) {
    let waiting = || cluster.log(member).contains("waiting until 2 of the 3 voters run rusd");
    eventually("the member waits", || async { waiting().then_some(()) }).await;
}

/// Compacts through the leader while a follower is paused, and at once watches on that follower.
async fn a_lagging_member_cancels_a_compacted_watch(cluster: &mut Cluster) {
    let leader = cluster.wait_leader().await;
    let follower = (leader + 1) % 3;
    let (first, last) = (put(cluster, leader, "k").await, put(cluster, leader, "k").await);
    let mut client = Client::long_timeout(&cluster.members[follower].client_url());
    client.get("k").await.expect("it has both revisions");
    let (sender, mut requests) = tokio::sync::mpsc::unbounded_channel();
    let requests = futures::stream::poll_fn(move |context| requests.poll_recv(context));
    let mut responses = client.watch.watch(requests).await.expect("a stream").into_inner();
    cluster.stop(follower);
    let create =
        WatchCreateRequest { key: "k".into(), start_revision: first, ..Default::default() };
    let mut kv = Client::long_timeout(&cluster.members[leader].client_url()).kv;
    kv.compact(CompactionRequest { revision: last, physical: false }).await.expect("compacted");
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    sender.send(request).expect("it is open");
    cluster.resume(follower);
    assert!(responses.message().await.expect("a response").expect("it is open").created);
    let next = responses.message().await.expect("a response").expect("it is open");
    assert_eq!((next.canceled, next.compact_revision, next.events.len()), (true, last, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn etcd_can_return_until_a_quorum_runs_rusd() {
    let mut cluster = etcd_cluster(3, &[]);
    cluster.start_all();
    cluster.wait_all().await;
    put(&cluster, 0, "before").await;
    replace(&mut cluster, 0, rusd()).await;
    waits_for_a_quorum(&cluster, 0).await;
    replace(&mut cluster, 0, tool("etcd")).await;
    put(&cluster, 0, "rolled back").await;

    replace(&mut cluster, 0, rusd()).await;
    waits_for_a_quorum(&cluster, 0).await;
    put(&cluster, 1, "by two etcds").await;
    replace(&mut cluster, 1, rusd()).await;
    put(&cluster, 0, "by two rusds").await;
    replace(&mut cluster, 2, rusd()).await;
    cluster.wait_all().await;
    for (member, host) in cluster.members.iter_mut().enumerate() {
        let client = Client::long_timeout(&host.client_url());
        for key in ["before", "rolled back", "by two etcds", "by two rusds"] {
            assert!(client.get(key).await.expect("a read").is_some(), "{key} on {member}");
        }
        // Bitnami's entrypoint waits for this line.
        let met = "established TCP streaming connection with remote peer";
        host.process().wait_line(met).await;
    }
    a_lagging_member_cancels_a_compacted_watch(&mut cluster).await;
}
