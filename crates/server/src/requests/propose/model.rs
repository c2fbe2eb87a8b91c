//! Model-checks the retries of one proposal with stateright: however leaders change and messages
//! are delayed, it is applied at most once, and only an applied one is acknowledged.
//!
//! Raft is a given log. The proposer's decision is the real [`ApplyEpoch::proves_loss`].

use crate::consensus::waiters::ApplyEpoch;
use stateright::{Checker, Model, Property};
use std::collections::BTreeSet;

const LAST_TERM: u64 = 3;
const AT_MOST_ONCE: &str = "a write is applied at most once";

/// A rule that the model leaves out, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Broken {
    /// An entry is applied even in another term than the one that its proposal names.
    ValidInAnyTerm,
    /// A later term proves a loss even after a snapshot was installed.
    IgnoresSnapshots,
    /// Hearing of a new leader proves a loss, before any of its entries is applied.
    RetriesOnElection,
}

/// One submission of the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Attempt {
    sequence: u8,
    term: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    /// Each entry's term and proposal. A term begins with an empty entry.
    log: Vec<(u64, Option<Attempt>)>,
    committed: usize,
    in_flight: BTreeSet<Attempt>,
    /// The term that the proposer believes in, and how much it has applied.
    known_term: u64,
    applied: usize,
    epoch: ApplyEpoch,
    attempts: u8,
    waiting: Option<(Attempt, ApplyEpoch)>,
    is_acknowledged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Submit,
    Append(Attempt),
    Commit,
    /// A new leader keeps this many entries.
    Elect(usize),
    HearOfLeader,
    Apply,
    InstallSnapshot,
    CheckLoss,
}

struct Retries(Option<Broken>);

impl State {
    fn term(&self) -> u64 {
        self.log.last().map_or(0, |(term, _)| *term)
    }
}

impl Retries {
    /// The proposal that an entry applies, as in the state machine.
    fn effect(&self, (term, attempt): (u64, Option<Attempt>)) -> Option<Attempt> {
        attempt.filter(|attempt| attempt.term == term || self.0 == Some(Broken::ValidInAnyTerm))
    }

    fn writes(&self, state: &State) -> usize {
        state.log[..state.committed].iter().filter_map(|entry| self.effect(*entry)).count()
    }
}

impl Model for Retries {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { log: vec![(1, None)], known_term: 1, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        actions.extend([Submit, Commit, HearOfLeader, Apply, InstallSnapshot, CheckLoss]);
        actions.extend(state.in_flight.iter().copied().map(Append));
        if state.term() < LAST_TERM {
            actions.extend((state.committed..=state.log.len()).map(Elect));
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let (mut state, term) = (before.clone(), before.term());
        match action {
            Action::Submit if state.waiting.is_none() && !state.is_acknowledged => {
                // Only a broken rule makes more attempts than there are terms.
                state.attempts = Some(state.attempts + 1).filter(|count| *count <= 3)?;
                let attempt = Attempt { sequence: state.attempts, term: state.known_term };
                state.in_flight.insert(attempt);
                state.waiting = Some((attempt, state.epoch));
            }
            // A leader checks the proposal's term, but may be reelected before it appends.
            Action::Append(attempt) => {
                state.in_flight.remove(&attempt);
                state.log.push((term, Some(attempt)));
            }
            Action::Commit if state.committed < state.log.len() => state.committed += 1,
            Action::Elect(kept) => {
                state.log.truncate(kept);
                state.log.push((term + 1, None));
            }
            Action::HearOfLeader => state.known_term = term,
            Action::Apply if state.applied < state.committed => {
                let entry = state.log[state.applied];
                (state.applied, state.epoch.term) = (state.applied + 1, entry.0);
                let applied = self.effect(entry);
                state.is_acknowledged |=
                    state.waiting.take_if(|(own, _)| Some(*own) == applied).is_some();
            }
            Action::InstallSnapshot
                if state.applied < state.committed && state.epoch.installs == 0 =>
            {
                state.applied = state.committed;
                state.epoch = ApplyEpoch { term: state.log[state.applied - 1].0, installs: 1 };
            }
            Action::CheckLoss => {
                let (attempt, sent) = state.waiting.take()?;
                let now = match self.0 {
                    Some(Broken::IgnoresSnapshots) => ApplyEpoch { term: state.epoch.term, ..sent },
                    Some(Broken::RetriesOnElection) => {
                        ApplyEpoch { term: state.known_term, ..state.epoch }
                    }
                    _ => state.epoch,
                };
                now.proves_loss(sent, attempt.term).then_some(())?;
            }
            _ => return None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(AT_MOST_ONCE, |model: &Self, state| model.writes(state) <= 1),
            Property::always("an acknowledged write is applied", |model: &Self, state: &State| {
                !state.is_acknowledged || model.writes(state) > 0
            }),
            Property::sometimes("a third attempt succeeds", |_, state: &State| {
                state.is_acknowledged && state.attempts == 3
            }),
        ]
    }
}

#[test]
fn a_retried_proposal_is_applied_once() {
    Retries(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_rule_of_retries_is_needed() {
    for broken in [Broken::ValidInAnyTerm, Broken::IgnoresSnapshots, Broken::RetriesOnElection] {
        let checker = Retries(Some(broken)).checker();
        let checker = checker.finish_when(stateright::HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(AT_MOST_ONCE).is_some(), "{broken:?}");
    }
}
