//! Model-checks `rusd_network::membership` with stateright: every interleaving of the members'
//! steps and a few faults, on up to five hosts. `docs/internals/membership.md` lists what is left
//! out.
//!
//! `MODEL_EVENTS=1` allows one more fault in each search.

mod properties;
mod sites;
mod steps;
mod world;

use properties::Property::{self, *};
use properties::{Observer, PROMISED};
use stateright::{Checker, Model};
use steps::EventKind::{self, *};
use steps::{Action, Scenario, State};
use world::{DisabledRule, initial_id};

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.first_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.violation.is_none() {
            actions.extend(Scenario::actions(self, state));
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.step(state, action)
    }

    fn properties(&self) -> Vec<stateright::Property<Self>> {
        vec![stateright::Property::always("all", |it, state| violated(it, state).is_empty())]
    }
}

fn violated(scenario: &Scenario, state: &State) -> Vec<Property> {
    let observer = Observer::of(state, scenario.network(state));
    scenario.properties.iter().copied().filter(|property| !observer.holds(*property)).collect()
}

/// Empty hosts, of which the first `initial_members` list each other in `--initial-cluster`.
fn empty(
    hosts: usize,
    initial_members: usize,
    kinds: &'static [EventKind],
    events: u8,
    crashes: u8,
) -> Scenario {
    let more: u8 = std::env::var("MODEL_EVENTS").map_or(0, |more| more.parse().expect("a number"));
    Scenario {
        hosts,
        initial_members,
        kinds,
        events: events + more,
        crashes,
        before: Vec::new(),
        is_orchestrated: false,
        without: None,
        properties: PROMISED.into(),
        members: Default::default(),
    }
}

/// The initial members have bootstrapped the cluster, and it has grown to `members`.
fn running(members: usize, scenario: Scenario) -> Scenario {
    let bootstrap = (0..scenario.initial_members)
        .map(Action::Start)
        .chain([Action::Bootstrap(0)])
        .chain((scenario.initial_members > 1).then_some(Action::Lead(0)));
    let growth = (scenario.initial_members..members)
        .flat_map(|host| [Action::Add(0, host), Action::Start(host), Action::Lead(0)]);
    Scenario { before: bootstrap.chain(growth).collect(), ..scenario }
}

/// Returns a shortest path to a violation, if there is one.
fn search(scenario: Scenario) -> Option<(Vec<Property>, Vec<Action>)> {
    let checked = Scenario { members: Default::default(), ..scenario }.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    let path = checked.discovery("all")?;
    Some((violated(checked.model(), path.last_state()), path.into_actions()))
}

/// Requires a counterexample to one property, and prints it.
fn refute(scenario: &Scenario, without: Option<DisabledRule>, property: Property) {
    let found = search(Scenario { without, properties: vec![property], ..scenario.clone() });
    let (_, path) = found.unwrap_or_else(|| panic!("{property:?} holds without {without:?}"));
    println!("without {without:?}, not {property:?}: {path:?}");
}

/// Checks that all properties hold, and that disabling each of these rules violates its property.
fn check(scenario: &Scenario, faults: &[(DisabledRule, Property)]) {
    assert_eq!(search(scenario.clone()), None);
    for (without, property) in faults {
        refute(scenario, Some(*without), *property);
    }
}

#[test]
fn three_initial_members_are_wiped_and_restored() {
    let scenario = empty(3, 3, &[Wipe, Restore, Partition], 2, 1);
    check(&scenario, &[(DisabledRule::IncarnationIds, HistoriesNeverMix)]);
}

#[test]
fn a_member_is_wiped_whose_first_start_a_peer_has_missed() {
    let kinds = &[Wipe, Write, Partition];
    let before = vec![Action::Start(0), Action::Start(1), Action::Bootstrap(0), Action::Lead(0)];
    let late_founder = Scenario { before, ..empty(3, 3, kinds, 2, 2) };
    let mut added = running(2, empty(3, 2, kinds, 2, 2));
    added.before.push(Action::Add(0, 2));
    for scenario in [late_founder, added] {
        check(&scenario, &[(DisabledRule::JoinedVotes, NoWriteIsLost)]);
        refute(&scenario, None, ListedMajorityCommits);
    }
}

#[test]
fn a_second_bootstrap_removes_members_of_the_first() {
    check(&empty(3, 3, &[Wipe, Change], 2, 1), &[]);
}

#[test]
fn removed_and_wiped_members_start_first_after_a_power_cut() {
    let mut retired = running(5, empty(5, 5, &[Partition], 0, 0));
    for host in 2..5 {
        retired.before.extend([Action::Remove(0, initial_id(host)), Action::Wipe(host)]);
    }
    retired.before.extend([Action::Crash(0), Action::Crash(1)]);
    check(&retired, &[]);
    refute(&retired, None, RemovedIdsStopInEveryHistory);
}

