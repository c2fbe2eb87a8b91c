//! Disks that fail, stall or fill up. A member that can't make writes durable exits, and no
//! acknowledged write is lost.

use crate::fault::world::{Spec, World, with_world};
use crate::trial::{Load, Trial};
use rusd::pb::etcdserverpb as pb;
use rusd_testkit::client::{channel, http_request};
use rusd_testkit::shim::Shim;
use rusd_testkit::values::incompressible;
use rusd_testkit::{TEST_TIMEOUT, eventually};
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const LOAD: Load = Load { clients: 6, value_bytes_max: 0, tenants: 1 };
const SHORT: Duration = Duration::from_secs(2);

/// Puts numbered keys one after the other until it is stopped, and counts the acknowledged ones.
struct Writer {
    acknowledged: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    task: tokio::task::JoinHandle<()>,
}

impl Writer {
    fn begin(world: &World, member: usize, value_bytes: usize) -> Self {
        let (acknowledged, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let (count, ended, client) =
            (acknowledged.clone(), stop.clone(), world.client(member, SHORT));
        let task = tokio::spawn(async move {
            for number in 0u64.. {
                if ended.load(Ordering::SeqCst)
                    || client.put(name(number), incompressible(number, value_bytes)).await.is_err()
                {
                    return;
                }
                count.store(number + 1, Ordering::SeqCst);
            }
        });
        Self { acknowledged, stop, task }
    }

    fn count(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    async fn wait_for(&self, count: u64) {
        eventually("writes", || async { (self.count() >= count).then_some(()) }).await;
    }

    /// Stops the writer, and checks that every acknowledged write is there.
    async fn check(self, world: &World, member: usize) {
        self.stop.store(true, Ordering::SeqCst);
        self.task.await.expect("no panic");
        let client = world.client(member, Duration::from_secs(10));
        let acknowledged = self.acknowledged.load(Ordering::SeqCst);
        for number in 0..acknowledged {
            let seen = eventually("a read", || async { client.get(name(number)).await.ok() }).await;
            assert!(
                seen.is_some(),
                "{} of {acknowledged} acknowledged writes is lost",
                name(number)
            );
        }
    }
}

fn name(number: u64) -> String {
    format!("other/{number:08}")
}

/// Waits until a member has exited by itself with a nonzero exit code.
async fn wait_fatal_exit(world: &mut World, member: usize) {
    let status = world.cluster.members[member].process().wait().await;
    assert!(!status.success(), "a member whose disk fails exited with success");
    let log = world.cluster.log(member);
    assert!(log.contains("this member leaves service"), "{}", rusd_testkit::process::tail(&log));
}

#[test]
fn a_member_whose_syncs_fail_exits_and_loses_nothing() {
    with_world(Spec::new(1, 1).shim(), |mut world| async move {
        if world.shims.is_empty() {
            return;
        }
        let writer = Writer::begin(&world, 0, 100);
        writer.wait_for(50).await;
        assert!(world.shims[0].calls() > 50, "the library isn't at work");
        world.shims[0].fail_syncs(libc::EIO);
        wait_fatal_exit(&mut world, 0).await;
        world.shims[0].heal();
        world.cluster.start(0);
        world.cluster.wait_ready(0).await;
        writer.check(&world, 0).await;
    });
}

#[test]
fn a_cluster_survives_a_disk_failure_of_its_leader() {
    with_world(Spec::new(3, 2).shim(), |mut world| async move {
        if world.shims.is_empty() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        for errno in [libc::EIO, libc::ENOSPC] {
            let leader = world.wait_leader().await;
            if errno == libc::EIO {
                world.shims[leader].fail_syncs(errno)
            } else {
                world.shims[leader].fail_writes(errno)
            }
            wait_fatal_exit(&mut world, leader).await;
            world.wait_writes(world.other(leader, 0)).await;
            world.shims[leader].heal();
            world.cluster.start(leader);
            world.cluster.wait_ready(leader).await;
        }
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// The leader's syncs succeed, but each takes longer than an election timeout. This delays all
/// clients until the leader transfers leadership by itself.
#[test]
fn a_leader_on_a_slow_disk_transfers_leadership() {
    with_world(Spec::new(3, 4).shim(), |mut world| async move {
        if world.shims.is_empty() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        let slow = Cell::new(world.wait_leader().await);
        let logged = |member: &usize| {
            world
                .cluster
                .log(*member)
                .contains("this leader's disk is sick; transferring leadership")
        };
        let old_leader = eventually("a leader transfer", || async {
            // The leader detects the slow disk only after several syncs. If it loses an election
            // first, it never transfers leadership, so the next leader gets the slow disk.
            if let Some(leader) = world.leader().await.filter(|leader| *leader != slow.get()) {
                world.shims[slow.replace(leader)].heal();
            }
            world.shims[slow.get()].slow(Duration::from_millis(700));
            (0..3).find(logged)
        })
        .await;
        let next = eventually("another leader", || async {
            world.cluster.leader().await.filter(|next| *next != old_leader)
        })
        .await;
        world.wait_writes(next).await;
        world.shims.iter().for_each(Shim::heal);
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// The other members commit the leader's proposals, so it keeps applying until it hits the limit on
/// unsynced state. Nothing that consensus needs may then block on the disk, because a leader that
/// can't send can't transfer leadership.
#[test]
fn a_leader_whose_disk_hangs_transfers_leadership() {
    // The longer election timeout leaves time for that many writes before the disk counts as slow.
    with_world(Spec::new(3, 6).shim().flags(&["--election-timeout=1500"]), |world| async move {
        if world.shims.is_empty() {
            return;
        }
        let leader = world.wait_leader().await;
        world.shims[leader].stall();
        let client = world.client(leader, Duration::from_secs(7));
        let puts = (0..30).map(|number| {
            client.put(format!("other/hanging/{number}"), incompressible(number, 1 << 20))
        });
        let taken = futures::future::join_all(puts).await.iter().filter(|put| put.is_ok()).count();
        println!("{taken} of 30 puts of a mebibyte were taken by a leader whose disk hangs");
        let logged = || {
            world
                .cluster
                .log(leader)
                .contains("this leader's disk is sick; transferring leadership")
        };
        eventually("a leader transfer", || async { logged().then_some(()) }).await;
        let next = eventually("another leader", || async {
            world.cluster.leader().await.filter(|next| *next != leader)
        })
        .await;
        world.wait_writes(next).await;
        world.shims[leader].heal();
        world.wait_writes(leader).await;
    });
}

/// Its client's writes move to other members, so a watch that stayed would miss them silently.
#[test]
fn a_watch_leaves_a_member_whose_disk_hangs() {
    with_world(Spec::new(3, 9).shim(), |world| async move {
        if world.shims.is_empty() {
            return;
        }
        let leader = world.wait_leader().await;
        let follower = (leader + 1) % 3;
        world.wait_writes(follower).await;
        let create = pb::WatchCreateRequest { key: "idle".into(), ..Default::default() };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        let channel = channel(&world.cluster.members[follower].client_url(), TEST_TIMEOUT);
        let requests = futures::stream::iter([pb::WatchRequest { request_union }]);
        let opened = pb::watch_client::WatchClient::new(channel).watch(requests).await;
        let mut responses = opened.expect("a watch").into_inner();
        responses.message().await.expect("it is created");

        world.shims[follower].stall();
        world.wait_writes(leader).await;
        let end = tokio::time::timeout(TEST_TIMEOUT, responses.message()).await;
        let status = end.expect("it is not silent").expect_err("it ends");
        assert_eq!(status.code(), tonic::Code::Unavailable, "{status:?}");
        world.shims[follower].heal();
        world.wait_writes(follower).await;
    });
}

/// Waits until a member answers each path with this HTTP status.
async fn wait_status(world: &World, member: usize, paths: [&str; 2], status: u16) {
    let url = world.cluster.members[member].client_url();
    for path in paths {
        let has_status = || async {
            http_request(&url, "GET", path, "").await.filter(|(found, _)| *found == status)
        };
        eventually(&format!("{status} for {path}"), has_status).await;
    }
}

#[test]
fn an_idle_cluster_whose_disks_hang_is_alive_but_not_ready() {
    with_world(Spec::new(3, 8).shim(), |world| async move {
        if world.shims.is_empty() {
            return;
        }
        let leader = world.wait_leader().await;
        for follower in (0..3).filter(|member| *member != leader) {
            world.wait_writes(follower).await;
        }
        for follower in (0..3).filter(|member| *member != leader) {
            world.shims[follower].stall();
        }
        for member in 0..3 {
            wait_status(&world, member, ["/readyz", "/health"], 503).await;
            wait_status(&world, member, ["/livez", "/health?serializable=true"], 200).await;
        }
        for shim in &world.shims {
            shim.heal();
        }
        for member in 0..3 {
            wait_status(&world, member, ["/readyz", "/health"], 200).await;
        }
    });
}

/// Otherwise the retries of clients would fill its disk.
#[test]
fn a_leader_stops_appending_while_its_followers_disks_hang() {
    with_world(Spec::new(3, 7).shim(), |world| async move {
        if world.shims.is_empty() {
            return;
        }
        let leader = world.wait_leader().await;
        world.wait_writes(leader).await;
        for follower in (0..3).filter(|member| *member != leader) {
            world.shims[follower].stall();
        }
        let retrying = world.client(leader, Duration::from_millis(500));
        eventually("the leader notices", || async {
            assert!(retrying.put("other/early", "x").await.is_err());
            world.cluster.log(leader).contains("commits have stalled").then_some(())
        })
        .await;
        // The server's own timeout ends this put, so it is over before the disks recover.
        let client = world.client(leader, Duration::from_secs(60));
        client.put("other/late", "x").await.expect_err("nothing can be committed");
        for shim in &world.shims {
            shim.heal();
        }
        world.wait_writes(leader).await;
        let late = eventually("a read", || async { client.get("other/late").await.ok() }).await;
        assert_eq!(late, None);
    });
}

/// Nothing is acknowledged while nothing can be durable, and everything goes on when the disks do.
#[test]
fn a_disk_that_hangs_holds_up_but_loses_nothing() {
    with_world(Spec::new(3, 3).shim(), |mut world| async move {
        if world.shims.is_empty() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        // The disks of two members out of three hang, so nothing can be durable on a quorum.
        for shim in &world.shims[..2] {
            shim.stall();
        }
        let refused = world.client(2, Duration::from_secs(3)).put("other/hanging", "x").await;
        assert!(refused.is_err(), "acknowledged with one disk of three: {refused:?}");
        for shim in &world.shims[..2] {
            shim.heal();
        }
        for member in 0..3 {
            world.wait_writes(member).await;
        }
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

#[test]
fn a_full_disk_rejects_writes_until_space_is_freed() {
    with_world(Spec::new(1, 4).disks(96), |mut world| async move {
        if world.disks.is_empty() {
            return;
        }
        let writer = Writer::begin(&world, 0, 30_000);
        writer.wait_for(20).await;
        world.disks[0].fill();
        eventually("an alarm", || async {
            world.cluster.log(0).contains("no space for further writes").then_some(())
        })
        .await;
        let ended = world.cluster.members[0].process().exit_status();
        assert!(ended.is_none(), "{ended:?}");
        wait_status(&world, 0, ["/livez", "/health?serializable=true"], 200).await;
        world.disks[0].make_room();
        writer.check(&world, 0).await;
        world.wait_writes(0).await;
    });
}

#[test]
fn a_clock_jump_is_harmless() {
    with_world(Spec::new(3, 5).shim(), |mut world| async move {
        if world.shims.is_empty() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        for jump in [86_400, -86_400, 0] {
            let leader = world.wait_leader().await;
            world.shims[leader].set_clock(jump);
            for member in 0..3 {
                world.wait_writes(member).await;
            }
        }
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}
