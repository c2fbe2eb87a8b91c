//! One test run: clients and watchers use a cluster under faults, then the faults are healed and
//! the history is checked.

use crate::fault::nemesis::FaultStats;
use crate::fault::world::World;
use rusd_testkit::linearizability::clients::Shared;
use rusd_testkit::linearizability::history::{Log, Operation, Response, render};
pub use rusd_testkit::linearizability::recording::Load;
use rusd_testkit::linearizability::recording::{Recording, Verdict};
use rusd_testkit::linearizability::watchers::WatchRecord;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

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
    recording: Recording,
}

impl Trial {
    /// Starts clients and watchers.
    pub fn begin(world: &World, load: Load) -> Self {
        let shared = Shared::new(world.cluster.endpoints(), world.calls.clone());
        Self { recording: Recording::begin(shared.clone(), load, world.spec.seed), shared }
    }

    /// Adds a large store, and the clients that work on it.
    pub async fn stock(&mut self, keys: usize, seed: u64) {
        self.recording.stock(keys, seed).await;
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
        let url = |member: usize| (member, world.cluster.members[member].client_url());
        let members = world.members().into_iter().map(url).collect();
        let Verdict { operations, log, moments, leases, violations, undecided, .. } =
            self.recording.verify(&members).await;
        let packets = world.network.as_ref().map_or((0, 0), |network| network.counts());
        let violations = [tally.violations.clone(), violations].concat();
        let mut report =
            Report { violations, tally, packets, leases, undecided, ..Report::default() };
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
