//! The Raft state machine: openraft's `RaftStateMachine` on [`State`]. It applies batches of
//! entries, provides snapshots at a pinned revision, and installs received ones.

mod deltas;
mod pause;

pub use pause::Substitute;

use super::gc_assist::GcAssist;
use super::log_store::DeferredReader;
use super::single_member::SingleMemberTracker;
use super::types::{
    Applied, Entry, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig, log_id,
    membership_from_state, membership_to_state, position,
};
use super::{ResultSink, Translator, damaged, durable};
use crate::apply::{Pause, State, preflight};
use crate::command::operation::Operation;
use crate::command::proposal::Command;
use crate::command::state::Image;
use crate::command::{ApplyResult, Proposal, TokenChange, Txn};
use crate::engine::Engine;
use crate::error::StorageError;
use crate::measure::Stopwatch;
use crate::mvcc::Pin;
use crate::statelog::StateLog;
use crate::transfer::{Outgoing, PinnedState, Received, Receiver, SnapshotPayload, SnapshotSize};
use crate::types::LogPosition;
use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;
use prost::Message;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotPayload>;

/// Maximum entries applied before they are published and other tasks may run.
const BATCH_ENTRIES: usize = 256;
/// A batch also ends once the state has grown by this much, which a few short entries can cause.
const BATCH_BYTES: u64 = 1 << 20;
/// Decoding a command of this size may take milliseconds: a 64 KiB transaction can have five
/// thousand operations.
const LARGE_COMMAND_BYTES: usize = 64 << 10;
/// After this many interrupted transfers in a row, snapshots omit the history that continuous
/// backup holds, so that they can be resumed. A member matters more than a gap in the backup.
const UNPRUNED_ATTEMPTS: u64 = 3;

/// The last snapshot taken. It is reused while a transfer of it is alive.
struct CachedSnapshot {
    meta: SnapshotMeta,
    position: LogPosition,
    image: Bytes,
    pin: Weak<Pin>,
    is_pruned: bool,
}

/// openraft's `RaftStateMachine`.
#[derive(Clone)]
pub struct StateMachine {
    state: Arc<State>,
    engine: Engine,
    sink: Arc<dyn ResultSink>,
    taken: Arc<Mutex<Option<CachedSnapshot>>>,
    /// Consecutive transfers that were interrupted.
    interruptions: Arc<AtomicU64>,
    sole: Arc<SingleMemberTracker>,
    assist: GcAssist,
    translator: Option<Arc<dyn Translator>>,
    /// The last entry that openraft takes for applied. It is ahead of the state during a pause.
    delivered: Option<LogPosition>,
    pub(super) substitute: Substitute,
}

impl StateMachine {
    pub(super) fn new(
        state: Arc<State>,
        engine: Engine,
        sink: Arc<dyn ResultSink>,
        sole: Arc<SingleMemberTracker>,
    ) -> Self {
        Self {
            state,
            engine,
            sink,
            taken: Arc::default(),
            interruptions: Arc::default(),
            sole,
            assist: GcAssist::default(),
            translator: None,
            delivered: None,
            substitute: Substitute::None,
        }
    }

    /// For a log whose commands are not proposals of rusd.
    pub fn with_translator(self, translator: Arc<dyn Translator>) -> Self {
        Self { translator: Some(translator), ..self }
    }

    /// See [`super::Options::quota_bytes`].
    pub(super) fn with_quota(self, quota_bytes: Option<u64>) -> Self {
        Self { assist: GcAssist::new(quota_bytes), ..self }
    }

    /// Reports that a batch is published, and helps GC if that is behind.
    fn end_batch(&mut self) {
        let Some(applied) = self.state.applied() else { return };
        self.advanced(applied);
        if self.engine.is_damaged() || self.engine.may_reclaim_block() {
            return;
        }
        let steps = self.assist.steps_due(&self.state);
        if steps > 0 {
            run_blocking(|| self.assist.run(&self.state, steps));
        }
    }

