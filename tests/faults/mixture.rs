//! Randomized fault injection with all fault kinds: short runs in every test run, and a long one
//! (`make check ONLY=random-faults`).

use crate::fault::kinds::{Kind, possible};
use crate::fault::world::{Spec, World, with_world};
use crate::fault::{membership, nemesis};
use crate::trial::{Load, Report, Trial};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_testkit::seed;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Keeps the log so short that a member that was down for a second needs a snapshot.
const SNAPSHOTS: [&str; 2] = ["--snapshot-count=50", "--snapshot-catchup-entries=10"];

/// With the strict reconfiguration check, etcd changes the membership only when all members have
/// been connected for five seconds. Under these faults they never are, so every change would be
/// rejected.
const UNCHECKED: [&str; 1] = ["--strict-reconfig-check=false"];

fn number<T: std::str::FromStr>(name: &str) -> Option<T> {
    std::env::var(name)
        .ok()
        .filter(|text| !text.is_empty())
        .map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is no number")))
}

/// Runs one cluster for this long, and reports what happened.
fn run(
    spec: Spec,
    load: Load,
    time: Duration,
    choose: impl Fn(&World) -> Vec<Kind> + Send + Sync,
) -> Report {
    run_large(spec, load, 0, time, choose)
}

/// Does the same with a large number of keys from the beginning.
fn run_large(
    spec: Spec,
    load: Load,
    keys: usize,
    time: Duration,
    choose: impl Fn(&World) -> Vec<Kind> + Send + Sync,
) -> Report {
    let report = Mutex::new(Report::default());
    let seed = spec.seed;
    with_world(spec, |mut world| {
        let (report, choose) = (&report, &choose);
        async move {
            let kinds = choose(&world);
            let mut trial = Trial::begin(&world, load);
            if keys > 0 {
                trial.stock(keys, seed).await;
            }
            trial.end_after(time);
            let tally = nemesis::run(&mut world, &trial.shared, &kinds).await;
            let judged = trial.verify(&mut world, tally).await;
            println!("SEED={seed}: {judged}\n  {:?}", judged.tally.faults);
            report.lock().expect("no panic while held").add(judged);
        }
    });
    report.into_inner().expect("no panic while held")
}

const LOAD: Load = Load { clients: 9, value_bytes_max: 0, tenants: 3 };

#[test]
fn a_cluster_under_everything_is_linearizable() {
    run(Spec::new(3, seed()).network().shim(), LOAD, Duration::from_secs(20), possible)
        .assert_clean();
}

#[test]
fn a_cluster_that_lives_on_snapshots_is_linearizable() {
    let load = Load { value_bytes_max: 70_000, ..LOAD };
    run(
        Spec::new(3, seed()).flags(&SNAPSHOTS).network().shim(),
        load,
        Duration::from_secs(15),
        possible,
    )
    .assert_clean();
}

#[test]
fn a_cluster_with_tens_of_thousands_of_keys_is_linearizable() {
    let load = Load { clients: 4, value_bytes_max: 0, tenants: 1 };
    run_large(Spec::new(3, seed()).network(), load, 20_000, Duration::from_secs(15), possible)
        .assert_clean();
}

/// All possible kinds of faults, with changes of the membership more often than the others.
fn changing(world: &World) -> Vec<Kind> {
    let mut kinds = possible(world);
    kinds.extend([membership::KINDS, membership::KINDS].concat().into_iter().map(Kind::Membership));
    kinds
}

#[test]
fn a_cluster_whose_members_come_and_go_is_linearizable() {
    let spec = Spec::new(3, seed()).spare(3).flags(&SNAPSHOTS).flags(&UNCHECKED).network();
    run(spec, LOAD, Duration::from_secs(15), changing).assert_clean();
}

#[test]
fn five_members_on_disks_that_lose_power_are_linearizable() {
    run(Spec::new(5, seed()).network().disks(400), LOAD, Duration::from_secs(15), possible)
        .assert_clean();
}

/// Tests one cluster after the other. Each has a seed that repeats it alone.
#[test]
#[ignore = "make check ONLY=random-faults"]
fn a_long_mixture() {
    let time = Duration::from_secs_f64(number::<f64>("FAULT_MINUTES").unwrap_or(10.0) * 60.0);
    let (first, begun) = (seed(), Instant::now());
    let mut sum = Report::default();
    for seed in first.. {
        let left = time.saturating_sub(begun.elapsed());
        if left < Duration::from_secs(5) && seed > first {
            break;
        }
        sum.add(run_drawn(seed, left.min(Duration::from_secs(45))));
    }
    println!("\nin {:?}: {sum}", begun.elapsed());
    sum.tally.faults.iter().for_each(|(name, count)| println!("{count:>6} {name}"));
    sum.assert_clean();
}

/// Runs a cluster whose shape follows from the seed. Of four clusters, three have members that come
/// and go, and most of these need many snapshots. One of seven keeps the strict check, which
/// refuses most changes then.
fn run_drawn(seed: u64, time: Duration) -> Report {
    let changes = !seed.is_multiple_of(4);
    let mut random = StdRng::seed_from_u64(seed);
    let mut spec = Spec::new(if random.random_bool(0.4) { 5 } else { 3 }, seed).network();
    if random.random_bool(if changes { 0.8 } else { 0.5 }) {
        spec = spec.flags(&SNAPSHOTS);
    }
    if random.random_bool(0.4) {
        spec = spec.disks(400);
    }
    // The shim needs the debug binary, so a static one would otherwise get few runs.
    if random.random_bool(if rusd_testkit::is_static(&rusd_testkit::rusd()) { 0.3 } else { 0.7 }) {
        spec = spec.shim();
    }
    if changes {
        spec = spec.spare(random.random_range(1..4));
        if !seed.is_multiple_of(7) {
            spec = spec.flags(&UNCHECKED);
        }
    }
    let value_bytes_max = if random.random_bool(0.3) { 70_000 } else { 0 };
    let load = Load {
        clients: random.random_range(4..16),
        value_bytes_max,
        tenants: random.random_range(0..6),
    };
    let keys = if random.random_bool(0.4) { random.random_range(10_000..100_000) } else { 0 };
    run_large(spec, load, keys, time, if changes { changing } else { possible })
}
