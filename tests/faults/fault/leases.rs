//! Lease safety with paused or partitioned leaders. A deposed leader must neither expire nor renew
//! a lease.

use crate::fault::partitions::isolate;
use crate::fault::processes::pause_followers;
use crate::fault::world::{Spec, World, with_world};
use crate::trial::{Load, Trial};
use rusd::pb::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest};
use rusd_testkit::client::Client;
use rusd_testkit::eventually;
use std::time::{Duration, Instant};

const LOAD: Load = Load { clients: 4, value_bytes_max: 0, tenants: 3 };
const SHORT: Duration = Duration::from_secs(2);
const TTL_SECS: i64 = 3;
const KEY: &str = "other/leased";

async fn grant(client: &Client, id: i64) {
    let lease = || async {
        client.lease.clone().lease_grant(LeaseGrantRequest { id, ttl: TTL_SECS }).await.ok()
    };
    eventually("a lease", lease).await;
    let request =
        || PutRequest { key: KEY.into(), value: "here".into(), lease: id, ..Default::default() };
    eventually("its key", || async { client.kv.clone().put(request()).await.ok() }).await;
}

/// Renews a lease. Returns the TTL, which is 0 if the lease is gone, or `None` without a response.
async fn renew(client: &Client, id: i64) -> Option<i64> {
    let mut lease = client.lease.clone();
    let asked = async {
        let mut responses = lease
            .lease_keep_alive(tokio_stream::once(LeaseKeepAliveRequest { id }))
            .await
            .ok()?
            .into_inner();
        responses.message().await.ok()?.map(|response| response.ttl)
    };
    tokio::time::timeout(SHORT, asked).await.ok()?
}

