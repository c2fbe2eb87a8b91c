//! Member removal: it is permanent, and the others don't wait for the removed member.

use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{
    self, CALM, QUICK, add, add_with_retry, grow, id_of, members, newcomer, remove,
    remove_with_retry, retry, start_joining, wait_equal,
};
use rusd_testkit::writer::Writer;
use std::time::{Duration, Instant};

const REMOVED_MESSAGE: &str = "the member has been permanently removed from the cluster";

/// Waits for a removed member to exit, and checks its log and exit code.
async fn must_leave(cluster: &mut Cluster, member: usize) -> Duration {
    let begin = Instant::now();
    let status = cluster.members[member].process().wait().await;
    let log = cluster.log(member);
    assert_eq!(status.code(), Some(0), "{log}");
    assert!(
        log.contains(REMOVED_MESSAGE)
            && log.contains("move it aside")
            && log.contains("\"revision\":"),
        "{log}"
    );
    cluster.kill(member);
    begin.elapsed()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_goes_and_never_returns() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let leader = cluster.wait_leader().await;
    let victim = (leader + 1) % 3;
    let id = id_of(&cluster, leader, victim).await;
    // The request goes to the member being removed. It responds, then exits.
    remove(&cluster, victim, id).await.expect("removed");
    println!("left after {:?}", must_leave(&mut cluster, victim).await);
    let rest: Vec<usize> = (0..3).filter(|member| *member != victim).collect();
    for member in &rest {
        retry("a write", || async { cluster.client(*member).put("k", "v").await }).await;
        assert_eq!(members(&cluster.client(*member)).await.expect("it lists").len(), 2);
    }
    cluster.start(victim);
    assert_eq!(cluster.members[victim].process().wait().await.code(), Some(1));
    assert!(cluster.log(victim).contains(REMOVED_MESSAGE));
    assert!(cluster.log(victim).contains("\"revision\":1"), "{}", cluster.log(victim));
    cluster.kill(victim);

    // A new member at the same address gets another id, and needs an empty data dir.
    let new = add_with_retry(&cluster, rest[0], victim, false).await;
    assert_ne!(new, id);
    cluster.start(victim);
    assert_eq!(
        cluster.members[victim].process().wait().await.code(),
        Some(1),
        "its old data dir doesn't become the new member's"
    );
    cluster.kill(victim);
    std::fs::remove_dir_all(&cluster.members[victim].data_dir).expect("it was there");
    cluster.members[victim].flags.push("--initial-cluster-state=existing".into());
    start_joining(&mut cluster, victim, &rest);
    cluster.wait_ready(victim).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
}

/// An id is made from the peer URLs and the current second.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_can_be_added_again_at_once() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    let learner = cluster.add(&[]);
    let mut ids = std::collections::HashSet::new();
    for _ in 0..5 {
        let id = add(&cluster, 0, learner, true).await.expect("added");
        assert!(ids.insert(id), "{id:x} has returned");
        remove(&cluster, 0, id).await.expect("removed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offline_member_learns_of_its_removal() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let leader = cluster.wait_leader().await;
    let (killed, stopped) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = id_of(&cluster, leader, killed).await;
    cluster.kill(killed);
    remove_with_retry(&cluster, leader, id).await;
    cluster.start(killed);
    must_leave(&mut cluster, killed).await;

    // Two members are left. Removing a paused one would depend on the leader's lease, so add a
    // third first.
    let third = grow(&mut cluster, leader, &QUICK, &[leader, stopped]).await;
    let id = id_of(&cluster, leader, stopped).await;
    cluster.stop(stopped);
    remove_with_retry(&cluster, leader, id).await;
    cluster.resume(stopped);
    must_leave(&mut cluster, stopped).await;
    wait_equal(&cluster, &[leader, third]).await;
}

/// A member was down while another was replaced. It rejoins the current membership.
#[tokio::test(flavor = "multi_thread")]
async fn an_offline_member_finds_the_new_members() {
    let mut cluster = Cluster::running(3, &QUICK).await;
    let leader = cluster.wait_leader().await;
    let (away, goes) = ((leader + 1) % 3, (leader + 2) % 3);
    let going = id_of(&cluster, leader, goes).await;
    cluster.kill(away);
    let new = grow(&mut cluster, leader, &QUICK, &[leader, away, goes]).await;
    remove_with_retry(&cluster, leader, going).await;
    must_leave(&mut cluster, goes).await;
    cluster.start(away);
    cluster.wait_ready(away).await;
    wait_equal(&cluster, &[leader, away, new]).await;
    // Its vote counts in the new cluster of three: without the old leader, it and the new
    // member are a quorum.
    cluster.kill(leader);
    retry("a write without the old leader", || async { cluster.client(away).put("k", "v").await })
        .await;
    assert_eq!(cluster.client(new).get("k").await.expect("it reads"), Some(b"v".to_vec()));
}

/// A leader that is removed transfers leadership first.
#[tokio::test(flavor = "multi_thread")]
async fn removing_the_leader_leaves_no_gap() {
    let mut cluster = Cluster::running(3, &CALM).await;
    let writer = Writer::start(&cluster);
    let mut left = vec![0, 1, 2];
    for size in [3, 2] {
        let leader = cluster.wait_leader().await;
        let id = id_of(&cluster, leader, leader).await;
        let asked = if size == 3 {
            leader
        } else {
            *left.iter().find(|member| **member != leader).expect("two are left")
        };
        remove(&cluster, asked, id).await.expect("removed");
        must_leave(&mut cluster, leader).await;
        left.retain(|member| *member != leader);
    }
    let written = writer.stop().await;
    assert_eq!(written.failed, []);
    println!("{} writes, longest gap {:?}", written.acknowledged.len(), written.gap);
    assert!(
        written.gap < Duration::from_secs(5),
        "an election timeout was waited for: {:?}",
        written.gap
    );
    written.must_be_at(&cluster.client(left[0])).await;
    assert_eq!(members(&cluster.client(left[0])).await.expect("it lists").len(), 1);
}

/// A member that was added and never started can be removed, and its address can be used again.
#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_member_costs_nothing() {
    let mut cluster = Cluster::running(1, &QUICK).await;
    let typo = newcomer(&mut cluster, &QUICK);
    let id = add(&cluster, 0, typo, false).await.expect("added");
    for number in 0..50 {
        cluster.client(0).put(format!("k{number}"), "v").await.expect("a cluster of one");
    }
    // This also works after a restart, because the state records that the new member hasn't joined
    // yet.
    cluster.kill(0);
    cluster.start(0);
    cluster.wait_ready(0).await;
    cluster.client(0).put("again", "v").await.expect("a cluster of one");
    let shown = members(&cluster.client(0)).await.expect("it lists");
    assert!(
        shown.iter().any(|member| member.id == id && !member.is_learner && member.name.is_empty()),
        "{shown:?}"
    );
    remove(&cluster, 0, id).await.expect("removed");
    let right = grow(&mut cluster, 0, &QUICK, &[0]).await;
    wait_equal(&cluster, &[0, right]).await;
    // The mistyped member was removed before it ever started, so it must not join any more.
    start_joining(&mut cluster, typo, &[0, right]);
    assert_eq!(cluster.members[typo].process().wait().await.code(), Some(1));
    cluster.kill(typo);
    eventually("a write", || async {
        operator::members(&cluster.client(0)).await.ok().filter(|members| members.len() == 2)
    })
    .await;
}
