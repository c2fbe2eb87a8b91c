//! Adds standbys, switches to them, and brings the members of a lost site back as standbys.

use super::members::{self, remove_seat, take_free_seat, wait_until_serving};
use super::releases::convert_to_format_3;
use crate::checks;
use crate::cluster::{Cluster, Seats, name, names};
use crate::episodes::{Demand, beside};
use crate::operator::Task;
use crate::world::SECOND_SITE_SEATS;
use futures::future::join_all;
use rusd_sim::protocol::Command;

/// How many more standbys there may be.
fn room(cluster: &Cluster) -> usize {
    let free_seats = cluster.seats.len() - cluster.members().len();
    SECOND_SITE_SEATS.saturating_sub(cluster.standbys().len()).min(free_seats)
}

async fn make_room(cluster: &Cluster) {
    convert_to_format_3(cluster).await;
    while room(cluster) == 0 {
        let standbys = cluster.standbys();
        let seats = if standbys.is_empty() { cluster.voters() } else { standbys };
        remove_seat(cluster, cluster.pick(&seats)).await;
    }
}

pub async fn add(cluster: &Cluster) {
    make_room(cluster).await;
    beside(cluster, Demand::Progress, add_standbys(cluster)).await;
}

/// Adds some standbys, one after the other or all at once.
pub async fn add_standbys(cluster: &Cluster) {
    let count = cluster.between(1..=room(cluster));
    // In the previous release, a member's list must have all that were added after it.
    if cluster.has_former_members() || cluster.chance(0.5) {
        for _ in 0..count {
            add_together(cluster, 1).await;
        }
    } else {
        add_together(cluster, count).await;
    }
}

/// Registers them, and then starts them in any order.
async fn add_together(cluster: &Cluster, count: usize) {
    let (mut seats, mut waiting) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let seat = take_free_seat(cluster, cluster.voters()[0], false, &seats);
        seats.push(seat);
        waiting.push((seat, members::register(cluster, "add --wait=false --standby", seat).await));
    }
    cluster.standbys.borrow_mut().extend(&seats);
    while !waiting.is_empty() {
        let (seat, outcome) = waiting.swap_remove(cluster.between(0..waiting.len()));
        members::start(cluster, seat, outcome.as_ref());
        cluster.pause(1).await;
    }
    join_all(seats.into_iter().map(|seat| wait_until_serving(cluster, seat))).await;
}

pub async fn ensure_standbys(cluster: &Cluster) {
    if cluster.standbys().is_empty() {
        make_room(cluster).await;
        add_standbys(cluster).await;
        checks::recovery(cluster).await;
    }
}

/// Gives the votes to the standbys. Sometimes one of them stays a standby, or a voter keeps its
/// vote.
pub async fn switch(cluster: &Cluster) {
    ensure_standbys(cluster).await;
    let all = cluster.members();
    let mut voters = Seats::from_iter(cluster.some_of(&cluster.standbys(), 0.9));
    voters.extend(cluster.some_of(&cluster.voters(), 0.1));
    voters.insert(cluster.standbys()[0]);
    let line = format!("switch {}", names(&voters));
    let endpoints = if cluster.chance(0.5) { all.clone() } else { vec![cluster.pick(&all)] };
    let task = Task::new(cluster, &line, &endpoints).consenting_to("--allow-fewer-voters --yes");
    // Meanwhile any of them may be a standby, and a quorum may need any of them.
    cluster.standbys.replace(all.iter().copied().collect());
    cluster.configurations.replace(all.iter().map(|seat| Seats::from([*seat])).collect());
    cluster.history.update_endpoints(cluster);
    let (voters, standbys): (Vec<_>, Vec<_>) = all.iter().partition(|seat| voters.contains(seat));
    beside(cluster, Demand::Progress, async {
        task.complete().await;
        cluster.set_roles(&voters, &standbys);
    })
    .await;
}

/// Without a member of an earlier incarnation, a standby takes its place.
pub async fn rejoin(cluster: &Cluster) {
    convert_to_format_3(cluster).await;
    let stranded = cluster.memory.stranded.borrow().keys().next().copied();
    let seat = if let Some(seat) = stranded {
        make_room(cluster).await;
        seat
    } else {
        ensure_standbys(cluster).await;
        members::standby_to_replace(cluster).await
    };
    beside(cluster, Demand::Progress, rejoin_seat(cluster, seat)).await;
}

/// Gives a cluster that has lost its standbys new ones, from the stranded members if there are any.
pub async fn bring_back_standbys(cluster: &Cluster) {
    let stranded = Vec::from_iter(cluster.memory.stranded.borrow().keys().copied());
    for seat in stranded.into_iter().take(room(cluster)) {
        rejoin_seat(cluster, seat).await;
    }
    ensure_standbys(cluster).await;
}

async fn rejoin_seat(cluster: &Cluster, seat: usize) {
    cluster.retire(seat, Command::Kill);
    cluster.memory.stranded.borrow_mut().remove(&seat);
    let task = Task::new(cluster, "rejoin --standby --data-dir=data", &cluster.voters());
    task.on(seat).consenting_to("--yes").complete().await;
    println!("{} rejoins as a standby", name(seat));
    cluster.admit_clients(seat, true);
    cluster.standbys.borrow_mut().insert(seat);
    cluster.seats[seat].is_in_transition.set(true);
    cluster.restart(seat);
    wait_until_serving(cluster, seat).await;
}
