//! State recovery: rebuilds the state machine from frames, at startup and from a received snapshot.

use super::StateParts;
use crate::alarm::Alarms;
use crate::auth::{Auth, AuthView};
use crate::cluster::{Cluster, Origin};
use crate::command::RANGE_COMPACTIONS_SINCE;
use crate::command::state::{self, Delta, delta};
use crate::error::StorageError;
use crate::feed::Feed;
use crate::lessor::Lessor;
use crate::limits::{Limits, LimitsView};
use crate::mvcc::{CompactedRanges, StoreBuilder};
use crate::statelog::{Digest, StateLog};
use crate::types::{LogPosition, REVISION_MAX, Record};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

/// A batch is sent at this many records, or this many bytes of keys and values. A record keeps its
/// whole frame (up to 64 KiB) alive, so the count bounds memory even if each frame holds one small
/// record.
const BATCH_RECORDS: usize = 64;
const BATCH_BYTES: usize = 128 << 10;
/// Number of batches queued for the index thread.
const QUEUED_BATCHES: usize = 8;

/// Records, each with a digest if it lacks its value.
type Batch = Vec<(Record, Option<Digest>)>;

/// Builds the state from records and deltas. A separate thread builds the index while the next
/// frames are read: with a million keys that is more than half of the work.
pub(crate) struct StateRecovery {
    batch: Batch,
    bytes: usize,
    sender: SyncSender<Batch>,
    builder: JoinHandle<StoreBuilder>,
}

#[derive(Default)]
struct NonKeyState {
    lessor: Lessor,
    alarms: Alarms,
    cluster: Cluster,
    auth: AuthView,
    limits: LimitsView,
    membership: state::StoredMembership,
    compact_revision: Option<i64>,
    compacted_ranges: CompactedRanges,
}

impl StateRecovery {
    /// Starts the index thread. It exits when this is dropped or `finish` is called.
    ///
    /// # Errors
    /// The thread can't be spawned.
    pub fn new(memory_bytes: u64) -> Result<Self, StorageError> {
        let (sender, batches) = sync_channel::<Batch>(QUEUED_BATCHES);
        let build = move || {
            let mut builder = StoreBuilder::new(memory_bytes);
            for (record, digest) in batches.into_iter().flatten() {
                match digest {
                    Some(digest) => builder.add_unread(&record, digest),
                    None => builder.add(&record),
                }
            }
            builder
        };
        let builder = std::thread::Builder::new().name("rusd-index".into()).spawn(build);
        let builder = builder
            .map_err(|error| StorageError::NoThread { task: "index", detail: error.to_string() })?;
        Ok(Self { batch: Vec::new(), bytes: 0, sender, builder })
    }

    /// Adds a record. Records may come in any order.
    pub fn record(&mut self, record: Record) {
        self.add(record, None);
    }

    /// Adds a record, which lacks its value if it has a digest.
    pub fn add(&mut self, record: Record, digest: Option<Digest>) {
        self.bytes += record.kv.key.len() + record.kv.value.len();
        self.batch.push((record, digest));
        if self.batch.len() >= BATCH_RECORDS || self.bytes >= BATCH_BYTES {
            self.send_batch();
        }
    }

    fn send_batch(&mut self) {
        self.bytes = 0;
        // Fails only if the thread has panicked, which `finish` propagates.
        let _ = self.sender.send(std::mem::take(&mut self.batch));
    }

    /// Replays the deltas, which are in log order, and returns the state. See
    /// [`crate::raft::Options::held_after`] for `held_after`.
    pub fn finish(
        mut self,
        log: StateLog,
        deltas: Vec<(LogPosition, Delta)>,
        held_after: Option<i64>,
    ) -> Result<StateParts, StorageError> {
        let count = deltas.len();
        let mut non_key = NonKeyState::default();
        let mut feed = Feed::default();
        for (at, delta) in deltas {
            feed.recover(at.index, &delta);
            non_key.apply(at.index, delta)?;
        }
        self.send_batch();
        drop(self.sender);
        let builder = self.builder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let (log, leased) = (Arc::new(log), builder.has_leases());
        let compacted = non_key.compact_revision.unwrap_or(-1);
        let store =
            Arc::new(builder.finish(Arc::clone(&log), feed.prunable(compacted, held_after)));
        store.resume_compaction(compacted);
        non_key.compacted_ranges.0.into_iter().for_each(|range| store.compact_range(range));
        if store.revision() > REVISION_MAX {
            return Err(revision_overflow(store.revision()));
        }
        if leased {
            store.for_each_leased(&mut |key, lease| {
                non_key.lessor.attach(lease, Bytes::copy_from_slice(key))
            });
        }
        feed.end(log.applied().unwrap_or_default(), store.revision(), 0);
        Ok(StateParts {
            feed: Mutex::new(feed),
            has_feed: AtomicBool::new(false),
            store,
            log,
            lessor: RwLock::new(non_key.lessor),
            alarms: RwLock::new(non_key.alarms),
            cluster: RwLock::new(non_key.cluster),
            auth: Arc::new(Auth::new(non_key.auth)),
            limits: Arc::new(Limits::new(non_key.limits)),
            membership: RwLock::new(non_key.membership),
            deltas: AtomicUsize::new(count),
        })
    }
}

