//! Adds, removes and replaces members. No such change may wait for a standby, so the standbys are
//! often cut off until it is complete.

use super::stays_quiet;
use crate::checks;
use crate::cluster::{Cluster, Seats, name, wipe};
use crate::episodes::{Demand, beside};
use crate::operator::{Outcome, Task};
use crate::requests::{RETRY_DELAY, retry};
use crate::world::SECOND_SITE_SEATS;
use rusd::pb::etcdserverpb::{Member, MemberListRequest};
use rusd_sim::protocol::Command;
use tokio::time::{sleep, timeout};

const VOTERS_MAX: usize = 5;

pub async fn add(cluster: &Cluster) {
    let is_full = cluster.members().len() == cluster.seats.len();
    if is_full || cluster.voters().len() >= VOTERS_MAX {
        remove_seat(cluster, cluster.pick(&cluster.voters())).await;
    }
    without_standbys(cluster, beside(cluster, Demand::Progress, add_voter(cluster))).await;
}

pub async fn remove(cluster: &Cluster) {
    let standbys = cluster.standbys();
    if !standbys.is_empty() && (cluster.voters().len() == 1 || cluster.chance(0.3)) {
        let removal = remove_seat(cluster, cluster.pick(&standbys));
        return beside(cluster, Demand::Progress, removal).await;
    }
    ensure_voters(cluster, 2).await;
    let removal = remove_seat(cluster, cluster.victim().await);
    without_standbys(cluster, beside(cluster, Demand::Progress, removal)).await;
}

pub async fn replace(cluster: &Cluster) {
    if !cluster.standbys().is_empty() && cluster.chance(0.3) {
        let replacement = replace_seat(cluster, standby_to_replace(cluster).await);
        return beside(cluster, Demand::Progress, replacement).await;
    }
    ensure_voters(cluster, 3).await;
    let seat = cluster.victim().await;
    if stays_quiet(cluster, 0.3) {
        return replace_despite_failures(cluster, seat).await;
    }
    without_standbys(cluster, beside(cluster, Demand::Progress, replace_seat(cluster, seat))).await;
}

/// A switch can leave more standbys than may be added. As the guide says, the operator removes the
/// surplus before one can get a new ID.
pub async fn standby_to_replace(cluster: &Cluster) -> usize {
    while cluster.standbys().len() > SECOND_SITE_SEATS {
        remove_seat(cluster, cluster.standbys()[0]).await;
    }
    cluster.pick(&cluster.standbys())
}

pub async fn ensure_voters(cluster: &Cluster, count: usize) {
    while cluster.voters().len() < count {
        if cluster.members().len() == cluster.seats.len() {
            remove_seat(cluster, cluster.standbys()[0]).await;
        }
        add_voter(cluster).await;
        checks::roles(cluster).await;
    }
}

async fn without_standbys(cluster: &Cluster, change: impl Future<Output = ()>) {
    let standbys = cluster.standbys();
    // A new member of the previous release waits for them.
    if !standbys.is_empty() && !cluster.has_former_members() && cluster.chance(0.6) {
        let others = (0..cluster.seats.len()).filter(|seat| !standbys.contains(seat));
        cluster.sever(&standbys, &Vec::from_iter(others));
    }
    change.await;
    cluster.join_up();
}

/// Empties a seat without a member, if possible in the site of the seat `near`, or else not there.
pub fn take_free_seat(
    cluster: &Cluster,
    near: usize,
    is_same_site: bool,
    taken: &[usize],
) -> usize {
    let (members, second) = (cluster.members(), cluster.world.second_site());
    let cost = |seat: &usize| {
        let is_wrong_site = (second.contains(seat) == second.contains(&near)) != is_same_site;
        (is_wrong_site, cluster.memory.stranded.borrow().contains_key(seat))
    };
    let free = (0..cluster.seats.len()).filter(|it| !members.contains(it) && !taken.contains(it));
    let seat = free.min_by_key(cost).expect("a seat is free");
    empty(cluster, seat);
    cluster.seats[seat].is_former.set(cluster.has_former_members() && cluster.chance(0.5));
    seat
}