    /// Reports that a batch is published up to `applied`.
    fn advanced(&self, applied: LogPosition) {
        self.state.announce();
        self.sole.applied(applied, || self.membership().membership().clone());
        self.sink.advanced(applied);
    }

    /// Reports the batch so far, so that its clients and watchers do not wait for a slow entry.
    fn report_earlier(&self) {
        if let Some(applied) = self.state.applied() {
            self.advanced(applied);
        }
    }

    /// Takes the next entry from openraft, and applies it unless apply is paused.
    fn deliver(
        &mut self,
        deferred: &mut DeferredReader,
        (entry, responder): EntryResponder<TypeConfig>,
    ) -> Result<(), StorageError> {
        let at = position(&entry.log_id);
        self.delivered = Some(at);
        if !self.state.is_paused() {
            self.apply_one(self.state.applied(), deferred.load(&self.engine, entry)?)?;
        }
        if let Some(responder) = responder {
            responder.send(Applied { index: at.index });
        }
        Ok(())
    }

    /// Applies the entry after `last`, or pauses apply before it. The very first entry
    /// cannot be checked, but it is the start of the log, since unapplied entries are never purged.
    pub(super) fn apply_one(
        &self,
        last: Option<LogPosition>,
        entry: Entry,
    ) -> Result<(), StorageError> {
        let at = position(&entry.log_id);
        if let Some(last) = last.filter(|last| at.index != last.index + 1)
            && !self.engine.any_order()
        {
            let detail = format!("entry {} came after entry {}", at.index, last.index);
            return Err(damaged(&self.engine.directory(), "order of applied entries", detail));
        }
        debug_assert!(
            last.is_none_or(|last| last.term <= at.term) || self.engine.any_order(),
            "entry {at:?} follows {last:?}"
        );
        if entry
            .payload
            .command
            .as_ref()
            .is_some_and(|command| command.bytes().len() >= LARGE_COMMAND_BYTES)
        {
            self.report_earlier();
            run_blocking(|| self.apply_payload(at, entry.payload))?;
        } else {
            self.apply_payload(at, entry.payload)?;
        }
        Ok(())
    }

    fn apply_payload(&self, at: LogPosition, payload: Payload) -> Result<(), StorageError> {
        if let Some((proposal, result)) = self.evaluate(at, payload)? {
            if result.is_ok()
                && let Some(change) = proposal.command.as_ref().and_then(TokenChange::of)
            {
                self.sink.token_changed(at, change);
            }
            if result.is_ok() {
                self.sink.accepted(at, &proposal);
            }
            self.sink.applied(proposal.origin, proposal.sequence, at, result);
        }
        Ok(())
    }

    /// Applies a payload, and returns its proposal with the result unless it is a no-op, or apply
    /// pauses before it.
    #[inline]
    pub(super) fn evaluate(
        &self,
        at: LogPosition,
        payload: Payload,
    ) -> Result<Option<(Proposal, ApplyResult)>, StorageError> {
        let proposal = match (payload.command, &self.translator) {
            (None, _) => None,
            (Some(command), Some(translator)) => {
                translator.translate(&self.state, at, command.into_bytes())?
            }
            (Some(command), None) if !crate::command::is_intact(command.bytes()) => {
                let what = format!("log entry {}", at.index);
                return Err(damaged(
                    &self.engine.directory(),
                    &what,
                    "its checksum does not match",
                ));
            }
            (Some(command), None) => {
                Some(Proposal::decode(command.into_bytes()).map_err(|error| {
                    StorageError::UnknownCommand { index: at.index, detail: error.to_string() }
                })?)
            }
        };
        // A proposal is valid only in the term that it names. In another term it was meant for
        // another leader and is a no-op; its proposer has had no response.
        let mut proposal =
            proposal.filter(|proposal| proposal.term == 0 || proposal.term == at.term);
        let membership = payload.membership.as_ref().map(membership_to_state);
        let may_block = proposal.as_ref().is_some_and(|proposal| self.is_expensive(proposal));
        if may_block {
            self.report_earlier();
        }
        // A simple token counts at whatever auth revision is current. So it must be gone before
        // the revision of a new password is visible, or a write in between would pass with it.
        // They are revoked afterwards too, because a canary may issue one meanwhile.
        if let Some(user) = proposal.as_ref().and_then(|next| self.state.user_revoked_by(next)) {
            self.sink.token_changed(at, TokenChange::UserRevoked(user));
        }
        let apply = || {
            match proposal.as_mut().map_or(Ok(None), |proposal| self.prepare(at, proposal)) {
                Ok(None) => return self.state.apply(at, proposal.as_ref(), membership),
                Ok(pause) => self.state.set_pause(pause),
                Err(error)
                    if error.is_damage()
                        && self.engine.tolerates_damage()
                        && self.engine.is_damaged() =>
                {
                    self.state.set_pause(Some(Pause::Unreadable(at)));
                }
                Err(error) => return Err(error),
            }
            Ok(None)
        };
        let result = if may_block { run_blocking(apply)? } else { apply()? };
        Ok(proposal.zip(result))
    }

