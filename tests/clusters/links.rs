//! Peer connections: a failover needs no new one, and one direction carries both.

use crate::alerts::faulty;
use crate::bridge::{self, Bridge};
use crate::commands::{fails_with, rusd_at};
use rusd::pb::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use rusd_testkit::cluster::Cluster;
use rusd_testkit::eventually;
use rusd_testkit::operator::{leadership, retry};
use rusd_testkit::values::incompressible;

/// No timer causes an election, even on a busy machine.
const FLAGS: [&str; 1] = ["--election-timeout=20000"];

/// Waits until each member has served a write, a linearizable read and a lease request.
async fn all_serve(cluster: &Cluster, members: &[usize]) {
    for member in members {
        let client = cluster.client(*member);
        let value = member.to_string();
        retry("a write", || client.put("k", value.clone())).await;
        assert_eq!(retry("a read", || client.get("k")).await.as_deref(), Some(value.as_bytes()));
        let lease = retry("a lease", || async {
            let mut leases = client.lease.clone();
            let granted = leases.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).await?;
            let id = granted.into_inner().id;
            leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await
        });
        assert_eq!(lease.await.into_inner().granted_ttl, 600);
    }
}

/// Starts the members behind bridges, with member 0 as the leader.
async fn start_bridged(cluster: &mut Cluster) -> Vec<Bridge> {
    let bridges = bridge::before_all(cluster).await;
    cluster.start_all();
    cluster.wait_all().await;
    cluster.make_leader(0).await;
    all_serve(cluster, &[0, 1, 2]).await;
    bridges
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_needs_no_new_connection() {
    let mut cluster = Cluster::prepare(3, &FLAGS);
    let faults: Option<Vec<_>> = (0..3).map(|member| faulty(&mut cluster, member)).collect();
    let Some(faults) = faults else { return };
    cluster.start_all();
    cluster.wait_all().await;
    let is_connected = |member| cluster.log(member).matches("peer became active").count() >= 2;
    eventually("all pings", || async { (0..3).all(is_connected).then_some(()) }).await;
    let leader = cluster.wait_leader().await;
    for member in &faults {
        member.fail_dials(libc::ECONNREFUSED);
    }
    cluster.kill(leader);
    all_serve(&cluster, &[(leader + 1) % 3, (leader + 2) % 3]).await;
}

/// Its peer port closes and its inbound connections break, as if it had exited.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_behind_a_rejecting_firewall_keeps_leading() {
    let mut cluster = Cluster::prepare(3, &FLAGS);
    let mut bridges = start_bridged(&mut cluster).await;
    let before = leadership(&cluster).await;
    drop(bridges.remove(0));
    all_serve(&cluster, &[0, 1, 2]).await;
    assert_eq!(leadership(&cluster).await, before);
    assert!((1..3).all(|member| !cluster.log(member).contains("leader is down")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_serves_behind_a_dropping_firewall_and_is_dialed_again_afterwards() {
    const VALUE_BYTES: usize = 200_000;
    let mut cluster = Cluster::prepare(3, &[]);
    let bridges = start_bridged(&mut cluster).await;
    bridges[0].silence();
    all_serve(&cluster, &[1, 2, 0]).await;
    cluster.make_leader(1).await;
    all_serve(&cluster, &[0]).await;
    fails_with("cannot connect to m0 at", || rusd_at(&cluster, "status")).await;
    bridges[0].heal();
    let is_well = || async { rusd_at(&cluster, "status").code.filter(|code| *code == 0) };
    eventually("the end of the finding", is_well).await;
    eventually("an append on a dialed connection", || async {
        let before = bridges[0].bytes();
        cluster.client(0).put("large", incompressible(before, VALUE_BYTES)).await.ok()?;
        (bridges[0].bytes() - before > VALUE_BYTES as u64 / 2).then_some(())
    })
    .await;
}

/// The connection for appends breaks, and there is neither a new one nor a tunnel.
#[tokio::test(flavor = "multi_thread")]
async fn appends_fall_back_to_the_connection_of_the_heartbeats() {
    let mut cluster = Cluster::prepare(3, &FLAGS);
    bridge::disable_tunnels(&mut cluster, 1);
    let Some(faults) = faulty(&mut cluster, 0) else { return };
    let bridges = start_bridged(&mut cluster).await;
    faults.fail_dials(libc::EHOSTUNREACH);
    bridges[1].cut_after(1_000_000);
    let leader = cluster.client(0);
    eventually("a broken connection", || async {
        leader.put("large", incompressible(bridges[1].bytes(), 100_000)).await.ok()?;
        (bridges[1].cuts() > 0).then_some(())
    })
    .await;
    bridges[1].heal();
    all_serve(&cluster, &[1]).await;
}