/// Applies changes of the feed to an image. The result has what a restore keeps: no origin,
/// incarnation or feed.
///
/// # Errors
/// A change is malformed, or of a newer release.
pub fn replay(
    image: state::Image,
    changes: &[state::Change],
) -> Result<state::Image, StorageError> {
    let mut state = NonKeyState::default();
    image.stored().try_for_each(|delta| state.apply(0, delta))?;
    for state::Change { index, delta, .. } in changes {
        let delta = Delta::decode(delta.clone()).map_err(|error| StorageError::UnknownCommand {
            index: *index,
            detail: error.to_string(),
        })?;
        state.apply(*index, delta)?;
    }
    Ok(state::Image {
        membership: Some(state.membership),
        members: state.cluster.members(),
        removed_members: state.cluster.removed(),
        cluster_version: state.cluster.version().to_string(),
        leases: state.lessor.all(),
        alarms: state.alarms.all(),
        compact_revision: state.compact_revision.unwrap_or(-1),
        auth: state.auth.image(),
        downgrade: state.cluster.downgrade().map(Into::into),
        limits: state.limits.all(),
        compacted_ranges: state.compacted_ranges.0,
        ..state::Image::default()
    })
}

/// Such a store can only come from a restore by an early build, or from a faulty snapshot sender.
fn revision_overflow(revision: i64) -> StorageError {
    let detail = format!("it exceeds the maximum revision {REVISION_MAX}");
    StorageError::Damaged { path: "db".into(), what: format!("revision {revision}"), detail }
}

impl NonKeyState {
    fn apply(&mut self, index: u64, delta: Delta) -> Result<(), StorageError> {
        match delta.delta {
            Some(delta::Delta::Image(image)) => self.restore(image),
            Some(delta::Delta::Membership(membership)) => self.membership = membership,
            Some(delta::Delta::Member(record)) => self.cluster.upsert(record),
            Some(delta::Delta::RemovedMember(id)) => self.cluster.remove(id),
            Some(delta::Delta::ClusterVersion(version)) => self.cluster.set_version(version),
            Some(delta::Delta::Downgrade(target)) => self.cluster.set_downgrade(target),
            Some(delta::Delta::OldestReader(protocol)) => {
                self.cluster.raise_oldest_reader(protocol);
            }
            Some(delta::Delta::Lease(lease)) => self.lessor.upsert(lease),
            Some(delta::Delta::RevokedLease(id)) => {
                self.lessor.revoke(id);
            }
            Some(delta::Delta::AlarmOn(alarm)) => {
                self.alarms.raise(alarm.member_id, alarm.r#type);
            }
            Some(delta::Delta::AlarmOff(alarm)) => {
                self.alarms.disarm(alarm.member_id, alarm.r#type);
            }
            Some(delta::Delta::CompactRevision(revision)) => {
                self.compact_revision = Some(revision);
                self.compacted_ranges.forget_up_to(revision);
            }
            // A restore that bumps the revision has compacted more than its snapshot's ranges.
            Some(delta::Delta::CompactedRange(range))
                if Some(range.revision) <= self.compact_revision => {}
            Some(delta::Delta::CompactedRange(range)) => {
                self.compacted_ranges.add(range);
                self.cluster.raise_oldest_reader(RANGE_COMPACTIONS_SINCE);
            }
            Some(delta::Delta::Auth(change)) if change.change.is_some() => self.auth.apply(change),
            Some(delta::Delta::Limits(change)) if change.is_known() => self.limits.apply(&change),
            // Skipping a newer version's delta would make the state diverge.
            Some(delta::Delta::Auth(_) | delta::Delta::Limits(_)) | None => {
                return Err(StorageError::UnknownCommand {
                    index,
                    detail: "a state change unknown to this version".into(),
                });
            }
        }
        Ok(())
    }

    fn restore(&mut self, image: state::Image) {
        *self = Self { membership: image.membership.unwrap_or_default(), ..Self::default() };
        image.members.into_iter().for_each(|record| self.cluster.upsert(record));
        image.removed_members.into_iter().for_each(|id| self.cluster.remove(id));
        self.cluster.set_version(image.cluster_version);
        image.downgrade.into_iter().for_each(|target| self.cluster.set_downgrade(target));
        self.cluster.set_origin(Origin::from_number(image.origin));
        self.cluster.set_incarnation(image.incarnation);
        self.cluster.raise_oldest_reader(image.oldest_reader);
        image.leases.into_iter().for_each(|lease| self.lessor.upsert(lease));
        for alarm in image.alarms {
            self.alarms.raise(alarm.member_id, alarm.r#type);
        }
        self.compact_revision = Some(image.compact_revision);
        self.auth = image.auth.map(AuthView::restored).unwrap_or_default();
    }
}