/// Stops a member for good, and wipes its disk.
pub fn empty(cluster: &Cluster, seat: usize) {
    cluster.retire(seat, Command::Kill);
    wipe(seat);
    cluster.memory.stranded.borrow_mut().remove(&seat);
    cluster.admit_clients(seat, true);
    cluster.seats[seat].note_wipe();
}

pub async fn add_voter(cluster: &Cluster) {
    let before = cluster.voters();
    let seat = take_free_seat(cluster, before[0], true, &[]);
    let command =
        cluster.pick(&["add --wait=false", "add --wait=false --learner", "ctl member add"]);
    let outcome = register(cluster, command, seat).await;
    // Until it starts, the new member must not count towards the quorum.
    cluster.pause(4).await;
    let after = Seats::from_iter(before.iter().copied().chain([seat]));
    cluster.configurations.borrow_mut().push(after.clone());
    start(cluster, seat, outcome.as_ref());
    while command.ends_with("learner") && find(cluster, seat).await.is_some_and(|it| it.is_learner)
    {
        let line = format!("ctl member promote {}", name(seat));
        Task::new(cluster, &line, &before).attempt().await;
        cluster.pause(2).await;
    }
    wait_until_serving(cluster, seat).await;
    // It may be a pending voter for another moment, so both quorums stay needed until then.
    checks::roles(cluster).await;
    cluster.configurations.replace(vec![after]);
}

/// Repeats a command that adds a member until the list has it. Returns a successful outcome, if the
/// operator has seen one.
pub async fn register(cluster: &Cluster, command: &str, seat: usize) -> Option<Outcome> {
    let line = format!("{command} {} --peer-urls={}", name(seat), cluster.peer_url(seat));
    let mut task = Task::new(cluster, &line, &serving_voters(cluster)).consenting_to("--yes");
    loop {
        let outcome = task.attempt().await.filter(Outcome::is_success);
        match find(cluster, seat).await {
            Some(_) => return outcome,
            None if outcome.is_some() => cluster.violation(format!("{line} has added nothing")),
            None => {}
        }
        cluster.pause(2).await;
    }
}

/// Starts a new member, with the member list that its command has printed.
pub fn start(cluster: &Cluster, seat: usize, outcome: Option<&Outcome>) {
    let members = Seats::from_iter(cluster.members().into_iter().chain([seat]));
    cluster.set_bootstrap_flags(seat, &members, "existing");
    let printed = outcome.and_then(|it| it.output.split("ETCD_INITIAL_CLUSTER=").nth(1));
    if let Some(list) = printed.and_then(|rest| rest.lines().next()) {
        let flag = format!("--initial-cluster={}", list.trim_matches(['"', '\'']));
        cluster.seats[seat].bootstrap_flags.borrow_mut()[0] = flag;
    }
    cluster.seats[seat].is_in_transition.set(true);
    cluster.restart(seat);
}

/// Waits until a joining member serves. From then on it may not exit.
pub async fn wait_until_serving(cluster: &Cluster, seat: usize) {
    while checks::serves(cluster, seat).await.is_err() {
        sleep(RETRY_DELAY).await;
    }
    cluster.execute(Command::Poll);
    cluster.seats[seat].is_in_transition.set(false);
}

pub async fn remove_seat(cluster: &Cluster, seat: usize) {
    let without = |seats: Vec<usize>| Vec::from_iter(seats.into_iter().filter(|it| *it != seat));
    let (voters, state) = (without(cluster.voters()), &cluster.seats[seat]);
    cluster.configurations.borrow_mut().push(voters.iter().copied().collect());
    state.is_in_transition.set(true);
    while let Some(Member { id, .. }) = find(cluster, seat).await {
        let line = format!("ctl member remove {id:x}");
        let through = [cluster.pick(&cluster.voters())];
        if !Task::new(cluster, &line, &through).attempt().await.is_some_and(|it| it.is_success()) {
            cluster.pause(2).await;
        }
    }
    cluster.set_roles(&voters, &without(cluster.standbys()));
    state.is_in_service.set(false);
    state.is_supervised.set(false);
    println!("{} is removed, and must exit", name(seat));
    while state.is_running.get() {
        sleep(RETRY_DELAY).await;
    }
}

