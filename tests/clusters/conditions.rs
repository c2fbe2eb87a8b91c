//! Slow disks, high latency and low bandwidth. `make bench MODE=envelope` compares a whole grid
//! of them with etcd; these are its worst cases.
//!
//! The election timeout is long, so that a busy machine causes no election. The delays are scaled
//! to match.

use crate::alerts::faulty;
use crate::bridge::{self, Bridge};
use crate::metrics::value;
use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::Client;
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{id_of, leadership, retry, wait_equal};
use rusd_testkit::values::incompressible;
use std::time::Duration;

const FLAGS: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=3000"];

fn client(cluster: &Cluster, member: usize) -> Client {
    Client::long_timeout(&cluster.members[member].client_url())
}

/// Each sync takes longer than a quarter of the election timeout.
#[tokio::test(flavor = "multi_thread")]
async fn slow_disks_elect_a_leader_in_one_term() {
    let mut cluster = Cluster::prepare(3, &FLAGS);
    let Some(disks) = (0..3).map(|member| faulty(&mut cluster, member)).collect::<Option<Vec<_>>>()
    else {
        return;
    };
    cluster.start_all();
    cluster.wait_all().await;
    let (old, term) = leadership(&cluster).await;
    disks.iter().for_each(|disk| disk.slow(Duration::from_millis(1200)));
    cluster.kill(old);
    let survivor = client(&cluster, (old + 1) % 3);
    retry("a write", || survivor.put("k", "v")).await;
    assert_eq!(leadership(&cluster).await.1, term + 1);
}

/// The target takes longer to persist its vote than the others' election timeout.
#[tokio::test(flavor = "multi_thread")]
async fn leadership_moves_to_a_member_with_a_slow_disk() {
    let mut cluster = Cluster::prepare(3, &["--heartbeat-interval=100", "--election-timeout=2000"]);
    let Some(disks) = (0..3).map(|member| faulty(&mut cluster, member)).collect::<Option<Vec<_>>>()
    else {
        return;
    };
    cluster.start_all();
    cluster.wait_all().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let (leader, term) = leadership(&cluster).await;
    let target = (leader + 1) % 3;
    let target_id = id_of(&cluster, leader, target).await;
    disks[target].slow(Duration::from_millis(3100));
    // The request may time out, but the leader transfer continues.
    let _ = client(&cluster, leader)
        .maintenance
        .clone()
        .move_leader(pb::MoveLeaderRequest { target_id })
        .await;
    let won = format!("elected leader {target_id:x} at term {}", term + 1);
    eventually("the target's election", || async {
        cluster.log(leader).contains(&won).then_some(())
    })
    .await;
}

/// A round trip takes several heartbeat intervals, and longer than etcd's ReadIndex retry interval.
#[tokio::test(flavor = "multi_thread")]
async fn distant_members_keep_their_leader_and_serve() {
    let mut cluster = Cluster::prepare(3, &FLAGS);
    let bridges = bridge::before_all(&mut cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    let (leader, term) = leadership(&cluster).await;
    bridges.iter().for_each(|bridge| bridge.shape(Duration::from_millis(700), 0));
    let follower = (leader + 1) % 3;
    let far = client(&cluster, follower);
    far.lease
        .clone()
        .lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 })
        .await
        .expect("a lease");
    // Together the reads take longer than two election timeouts, in which nothing is written.
    for _ in 0..5 {
        for client in [&far, &client(&cluster, leader)] {
            assert_eq!(client.get("k").await.expect("a linearizable read"), None);
        }
    }
    let renewals = tokio_stream::iter([7, 8].map(|id| pb::LeaseKeepAliveRequest { id }));
    let mut renewed =
        far.lease.clone().lease_keep_alive(renewals).await.expect("a stream").into_inner();
    for ttl in [600, 0] {
        assert_eq!(
            renewed.message().await.expect("a keep-alive").map(|response| response.ttl),
            Some(ttl)
        );
    }
    far.put("k", "v").await.expect("a write");
    assert_eq!(leadership(&cluster).await, (leader, term));
    let target_id = id_of(&cluster, leader, follower).await;
    client(&cluster, leader)
        .maintenance
        .clone()
        .move_leader(pb::MoveLeaderRequest { target_id })
        .await
        .expect("a leader transfer");
    assert_eq!(leadership(&cluster).await, (follower, term + 1));
}

