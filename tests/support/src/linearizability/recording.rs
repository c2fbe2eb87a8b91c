//! All clients and watchers of a run, and all checks of what they have recorded. It needs only the
//! members' URLs, so it serves both real clusters (`trial`) and simulated ones (`tests/sim`).

use super::{bulk, lease_checker, owners, settle, workload};
use crate::linearizability::checker::{self, Violation};
use crate::linearizability::clients::{self, Members, Shared};
use crate::linearizability::history::{Log, Operation};
use crate::linearizability::lease_clients::{self, LeaseRecords};
use crate::linearizability::search::{self, SLOTS, key};
use crate::linearizability::watch_checker::{self, RunFacts, until};
use crate::linearizability::watchers::{WatchRecord, Watcher};
use crate::linearizability::wire::Range;
use crate::linearizability::workload::GROUPS;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Number of watchers that follow everything. Together they give the log.
const FULL_WATCHERS: usize = 2;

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

/// What was recorded, and what the checkers have found in it.
pub struct Verdict {
    /// The operations of the clients.
    pub operations: Vec<Operation>,
    /// All changes of the store.
    pub log: Log,
    /// What each watcher has received.
    pub moments: Vec<Vec<(u64, WatchRecord)>>,
    /// Number of leases, and of acknowledged grants and renewals.
    pub leases: (usize, usize),
    /// All violations.
    pub violations: Vec<String>,
    /// Number of groups of keys on which the search gave up.
    pub undecided: usize,
}

/// The running clients and watchers.
pub struct Recording {
    shared: Arc<Shared>,
    clients: Vec<tokio::task::JoinHandle<()>>,
    register: Arc<LeaseRecords>,
    watchers: Vec<Arc<Watcher>>,
    watching: Vec<tokio::task::JoinHandle<()>>,
}

impl Recording {
    /// Starts clients and watchers.
    pub fn begin(shared: Arc<Shared>, load: Load, seed: u64) -> Self {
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

    /// Stops clients and watchers, and checks their history. The members must be healthy.
    pub async fn verify(self, members: &Members) -> Verdict {
        self.shared.stop.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.await.expect("a client doesn't panic");
        }
        let mut found = Vec::new();
        lease_checker::wait_all_expired(members, &mut found).await;
        let newest = settle::newest(members, &mut found).await;
        settle::watched(&self.watchers, newest, &mut found).await;
        self.watching.iter().for_each(tokio::task::JoinHandle::abort);
        let moments: Vec<Vec<(u64, WatchRecord)>> =
            self.watchers.iter().map(|watcher| until(newest, watcher.moments())).collect();
        let mut violations = Vec::new();
        let log = watch_checker::merge(&moments[..FULL_WATCHERS], &mut violations);
        let operations = self.shared.history();
        settle::compare(members, &log, newest, &mut found).await;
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
        let leases =
            (tenancies.len(), tenancies.iter().map(|tenancy| tenancy.promises.len()).sum());
        violations.extend(lease_checker::check(&tenancies, &moments));
        let searched = search::check_groups(&operations, &log, &owners, GROUPS);
        found.extend(violations.into_iter().map(|violation: Violation| violation.0));
        found.extend(
            searched
                .illegal
                .iter()
                .map(|group| format!("no order of the operations on group {group} explains them")),
        );
        let undecided = searched.undecided;
        Verdict { operations, log, moments, leases, violations: found, undecided }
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
