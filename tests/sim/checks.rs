//! The checks that run during a simulation. Those of the clients' histories run afterwards, and are
//! in `tests/support/src/linearizability`.

use crate::cluster::{Cluster, Seats, connect, name, names, request, request_over};
use crate::status;
use rusd::pb::etcdserverpb::{HashKvRequest, SnapshotRequest};
use rusd_network::timeouts::PEER_STARTUP_TIMEOUT;
use rusd_testkit::client::Client;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Longer than the server's own timeout with any flags of a world.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);
pub const RETRY_DELAY: Duration = Duration::from_millis(200);
const MONITOR_INTERVAL: Duration = Duration::from_secs(1);

/// Demands a write while the faults last, if they leave a healthy quorum.
pub async fn progress(cluster: &Cluster) {
    let started = Instant::now();
    // A new cluster waits for an initial member that hangs, which may hold restored data.
    let grace = if cluster.has_bootstrapped.get() { Duration::ZERO } else { PEER_STARTUP_TIMEOUT };
    while let Some(quorum) = healthy_quorum(cluster) {
        let writes = quorum.iter().map(|seat| Box::pin(write(*seat)));
        let Err(error) = futures::future::select_ok(writes).await else {
            cluster.has_bootstrapped.set(true);
            return println!("progress during the fault after {:.1?}", started.elapsed());
        };
        if started.elapsed() > cluster.world.progress_timeout() + grace
            && healthy_quorum(cluster).is_some_and(|now| now == quorum)
        {
            if waits_for_all_voters(cluster, &quorum).await {
                return;
            }
            return cluster.violation(format!(
                "no progress for {:.1?}, although {} are healthy and connected: {error}",
                started.elapsed(),
                names(&quorum)
            ));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Recognizes the one stall that is by design: `running` is a majority only with a member that has
/// not joined yet, whose vote counts only if all voters agree. There must be no leader, and `rusd
/// status` must name that cause.
pub async fn waits_for_all_voters(cluster: &Cluster, running: &Seats) -> bool {
    let joined: Seats =
        running.iter().copied().filter(|it| cluster.seats[*it].has_served.get()).collect();
    let needs_new_vote =
        |voters: &Seats| !voters.is_subset(running) && 2 * (&joined & voters).len() <= voters.len();
    let is_possible = cluster.configurations.borrow().iter().any(needs_new_vote);
    let waits = is_possible
        && cluster.leader().await.is_none_or(|leader| !running.contains(&leader))
        && status::explains_missing_voters(cluster).await;
    if waits {
        println!("the election needs a new member's vote, and waits by design");
    }
    waits
}

/// The largest set of healthy members with healthy links between them, if it is a majority of each
/// configuration.
fn healthy_quorum(cluster: &Cluster) -> Option<Seats> {
    let mut healthy = cluster.members();
    healthy.retain(|seat| {
        let state = &cluster.seats[*seat];
        let is_up = state.is_running.get() && !state.is_paused.get();
        let may_exit = state.may_exit.get() || state.is_in_transition.get();
        is_up && !may_exit && state.disk.get() == cluster.healthy_disk(*seat)
    });
    let subsets = (1..1_u32 << healthy.len()).map(|bits| -> Seats {
        (0..healthy.len()).filter(|at| bits >> at & 1 == 1).map(|at| healthy[at]).collect()
    });
    let (broken, configurations) = (cluster.broken_links.borrow(), cluster.configurations.borrow());
    subsets
        .filter(|set| !broken.iter().any(|(from, to)| set.contains(from) && set.contains(to)))
        .filter(|set| configurations.iter().all(|voters| 2 * (set & voters).len() > voters.len()))
        .max_by_key(Seats::len)
}

/// Demands a write through every member. All faults must be healed.
pub async fn recovery(cluster: &Cluster) {
    writes_through(cluster, &cluster.members()).await;
}

/// Demands a write through each of these members.
pub async fn writes_through(cluster: &Cluster, seats: &[usize]) {
    let started = Instant::now();
    for &seat in seats {
        while let Err(error) = write(seat).await {
            if started.elapsed() > cluster.world.progress_timeout() {
                let (name, elapsed) = (name(seat), started.elapsed());
                return cluster
                    .violation(format!("{name} has not recovered in {elapsed:.1?}: {error}"));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    cluster.has_bootstrapped.set(true);
    println!("all members write after {:.1?}", started.elapsed());
}

/// Writes through one member.
pub async fn write(seat: usize) -> Result<(), String> {
    let put = async |client: Client| client.put("other/alive", "yes").await.map(drop);
    let written = request(seat, REQUEST_TIMEOUT, put).await;
    written.or_else(|error| if is_overtaken_by_auth_change(&error) { Ok(()) } else { Err(error) })
}

/// Whether a write was applied, but refused because the users had changed since it was proposed.
/// etcd does that too, and its client repeats the write.
pub fn is_overtaken_by_auth_change(error: &str) -> bool {
    error.ends_with("revision of auth store is old") || error.ends_with("user name is empty")
}

/// Has a member read all of its state.
pub async fn hash(seat: usize) -> Result<(), String> {
    request(seat, REQUEST_TIMEOUT, async |mut client| {
        client.maintenance.hash_kv(HashKvRequest { revision: 0 }).await.map(drop)
    })
    .await
}

/// The snapshot file of a member's applied state.
pub async fn snapshot(seat: usize) -> Result<Vec<u8>, String> {
    request(seat, REQUEST_TIMEOUT, async |mut client| {
        let mut parts = client.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
        let mut file = Vec::new();
        while let Some(part) = parts.message().await? {
            file.extend(part.blob);
        }
        Ok(file)
    })
    .await
}

/// Demands equal snapshots, which hold the applied index, keys, leases, members and alarms. The
/// clients must have stopped.
pub async fn equal_state(cluster: &Cluster) {
    let started = Instant::now();
    loop {
        let files = futures::future::join_all(cluster.members().into_iter().map(snapshot)).await;
        if files.iter().all(|file| file.is_ok() && *file == files[0]) {
            return println!("all members have the same state");
        }
        if started.elapsed() > cluster.world.progress_timeout() {
            let sizes: Vec<_> = files.iter().map(|file| file.as_ref().map(Vec::len)).collect();
            return cluster.violation(format!("the members' snapshots differ; sizes: {sizes:?}"));
        }
        tokio::time::sleep(MONITOR_INTERVAL).await;
    }
}

/// Samples the members: no term has two leaders, and no revision has two hashes. It never returns.
pub async fn monitor(cluster: &Cluster) {
    let (mut leaders, mut hashes) = (BTreeMap::new(), BTreeMap::new());
    // A connection costs more real time than a sample, so it is kept until a sample fails.
    let (mut revision, mut clients) = (0, BTreeMap::new());
    loop {
        tokio::time::sleep(MONITOR_INTERVAL).await;
        let samples = cluster.members().into_iter().map(|seat| {
            let client = clients.remove(&seat).unwrap_or_else(|| connect(seat, MONITOR_INTERVAL));
            request_over(client, MONITOR_INTERVAL, async move |mut client| {
                let status = client.status().await?;
                // A member that lags would wait for the revision, and its status would be lost.
                let mut hash = None;
                if status.header.is_some_and(|header| header.revision >= revision) {
                    hash = client.maintenance.hash_kv(HashKvRequest { revision }).await.ok();
                }
                Ok((seat, status, hash.map(tonic::Response::into_inner), client))
            })
        });
        let samples = futures::future::join_all(samples).await;
        for (seat, status, hash, client) in samples.into_iter().flatten() {
            clients.insert(seat, client);
            cluster.seats[seat].has_served.set(true);
            let (header, term) = (status.header.unwrap_or_default(), status.raft_term);
            revision = revision.max(header.revision);
            if header.member_id == status.leader && *leaders.entry(term).or_insert(seat) != seat {
                cluster.violation(format!("{} lead term {term}", names(&[leaders[&term], seat])));
            }
            let Some(hash) = hash.filter(|_| !cluster.seats[seat].differs.get()) else { continue };
            let range = (hash.compact_revision, hash.hash_revision);
            let (first, expected) = *hashes.entry(range).or_insert((seat, hash.hash));
            if hash.hash != expected {
                let members = names(&[first, seat]);
                cluster.violation(format!("{members} differ in the hash of revisions {range:?}"));
            }
        }
    }
}
