//! Elections. `docs/internals/elections.md` explains them.
//!
//! | file | job |
//! |---|---|
//! | `machine.rs` | makes every decision. Begin there. |
//! | `events.rs` | what it is told, and what it answers |
//! | `ranking.rs` | says who is fit to lead, and orders the successors |
//! | `model.rs` | runs the machine on imagined members |
//!
//! The events come from `../voting.rs`, from the peer service and its pings, and from the server's
//! `consensus/{election,heartbeats,fast_failover,commit_stall,leader_transfer}.rs`.

mod events;
mod machine;
#[cfg(test)]
mod model;
pub mod ranking;
#[cfg(test)]
mod rule_tests;

pub use events::{Action, Candidacy, Event, RaftFacts, Round};
pub use machine::Machine;

use crate::timeouts::Timeouts;
use parking_lot::Mutex;
use rusd_storage::raft::VoteCell;
use rusd_storage::raft::types::Vote;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::watch;

/// This member's machine, with the real clock, vote and randomness.
pub struct Elections {
    machine: Mutex<Machine>,
    vote: Arc<VoteCell>,
    hastened: watch::Sender<()>,
}

impl Elections {
    pub(crate) fn new(me: u64, timeouts: Timeouts, vote: Arc<VoteCell>) -> Self {
        let machine = Mutex::new(Machine::new(me, timeouts, vote.get(), Instant::now()));
        Self { machine, vote, hastened: watch::Sender::default() }
    }

    /// Passes an event to the machine.
    pub fn step(&self, event: Event) -> Option<Action> {
        let mut machine = self.machine.lock();
        let (deadline, trust) = (machine.deadline(), machine.trusts_until());
        // Both are read under the lock, so that the machine never sees them go back.
        let (now, vote) = (Instant::now(), self.vote.get());
        let action = machine.step(now, vote, &mut rand::rng(), event);
        let is_sooner = machine.deadline().is_some_and(|it| deadline.is_none_or(|old| it < old));
        let is_hastened = is_sooner || machine.trusts_until() < trust;
        drop(machine);
        if is_hastened {
            self.hastened.send_replace(());
        }
        action
    }

    /// Asks the machine a question.
    pub fn read<T>(&self, question: impl FnOnce(&Machine) -> T) -> T {
        question(&self.machine.lock())
    }

    /// Changes when the deadline or the end of an [`Action::Hold`] has come closer.
    pub fn watch(&self) -> watch::Receiver<()> {
        self.hastened.subscribe()
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.vote.get()
    }
}
