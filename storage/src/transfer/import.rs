//! Bulk loading of an external state into a new store, record by record, through the snapshot
//! receiver.

use super::{FRAME_BYTES, Received, Receiver, SnapshotPayload, end_unit, malformed};
use crate::command::state::Image;
use crate::engine::Engine;
use crate::error::StorageError;
use crate::statelog::open::OpenFrame;
use crate::types::{LogPosition, Record, Revision};

/// Takes records in the order of their revisions.
pub struct Import {
    receiver: Receiver,
    open: OpenFrame,
    /// The revision of the newest record.
    last: Option<Revision>,
    /// Number of revisions so far.
    units: u64,
}

impl Import {
    /// Begins an empty state.
    ///
    /// # Errors
    /// The disk fails.
    pub fn begin(engine: Engine) -> Result<Self, StorageError> {
        Ok(Self {
            receiver: Receiver::begin(engine)?,
            open: OpenFrame::new(None),
            last: None,
            units: 0,
        })
    }

    /// The newest revision so far; 0 before the first.
    pub fn revision(&self) -> i64 {
        self.last.map_or(0, |last| last.main)
    }

    /// Adds a record.
    ///
    /// # Errors
    /// The record isn't newer than the one before, or the disk fails.
    pub fn record(&mut self, record: &Record) -> Result<(), StorageError> {
        let revision = record.revision;
        if self.last.is_some_and(|last| revision <= last) {
            return Err(malformed("order of revisions"));
        }
        if self.last.is_none_or(|last| last.main < revision.main) {
            self.end_revision(FRAME_BYTES)?;
            // Each revision gets a synthetic log index; its real one is unknown.
            self.open.begin(LogPosition { term: 0, index: self.units });
            self.units += 1;
        }
        self.last = Some(revision);
        self.open.record(record);
        Ok(())
    }

    /// Finishes the state at `position` and makes it durable. The position's index must be larger
    /// than the number of revisions. `image` is everything but keys and values.
    ///
    /// # Errors
    /// An I/O error.
    pub fn finish(
        mut self,
        position: LogPosition,
        image: Image,
    ) -> Result<Box<Received>, StorageError> {
        if self.units > position.index {
            return Err(malformed("number of revisions"));
        }
        self.end_revision(0)?;
        (self.receiver.head, self.receiver.done) = (Some((position, image)), true);
        match self.receiver.finish()? {
            SnapshotPayload::Received(received) => Ok(received),
            SnapshotPayload::Outgoing(_) | SnapshotPayload::Local => Err(StorageError::Assertion(
                "the snapshot receiver returned a non-received snapshot".into(),
            )),
        }
    }

    /// Ends the current unit, and writes the frame if it has at least `at_least` bytes.
    fn end_revision(&mut self, at_least: usize) -> Result<(), StorageError> {
        end_unit(&mut self.open, at_least).try_for_each(|frame| self.receiver.put(frame, None))
    }
}
