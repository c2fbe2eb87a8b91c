//! New voters: one counts towards a leader's quorum at once, but in an election only once it has
//! joined.

use crate::bridge;
use crate::histories::{STEADY, must_exit, must_have, put};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{
    add_with_retry, http, id_of, newcomer, remove_with_retry, start_joining, wait_equal,
};
use std::time::Duration;

/// Removes the last of three members, and adds it again with an empty data dir, but doesn't start
/// it.
async fn prepare_replacement(cluster: &mut Cluster) {
    let old = id_of(cluster, 0, 2).await;
    cluster.kill(2);
    std::fs::remove_dir_all(&cluster.members[2].data_dir).expect("it was there");
    remove_with_retry(cluster, 0, old).await;
    add_with_retry(cluster, 0, 2, false).await;
    cluster.members[2].flags.push("--initial-cluster-state=existing".into());
}

/// Waits until these members say why they elect no leader.
async fn must_wait_for_all_voters(cluster: &Cluster, members: &[usize]) {
    let says_why = |member: &usize| cluster.log(*member).contains("waiting for all voters");
    eventually("an explanation", || async { members.iter().all(says_why).then_some(()) }).await;
}

/// The follower misses the first start of m2, which is an initial member or an added one.
#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_member_that_looks_new_elects_no_leader_without_its_writes() {
    for is_added in [false, true] {
        let mut cluster = Cluster::prepare(3, &STEADY);
        (0..2).for_each(|member| cluster.start(member));
        cluster.wait_all().await;
        if is_added {
            std::fs::create_dir_all(&cluster.members[2].data_dir).expect("a directory");
            prepare_replacement(&mut cluster).await;
        }
        wait_equal(&cluster, &[0, 1]).await;
        let leader = cluster.wait_leader().await;
        let follower = 1 - leader;
        cluster.terminate(follower).await;
        cluster.start(2);
        put(&cluster, 2, "acknowledged").await;
        [leader, 2].into_iter().for_each(|member| cluster.kill(member));
        std::fs::remove_dir_all(&cluster.members[2].data_dir).expect("it was there");
        cluster.start(follower);
        let url = cluster.members[follower].peer_url();
        eventually("a peer port", || http(&url, "/members")).await;
        cluster.start(2);
        must_wait_for_all_voters(&cluster, &[follower, 2]).await;
        cluster.start(leader);
        must_have(&cluster, &[0, 1], &["acknowledged"]).await;
        must_exit(&mut cluster, 2, "another data dir").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replacement_that_starts_after_a_second_failure_needs_the_leader() {
    for kills_leader in [true, false] {
        let mut cluster = Cluster::running(3, &STEADY).await;
        put(&cluster, 0, "kept").await;
        prepare_replacement(&mut cluster).await;
        wait_equal(&cluster, &[0, 1]).await;
        let leader = cluster.wait_leader().await;
        let dead = if kills_leader { leader } else { 1 - leader };
        cluster.kill(dead);
        start_joining(&mut cluster, 2, &[0, 1]);
        if kills_leader {
            must_wait_for_all_voters(&cluster, &[1 - dead, 2]).await;
            [2, 1 - dead].into_iter().for_each(|member| cluster.kill(member));
            cluster.members[1 - dead].flags.push("--force-new-cluster".into());
            cluster.start(1 - dead);
        }
        put(&cluster, 1 - dead, "new").await;
        must_have(&cluster, &[if kills_leader { 1 - dead } else { 2 }], &["kept", "new"]).await;
    }
}

/// Three voters and a pending one, of which one is removed and another one dies.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_leaves_no_voter_pending_that_a_majority_needs() {
    let mut cluster = Cluster::running(3, &STEADY).await;
    let new = newcomer(&mut cluster, &STEADY);
    add_with_retry(&cluster, 0, new, false).await;
    let removed = id_of(&cluster, 0, 2).await;
    cluster.kill(2);
    remove_with_retry(&cluster, cluster.wait_leader().await, removed).await;
    // The promotion is an entry of its own, which follows the removal.
    let is_promoted =
        || (0..2).any(|member| cluster.log(member).contains("promoted a pending voter early"));
    eventually("the promotion", || async { is_promoted().then_some(()) }).await;
    put(&cluster, 0, "kept").await;
    wait_equal(&cluster, &[0, 1]).await;
    cluster.make_leader(0).await;
    cluster.kill(1);
    start_joining(&mut cluster, new, &[0, 1]);
    put(&cluster, 0, "new").await;
    must_have(&cluster, &[0, new], &["kept", "new"]).await;
}

/// The new member has only the beginning of the log, in which its address is that of the member
/// that it replaces. The follower doesn't know it yet.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_outlasts_the_crash_of_the_others_during_its_join() {
    let mut cluster = Cluster::prepare(3, &STEADY);
    bridge::disable_tunnels(&mut cluster, 2);
    let bridge = bridge::before(&mut cluster, 2).await;
    cluster.start_all();
    cluster.wait_all().await;
    for _ in 0..12 {
        cluster.client(0).put("large", vec![7; 500_000]).await.expect("a put");
    }
    prepare_replacement(&mut cluster).await;
    let leader = cluster.wait_leader().await;
    cluster.kill(1 - leader);
    let before = bridge.bytes();
    bridge.shape(Duration::ZERO, 1_000_000);
    start_joining(&mut cluster, 2, &[0, 1]);
    eventually("a part of the log", || async {
        (bridge.bytes() - before > 2_000_000).then_some(())
    })
    .await;
    cluster.kill(leader);
    bridge.shape(Duration::ZERO, 0);
    cluster.start(1 - leader);
    must_wait_for_all_voters(&cluster, &[1 - leader]).await;
    cluster.start(leader);
    put(&cluster, 1 - leader, "new").await;
    must_have(&cluster, &[2], &["new"]).await;
}
