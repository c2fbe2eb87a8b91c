//! The model's transitions: the members' own steps, and a bounded number of faults and operator
//! actions.

use crate::properties::Property;
use crate::world::{
    DisabledRule, Disk, Entry, Host, Member, Network, history, host_of, initial_id,
};
use parking_lot::Mutex;
use rusd_network::membership::{
    Acknowledged, BootstrapAction, FencingReason, GracePeriod, InitialPeer, Verdict,
    decide_bootstrap,
};
use std::collections::HashMap;
use std::sync::Arc;

/// A kind of fault or operator action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    Wipe,
    Restore,
    Rollback,
    Force,
    Write,
    Change,
    Damage,
    Partition,
    Switch,
    /// Any operators take any steps that the members allow.
    Promotion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    Start(usize),
    Crash(usize),
    /// A crash before the addition of a member is applied.
    CrashEarly(usize),
    /// An empty initial member decides whether to bootstrap.
    Bootstrap(usize),
    Elect(usize),
    /// A leader replicates its log, and publishes and promotes members.
    Lead(usize),
    /// It commits a write, before it has published its new followers.
    Write(usize),
    /// It sends only the first entry to an empty member.
    SendFirst(usize, usize),
    Fence(usize),
    Wipe(usize),
    /// The host gets a data dir from the one backup.
    Restore(usize),
    /// The host loses its last entry.
    Rollback(usize),
    /// A removed member returns from a VM backup that predates all removals.
    Revert(usize),
    /// The host restarts with `--force-new-cluster`.
    Force(usize),
    Add(usize, usize),
    Remove(usize, u64),
    /// The host's log is damaged, so it stays down.
    Damage(usize),
    /// A leader makes the next change of that host's replacement: the removal, or the addition.
    Replace(usize, usize),
    /// The host moves to the other side of the partition.
    Partition(usize),
    AddStandby(usize, usize),
    /// A leader swaps the role of a voter or a standby.
    Switch(usize, u64),
    /// A standby leaves its voters, together with the hosts of these bits.
    Leave(usize, u8),
    /// A standby that has left begins the new incarnation.
    Begin(usize),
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
    /// How many disks were wiped, restored over or reverted.
    pub lost_disks: usize,
    /// The longest committed log of each history, which no member can see.
    pub committed: Vec<Vec<Entry>>,
    /// The property that the last step has violated.
    pub violation: Option<Property>,
}

/// The bounds of one search.
#[derive(Clone)]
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
    pub properties: Vec<Property>,
    /// A cache: many states share few disks.
    pub members: Arc<Mutex<HashMap<Disk, Arc<Member>>>>,
}