/// Has the list show a new member in place of one that has lost its disk.
pub async fn register_replacement(cluster: &Cluster, seat: usize) -> Option<Outcome> {
    empty(cluster, seat);
    let is_standby = cluster.standbys().contains(&seat);
    let others = cluster.voters().into_iter().filter(|other| *other != seat);
    let others = Seats::from_iter(others);
    cluster.configurations.borrow_mut().push(others);
    let line = format!("replace {} --wait=false", name(seat));
    let task = Task::new(cluster, &line, &serving_voters(cluster));
    let (mut task, mut outcome) = (task.consenting_to("--is-down --yes"), None);
    loop {
        match find(cluster, seat).await {
            Some(member) if member.name.is_empty() => return outcome,
            Some(_) if outcome.is_none() => cluster.pause(2).await,
            _ if outcome.is_some() => cluster.violation(format!("{line} has done only a part")),
            _ if is_standby => return register(cluster, "add --wait=false --standby", seat).await,
            _ => return register(cluster, "add --wait=false", seat).await,
        }
        outcome = task.attempt().await.filter(Outcome::is_success);
    }
}

pub async fn replace_seat(cluster: &Cluster, seat: usize) {
    let (voters, standbys) = (cluster.voters(), cluster.standbys());
    let outcome = register_replacement(cluster, seat).await;
    start(cluster, seat, outcome.as_ref());
    wait_until_serving(cluster, seat).await;
    checks::roles(cluster).await;
    cluster.set_roles(&voters, &standbys);
}

/// Before the new member starts, so many followers fail that the leader needs it for a quorum. The
/// leader then stays. If it fails too, the election waits for all voters.
async fn replace_despite_failures(cluster: &Cluster, seat: usize) {
    let voters = cluster.voters();
    let outcome = register_replacement(cluster, seat).await;
    let mut survivors = serving_voters(cluster);
    // Every member must know the new one.
    checks::served_by(cluster, &survivors).await;
    let leader = cluster.leader().await;
    let may_lose_leader = cluster.chance(0.3);
    survivors.retain(|seat| leader.is_some_and(|leader| may_lose_leader || leader != *seat));
    for _ in 0..survivors.len().min((voters.len() - 1) / 2) {
        let failed = survivors.swap_remove(cluster.between(0..survivors.len()));
        println!("FAULT {} fails before {} has started", name(failed), name(seat));
        cluster.stop(failed, Command::Kill);
    }
    cluster.set_roles(&voters, &cluster.standbys());
    start(cluster, seat, outcome.as_ref());
    let running = voters.iter().copied().filter(|it| cluster.seats[*it].is_running.get()).collect();
    while timeout(cluster.world.progress_timeout(), wait_until_serving(cluster, seat))
        .await
        .is_err()
    {
        if checks::waits_for_all_voters(cluster, &running).await {
            break;
        }
    }
    voters.iter().for_each(|seat| cluster.restart(*seat));
    wait_until_serving(cluster, seat).await;
}

/// The voters that an operator would ask. One that is damaged lets each call wait for its timeout.
pub fn serving_voters(cluster: &Cluster) -> Vec<usize> {
    let serves = |seat: &usize| {
        let state = &cluster.seats[*seat];
        state.is_in_service.get() && !state.is_in_transition.get()
    };
    cluster.voters().into_iter().filter(serves).collect()
}

/// Looks for a seat in the linearizable member list.
pub async fn find(cluster: &Cluster, seat: usize) -> Option<Member> {
    let list = retry(
        || cluster.pick(&serving_voters(cluster)),
        async |mut client| {
            client.cluster.member_list(MemberListRequest { linearizable: true }).await
        },
    );
    let members = list.await.into_inner().members;
    members.into_iter().find(|member| member.peer_ur_ls == [cluster.peer_url(seat)])
}
