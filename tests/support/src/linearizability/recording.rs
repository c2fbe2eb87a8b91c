//! All clients and watchers of a run, and all checks of what they have recorded. It needs only the
//! members' URLs, so it serves both real clusters (`trial`) and simulated ones (`tests/sim`).

use super::{bulk, lease_checker, owners, settle, workload};
use crate::TEST_TIMEOUT;
use crate::linearizability::checker::{self, Violation};
use crate::linearizability::clients::{self, Members, Shared};
use crate::linearizability::history::{Call, Log, Operation, Response};
use crate::linearizability::lease_clients::{self, LeaseRecords};
use crate::linearizability::lineage::{self, BaseSearch, Descent, Era};
use crate::linearizability::search::{self, SLOTS, key};
use crate::linearizability::watch_checker::{self, RunFacts, until};
use crate::linearizability::watchers::{WatchRecord, Watcher};
use crate::linearizability::wire::Range;
use crate::linearizability::workload::GROUPS;
use futures::future::join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Number of watchers that follow everything. Together they give the log.
const FULL_WATCHERS: usize = 2;
/// Values and lease IDs contain the number of their client, so no two eras share a number.
const CLIENTS_PER_ERA: usize = 300;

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
    /// After [`Recording::verify`], the earlier incarnations of the cluster.
    pub eras: Vec<Era>,
}

/// The running clients and watchers of one incarnation of a cluster.
pub struct Recording {
    shared: Arc<Shared>,
    load: Load,
    seed: u64,
    clients: JoinSet<()>,
    register: Arc<LeaseRecords>,
    /// It is set once the base of the log is known.
    following: Arc<OnceLock<Following>>,
    watching: JoinSet<()>,
    /// The earlier incarnations, and how this one follows from them.
    eras: Vec<Era>,
    descent: Option<Descent>,
}

struct Following {
    base: Log,
    was_told_to_list: bool,
    watchers: Vec<Arc<Watcher>>,
}

impl Recording {
    /// Starts clients and watchers on an empty store.
    pub fn begin(shared: Arc<Shared>, load: Load, seed: u64) -> Self {
        Self::begin_era(shared, load, seed, Vec::new(), None)
    }

    fn begin_era(
        shared: Arc<Shared>,
        load: Load,
        seed: u64,
        eras: Vec<Era>,
        descent: Option<Descent>,
    ) -> Self {
        let numbers = |count| (0..count).map(|number| shared.era * CLIENTS_PER_ERA + number);
        let mut clients = JoinSet::new();
        for number in numbers(load.clients) {
            clients.spawn(clients::client(shared.clone(), number, seed, load.value_bytes_max));
        }
        let register = Arc::new(LeaseRecords::default());
        for number in numbers(load.tenants) {
            clients.spawn(lease_clients::tenant(shared.clone(), register.clone(), number, seed));
        }
        let search = descent.as_ref().map(|descent| BaseSearch::new(&eras, descent));
        let (following, mut watching) = (Arc::<OnceLock<Following>>::default(), JoinSet::new());
        watching.spawn(follow(shared.clone(), search, following.clone(), seed));
        Self { shared, load, seed, clients, register, following, watching, eras, descent }
    }

    /// What its clients share.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Whether the watchers know with which state this incarnation began.
    pub fn has_base(&self) -> bool {
        self.following.get().is_some()
    }

    /// Adds a large store, and the clients that work on it.
    pub async fn stock(&mut self, keys: usize, seed: u64) {
        for client in bulk::open(&self.shared, keys, seed).await {
            self.clients.spawn(async { client.await.expect("a client doesn't panic") });
        }
    }

    /// Ends an incarnation that cannot commit any more, and checks its history as far as it is
    /// known. New clients record the next one. It must have its [base](Self::has_base).
    pub fn succeed(mut self, descent: Descent) -> (Verdict, Self) {
        let watchers = &self.following.get().expect("it has a base").watchers[..FULL_WATCHERS];
        let known = watchers.iter().map(|watcher| watcher.next.load(Ordering::Relaxed) - 1).max();
        let verdict = self.judge(known.expect("there are watchers"), false);
        let (operations, log) = (verdict.operations.clone(), verdict.log.clone());
        self.eras.push(Era { operations, log });
        let (shared, seed) = (Arc::new(self.shared.successor()), self.seed + 1);
        (verdict, Self::begin_era(shared, self.load, seed, self.eras, Some(descent)))
    }

    /// Stops clients and watchers, and checks their history. The members must be healthy.
    pub async fn verify(mut self, members: &Members) -> Verdict {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut found = Vec::new();
        // A client finds a dead connection after two of these timeouts.
        let ended = timeout(TEST_TIMEOUT * 3, std::mem::take(&mut self.clients).join_all()).await;
        found.extend(ended.err().map(|_| "a response has begun, and never ends".to_owned()));
        lease_checker::wait_all_expired(members, &mut found).await;
        let newest = settle::newest(members, &mut found).await;
        let watchers = &self.following.get().expect("it has a base").watchers;
        settle::watched(watchers, newest, &mut found).await;
        self.watching.abort_all();
        let mut verdict = self.judge(newest, true);
        settle::compare(members, &verdict.log, newest, &mut found).await;
        verdict.violations.splice(..0, found);
        Verdict { eras: self.eras, ..verdict }
    }