#[test]
fn replaced_members_return_from_a_backup() {
    let mut replaced = running(3, empty(5, 3, &[Wipe, Partition], 0, 1));
    for (old, new) in [(1, 3), (2, 4)] {
        replaced.before.extend([Action::Remove(0, initial_id(old)), Action::Revert(old)]);
        replaced.before.extend([Action::Add(0, new), Action::Start(new), Action::Lead(0)]);
    }
    check(&replaced, &[(DisabledRule::FinalRemoval, RemovedMembersStop)]);
}

#[test]
fn members_are_forced() {
    let forced = running(3, empty(4, 3, &[Force, Change, Partition], 3, 1));
    check(&forced, &[(DisabledRule::ForcedHistory, ServingQuorumsStay)]);
    refute(&forced, None, ForcedStartsStopNoMajority);
}

#[test]
fn pods_lose_their_volumes() {
    let pods = Scenario { is_orchestrated: true, ..empty(3, 3, &[Wipe, Partition], 3, 1) };
    check(&pods, &[(DisabledRule::UnanimousBootstrap, PodsNeverBootstrapBesideData)]);
}

#[test]
fn a_cluster_that_grew_from_one_member_has_every_fault() {
    let kinds = &[Wipe, Restore, Rollback, Force, Change, Partition];
    let grown = running(3, empty(3, 1, kinds, 2, 2));
    check(&grown, &[(DisabledRule::LoneVotersYield, LoneVotersYield)]);
}

#[test]
fn two_of_five_members_are_restored() {
    for initial_members in [2, 3] {
        let grown = running(5, empty(5, initial_members, &[Restore], 2, 1));
        check(&grown, &[(DisabledRule::OnlyLoneVotersYield, ServingQuorumsStay)]);
    }
}

/// The restored member gets its first id back, by which the others no longer call it.
#[test]
fn a_replaced_first_member_is_restored() {
    for members in [2, 3] {
        let mut replaced = running(members, empty(members, 1, &[Restore, Partition], 2, 1));
        replaced.before.extend([
            Action::Elect(1),
            Action::Remove(1, initial_id(0)),
            Action::Add(1, 0),
        ]);
        check(&replaced, &[]);
    }
}

#[test]
fn members_of_three_are_replaced() {
    let replaced = running(3, empty(4, 3, &[Change], 2, 2));
    check(&replaced, &[(DisabledRule::FreeVotes, AllowedChangesCommit)]);
}

#[test]
fn members_with_damaged_logs_replace_themselves() {
    let mut replaced = running(3, empty(3, 3, &[Damage, Write, Partition], 3, 1));
    check(&replaced, &[]);
    check(&running(5, empty(5, 5, &[Damage, Write], 2, 0)), &[]);
    // Both changes are really possible.
    replaced.before.extend([Action::Damage(2), Action::Replace(0, 2), Action::Replace(0, 2)]);
    assert!(replaced.first_state().hosts[2].disk.is_none());
}

#[test]
fn three_members_grow_to_five() {
    check(&running(3, empty(5, 3, &[Change, Rollback], 3, 1)), &[]);
}

#[test]
fn five_members_have_every_fault() {
    let kinds = &[Wipe, Restore, Rollback, Force, Change, Partition];
    check(&running(5, empty(5, 5, kinds, 3, 0)), &[]);
}

/// The hosts after the initial members are standbys.
fn with_standbys(scenario: Scenario) -> Scenario {
    let mut scenario = running(scenario.initial_members, scenario);
    for host in scenario.initial_members..scenario.hosts {
        scenario.before.extend([Action::AddStandby(0, host), Action::Start(host), Action::Lead(0)]);
    }
    scenario
}

#[test]
fn voters_and_standbys_swap_their_roles() {
    check(&with_standbys(empty(4, 2, &[Switch, Write, Partition], 3, 1)), &[]);
}

#[test]
fn several_operators_promote_the_standbys() {
    let properties = vec![
        NoWriteIsLost,
        HistoriesNeverMix,
        ServingQuorumsStay,
        ConnectedStandbysMakeOneCluster,
        PromotionKeepsEveryLog,
    ];
    let site = |hosts, events, crashes| Scenario {
        properties: properties.clone(),
        ..with_standbys(empty(hosts, 1, &[Promotion, Write, Partition], events, crashes))
    };
    check(
        &site(3, 2, 1),
        &[
            (DisabledRule::NoStandbyIsLeftOut, ConnectedStandbysMakeOneCluster),
            (DisabledRule::FinalDeparture, PromotionKeepsEveryLog),
        ],
    );
    let mut three = site(4, 0, 0);
    three.before.extend([Action::Crash(3), Action::Write(0), Action::Crash(0)]);
    check(&three, &[]);
    // The third voter sleeps through the switch that leaves only the first.
    let mut slept = Scenario {
        properties: properties.clone(),
        ..with_standbys(empty(3, 3, &[Promotion, Write, Partition], 1, 1))
    };
    slept.before.extend([
        Action::Crash(2),
        Action::Switch(0, 12),
        Action::Switch(0, 11),
        Action::Crash(0),
    ]);
    check(&slept, &[(DisabledRule::NoStandbyIsLeftOut, ConnectedStandbysMakeOneCluster)]);
}
