//! Stale reads and leader election: deposed leaders that don't know it yet, and partial partitions
//! that hinder an election.

use crate::fault::partitions::{CUT, isolate};
use crate::fault::world::{Spec, World, with_world};
use crate::trial::{Load, Trial};
use rusd_testkit::eventually;
use std::time::Duration;

const LOAD: Load = Load { clients: 6, value_bytes_max: 0, tenants: 1 };
const SHORT: Duration = Duration::from_secs(2);

/// The term that a member knows.
async fn term(world: &World, member: usize) -> u64 {
    eventually("a status", || async {
        world.client(member, SHORT).status().await.ok()?.header.map(|header| header.raft_term)
    })
    .await
}

/// Waits for a leader other than `old`.
async fn successor(world: &World, old: usize) -> usize {
    eventually("another leader", || async { world.leader().await.filter(|leader| *leader != old) })
        .await
}

/// Starts many linearizable reads of one key on one member. Each returns the value, or `None` if it
/// fails.
fn spawn_reads(
    world: &World,
    member: usize,
    count: usize,
    limit: Duration,
) -> Vec<tokio::task::JoinHandle<Option<Vec<u8>>>> {
    (0..count)
        .map(|_| {
            let client = world.client(member, limit);
            tokio::spawn(async move { client.get("other/key").await.ok().flatten() })
        })
        .collect()
}

async fn assert_no_stale_read(reads: Vec<tokio::task::JoinHandle<Option<Vec<u8>>>>, round: u32) {
    for read in reads {
        let seen = read.await.expect("no panic");
        assert!(
            seen.as_deref().is_none_or(|seen| seen == b"new"),
            "round {round}: a replaced leader read {seen:?}"
        );
    }
}

