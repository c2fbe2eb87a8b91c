//! Model-checks the real [`LeaseClock`] and lessor with stateright: across terms, election timeouts
//! and a reused id, no lease expires before the TTL that its client was last promised.
//!
//! Raft is a given log: a leader's entries commit in order, and a new term drops the rest. Time
//! passes in steps of a second, on one clock. The model takes the place of `entries.rs`.

use super::{CheckpointState, LeaseClock, Renewal, RevokeOutcome};
use crate::leases::{LeaseState, Term};
use rusd_storage::command::state::Lease;
use rusd_storage::lessor::Lessor;
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::Instant;

const ID: i64 = 7;
/// The TTLs of the first lease, and of the one that reuses its id.
const TTLS: [i64; 2] = [4, 6];
const ELECTION_TIMEOUTS: [Duration; 2] = [Duration::from_secs(3), Duration::ZERO];
const LAST_SECOND: i64 = 8;
const NOT_EARLY: &str = "no lease expires early";

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A rule that the model leaves out, to show that it is needed.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Broken {
    /// A checkpoint doesn't name its grant.
    AnonymousCheckpoint,
    /// A revoke doesn't name its grant.
    AnonymousRevoke,
    /// A checkpoint subtracts the writer's whole election timeout.
    SubtractsOwnTimeout,
    /// A renewal is acknowledged although a checkpoint remains.
    KeepsCheckpoint,
    /// A keep-alive is acknowledged while the revoke is in flight.
    RenewsExpired,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Entry {
    /// A client revokes the lease, and is granted a longer one with its id.
    Regrant,
    Expire {
        granted: u64,
    },
    Checkpoint {
        granted: u64,
        remaining_ttl_secs: i64,
    },
    Clear,
}

#[derive(Clone)]
struct State {
    now_secs: i64,
    clock: LeaseClock,
    lease: Option<Lease>,
    uncommitted: VecDeque<Entry>,
    /// Until when the client may rely on the lease.
    promised_secs: i64,
    keep_alives_left: u8,
    may_regrant: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Wait,
    Tick,
    /// The checkpoint before a leader transfer.
    CheckpointAll,
    KeepAlive,
    Regrant,
    Commit,
    Elect(Duration),
}

impl LeaseState for Option<Lease> {
    fn leases(&self) -> Vec<Lease> {
        self.iter().copied().collect()
    }
    fn lease(&self, _: i64, _: bool) -> Option<(Lease, Vec<bytes::Bytes>)> {
        self.map(|lease| (lease, Vec::new()))
    }
    fn applied_index(&self) -> u64 {
        0
    }
}

impl State {
    fn instant(&self) -> Instant {
        *START + Duration::from_secs(self.now_secs.unsigned_abs())
    }

    fn elect(&mut self, election_timeout: Duration) {
        self.clock.extension = election_timeout;
        self.clock.enter_term(Term { number: self.clock.term.number + 1, ours: true });
        (self.clock.now, self.clock.real_now) = (self.instant(), self.instant());
        self.clock.promote(&self.lease.leases());
        self.uncommitted.clear();
    }

    /// All that distinguishes states. Stale entries of the clock's heaps don't.
    fn key(&self) -> impl Hash + PartialEq + std::fmt::Debug + '_ {
        let clock = &self.clock;
        let deadline = clock.leases.get(&ID).map(|it| {
            let states = (it.checkpoint as u8, std::mem::discriminant(&it.expiry), it.due());
            (it.granted, it.at, it.checkpoint_at, it.queued, states)
        });
        let lease = self.lease.map(|lease| (lease.granted, lease.remaining_ttl_secs));
        let leader = (clock.term.number, clock.extension, clock.clearing, &clock.clears, deadline);
        let client = (self.promised_secs, self.keep_alives_left, self.may_regrant);
        (self.now_secs, leader, lease, &self.uncommitted, client)
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.key().fmt(formatter)
    }
}

struct Leases(Option<Broken>);

impl Leases {
    fn propose_checkpoints(&self, state: &mut State, items: Vec<super::lease_checkpoint::Item>) {
        for item in items {
            let (mut granted, mut remaining_ttl_secs) = (item.granted, item.remaining_ttl_secs);
            match self.0 {
                Some(Broken::AnonymousCheckpoint) => granted = 0,
                Some(Broken::SubtractsOwnTimeout) => {
                    let more = state.clock.extension.as_secs().saturating_sub(1).cast_signed();
                    remaining_ttl_secs = (remaining_ttl_secs - more).max(1);
                }
                _ => {}
            }
            state.uncommitted.push_back(Entry::Checkpoint { granted, remaining_ttl_secs });
        }
    }

