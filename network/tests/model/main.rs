//! Model-checks `rusd_network::membership` with stateright: every interleaving of the members'
//! steps and a few faults, on up to five hosts. `docs/internals/membership.md` lists what is left
//! out.
//!
//! `MODEL_EVENTS=1` allows one more fault in each search.

mod steps;
mod world;

use stateright::{Checker, Model, Property};
use steps::{Action, EventKind, Scenario, State, Violation, same_incarnation};
use world::{DisabledRule, host_of, initial_id};

const ONE_SERVES: &str = "two incarnations don't both serve once they reach each other";
const MAJORITY_STAYS: &str = "a serving majority never yields to a minority of its own members";
const NO_MIX: &str = "incarnations never mix";
const LAST_COPY: &str = "the only copy of data is never to be deleted";
const NO_EXIT: &str = "no healthy member exits";
const NO_BOOTSTRAP: &str = "pods bootstrap no cluster beside data";
const MAJORITY: &str = "a connected majority of the listed voters commits";
const SAFE_CHANGE: &str = "a change that the strict check allows commits";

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

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_SERVES, one_serves),
            Property::always(MAJORITY_STAYS, a_serving_majority_stays),
            Property::always(MAJORITY, a_majority_commits),
            Property::always(NO_MIX, |_, state: &State| state.violation != Some(Violation::Mixed)),
            Property::always(LAST_COPY, |_, state: &State| {
                state.violation != Some(Violation::LastCopyDiscarded)
            }),
            Property::always(NO_EXIT, |_, state: &State| {
                state.violation != Some(Violation::HealthyExit)
            }),
            Property::always(NO_BOOTSTRAP, |_, state: &State| {
                state.violation != Some(Violation::BootstrappedBesideData)
            }),
            Property::always(SAFE_CHANGE, |_, state: &State| {
                state.violation != Some(Violation::FatalChange)
            }),
        ]
    }
}

/// If members of two incarnations each have a leader and one pings the other, one must be fenced.
fn one_serves(scenario: &Scenario, state: &State) -> bool {
    let network = scenario.network(state);
    let serving: Vec<usize> =
        (0..scenario.hosts).filter(|host| network.leaders[*host].is_some()).collect();
    let is_split = |(one, other): (usize, usize)| {
        let pings = network.member(one).peers.iter().any(|id| host_of(*id) == other)
            && network.are_connected(one, other);
        pings && !same_incarnation(&network.disk(one).log, &network.disk(other).log)
    };
    let mut pairs = serving.iter().flat_map(|one| serving.iter().map(move |other| (*one, *other)));
    !pairs.any(is_split) || serving.iter().any(|host| network.fence(*host).is_some())
}

/// A member that serves is fenced only if another incarnation serves that is more than a minority
/// of its own members. Both can count on a majority while an empty member would follow either.
fn a_serving_majority_stays(scenario: &Scenario, state: &State) -> bool {
    let network = scenario.network(state);
    let serving = || (0..scenario.hosts).filter_map(|host| Some((host, network.leaders[host]?)));
    serving().all(|(host, leader)| {
        let own = network.member(leader).listed();
        let is_own = |other: &usize| own.iter().any(|id| host_of(*id) == *other);
        let is_real_rival = |(_, rival): (usize, usize)| {
            if same_incarnation(&network.disk(rival).log, &network.disk(leader).log) {
                return false;
            }
            let hosts = network.followers(rival);
            hosts.len() > own.len() / 2 || !hosts.iter().all(is_own)
        };
        // One that has not published itself serves no client, and may be a wiped one.
        network.member(host).data_dir_of(network.disk(host).id) == 0
            || serving().any(is_real_rival)
            || network.fence(host).is_none()
    })
}

/// The listed voters are those of an incarnation's longest log. One counts if it runs with the data
/// dir that it has published, or has published none.
fn a_majority_commits(scenario: &Scenario, state: &State) -> bool {
    let network = scenario.network(state);
    (0..scenario.hosts).filter(|host| network.members[*host].is_some()).all(|host| {
        let (member, log) = (network.member(host), &network.disk(host).log);
        let is_behind = state
            .hosts
            .iter()
            .flat_map(|host| &host.disk)
            .any(|other| other.log.len() > log.len() && other.log.starts_with(log));
        let runs = |id: &&u64| {
            let disk =
                network.are_connected(host, host_of(**id)).then(|| network.disk(host_of(**id)));
            disk.is_some_and(|disk| {
                disk.id == **id
                    && [0, disk.data_dir].contains(&member.data_dir_of(**id))
                    && log.starts_with(&disk.log)
            })
        };
        let listed = member.listed();
        let running: Vec<&u64> = listed.iter().filter(runs).collect();
        is_behind
            || running.len() <= listed.len() / 2
            || running.iter().any(|id| network.can_lead(host_of(**id)))
            || !running.contains(&&member.me.member_id)
    })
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
    }
}

