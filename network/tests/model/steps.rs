//! The model's transitions: the members' own steps, and a bounded number of faults and operator
//! actions.

use crate::world::{DisabledRule, Disk, Entry, Host, Member, Network, host_of, initial_id};
use rusd_network::membership::{
    Acknowledged, BootstrapAction, FencingReason, GracePeriod, InitialPeer, Verdict,
    decide_bootstrap,
};

/// A kind of fault or operator action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Wipe,
    Restore,
    Rollback,
    Change,
    Partition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Start(usize),
    Crash(usize),
    /// A crash before the addition of a member is applied.
    CrashEarly(usize),
    /// An empty initial member decides whether to bootstrap.
    Bootstrap(usize),
    /// A member that a quorum elects replicates its log, and publishes and promotes members.
    Lead(usize),
    /// It sends only the first entry to an empty member.
    SendFirst(usize, usize),
    Fence(usize),
    Wipe(usize),
    /// The host gets a data dir from the one backup.
    Restore(usize),
    /// The host loses its last entry.
    Rollback(usize),
    Add(usize, usize),
    Remove(usize, u64),
    /// The host moves to the other side of the partition.
    Partition(usize),
}

/// A property that a step has violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Violation {
    Mixed,
    LastCopyDiscarded,
    HealthyExit,
    BootstrappedBesideData,
    FatalChange,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub hosts: Vec<Host>,
    /// How many faults and actions may still happen, and how many crashes.
    pub events: u8,
    pub crashes: u8,
    /// How many disks each host has had.
    pub disks: Vec<u8>,
    /// No disk is wiped after a rollback: a quorum could lose an entry that way.
    pub has_rolled_back: bool,
    pub violation: Option<Violation>,
}

/// The bounds of one search.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub hosts: usize,
    pub initial_members: usize,
    pub kinds: &'static [EventKind],
    pub events: u8,
    pub crashes: u8,
    /// What has happened before the search begins. It doesn't count as events.
    pub before: Vec<Action>,
    pub is_orchestrated: bool,
    pub without: Option<DisabledRule>,
}

