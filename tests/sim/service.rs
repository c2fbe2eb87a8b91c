//! Recovery is complete: shortly after the last fault, a light load with periodic bursts has no
//! error on any member, no alarm remains, and the cluster survives the loss of a member.
//!
//! One successful write shows none of that. The load also runs during the last fault, because a
//! state that renews itself needs requests that keep it alive.

use crate::checks::{self, REQUEST_TIMEOUT};
use crate::cluster::{Cluster, connect, name, request, request_over};
use crate::{faults, status};
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use rusd::pb::etcdserverpb::request_op::Request;
use rusd::pb::etcdserverpb::{AlarmRequest, PutRequest, RequestOp, TxnRequest};
use rusd_sim::protocol::Command;
use rusd_testkit::client::Client;
use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

/// Shorter than the request timeout, so that one burst's trouble could reach the next.
const BURST_INTERVAL: Duration = Duration::from_secs(5);
const BURST_REQUESTS: usize = 12;
/// A burst of these exceeds the window of admission control, so that some must wait.
const LARGE_BYTES: usize = 300_000;
/// What is observed after the recovery, in most seeds and in a few.
const SHORT_OBSERVATION: Duration = Duration::from_secs(15);
const LONG_OBSERVATION: Duration = Duration::from_secs(3600);

/// Runs `last_fault`, which must heal what it breaks, and then checks the property.
pub async fn check(cluster: &Cluster, seed: u64, last_fault: impl Future<Output = ()>) {
    let is_long = seed % 50 == 9 && cluster.members().len() <= 3;
    // Requests that begin from then on must succeed.
    let recovered_at = Cell::new(None);
    let steps = async {
        if cluster.world.is_fast() && cluster.chance(0.5) {
            stall(cluster).await;
        } else {
            last_fault.await;
        }
        checks::recovery(cluster).await;
        // A connection that was dialed during the fault may take this long to fail.
        tokio::time::sleep(cluster.world.detection_time()).await;
        recovered_at.set(Some(Instant::now()));
        println!("FULL SERVICE is due{}", if is_long { " for an hour" } else { "" });
        let end = Instant::now() + if is_long { LONG_OBSERVATION } else { SHORT_OBSERVATION };
        while Instant::now() < end && !cluster.has_violations() {
            tokio::time::sleep(BURST_INTERVAL).await;
        }
    };
    tokio::select! {
        () = steps => {}
        () = load(cluster, &recovered_at) => {}
    }
    if !cluster.has_violations() {
        no_alarms(cluster).await;
        status::check_in_full_service(cluster).await;
    }
    if !cluster.has_violations() && cluster.members().len() >= 3 {
        lose_one(cluster).await;
    }
}

/// Nothing commits for longer than any request waits.
async fn stall(cluster: &Cluster) {
    println!("FAULT Stall");
    for seat in cluster.members().into_iter().skip(1) {
        faults::pause(cluster, seat);
    }
    tokio::time::sleep(REQUEST_TIMEOUT + BURST_INTERVAL).await;
    faults::heal(cluster);
}

/// Sends a small write and a read to each member, and a burst to the first. It never returns.
async fn load(cluster: &Cluster, recovered_at: &Cell<Option<Instant>>) {
    let members = cluster.members();
    let clients: Vec<RefCell<Client>> =
        members.iter().map(|it| RefCell::new(connect(*it, REQUEST_TIMEOUT))).collect();
    let round = async |burst_bytes: usize| {
        let is_due = recovered_at.get().is_some();
        let light = (0..members.len()).map(|at| (at, 0));
        let requests = light.chain([(0, burst_bytes); BURST_REQUESTS]).map(async |(at, bytes)| {
            let client = clients[at].borrow().clone();
            let result = request_over(client, REQUEST_TIMEOUT, |it| write(it, bytes)).await;
            if result.is_err() {
                // A power cut leaves a dead connection, which a real client's keep-alive would end.
                clients[at].replace(connect(members[at], REQUEST_TIMEOUT));
            }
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
                rounds.push(round(if is_early && cluster.world.is_fast() { LARGE_BYTES } else { 100 }));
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
    for seat in cluster.members() {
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
    println!("{} is lost, and the others must serve", name(lost));
    cluster.stop(lost, Command::Kill);
    let mut others = cluster.members();
    others.retain(|seat| *seat != lost);
    checks::writes_through(cluster, &others).await;
    cluster.restart(lost);
    checks::recovery(cluster).await;
}
