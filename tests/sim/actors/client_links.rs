//! A client whose link fails, while its member stays healthy. Like most libraries, it sends no
//! pings.
//!
//! Its watch must deliver every event, or end with an error. A Lock or Campaign whose deadline has
//! passed must leave the queue, although the client's cancellation does not arrive.

use super::slow_list;
use crate::cluster::{Cluster, client_url, host, name};
use crate::requests::{RETRY_DELAY, until_ok};
use rusd::pb::etcdserverpb::{LeaseGrantRequest, WatchResponse};
use rusd_sim::protocol::{Command, Link, REMOTE_HOST, SECOND, address};
use rusd_testkit::client::{Client, channel_without_probes, dialer};
use rusd_testkit::contender::{SERVICES, Service};
use rusd_testkit::linearizability::wire::{Range, WatchRequests};
use std::time::Duration;
use tokio::time::sleep;
use tonic::{Request, Streaming};

const KEY: &str = "other/remote";
/// TCP's longest pause between two retransmissions, and time to spare.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(180);
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq)]
enum LinkFault {
    Cut,
    /// Only the member's packets are lost.
    CutFromMember,
    Loss,
    Congestion,
    /// The link works, but the client reads nothing.
    SlowReader,
}

pub async fn run(cluster: &Cluster) {
    use LinkFault::*;
    while !cluster.actors.are_faults_over() {
        let seat = cluster.pick(&cluster.voters());
        let state = &cluster.seats[seat];
        let connection = || (state.is_running.get(), state.starts.get(), state.resets.get());
        let before = connection();
        let remote = dialer().from_address(Some(address(REMOTE_HOST).into()));
        let channel = channel_without_probes(remote, &client_url(seat), DELIVERY_TIMEOUT);
        let client = Client::over(channel.clone());
        set_link(cluster, seat, None);
        let round = async {
            if cluster.world.is_fast(&cluster.members()) && cluster.chance(0.3) {
                slow_list::run(cluster, seat, channel).await;
            } else if cluster.chance(0.4) {
                abandon_call(cluster, seat, client, cluster.pick(&SERVICES)).await;
            } else {
                let faults = [Cut, Cut, Cut, CutFromMember, Loss, Congestion, SlowReader];
                watch_through(cluster, seat, client, cluster.pick(&faults)).await;
            }
        };
        // The property holds only while the member keeps the connection, and stays a voter.
        let disturbance = async {
            while connection() == before && !cluster.standbys().contains(&seat) {
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            () = round => {}
            () = disturbance => {}
        }
        set_link(cluster, seat, None);
        sleep(RETRY_DELAY * 5).await;
    }
}

/// Gives up on `work` once the faults have been over for this long.
async fn within<T>(cluster: &Cluster, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        result = work => Some(result),
        () = async { cluster.actors.faults_end().await; sleep(limit).await } => None,
    }
}

fn set_link(cluster: &Cluster, seat: usize, fault: Option<LinkFault>) {
    let healthy = Link { latency: cluster.world.seats[seat].client_latency, ..Link::default() };
    let back = match fault {
        Some(LinkFault::Cut | LinkFault::CutFromMember) => Link { is_cut: true, ..healthy },
        Some(LinkFault::Loss) => Link { loss_percent: 40, ..healthy },
        Some(LinkFault::Congestion) => Link { jitter: 30 * SECOND, ..healthy },
        Some(LinkFault::SlowReader) | None => healthy,
    };
    let forth = if fault == Some(LinkFault::CutFromMember) { healthy } else { back };
    cluster.execute(Command::Link(REMOTE_HOST, host(seat), forth));
    cluster.execute(Command::Link(host(seat), REMOTE_HOST, back));
}

