//! An operator who changes the membership, and retries until the member list shows the change.

use crate::checks::{self, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::cluster::{Cluster, Seats, directory, name, request};
use rusd::pb::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
};
use rusd_sim::protocol::Command;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MEMBERS_MAX: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Change {
    AddVoter,
    /// A learner joins, and is promoted.
    AddLearner,
    Remove,
    /// A member is removed and added again. Before it starts, so many followers fail that the
    /// leader needs it for a quorum.
    Replace,
    /// A member starts with an empty data directory, and is then replaced.
    Wipe,
    /// A member starts with an earlier copy of its data directory, and is then replaced.
    RollBack,
    /// Only the leader survives. It restarts with `--force-new-cluster`, and gets a new peer.
    ForceNewCluster,
    /// All members are restored from a snapshot. One may first return with its old data.
    Restore,
}

pub const CHANGES: &[Change] = &[
    Change::AddVoter,
    Change::AddLearner,
    Change::Remove,
    Change::Replace,
    Change::Wipe,
    Change::RollBack,
    Change::ForceNewCluster,
    Change::Restore,
];

impl Change {
    /// Whether it takes no member away, so that another one may be damaged meanwhile.
    pub fn adds(self) -> bool {
        matches!(self, Self::AddVoter | Self::AddLearner)
    }

    /// Whether other faults may be active. Raft doesn't promise to survive the loss of a disk
    /// together with a second fault.
    pub fn tolerates_faults(self) -> bool {
        matches!(self, Self::AddVoter | Self::AddLearner | Self::Remove)
    }
}

/// Carries out a change, if the cluster has a suitable size. It returns only when it is complete.
pub async fn perform(cluster: &Cluster, change: Change) {
    let count = cluster.members().len();
    let is_unused = |seat: &usize| cluster.seats[*seat].bootstrap_flags.borrow().is_empty();
    match (change, (0..cluster.seats.len()).find(is_unused)) {
        (Change::AddVoter | Change::AddLearner, Some(seat)) if count < MEMBERS_MAX => {
            println!("CHANGE {change:?} {}", name(seat));
            add(cluster, seat, change == Change::AddLearner).await;
        }
        (Change::Remove, _) if count > 1 => {
            let seat = cluster.victim().await;
            println!("CHANGE {change:?} {}", name(seat));
            remove(cluster, seat).await;
        }
        (Change::Replace, _) if count > 2 => {
            let seat = cluster.victim().await;
            println!("CHANGE {change:?} {}", name(seat));
            remove(cluster, seat).await;
            std::fs::remove_dir_all(directory(seat)).expect("the real disk works");
            add_despite_failures(cluster, seat).await;
        }
        (Change::Wipe | Change::RollBack, _) if count > 2 => {
            let seat = cluster.victim().await;
            println!("CHANGE {change:?} {}", name(seat));
            lose_data(cluster, seat, change == Change::RollBack).await;
            remove(cluster, seat).await;
            std::fs::remove_dir_all(directory(seat)).expect("the real disk works");
            add(cluster, seat, false).await;
        }
        (Change::ForceNewCluster, _) if count > 1 => {
            let Some(survivor) = cluster.leader().await else { return };
            println!("CHANGE {change:?} {}", name(survivor));
            force_new_cluster(cluster, survivor).await;
            let seat = (0..cluster.seats.len()).find(is_unused).expect("the lost seats are free");
            add(cluster, seat, false).await;
        }
        (Change::Restore, _) if count > 1 => {
            let Some(source) = cluster.leader().await else { return };
            println!("CHANGE {change:?} from {}", name(source));
            restore(cluster, source).await;
        }
        _ => return,
    }
    println!("the change is complete");
}

/// Adds a member to the list, and returns its id.
async fn register(cluster: &Cluster, seat: usize, is_learner: bool) -> u64 {
    loop {
        let through = intact_member(cluster);
        let added = request(through, REQUEST_TIMEOUT, async |mut client| {
            let peer_ur_ls = vec![cluster.peer_url(seat)];
            client.cluster.member_add(MemberAddRequest { peer_ur_ls, is_learner }).await.map(drop)
        });
        println!("add {} through {}: {:?}", name(seat), name(through), added.await);
        if let Ok(Some(member)) = find(cluster, seat).await {
            return member.id;
        }
        cluster.pause(2).await;
    }
}