#[test]
fn a_leader_paused_past_its_lease_serves_no_stale_read() {
    with_world(Spec::new(3, 1), |mut world| async move {
        let trial = Trial::begin(&world, LOAD);
        for round in 0..3 {
            let old = world.wait_leader().await;
            eventually("a write", || async {
                world.client(old, SHORT).put("other/key", "old").await.ok()
            })
            .await;
            // This connection exists before the leader is stopped. The others are accepted by the
            // kernel while it sleeps.
            let warm = world.client(old, Duration::from_secs(20));
            eventually("a read", || async { warm.get("other/key").await.ok() }).await;
            world.cluster.stop(old);
            let new = successor(&world, old).await;
            let write = || async { world.client(new, SHORT).put("other/key", "new").await.ok() };
            eventually("a write through the new leader", write).await;
            // The reads must not begin earlier, because a read that was sent before the write may
            // return the old value, and a process goes on for a moment after SIGSTOP.
            let mut reads = spawn_reads(&world, old, 16, Duration::from_secs(20));
            reads.push(tokio::spawn(async move { warm.get("other/key").await.ok().flatten() }));
            // During this write the reads arrive in the socket buffers of the stopped leader.
            eventually("another write", write).await;
            world.cluster.resume(old);
            assert_no_stale_read(reads, round).await;
        }
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

#[test]
fn an_isolated_leader_serves_no_stale_read_and_reports_no_leader() {
    with_world(Spec::new(3, 2).network(), |mut world| async move {
        if world.network.is_none() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        let old = world.wait_leader().await;
        eventually("a write", || async {
            world.client(old, SHORT).put("other/key", "old").await.ok()
        })
        .await;
        isolate(world.network.as_ref().expect("it was asked for"), old, &world.members());
        let new = successor(&world, old).await;
        eventually("a write through the new leader", || async {
            world.client(new, SHORT).put("other/key", "new").await.ok()
        })
        .await;
        assert_no_stale_read(spawn_reads(&world, old, 16, SHORT), 0).await;
        eventually("the old leader knows that it has no quorum", || async {
            world.client(old, SHORT).status().await.ok().filter(|status| status.leader == 0)
        })
        .await;
        let stale = world
            .client(old, SHORT)
            .read("other/key", true)
            .await
            .expect("a serializable read needs no quorum");
        assert_eq!(
            stale.as_deref(),
            Some(b"old".as_slice()),
            "it can't have heard of the new value"
        );
        world.network.as_ref().expect("it was asked for").heal();
        world.wait_writes(old).await;
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// A restarted member forgets that it must not vote while the leader's lease holds. So a
/// partitioned leader may be replaced before its lease expires by its own clock, and it must not
/// serve reads by that clock alone.
///
/// ```text
/// leader -x- candidate              cut, until the candidate has no leader
/// leader -x- voter -- candidate     the voter restarts
/// ```
#[test]
fn a_voter_restart_causes_no_stale_read() {
    with_world(
        Spec::new(3, 6).flags(&["--heartbeat-interval=100", "--election-timeout=3000"]).network(),
        |mut world| async move {
            if world.network.is_none() {
                return;
            }
            let trial = Trial::begin(&world, LOAD);
            let old = world.wait_leader().await;
            let (candidate, voter) = (world.other(old, 0), world.other(old, 1));
            eventually("a write", || async {
                world.client(old, SHORT).put("other/key", "old").await.ok()
            })
            .await;
            cut(&world, old, candidate);
            eventually("the candidate misses its leader", || async {
                world
                    .client(candidate, SHORT)
                    .status()
                    .await
                    .ok()
                    .filter(|status| status.leader == 0)
            })
            .await;
            world.cluster.kill(voter);
            cut(&world, old, voter);
            world.cluster.start(voter);
            let write = eventually("a write through the candidate", || async {
                world.client(candidate, SHORT).put("other/key", "new").await.ok()
            });
            write.await;
            // Repeat the reads over an election timeout. A read that the leader doesn't serve from
            // its lease waits until it times out.
            let mut reads = Vec::new();
            for _ in 0..30 {
                reads.extend(spawn_reads(&world, old, 2, SHORT));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            assert_no_stale_read(reads, 0).await;
            world.network.as_ref().expect("it is there").heal();
            world.wait_writes(old).await;
            trial.verify(&mut world, Default::default()).await.assert_clean();
        },
    );
}

fn cut(world: &World, one: usize, other: usize) {
    world.network.as_ref().expect("it was asked for").set_both(one, other, CUT);
}

/// The election timeout is so long that no other member campaigns. A restarted leader must not
/// resume its old term, because its state may be older than what it has served. It must be
/// re-elected.
#[test]
fn a_leader_that_restarts_must_be_elected_again() {
    with_world(
        Spec::new(3, 3).flags(&["--heartbeat-interval=100", "--election-timeout=4000"]),
        |mut world| async move {
            let old = world.wait_leader().await;
            let before = term(&world, old).await;
            let trial = Trial::begin(&world, LOAD);
            world.cluster.kill(old);
            world.cluster.start(old);
            world.cluster.wait_ready(old).await;
            let leader = world.wait_leader().await;
            let after = term(&world, leader).await;
            assert!(
                after > before,
                "member {leader} leads term {after}, member {old} led term {before} before it was \
             restarted"
            );
            trial.verify(&mut world, Default::default()).await.assert_clean();
        },
    );
}

/// openraft issue #2080. One of five members is dead. The leader reaches only one other member,
/// which reaches all live members:
///
/// ```text
/// leader --- shared --- two others (who see each other, but not the leader)       one dead
/// ```
/// The leader has no quorum, but its heartbeats keep the shared member from voting for another
/// candidate. So the leader must pause its heartbeats periodically.
#[test]
fn a_leader_without_a_quorum_is_replaced() {
    with_world(Spec::new(5, 4).network(), |mut world| async move {
        let leader = world.wait_leader().await;
        let Some(network) = &world.network else { return };
        let others: Vec<usize> = (0..5).filter(|member| *member != leader).collect();
        let [dead, shared, one, two] = others[..] else { panic!("five members") };
        for apart in [one, two] {
            network.set_both(leader, apart, CUT);
        }
        world.cluster.kill(dead);
        let trial = Trial::begin(&world, LOAD);
        let new = successor(&world, leader).await;
        assert!([shared, one, two].contains(&new), "{new}");
        world.wait_writes(one).await;
        world.network.as_ref().expect("it is there").heal();
        world.cluster.start(dead);
        for member in 0..5 {
            world.wait_writes(member).await;
        }
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// The link between two of three members is cut, and the third reaches both. The leader keeps its
/// quorum, and the member that can't reach it must not depose it, during the partition or after.
#[test]
fn a_bridged_partition_keeps_the_leader() {
    let flags = ["--heartbeat-interval=100", "--election-timeout=2000", "--log-level=debug"];
    with_world(Spec::new(3, 5).flags(&flags).network(), |mut world| async move {
        let leader = world.wait_leader().await;
        let Some(network) = &world.network else { return };
        let before = term(&world, leader).await;
        let deaf = world.other(leader, 0);
        network.set_both(leader, deaf, CUT);
        let trial = Trial::begin(&world, LOAD);
        eventually("the other one misses its leader", || async {
            world.client(deaf, SHORT).status().await.ok().filter(|status| status.leader == 0)
        })
        .await;
        // Its pre-votes are rejected, so its term doesn't show that it campaigns. At this level its
        // log does.
        let asked = "while requesting pre-vote";
        eventually("it campaigns, more than once", || async {
            (world.cluster.log(deaf).matches(asked).count() > 1).then_some(())
        })
        .await;
        world.wait_writes(leader).await;
        world.network.as_ref().expect("it is there").heal();
        world.wait_writes(deaf).await;
        assert_eq!(
            (world.wait_leader().await, term(&world, deaf).await),
            (leader, before),
            "no election took place"
        );
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}
