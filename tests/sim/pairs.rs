//! Which features, operations and faults a run has combined. A batch must combine every two of
//! them, because the faults of the product are where two meet.
//!
//! | pair | counts if |
//! |---|---|
//! | a feature and anything else | the feature is in use when the other one begins |
//! | two faults | they are in one episode |
//! | an operation and a fault | the fault lasts during a part of the operation |
//! | two operations | the second is the next operation after the first |

use crate::cluster::Cluster;
use crate::faults::{self, Fault};
use crate::operations::{self, Operation};
use crate::world::{FEATURES, Feature};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Instant;

/// How the lines of [`Pairs::report`] begin.
pub const PAIRS_LINE: &str = "pairs: ";
pub const USAGE_LINE: &str = "flags and commands: ";

/// The pairs that no seed has: one name, the names that it never meets, and the reason.
pub const EXCEPTIONS: &[(&str, &str, &str)] = &[
    (
        "OldFormats",
        "Standbys SiteLink AddStandby Switch Promote Rejoin Raise",
        "Standbys and raises need storage format 3, so the operator converts the members first.",
    ),
    (
        "PreviousRelease",
        "Promote Advice",
        "A promotion by 0.5.0 has known faults, so the operator upgrades the members first.",
    ),
];

#[derive(Default)]
pub struct Pairs {
    seen: RefCell<BTreeSet<String>>,
    /// The faults of the present episode, and when the first one began.
    faults: RefCell<Vec<Fault>>,
    faults_began_at: Cell<Option<Instant>>,
    /// The latest operation, and whether faults count as meeting it now.
    operation: Cell<Option<Operation>>,
    is_exposed: Cell<bool>,
    fault_count: Cell<usize>,
    usage: RefCell<BTreeSet<String>>,
}

fn label(item: impl std::fmt::Debug) -> String {
    format!("{item:?}")
}

fn together(first: &str, second: &str) -> String {
    format!("{}+{}", first.min(second), first.max(second))
}

fn in_turn(first: Operation, second: Operation) -> String {
    format!("{first:?}>{second:?}")
}

/// All pairs that a batch must have.
pub fn required(has_previous_release: bool) -> BTreeSet<String> {
    let operations = Vec::from_iter(operations::ALL.iter().map(|(operation, _)| *operation));
    let others = FEATURES.iter().map(|(feature, _)| label(feature));
    let others = Vec::from_iter(others.chain(faults::ALL.iter().map(label)));
    let mut pairs = BTreeSet::new();
    for first in others.iter().cloned().chain(operations.iter().map(label)) {
        pairs.extend(others.iter().filter(|it| **it != first).map(|it| together(&first, it)));
    }
    for first in &operations {
        pairs.extend(operations.iter().map(|second| in_turn(*first, *second)));
    }
    for (first, others, _) in EXCEPTIONS {
        for second in others.split(' ') {
            assert!(pairs.remove(&together(first, second)), "{first}+{second} is no pair");
        }
    }
    let needs_previous =
        |pair: &String| pair.contains("PreviousRelease") || pair.contains("RollBack");
    pairs.retain(|pair| has_previous_release || !needs_previous(pair));
    pairs
}

impl Pairs {
    pub fn begin_operation(&self, operation: Operation) {
        let previous = self.operation.replace(Some(operation));
        self.seen.borrow_mut().extend(previous.map(|previous| in_turn(previous, operation)));
    }

    /// The present operation meets the faults that last from now on, or does so no longer.
    pub fn expose(&self, cluster: &Cluster, is_exposed: bool) {
        self.is_exposed.set(is_exposed);
        self.note(cluster);
    }

    pub fn begin_fault(&self, cluster: &Cluster, fault: Fault) {
        self.faults.borrow_mut().push(fault);
        self.faults_began_at.update(|at| at.or(Some(Instant::now())));
        self.fault_count.update(|count| count + 1);
        self.note(cluster);
    }

    /// Returns when they began.
    pub fn end_faults(&self) -> Option<Instant> {
        self.faults.take();
        self.faults_began_at.take()
    }

    pub fn has_faults(&self) -> bool {
        !self.faults.borrow().is_empty()
    }

    /// How many faults there have been so far.
    pub fn fault_count(&self) -> usize {
        self.fault_count.get()
    }

    fn note(&self, cluster: &Cluster) {
        let is_in_use = |feature: &Feature| match feature {
            Feature::Standbys => !cluster.standbys().is_empty(),
            Feature::PreviousRelease => cluster.has_former_members(),
            Feature::OldFormats => cluster.formats.get() != [3],
            other => cluster.world.has(*other),
        };
        let features = FEATURES.iter().map(|(feature, _)| *feature).filter(is_in_use);
        let mut active = Vec::from_iter(features.map(label));
        active.extend(self.faults.borrow().iter().map(label));
        active.extend(self.operation.get().filter(|_| self.is_exposed.get()).map(label));
        for (place, first) in active.iter().enumerate() {
            let others = active[..place].iter().filter(|second| *second != first);
            self.seen.borrow_mut().extend(others.map(|second| together(first, second)));
        }
    }

    /// Notes the command or the member's flags in the arguments of a process.
    pub fn note_usage(&self, words: &[String]) {
        let command = words.first().filter(|word| !word.contains('='));
        let flags = words.iter().filter(|word| command.is_none() && word.starts_with("--"));
        let names = flags.filter_map(|flag| flag.split('=').next()).chain(command.map(|it| &**it));
        self.usage.borrow_mut().extend(names.map(String::from));
    }

    /// Prints what the run has used, for the runner.
    pub fn report(&self) {
        for (line, names) in [(PAIRS_LINE, &self.seen), (USAGE_LINE, &self.usage)] {
            println!("{line}{}", Vec::from_iter(names.take()).join(" "));
        }
    }
}