/// The initial members have bootstrapped the cluster, and it has grown to `members`.
fn running(members: usize, scenario: Scenario) -> Scenario {
    let bootstrap = (0..scenario.initial_members).map(Action::Start).chain([Action::Bootstrap(0)]);
    let growth = (scenario.initial_members..members)
        .flat_map(|host| [Action::Add(0, host), Action::Start(host), Action::Lead(0)]);
    Scenario { before: bootstrap.chain(growth).collect(), ..scenario }
}

/// Checks that all properties hold, and that disabling each of these rules violates its property.
fn check(scenario: &Scenario, faults: &[(DisabledRule, &str)]) {
    let search = |without| Scenario { without, ..scenario.clone() }.checker();
    let checked = search(None).spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    let broken: Vec<_> = checked
        .discoveries()
        .into_iter()
        .map(|(property, path)| (property, path.into_actions()))
        .collect();
    assert_eq!(broken, []);
    for (without, property) in faults {
        let property = checked
            .model()
            .properties()
            .into_iter()
            .map(|it| it.name)
            .find(|name| name == property)
            .expect("a property");
        let found = search(Some(*without))
            .finish_when(stateright::HasDiscoveries::AnyOf([property].into()))
            .spawn_bfs()
            .join();
        let path = found
            .discovery(property)
            .unwrap_or_else(|| panic!("without {without:?} it still holds that {property}"));
        println!("without {without:?}, not {property:?}: {:?}", path.into_actions());
    }
}

#[test]
fn three_initial_members_are_wiped_and_restored() {
    check(
        &empty(3, 3, &[EventKind::Wipe, EventKind::Restore, EventKind::Partition], 2, 2),
        &[(DisabledRule::IncarnationIds, NO_MIX)],
    );
}

#[test]
fn a_second_bootstrap_removes_members_of_the_first() {
    check(&empty(3, 3, &[EventKind::Wipe, EventKind::Change], 2, 1), &[]);
}

#[test]
fn pods_lose_their_volumes() {
    let pods = Scenario {
        is_orchestrated: true,
        ..empty(3, 3, &[EventKind::Wipe, EventKind::Partition], 3, 2)
    };
    check(&pods, &[(DisabledRule::UnanimousBootstrap, NO_BOOTSTRAP)]);
}

#[test]
fn a_cluster_that_grew_from_one_member_has_every_fault() {
    let kinds = &[
        EventKind::Wipe,
        EventKind::Restore,
        EventKind::Rollback,
        EventKind::Change,
        EventKind::Partition,
    ];
    check(
        &running(3, empty(3, 1, kinds, 2, 2)),
        &[(DisabledRule::Precedence, ONE_SERVES), (DisabledRule::VotersFirst, MAJORITY_STAYS)],
    );
}

#[test]
fn two_of_five_members_are_restored() {
    for initial_members in [2, 3] {
        let grown = running(5, empty(5, initial_members, &[EventKind::Restore], 2, 1));
        check(&grown, &[(DisabledRule::VotersFirst, MAJORITY_STAYS)]);
    }
}

/// The restored member gets its first id back, by which the others no longer call it.
#[test]
fn a_replaced_first_member_is_restored() {
    for members in [2, 3] {
        let kinds = &[EventKind::Restore, EventKind::Partition];
        let mut replaced = running(members, empty(members, 1, kinds, 2, 1));
        replaced.before.extend([Action::Remove(1, initial_id(0)), Action::Add(1, 0)]);
        check(&replaced, &[]);
    }
}

#[test]
fn members_of_three_are_replaced() {
    let replaced = running(3, empty(4, 3, &[EventKind::Change], 2, 2));
    check(
        &replaced,
        &[
            (DisabledRule::TolerantJoin, NO_EXIT),
            (DisabledRule::FreeVotes, MAJORITY),
            (DisabledRule::FreeVotes, SAFE_CHANGE),
        ],
    );
}

#[test]
fn three_members_grow_to_five() {
    check(&running(3, empty(5, 3, &[EventKind::Change, EventKind::Rollback], 3, 1)), &[]);
}

#[test]
fn five_members_have_every_fault() {
    let kinds = &[
        EventKind::Wipe,
        EventKind::Restore,
        EventKind::Rollback,
        EventKind::Change,
        EventKind::Partition,
    ];
    check(&running(5, empty(5, 5, kinds, 3, 0)), &[]);
}