    /// Expands a proposal's deltas, and reads the values that it needs. It changes no state.
    fn prepare(
        &self,
        at: LogPosition,
        proposal: &mut Proposal,
    ) -> Result<Option<Pause>, StorageError> {
        let Some(command) = &mut proposal.command else { return Ok(None) };
        if let Command::DeltaTxn(txn) = command {
            let txn = std::mem::take(txn);
            let Some(expanded) = self.expand(at, &txn)? else {
                if self.engine.tolerates_damage() {
                    return Ok(Some(Pause::UnfitDelta(at, Arc::new(txn))));
                }
                let what = format!("base of the delta in log entry {}", at.index);
                return Err(damaged(&self.engine.directory(), &what, "checksum mismatch"));
            };
            if expanded.is_lost {
                // No client may take it for a success.
                proposal.sequence = 0;
            }
            *command = Command::Txn(txn.into_txn(expanded.values));
        }
        preflight(&self.state, command).map(|()| None)
    }

    /// Switches to a received state. The log then begins after `floor`, or stays whole.
    async fn install(
        &mut self,
        Received { incoming, parts, position: at }: Received,
        floor: Option<LogPosition>,
    ) -> Result<(), StorageError> {
        let applied = self.state.applied();
        assert!(
            applied.is_none_or(|applied| applied.index <= at.index) || self.engine.any_order(),
            "a state at {at:?} would replace one at {applied:?}"
        );
        // Frames of the old state must not be queued after the switch, for they would become part
        // of the new state.
        let old = self.state.parts();
        run_blocking(|| old.log.retire());
        durable(|done| self.engine.switch_behind(incoming, at, floor, done)).await?;
        tracing::info!(term = at.term, index = at.index, "snapshot installed");
        for change in super::revocations::between(&self.state.auth(), &parts.auth.view()) {
            self.sink.token_changed(at, change);
        }
        self.state.replace(parts);
        self.assist.reset();
        self.taken.lock().take();
        self.sole.changing(at.index);
        self.sole.applied(at, || self.membership().membership().clone());
        self.sink.installed(at);
        Ok(())
    }

    /// The image of a snapshot with the history that `pin` holds.
    fn image_for(&self, pin: &Pin) -> Image {
        let mut image = self.state.parts().image();
        image.feed.iter_mut().for_each(|feed| feed.erased = pin.compact_revision());
        image
    }