    fn commit(&self, state: &mut State, entry: Entry) {
        let mut lessor = Lessor::default();
        state.lease.into_iter().for_each(|lease| lessor.upsert(lease));
        match entry {
            Entry::Regrant => {
                lessor.revoke(ID);
                state.clock.start(&lessor.grant(ID, TTLS[1], 2).expect("the id is free"));
                state.promised_secs = state.now_secs + TTLS[1];
            }
            Entry::Expire { granted } => {
                let is_regranted = state.lease.is_some_and(|lease| lease.granted > granted);
                if !is_regranted || self.0 == Some(Broken::AnonymousRevoke) {
                    lessor.revoke(ID);
                }
                state.clock.revoke_ended(ID, RevokeOutcome::Gone);
            }
            Entry::Checkpoint { granted, remaining_ttl_secs } => {
                lessor.checkpoint(ID, granted, remaining_ttl_secs);
                state.clock.checkpoint_ended(ID);
            }
            Entry::Clear => {
                lessor.checkpoint(ID, 0, 0);
                state.clock.clear_ended(&[ID], CheckpointState::None);
            }
        }
        state.lease = lessor.get(ID).copied();
    }
}

impl Model for Leases {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let lease = Lease { id: ID, ttl_secs: TTLS[0], remaining_ttl_secs: 0, granted: 1 };
        let mut state = State {
            now_secs: 0,
            clock: LeaseClock::new(Duration::ZERO),
            lease: Some(lease),
            uncommitted: VecDeque::new(),
            promised_secs: TTLS[0],
            keep_alives_left: 1,
            may_regrant: true,
        };
        state.elect(ELECTION_TIMEOUTS[0]);
        state.clock.start(&lease);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        if state.lease.is_some() {
            actions.extend([Wait, Tick, CheckpointAll, KeepAlive, Regrant, Commit]);
            actions.extend(ELECTION_TIMEOUTS.map(Elect));
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Wait if state.now_secs < LAST_SECOND => {
                state.now_secs += 1;
                state.clock.advance(state.instant(), true);
            }
            Action::Tick => {
                for id in state.clock.take_expired() {
                    state
                        .uncommitted
                        .push_back(Entry::Expire { granted: state.clock.revoking(id)? });
                }
                let items = state.clock.take_checkpoint();
                self.propose_checkpoints(&mut state, items);
            }
            Action::CheckpointAll => {
                let items = state.clock.take_remaining().concat();
                self.propose_checkpoints(&mut state, items);
            }
            Action::KeepAlive if state.keep_alives_left > 0 => {
                let is_acknowledged = match state.clock.renew(ID, &state.lease) {
                    Renewal::Renewed(_) => true,
                    Renewal::AwaitingCheckpoint(_) => self.0 == Some(Broken::KeepsCheckpoint),
                    Renewal::Expiring(_) => self.0 == Some(Broken::RenewsExpired),
                    Renewal::Gone => false,
                };
                if is_acknowledged {
                    state.promised_secs = state.now_secs + state.lease?.ttl_secs;
                    state.keep_alives_left -= 1;
                }
            }
            Action::Regrant if std::mem::take(&mut state.may_regrant) => {
                state.uncommitted.push_back(Entry::Regrant);
            }
            Action::Commit => {
                let entry = state.uncommitted.pop_front()?;
                self.commit(&mut state, entry);
            }
            Action::Elect(timeout) if state.clock.term.number < 2 => state.elect(timeout),
            _ => return None,
        }
        if !state.clock.take_clears().is_empty() {
            state.uncommitted.push_back(Entry::Clear);
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NOT_EARLY, |_, state: &State| {
                state.lease.is_some() || state.now_secs >= state.promised_secs
            }),
            Property::sometimes("a renewed lease expires in the next term", |_, state: &State| {
                state.lease.is_none() && state.keep_alives_left == 0 && state.clock.term.number == 2
            }),
        ]
    }
}

#[test]
fn no_lease_expires_before_its_promise() {
    Leases(None).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn each_rule_of_leases_is_needed() {
    use Broken::*;
    for broken in
        [AnonymousCheckpoint, AnonymousRevoke, SubtractsOwnTimeout, KeepsCheckpoint, RenewsExpired]
    {
        let checker = Leases(Some(broken)).checker().finish_when(HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(NOT_EARLY).is_some(), "{broken:?}");
    }
}
