//! What an operator does. Operations are drawn like faults, and run under the recorded clients and
//! the actors, mostly beside an episode. Each finds a healthy cluster, first arranges what it
//! needs, and leaves a healthy cluster. A new command begins here, with a line in [`ALL`].

mod administration;
mod certificates;
mod copy;
mod damage;
mod disasters;
mod keys;
mod members;
mod mistakes;
mod quota;
mod releases;
mod restores;
mod second_cluster;
mod sites;
mod wipes;

pub use sites::{add_standbys, bring_back_standbys};

use crate::checks;
use crate::cluster::Cluster;
use crate::faults::Fault;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    /// Adds a voter, perhaps as a learner first.
    Add,
    AddStandby,
    Remove,
    /// Replaces a member whose disk is lost.
    Replace,
    /// Starts a voter without its data or with an old copy, and then replaces it.
    Wipe,
    /// Waits for a member to repair its damage.
    Damage,
    Switch,
    /// Promotes standbys after the loss of the voters, or of the link to them.
    Promote,
    Rejoin,
    /// Restores all voters, from a snapshot or the continuous backup.
    Restore,
    /// Starts the last voter with `--force-new-cluster`.
    Force,
    /// Follows the advice of `rusd status` after the loss of the quorum.
    Advice,
    Undo,
    Copy,
    Raise,
    Certificates,
    Quota,
    Upgrade,
    RollBack,
    Administration,
    /// Runs a command that must change nothing.
    Mistake,
}

/// Each operation, with its weight. Those that cost much real time are rarer.
pub const ALL: &[(Operation, u32)] = &[
    (Operation::Add, 3),
    (Operation::AddStandby, 2),
    (Operation::Remove, 3),
    (Operation::Replace, 3),
    (Operation::Wipe, 3),
    (Operation::Damage, 3),
    (Operation::Switch, 3),
    (Operation::Promote, 4),
    (Operation::Rejoin, 2),
    (Operation::Restore, 3),
    (Operation::Force, 2),
    (Operation::Advice, 2),
    (Operation::Undo, 2),
    (Operation::Copy, 1),
    (Operation::Raise, 2),
    (Operation::Certificates, 1),
    (Operation::Quota, 1),
    (Operation::Upgrade, 1),
    (Operation::RollBack, 1),
    (Operation::Administration, 1),
    (Operation::Mistake, 3),
];

/// What the operator remembers from one operation to the next.
#[derive(Default)]
pub struct Memory {
    /// The fault that the next episode beside an operation begins with.
    pub first_fault: Cell<Option<Fault>>,
    /// Whether a member has damaged data. It may replace itself at any moment.
    pub has_damage: Cell<bool>,
    /// When a command was last interrupted or timed out. Its change may still be on its way.
    pub abandoned_at: Cell<Option<std::time::Instant>>,
    /// When the faults ended that may have held up that change.
    pub released_at: Cell<Option<std::time::Instant>>,
    /// The members that an earlier incarnation has left behind, with their data.
    stranded: RefCell<BTreeMap<usize, disasters::Stranded>>,
    snapshot: Cell<Option<restores::Snapshot>>,
    damages: Cell<usize>,
    /// Counts the operations, so that each has keys of its own.
    number: Cell<usize>,
}

/// Whether an operation takes a form that needs quiet, with this probability. The operation that
/// must meet a certain fault never does.
fn stays_quiet(cluster: &Cluster, probability: f64) -> bool {
    cluster.memory.first_fault.get().is_none() && cluster.chance(probability)
}

pub async fn perform(cluster: &Cluster, operation: Operation) {
    checks::recovery(cluster).await;
    println!("OPERATION {operation:?}");
    cluster.pairs.begin_operation(operation);
    cluster.memory.number.update(|number| number + 1);
    cluster.within(10, &format!("{operation:?}"), run(cluster, operation)).await;
    checks::recovery(cluster).await;
    checks::roles(cluster).await;
    println!("the operation is complete");
}

async fn run(cluster: &Cluster, operation: Operation) {
    match operation {
        Operation::Add => members::add(cluster).await,
        Operation::AddStandby => sites::add(cluster).await,
        Operation::Remove => members::remove(cluster).await,
        Operation::Replace => members::replace(cluster).await,
        Operation::Wipe => wipes::run(cluster).await,
        Operation::Damage => damage::run(cluster).await,
        Operation::Switch => sites::switch(cluster).await,
        Operation::Promote => disasters::promote(cluster).await,
        Operation::Rejoin => sites::rejoin(cluster).await,
        Operation::Restore => restores::run(cluster).await,
        Operation::Force => disasters::force(cluster).await,
        Operation::Advice => disasters::follow_advice(cluster).await,
        Operation::Undo => keys::undo(cluster).await,
        Operation::Copy => copy::run(cluster).await,
        Operation::Raise => keys::raise(cluster).await,
        Operation::Certificates => certificates::run(cluster).await,
        Operation::Quota => quota::run(cluster).await,
        Operation::Upgrade => releases::install(cluster, false).await,
        Operation::RollBack => releases::install(cluster, true).await,
        Operation::Administration => administration::run(cluster).await,
        Operation::Mistake => mistakes::run(cluster).await,
    }
}