    /// Whether a command may be slow to apply. It must not block Raft's tasks on the same thread.
    fn is_expensive(&self, proposal: &Proposal) -> bool {
        fn is_wide(txn: &Txn) -> bool {
            txn.success.len() + txn.failure.len() > 32
                || txn.compare.iter().any(|compare| !compare.range_end.is_empty())
                || txn.success.iter().chain(&txn.failure).any(|op| match &op.operation {
                    Some(Operation::Range(range)) => !range.range_end.is_empty(),
                    Some(Operation::DeleteRange(delete)) => !delete.range_end.is_empty(),
                    Some(Operation::Txn(nested)) => is_wide(&nested.0),
                    _ => false,
                })
        }
        match &proposal.command {
            Some(Command::DeleteRange(delete)) => !delete.range_end.is_empty(),
            Some(Command::Txn(txn)) => is_wide(txn),
            Some(Command::DeltaTxn(encoded)) => {
                encoded.plain_bytes() >= LARGE_COMMAND_BYTES as u64
                    || encoded.txn.as_ref().is_some_and(is_wide)
                    || self.state.store().lacks_cached_base(encoded)
            }
            Some(Command::LeaseRevoke(_) | Command::LeaseExpire(_)) => true,
            _ => false,
        }
    }

    fn transfer(&self, mut outgoing: Outgoing) -> Result<Box<Received>, StorageError> {
        let mut receiver = Receiver::begin(self.engine.clone())?;
        while let Some(chunk) = outgoing.next_chunk()? {
            receiver.chunk(chunk)?;
        }
        match receiver.finish()? {
            SnapshotPayload::Received(received) => Ok(received),
            SnapshotPayload::Outgoing(_) | SnapshotPayload::Local => Err(StorageError::Assertion(
                "the snapshot receiver returned a non-received snapshot".into(),
            )),
        }
    }

    fn meta(&self) -> (SnapshotMeta, Option<LogPosition>) {
        let applied = self.state.applied();
        let id = applied.map(log_id);
        let meta = SnapshotMeta { last_log_id: id, last_membership: self.membership() };
        (meta, applied)
    }

    fn membership(&self) -> StoredMembership {
        let stored = self.state.parts().membership.read().clone();
        let at =
            stored.log_position.map(|at| log_id(LogPosition { term: at.term, index: at.index }));
        let membership =
            stored.membership.as_ref().and_then(membership_from_state).unwrap_or_default();
        StoredMembership::new(at, membership)
    }

    /// Pins the current state. Call it through openraft, between two entries, so that the result is
    /// consistent.
    pub fn pinned_state(&self) -> PinnedState {
        let (store, applied) = (self.state.store(), self.state.applied());
        let pin = store.pin();
        PinnedState::new(applied, self.state.parts().image(), store, pin)
    }

    /// A snapshot at the applied position. If one is being sent already, the same is returned,
    /// unless the log that its receiver would need next is purged.
    fn take(&self) -> Snapshot {
        let store = self.state.store();
        let size =
            SnapshotSize { plain: self.state.held_bytes(), stored: self.engine.state_bytes() };
        let interruptions = Arc::clone(&self.interruptions);
        let must_prune = interruptions.load(Ordering::Relaxed) >= UNPRUNED_ATTEMPTS;
        let mut taken = self.taken.lock();
        let (_, floor) = self.engine.log_bounds();
        if let Some(taken) =
            taken.as_ref().filter(|taken| floor.is_none_or(|floor| floor <= taken.position))
            && (taken.is_pruned || !must_prune)
            && let Some(pin) = taken.pin.upgrade()
        {
            let outgoing = Outgoing::new(
                store,
                pin,
                taken.image.clone(),
                taken.position,
                size,
                taken.is_pruned,
                interruptions,
            );
            return Snapshot {
                meta: taken.meta.clone(),
                snapshot: SnapshotPayload::Outgoing(outgoing),
            };
        }
        let (meta, applied) = self.meta();
        // An empty state has an empty snapshot, without a position.
        let position = applied.unwrap_or_default();
        let pin = Arc::new(if must_prune { store.pin() } else { store.pin_with_held() });
        let image = self.image_for(&pin);
        let is_pruned = pin.compact_revision() == image.compact_revision;
        let image: Bytes = image.encode_to_vec().into();
        *taken = Some(CachedSnapshot {
            meta: meta.clone(),
            position,
            image: image.clone(),
            pin: Arc::downgrade(&pin),
            is_pruned,
        });
        let outgoing = Outgoing::new(store, pin, image, position, size, is_pruned, interruptions);
        Snapshot { meta, snapshot: SnapshotPayload::Outgoing(outgoing) }
    }
}

