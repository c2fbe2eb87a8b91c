//! Disk and clock fault injection: slow, stalled, failing and full disks, power loss, and clock
//! jumps.

use crate::fault::kinds::victim;
use crate::fault::world::World;
use rand::RngExt;
use rand::rngs::StdRng;
use rusd_testkit::shim::DieAt;
use std::time::Duration;

/// What happens to a member's disk or clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Every sync takes long.
    Slow,
    /// Syncs and writes hang.
    Stall,
    /// Every sync fails. The member must exit, since it can't know what is on disk.
    SyncError,
    /// Every write fails with `ENOSPC`. The member must exit, too.
    NoSpace,
    /// The process crashes at a file system call.
    DieAtCall,
    /// The wall clock jumps.
    Clock,
    /// The power of one member's disk is cut.
    PowerCut,
    /// The power of all members' disks is cut at once.
    PowerCutAll,
    /// The disk is really full.
    Full,
}

/// Faults injected by the shim, a library between the server and libc.
pub const SHIM_KINDS: &[Kind] = &[
    Kind::Slow,
    Kind::Slow,
    Kind::Stall,
    Kind::SyncError,
    Kind::NoSpace,
    Kind::DieAtCall,
    Kind::DieAtCall,
    Kind::Clock,
];

/// Faults that need a disk for each member.
pub const POWER_KINDS: &[Kind] =
    &[Kind::PowerCut, Kind::PowerCut, Kind::PowerCut, Kind::PowerCutAll, Kind::Full];

/// An active fault.
pub struct Fault {
    /// The name under which it is counted.
    pub name: &'static str,
    kind: Kind,
    members: Vec<usize>,
}

/// Injects a fault.
pub async fn begin(kind: Kind, world: &mut World, random: &mut StdRng) -> Option<Fault> {
    let (one, is_leader) = victim(world, random).await;
    let mut members = vec![one];
    let name = match kind {
        Kind::Slow => {
            world.shims[one].slow(Duration::from_millis(random.random_range(5..300)));
            if is_leader { "slow disk of the leader" } else { "slow disk" }
        }
        Kind::Stall => {
            world.shims[one].stall();
            if is_leader { "hanging disk of the leader" } else { "hanging disk" }
        }
        Kind::SyncError => {
            world.shims[one].fail_syncs(libc::EIO);
            "fdatasync fails"
        }
        Kind::NoSpace => {
            world.shims[one].fail_writes(libc::ENOSPC);
            "writes find no space"
        }
        Kind::DieAtCall => {
            let calls = [DieAt::Sync, DieAt::Write, DieAt::Rename, DieAt::Unlink];
            world.shims[one]
                .die_at(calls[random.random_range(0..calls.len())], random.random_range(0..20));
            "end at a call of the file system"
        }
        Kind::Clock => {
            world.shims[one].set_clock(random.random_range(-100_000..100_000));
            "clock jump"
        }
        Kind::PowerCut => {
            cut(world, one);
            if is_leader { "power cut of the leader" } else { "power cut" }
        }
        Kind::PowerCutAll => {
            members = world.members();
            members.iter().for_each(|member| cut(world, *member));
            "power cut of all"
        }
        Kind::Full => {
            world.disks[one].fill();
            "full disk"
        }
    };
    Some(Fault { name, kind, members })
}

/// Cuts the power before killing the process, so the process may notice the failure.
fn cut(world: &mut World, member: usize) {
    world.disks[member].cut();
    world.cluster.kill(member);
    world.disks[member].repower();
}

/// Heals a fault. A member that may have exited because of it is killed, and restarted later.
pub fn end(fault: Fault, world: &mut World) {
    for member in fault.members {
        match fault.kind {
            Kind::PowerCut | Kind::PowerCutAll | Kind::Clock => {}
            Kind::Full => {
                world.disks[member].make_room();
                reap(world, member);
            }
            Kind::Slow | Kind::Stall => world.shims[member].heal(),
            Kind::SyncError | Kind::NoSpace | Kind::DieAtCall => {
                world.shims[member].heal();
                reap(world, member);
            }
        }
    }
}

/// Kills a member that may have exited because of the fault, so that the exit isn't counted as a
/// violation.
fn reap(world: &mut World, member: usize) {
    world.cluster.kill(member);
}