/// Renews a lease through one member for this long, three times per TTL, as clients do. The lease
/// must never be gone.
async fn keep(world: &World, member: usize, id: i64, time: Duration) {
    let (client, begun) = (world.client(member, SHORT), Instant::now());
    while begun.elapsed() < time {
        let ttl = renew(&client, id).await;
        assert_ne!(ttl, Some(0), "a lease that was renewed all the time is gone");
        let seen = client.get(KEY).await;
        assert!(
            !matches!(seen, Ok(None)),
            "the key of a lease that was renewed all the time is gone"
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn successor(world: &World, old: usize) -> usize {
    eventually("another leader", || async { world.leader().await.filter(|leader| *leader != old) })
        .await
}

/// When the stopped leader wakes up, the lease has long expired by its clock, but the next leader
/// has renewed it.
#[test]
#[ignore = "takes half a minute: make check ONLY=faults LONG=1"]
fn a_paused_leader_does_not_expire_a_lease_that_its_successor_renewed() {
    with_world(Spec::new(3, 1), |mut world| async move {
        let trial = Trial::begin(&world, LOAD);
        for id in 1_000_001..1_000_003 {
            let old = world.wait_leader().await;
            grant(&world.client(old, SHORT), id).await;
            world.cluster.stop(old);
            let new = successor(&world, old).await;
            keep(&world, new, id, Duration::from_secs(5)).await;
            world.cluster.resume(old);
            keep(&world, new, id, Duration::from_secs(2)).await;
            eventually("its end", || async {
                world.client(new, SHORT).get(KEY).await.ok()?.is_none().then_some(())
            })
            .await;
        }
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// The leader reaches its clients but no quorum, so it must not acknowledge keep-alives.
#[test]
fn a_leader_that_is_cut_off_renews_nothing() {
    with_world(Spec::new(3, 2).network(), |mut world| async move {
        if world.network.is_none() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        let (old, id) = (world.wait_leader().await, 2_000_001);
        grant(&world.client(old, SHORT), id).await;
        isolate(world.network.as_ref().expect("it is there"), old, &world.members());
        let new = successor(&world, old).await;
        let cut_off = world.client(old, SHORT);
        for _ in 0..3 {
            assert_eq!(
                renew(&cut_off, id).await.filter(|ttl| *ttl > 0),
                None,
                "renewed by a leader that was replaced"
            );
        }
        // No current leader was asked to renew the lease, so it expires.
        eventually("its end", || async {
            world.client(new, SHORT).get(KEY).await.ok()?.is_none().then_some(())
        })
        .await;
        world.network.as_ref().expect("it is there").heal();
        world.wait_writes(old).await;
        assert_eq!(eventually("the truth", || renew(&cut_off, id)).await, 0);
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// The leader trusts its quorum for 2.25 s after the last contact, and no follower campaigns before
/// 3 s. The lease clock ticks once in between.
const LONG_ELECTION_TIMEOUT: [&str; 2] = ["--heartbeat-interval=100", "--election-timeout=3000"];
const PAUSE_DURATION: Duration = Duration::from_millis(2650);

/// Renews a lease that is about to expire, or already has, until it is gone. It must not expire
/// before the acknowledged TTL has passed.
async fn renew_late(client: Client, id: i64, first: Duration) -> usize {
    tokio::time::sleep(first).await;
    let begun = Instant::now();
    let (mut promised, mut count) = (begun, 0);
    while begun.elapsed() < Duration::from_secs(5) {
        let asked = Instant::now();
        match renew(&client, id).await {
            Some(0) => {
                let early = promised.saturating_duration_since(Instant::now());
                assert!(early.is_zero(), "lease {id} is gone {early:?} before what was promised");
                break;
            }
            Some(ttl) => {
                (promised, count) = (asked + Duration::from_secs(ttl.unsigned_abs()), count + 1);
            }
            None => {}
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    count
}

/// The followers are paused repeatedly, too briefly for an election. Meanwhile the leader can't
/// know whether its proposed revokes will commit.
#[test]
fn brief_quorum_loss_neither_shortens_leases_nor_prevents_expiry() {
    const LEASES: i64 = 200;
    const TTL_SECS: i64 = 5;
    with_world(Spec::new(3, 3).flags(&LONG_ELECTION_TIMEOUT), |mut world| async move {
        let (leader, abandoned) = (world.wait_leader().await, 4_000_000);
        let client = world.client(leader, Duration::from_secs(7));
        let term = || async {
            client
                .status()
                .await
                .ok()
                .and_then(|status| status.header)
                .map(|header| header.raft_term)
        };
        let begun = eventually("a term", term).await;
        client
            .lease
            .clone()
            .lease_grant(LeaseGrantRequest { id: abandoned, ttl: TTL_SECS + 3 })
            .await
            .expect("a lease");
        client
            .kv
            .clone()
            .put(PutRequest { key: KEY.into(), lease: abandoned, ..Default::default() })
            .await
            .expect("its key");
        let ids = abandoned + 1..=abandoned + LEASES;
        let granted = ids.clone().map(|id| {
            let mut lease = client.lease.clone();
            // Half of the leases expire during the first pause; the others can be renewed after it.
            let ttl = if id % 2 == 0 { TTL_SECS } else { TTL_SECS + 3 };
            async move { lease.lease_grant(LeaseGrantRequest { id, ttl }).await }
        });
        futures::future::join_all(granted)
            .await
            .into_iter()
            .for_each(|granted| drop(granted.expect("a lease")));
        // The renewals of the first half come too late. Many arrive while it is unknown whether a
        // revoke will commit.
        let first = |id: i64| {
            Duration::from_millis(4900)
                + Duration::from_millis(10) * u32::try_from(id - abandoned).expect("small")
        };
        let late: Vec<_> =
            ids.map(|id| tokio::spawn(renew_late(client.clone(), id, first(id)))).collect();
        tokio::time::sleep(Duration::from_millis(4600)).await;
        for moment in 1.. {
            pause_followers(&mut world, leader, PAUSE_DURATION).await;
            if eventually("an answer", || async { client.get(KEY).await.ok() }).await.is_none() {
                println!("it expired after {moment} quorum losses");
                break;
            }
            let another = eventually("a term", term).await != begun;
            assert!(
                another || moment < 5,
                "the abandoned lease is still alive after {moment} quorum losses"
            );
            if another {
                println!("another leader was elected, which may give leases a whole TTL again");
                break;
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let renewed: usize = futures::future::join_all(late)
            .await
            .into_iter()
            .map(|count| count.expect("no early end"))
            .sum();
        println!("{renewed} keep-alives were acknowledged");
        eventually("its end", || async {
            world.client(leader, SHORT).get(KEY).await.ok()?.is_none().then_some(())
        })
        .await;
    });
}
