//! What clients keep when the leader of three members is killed, and then all of them.

use crate::services::{grant, next, put_with_lease, watch};
use rusd::pb::etcdserverpb as pb;
use rusd::pb::mvccpb::event::EventType;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::operator::{CALM, leadership, retry, wait_equal};
use rusd_testkit::writer::Writer;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_watches_and_leases_survive_a_killed_leader() {
    let mut cluster = Cluster::running(3, &CALM).await;
    let (leader, term) = leadership(&cluster).await;
    let mut client = Client::long_timeout(&cluster.members[(leader + 1) % 3].client_url());
    let writer = Writer::start(&cluster);
    let id = grant(&client, 600).await;
    put_with_lease(&client, "leased", id).await;
    let (_requests, mut events) = watch(&client, "leased", 0).await;

    cluster.kill(leader);
    retry("a write without the old leader", || client.put("after", "failover")).await;
    assert!(leadership(&cluster).await.1 > term);
    client.lease.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("the lease exists");
    assert_eq!(next(&mut events).await.events[0].r#type(), EventType::Delete);
    let written = writer.stop().await;
    assert!(!written.acknowledged.is_empty());

    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.start_all();
    cluster.wait_all().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let old_leader = Client::long_timeout(&cluster.members[leader].client_url());
    assert_eq!(old_leader.get("after").await.expect("a read"), Some("failover".into()));
    written.must_be_at(&old_leader).await;
}
