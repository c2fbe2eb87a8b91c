//! Leader failover: a killed leader is replaced immediately, an unresponsive one only after the
//! election timeout.

use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{id_of, members, promote, remove, retry, wait_equal};
use rusd_testkit::writer::Writer;
use std::time::Duration;

const LEADER_EXITED: &str = "leader is down (peer port closed)";

/// Waits for a leader other than `old`.
async fn successor(cluster: &Cluster, old: usize) -> usize {
    eventually("another leader", || async {
        cluster.leader().await.filter(|leader| *leader != old)
    })
    .await
}

/// With these flags no timer could replace the leader within ten seconds.
#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_without_waiting() {
    for count in [3, 5] {
        let mut cluster =
            Cluster::running(count, &["--heartbeat-interval=1000", "--election-timeout=40000"])
                .await;
        let first = cluster.wait_leader().await;
        let writer = Writer::start(&cluster);
        let mut dead = first;
        for _ in 0..count / 2 {
            cluster.kill(dead);
            dead = successor(&cluster, dead).await;
            retry("a write", || async { cluster.client(dead).put("k", "v").await }).await;
        }
        assert!(cluster.log(dead).contains(LEADER_EXITED));
        let written = writer.stop().await;
        assert!(written.gap < Duration::from_secs(9), "no write was taken for {:?}", written.gap);
        println!("{count} members: no write was taken for {:?}", written.gap);
        let alive: Vec<usize> =
            (0..count).filter(|member| cluster.members[*member].process.is_some()).collect();
        wait_equal(&cluster, &alive).await;
        written.must_be_at(&cluster.client(dead)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_leader_is_not_taken_for_dead() {
    let mut cluster = Cluster::running(3, &[]).await;
    let leader = cluster.wait_leader().await;
    cluster.stop(leader);
    let next = successor(&cluster, leader).await;
    cluster.resume(leader);
    retry("a write", || async { cluster.client(next).put("k", "v").await }).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    assert!((0..3).all(|member| !cluster.log(member).contains(LEADER_EXITED)));
}

/// The requests start while the follower still takes the paused member for the leader.
#[tokio::test(flavor = "multi_thread")]
async fn requests_to_a_paused_leader_are_served_by_its_successor() {
    let mut cluster = Cluster::running(3, &["--strict-reconfig-check=false"]).await;
    let leader = cluster.wait_leader().await;
    let follower = (leader + 1) % 3;
    let id = id_of(&cluster, follower, leader).await;
    let voter = id_of(&cluster, follower, follower).await;
    let client = Client::long_timeout(&cluster.members[follower].client_url());
    retry("a write", || async { client.put("k", "v").await }).await;
    cluster.stop(leader);
    let (read, removed, promoted) = tokio::join!(
        client.get("k"),
        remove(&cluster, follower, id),
        promote(&cluster, follower, voter)
    );
    assert_eq!(
        promoted.expect_err("it votes already").message(),
        "etcdserver: can only promote a learner member"
    );
    assert_eq!(read.expect("a read").as_deref(), Some(b"v".as_slice()));
    removed.expect("a removal");
    let left = eventually("two members", || async {
        members(&client).await.ok().filter(|left| left.len() == 2)
    })
    .await;
    assert!(left.iter().all(|member| member.id != id), "{left:?}");
}
