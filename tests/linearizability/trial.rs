//! One test run: clients and watchers use a cluster under faults, then the faults are healed and
//! the history is checked.

use super::{bulk, lease_checker, owners, settle, workload};
use crate::fault::nemesis::FaultStats;
use crate::fault::world::World;
use crate::linearizability::checker::{self, Violation};
use crate::linearizability::clients::{self, Shared};
use crate::linearizability::history::{Log, Operation, Response, render};
use crate::linearizability::lease_clients::{self, LeaseRecords};
use crate::linearizability::search::{self, SLOTS, key};
use crate::linearizability::watch_checker::{self, RunFacts, until};
use crate::linearizability::watchers::{WatchRecord, Watcher};
use crate::linearizability::wire::Range;
use crate::linearizability::workload::GROUPS;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The load on a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Number of concurrent clients.
    pub clients: usize,
    /// Some values are up to this large.
    pub value_bytes_max: usize,
    /// Number of clients that take leases.
    pub tenants: usize,
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Number of operations of clients.
    pub operations: usize,
    /// Number of acknowledged writes.
    pub acknowledged: usize,
    /// Number of operations of unknown outcome.
    pub unknown: usize,
    /// Number of events that watchers received.
    pub events: usize,
    /// Number of leases, and of acknowledged grants and renewals.
    pub leases: (usize, usize),
    /// Number of packets, between members and from clients, that were carried, and that were lost.
    pub packets: (u64, u64),
    /// The injected faults.
    pub tally: FaultStats,
    /// All violations that were found.
    pub violations: Vec<String>,
    /// Number of groups of keys on which the search gave up.
    pub undecided: usize,
}

impl Report {
    /// Adds another report.
    pub fn add(&mut self, other: Self) {
        self.operations += other.operations;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.events += other.events;
        self.leases = (self.leases.0 + other.leases.0, self.leases.1 + other.leases.1);
        self.packets = (self.packets.0 + other.packets.0, self.packets.1 + other.packets.1);
        self.tally.add(other.tally);
        self.violations.extend(other.violations);
        self.undecided += other.undecided;
    }
}

impl Report {
    /// Panics with the first violations, if there are any.
    pub fn assert_clean(&self) {
        let first: Vec<String> =
            self.violations.iter().take(5).map(|violation| short(violation)).collect();
        assert!(
            first.is_empty(),
            "{} violations, the first: {}",
            self.violations.len(),
            first.join("\n")
        );
    }
}

fn short(text: &str) -> String {
    text.chars().take(600).collect()
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let faults = self.tally.count();
        write!(
            f,
            "{} operations, {} acknowledged writes, {} of unknown outcome, {} events, {} leases \
             promised {} times, {faults} faults, {} packets of which {} lost, {} violations, \
             slowest recovery {:?} after {:?}, {} groups undecided by search",
            self.operations,
            self.acknowledged,
            self.unknown,
            self.events,
            self.leases.0,
            self.leases.1,
            self.packets.0 + self.packets.1,
            self.packets.1,
            self.violations.len(),
            self.tally.slowest_recovery.0,
            self.tally.slowest_recovery.1,
            self.undecided
        )
    }
}

/// The running clients and watchers.
pub struct Trial {
    /// What they share.
    pub shared: Arc<Shared>,
    clients: Vec<tokio::task::JoinHandle<()>>,
    register: Arc<LeaseRecords>,
    watchers: Vec<Arc<Watcher>>,
    watching: Vec<tokio::task::JoinHandle<()>>,
}

/// Number of watchers that follow everything. Together they give the log.
const FULL_WATCHERS: usize = 2;

impl Trial {
    /// Starts clients and watchers.
    pub fn begin(world: &World, load: Load) -> Self {
        let shared = Shared::new(world.cluster.endpoints(), world.calls.clone());
        let seed = world.spec.seed;
        let clients = (0..load.clients).map(|number| {
            tokio::spawn(clients::client(shared.clone(), number, seed, load.value_bytes_max))
        });
        let mut clients: Vec<_> = clients.collect();
        let register = Arc::new(LeaseRecords::default());
        clients.extend((0..load.tenants).map(|number| {
            tokio::spawn(lease_clients::tenant(shared.clone(), register.clone(), number, seed))
        }));
        let mut watchers: Vec<_> = (0..FULL_WATCHERS).map(|_| Watcher::of_everything()).collect();
        watchers.push(Watcher::new(Range { from: key(0, 0), to: key(0, SLOTS) }, false, 0));
        watchers.push(Watcher::new(
            Range { from: key(1, 1), to: format!("{}\0", key(1, 1)) },
            true,
            0,
        ));
        watchers.push(Watcher::new(
            Range { from: key(1, 0), to: workload::after_prefix() },
            true,
            2,
        ));
        let watching = watchers
            .iter()
            .zip(seed + 1000..)
            .map(|(watcher, seed)| tokio::spawn(watcher.clone().run(shared.clone(), seed)));
        let mut watching: Vec<_> = watching.collect();
        watching.push(tokio::spawn(release(shared.clone(), watchers[..FULL_WATCHERS].to_vec())));
        Self { shared, clients, register, watchers, watching }
    }

