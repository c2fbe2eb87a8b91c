//! Records a member's workload: puts, deletes, leases, compactions with their GC, purges, and
//! snapshots from another member.
//!
//! The expected state is saved as each entry is applied, so a crash image can be checked against
//! its last entry.

use crate::record::{self, Op};
use openraft::storage::RaftLogStorage;
use rusd_storage::apply::State;
use rusd_storage::command::proposal::Command as Kind;
use rusd_storage::command::*;
use rusd_storage::engine::StorageFormat;
use rusd_storage::raft::types::log_id;
use rusd_storage::transfer::Receiver;
use rusd_storage::{KeyValue, LogPosition};
use rusd_testkit::rng::Rng;
use rusd_testkit::store::moving::{chunks, feed, install, outgoing, switch};
use rusd_testkit::store::{Member, put};
use rusd_testkit::values::mixed;
use std::collections::BTreeMap;
use std::path::Path;

/// What was recorded.
pub struct Trace {
    /// The file operations. A mark is the index of an entry that was acknowledged.
    pub ops: Vec<Op>,
    /// The expected state after each entry.
    pub states: BTreeMap<u64, ObservedState>,
    pub compactions: u64,
    pub installs: u64,
    /// Number of installs that resumed an interrupted transfer.
    pub resumed: u64,
}

/// All state that readers can observe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedState {
    revision: i64,
    compact_revision: i64,
    hash: u32,
    /// The current keys, and those at the compact revision.
    keys: [Vec<KeyValue>; 2],
    history: u32,
    /// The leases, each with its keys.
    leases: Vec<(state::Lease, Vec<bytes::Bytes>)>,
    alarms: usize,
}

impl ObservedState {
    /// Reads all of it from a state.
    pub fn of(state: &State) -> Result<Self, String> {
        let store = state.store();
        let (revision, compact_revision) = (store.revision(), store.compact_revision());
        let all = |revision| Range {
            key: b"\0".as_slice().into(),
            range_end: b"\0".as_slice().into(),
            revision,
            ..Range::default()
        };
        let keys = |revision| {
            store.range(&all(revision)).map(|result| result.kvs).map_err(|error| error.to_string())
        };
        let from = compact_revision.max(0) + 1;
        let history =
            store.history(from, revision, usize::MAX).map_err(|error| error.to_string())?.0;
        let old = if compact_revision > 0 { keys(compact_revision)? } else { Vec::new() };
        Ok(Self {
            revision,
            compact_revision,
            hash: store.hash_kv(0).map_err(|error| error.to_string())?.0,
            keys: [keys(0)?, old],
            history: crc32c::crc32c(format!("{history:?}").as_bytes()),
            leases: state
                .leases()
                .iter()
                .map(|lease| state.lease(lease.id, true).expect("listed"))
                .collect(),
            alarms: state.alarms().len(),
        })
    }

    /// A short summary that shows where the two differ.
    pub fn difference(&self, other: &Self) -> String {
        let short = |states: &Self| {
            let keys: Vec<String> = states.keys[0]
                .iter()
                .map(|kv| format!("{:?}@{}", kv.key, kv.mod_revision))
                .collect();
            format!(
                "revision {}, compacted {}, hash {:08x}, history {:08x}, leases {:?}, old keys \
                 {}, keys {}",
                states.revision,
                states.compact_revision,
                states.hash,
                states.history,
                states.leases,
                states.keys[1].len(),
                keys.join(" ")
            )
        };
        format!("expected {}\nfound    {}", short(self), short(other))
    }
}

struct Tracer {
    member: Member,
    rng: Rng,
    states: BTreeMap<u64, ObservedState>,
    compactions: u64,
    installs: u64,
    resumed: u64,
}

/// Opens a member with little memory and tiny segments.
fn open(directory: &Path, format: Option<StorageFormat>) -> Result<Member, String> {
    let mut options = rusd_storage::raft::Options { memory_bytes: 20_000, ..Default::default() };
    options.engine.format = format;
    options.engine.segment_bytes = 16 << 10;
    Member::with_options(directory, options)
}

