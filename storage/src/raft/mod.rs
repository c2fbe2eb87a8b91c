//! openraft's storage traits, implemented on the engine and the state machine. Only this module,
//! the network crate and `crates/server/src` use openraft.

mod defragment;
mod divergence;
mod force_new_cluster;
mod gc_assist;
mod import;
mod inspect;
mod log_only;
pub mod log_store;
mod responder;
mod revocations;
pub mod salvage;
mod single_member;
mod state_machine;
pub mod types;

pub use divergence::{LeaderLogClaim, can_share_log};
pub use import::{Import, ImportEnd};
pub use inspect::{Preview, inspect, inspect_with};
pub use log_only::LogOnlyStore;
pub use log_store::{LogStore, VoteCell};
pub use responder::{ProposalLoss, ProposalLossSink, Responder};
pub use single_member::{SingleMemberTracker, Voters};
pub use state_machine::{StateMachine, Substitute, run_blocking};

use crate::apply::{State, StateRecovery};
use crate::cluster::IMPORTS_BEGIN;
use crate::command::{ApplyResult, Proposal, TokenChange};
use crate::engine::{self, Completion, Engine, RecoveryEvent, VerifiedStore};
use crate::error::StorageError;
use crate::statelog::{Recovery, StateLog};
use crate::types::LogPosition;
use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Receives the results of applied entries and passes them to the requests of this member
/// that wait for them.
pub trait ResultSink: Send + Sync + 'static {
    /// The entry proposed as (`origin`, `sequence`) was applied at `position`, and its changes are
    /// published. This is called for every entry on every member, while entries are being applied,
    /// so it must be quick and must ignore the entries of other members.
    fn applied(&self, origin: u64, sequence: u64, position: LogPosition, result: ApplyResult);
    /// An accepted entry changed the set of valid tokens, identically on every member. Called right
    /// before `applied` for the same entry, so a member that has applied a token's entry knows the
    /// token. Entries reapplied after a restart are reported again. Of those inside a snapshot,
    /// only the possible revocations are reported. A user's tokens are also revoked before the
    /// new state becomes visible.
    fn token_changed(&self, _position: LogPosition, _change: TokenChange<'_>) {}
    /// A proposal was applied without a rejection. Called before `applied` for the same entry.
    fn accepted(&self, _position: LogPosition, _proposal: &crate::command::Proposal) {}
    /// Everything up to `applied` is published. Called after the results of each batch, and
    /// before an entry that may be slow.
    fn advanced(&self, applied: LogPosition);
    /// A snapshot up to `applied` was installed. The results of the entries that it covers are not
    /// known on this member.
    fn installed(&self, applied: LogPosition) {
        self.advanced(applied);
    }
}

/// Interprets a log that etcd writes. What an entry means there depends on the state before it, so
/// it is translated when it is applied.
pub trait Translator: Send + Sync + 'static {
    /// Returns what to apply for the committed entry at `position`; `None` for nothing.
    ///
    /// # Errors
    /// The member must stop before this entry.
    fn translate(
        &self,
        state: &State,
        position: LogPosition,
        command: bytes::Bytes,
    ) -> Result<Option<Proposal>, StorageError>;
}

/// How the replicated state is opened.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Options of the engine.
    pub engine: engine::Options,
    /// Budget in bytes for the values that the state keeps in memory.
    pub memory_bytes: u64,
    /// Entries that take longer than this to apply are counted and logged.
    pub slow_apply: Option<Duration>,
    /// The store is rewritten before it is opened, if that gives back at least this
    /// many bytes of disk.
    pub defragment_from_bytes: Option<u64>,
    /// No earlier run has removed history after this revision: see `Store::hold_after`. What a
    /// compaction hides there is loaded too.
    pub held_after: Option<i64>,
    /// Above this size of the state, apply slows down to the pace of garbage collection.
    pub quota_bytes: Option<u64>,
}

/// The opened store, with the two parts that openraft works on: the log store and
/// the state machine.
pub struct OpenedStore {
    /// The engine, for its sizes, its failure, and closing it.
    pub engine: Engine,
    /// The replicated state, for readers.
    pub state: Arc<crate::apply::State>,
    /// The log, for `openraft::Raft::new`.
    pub log_store: LogStore,
    /// The state machine, for `openraft::Raft::new`.
    pub state_machine: StateMachine,
    /// The previous run's commit position. Clients may be served only once the state is applied up
    /// to it.
    pub committed: Option<LogPosition>,
    /// Whether there is a vote on disk. A new member has none.
    pub has_vote: bool,
}

/// Opens the member directory, and rebuilds the state from it. Nothing in the directory is
/// overwritten or removed before log and state have passed every check.
///
/// # Errors
/// The directory is locked, damaged, of an unknown format, or the disk fails.
pub fn open(
    directory: &Path,
    options: Options,
    sink: Arc<dyn ResultSink>,
) -> Result<OpenedStore, StorageError> {
    let mut found = verify(directory, &options)?;
    if options
        .defragment_from_bytes
        .is_some_and(|threshold| defragment::is_worthwhile(&found.0.engine, threshold))
    {
        drop(found);
        defragment::defragment(directory, options.engine.clone())?;
        found = verify(directory, &options)?;
    }
    let (verified, state, vote) = found;
    let (engine, recovered) = verified.start()?;
    state.delta_entries().recover(&engine)?;
    let log_store = LogStore::new(
        engine.clone(),
        Arc::clone(&state),
        vote,
        recovered.committed.map(types::log_id),
    );
    let state_machine =
        StateMachine::new(Arc::clone(&state), engine.clone(), sink, log_store.sole_member())
            .with_quota(options.quota_bytes);
    Ok(OpenedStore {
        engine,
        state,
        log_store,
        state_machine,
        committed: recovered.committed,
        has_vote: vote.is_some(),
    })
}