async fn watch_through(cluster: &Cluster, seat: usize, mut client: Client, fault: LinkFault) {
    let put = async |bytes| {
        until_ok(cluster, async |client| client.put(KEY, vec![b'v'; bytes]).await).await
    };
    let start = put(1).await;
    let range = Range { from: KEY.into(), to: format!("{KEY}\0") };
    let (_requests, incoming) = WatchRequests::new(&range, start, false);
    let mut responses = match client.watch.watch(incoming).await {
        Ok(responses) => responses.into_inner(),
        Err(_) => return,
    };
    let mut version = None;
    read_until(cluster, &mut responses, &mut version, start).await;
    let outage = Duration::from_secs(cluster.pick(&[2, 25, 35]));
    println!("FAULT {fault:?} for {outage:?} between a client and {}", name(seat));
    set_link(cluster, seat, Some(fault));
    // These fill the window of a client that does not read.
    let bytes = if fault == LinkFault::SlowReader && cluster.world.is_fast(&cluster.members()) {
        600_000
    } else {
        1
    };
    for _ in 0..cluster.pick(&[0, 1, 4]) {
        put(bytes).await;
    }
    sleep(outage).await;
    set_link(cluster, seat, None);
    let last = put(1).await;
    let reading = read_until(cluster, &mut responses, &mut version, last);
    match within(cluster, DELIVERY_TIMEOUT, reading).await {
        Some(true) => println!("the watch has survived its link's fault"),
        Some(false) => println!("the watch has ended with an error"),
        None => cluster.violation(format!("a watch is silent after {fault:?} for {outage:?}")),
    }
}

/// Reads the events up to a revision, of which none may be missing. Returns false after an error.
async fn read_until(
    cluster: &Cluster,
    responses: &mut Streaming<WatchResponse>,
    version: &mut Option<i64>,
    revision: i64,
) -> bool {
    while let Ok(Some(response)) = responses.message().await {
        if response.canceled {
            return false;
        }
        // A put that has timed out may follow the awaited one in the same response.
        let mut is_reached = false;
        for kv in response.events.into_iter().filter_map(|event| event.kv) {
            if version.replace(kv.version).is_some_and(|before| kv.version != before + 1) {
                cluster.violation(format!(
                    "a watch has missed the event before revision {}",
                    kv.mod_revision
                ));
            }
            is_reached |= kv.mod_revision >= revision;
        }
        if is_reached {
            return true;
        }
    }
    false
}

async fn abandon_call(cluster: &Cluster, seat: usize, client: Client, service: Service) {
    let grant = LeaseGrantRequest { ttl: 100_000, id: 0 };
    let waiter = until_ok(cluster, async |mut it| it.lease.lease_grant(grant).await).await;
    // Any older key with the lock's prefix holds it.
    let (lock, waiter) = (format!("other/held/{}", waiter.get_ref().id), waiter.get_ref().id);
    until_ok(cluster, async |client| client.put(format!("{lock}/holder"), "").await).await;
    let is_queued = async || {
        until_ok(cluster, async |client| client.get(format!("{lock}/{waiter:x}")).await)
            .await
            .is_some()
    };
    let mut request = Request::new(waiter);
    request.set_timeout(LOCK_TIMEOUT);
    let began = std::time::Instant::now();
    let call = tokio::spawn(service.acquire_named(client, lock.clone(), request));
    while !call.is_finished() && !is_queued().await {
        sleep(RETRY_DELAY).await;
    }
    // A member that was cut off may get the key in a snapshot. It cannot tell that key from a
    // retry's, so the call times out and leaves it, as in etcd.
    if began.elapsed() > cluster.world.election_timeout {
        return;
    }
    println!("FAULT Cut between a waiting client and {}", name(seat));
    set_link(cluster, seat, Some(LinkFault::Cut));
    sleep(LOCK_TIMEOUT).await;
    let leaves = async {
        while is_queued().await {
            sleep(RETRY_DELAY * 5).await;
        }
    };
    match within(cluster, cluster.world.progress_timeout(), leaves).await {
        Some(()) => println!("the waiter has left at its deadline"),
        None => cluster.violation(format!("a {service:?} call waits on after its deadline")),
    }
}
