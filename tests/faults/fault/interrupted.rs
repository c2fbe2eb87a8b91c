//! Crash recovery in the middle of multi-step operations: snapshot install, log purge and
//! compaction.

use crate::fault::world::{Spec, World, with_world};
use crate::trial::{Load, Trial};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_testkit::cluster::READY;
use rusd_testkit::linearizability::clients::kv;
use rusd_testkit::linearizability::history::Call;
use rusd_testkit::shim::DieAt;
use rusd_testkit::values::incompressible;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const LOAD: Load = Load { clients: 6, value_bytes_max: 4000, tenants: 0 };
/// Keeps the log so short that a member that was down needs a snapshot, and members purge
/// constantly.
const TINY: [&str; 2] = ["--snapshot-count=20", "--snapshot-catchup-entries=5"];

/// The outcome of a start with a fault injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Ready,
    Died,
}

/// Starts a member that crashes at the given file system call, unless it becomes ready first.
async fn start_to_die(world: &mut World, member: usize, call: DieAt, after: i32) -> Start {
    world.shims[member].die_at(call, after);
    world.cluster.start(member);
    let deadline = Instant::now() + rusd_testkit::TEST_TIMEOUT;
    loop {
        let process = world.cluster.members[member].process();
        if process.exit_status().is_some() {
            world.shims[member].heal();
            return Start::Died;
        }
        if process.line(READY).is_some() {
            world.shims[member].heal();
            if !world.shims[member].died() {
                return Start::Ready;
            }
            // The process reported ready, but crashed before the fault was removed.
            process.wait().await;
            return Start::Died;
        }
        assert!(Instant::now() < deadline, "it neither ends nor serves");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// How often a member has installed a snapshot, by its log.
fn installs(world: &World, member: usize) -> usize {
    world.cluster.log(member).matches("snapshot installed").count()
}

/// How long a leader may still treat a dead member as slow, and retain the log for it.
const FAILURE_DETECTION_TIME: Duration = Duration::from_secs(1);

/// Writes through the others, until the log entries that `member` needs next are purged.
async fn move_on(world: &World, member: usize) {
    let writer = world.client(world.other(member, 0), Duration::from_secs(4));
    let begin = Instant::now();
    for number in 0.. {
        if number >= 60 && begin.elapsed() > FAILURE_DETECTION_TIME {
            break;
        }
        rusd_testkit::eventually("a write", || async {
            writer.put(format!("other/{number}"), incompressible(number, 3000)).await.ok()
        })
        .await;
    }
}

/// Crashes a follower at the first, second, ... call of each kind, from startup until it has
/// installed a snapshot and serves. Each time it must recover with either the old state or the new
/// one.
#[test]
#[ignore = "takes a minute: make check ONLY=faults LONG=1"]
fn a_member_recovers_from_a_crash_at_each_step_of_a_snapshot_install() {
    let steps = [(DieAt::Rename, 3), (DieAt::Unlink, 4), (DieAt::Sync, 5), (DieAt::Write, 5)];
    crash_while_installing(
        &steps
            .map(|(call, steps)| (0..steps).map(|step| (call, step)).collect::<Vec<_>>())
            .concat(),
        8,
        4,
    );
}

/// Tries one call of each kind.
#[test]
fn a_member_recovers_from_a_crash_during_a_snapshot_install() {
    crash_while_installing(
        &[(DieAt::Rename, 0), (DieAt::Unlink, 0), (DieAt::Sync, 2), (DieAt::Write, 3)],
        3,
        2,
    );
}

fn crash_while_installing(ends: &[(DieAt, i32)], died_min: usize, installed_min: usize) {
    with_world(Spec::new(3, 1).flags(&TINY).shim(), |mut world| async move {
        if world.shims.is_empty() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        let member = world.other(world.wait_leader().await, 0);
        let (mut died, mut installed) = (0, 0);
        for (call, step) in ends {
            world.cluster.kill(member);
            move_on(&world, member).await;
            let stride = if matches!(call, DieAt::Sync | DieAt::Write) { 4 } else { 1 };
            let ended = start_to_die(&mut world, member, *call, step * stride).await;
            died += usize::from(ended == Start::Died);
            if ended == Start::Died {
                world.cluster.members[member].process = None;
                world.cluster.start(member);
                world.cluster.wait_ready(member).await;
            }
            installed += installs(&world, member);
        }
        println!("{died} crashes, {installed} snapshots installed");
        let enough = died >= died_min && installed >= installed_min;
        assert!(enough, "{died} crashes, {installed} snapshots installed: this tests nothing");
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// Members crash at random calls while clients write, and while members snapshot, purge and
/// compact.
#[test]
fn members_recover_from_crashes_during_purge_and_compaction() {
    with_world(Spec::new(3, 2).flags(&TINY).shim(), |mut world| async move {
        if world.shims.is_empty() {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        let stop = CancellationToken::new();
        let compacting = compact_all_the_time(&world, &trial, stop.clone());
        for member in &mut world.cluster.members {
            // From its next start on, it also cleans and unlinks segments.
            member.environment.push(("RUSD_TEST_SEGMENT_BYTES".into(), "32768".into()));
        }
        let mut random = StdRng::seed_from_u64(2);
        for round in 0..8 {
            let member = round % 3;
            let call = if random.random_bool(0.5) { DieAt::Write } else { DieAt::Sync };
            world.shims[member].die_at(call, random.random_range(0..60));
            world.cluster.members[member].process().wait().await;
            world.shims[member].heal();
            world.cluster.members[member].process = None;
            world.cluster.start(member);
            world.cluster.wait_ready(member).await;
        }
        // An aborted call would take effect, and be missing from the history.
        stop.cancel();
        compacting.await.expect("it ends");
        trial.verify(&mut world, Default::default()).await.assert_clean();
    });
}

/// Compacts physically again and again, up to the revision that all watchers have recorded.
fn compact_all_the_time(
    world: &World,
    trial: &Trial,
    stop: CancellationToken,
) -> tokio::task::JoinHandle<()> {
    let urls = world.cluster.endpoints();
    let mut clients: Vec<_> =
        urls[..world.len()].iter().map(|url| kv(url, Duration::from_secs(5))).collect();
    let shared = trial.shared.clone();
    tokio::spawn(async move {
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let revision = shared.compactable.load(std::sync::atomic::Ordering::Relaxed);
            let member = number % clients.len();
            let compaction = Call::Compact { revision, physical: true };
            shared.execute(usize::MAX, member, &mut clients[member], compaction).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
}