/// A majority of the listed voters keeps its leader, even if one of them has never started. If it
/// loses that leader, the election waits for all voters.
async fn add_despite_failures(cluster: &Cluster, seat: usize) {
    let mut survivors = cluster.members();
    let after: Seats = survivors.iter().copied().chain([seat]).collect();
    register(cluster, seat, false).await;
    // Every member must know the new one.
    checks::recovery(cluster).await;
    let leader = cluster.leader().await;
    let may_lose_leader = cluster.chance(0.3);
    survivors.retain(|seat| leader.is_some_and(|leader| may_lose_leader || leader != *seat));
    for _ in 0..survivors.len().min((after.len() - 1) / 2) {
        let failed = survivors.swap_remove(cluster.between(0..survivors.len()));
        println!("{} fails before {} has started", name(failed), name(seat));
        cluster.stop(failed, Command::Kill);
    }
    cluster.configurations.replace(vec![after.clone()]);
    cluster.start_new_member(seat, &after, "existing");
    let running: Seats =
        after.iter().copied().filter(|it| cluster.seats[*it].is_running.get()).collect();
    let timeout = cluster.world.progress_timeout();
    while tokio::time::timeout(timeout, wait_until_serving(cluster, seat)).await.is_err() {
        if checks::waits_for_all_voters(cluster, &running).await {
            break;
        }
    }
    after.iter().for_each(|seat| cluster.restart(*seat));
    wait_until_serving(cluster, seat).await;
}

async fn add(cluster: &Cluster, seat: usize, is_learner: bool) {
    let before: Seats = cluster.members().into_iter().collect();
    let after = &before | &Seats::from([seat]);
    let id = register(cluster, seat, is_learner).await;
    // Until it starts, the new member must not count towards the quorum.
    cluster.pause(10).await;
    cluster.configurations.replace(vec![before.clone(), after.clone()]);
    cluster.seats[seat].is_in_transition.set(true);
    cluster.start_new_member(seat, &after, "existing");
    while !find(cluster, seat).await.is_ok_and(|found| found.is_some_and(|it| !it.is_learner)) {
        let through = cluster.pick(&Vec::from_iter(before.iter().copied()));
        if is_learner {
            let promoted = request(through, REQUEST_TIMEOUT, async |mut client| {
                client.cluster.member_promote(MemberPromoteRequest { id }).await.map(drop)
            });
            println!("promote {} through {}: {:?}", name(seat), name(through), promoted.await);
        }
        cluster.pause(2).await;
    }
    // A member that serves may still be a pending voter for a moment, so both quorums stay needed
    // until the episode ends.
    wait_until_serving(cluster, seat).await;
}

/// Waits for a write through a joining member. From then on it may not exit.
async fn wait_until_serving(cluster: &Cluster, seat: usize) {
    while checks::write(seat).await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    cluster.execute(Command::Poll);
    cluster.seats[seat].is_in_transition.set(false);
}

/// Forgets the configuration from before a change. The cluster must have recovered.
pub fn conclude(cluster: &Cluster) {
    let mut configurations = cluster.configurations.borrow_mut();
    *configurations = configurations.pop().into_iter().collect();
}

