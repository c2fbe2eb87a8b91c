//! The checks that run during a simulation. Those of the clients' histories run afterwards, and are
//! in `tests/support/src/linearizability`.

use crate::cluster::{Cluster, Seats, name, names};
use crate::operator::describe;
use crate::requests::{REQUEST_TIMEOUT, RETRY_DELAY, request};
use crate::status;
use rusd::pb::etcdserverpb::{HashKvRequest, SnapshotRequest};
use rusd_network::timeouts::PEER_STARTUP_TIMEOUT;
use rusd_testkit::client::Client;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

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
    if cluster.is_dns_broken.get() {
        return None;
    }
    let mut healthy = cluster.voters();
    healthy.retain(|seat| {
        let state = &cluster.seats[*seat];
        let is_up = state.is_running.get() && !state.is_paused.get();
        let may_exit = state.may_exit.get() || state.is_in_transition.get();
        is_up && !may_exit && state.disk.get() == cluster.healthy_disk(*seat)
    });
    let subsets = (1..1_u32 << healthy.len()).map(|bits| -> Seats {
        (0..healthy.len()).filter(|at| bits >> at & 1 == 1).map(|at| healthy[at]).collect()
    });
    let broken = &*cluster.broken_links.borrow() | &*cluster.severed_links.borrow();
    let configurations = cluster.configurations.borrow();
    subsets
        .filter(|set| !broken.iter().any(|(from, to)| set.contains(from) && set.contains(to)))
        .filter(|set| configurations.iter().all(|voters| 2 * (set & voters).len() > voters.len()))
        .max_by_key(Seats::len)
}

/// Demands service from every member that is not cut off on purpose. All faults must be healed.
pub async fn recovery(cluster: &Cluster) {
    served_by(cluster, &connected_members(cluster)).await;
}

/// All members except those that an operation has cut off from the voters.
pub fn connected_members(cluster: &Cluster) -> Vec<usize> {
    let (mut seats, voters) = (cluster.members(), cluster.voters());
    seats.retain(|seat| !cluster.severed_links.borrow().contains(&(*seat, voters[0])));
    seats
}

/// Demands service from each of these members.
pub async fn served_by(cluster: &Cluster, seats: &[usize]) {
    let (mut started, mut has_reset) = (Instant::now(), false);
    for &seat in seats {
        while let Err(error) = has_recovered(cluster, seat).await {
            if started.elapsed() > cluster.world.progress_timeout() {
                if !has_reset && reset_former_members(cluster, seat).await {
                    (started, has_reset) = (Instant::now(), true);
                    continue;
                }
                let (name, elapsed) = (name(seat), started.elapsed());
                cluster.violation(format!("{name} has not recovered in {elapsed:.1?}: {error}"));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    cluster.has_bootstrapped.set(true);
    println!("all members serve after {:.1?}", started.elapsed());
}

/// A member that shuts down still answers on its open connections, but accepts no new ones. So only
/// the response of its next process counts.
async fn has_recovered(cluster: &Cluster, seat: usize) -> Result<(), String> {
    let was_stopping = cluster.seats[seat].is_stopping.get();
    serves(cluster, seat).await?;
    if was_stopping { Err("it has not finished its shutdown".into()) } else { Ok(()) }
}

/// A member of 0.5.0 can keep a dead connection for minutes. As the leader it then sends no entries
/// to `seat`, and at `seat` it forwards no writes. Returns whether one of the two runs 0.5.0.
async fn reset_former_members(cluster: &Cluster, seat: usize) -> bool {
    let Some(leader) = cluster.leader().await.filter(|leader| *leader != seat) else {
        return false;
    };
    let mut former = vec![leader, seat];
    former.retain(|seat| cluster.seats[*seat].is_former.get());
    for &seat in &former {
        println!("the connections of {}, which runs the previous release, are reset", name(seat));
        cluster.reset_connections(seat);
    }
    !former.is_empty()
}

/// Writes through a voter, or reads linearizably from a standby.
pub async fn serves(cluster: &Cluster, seat: usize) -> Result<(), String> {
    if !cluster.standbys.borrow().contains(&seat) {
        return write(seat).await;
    }
    request(seat, REQUEST_TIMEOUT, async |client| client.get("other/alive").await.map(drop)).await
}

/// Demands that the cluster lists exactly the scenario's voters and standbys, so that a command
/// that has succeeded has done all its work. A new member may be a pending voter for a moment.
pub async fn roles(cluster: &Cluster) {
    let mut deadline = Instant::now() + cluster.world.progress_timeout();
    let standbys = cluster.standbys();
    let role = |seat: usize| (name(seat), !standbys.contains(&seat), standbys.contains(&seat));
    let expected = BTreeSet::from_iter(cluster.members().into_iter().map(role));
    loop {
        let listed = describe(cluster.pick(&cluster.voters()), true).await.map(|site| {
            BTreeSet::from_iter(
                site.members
                    .into_iter()
                    .map(|it| (it.name, it.is_voter && !it.is_pending, it.is_standby)),
            )
        });
        if listed.as_ref() == Ok(&expected) {
            return;
        } else if cluster.pairs.has_faults() {
            deadline = Instant::now() + cluster.world.progress_timeout();
        } else if Instant::now() > deadline {
            cluster.violation(format!("the members are {listed:?}, and not {expected:?}"));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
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
    let (started, members) = (Instant::now(), cluster.members());
    // The previous release does not write the role of a standby into the file.
    let form =
        |at: usize| cluster.seats[members[at]].is_former.get() && !cluster.standbys().is_empty();
    loop {
        let files = futures::future::join_all(members.iter().copied().map(snapshot)).await;
        let is_equal = |at: usize| (0..at).all(|it| form(it) != form(at) || files[it] == files[at]);
        if (0..files.len()).all(|at| files[at].is_ok() && is_equal(at)) {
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
    loop {
        monitor_era(cluster, cluster.history.era()).await;
    }
}

/// Another incarnation may use the same terms and revisions again.
async fn monitor_era(cluster: &Cluster, era: usize) {
    let (mut leaders, mut hashes, mut revision) = (BTreeMap::new(), BTreeMap::new(), 0);
    loop {
        tokio::time::sleep(MONITOR_INTERVAL).await;
        let running =
            cluster.members().into_iter().filter(|it| cluster.seats[*it].is_running.get());
        let samples = running.map(|seat| {
            request(seat, MONITOR_INTERVAL, async move |mut client| {
                let status = client.status().await?;
                // A member that lags would wait for the revision, and its status would be lost.
                let mut hash = None;
                if status.header.is_some_and(|header| header.revision >= revision) {
                    hash = client.maintenance.hash_kv(HashKvRequest { revision }).await.ok();
                }
                Ok((seat, status, hash.map(tonic::Response::into_inner)))
            })
        });
        let wipes = Vec::from_iter(cluster.seats.iter().map(|state| state.wipes.get()));
        let starts = Vec::from_iter(cluster.seats.iter().map(|seat| seat.starts.get()));
        let samples = futures::future::join_all(samples).await;
        if cluster.history.era() != era {
            return;
        }
        for (seat, status, hash) in samples.into_iter().flatten() {
            // A member may have been wiped while the sample of another one was late.
            if cluster.seats[seat].wipes.get() == wipes[seat] {
                cluster.seats[seat].has_served.set(true);
            }
            cluster.seats[seat].last_serving_start.set(starts[seat]);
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