/// The leader of five reaches only one follower, so its own read can't be confirmed. Another
/// follower's request is the third confirmation, and must not wait for that read.
#[tokio::test(flavor = "multi_thread")]
async fn a_followers_read_does_not_wait_for_the_leaders_reads() {
    let mut cluster = Cluster::prepare(5, &["--election-timeout=20000"]);
    (0..5).for_each(|member| bridge::disable_tunnels(&mut cluster, member));
    let bridges = bridge::before_all(&mut cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    // The reader will get no more entries, so the cluster's own first writes must be over.
    let has_version = || async { cluster.log(0).contains("initial cluster version").then_some(()) };
    eventually("the cluster's version", has_version).await;
    client(&cluster, 0).put("k", "v").await.expect("a write");
    wait_equal(&cluster, &[0, 1, 2, 3, 4]).await;
    let (leader, _) = leadership(&cluster).await;
    let [reader, reached, others @ ..] = [1, 2, 3, 4].map(|step| (leader + step) % 5);
    let (at_leader, at_reader) = (client(&cluster, leader), client(&cluster, reader));
    let waits = async |member: usize, before: usize| {
        let has_grown = || async { (read_warnings(&cluster, member) > before).then_some(()) };
        eventually("a read that waits", has_grown).await;
    };

    others.iter().chain([&reader]).for_each(|member| bridges[*member].silence());
    let before = read_warnings(&cluster, leader);
    let behind_it = async {
        waits(leader, before).await;
        at_reader.get("k").await
    };
    tokio::select! {
        read = at_leader.get("k") => panic!("the leader's read has ended first: {read:?}"),
        read = behind_it => assert!(read.expect("a linearizable read").is_some()),
    }

    bridges[reached].silence();
    let before = read_warnings(&cluster, reader);
    tokio::select! {
        read = at_reader.get("k") => panic!("two of five have confirmed a read: {read:?}"),
        () = waits(reader, before) => {}
    }
}

fn read_warnings(cluster: &Cluster, member: usize) -> usize {
    cluster.log(member).matches("waiting for ReadIndex response took too long").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_does_not_send_its_log_again() {
    let mut cluster = Cluster::prepare(3, &FLAGS);
    let bridges = bridge::before_all(&mut cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    for number in 0..40 {
        client(&cluster, 0).put("k", incompressible(number, 50_000)).await.expect("a put");
    }
    wait_equal(&cluster, &[0, 1, 2]).await;
    let (old, _) = leadership(&cluster).await;
    let sent = || bridges.iter().map(|bridge| bridge.bytes()).sum::<u64>();
    let before = sent();
    cluster.kill(old);
    let survivor = client(&cluster, (old + 1) % 3);
    retry("a write", || survivor.put("k", "v")).await;
    assert!(sent() - before < 200_000, "{} bytes were sent", sent() - before);
}

/// One entry takes several election timeouts to cross the link, and so does a snapshot's chunk.
#[tokio::test(flavor = "multi_thread")]
async fn large_entries_and_snapshots_cross_a_narrow_link() {
    let mut cluster = Cluster::prepare(
        3,
        &[&FLAGS[..], &["--snapshot-count=10", "--snapshot-catchup-entries=1"]].concat(),
    );
    let bridges = bridge::before_all(&mut cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    let (leader, term) = leadership(&cluster).await;
    let (near, away) = (client(&cluster, leader), (leader + 1) % 3);
    cluster.kill(away);
    bridges.iter().for_each(|bridge| bridge.shape(Duration::ZERO, 200_000));
    // The request may time out, but its entry must arrive.
    let _ = near.put("large", incompressible("large", 1_400_000)).await;
    cluster.wait_purged(leader).await;
    cluster.start(away);
    cluster.wait_ready(away).await;
    assert_eq!(
        client(&cluster, away).get("large").await.expect("a read").map(|value| value.len()),
        Some(1_400_000)
    );
    assert!(
        cluster.log(away).contains("received and saved database snapshot"),
        "{}",
        cluster.log(away)
    );
    assert_eq!(leadership(&cluster).await, (leader, term));
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_replace_a_leader_that_cannot_be_dialed_and_offers_no_tunnel() {
    leader_is_replaced_after(Bridge::shut).await;
}

/// As on lossy links.
#[tokio::test(flavor = "multi_thread")]
async fn followers_replace_a_leader_that_sends_heartbeats_but_fails_pings() {
    leader_is_replaced_after(Bridge::silence).await;
}

/// The leader can still dial its followers, so Raft sees no fault.
async fn leader_is_replaced_after(block: fn(&Bridge)) {
    let mut cluster = Cluster::prepare(3, &[]);
    bridge::disable_tunnels(&mut cluster, 0);
    for (member, millis) in cluster.members.iter_mut().zip([50_000, 2000, 2000]) {
        member.flags.push(format!("--election-timeout={millis}"));
    }
    let bridges = bridge::before_all(&mut cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    let followers = [1, 2].map(|member| cluster.client(member));
    for follower in &followers {
        retry("a forwarded write", || follower.put("k", "u")).await;
    }
    // Several heartbeats arrive during each pre-vote.
    bridges[1..].iter().for_each(|bridge| bridge.shape(Duration::from_millis(400), 0));
    block(&bridges[0]);
    // A bridge delivers the bytes at which it breaks a connection, so a first write may pass.
    for follower in followers.iter().chain(&followers) {
        retry("a write", || follower.put("k", "v")).await;
    }
    let message = "sends heartbeats but does not respond to pings";
    assert!((0..3).any(|member| cluster.log(member).contains(message)), "{}", cluster.log(0));
    bridges[0].heal();
    let former = client(&cluster, 0);
    retry("a write through the former leader", || former.put("k", "w")).await;
}

/// Without pre-vote its first campaign would raise the term.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_dial_serves_without_an_election() {
    let mut cluster = Cluster::prepare(3, &["--pre-vote=false", "--election-timeout=2000"]);
    let Some(faults) = faulty(&mut cluster, 0) else { return };
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(1).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    let (_, term) = leadership(&cluster).await;
    cluster.kill(0);
    faults.fail_dials(libc::EHOSTUNREACH);
    cluster.members[0].flags.push("--initial-election-tick-advance=false".into());
    cluster.start(0);
    cluster.wait_ready(0).await;
    // The quorum now needs that member.
    cluster.kill(2);
    let leader = client(&cluster, 1);
    let follower = client(&cluster, 0);
    retry("a write", || follower.put("k", "v")).await;
    assert_eq!(leader.status().await.expect("a status").raft_term, term);
}

/// Its timeout is the shortest, so its term would always be ahead of the others'.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_cannot_dial_follows_a_leader_without_pre_vote() {
    let mut cluster = Cluster::prepare(3, &["--pre-vote=false", "--heartbeat-interval=50"]);
    let Some(faults) = faulty(&mut cluster, 0) else { return };
    cluster.start_all();
    cluster.wait_all().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    (0..3).for_each(|member| cluster.kill(member));
    faults.fail_dials(libc::EHOSTUNREACH);
    for (member, millis) in cluster.members.iter_mut().zip([250, 2000, 2000]) {
        member.flags.push(format!("--election-timeout={millis}"));
        member.flags.push("--initial-election-tick-advance=false".into());
    }
    let elections = |cluster: &Cluster| cluster.log(0).matches("elected leader").count();
    cluster.start(0);
    let before = elections(&cluster);
    (1..3).for_each(|member| cluster.start(member));
    eventually("a leader that it follows", || async {
        (elections(&cluster) > before).then_some(())
    })
    .await;
    let healthy = client(&cluster, 1);
    retry("a write", || healthy.put("k", "v")).await;
}

/// Its timeout is the shortest. If each of its campaigns raised its term, it would depose every
/// leader that the others elect. They do not adopt the term of a candidate with a shorter log.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_shorter_log_does_not_outrun_the_others_terms() {
    let mut cluster = Cluster::prepare(3, &["--pre-vote=false", "--heartbeat-interval=50"]);
    cluster.start_all();
    cluster.wait_all().await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    cluster.kill(0);
    let healthy = client(&cluster, 1);
    retry("a write that one member misses", || healthy.put("k", "v")).await;
    (1..3).for_each(|member| cluster.kill(member));
    for (member, millis) in cluster.members.iter_mut().zip([250, 4000, 4000]) {
        member.flags.push(format!("--election-timeout={millis}"));
        member.flags.push("--initial-election-tick-advance=false".into());
    }
    cluster.start_all();
    cluster.wait_all().await;
    assert_eq!(client(&cluster, 0).get("k").await.expect("a read"), Some(b"v".to_vec()));
}

/// The followers are a quorum. The timeout is so long that no handover can end the wait.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_does_not_wait_for_a_sync_that_it_does_not_need() {
    let mut cluster = Cluster::prepare(3, &["--election-timeout=50000"]);
    let Some(disk) = faulty(&mut cluster, 0) else { return };
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    wait_equal(&cluster, &[0, 1, 2]).await;
    disk.stall();
    for value in ["first", "second"] {
        client(&cluster, 0).put("k", value).await.expect("the followers have synced it");
    }
    disk.resume();
}

/// The leader's disk hangs, so with two members nothing commits, and the forwarded batches are
/// still waiting for their results when consensus stops.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_sync_fails_rejects_forwarded_batches_without_a_panic() {
    const WRITES: usize = 200;
    let mut cluster = Cluster::prepare(2, &FLAGS);
    let Some(disks) = (0..2).map(|member| faulty(&mut cluster, member)).collect::<Option<Vec<_>>>()
    else {
        return;
    };
    cluster.start_all();
    cluster.wait_all().await;
    wait_equal(&cluster, &[0, 1]).await;
    let (leader, _) = leadership(&cluster).await;
    let follower = client(&cluster, 1 - leader);
    disks[leader].stall();
    let writes = futures::future::join_all((0..WRITES).map(|_| follower.put("k", "v")));
    let failure = async {
        eventually("the pending proposals", || async {
            let pending = value(&cluster, 1 - leader, "etcd_server_proposals_pending").await?;
            (pending >= WRITES as f64).then_some(())
        })
        .await;
        disks[leader].fail_syncs(libc::EIO);
        disks[leader].resume();
        eventually("the storage failure", || async {
            cluster.log(leader).contains("storage failed").then_some(())
        })
        .await;
    };
    tokio::select! {
        () = failure => {}
        () = async { drop(writes.await); std::future::pending().await } => {}
    }
    cluster.members[leader].process().wait().await;
    // sled panics when its last sync fails, and the engine catches that.
    let log = cluster.log(leader);
    let is_fault = |line: &str| line.contains("panicked at") && !line.contains("/sled-");
    assert!(!log.lines().any(is_fault), "{log}");
}

/// The syncs begin to fail at each one of a defragmentation in turn, so that a copy is also closed
/// after it has been opened. sled panics then.
#[tokio::test(flavor = "multi_thread")]
async fn a_defragmentation_whose_syncs_fail_reports_that_and_can_be_repeated() {
    let mut cluster = Cluster::prepare(1, &[]);
    let Some(disk) = faulty(&mut cluster, 0) else { return };
    cluster.start_all();
    cluster.wait_all().await;
    client(&cluster, 0).put("k", "v").await.expect("a write");
    let mut has_closed_a_copy = false;
    for good_syncs in 0.. {
        disk.fail_syncs_after(good_syncs, libc::EIO);
        let done = client(&cluster, 0).maintenance.defragment(pb::DefragmentRequest {}).await;
        disk.heal();
        let Err(status) = done else { break };
        let is_misleading = ["panic", "thread exited"].map(|word| status.message().contains(word));
        assert_eq!(is_misleading, [false; 2], "after {good_syncs} syncs: {status}");
        has_closed_a_copy |= cluster.log(0).contains("the last sync of a closed database file");
        // A sync of the store itself may have failed too, which ends the member.
        cluster.kill(0);
        cluster.start_all();
        cluster.wait_all().await;
        assert!(client(&cluster, 0).get("k").await.expect("a read").is_some());
        assert!(good_syncs < 100, "no defragmentation succeeds: {status}");
    }
    assert!(has_closed_a_copy, "{}", cluster.log(0));
}
