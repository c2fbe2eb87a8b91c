//! Store import: builds a member's store from an external state and log. Raft then continues as
//! after any restart.
//!
//! ```text
//! begin -> record .. record -> finish(image, vote, commit position, log entries)
//! ```
//!
//! Records may arrive in several phases with long gaps, so the metadata is supplied at the end.

use super::log_store::{LogStore, encode_payload, encode_vote};
use super::types::{Command, Payload, Vote, log_id};
use super::{OpenedStore, Options, ResultSink, StateMachine, durable};
use crate::apply::State;
use crate::command::EncodedProposal;
use crate::command::state::Image;
use crate::engine::{self, Engine, LogEntry};
use crate::error::StorageError;
use crate::transfer;
use crate::types::{LogPosition, Record};
use std::path::Path;
use std::sync::Arc;

/// How many bytes of log entries are written at once.
const APPEND_BATCH_BYTES: usize = 8 << 20;

/// An import in progress.
pub struct Import {
    engine: Engine,
    state: transfer::Import,
    options: Options,
}

/// The member's metadata at the end of an import.
#[derive(Clone, Debug)]
pub struct ImportEnd {
    /// All but keys and values.
    pub image: Image,
    /// The last entry that the state contains.
    pub applied: LogPosition,
    /// The entry before the first imported log entry. It may be older than `applied`: the entries
    /// in between serve lagging followers.
    pub floor: LogPosition,
    /// The current term, and the member voted for in it.
    pub vote: (u64, u64),
    /// The commit position.
    pub committed: LogPosition,
}

impl Import {
    /// Begins a store in an empty directory.
    ///
    /// # Errors
    /// The directory holds a store already, or the disk fails.
    pub fn begin(directory: &Path, options: Options) -> Result<Self, StorageError> {
        let (engine, recovered) = Engine::open(directory, options.for_engine(), &mut |_| Ok(()))?;
        if recovered.last.is_some() || recovered.vote.is_some() {
            return Err(StorageError::Occupied("the directory holds a member already".into()));
        }
        Ok(Self { state: transfer::Import::begin(engine.clone())?, engine, options })
    }

    /// Adds a record. Records must be in revision order.
    ///
    /// # Errors
    /// The record is out of order, or an I/O error.
    pub fn record(&mut self, record: &Record) -> Result<(), StorageError> {
        self.state.record(record)
    }

    /// The newest revision so far; 0 before the first.
    pub fn revision(&self) -> i64 {
        self.state.revision()
    }

    /// Ends the import. `entries` are those of the log after `end.floor`, without a gap. When this
    /// returns everything is durable, and the store open.
    ///
    /// # Errors
    /// The disk fails, or `entries` does.
    pub fn finish<E: From<StorageError>>(
        self,
        end: ImportEnd,
        entries: impl Iterator<Item = Result<(LogPosition, Option<EncodedProposal>), E>>,
        sink: Arc<dyn ResultSink>,
    ) -> Result<OpenedStore, E> {
        let payload = |command: Option<EncodedProposal>| Payload {
            command: command.map(Command::from),
            membership: None,
        };
        let entries = entries.map(|entry| entry.map(|(at, command)| (at, payload(command))));
        self.finish_with_payloads(end, entries, sink)
    }

    /// Like [`Self::finish`], for a log that may change the membership.
    ///
    /// # Errors
    /// The same.
    pub fn finish_with_payloads<E: From<StorageError>>(
        self,
        end: ImportEnd,
        entries: impl Iterator<Item = Result<(LogPosition, Payload), E>>,
        sink: Arc<dyn ResultSink>,
    ) -> Result<OpenedStore, E> {
        let Self { engine, state, options } = self;
        let received = *state.finish(end.applied, end.image)?;
        wait(|done| engine.switch_behind(received.incoming, end.applied, Some(end.floor), done))?;
        // Written with the next entries; without any the state is all that is committed.
        engine.save_committed(end.committed);
        append(&engine, entries)?;
        // A killed etcd may have persisted entries of a term before the term itself. It has not
        // voted in that term, since a vote is persisted before it is granted.
        let newest = engine.log_bounds().0.map_or(0, |(_, last)| last.term);
        let (term, voted_for) = end.vote.max((newest, 0));
        let vote = Vote::new(term, voted_for);
        wait(|done| engine.save_vote(encode_vote(&vote), done))?;
        let state = Arc::new(State::new(received.parts, options.slow_apply));
        let log_store = LogStore::new(
            engine.clone(),
            Arc::clone(&state),
            Some(vote),
            Some(log_id(end.committed)),
        );
        let state_machine =
            StateMachine::new(Arc::clone(&state), engine.clone(), sink, log_store.sole_member())
                .with_quota(options.quota_bytes);
        Ok(OpenedStore {
            engine,
            state,
            log_store,
            state_machine,
            committed: Some(end.committed),
            has_vote: true,
        })
    }
}

/// Appends all entries in batches, and returns when they are durable.
fn append<E: From<StorageError>>(
    engine: &Engine,
    entries: impl Iterator<Item = Result<(LogPosition, Payload), E>>,
) -> Result<(), E> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        let (position, payload) = entry?;
        let body = encode_payload(&payload);
        bytes += body.len();
        batch.push(LogEntry { position, body });
        if bytes >= APPEND_BATCH_BYTES {
            wait(|done| engine.append(std::mem::take(&mut batch), done))?;
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        wait(|done| engine.append(batch, done))?;
    }
    Ok(wait(|done| engine.sync(done))?)
}

/// Starts an engine operation and blocks until it is durable.
fn wait(start: impl FnOnce(engine::Completion)) -> Result<(), StorageError> {
    futures::executor::block_on(durable(start))
}