/// Runs random operations, and records them.
pub async fn trace(directory: &Path, seed: u64, entries: u64, format: StorageFormat) -> Trace {
    let source = tempfile::tempdir().expect("a directory");
    record::start(directory);
    let member = open(directory, Some(format)).expect("a new store");
    let mut tracer = Tracer {
        member,
        rng: Rng::new(seed),
        states: BTreeMap::new(),
        compactions: 0,
        installs: 0,
        resumed: 0,
    };
    // Purges and snapshots need an applied entry.
    tracer.put().await;
    while tracer.member.next < entries {
        tracer.work().await;
        rusd_storage::raft::write_segment_index(&tracer.member.opened.engine);
        if tracer.rng.below(entries / 3) == 0 {
            tracer.install(source.path()).await;
        }
        if tracer.rng.below(entries / 2) == 0 {
            tracer.synced().await;
            tracer.member.opened.engine.close().expect("a healthy disk");
            drop(tracer.member);
            let member = open(directory, None).expect("a whole store");
            tracer.member = member.replayed().await.expect("the log applies");
        }
    }
    tracer.synced().await;
    let Tracer { member, states, compactions, installs, resumed, .. } = tracer;
    member.opened.engine.close().expect("a healthy disk");
    drop(member);
    Trace { ops: record::stop(), states, compactions, installs, resumed }
}

/// One of a few keys, so that each is written many times.
fn key(rng: &mut Rng) -> String {
    format!("key{:02}", rng.below(25))
}

impl Tracer {
    async fn work(&mut self) {
        match self.rng.below(100) {
            0..10 => self.delete().await,
            10..14 => self.lease().await,
            14..20 => self.compact().await,
            20..35 => {
                for _ in 0..1 + self.rng.below(6) {
                    self.member.opened.state.store().compact_step().expect("a step");
                }
            }
            35..38 => self.purge().await,
            38..42 => self.synced().await,
            42..46 => self.txn().await,
            _ => self.put().await,
        }
    }

    /// Applies a command, and records a mark when its entry is on disk.
    async fn apply(&mut self, command: Kind) {
        let index = self.member.next;
        let _ = self.member.apply_then(command, move || record::mark(index)).await;
        self.states.insert(index, ObservedState::of(&self.member.opened.state).expect("readable"));
    }

    async fn put(&mut self) {
        let len = match self.rng.below(40) {
            0 => 90_000,
            1..20 => 4_000 + self.rng.below(8_000),
            _ => self.rng.below(200),
        };
        let lease = if self.rng.below(6) == 0 { 1 + self.rng.below(3) as i64 } else { 0 };
        let value = format!("{}{}", self.member.next, mixed(self.member.next, len as usize));
        let key = key(&mut self.rng);
        self.apply(Kind::Put(put(&key, &value, lease))).await;
    }

    async fn delete(&mut self) {
        let (from, upto) = (key(&mut self.rng), key(&mut self.rng));
        let range_end = if self.rng.below(3) == 0 { upto } else { String::new() };
        self.apply(Kind::DeleteRange(DeleteRange {
            key: from.into(),
            range_end: range_end.into(),
            prev_kv: false,
        }))
        .await;
    }

    async fn txn(&mut self) {
        let operations = (0..3).map(|_| {
            let key = key(&mut self.rng);
            let operation = match self.rng.below(3) {
                0 => operation::Operation::DeleteRange(DeleteRange {
                    key: key.into(),
                    ..DeleteRange::default()
                }),
                _ => operation::Operation::Put(put(&key, "txn", 0)),
            };
            Operation { operation: Some(operation) }
        });
        let success = operations.collect();
        self.apply(Kind::Txn(Txn { success, ..Txn::default() })).await;
    }

    async fn lease(&mut self) {
        let id = 1 + self.rng.below(3) as i64;
        match self.rng.below(4) {
            0 => self.apply(Kind::LeaseRevoke(LeaseRevoke { id })).await,
            // Enough changes to trigger a new image, which supersedes all earlier deltas.
            1 => {
                let item = |n: i64| lease_checkpoint::Item {
                    id: 1 + n % 3,
                    remaining_ttl_secs: 1 + n % 59,
                    granted: 0,
                };
                self.apply(Kind::LeaseCheckpoint(LeaseCheckpoint {
                    items: (0..30_100).map(item).collect(),
                }))
                .await;
            }
            _ => self.apply(Kind::LeaseGrant(LeaseGrant { id, ttl_secs: 60 })).await,
        }
    }