impl Scenario {
    pub fn network<'a>(&self, state: &'a State) -> Network<'a> {
        let member = |disk: &Disk| {
            let apply = || Arc::new(Member::of(disk, self.initial_members, self.without));
            self.members.lock().entry(disk.clone()).or_insert_with(apply).clone()
        };
        Network::of(&state.hosts, member, self.without)
    }

    pub fn first_state(&self) -> State {
        let empty = State {
            hosts: vec![Host::default(); self.hosts],
            events: 99,
            crashes: 99,
            disks: vec![0; self.hosts],
            has_rolled_back: false,
            lost_disks: 0,
            committed: Vec::new(),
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
        let pings = network.pings();
        for (at, host) in state.hosts.iter().enumerate() {
            let (leads, is_empty) =
                (network.commits(at), host.disk.as_ref().is_none_or(|disk| disk.log.is_empty()));
            let has_just_added = matches!(
                host.disk.as_ref().and_then(|disk| disk.log.last()),
                Some(Entry::Add { .. })
            );
            let each = [
                (Action::Start(at), !host.is_up && !host.is_fenced),
                (Action::Crash(at), host.is_up && state.crashes > 0),
                (Action::CrashEarly(at), host.is_up && state.crashes > 0 && has_just_added),
                (Action::Bootstrap(at), host.is_up && is_empty),
                (
                    Action::Elect(at),
                    host.is_up && network.leaders[at].is_none() && network.wins(at),
                ),
                (Action::Lead(at), leads),
                (Action::Write(at), leads && may(EventKind::Write)),
                (Action::Force(at), may(EventKind::Force) && host.is_up),
                (Action::Fence(at), network.fence(at, &pings).is_some()),
                (Action::Wipe(at), may(EventKind::Wipe) && !is_empty && !state.has_rolled_back),
                (Action::Restore(at), may(EventKind::Restore) && at < self.initial_members),
                (Action::Rollback(at), may(EventKind::Rollback) && !is_empty),
                (Action::Damage(at), may(EventKind::Damage) && !is_empty && !host.is_fenced),
                (Action::Partition(at), may(EventKind::Partition) || host.is_partitioned),
            ];
            actions.extend(
                each.into_iter().filter_map(|(action, is_possible)| is_possible.then_some(action)),
            );
            actions.extend(self.site_actions(&network, state, at));
            if leads && !network.disk(at).lags {
                // A forced start purges the log.
                let is_purged = network.disk(at).log.iter().any(|it| matches!(it, Entry::Force(_)));
                actions.extend(
                    network
                        .followers(at)
                        .into_iter()
                        .filter(|to| network.disk(*to).log.is_empty() && !is_purged)
                        .map(|to| Action::SendFirst(at, to)),
                );
                let asks = |other: &usize| {
                    let other = &state.hosts[*other];
                    other.is_damaged && other.is_partitioned == host.is_partitioned
                };
                actions.extend((0..self.hosts).filter(asks).map(|old| Action::Replace(at, old)));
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
            Action::Elect(at) => self.elect(&network, &mut next, at),
            Action::Write(at) => self.commit(&mut next, at, Entry::Write),
            Action::Revert(at) => {
                let removal = Entry::Remove(network.disk(at).id);
                state.committed.iter().find(|log| log.contains(&removal))?;
                let first = next.log(at).iter().position(|it| matches!(it, Entry::Remove(_)));
                next.log(at).truncate(first.unwrap_or(usize::MAX));
                next.disk(at).lags = false;
                next.hosts[at].is_up = false;
                next.hosts[at].is_fenced = false;
            }
            Action::Force(at) => {
                let member = Some(network.member(at)).filter(|it| it.has_joined())?;
                let voters = member.voters();
                let alive = voters.iter().filter(|id| network.are_connected(at, host_of(**id)));
                (voters.contains(&member.me.member_id) && alive.count() <= voters.len() / 2)
                    .then_some(())?;
                next.hosts[at].is_elected = true;
                next.disk(at).term += 1;
                self.commit(&mut next, at, Entry::Force(member.me.member_id));
            }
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
            Action::Fence(at) => {
                next.hosts[at].is_up = false;
                next.hosts[at].is_fenced = true;
            }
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
            Action::Damage(at) => {
                next = self.step(state, Action::Fence(at))?;
                next.hosts[at].is_damaged = true;
            }
            Action::Replace(at, host) => return self.replace(&network, state, at, host),
            Action::Partition(at) => next.hosts[at].is_partitioned ^= true,
            Action::AddStandby(..) | Action::Switch(..) | Action::Leave(..) | Action::Begin(_) => {
                self.site_step(&network, &mut next, action)?
            }
        }
        let is_event = matches!(
            action,
            Action::Wipe(_)
                | Action::Restore(_)
                | Action::Rollback(_)
                | Action::Revert(_)
                | Action::Force(_)
                | Action::Damage(_)
                | Action::Write(_)
                | Action::Add(..)
                | Action::Remove(..)
                | Action::Switch(..)
        );
        next.events -= u8::from(
            is_event || matches!(action, Action::Partition(at) if next.hosts[at].is_partitioned),
        );
        next.lost_disks +=
            usize::from(matches!(action, Action::Wipe(_) | Action::Restore(_) | Action::Revert(_)));
        next.normalize();
        (next != *state).then_some(next)
    }

    /// The two changes are an operator's, but take no event.
    fn replace(
        &self,
        network: &Network<'_>,
        state: &State,
        at: usize,
        host: usize,
    ) -> Option<State> {
        let old = network.disk(host);
        let change = if network.disk(at).log.contains(&Entry::Remove(old.id)) {
            Action::Add(at, host)
        } else {
            let is_bound = network.member(at).data_dir_of(old.id) == old.data_dir;
            let is_allowed = is_bound && network.with_voters(at, |it| it.may_replace(old.id));
            is_allowed.then_some(Action::Remove(at, old.id))?
        };
        self.step(&State { events: state.events + 1, ..state.clone() }, change)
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
        let member = (!network.disk(at).joins).then(|| network.member(at))?;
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
            next.violation = Some(Property::PodsNeverBootstrapBesideData);
        }
        next.log(at)
            .push(Entry::Begin { initial_members: self.initial_members, is_restored: false });
        *next = self.step(next, Action::Elect(at))?;
        Some(())
    }

    fn elect(&self, network: &Network<'_>, next: &mut State, at: usize) {
        let latest = next.hosts.iter().flat_map(|host| &host.disk).map(|disk| disk.term).max();
        for host in network.supporters(at) {
            next.disk(host).term = latest.unwrap_or(0) + 1;
            next.hosts[host].is_elected = host == at;
        }
        // The first leader publishes itself before any client is served.
        if let Disk { id, data_dir, ref log, .. } = *network.disk(at)
            && log.len() == 1
        {
            self.commit(next, at, Entry::Publish { id, data_dir });
        }
    }

    /// Replicates the leader's log to all its followers.
    fn replicate(&self, state: &mut State, leader: usize) {
        let (followers, log) = (self.network(state).followers(leader), state.log(leader).clone());
        for host in followers {
            if !log.starts_with(state.log(host)) {
                state.violation = Some(Property::HistoriesNeverMix);
            }
            state.log(host).clone_from(&log);
            state.disk(host).lags = false;
            state.disk(host).term = state.disk(leader).term;
            state.hosts[host].is_elected = host == leader;
        }
        match state.committed.iter_mut().find(|known| history(known) == history(&log)) {
            Some(known) if log.starts_with(known) => *known = log,
            Some(_) => {}
            None => state.committed.push(log),
        }
    }

    /// A change of voters takes effect when it is appended, so the new voters must commit it.
    pub fn commit(&self, state: &mut State, leader: usize, entry: Entry) {
        state.log(leader).push(entry);
        if !self.network(state).commits(leader) {
            state.violation = Some(Property::AllowedChangesCommit);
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
}

impl State {
    pub fn disk(&mut self, host: usize) -> &mut Disk {
        self.hosts[host].disk.as_mut().expect("it has a disk")
    }

    fn log(&mut self, host: usize) -> &mut Vec<Entry> {
        &mut self.disk(host).log
    }

    /// Drops what no later step depends on, so that the search is finite.
    fn normalize(&mut self) {
        for host in &mut self.hosts {
            host.is_elected &= host.is_up;
        }
        // A term matters only by which leaders it has deposed.
        let leaders = self.hosts.iter().filter(|host| host.is_elected);
        let terms: Vec<u8> = leaders.flat_map(|host| &host.disk).map(|disk| disk.term).collect();
        for disk in self.hosts.iter_mut().flat_map(|host| &mut host.disk) {
            disk.term = terms.iter().filter(|term| **term < disk.term).count() as u8;
        }
        self.committed.sort();
    }

    fn new_disk(&mut self, at: usize, id: u64, joins: bool, log: Vec<Entry>) {
        self.disks[at] += 1;
        let disk = Disk {
            id,
            data_dir: 100 * u64::from(self.disks[at]) + at as u64,
            joins,
            log,
            term: 0,
            lags: false,
            departures: Vec::new(),
        };
        self.hosts[at] = Host {
            disk: Some(disk),
            is_partitioned: self.hosts[at].is_partitioned,
            ..Host::default()
        };
    }
}
