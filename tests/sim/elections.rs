//! Counts elections. An idle cluster has none. A leader transfer takes one, which its target wins,
//! even if syncs take longer than the election timeout. So does the silent loss of the leader. Any
//! other fault may rightly cause more elections, so these checks run before the first. So do the
//! checks of one-way links, and of a power cut right after the election.

use crate::checks;
use crate::cluster::{Cluster, name, names};
use crate::faults::{self, Fault};
use crate::requests::request;
use crate::world::Feature;
use rusd::pb::etcdserverpb::{MoveLeaderRequest, StatusResponse};
use rusd_sim::protocol::{Command, Disk, Link, Nanos};
use std::time::{Duration, Instant};

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// For how many election timeouts the cluster stays idle.
const IDLE_TIMEOUTS: u32 = 4;
/// After this time without writes, no healthy disk has work left.
const SETTLING_TIME: Duration = Duration::from_secs(3);

/// Whose disks are slow during the transfer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SlowDisks {
    Target,
    /// All but the target's. The target's election timer then fires before its votes arrive.
    Voters,
}

/// The cluster must be idle and healthy. With priorities, a handover is rightly due.
pub async fn check(cluster: &Cluster) {
    let world = &cluster.world;
    if world.has(Feature::Priorities) {
        return;
    }
    // A leader gives up its place if its syncs, which vary by half, take an election timeout.
    let is_steady =
        !world.has_mixed_timeouts && world.longest_sync() * 3 / 2 < world.election_timeout;
    if is_steady && cluster.chance(0.4) {
        idle(cluster).await;
    }
    // A power cut leaves dead connections, which may swallow a vote. So no transfer follows one.
    if let Some(slow) = world.slow_transfer {
        return transfer(cluster, slow).await;
    }
    let voters = cluster.voters();
    if is_steady && voters.len() >= 3 && world.is_fast(&voters) && !cluster.has_former_members() {
        failover(cluster).await;
    }
    if world.faults.contains(&Fault::Firewall) {
        one_way_links(cluster).await;
    }
}

/// Of each pair of members only one can dial the other, which includes rings. All must serve.
async fn one_way_links(cluster: &Cluster) {
    println!("ONE-WAY LINKS");
    let seats = cluster.seats.len();
    let directions: Vec<bool> = (0..seats * seats).map(|_| cluster.chance(0.5)).collect();
    let is_blocked =
        |from: usize, to: usize| directions[from.min(to) * seats + from.max(to)] == (from < to);
    faults::break_links(cluster, is_blocked, |link| Link { is_filtered: true, ..link });
    checks::recovery(cluster).await;
    faults::heal(cluster);
}

async fn idle(cluster: &Cluster) {
    let seat = cluster.pick(&cluster.voters());
    let Some(before) = status(seat).await else { return };
    tokio::time::sleep(cluster.world.election_timeout * IDLE_TIMEOUTS).await;
    let Some(after) = status(seat).await else { return };
    if after.leader == 0 || after.raft_term != before.raft_term {
        cluster.violation(format!(
            "an idle cluster went from leader {:x} in term {} to {:x} in term {}",
            before.leader, before.raft_term, after.leader, after.raft_term
        ));
    }
}

/// The leader's machine dies, and the first successor's may too. The next in line waits for the
/// election timeout, and for no random time beyond it.
async fn failover(cluster: &Cluster) {
    let timeout = cluster.world.election_timeout;
    // The followers learn their places, and the members' starts are over.
    tokio::time::sleep(timeout + Duration::from_secs(1)).await;
    let Some(leader) = cluster.leader().await else { return };
    let mut others = cluster.voters();
    others.retain(|seat| *seat != leader);
    let Some(before) = status(leader).await else { return };
    let mut lost = vec![leader];
    if others.len() >= 4 {
        lost.push(others.swap_remove(cluster.between(0..others.len())));
    }
    println!("FAILOVER after a power cut at {}", names(&lost));
    lost.iter().for_each(|seat| cluster.stop(*seat, Command::PowerCut));
    let began = Instant::now();
    let first_status = async |is_awaited: &dyn Fn(&StatusResponse) -> bool| loop {
        let all = futures::future::join_all(others.iter().copied().map(status)).await;
        if let Some(status) = all.into_iter().flatten().find(is_awaited) {
            return status;
        }
        tokio::time::sleep(timeout / 50).await;
    };
    first_status(&|status| status.raft_term > before.raft_term).await;
    let waited = began.elapsed();
    let after =
        first_status(&|status| status.raft_term > before.raft_term && status.leader != 0).await;
    // The last heartbeat may be one interval old. Slack, a turn, round trips and slow clocks add.
    let expected = timeout * 3 / 4..timeout.mul_f64(1.05) + Duration::from_millis(450);
    if !expected.contains(&waited) || after.raft_term != before.raft_term + 1 {
        let terms = after.raft_term - before.raft_term;
        cluster
            .violation(format!("a failover has begun after {waited:?}, and taken {terms} terms"));
    }
    lost.iter().for_each(|seat| cluster.restart(*seat));
    checks::recovery(cluster).await;
}

