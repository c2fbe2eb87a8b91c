//! Cutover of an online defragmentation: the writer thread makes the last copy pass and points
//! `CURRENT` at the copy.

use super::Writer;
use crate::engine::copy::DbCopy;
use crate::engine::db_writer::DbWriter;
use crate::engine::entries::encode_position;
use crate::engine::headroom::free_space_for_switch;
use crate::engine::incoming::ReadyDb;
use crate::engine::journal::{self, Journal};
use crate::engine::location::FrameLocation;
use crate::engine::log::LogFrame;
use crate::error::StorageError;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Writer {
    /// Makes the last pass and switches to the copy. The outer error is fatal; after the inner one
    /// the store continues with the old file.
    pub(super) fn cut_over(
        &mut self,
        mut copy: DbCopy,
    ) -> Result<Result<(), StorageError>, StorageError> {
        if copy.source_db != self.shared.current_db.load(Ordering::Acquire) {
            return Ok(Err(StorageError::Abandoned("a snapshot was installed meanwhile")));
        }
        self.step("move: begun")?;
        let keeps_segments = copy.keeps_segments;
        if keeps_segments {
            // Both Dbs get the same manifest, so the copy's commit unlinks nothing.
            self.commit_segments()?;
        }
        let (shared, disk, source_db) =
            (Arc::clone(&self.shared), Arc::clone(&self.disk), copy.source_db);
        let copied =
            copy.catch_up(&shared, &disk, &|_| ()).and_then(|_| copy.incoming.reserve(&shared));
        let ready = match copied.and_then(|()| self.complete(copy)) {
            Ok(ready) => ready,
            Err(error) => return Ok(Err(error)),
        };
        let (ReadyDb { disk, states, number, slots, log_slots, unsynced, live }, frames) = ready;
        self.step("move: synced")?;
        free_space_for_switch(&shared.directory, &disk);
        if let Err(error) = shared.directory.point_to(number) {
            // If there was no space to rewrite CURRENT, the old pointer and file remain valid.
            return if shared.directory.is_current(source_db) {
                Ok(Err(error))
            } else {
                Err(error)
            };
        }
        self.step("move: pointed")?;
        self.journal.iter_mut().for_each(Journal::start_epoch);
        (self.disk, self.state_slots, self.log_slots, self.unsynced) =
            (disk, slots, log_slots, unsynced);
        let log_bytes: u64 = frames.iter().map(|frame| frame.bytes).sum();
        let states = (!keeps_segments).then_some(states);
        let state_bytes = match &states {
            Some(states) => states.values().map(FrameLocation::bytes).sum(),
            None => shared.state_bytes(),
        };
        shared.frame_bytes.store(log_bytes + state_bytes, Ordering::Relaxed);
        shared.swap_db(number, Arc::clone(&self.disk), states, frames, None);
        shared.directory.format().finish_conversion(shared.directory.path());
        drop(live);
        self.step("move: done")?;
        Ok(Ok(()))
    }

    /// Writes the metadata keys to the copy and syncs it.
    fn complete(&self, copy: DbCopy) -> Result<(ReadyDb, VecDeque<LogFrame>), StorageError> {
        let DbCopy { incoming, mut log, keeps_segments, .. } = copy;
        let frames: Vec<u64> = self.shared.log.lock().frames.iter().map(|frame| frame.id).collect();
        let missing = || StorageError::Abandoned("a frame of the log is missing in the copy");
        let frames = frames
            .iter()
            .map(|id| log.remove(id).ok_or_else(missing))
            .collect::<Result<VecDeque<LogFrame>, _>>()?;
        let written = |(id, stored): (&u64, &FrameLocation)| {
            (!matches!(stored, FrameLocation::Queued(_))).then_some(*id)
        };
        if let Some(segments) = self.disk.segments().filter(|_| keeps_segments) {
            assert!(!segments.has_changed(), "the segments have changed during a cutover");
            incoming.disk().attach(Arc::clone(segments))?;
        } else if self
            .shared
            .state
            .lock()
            .iter()
            .filter_map(written)
            .any(|id| !incoming.states.contains_key(&id))
        {
            return Err(StorageError::Abandoned("a frame of the state is missing in the copy"));
        }
        let mut ready = incoming.into_ready()?;
        if let Some(vote) = &self.vote {
            ready.disk.put_meta("vote", vote)?;
        }
        if let Some(floor) = self.floor {
            ready.disk.put_meta("floor", &encode_position(floor))?;
        }
        if let Some(journal) = &self.journal {
            ready.disk.put_meta(journal::KEY, &journal.next_mark())?;
        }
        ready.disk.sync()?;
        ready.disk.raise_watermark();
        ready.unsynced = 0;
        Ok((ready, frames))
    }
}
