//! The workloads that only some seeds have. Each is a file with its clients and its property.
//!
//! An actor belongs to a [`Feature`], and runs beside the faults and the operations. A lost history
//! voids what it has observed, so it begins anew in each *generation*. A few actors need quiet, and
//! run alone at the end. Their files say why.

mod client_links;
mod crowd;
mod divergence;
mod flapping;
mod limits;
mod locks;
mod overload;
mod pods;
mod scheduled_backups;
mod slow_list;
mod users;

pub use scheduled_backups::{add_flags, check as check_scheduled_backups};

use crate::cluster::Cluster;
use crate::requests::RETRY_DELAY;
use crate::world::{Feature, World};
use futures::future::{LocalBoxFuture, join_all, maybe_done};
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use std::pin::pin;
use tokio::sync::watch;

type Run = for<'a> fn(&'a Cluster) -> LocalBoxFuture<'a, ()>;

/// Each ends soon after [`Actors::are_faults_over`].
const ACTORS: &[(Feature, Run)] = &[
    (Feature::Users, |cluster| Box::pin(users::run(cluster))),
    (Feature::Locks, |cluster| Box::pin(locks::run(cluster))),
    (Feature::Limits, |cluster| Box::pin(limits::run(cluster))),
    (Feature::Crowd, |cluster| Box::pin(crowd::run(cluster))),
    (Feature::ClientLinks, |cluster| Box::pin(client_links::run(cluster))),
    (Feature::ScheduledBackups, |cluster| Box::pin(scheduled_backups::run(cluster))),
    (Feature::ContinuousBackup, |cluster| Box::pin(crate::backup::witness(cluster))),
];

/// They run in this order.
const LONERS: &[Loner] = &[divergence::LONER, flapping::LONER, overload::LONER, pods::LONER];

/// An actor that runs alone. It finds a healthy cluster, and leaves one.
pub struct Loner {
    pub name: &'static str,
    /// In which share of the suitable worlds it runs.
    pub share: f64,
    /// Returns whether the world suits it, and in that case adds what it needs.
    pub prepare: fn(&mut World) -> bool,
    pub run: Run,
}

#[derive(Default)]
pub struct Actors {
    /// How many operations keep the actors from running.
    suspensions: watch::Sender<usize>,
    generation: Cell<usize>,
    are_faults_over: Cell<bool>,
    scheduled_backups: RefCell<scheduled_backups::Seen>,
}

/// The actors run again when it is dropped.
pub struct Suspension<'a>(&'a Actors);

impl Drop for Suspension<'_> {
    fn drop(&mut self) {
        self.0.suspensions.send_modify(|count| *count -= 1);
    }
}

impl Actors {
    /// Cancels the present generation.
    pub fn suspend(&self) -> Suspension<'_> {
        self.suspensions.send_modify(|count| *count += 1);
        Suspension(self)
    }

    /// An actor's keys and IDs contain it, because an earlier generation may have left some.
    pub fn generation(&self) -> usize {
        self.generation.get()
    }

    /// Whether the faults and the operations have ended, and the cluster has recovered from them.
    pub fn are_faults_over(&self) -> bool {
        self.are_faults_over.get()
    }

    pub async fn faults_end(&self) {
        while !self.are_faults_over() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Runs the world's actors beside `life`, after which the cluster must have recovered.
    pub async fn run_beside(&self, cluster: &Cluster, life: impl Future<Output = ()>) {
        let running = RefCell::new(Vec::new());
        let generations = async {
            let mut suspensions = self.suspensions.subscribe();
            loop {
                drop(suspensions.wait_for(|count| *count == 0).await);
                self.generation.update(|generation| generation + 1);
                running.take();
                let actors = ACTORS.iter().filter(|(feature, _)| cluster.world.has(*feature));
                let actors = join_all(actors.map(async |(feature, run)| {
                    running.borrow_mut().push(*feature);
                    run(cluster).await;
                    running.borrow_mut().retain(|other| other != feature);
                }));
                tokio::select! {
                    biased;
                    _ = suspensions.changed() => {}
                    _ = futures::future::join(actors, self.faults_end()) => return,
                }
            }
        };
        let mut generations = pin!(maybe_done(generations));
        tokio::select! {
            () = life => {}
            () = &mut generations => unreachable!("they wait for the end of the faults"),
        }
        self.are_faults_over.set(true);
        if tokio::time::timeout(cluster.world.progress_timeout() * 6, generations).await.is_err() {
            cluster.violation(format!("{:?} are stuck after the faults", running.borrow()));
        }
    }
}

/// Chooses the actors that run alone. With a focus, those are the ones that it names.
pub fn choose_loners(
    world: &mut World,
    focus: &[&str],
    random: &mut StdRng,
) -> Vec<&'static Loner> {
    let is_chosen = |loner: &&Loner| match focus {
        [] => random.random_bool(loner.share),
        names => names.contains(&loner.name),
    };
    let chosen = Vec::from_iter(LONERS.iter().filter(is_chosen));
    if !chosen.is_empty() && !focus.is_empty() {
        world.steps.clear();
    }
    chosen.into_iter().filter(|loner| (loner.prepare)(world)).collect()
}

pub fn loner_names() -> impl Iterator<Item = &'static str> {
    LONERS.iter().map(|loner| loner.name)
}

pub async fn run_alone(cluster: &Cluster, loners: &[&Loner]) {
    for loner in loners {
        println!("ACTOR {}", loner.name);
        cluster.within(10, loner.name, (loner.run)(cluster)).await;
    }
}