    /// Adds a large store, and the clients that work on it.
    pub async fn stock(&mut self, keys: usize, seed: u64) {
        self.clients.extend(bulk::open(&self.shared, keys, seed).await);
    }

    /// Ends the run after this time. The nemesis sees that in `shared`.
    pub fn end_after(&self, time: Duration) {
        let shared = self.shared.clone();
        tokio::spawn(async move {
            tokio::time::sleep(time).await;
            shared.stop.store(true, Ordering::Relaxed);
        });
    }

    /// Stops clients and watchers, and checks their history. The cluster must be healthy again.
    pub async fn verify(self, world: &mut World, tally: FaultStats) -> Report {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await.expect("a client doesn't panic");
        }
        let packets = world.network.as_ref().map_or((0, 0), |network| network.counts());
        let mut report =
            Report { violations: tally.violations.clone(), tally, packets, ..Report::default() };
        lease_checker::wait_all_expired(world, &mut report.violations).await;
        let newest = settle::newest(world, &mut report.violations).await;
        settle::watched(&self.watchers, newest, &mut report.violations).await;
        self.watching.iter().for_each(tokio::task::JoinHandle::abort);
        let moments: Vec<Vec<(u64, WatchRecord)>> =
            self.watchers.iter().map(|watcher| until(newest, watcher.moments())).collect();
        let mut violations = Vec::new();
        let log = watch_checker::merge(&moments[..FULL_WATCHERS], &mut violations);
        let operations = self.shared.history();
        settle::compare(world, &log, newest, &mut report.violations).await;
        violations.extend(checker::check(&operations, &log));
        let owners = owners::find(&operations, &log, &mut Vec::new());
        let facts = RunFacts::new(&operations, &log, &owners);
        for (number, (watcher, moments)) in self.watchers.iter().zip(&moments).enumerate() {
            violations.extend(watch_checker::check(
                number,
                &watcher.range,
                watcher.prev_kv,
                moments,
                &facts,
            ));
        }
        let tenancies = self.register.all();
        report.leases =
            (tenancies.len(), tenancies.iter().map(|tenancy| tenancy.promises.len()).sum());
        violations.extend(lease_checker::check(&tenancies, &moments));
        let searched = search::check_groups(&operations, &log, &owners, GROUPS);
        report.violations.extend(violations.into_iter().map(|violation: Violation| violation.0));
        report.violations.extend(
            searched
                .illegal
                .iter()
                .map(|group| format!("no order of the operations on group {group} explains them")),
        );
        report.undecided = searched.undecided;
        count(&mut report, &operations, &moments);
        report
            .violations
            .iter()
            .take(20)
            .for_each(|violation| println!("  VIOLATION {}", short(violation)));
        if !report.violations.is_empty() {
            keep(world, &operations, &log, &moments, &report);
        }
        report
    }
}

/// Publishes from time to time up to which revision all watchers of everything have
/// recorded the history.
async fn release(shared: Arc<Shared>, full_watchers: Vec<Arc<Watcher>>) {
    loop {
        let known = full_watchers
            .iter()
            .map(|watcher| watcher.next.load(Ordering::Relaxed) - 1)
            .min()
            .unwrap_or(0);
        shared.compactable.fetch_max(known, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn count(report: &mut Report, operations: &[Operation], moments: &[Vec<(u64, WatchRecord)>]) {
    report.operations = operations.len();
    report.acknowledged = operations.iter().filter(|operation| operation.answer.changed()).count();
    report.unknown =
        operations.iter().filter(|operation| operation.answer == Response::Unknown).count();
    let events = |moment: &(u64, WatchRecord)| match &moment.1 {
        WatchRecord::Events { events, .. } => events.len(),
        _ => 0,
    };
    report.events = moments.iter().flatten().map(events).sum();
    if report.acknowledged == 0 {
        report.violations.push("nothing was ever acknowledged".into());
    }
}

fn keep(
    world: &mut World,
    operations: &[Operation],
    log: &Log,
    moments: &[Vec<(u64, WatchRecord)>],
    report: &Report,
) {
    let kept = world.cluster.keep();
    let mut text = format!("{:?}\n{report}\n", world.spec);
    report
        .violations
        .iter()
        .for_each(|violation| text.push_str(&format!("VIOLATION {violation}\n")));
    text.push_str(&render(operations, log));
    for (number, moments) in moments.iter().enumerate() {
        moments.iter().for_each(|(time, moment)| {
            text.push_str(&format!("{time:>10} watcher {number} {moment:?}\n"))
        });
    }
    std::fs::write(kept.join("history.txt"), text).expect("the history can be kept");
    println!("history and logs are kept in {}", kept.display());
}
