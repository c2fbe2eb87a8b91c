//! A store whose state is damaged, opened with only its log and vote, before Raft starts.

use super::log_store::{decode_vote, encode_vote};
use super::types::Vote;
use super::{Options, damaged, durable};
use crate::engine::{self, Engine};
use crate::error::StorageError;
use crate::transfer::Received;
use std::path::Path;

/// A store that waits for a state. Its segments stay as they are until it has one.
pub struct LogOnlyStore {
    /// Receives the state.
    pub engine: Engine,
    voted_term: u64,
}

impl LogOnlyStore {
    /// Verifies and opens the log. It blocks.
    ///
    /// # Errors
    /// As [`super::open`].
    pub fn open(directory: &Path, options: &Options) -> Result<Self, StorageError> {
        let options = engine::Options { without_state: true, ..options.for_engine() };
        let verified = Engine::verify(directory, options, &mut |_| Ok(()))?;
        let recovered = &verified.recovered;
        let vote = recovered.vote.clone().map(|bytes| {
            decode_vote(bytes).ok_or_else(|| damaged(directory, "vote", "it can't be decoded"))
        });
        let vote = super::vote_of_import(vote.transpose()?, recovered.last);
        super::check_terms(directory, None, vote, recovered.last, &verified.engine)?;
        let voted_term = vote.map_or(0, |vote| vote.leader_id.term);
        Ok(Self { engine: verified.start()?.0, voted_term })
    }

    /// The first index that a state must have reached, so that the log continues it.
    pub fn floor_index(&self) -> u64 {
        self.engine.log_bounds().1.map_or(0, |floor| floor.index)
    }

    /// Makes a peer's state that of this store, atomically.
    ///
    /// # Errors
    /// The disk fails, or the state ends before the log begins.
    pub async fn install(&self, received: Box<Received>) -> Result<(), StorageError> {
        let Received { incoming, position: at, .. } = *received;
        let engine = &self.engine;
        if at.index < self.floor_index() {
            return Err(StorageError::Abandoned("the fetched state ends before the log begins"));
        }
        let logged = engine.read_log(at.index, at.index.saturating_add(1), 0)?;
        if logged.first().map(|entry| entry.position).or(engine.log_bounds().1) == Some(at) {
            return durable(|done| engine.switch_behind(incoming, at, None, done)).await;
        }
        // The log lacks that committed entry, so nothing after its index can ever commit.
        if self.voted_term < at.term {
            let vote = encode_vote(&Vote::new(at.term, 0));
            durable(|done| engine.save_vote(vote, done)).await?;
        }
        durable(|done| engine.truncate(at.index.saturating_add(1), done)).await?;
        durable(|done| engine.switch(incoming, at, done)).await
    }
}