/// Writes the index file of one segment; see [`Engine::needs_index`]. It blocks. A failure only
/// makes the next start slower.
pub fn write_segment_index(engine: &Engine) {
    engine.write_index(|body| crate::statelog::outline(body, crate::mvcc::digest));
}

impl Options {
    /// The engine's options, completed with what only the layers above it know.
    fn for_engine(&self) -> engine::Options {
        let cuts = crate::statelog::find_cuts;
        let marks = crate::statelog::find_marks;
        engine::Options { memory_bytes: self.memory_bytes, cuts, marks, ..self.engine.clone() }
    }
}

/// Reads and checks the store, and returns it with its state and its vote.
fn verify(
    directory: &Path,
    options: &Options,
) -> Result<(VerifiedStore, Arc<State>, Option<types::Vote>), StorageError> {
    let begin = || StateRecovery::new(options.memory_bytes).map(|parts| (Recovery::new(), parts));
    let found = RefCell::new(begin()?);
    let engine_options = options.for_engine();
    let progress = Arc::clone(&engine_options.progress);
    let mut visit = |event| match event {
        RecoveryEvent::Frame(id, frame) => {
            let (recovery, parts) = &mut *found.borrow_mut();
            recovery.frame(id, frame, &mut |record| parts.record(record))
        }
        RecoveryEvent::Reset => begin().map(|empty| *found.borrow_mut() = empty),
    };
    let verified = Engine::verify_unindexed(directory, engine_options, &mut visit, &mut |frame| {
        let (recovery, parts) = &mut *found.borrow_mut();
        recovery.indexed_frame(frame, &mut |record, digest| parts.add(record, Some(digest)))
    })?;
    let (recovery, parts) = found.into_inner();
    let VerifiedStore { engine, recovered, .. } = &verified;
    progress.begin("sorting the index of keys", 0, 0);
    let (applied, deltas, frames) = recovery.finish()?;
    let vote = match &recovered.vote {
        None => None,
        Some(bytes) => Some(
            log_store::decode_vote(bytes.clone())
                .ok_or_else(|| damaged(directory, "vote", "it can't be decoded"))?,
        ),
    };
    check_order(directory, applied, recovered)?;
    let vote = vote_of_import(vote, recovered.last);
    check_terms(directory, applied, vote, recovered.last, engine)?;
    let log = StateLog::new(engine.clone(), frames, applied);
    let state =
        Arc::new(State::new(parts.finish(log, deltas, options.held_after)?, options.slow_apply));
    Ok((verified, state, vote))
}

/// Checks the order of log and state. The state may be behind the log, but never ahead of it, and
/// never before the log's floor: the entries in between would be lost.
fn check_order(
    directory: &Path,
    applied: Option<LogPosition>,
    recovered: &engine::Recovered,
) -> Result<(), StorageError> {
    if applied.map(|at| at.index) > recovered.last.map(|at| at.index) {
        return Err(damaged(
            directory,
            "order of log and state",
            format!("applied {applied:?}, last entry {:?}", recovered.last),
        ));
    }
    if recovered.purged.map(|at| at.index) > applied.map(|at| at.index) {
        return Err(damaged(
            directory,
            "order of log and state",
            format!("purged {:?}, applied {applied:?}", recovered.purged),
        ));
    }
    Ok(())
}

/// Earlier builds could import the log of an etcd that was killed after persisting a term's first
/// entries but before the term itself. That member has not voted in this term.
fn vote_of_import(vote: Option<types::Vote>, last: Option<LogPosition>) -> Option<types::Vote> {
    let newer = last.filter(|last| {
        last.index >= IMPORTS_BEGIN && vote.is_some_and(|vote| vote.leader_id.term < last.term)
    });
    newer.map(|last| types::Vote::new(last.term, 0)).or(vote)
}

/// Checks the terms of vote, log and state. A vote is durable before the first entry of its term is
/// written, and an applied entry is never replaced in the log. Before the first vote the term is 0,
/// that of the bootstrap entry.
fn check_terms(
    directory: &Path,
    applied: Option<LogPosition>,
    vote: Option<types::Vote>,
    last: Option<LogPosition>,
    engine: &Engine,
) -> Result<(), StorageError> {
    let (voted, last) =
        (vote.map_or(0, |vote| vote.leader_id.term), last.map_or(0, |last| last.term));
    if voted < last {
        return Err(damaged(
            directory,
            "order of vote and log",
            format!("the vote is of term {voted}, the last entry of term {last}"),
        ));
    }
    let Some(LogPosition { term, index }) = applied else { return Ok(()) };
    let logged = engine.read_log(index, index.saturating_add(1), 0)?;
    let same = logged.first().filter(|entry| entry.position.index == index);
    match same.map(|entry| entry.position.term).filter(|logged| *logged != term) {
        None => Ok(()),
        Some(logged) => {
            let detail = format!(
                "entry {index} was applied in term {term}, the log has it in term {logged}"
            );
            Err(damaged(directory, "order of log and state", detail))
        }
    }
}

fn damaged(directory: &Path, what: &str, detail: impl Into<String>) -> StorageError {
    StorageError::Damaged {
        path: directory.to_path_buf(),
        what: what.into(),
        detail: detail.into(),
    }
}

/// Starts an engine operation and waits until it is durable.
async fn durable(start: impl FnOnce(Completion)) -> Result<(), StorageError> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    start(Box::new(move |result| drop(sender.send(result))));
    receiver.await.unwrap_or(Err(StorageError::Ended("the writer thread has stopped")))
}
