//! Model-checks ReadIndex with stateright: among three members and any elections, a read's index
//! covers everything that was committed when the read arrived.
//!
//! Raft is given: a leader needs a quorum of votes, and commits only while a quorum is in its term.
//! The decisions are the real [`VoteCell::allows`] and those of [`Unconfirmed`].

use super::{Grant, Unconfirmed};
use rusd_storage::raft::VoteCell;
use rusd_storage::raft::types::Vote;
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::BTreeSet;
use std::sync::Arc;

const MEMBERS: [u64; 3] = [0, 1, 2];
const LAST_TERM: u64 = 3;
const LAST_INDEX: u64 = 3;
const FRESH: &str = "no read is stale";

/// A rule that the model leaves out, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Broken {
    /// A member confirms a leader although it has voted in a later term.
    ConfirmsDeposedLeader,
    /// A read joins the batch that is already running.
    JoinsRunningBatch,
    /// A new leader uses its commit index before its first entry is committed.
    IgnoresFirstEntry,
    /// A follower's request counts as its confirmation, whatever its vote.
    RequestAlwaysConfirms,
    /// A leader doesn't check its own vote.
    SkipsOwnVote,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Member {
    /// The term and candidate of its newest vote.
    vote: (u64, u64),
    /// The commit index that it knows.
    committed: u64,
    /// The last term that it has won, and the index of that term's first entry. openraft reports
    /// them for a while after a newer vote.
    led: Option<(u64, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Batch {
    leader: u64,
    term: u64,
    index: u64,
    granted: BTreeSet<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    members: [Member; 3],
    committed: u64,
    /// The commit index when the read arrived.
    needed: Option<u64>,
    /// A follower's request in flight: the follower, its leader, and the term that it confirms.
    request: Option<(u64, u64, u64)>,
    batch: Option<Batch>,
    served: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    /// A candidate, and the member whose vote elects it.
    Elect(u64, u64),
    /// A leader, and the member that acknowledges its next entry.
    Commit(u64, u64),
    Arrive,
    /// A follower, and the leader that it believes in.
    Request(u64, u64),
    ServeRequest,
    StartBatch(u64),
    Confirm(u64),
}

struct Reads(Option<Broken>);

impl Reads {
    fn confirms(&self, member: Member, term: u64, leader: u64) -> bool {
        VoteCell::allows(&Vote::new(member.vote.0, member.vote.1), term, leader)
    }

    /// Takes an index as `leader`, if its own vote still allows that.
    fn take_index(&self, state: &State, leader: u64) -> Option<Unconfirmed> {
        let member = state.members[leader as usize];
        let (term, first) = member.led?;
        let first = if self.0 == Some(Broken::IgnoresFirstEntry) { 0 } else { first };
        let leads = self.0 == Some(Broken::SkipsOwnVote) || self.confirms(member, term, leader);
        leads.then(|| unconfirmed(first.max(member.committed), term))
    }
}

fn unconfirmed(index: u64, term: u64) -> Unconfirmed {
    Unconfirmed { index, term, voters: Arc::new(vec![MEMBERS.into()]) }
}

impl Model for Reads {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut members = [Member { vote: (1, 0), ..Member::default() }; 3];
        members[0].led = Some((1, 1));
        vec![State { members, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.served.is_some() {
            return;
        }
        actions.extend([Action::Arrive, Action::ServeRequest]);
        for one in MEMBERS {
            actions.extend([Action::StartBatch(one), Action::Confirm(one)]);
            for other in MEMBERS.into_iter().filter(|other| *other != one) {
                let pairs = [Action::Elect, Action::Commit, Action::Request];
                actions.extend(pairs.map(|action| action(one, other)));
            }
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        let member = |id: u64| before.members[id as usize];
        let is_idle = state.batch.is_none() && state.request.is_none();
        match action {
            Action::Elect(candidate, voter) => {
                let term = 1 + state.members.iter().map(|member| member.vote.0).max()?;
                (term <= LAST_TERM).then_some(())?;
                state.members[voter as usize].vote = (term, candidate);
                state.members[candidate as usize].vote = (term, candidate);
                state.members[candidate as usize].led = Some((term, state.committed + 1));
            }
            Action::Commit(leader, follower) if state.committed < LAST_INDEX => {
                let (term, _) = member(leader).led?;
                (member(leader).vote.0 == term && member(follower).vote.0 <= term).then_some(())?;
                state.committed += 1;
                state.members[leader as usize].committed = state.committed;
                state.members[follower as usize].vote = (term, leader);
            }
            Action::Arrive if state.needed.is_none() => {
                state.needed = Some(state.committed);
                state.batch = state.batch.filter(|_| self.0 == Some(Broken::JoinsRunningBatch));
            }
            Action::Request(follower, leader) if is_idle && state.needed.is_some() => {
                let (term, _) = member(leader).led?;
                let grants = self.0 == Some(Broken::RequestAlwaysConfirms)
                    || self.confirms(member(follower), term, leader);
                state.request = Some((follower, leader, if grants { term } else { 0 }));
            }
            Action::ServeRequest => {
                let (from, leader, term) = state.request.take()?;
                let taken = self.take_index(&state, leader)?;
                let granted = taken.granted_by(leader, Some(Grant { from, term }));
                if taken.is_quorum(&granted) {
                    state.served = Some(taken.index);
                } else {
                    let Unconfirmed { index, term, .. } = taken;
                    state.batch = Some(Batch { leader, term, index, granted });
                }
            }
            Action::StartBatch(leader) if is_idle => {
                let Unconfirmed { index, term, .. } = self.take_index(&state, leader)?;
                state.batch = Some(Batch { leader, term, index, granted: [leader].into() });
            }
            Action::Confirm(voter) => {
                let Batch { leader, term, index, granted } = state.batch.as_mut()?;
                let confirms = self.0 == Some(Broken::ConfirmsDeposedLeader)
                    || self.confirms(member(voter), *term, *leader);
                (confirms && granted.insert(voter)).then_some(())?;
                if unconfirmed(*index, *term).is_quorum(granted) {
                    state.served = state.needed.map(|_| *index);
                    state.batch = None;
                }
            }
            _ => return None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(FRESH, |_, state: &State| {
                state.served.is_none_or(|index| Some(index) >= state.needed)
            }),
            Property::sometimes("a read is served after elections", |_, state: &State| {
                state.served.is_some() && state.members.iter().all(|it| it.vote.0 == LAST_TERM)
            }),
        ]
    }
}

#[test]
fn a_confirmed_index_is_never_stale() {
    Reads(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_rule_of_reads_is_needed() {
    use Broken::*;
    let rules = [
        ConfirmsDeposedLeader,
        JoinsRunningBatch,
        IgnoresFirstEntry,
        RequestAlwaysConfirms,
        SkipsOwnVote,
    ];
    for broken in rules {
        let checker = Reads(Some(broken)).checker().finish_when(HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(FRESH).is_some(), "{broken:?}");
    }
}
