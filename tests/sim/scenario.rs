//! One run, inside the simulation: episodes of faults under load, then recovery and the checks of
//! the history. What it prints becomes part of the timeline.

use crate::actors::{self, Phase};
use crate::backup::Backup;
use crate::cluster::{Cluster, client_url};
use crate::world::World;
use crate::{
    checks, damage, elections, faults, membership, names, security, service, status, transfers,
};
use futures::future::OptionFuture;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rusd_testkit::linearizability::clients::Shared;
use rusd_testkit::linearizability::history::render;
use rusd_testkit::linearizability::recording::{Recording, Verdict};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The file in which a failed run leaves what the clients have observed.
pub const HISTORY_FILE: &str = "history.txt";
/// One fault in the product often causes hundreds of violations.
const PRINTED_VIOLATIONS_MAX: usize = 10;

/// Returns whether the run has passed. No member gets one of `unknown_flags`, and `focus` may
/// name the only actor.
pub fn run(seed: u64, unknown_flags: &str, focus: &str, has_former_release: bool) -> bool {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::draw(&mut random);
    let backup =
        focus.is_empty().then(|| Backup::add_to(&mut world, seed, unknown_flags)).flatten();
    // Not drawn, so that the other seeds keep their runs.
    world.has_damage = seed % 3 == 2 && world.members >= 3;
    if world.has_damage {
        world.changes.retain(|change| change.adds());
    }
    // Without pre-vote, a member of the previous release can depose each new leader, if it has the
    // shorter log and the shorter timeout.
    let lacks_pre_vote = world.flags.iter().any(|flag| flag == "--pre-vote=false");
    world.has_former_members &= has_former_release && !(lacks_pre_vote && world.has_mixed_timeouts);
    if focus.is_empty() {
        actors::add_to(&mut world, &mut random);
    } else if !actors::focus_on(&mut world, focus) {
        println!("this world does not suit the actor {focus}");
        return true;
    }
    if let Some(tokens) = world.tokens {
        world.flags.extend(security::set_up(world.seats.len(), tokens));
    }
    world.describe();
    describe_host();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let cluster = Cluster::start(world, random, unknown_flags);
    runtime.expect("a runtime").block_on(async {
        tokio::select! {
            () = cluster.supervise() => {}
            () = checks::monitor(&cluster) => {}
            Some(()) = OptionFuture::from(backup.as_ref().map(Backup::serve)) => {}
            () = drive(&cluster, backup.as_ref(), seed, focus.is_empty()) => {}
        }
    });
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

async fn drive(cluster: &Cluster, backup: Option<&Backup>, seed: u64, checks_service: bool) {
    let world = &cluster.world;
    if !world.has_early_faults {
        checks::recovery(cluster).await;
        elections::check(cluster).await;
        cluster.reused_leases.across_transfers(cluster).await;
    }
    let shared = Shared::new((0..cluster.seats.len()).map(client_url).collect(), Arc::default());
    if world.tokens.is_some() {
        shared.login.get_or_init(|| security::APP);
    }
    let recording = Recording::begin(shared.clone(), world.load, seed);
    let faults = async {
        tokio::select! {
            () = episodes(cluster, &shared) => {}
            Some(()) = OptionFuture::from(backup.map(|backup| backup.disturb(cluster))) => {}
        }
        if !cluster.has_violations() {
            checks::recovery(cluster).await;
        }
    };
    actors::run_during(cluster, faults).await;
    if let Some(backup) = backup.filter(|_| !cluster.has_violations()) {
        backup.heal(cluster).await;
    }
    if !cluster.has_violations() {
        cluster.reused_leases.verify(cluster).await;
        report(cluster, &recording.verify(&cluster.member_urls()).await);
    }
    if let Some(backup) = backup.filter(|_| !cluster.has_violations()) {
        backup.check(cluster).await;
    }
    actors::run_in_turn(cluster, Phase::Afterwards).await;
    if checks_service && !cluster.has_violations() {
        service::check(cluster, seed, episode(cluster, true)).await;
    }
    if !cluster.has_violations() {
        checks::equal_state(cluster).await;
    }
    actors::run_in_turn(cluster, Phase::Last).await;
}

async fn episodes(cluster: &Cluster, shared: &Shared) {
    let world = &cluster.world;
    let started = Instant::now();
    // A third replacement in a day would end all repairs.
    let mut damage_episodes = 0..if world.has_damage { 2 } else { 0 };
    while started.elapsed() < world.duration && !cluster.has_violations() {
        // Load costs real time, so it is mostly light.
        shared.pause_millis.store(cluster.pick(&[20, 150, 150, 500]), Ordering::Relaxed);
        cluster.pause(3).await;
        if world.has_damage && cluster.chance(0.7) && damage_episodes.next().is_some() {
            damage_member(cluster).await;
        } else if !world.changes.is_empty() && cluster.chance(0.4) {
            change_membership(cluster).await;
        } else if cluster.members().len() >= 3 && cluster.chance(0.04) {
            transfers::interrupt(cluster).await;
        } else if world.has_names && cluster.has_bootstrapped.get() && cluster.chance(0.4) {
            names::episode(cluster).await;
        } else {
            episode(cluster, cluster.chance(0.25)).await;
        }
    }
}

/// Injects a few faults, keeps them for a while, and heals them.
pub async fn episode(cluster: &Cluster, checks_status: bool) {
    for _ in 0..cluster.pick(&[1, 1, 2, 2, 3, 5]) {
        let fault = faults::inject(cluster, cluster.pick(&cluster.world.faults));
        cluster.reused_leases.around(cluster, fault).await;
        cluster.pause(2).await;
    }
    cluster.pause(8).await;
    if cluster.chance(0.6) {
        checks::progress(cluster).await;
    }
    if checks_status {
        status::check_during_faults(cluster).await;
    }
    faults::heal(cluster);
}

/// Damages a member, often while another one is added.
async fn damage_member(cluster: &Cluster) {
    checks::recovery(cluster).await;
    let seat = cluster.victim().await;
    if cluster.world.changes.is_empty() || cluster.chance(0.3) {
        return damage::episode(cluster, seat).await;
    }
    println!("a member is damaged during a change");
    let timeout = cluster.world.progress_timeout() * 6;
    let change = async {
        cluster.pause(4).await;
        membership::perform(cluster, cluster.pick(&cluster.world.changes)).await;
    };
    if tokio::join!(damage::episode(cluster, seat), tokio::time::timeout(timeout, change))
        .1
        .is_err()
    {
        cluster.violation(format!("a change during damage is not complete after {timeout:?}"));
    }
    checks::recovery(cluster).await;
    membership::conclude(cluster);
}

/// Changes the membership, mostly during an episode. It must be complete soon after that.
async fn change_membership(cluster: &Cluster) {
    checks::recovery(cluster).await;
    if cluster.has_violations() {
        return;
    }
    let change = cluster.pick(&cluster.world.changes);
    let timeout = cluster.world.progress_timeout() * 3;
    let mut changing = std::pin::pin!(futures::future::maybe_done(async {
        cluster.pause(2).await;
        membership::perform(cluster, change).await;
    }));
    if change.tolerates_faults() && cluster.chance(0.8) {
        let mut faults = std::pin::pin!(episode(cluster, false));
        tokio::select! {
            () = &mut faults => {}
            () = &mut changing => faults.await,
        }
    }
    match tokio::time::timeout(timeout, changing).await {
        Ok(()) => checks::recovery(cluster).await,
        Err(_) => cluster.violation(format!("{change:?} is not complete after {timeout:?}")),
    }
    membership::conclude(cluster);
}

fn report(cluster: &Cluster, verdict: &Verdict) {
    let Verdict { operations, log, moments, leases: (leases, _), violations, undecided } = verdict;
    let writes = operations.iter().filter(|operation| operation.answer.changed()).count();
    println!(
        "checked {} operations, {writes} acknowledged writes, {} revisions and {leases} leases; \
         {undecided} groups undecided by search",
        operations.len(),
        log.revisions.len(),
    );
    for violation in violations.iter().take(PRINTED_VIOLATIONS_MAX) {
        cluster.violation(violation.chars().take(600).collect::<String>());
    }
    if !violations.is_empty() {
        let mut text = render(operations, log);
        for (number, moments) in moments.iter().enumerate() {
            for (time, moment) in moments {
                writeln!(text, "{time:>10} watcher {number} {moment:?}").expect("it is a string");
            }
        }
        std::fs::write(HISTORY_FILE, text).expect("the real disk works");
    }
}
