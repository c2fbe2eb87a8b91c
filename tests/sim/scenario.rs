//! One run, inside the simulation: the life of a deployment under load, with faults and operations
//! in any order. Then come the recovery and the checks of the history. What it prints becomes part
//! of the timeline.

use crate::backup::Backup;
use crate::cluster::Cluster;
use crate::episodes::{Demand, episode};
use crate::world::{Feature, World};
use crate::{
    actors, audit, checks, edges, elections, leases, operations, proxies, security, service,
};
use futures::future::OptionFuture;
use rand::SeedableRng;
use rand::rngs::StdRng;

/// Returns whether the run has passed. `focus` may name the only features, operations and actors.
pub fn run(seed: u64, focus: &str, has_previous_release: bool) -> bool {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::draw(&mut random);
    let focus = Vec::from_iter(focus.split_terminator(','));
    if focus.is_empty() {
        world.steer(seed);
    } else {
        world.focus_on(&focus, &mut random);
    }
    world.settle(has_previous_release);
    let loners = actors::choose_loners(&mut world, &focus, &mut random);
    let backup = world.has(Feature::ContinuousBackup).then(|| Backup::add_to(&mut world, seed));
    actors::add_flags(&mut world);
    audit::add_flags(&mut world);
    if world.has(Feature::Users) {
        world.flags.extend(security::set_up(world.seats.len(), world.tokens));
    }
    world.describe();
    describe_host();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let cluster = Cluster::start(world, random, backup);
    let run = async {
        drive(&cluster, seed).await;
        actors::run_alone(&cluster, &loners).await;
    };
    runtime.block_on(async {
        tokio::select! {
            () = cluster.supervise() => {}
            () = checks::monitor(&cluster) => {}
            Some(()) = OptionFuture::from(cluster.backup.as_ref().map(|it| it.serve(&cluster))) => {}
            () = run => {}
        }
    });
    cluster.pairs.report();
    // After a violation, a check may still be running on another thread.
    runtime.shutdown_background();
    !cluster.has_violations()
}

/// Prints what members send only in rare runs, so that every replay checks it: the randomness of a
/// TLS handshake, and the absolute paths in errors.
fn describe_host() {
    let mut entropy = [0; 8];
    aws_lc_rs::rand::fill(&mut entropy).expect("there is entropy");
    let paths = [std::env::current_dir(), std::fs::canonicalize(".")];
    // As components, because the timeline omits the real directory.
    let paths = paths.map(|path| format!("{:?}", path.expect("a directory").components()));
    println!("entropy {:016x} in {}", u64::from_le_bytes(entropy), paths.join(" or "));
}

async fn drive(cluster: &Cluster, seed: u64) {
    let world = &cluster.world;
    proxies::restart(cluster);
    if !world.has_early_faults {
        checks::recovery(cluster).await;
        elections::check(cluster).await;
        cluster.reused_leases.across_transfers(cluster).await;
    }
    cluster.history.begin(cluster, seed);
    deploy(cluster).await;
    cluster.actors.run_beside(cluster, live(cluster)).await;
    cluster.reused_leases.verify(cluster).await;
    if let Some(backup) = &cluster.backup {
        backup.dismiss_witnesses(cluster).await;
    }
    // These writes come after any grant that an actor has abandoned.
    checks::recovery(cluster).await;
    cluster.within(3, "the end of the leases", leases::revoke_long(cluster, |_| true)).await;
    let eras = cluster.history.verify(cluster).await;
    actors::check_scheduled_backups(cluster, &eras);
    if let Some(backup) = &cluster.backup {
        backup.check(cluster, eras).await;
    }
    service::check(cluster, seed).await;
    cluster.within(3, "the audit", audit::check(cluster)).await;
    checks::equal_state(cluster).await;
}

/// Sets up what takes more than flags.
async fn deploy(cluster: &Cluster) {
    let world = &cluster.world;
    let setup = async {
        if world.has(Feature::Users) {
            security::enable_users(cluster).await;
        }
        if world.has(Feature::Standbys) {
            operations::add_standbys(cluster).await;
        }
    };
    let faults =
        OptionFuture::from(world.has_early_faults.then(|| episode(cluster, Demand::Status)));
    cluster.within(5, "the setup", futures::future::join(setup, faults)).await;
    checks::recovery(cluster).await;
}

async fn live(cluster: &Cluster) {
    cluster.memory.first_fault.set(cluster.world.first_fault);
    for step in &cluster.world.steps {
        cluster.history.vary_load(cluster);
        match step {
            Some(operation) => operations::perform(cluster, *operation).await,
            None if let Some(edge) = edges::draw(cluster) => edges::episode(cluster, edge).await,
            None if cluster.chance(0.04) => episode(cluster, Demand::Status).await,
            None => episode(cluster, Demand::Progress).await,
        }
        cluster.pause(cluster.pick(&[0, 2])).await;
    }
    checks::recovery(cluster).await;
    if cluster.world.has(Feature::Standbys) && cluster.standbys().is_empty() {
        cluster.within(5, "the second site", operations::bring_back_standbys(cluster)).await;
    }
}
