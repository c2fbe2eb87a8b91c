//! Recovery is complete: shortly after the last fault, a light load with periodic bursts has no
//! error on any member, no alarm remains, and the cluster survives the loss of a member.
//!
//! One successful write shows none of that. The load also runs during the last fault, because a
//! state that renews itself needs requests that keep it alive.

use crate::cluster::{Cluster, name};
use crate::episodes::{Demand, episode};
use crate::requests::{REQUEST_TIMEOUT, request};
use crate::{checks, faults, routes, status};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::{AlarmRequest, PutRequest, RequestOp, TxnRequest};
use rusd_sim::protocol::Command;
use rusd_testkit::client::Client;
use std::cell::Cell;
use std::time::{Duration, Instant};

/// Shorter than the request timeout, so that one burst's trouble could reach the next.
const BURST_INTERVAL: Duration = Duration::from_secs(5);
const BURST_REQUESTS: usize = 12;
/// A burst of these exceeds the window of admission control, so that some must wait.
const LARGE_BYTES: usize = 300_000;
/// What is observed after the recovery, in most seeds and in a few.
const SHORT_OBSERVATION: Duration = Duration::from_secs(6);
const LONG_OBSERVATION: Duration = Duration::from_secs(3600);
const SEEDS_PER_LONG_OBSERVATION: u64 = 250;

/// Injects a last fault, and then checks the property.
pub async fn check(cluster: &Cluster, seed: u64) {
    let voters = cluster.voters();
    let is_long = seed % SEEDS_PER_LONG_OBSERVATION == 9 && voters.len() <= 3;
    // Large bursts take much real time.
    let is_large = cluster.world.is_fast(&cluster.members()) && cluster.chance(0.3);
    // Requests that begin from then on must succeed.
    let recovered_at = Cell::new(None);
    let steps = async {
        if is_large && cluster.chance(0.7) {
            stall(cluster).await;
        } else {
            episode(cluster, Demand::Progress).await;
        }
        checks::recovery(cluster).await;
        routes::disturb_standbys(cluster);
        // A connection that was dialed during the fault may take this long to fail.
        let start = Instant::now() + cluster.world.detection_time();
        let due = async {
            tokio::time::sleep_until(start.into()).await;
            recovered_at.set(Some(start));
            println!("FULL SERVICE is due{}", if is_long { " for an hour" } else { "" });
            tokio::time::sleep(SHORT_OBSERVATION).await;
        };
        tokio::join!(due, routes::check(cluster, start, start + SHORT_OBSERVATION));
        routes::heal_standbys(cluster);
        if is_long {
            tokio::time::sleep(LONG_OBSERVATION).await;
        }
    };
    tokio::select! {
        () = steps => {}
        () = load(cluster, &recovered_at, is_large) => {}
    }
    checks::recovery(cluster).await;
    no_alarms(cluster).await;
    status::check_in_full_service(cluster).await;
    if voters.len() >= 3 {
        lose_one(cluster).await;
    }
}

/// Nothing commits for longer than any request waits.
async fn stall(cluster: &Cluster) {
    println!("FAULT Stall");
    for seat in cluster.voters().into_iter().skip(1) {
        faults::pause(cluster, seat);
    }
    tokio::time::sleep(REQUEST_TIMEOUT + BURST_INTERVAL).await;
    faults::heal(cluster);
}

/// Sends a small write and a read to each member, and a burst to the first. It never returns.
async fn load(cluster: &Cluster, recovered_at: &Cell<Option<Instant>>, is_large: bool) {
    let members = cluster.voters();
    let round = async |burst_bytes: usize| {
        let is_due = recovered_at.get().is_some();
        let light = (0..members.len()).map(|at| (at, 0));
        let requests = light.chain([(0, burst_bytes); BURST_REQUESTS]).map(async |(at, bytes)| {
            let result = request(members[at], REQUEST_TIMEOUT, |it| write(it, bytes)).await;
            result.err().map(|error| format!("{}: {error}", name(members[at])))
        });
        if let Some(error) =
            join_all(requests).await.into_iter().flatten().next().filter(|_| is_due)
        {
            cluster.violation(format!("recovery is not complete, because of {error}"));
        }
    };
    let mut rounds = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(BURST_INTERVAL);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                // Large bursts for a whole hour would take too much real time.
                let is_early = recovered_at.get().is_none_or(|at| at.elapsed() < SHORT_OBSERVATION * 4);
                rounds.push(round(if is_early && is_large { LARGE_BYTES } else { 100 }));
            }
            Some(()) = rounds.next() => {}
        }
    }
}

/// The put is in the branch that is not taken. So it passes the quota, admission control and the
/// log, but adds nothing to the history that the other checks read.
async fn write(mut client: Client, bytes: usize) -> Result<(), tonic::Status> {
    let put = PutRequest {
        key: "other/unused".into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    };
    let failure = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    client.kv.txn(TxnRequest { failure, ..Default::default() }).await?;
    client.get("other/unused").await.map(drop)
}

async fn no_alarms(cluster: &Cluster) {
    for seat in cluster.voters() {
        let alarms = request(seat, REQUEST_TIMEOUT, async |mut client| {
            Ok(client.maintenance.alarm(AlarmRequest::default()).await?.into_inner().alarms)
        });
        match alarms.await {
            Ok(alarms) if alarms.is_empty() => {}
            alarms => cluster.violation(format!("{} has the alarms {alarms:?}", name(seat))),
        }
    }
}

async fn lose_one(cluster: &Cluster) {
    let lost = cluster.victim().await;
    println!("FAULT {} is lost, and the others must serve", name(lost));
    cluster.stop(lost, Command::Kill);
    let mut others = cluster.voters();
    others.retain(|seat| *seat != lost);
    checks::served_by(cluster, &others).await;
    cluster.restart(lost);
    checks::recovery(cluster).await;
}
