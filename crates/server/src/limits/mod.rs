//! Rate and concurrency limits, which each member enforces for its own clients. They are checked
//! before proposing, and a request over a limit is rejected immediately.
//!
//! | limit | enforced by |
//! |---|---|
//! | writes per second | `write_limit.rs` |
//! | requests in flight | `crates/frontend/src/grpc/middleware/in_flight.rs` |
//! | size | all members, at apply time: `storage/src/apply/size.rs` |
//! | deletions through Kubernetes above a size limit | `overdraft.rs` |
//! | history of a prefix with a size limit | `history.rs` |
//!
//! The limits are defined in the replicated state; this module tracks their current usage. Without
//! limits a check costs one relaxed load.

mod deletes;
mod history;
mod overdraft;
mod token_bucket;
mod write_limit;

pub use deletes::PendingDeletes;

use crate::{Error, Server};
use bytes::Bytes;
use overdraft::SizeLimit;
use parking_lot::{Mutex, RwLock};
use rusd_storage::apply::State;
use rusd_storage::command::limit::Kind;
use rusd_storage::command::proposal::Command;
use rusd_storage::command::{Operation, Txn, operation};
use rusd_storage::limits::PrefixMap;
use rusd_watch::client_stats::LimitExceeded;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use write_limit::{Folder, WriteLimit};

/// Admits a write. Its deletes are charged once the response shows which of them had an effect.
///
/// # Errors
/// Its puts exceed a limit.
pub fn admit(server: &Server, command: &Command) -> Result<PendingDeletes, Error> {
    if !server.limits.has_any() {
        return Ok(PendingDeletes::default());
    }
    let meters = server.limits.meters();
    for index in puts(&meters.sizes, command).into_keys() {
        let (prefix, limit) = meters.sizes.at(index);
        history::check(server, prefix, limit.max_bytes)?;
    }
    meters.take_tokens(command)?;
    Ok(PendingDeletes::of(&meters.writes, command))
}

/// Adds an overdraft to a step of a deletion that a size limit would reject.
///
/// Older releases cannot read the result, so it is added only once all members support it.
pub fn with_overdraft(server: &Server, command: Command) -> Command {
    let Command::Txn(txn) = &command else { return command };
    if !server.limits.has_any()
        || !overdraft::is_due(&server.limits.meters().sizes, &server.state.store(), txn)
    {
        return command;
    }
    let mut txn = txn.clone();
    txn.success.push(Operation { operation: Some(operation::Operation::Overdraft(true)) });
    let overdrawn = Command::Txn(txn);
    if server.propose.is_supported(&overdrawn) { overdrawn } else { command }
}

/// Tracks the usage of all limits.
pub struct Limiter {
    state: Arc<State>,
    meters: RwLock<Arc<Meters>>,
}

/// The meters for one version of the limits (`rusd_storage::limits::Limits::generation`).
#[derive(Default)]
struct Meters {
    edition: u64,
    all: BTreeMap<LimitExceeded, Arc<Meter>>,
    /// The write-rate meters again, indexed by key prefix.
    writes: PrefixMap<Arc<Meter>>,
    /// The size limits, by key prefix.
    sizes: PrefixMap<SizeLimit>,
}

impl Meters {
    /// Charges a command's puts to all write-rate limits that apply, or to none if one is exceeded.
    fn take_tokens(&self, command: &Command) -> Result<(), LimitExceeded> {
        let now = Instant::now();
        let mut passed: Vec<(&Meter, Vec<Folder>)> = Vec::new();
        for (index, folders) in puts(&self.writes, command) {
            let (prefix, meter) = self.writes.at(index);
            if !meter.writes.lock().take(meter.max.load(Ordering::Relaxed), &folders, now) {
                for (meter, folders) in passed {
                    meter.writes.lock().bucket.refund(folders.len() as u64);
                }
                return Err(LimitExceeded { kind: Kind::Writes, name: prefix.clone() });
            }
            passed.push((meter, folders));
        }
        for (meter, folders) in passed {
            let mut limit = meter.writes.lock();
            for folder in folders {
                limit.record(folder);
            }
        }
        Ok(())
    }
}

/// Usage of one limit.
struct Meter {
    max: AtomicU64,
    in_flight: AtomicU64,
    writes: Mutex<WriteLimit>,
}

impl Meter {
    fn new(max: u64) -> Self {
        Self {
            max: AtomicU64::new(max),
            in_flight: AtomicU64::new(0),
            writes: Mutex::new(WriteLimit::new(Instant::now())),
        }
    }
}

/// A limit and its current usage.
pub struct LimitUsage {
    /// Which limit.
    pub limit: LimitExceeded,
    /// The configured maximum.
    pub max: u64,
    /// Bytes, writes in the last second, or requests in flight.
    pub used: u64,
}

/// Counts one request as in flight until dropped.
pub struct InFlightPermit(Arc<Meter>);

/// A request's permits for its client's and its user's limit.
pub type InFlightPermits = [Option<InFlightPermit>; 2];

impl Drop for InFlightPermit {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Limiter {
    /// Enforces the limits defined in `state`.
    pub fn new(state: Arc<State>) -> Self {
        Self { state, meters: RwLock::default() }
    }

    /// Whether there are any limits.
    fn has_any(&self) -> bool {
        self.state.limits().generation() != 0
    }

    /// Whether there are limits of a kind.
    pub fn has(&self, kind: Kind) -> bool {
        let first = LimitExceeded { kind, name: Bytes::new() };
        self.has_any()
            && self.meters().all.range(first..).next().is_some_and(|(limit, _)| limit.kind == kind)
    }

