//! Injects each kind of fault once under load, because a random mix may miss one. One test per
//! fault family.

use crate::fault::kinds::Kind;
use crate::fault::world::{Spec, World, with_world};
use crate::fault::{disks, membership, nemesis, partitions, processes, restores};
use crate::trial::{Load, Trial};

const LOAD: Load = Load { clients: 6, value_bytes_max: 2000, tenants: 1 };
/// Keeps the log so short that a member that was down for a second needs a snapshot.
const SNAPSHOTS: [&str; 2] = ["--snapshot-count=50", "--snapshot-catchup-entries=10"];

fn each(spec: Spec, possible: impl FnOnce(&World) -> bool + Send + Sync, kinds: &[Kind]) {
    with_world(spec, |mut world| async move {
        if !possible(&world) {
            return;
        }
        let trial = Trial::begin(&world, LOAD);
        let tally = nemesis::each(&mut world, &trial.shared, kinds).await;
        let report = trial.verify(&mut world, tally).await;
        println!("{report}\n  {:?}", report.tally.faults);
        report.assert_clean();
    });
}

#[test]
fn process_faults() {
    use processes::Kind::*;
    let kinds = [
        Kill,
        Stop,
        KillWhileStarting,
        KillMajority,
        KillAll,
        StopAll,
        PauseFollowers,
        Terminate,
        MoveLeader,
    ];
    each(Spec::new(3, 11), |_| true, &kinds.map(Kind::Process));
}

#[test]
fn network_faults() {
    use partitions::Kind::*;
    let kinds = [Isolate, Deaf, Mute, Pair, Split, Bridge, Scatter, Lossy, Slow, Doubled];
    each(Spec::new(3, 12).network(), |world| world.network.is_some(), &kinds.map(Kind::Network));
}

#[test]
fn disk_and_clock_faults() {
    use disks::Kind::*;
    let kinds = [Slow, Stall, SyncError, NoSpace, DieAtCall, Clock];
    each(
        Spec::new(3, 13).flags(&SNAPSHOTS).shim(),
        |world| !world.shims.is_empty(),
        &kinds.map(Kind::Disk),
    );
}

#[test]
fn disks_that_lose_power_and_fill_up() {
    use disks::Kind::*;
    let kinds = [PowerCut, PowerCutAll, Full];
    each(Spec::new(3, 14).disks(96), |world| !world.disks.is_empty(), &kinds.map(Kind::Disk));
}

#[test]
fn membership_changes() {
    use membership::Kind::*;
    let kinds = [Add, Remove, AddLearner, Promote, Replace];
    let spec =
        Spec::new(3, 15).spare(1).flags(&SNAPSHOTS).flags(&["--strict-reconfig-check=false"]);
    each(spec, |_| true, &kinds.map(Kind::Membership));
}

#[test]
fn cluster_restores() {
    let kinds: Vec<Kind> =
        restores::kinds().iter().cycle().take(4).copied().map(Kind::Restore).collect();
    each(Spec::new(3, 16), |_| true, &kinds);
}