async fn transfer(cluster: &Cluster, slow: SlowDisks) {
    let world = &cluster.world;
    // The last writes and their log purge must reach the disks first. Each of their syncs would
    // delay the target's vote, and a transfer rightly gives up after a while.
    tokio::time::sleep(SETTLING_TIME).await;
    let Some(leader) = cluster.leader().await else { return };
    let mut followers = cluster.voters();
    followers.retain(|seat| *seat != leader);
    let target = cluster.pick(&followers);
    let Some(before) = status(target).await else { return };
    let (target_id, term) = (before.header.unwrap_or_default().member_id, before.raft_term);
    println!("TRANSFER from {} to {}, with slow disks: {slow:?}", name(leader), name(target));
    let sync_time = world.election_timeout.mul_f64(1.8).as_nanos() as Nanos;
    for seat in cluster.voters() {
        if (seat == target) == (slow == SlowDisks::Target) {
            cluster.set_disk(seat, Disk { sync_time, fault: None });
        }
    }
    let transfer = async {
        let response = request(leader, world.progress_timeout(), async |mut client| {
            client.maintenance.move_leader(MoveLeaderRequest { target_id }).await.map(drop)
        });
        println!("transfer: {:?}", response.await);
        tokio::time::sleep(world.progress_timeout()).await;
    };
    tokio::select! {
        () = transfer => cluster.violation("the transfer has led to no new leader"),
        after = next_election(cluster, term) => match (after.leader, after.raft_term) {
            won if won == (target_id, term + 1) => println!("the target has won its election"),
            (leader, now) => cluster.violation(format!(
                "a transfer to {target_id:x} in term {term} has led to {leader:x} in term {now}"
            )),
        },
    }
    for seat in cluster.voters() {
        cluster.set_disk(seat, cluster.healthy_disk(seat));
    }
    if slow == SlowDisks::Target {
        blackout(cluster, target).await;
    }
}

/// The followers have synced the new leader's victory, but its own sync is still under way. It has
/// acknowledged nothing that it loses, so it must return like the others.
async fn blackout(cluster: &Cluster, leader: usize) {
    println!("BLACKOUT before the new leader's first sync");
    let members = cluster.voters();
    members.iter().for_each(|seat| cluster.stop(*seat, Command::PowerCut));
    cluster.restart(leader);
    // The followers wait longer, so that the leader campaigns while they still know its victory.
    let patient = format!("--election-timeout={}", cluster.world.election_timeout.as_millis() * 10);
    cluster.start_all_with(vec![patient]).await;
    cluster.restart_all_with(Vec::new()).await;
}

/// The first status that shows a leader of the term after `term`, or an even later term.
async fn next_election(cluster: &Cluster, term: u64) -> StatusResponse {
    loop {
        let all = futures::future::join_all(cluster.voters().into_iter().map(status)).await;
        let is_decided = |status: &StatusResponse| {
            status.raft_term > term + 1 || (status.raft_term > term && status.leader != 0)
        };
        if let Some(status) = all.into_iter().flatten().find(is_decided) {
            return status;
        }
        tokio::time::sleep(cluster.world.election_timeout / 4).await;
    }
}

async fn status(seat: usize) -> Option<StatusResponse> {
    request(seat, STATUS_TIMEOUT, async |client| client.status().await).await.ok()
}