/// Runs blocking work on the current thread, while the runtime moves this thread's other tasks
/// elsewhere.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    let is_multi_thread = tokio::runtime::Handle::try_current().is_ok_and(|runtime| {
        runtime.runtime_flavor() == tokio::runtime::RuntimeFlavor::MultiThread
    });
    if is_multi_thread { tokio::task::block_in_place(work) } else { work() }
}

/// Makes the state durable up to the position applied when the builder was created. Apply continues
/// meanwhile.
pub struct Builder {
    log: Arc<StateLog>,
    engine: Engine,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotPayload;

    /// After it returns, the log may be purged up to the snapshot's position, or not at all if
    /// nothing was applied. An error would stop openraft.
    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let (measures, whole) = (self.engine.measures(), Stopwatch::start());
        self.log.flush();
        measures.snapshots.framed.took(whole.elapsed());
        let sync = Stopwatch::start();
        durable(|done| self.engine.sync(done)).await?;
        measures.snapshots.synced.took(sync.elapsed());
        measures.snapshots.made.took(whole.elapsed());
        tracing::info!(
            snapshot_index = self.meta.last_log_id.as_ref().map(|id| position(id).index),
            "saved snapshot to disk"
        );
        Ok(Snapshot { meta: self.meta.clone(), snapshot: SnapshotPayload::Local })
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotPayload;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.state.applied().map(log_id), self.membership()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut next = entries.next().await;
        let mut deferred = DeferredReader::default();
        while let Some(first) = next.take() {
            // Backpressure: a slow or hung disk blocks only apply.
            self.engine.queue_space().await;
            let full_bytes = self.state.held_bytes() + BATCH_BYTES;
            self.deliver(&mut deferred, first?)?;
            // Further entries that are ready join the batch.
            for _ in 1..BATCH_ENTRIES {
                if !self.engine.has_queue_space() || self.state.held_bytes() > full_bytes {
                    break;
                }
                match entries.next().now_or_never() {
                    Some(Some(more)) => self.deliver(&mut deferred, more?)?,
                    Some(None) => {
                        self.end_batch();
                        return Ok(());
                    }
                    None => break,
                }
            }
            self.end_batch();
            tokio::task::consume_budget().await;
            next = entries.next().await;
        }
        Ok(())
    }

    /// openraft calls this between two entries, so position and membership fit together.
    async fn get_snapshot_builder(&mut self) -> Builder {
        let (meta, _) = self.meta();
        Builder { log: Arc::clone(&self.state.parts().log), engine: self.engine.clone(), meta }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotPayload,
    ) -> Result<(), io::Error> {
        let measures = self.engine.measures();
        let _installing = measures.installing.begin();
        let received = match data {
            SnapshotPayload::Received(received) => received,
            // An in-process snapshot, installed like a received one.
            SnapshotPayload::Outgoing(outgoing) => run_blocking(|| self.transfer(outgoing))?,
            SnapshotPayload::Local => {
                return Err(io::Error::other("our own state can't be installed"));
            }
        };
        let last = meta.last_log_id.as_ref().map(position);
        if last.unwrap_or_default() != received.position {
            return Err(io::Error::other(format!(
                "the snapshot ends at {:?}, but its metadata has {last:?}",
                received.position
            )));
        }
        self.install(*received, Some(last.unwrap_or_default())).await?;
        self.delivered = last;
        self.state.set_pause(None);
        Ok(())
    }

    /// openraft also calls this at startup after reapplying the log. It treats the position as
    /// durable, and may purge the log up to it.
    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        // The writer thread gets these frames before any purge.
        self.state.flush();
        Ok(self.state.applied().map(|_| self.take()))
    }
}