    async fn compact(&mut self) {
        let revision = self.member.revision() - self.rng.below(12) as i64;
        self.compactions += 1;
        self.apply(Kind::Compact(Compact { revision })).await;
    }

    /// Puts everything into frames, and makes it durable.
    async fn synced(&mut self) {
        self.member.settle().await;
    }

    async fn purge(&mut self) {
        self.synced().await;
        let applied = self.member.opened.state.applied().expect("a trace begins with a put");
        let index = applied.index.saturating_sub(10);
        if self.member.opened.engine.log_bounds().0.is_some_and(|(first, _)| first < index) {
            self.member
                .opened
                .log_store
                .purge(log_id(LogPosition { term: 1, index }))
                .await
                .expect("purged");
        }
    }

    /// Transfers the state to another member, which applies more entries, and installs the result
    /// as a snapshot. The transfer is interrupted at a random point, and a newer snapshot resumes
    /// it if possible.
    async fn install(&mut self, place: &Path) {
        let directory = place.join(self.installs.to_string());
        let mut other = Member::open_with(&directory, 20_000);
        let (meta, mut whole) = outgoing(&mut self.member).await;
        install(&mut other, &meta, chunks(&mut whole)).await;
        self.advance_other(&mut other).await;
        let (_, mut first) = outgoing(&mut other).await;
        let first = chunks(&mut first);
        let mut receiver =
            Receiver::begin(self.member.opened.engine.clone()).expect("a partial store");
        feed(&mut receiver, &first[..self.rng.below(first.len() as u64) as usize]);
        let left = receiver.interrupted();
        self.advance_other(&mut other).await;
        let (meta, mut second) = outgoing(&mut other).await;
        let left = left.filter(|left| second.resume(&left.progress()));
        self.resumed += u64::from(left.is_some());
        let mut receiver = left.unwrap_or_else(|| {
            Receiver::begin(self.member.opened.engine.clone()).expect("a partial store")
        });
        feed(&mut receiver, &chunks(&mut second));
        switch(&mut self.member, &meta, receiver).await;
        self.installs += 1;
        record::mark(self.member.next - 1);
    }

    /// Applies some entries on the other member that this one hasn't seen.
    async fn advance_other(&mut self, other: &mut Member) {
        for _ in 0..1 + self.rng.below(20) {
            let key = key(&mut self.rng);
            let index = other.next;
            let _ = other.apply(Kind::Put(put(&key, "from the other", 0))).await;
            self.states.insert(index, ObservedState::of(&other.opened.state).expect("readable"));
        }
    }
}

/// Opens an image, applies the entries that its log has beyond its state, and compares the result.
/// If `deep`, it also compacts, restarts, and compares again.
pub async fn check_image(
    directory: &Path,
    trace: &Trace,
    acknowledged: Option<u64>,
    deep: bool,
) -> Result<(), String> {
    let mut member = open(directory, None)?.replayed().await?;
    let last = compare(&member, trace, acknowledged)?;
    if deep {
        while member.opened.state.store().compact_step().map_err(|error| error.to_string())? {}
        compare(&member, trace, last).map_err(|reason| format!("compacted, {reason}"))?;
        member.settle().await;
        member.opened.engine.close().map_err(|error| error.to_string())?;
        drop(member);
        let member = open(directory, None)?.replayed().await?;
        compare(&member, trace, last).map_err(|reason| format!("opened again, {reason}"))?;
    }
    Ok(())
}

fn compare(
    member: &Member,
    trace: &Trace,
    acknowledged: Option<u64>,
) -> Result<Option<u64>, String> {
    let applied = member.opened.state.applied().map(|at| at.index);
    if applied < acknowledged {
        return Err(format!("it reaches entry {applied:?}, {acknowledged:?} was acknowledged"));
    }
    member.self_check().map_err(|error| error.to_string())?;
    let Some(expected) = applied.and_then(|applied| trace.states.get(&applied)) else {
        return Ok(applied);
    };
    let found = ObservedState::of(&member.opened.state)?;
    if found == *expected {
        Ok(applied)
    } else {
        Err(format!("at entry {applied:?}:\n{}", expected.difference(&found)))
    }
}
