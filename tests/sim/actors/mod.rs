//! The workloads that only some seeds have. Each is a file with its clients and its property, and a
//! line in [`ACTORS`].

mod addresses;
mod administration;
mod certificates;
mod client_links;
mod copier;
mod crowd;
mod divergence;
mod ledger;
mod limits;
mod locks;
mod overload;
mod pods;
mod priorities;
mod quota;
mod raises;
mod scheduled_backups;
mod sleepers;
mod standbys;
mod users;

use crate::cluster::Cluster;
use crate::world::World;
use futures::future::{LocalBoxFuture, join_all};
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;

/// Those of one phase that run in turn do so in this order.
const ACTORS: &[Actor] = &[
    users::ACTOR,
    locks::ACTOR,
    limits::ACTOR,
    crowd::ACTOR,
    scheduled_backups::ACTOR,
    client_links::ACTOR,
    certificates::ACTOR,
    addresses::ACTOR,
    sleepers::ACTOR,
    divergence::ACTOR,
    raises::ACTOR,
    quota::ACTOR,
    administration::ACTOR,
    copier::ACTOR,
    priorities::ACTOR,
    standbys::ACTOR,
    overload::ACTOR,
    pods::ACTOR,
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Phase {
    /// Beside the episodes of faults and the recorded clients. It ends soon after
    /// [`Cluster::are_faults_over`] is set.
    DuringFaults,
    /// Alone, once the clients' history is checked. It finds a healthy cluster, and leaves one.
    Afterwards,
    /// After all other checks.
    Last,
}

#[derive(Debug)]
pub struct Actor {
    pub name: &'static str,
    pub phase: Phase,
    /// In which share of the suitable worlds it runs.
    pub share: f64,
    /// Returns whether the world suits it, and in that case adds what it needs.
    pub prepare: fn(&mut World) -> bool,
    pub run: for<'a> fn(&'a Cluster) -> LocalBoxFuture<'a, ()>,
}

/// Chooses the actors of a world.
pub fn add_to(world: &mut World, random: &mut StdRng) {
    for actor in ACTORS {
        if random.random_bool(actor.share) && (actor.prepare)(world) {
            world.actors.push(actor);
        }
    }
}

/// Reduces a world to one actor, or to `none`, so that its seeds are quick. Returns whether the
/// world suits that actor.
pub fn focus_on(world: &mut World, name: &str) -> bool {
    let chosen = ACTORS.iter().find(|actor| actor.name == name);
    assert!(chosen.is_some() || name == "none", "no actor {name}");
    // The recorded clients cannot log in without `users`.
    for actor in ACTORS.iter().filter(|actor| [users::ACTOR.name, name].contains(&actor.name)) {
        if (actor.prepare)(world) {
            world.actors.push(actor);
        }
    }
    if chosen.is_some_and(|actor| actor.phase != Phase::DuringFaults) {
        world.duration = Duration::ZERO;
    }
    chosen.is_none() || world.actors.iter().any(|actor| actor.name == name)
}

fn of_phase(cluster: &Cluster, phase: Phase) -> impl Iterator<Item = &&'static Actor> {
    cluster.world.actors.iter().filter(move |actor| actor.phase == phase)
}

/// Runs actors beside `faults`, after which the cluster must have recovered.
pub async fn run_during(cluster: &Cluster, faults: impl Future<Output = ()>) {
    let running = std::cell::RefCell::new(Vec::new());
    let actors = join_all(of_phase(cluster, Phase::DuringFaults).map(async |actor| {
        running.borrow_mut().push(actor.name);
        (actor.run)(cluster).await;
        running.borrow_mut().retain(|name| *name != actor.name);
    }));
    let mut actors = std::pin::pin!(futures::future::maybe_done(actors));
    let mut faults = std::pin::pin!(faults);
    tokio::select! {
        () = &mut faults => {}
        () = &mut actors => faults.await,
    }
    cluster.are_faults_over.set(true);
    let timeout = cluster.world.progress_timeout() * 3;
    if !cluster.has_violations() && tokio::time::timeout(timeout, actors).await.is_err() {
        cluster.violation(format!("{:?} are stuck after the faults", running.borrow()));
    }
}

/// Runs the actors of a later phase in turn.
pub async fn run_in_turn(cluster: &Cluster, phase: Phase) {
    for actor in of_phase(cluster, phase) {
        if cluster.has_violations() {
            return;
        }
        println!("ACTOR {}", actor.name);
        let timeout = cluster.world.progress_timeout() * 10;
        if tokio::time::timeout(timeout, (actor.run)(cluster)).await.is_err() {
            cluster.violation(format!("{} is stuck", actor.name));
        }
    }
}
