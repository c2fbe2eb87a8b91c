//! Networks that damage peer messages, or lose only the large ones.

use crate::bridge::{self, Bridge};
use rusd::pb::etcdserverpb::RangeRequest;
use rusd_testkit::client::{Client, channel};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{retry, wait_equal};
use std::time::Duration;

/// Starts three members behind bridges, with member 0 as the leader.
async fn bridged(flags: &[&str]) -> (Cluster, Vec<Bridge>) {
    let mut cluster = Cluster::prepare(3, flags);
    for member in 0..3 {
        bridge::disable_tunnels(&mut cluster, member);
    }
    let bridges = bridge::before_all(&mut cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    (cluster, bridges)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_write_is_sent_again_and_applied_once() {
    let (cluster, bridges) = bridged(&["--election-timeout=20000"]).await;
    let follower = Client::long_timeout(&cluster.members[1].client_url());
    // It is damaged when it is forwarded, and then in an append to each follower.
    for (round, bridge) in (1..).zip(&bridges) {
        let value = format!("replicas={round}");
        bridge.flip_once(&value);
        follower.put("key", value.clone()).await.expect("the client notices nothing");
        for member in 0..3 {
            let read = || async {
                let request = RangeRequest { key: "key".into(), ..Default::default() };
                cluster.client(member).kv.range(request).await
            };
            let kv = retry("a read", read).await.into_inner().kvs.remove(0);
            assert_eq!((&kv.value[..], kv.version), (value.as_bytes(), round), "member {member}");
        }
        assert_eq!(bridge.cuts(), 1, "a bit was flipped");
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_entries_are_lost_gives_way() {
    const LOST: &str = "too large for the path";
    let (cluster, bridges) = bridged(&[]).await;
    for bridge in &bridges {
        bridge.swallow(LOST);
    }
    eventually("a lost entry", || async {
        // The client leaves early, so that the write does not go to the next leader too.
        if let Some(leader) = cluster.leader().await {
            let url = cluster.members[leader].client_url();
            let client = Client::over(channel(&url, Duration::from_millis(300)));
            client.put("key", LOST).await.expect_err("it cannot commit");
        }
        bridges.iter().any(|bridge| bridge.cuts() > 0).then_some(())
    })
    .await;
    for member in 0..3 {
        let client = cluster.client(member);
        eventually("a write", || async { client.put("key", "small").await.ok() }).await;
    }
}