impl Scenario {
    pub fn network<'a>(&self, state: &'a State) -> Network<'a> {
        Network::of(&state.hosts, self.initial_members, self.without)
    }

    pub fn first_state(&self) -> State {
        let empty = State {
            hosts: vec![Host::default(); self.hosts],
            events: 99,
            crashes: 99,
            disks: vec![0; self.hosts],
            has_rolled_back: false,
            violation: None,
        };
        let step = |state: State, action: &Action| {
            self.step(&state, *action).unwrap_or_else(|| panic!("{action:?} in {state:?}"))
        };
        State { events: self.events, crashes: self.crashes, ..self.before.iter().fold(empty, step) }
    }

    pub fn actions(&self, state: &State) -> Vec<Action> {
        let (network, mut actions) = (self.network(state), Vec::new());
        let may = |kind| state.events > 0 && self.kinds.contains(&kind);
        for (at, host) in state.hosts.iter().enumerate() {
            let (leads, is_empty) =
                (network.can_lead(at), host.disk.as_ref().is_none_or(|disk| disk.log.is_empty()));
            let has_just_added = matches!(
                host.disk.as_ref().and_then(|disk| disk.log.last()),
                Some(Entry::Add { .. })
            );
            let each = [
                (Action::Start(at), !host.is_up && !host.is_fenced),
                (Action::Crash(at), host.is_up && state.crashes > 0),
                (Action::CrashEarly(at), host.is_up && state.crashes > 0 && has_just_added),
                (Action::Bootstrap(at), host.is_up && is_empty),
                (Action::Lead(at), leads),
                (Action::Fence(at), network.fence(at).is_some()),
                (Action::Wipe(at), may(EventKind::Wipe) && !is_empty && !state.has_rolled_back),
                (Action::Restore(at), may(EventKind::Restore) && at < self.initial_members),
                (Action::Rollback(at), may(EventKind::Rollback) && !is_empty),
                (Action::Partition(at), may(EventKind::Partition) || host.is_partitioned),
            ];
            actions.extend(
                each.into_iter().filter_map(|(action, is_possible)| is_possible.then_some(action)),
            );
            // The members with the longest log are symmetric, so one represents all.
            if leads && network.leaders[at] == Some(at) && !network.disk(at).lags {
                actions.extend(
                    network
                        .followers(at)
                        .into_iter()
                        .filter(|to| network.disk(*to).log.is_empty())
                        .map(|to| Action::SendFirst(at, to)),
                );
                // A voter publishes itself sooner than an operator can change the members.
                let is_unpublished = |id: &u64| {
                    network.is_linked(at, *id) && network.member(at).data_dir_of(*id) == 0
                };
                if may(EventKind::Change) && !network.member(at).voters().iter().any(is_unpublished)
                {
                    let ids = network.member(at).listed();
                    actions.extend(
                        (0..self.hosts)
                            .filter(|new| ids.iter().all(|id| host_of(*id) != *new))
                            .map(|new| Action::Add(at, new)),
                    );
                    actions.extend(
                        ids.into_iter()
                            .filter(|id| host_of(*id) != at)
                            .map(|id| Action::Remove(at, id)),
                    );
                }
            }
        }
        actions
    }

    /// Returns the state after an action; `None` if the action is rejected.
    pub fn step(&self, state: &State, action: Action) -> Option<State> {
        let (network, mut next) = (self.network(state), state.clone());
        match action {
            Action::Start(at) => {
                if next.hosts[at].disk.is_none() {
                    let (id, joins) = self.identity(&network, at)?;
                    next.new_disk(at, id, joins, Vec::new());
                }
                next.hosts[at].is_up = true;
            }
            Action::Crash(at) => (next.hosts[at].is_up, next.crashes) = (false, state.crashes - 1),
            Action::CrashEarly(at) => {
                next = self.step(state, Action::Crash(at))?;
                next.hosts[at].disk.as_mut()?.lags = true;
            }
            Action::Bootstrap(at) => self.bootstrap(&network, &mut next, at)?,
            Action::Lead(at) => {
                self.replicate(&mut next, at);
                for host in network
                    .followers(at)
                    .into_iter()
                    .filter(|host| network.member(at).data_dir_of(network.disk(*host).id) == 0)
                {
                    self.commit(
                        &mut next,
                        at,
                        Entry::Publish {
                            id: network.disk(host).id,
                            data_dir: network.disk(host).data_dir,
                        },
                    );
                }
                self.promote(&mut next, at, true, None);
            }
            Action::SendFirst(from, to) => next.log(to).push(network.disk(from).log[0]),
            Action::Fence(at) => self.fence(&network, &mut next, at)?,
            Action::Wipe(at) => {
                next.hosts[at] =
                    Host { is_partitioned: state.hosts[at].is_partitioned, ..Host::default() }
            }
            Action::Restore(at) => next.new_disk(
                at,
                initial_id(at),
                false,
                vec![Entry::Begin { initial_members: self.initial_members, is_restored: true }],
            ),
            Action::Rollback(at) => self.roll_back(&network, &mut next, at)?,
            Action::Add(at, host) => {
                network.with_voters(at, |voters| voters.may_add(false)).ok()?;
                let is_free = self.without != Some(DisabledRule::FreeVotes)
                    && network.with_voters(at, |voters| voters.vote_is_free());
                let id = 10 * (1 + network.disk(at).log.len() as u64) + host as u64;
                next.hosts[host] =
                    Host { is_partitioned: state.hosts[host].is_partitioned, ..Host::default() };
                self.commit(&mut next, at, Entry::Add { id, is_pending: !is_free });
                self.promote(&mut next, at, false, None);
            }
            Action::Remove(at, id) => {
                network
                    .with_voters(at, |voters| voters.may_remove(id, network.disk(at).id))
                    .ok()?;
                self.promote(&mut next, at, false, Some(id));
                self.commit(&mut next, at, Entry::Remove(id));
                self.promote(&mut next, at, false, None);
            }
            Action::Partition(at) => next.hosts[at].is_partitioned ^= true,
        }
        let is_event = matches!(
            action,
            Action::Wipe(_)
                | Action::Restore(_)
                | Action::Rollback(_)
                | Action::Add(..)
                | Action::Remove(..)
        );
        next.events -= u8::from(
            is_event || matches!(action, Action::Partition(at) if next.hosts[at].is_partitioned),
        );
        (next != *state).then_some(next)
    }

    /// The id of a member that starts empty: the one that a peer has reserved for it, else its
    /// initial id. It may have reached no peer in time, so an earlier start doesn't stop it here.
    fn identity(&self, network: &Network<'_>, at: usize) -> Option<(u64, bool)> {
        let records = network.members.iter().flatten().flat_map(|member| &member.records);
        let kept = records.filter(|record| {
            host_of(record.id) == at && record.id != initial_id(at) && record.data_dir_id == 0
        });
        kept.map(|record| (record.id, true))
            .max()
            .or((at < self.initial_members).then_some((initial_id(at), false)))
    }

    fn bootstrap(&self, network: &Network<'_>, next: &mut State, at: usize) -> Option<()> {
        let member = Some(network.member(at)).filter(|_| !network.disk(at).joins)?;
        let initial_peer = |id: &u64| match network.call(at, *id) {
            Some(Verdict::Welcome) => {
                (*id, InitialPeer::Accepts(network.member(host_of(*id)).me.origin))
            }
            Some(_) => (*id, InitialPeer::Rejects),
            None => (*id, InitialPeer::Absent),
        };
        let others: Vec<_> = member.peers.iter().map(initial_peer).collect();
        let waited =
            if self.is_orchestrated && self.without != Some(DisabledRule::UnanimousBootstrap) {
                GracePeriod::Unlimited
            } else {
                GracePeriod::Elapsed
            };
        (decide_bootstrap(member.me.member_id, &others, waited)
            == BootstrapAction::Bootstrap { first: true })
        .then_some(())?;
        if self.is_orchestrated
            && next.hosts.iter().flat_map(|host| &host.disk).any(|disk| !disk.log.is_empty())
        {
            next.violation = Some(Violation::BootstrappedBesideData);
        }
        next.log(at)
            .push(Entry::Begin { initial_members: self.initial_members, is_restored: false });
        // Nothing is applied before it is committed, and the first leader publishes itself at once.
        *next = self.step(next, Action::Lead(at))?;
        Some(())
    }

    /// Replicates the leader's log to all its followers.
    fn replicate(&self, state: &mut State, leader: usize) {
        let (followers, log) = (self.network(state).followers(leader), state.log(leader).clone());
        for host in followers {
            if !log.starts_with(state.log(host)) {
                state.violation = Some(Violation::Mixed);
            }
            state.log(host).clone_from(&log);
            state.hosts[host].disk.as_mut().expect("it runs").lags = false;
        }
    }

    /// A change of voters takes effect when it is appended, so the new voters must commit it.
    fn commit(&self, state: &mut State, leader: usize, entry: Entry) {
        state.log(leader).push(entry);
        if !self.network(state).can_lead(leader) {
            state.violation = Some(Violation::FatalChange);
        }
        self.replicate(state, leader);
    }

    fn promote(
        &self,
        state: &mut State,
        leader: usize,
        may_be_caught_up: bool,
        removal: Option<u64>,
    ) {
        loop {
            let network = self.network(state);
            let caught_up = |id| {
                may_be_caught_up
                    && network.member(leader).data_dir_of(id) != 0
                    && network.is_linked(leader, id)
            };
            let due =
                network.with_voters(leader, |voters| voters.due_promotion(&caught_up, removal));
            let Some(id) =
                due.filter(|id| self.without != Some(DisabledRule::FreeVotes) || caught_up(*id))
            else {
                return;
            };
            self.commit(state, leader, Entry::Promote(id));
        }
    }

    /// Raft survives a lost entry only if a quorum still has it. A leader that knows what the
    /// member had acknowledged fences it; a later one lets it catch up.
    fn roll_back(&self, network: &Network<'_>, next: &mut State, at: usize) -> Option<()> {
        let (disk, before) =
            (network.disk(at), Member::of(network.disk(at), self.initial_members, None));
        let holds = |id: &&u64| {
            next.hosts[host_of(**id)]
                .disk
                .as_ref()
                .is_some_and(|other| other.log.starts_with(&disk.log))
        };
        let voters = before.voters();
        let holders = voters.iter().filter(|id| **id != disk.id).filter(holds).count();
        (holders > voters.len() / 2 && !disk.lags && disk.log.len() > 1).then_some(())?;
        next.log(at).pop();
        next.has_rolled_back = true;
        let last = Member::of(next.hosts[at].disk.as_ref()?, self.initial_members, None).applied;
        let lost = Acknowledged::fence(before.applied?, last);
        assert!(matches!(lost, Some(FencingReason::RolledBack(_))), "{lost:?}");
        next.hosts[at].is_fenced = network.leaders[at].is_some_and(|leader| leader != at);
        next.hosts[at].is_up = false;
        Some(())
    }

    fn fence(&self, network: &Network<'_>, next: &mut State, at: usize) -> Option<()> {
        let (why, disk) = (network.fence(at)?, network.disk(at));
        let others = || {
            network
                .hosts
                .iter()
                .enumerate()
                .filter(|(host, _)| *host != at)
                .filter_map(|(_, host)| host.disk.as_ref())
        };
        let must_delete = matches!(why, FencingReason::Removed | FencingReason::Wiped);
        if must_delete
            && !disk.log.is_empty()
            && !others().any(|other| other.log.starts_with(&disk.log))
        {
            next.violation = Some(Violation::LastCopyDiscarded);
        }
        let is_same_incarnation = |other: &&Disk| same_incarnation(&other.log, &disk.log);
        let is_out = |other: &Disk| {
            other.log.iter().any(|entry| match entry {
                Entry::Remove(id) => *id == disk.id,
                Entry::Publish { id, data_dir } => *id == disk.id && *data_dir != disk.data_dir,
                _ => false,
            })
        };
        // A member with a leader may yield only to an incarnation that serves, one without to any.
        let is_wiped =
            |other: &Disk| ![0, other.data_dir].contains(&network.member(at).data_dir_of(other.id));
        let is_rival = |host: usize| {
            network.are_connected(at, host)
                && !network.disk(host).log.is_empty()
                && (!same_incarnation(&network.disk(host).log, &disk.log)
                    || is_wiped(network.disk(host)))
        };
        let is_unserved = network.leaders[at].is_none() || disk.log.len() == 1;
        let has_rival = (0..self.hosts)
            .any(|host| is_rival(host) && (is_unserved || network.leaders[host].is_some()));
        if !has_rival && !others().filter(is_same_incarnation).any(is_out) {
            next.violation = Some(Violation::HealthyExit);
        }
        (next.hosts[at].is_up, next.hosts[at].is_fenced) = (false, true);
        Some(())
    }
}

/// Whether two logs belong to one incarnation.
pub fn same_incarnation(one: &[Entry], other: &[Entry]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

impl State {
    fn log(&mut self, host: usize) -> &mut Vec<Entry> {
        &mut self.hosts[host].disk.as_mut().expect("it has a disk").log
    }

    fn new_disk(&mut self, at: usize, id: u64, joins: bool, log: Vec<Entry>) {
        self.disks[at] += 1;
        let disk = Disk {
            id,
            data_dir: 100 * u64::from(self.disks[at]) + at as u64,
            joins,
            log,
            lags: false,
        };
        self.hosts[at] = Host {
            disk: Some(disk),
            is_partitioned: self.hosts[at].is_partitioned,
            ..Host::default()
        };
    }
}