    /// Returns the meters of the current limits. Limits that already existed keep their meters.
    fn meters(&self) -> Arc<Meters> {
        let edition = self.state.limits().generation();
        let cached = self.meters.read().clone();
        if cached.edition == edition {
            return cached;
        }
        let mut current = self.meters.write();
        let view = self.state.limits().view();
        let mut meters = Meters { edition, ..Meters::default() };
        for kind in [Kind::Size, Kind::Writes, Kind::User, Kind::Client] {
            for (name, max) in view.of(kind) {
                let limit = LimitExceeded { kind, name: name.clone() };
                let meter =
                    current.all.get(&limit).cloned().unwrap_or_else(|| Arc::new(Meter::new(max)));
                meter.max.store(max, Ordering::Relaxed);
                meters.all.insert(limit, meter);
            }
        }
        let writes = meters.all.iter().filter(|(limit, _)| limit.kind == Kind::Writes);
        meters.writes = writes.map(|(limit, meter)| (limit.name.clone(), meter.clone())).collect();
        let sizes = view.of(Kind::Size).map(|(prefix, max)| (prefix.clone(), SizeLimit::new(max)));
        meters.sizes = sizes.collect();
        *current = Arc::new(meters);
        current.clone()
    }

    /// Admits a request of a user or client. Returns `None` if no limit applies.
    ///
    /// # Errors
    /// Too many requests are in flight.
    pub fn begin(&self, kind: Kind, name: &str) -> Result<Option<InFlightPermit>, LimitExceeded> {
        let limit = LimitExceeded { kind, name: Bytes::copy_from_slice(name.as_bytes()) };
        let Some(meter) = self.meters().all.get(&limit).cloned() else { return Ok(None) };
        let before = meter.in_flight.fetch_add(1, Ordering::Relaxed);
        // Dropped immediately if the request is rejected.
        let call = InFlightPermit(meter);
        if before < call.0.max.load(Ordering::Relaxed) { Ok(Some(call)) } else { Err(limit) }
    }

    /// All limits and their usage.
    pub fn used(&self) -> Vec<LimitUsage> {
        let (meters, store, now) = (self.meters(), self.state.store(), Instant::now());
        let used = |(limit, meter): (&LimitExceeded, &Arc<Meter>)| LimitUsage {
            limit: limit.clone(),
            max: meter.max.load(Ordering::Relaxed),
            used: match limit.kind {
                Kind::Size => store.prefix_total(&limit.name).sum.bytes,
                Kind::Writes => meter.writes.lock().bucket.last_second(now),
                _ => meter.in_flight.load(Ordering::Relaxed),
            },
        };
        meters.all.iter().map(used).collect()
    }
}

/// The folder of each put, by the index of the prefix that it is under.
type Puts = BTreeMap<usize, Vec<Folder>>;

/// Lists a command's puts under each prefix. It is not known yet which branch of a transaction
/// will run, so the one with more puts counts.
fn puts<T>(prefixes: &PrefixMap<T>, command: &Command) -> Puts {
    match command {
        _ if prefixes.is_empty() => Puts::new(),
        Command::Put(put) => of_key(prefixes, &put.key),
        Command::Txn(txn) => of_txn(prefixes, txn),
        // A lease has no key, so only a limit on all keys covers it.
        Command::LeaseGrant(_) => of_key(prefixes, &[]),
        _ => Puts::new(),
    }
}

fn of_key<T>(prefixes: &PrefixMap<T>, key: &[u8]) -> Puts {
    prefixes.of(key).map(|index| (index, vec![Folder::of(prefixes.at(index).0, key)])).collect()
}

fn of_txn<T>(prefixes: &PrefixMap<T>, txn: &Txn) -> Puts {
    let mut puts = of_branch(prefixes, &txn.success);
    for (index, other) in of_branch(prefixes, &txn.failure) {
        let folders = puts.entry(index).or_default();
        if other.len() > folders.len() {
            *folders = other;
        }
    }
    puts
}

fn of_branch<T>(prefixes: &PrefixMap<T>, operations: &[Operation]) -> Puts {
    let mut puts = Puts::new();
    for operation in operations {
        let more = match &operation.operation {
            Some(operation::Operation::Put(put)) => of_key(prefixes, &put.key),
            Some(operation::Operation::Txn(nested)) => of_txn(prefixes, &nested.0),
            _ => continue,
        };
        for (index, folders) in more {
            puts.entry(index).or_default().extend(folders);
        }
    }
    puts
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_storage::command::{Nested, Put};

    fn put(key: &'static str) -> Operation {
        Operation {
            operation: Some(operation::Operation::Put(Put { key: key.into(), ..Put::default() })),
        }
    }

    #[test]
    fn a_txn_counts_by_the_branch_that_writes_more() {
        let prefixes: PrefixMap<()> =
            ["/a/", "/a/b/", "/c/"].map(|name| (Bytes::from(name), ())).into_iter().collect();
        let nested = Txn { success: vec![put("/a/b/1"), put("/a/1")], ..Txn::default() };
        let nested = Operation { operation: Some(operation::Operation::Txn(Nested(nested))) };
        let txn = Txn {
            success: vec![put("/a/b/2"), nested],
            failure: vec![put("/c/1"), put("/x")],
            ..Txn::default()
        };
        let puts = puts(&prefixes, &Command::Txn(txn));
        let counts: Vec<_> = puts.iter().map(|(index, folders)| (*index, folders.len())).collect();
        assert_eq!(counts, [(0, 3), (1, 2), (2, 1)]);
    }
}
