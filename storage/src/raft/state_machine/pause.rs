//! Paused apply. A member that cannot apply an entry must keep appending, and openraft stops that
//! while its state machine blocks. So the entries are accepted and left in the log, which is never
//! purged beyond the state. They are read from there when apply resumes.
//!
//! Every method here must be called through openraft, between two entries.

use super::{StateMachine, run_blocking};
use crate::apply::Pause;
use crate::command::Proposal;
use crate::error::{Rejection, StorageError};
use crate::raft::durable;
use crate::raft::log_store::{REPLICATION_BYTES_MAX, decode};
use crate::raft::types::Entry;
use crate::transfer::{Outgoing, Received, SnapshotSize};
use crate::types::LogPosition;
use bytes::Bytes;
use prost::Message;
use std::sync::Arc;

/// What stands in for the values of deltas that do not fit.
#[derive(Clone, Debug, Default)]
pub enum Substitute {
    /// Nothing: apply stops.
    #[default]
    None,
    /// These values from peers, each for the delta whose checksum it has.
    Fetched(Vec<Bytes>),
    /// Each key's previous value, so that later revisions keep their numbers. The write is lost.
    Previous,
}

impl StateMachine {
    /// Pauses apply, and returns the first index that a new state must have reached.
    pub fn pause(&mut self) -> u64 {
        let pause = self.state.pause().borrow().clone();
        if let Some(Pause::Unreadable(at) | Pause::UnfitDelta(at, _)) = pause {
            return at.index;
        }
        self.state.set_pause(Some(Pause::Requested));
        self.state.applied().map_or(0, |applied| applied.index)
    }

    /// Applies the next part of the backlog. While more remains, the pause is
    /// [`Pause::Requested`].
    ///
    /// # Errors
    /// The log cannot be read or applied.
    pub async fn resume(&mut self, substitute: Substitute) -> Result<(), StorageError> {
        if !self.state.is_paused() {
            return Ok(());
        }
        self.state.set_pause(Some(Pause::Requested));
        let is_substituted = !matches!(substitute, Substitute::None);
        self.substitute = substitute;
        for entry in self.backlog(REPLICATION_BYTES_MAX)? {
            self.engine.queue_space().await;
            let last = self.state.applied();
            self.apply_one(last, entry)?;
            if self.state.applied() == last {
                break;
            }
            self.end_batch();
            tokio::task::consume_budget().await;
        }
        self.substitute = Substitute::None;
        if self.state.applied() >= self.delivered {
            self.state.set_pause(None);
        }
        // A restart could not apply that entry again.
        if is_substituted { self.sync().await } else { Ok(()) }
    }

    /// Rejects the entry at which apply has paused. Only for an entry that no other member has, and
    /// that no earlier process can have acknowledged.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn reject(&mut self, at: LogPosition) -> Result<(), StorageError> {
        let next = self.backlog(0)?.into_iter().find(|entry| entry.log_id.index == at.index);
        let Some(command) = next.and_then(|entry| entry.payload.command) else { return Ok(()) };
        self.state.apply(at, None, None)?;
        // The read may succeed after a restart, which must not apply what the client saw fail.
        self.sync().await?;
        if let Ok(proposal) = Proposal::decode(command.into_bytes()) {
            self.sink.applied(proposal.origin, proposal.sequence, at, Err(Rejection::Corrupt));
        }
        self.advanced(at);
        self.state.set_pause(Some(Pause::Requested));
        Ok(())
    }

    /// The state for a peer's repair; `None` if nothing is applied.
    pub fn donate(&self) -> Option<Outgoing> {
        let store = self.state.store();
        let size =
            SnapshotSize { plain: self.state.held_bytes(), stored: self.engine.state_bytes() };
        let pin = Arc::new(store.pin());
        let image = self.image_for(&pin).encode_to_vec().into();
        Some(Outgoing::new(store, pin, image, self.state.applied()?, size, true, Arc::default()))
    }

    /// Whether this member's log is committed up to `position`.
    pub fn has_committed(&self, position: LogPosition) -> bool {
        self.delivered.max(self.state.applied()) >= Some(position)
    }

    /// Replaces the state by a peer's, and keeps the vote and the whole log. Returns false unless
    /// that state lies between the applied and the committed position. Apply is paused afterwards.
    ///
    /// # Errors
    /// The disk fails.
    pub async fn replace_state(&mut self, received: Box<Received>) -> Result<bool, StorageError> {
        if self.state.applied() > Some(received.position) || !self.has_committed(received.position)
        {
            run_blocking(|| drop(received));
            return Ok(false);
        }
        self.install(*received, None).await?;
        self.state.set_pause(Some(Pause::Requested));
        Ok(true)
    }

    /// The next entries that openraft has delivered, and that are not applied.
    fn backlog(&self, bytes_max: usize) -> Result<Vec<Entry>, StorageError> {
        let after = |position: Option<LogPosition>| position.map_or(0, |at| at.index + 1);
        let first = after(self.state.applied());
        let entries = self.engine.read_log(first, after(self.delivered), bytes_max)?;
        if entries.is_empty() && first < after(self.delivered) {
            return Err(StorageError::Assertion(format!("entry {first} was purged unapplied")));
        }
        entries.into_iter().map(decode).collect()
    }

    async fn sync(&self) -> Result<(), StorageError> {
        self.state.flush();
        durable(|done| self.engine.sync(done)).await
    }
}