    /// Runs the checkers on the history up to the revision `end`.
    fn judge(&self, end: i64, is_settled: bool) -> Verdict {
        let Following { base, was_told_to_list, watchers } =
            self.following.get().expect("it has a base");
        let received = |watcher: &Arc<Watcher>| {
            until(end.min(watcher.next.load(Ordering::Relaxed) - 1), watcher.moments())
        };
        let moments = Vec::from_iter(watchers.iter().map(received));
        let mut violations = Vec::new();
        let revisions = watch_checker::merge(&moments[..FULL_WATCHERS], &mut violations).revisions;
        let gaps = self.shared.gaps.lock().expect("no panic while held").clone();
        let mut log = Log { revisions, end, gaps, ..base.clone() };
        let mut operations = self.shared.history();
        // Before its promotion, a standby has responded from the old history.
        operations.retain(|operation| past_revision(operation).is_none_or(|it| it >= log.start));
        if let Some(descent) = &self.descent {
            log.gaps.extend(lineage::inherit_gaps(&self.eras[descent.parent], descent));
            operations.extend(lineage::inherit(&self.eras, descent, log.start));
            violations.extend(lineage::check(&self.eras[descent.parent], &log, descent));
        }
        if !was_told_to_list {
            violations.push(Violation("a watcher has got events of a new history".into()));
        }
        // The log cannot explain a later response, so that one counts as missing.
        let within_log = |operation: &Operation| match operation.answer.header() {
            Some(header) if header > end && !is_settled => {
                Operation { answer: Response::Unknown, end: u64::MAX, ..operation.clone() }
            }
            _ => operation.clone(),
        };
        let checked = Vec::from_iter(operations.iter().map(within_log));
        violations.extend(checker::check(&checked, &log));
        let owners = owners::find(&checked, &log, &mut Vec::new());
        let facts = RunFacts { is_settled, ..RunFacts::new(&checked, &log, &owners) };
        for (number, (watcher, moments)) in watchers.iter().zip(&moments).enumerate() {
            let Watcher { range, prev_kv, .. } = &**watcher;
            violations.extend(watch_checker::check(number, range, *prev_kv, moments, &facts));
        }
        let tenancies = self.register.all();
        let leases =
            (tenancies.len(), tenancies.iter().map(|tenancy| tenancy.promises.len()).sum());
        violations.extend(lease_checker::check(&tenancies, &moments));
        let searched = search::check_groups(&checked, &log, &owners, GROUPS);
        let illegal = |group| format!("no order of the operations on group {group} explains them");
        let violations = violations.into_iter().map(|violation| violation.0);
        let violations = violations.chain(searched.illegal.iter().map(illegal)).collect();
        Verdict {
            operations,
            log,
            moments,
            leases,
            violations,
            undecided: searched.undecided,
            eras: Vec::new(),
        }
    }
}

/// The revision that a read shows, if it need not be the newest.
fn past_revision(operation: &Operation) -> Option<i64> {
    let header = operation.answer.header()?;
    match operation.call {
        Call::Range { revision, .. } if revision > 0 => Some(revision),
        Call::Range { serializable: true, .. } => Some(header),
        _ => None,
    }
}

/// Finds the base of the log, and runs the watchers from there. It never returns.
async fn follow(
    shared: Arc<Shared>,
    search: Option<BaseSearch>,
    following: Arc<OnceLock<Following>>,
    seed: u64,
) {
    let (base, was_told_to_list) = match search {
        Some(search) => search.run(&shared, &mut StdRng::seed_from_u64(seed)).await,
        None => (Log::new([]), true),
    };
    let first = base.start + 1;
    let mut watchers =
        Vec::from_iter((0..FULL_WATCHERS).map(|_| Watcher::new(Range::logged(), true, first)));
    watchers.extend([
        Watcher::new(Range { from: key(0, 0), to: key(0, SLOTS) }, false, 0),
        Watcher::new(Range { from: key(1, 1), to: format!("{}\0", key(1, 1)) }, true, 0),
        Watcher::new(Range { from: key(1, 0), to: workload::after_prefix() }, true, first),
    ]);
    let watchers =
        &following.get_or_init(|| Following { base, was_told_to_list, watchers }).watchers;
    let runs = watchers.iter().zip(seed + 1000..);
    let runs = runs.map(|(watcher, seed)| watcher.clone().run(shared.clone(), seed));
    tokio::join!(join_all(runs), release(&shared, &watchers[..FULL_WATCHERS]));
}

/// Publishes from time to time up to which revision all watchers of everything have
/// recorded the history.
async fn release(shared: &Shared, full_watchers: &[Arc<Watcher>]) {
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
