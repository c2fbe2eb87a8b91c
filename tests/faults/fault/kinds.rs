//! The fault kinds, and how each is injected and healed. Each fault family has its own file.

use crate::fault::world::World;
use crate::fault::{disks, membership, partitions, processes, restores};
use rand::RngExt;
use rand::rngs::StdRng;

/// A kind of fault, by its family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A process is killed, paused or restarted.
    Process(processes::Kind),
    /// Packets are lost or late.
    Network(partitions::Kind),
    /// A disk or a clock fails.
    Disk(disks::Kind),
    /// Members are added, promoted, removed or replaced.
    Membership(membership::Kind),
    /// All members are restored from a backup, or take over an etcd's data.
    Restore(restores::Kind),
}

impl Kind {
    /// Whether no other fault may be active meanwhile.
    pub fn alone(self) -> bool {
        matches!(self, Self::Restore(_))
    }
}

/// An active fault.
pub enum Fault {
    /// A fault of [`processes`].
    Process(processes::Fault),
    /// A fault of [`partitions`].
    Network(partitions::Fault),
    /// A fault of [`disks`].
    Disk(disks::Fault),
    /// A change by [`membership`] or [`restores`], which needs no healing.
    Done(&'static str),
}

impl Fault {
    /// Injects a fault; `None` if that isn't possible now, for example because there is no leader.
    pub async fn begin(kind: Kind, world: &mut World, random: &mut StdRng) -> Option<Self> {
        Some(match kind {
            Kind::Process(kind) => Self::Process(processes::begin(kind, world, random).await?),
            Kind::Network(kind) => Self::Network(partitions::begin(kind, world, random).await?),
            Kind::Disk(kind) => Self::Disk(disks::begin(kind, world, random).await?),
            Kind::Membership(kind) => Self::Done(membership::change(kind, world, random).await?),
            Kind::Restore(kind) => {
                Self::Done(restores::restore_cluster(kind, world, random).await?)
            }
        })
    }

    /// Heals the fault. Processes that it killed stay down, and are restarted later.
    pub fn end(self, world: &mut World) {
        match self {
            Self::Process(fault) => processes::end(fault, world),
            Self::Network(_) => partitions::end(world),
            Self::Disk(fault) => disks::end(fault, world),
            Self::Done(_) => {}
        }
    }

    /// The name under which the fault is counted.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Process(fault) => fault.name,
            Self::Network(fault) => fault.name,
            Self::Disk(fault) => fault.name,
            Self::Done(name) => name,
        }
    }
}

/// All kinds that are possible in this world, each as often as it should be drawn.
pub fn possible(world: &World) -> Vec<Kind> {
    let mut kinds: Vec<Kind> = processes::KINDS.iter().copied().map(Kind::Process).collect();
    kinds.extend(restores::kinds().iter().copied().map(Kind::Restore));
    if world.network.is_some() {
        kinds.extend(partitions::KINDS.iter().copied().map(Kind::Network));
    }
    if !world.shims.is_empty() {
        kinds.extend(disks::SHIM_KINDS.iter().copied().map(Kind::Disk));
    }
    if !world.disks.is_empty() {
        kinds.extend(disks::POWER_KINDS.iter().copied().map(Kind::Disk));
    }
    if world.spec.spare > 0 {
        kinds.extend(membership::KINDS.iter().copied().map(Kind::Membership));
    }
    kinds
}

/// Picks a random member, the leader half of the time if there is one. Also returns whether the
/// leader was targeted.
pub async fn victim(world: &World, random: &mut StdRng) -> (usize, bool) {
    let members = world.members();
    let anyone = members[random.random_range(0..members.len())];
    let wanted = random.random_bool(0.5);
    match world.leader().await.filter(|_| wanted) {
        Some(leader) => (leader, true),
        None => (anyone, false),
    }
}

/// All members in random order.
pub fn shuffled(world: &World, random: &mut StdRng) -> Vec<usize> {
    let mut members = world.members();
    for at in (1..members.len()).rev() {
        members.swap(at, random.random_range(0..=at));
    }
    members
}