async fn remove(cluster: &Cluster, seat: usize) {
    let before: Seats = cluster.members().into_iter().collect();
    let after = &before - &Seats::from([seat]);
    let state = &cluster.seats[seat];
    cluster.configurations.replace(vec![before, after.clone()]);
    state.is_in_transition.set(true);
    loop {
        match find(cluster, seat).await {
            Ok(None) => break,
            Ok(Some(Member { id, .. })) => {
                let through = cluster.pick(&cluster.members());
                let removed = request(through, REQUEST_TIMEOUT, async |mut client| {
                    client.cluster.member_remove(MemberRemoveRequest { id }).await.map(drop)
                });
                println!("remove {} through {}: {:?}", name(seat), name(through), removed.await);
            }
            Err(_) => {}
        }
        cluster.pause(2).await;
    }
    cluster.configurations.replace(vec![after]);
    state.is_supervised.set(false);
    println!("{} is removed, and must exit", name(seat));
    while state.is_running.get() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Restarts a member with nothing, or with the data that it had a while ago.
async fn lose_data(cluster: &Cluster, seat: usize, keeps_copy: bool) {
    let copy = PathBuf::from("copy");
    std::fs::create_dir(&copy).expect("the real disk works");
    if keeps_copy {
        // No member runs during the copy, so it is like a snapshot of the volume.
        copy_directory(&directory(seat), &copy).expect("the real disk works");
        cluster.pause(5).await;
        if cluster.chance(0.7) {
            // The member certainly acknowledges entries that the copy lacks.
            checks::recovery(cluster).await;
        }
    }
    cluster.stop(seat, Command::Kill);
    std::fs::remove_dir_all(directory(seat)).expect("the real disk works");
    std::fs::rename(copy, directory(seat)).expect("the real disk works");
    cluster.seats[seat].is_in_transition.set(true);
    cluster.pause(2).await;
    cluster.restart(seat);
    cluster.pause(10).await;
    checks::progress(cluster).await;
    cluster.stop(seat, Command::Kill);
}

/// Kills all other members, and returns them once the leader has every acknowledged write.
async fn stop_followers(cluster: &Cluster, leader: usize) -> Vec<usize> {
    let followers: Vec<_> = cluster.members().into_iter().filter(|seat| *seat != leader).collect();
    followers.iter().for_each(|seat| cluster.stop(*seat, Command::Kill));
    // They may have committed entries that the leader hasn't written yet.
    let sync_time = Duration::from_nanos(cluster.healthy_disk(leader).sync_time);
    tokio::time::sleep(Duration::from_secs(1) + sync_time * 10).await;
    followers
}

/// Restores without a revision bump, so that the clients' history must continue unbroken.
async fn restore(cluster: &Cluster, source: usize) {
    let followers = stop_followers(cluster, source).await;
    let snapshot = match checks::snapshot(source).await {
        Ok(snapshot) => snapshot,
        Err(error) => return cluster.violation(format!("no snapshot without a quorum: {error}")),
    };
    std::fs::write("../backup.db", snapshot).expect("the real disk works");
    cluster.stop(source, Command::Kill);
    let late = (followers.len() > 1 && cluster.chance(0.5)).then(|| cluster.pick(&followers));
    let members: Seats = cluster.members().into_iter().collect();
    for seat in members.iter().copied().filter(|seat| Some(*seat) != late).chain(late) {
        if Some(seat) == late {
            println!("{} returns with its data from before the restore", name(seat));
            cluster.seats[seat].is_in_transition.set(true);
            cluster.restart(seat);
            cluster.pause(10).await;
            checks::progress(cluster).await;
            cluster.stop(seat, Command::Kill);
            cluster.seats[seat].is_in_transition.set(false);
        }
        cluster.set_bootstrap_flags(seat, &members, "new");
        let command = ["restore", "--bump-revision=0", "--other-members", "../backup.db"];
        cluster.run_command(seat, &command).await;
        cluster.restart(seat);
    }
}

async fn force_new_cluster(cluster: &Cluster, survivor: usize) {
    for seat in stop_followers(cluster, survivor).await {
        std::fs::remove_dir_all(directory(seat)).expect("the real disk works");
        cluster.seats[seat].bootstrap_flags.take();
    }
    cluster.stop(survivor, Command::Kill);
    // The flag is ignored if the last start had it too, as after an earlier change of this kind.
    cluster.restart(survivor);
    let sync_time = Duration::from_nanos(cluster.healthy_disk(survivor).sync_time);
    tokio::time::sleep(Duration::from_secs(2) + sync_time * 30).await;
    cluster.stop(survivor, Command::Kill);
    cluster.configurations.replace(vec![Seats::from([survivor])]);
    let flags = &cluster.seats[survivor].bootstrap_flags;
    flags.borrow_mut().push("--force-new-cluster".into());
    cluster.restart(survivor);
    flags.borrow_mut().pop();
    checks::recovery(cluster).await;
}

pub fn copy_directory(from: &Path, to: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            std::fs::create_dir(&target)?;
            copy_directory(&entry.path(), &target)?;
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// A random member. A damaged one is avoided, because it lets each call wait for its timeout.
fn intact_member(cluster: &Cluster) -> usize {
    let mut members = cluster.members();
    members
        .retain(|seat| !(cluster.world.has_damage && cluster.seats[*seat].is_in_transition.get()));
    cluster.pick(&members)
}

/// Looks for a seat in the linearizable member list of a random member.
async fn find(cluster: &Cluster, seat: usize) -> Result<Option<Member>, String> {
    let list = request(intact_member(cluster), REQUEST_TIMEOUT, async |mut client| {
        client.cluster.member_list(MemberListRequest { linearizable: true }).await
    });
    let members = list.await?.into_inner().members;
    Ok(members.into_iter().find(|member| member.peer_ur_ls == [cluster.peer_url(seat)]))
}
