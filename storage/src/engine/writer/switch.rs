//! Snapshot installation: atomically switches the store to the received Db.

use super::Writer;
use crate::engine::db_writer::DbWriter;
use crate::engine::entries::encode_position;
use crate::engine::headroom::free_space_for_switch;
use crate::engine::incoming::{IncomingDb, ReadyDb};
use crate::engine::location::FrameLocation;
use crate::engine::log::LogFrame;
use crate::engine::queue::SwitchPositions;
use crate::error::StorageError;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Writer {
    /// Makes a received Db the current one. Raft requires the vote, the floor and the log entries
    /// after the snapshot to survive, so they are copied into it before CURRENT names it.
    pub(super) fn switch(
        &mut self,
        incoming: IncomingDb,
        SwitchPositions { applied, floor }: SwitchPositions,
    ) -> Result<(), StorageError> {
        self.sync()?;
        let ReadyDb { disk, states, number, slots, log_slots, unsynced, live } =
            incoming.into_ready()?;
        let first = floor.or(self.floor).map_or(0, |floor| floor.index + 1);
        let frames: Vec<LogFrame> = (self.shared.log.lock().frames.iter())
            .filter(|frame| frame.last.index >= first)
            .cloned()
            .collect();
        let old = std::mem::replace(&mut self.disk, disk);
        self.log_slots = log_slots;
        self.state_slots = slots;
        self.unsynced = unsynced;
        self.state_upto = Some(applied);
        if let Some(vote) = &self.vote {
            self.disk.put_meta("vote", vote)?;
        }
        self.floor = floor.or(self.floor);
        if let Some(floor) = self.floor {
            self.disk.put_meta("floor", &encode_position(floor))?;
        }
        self.step("switch: keys copied")?;
        let state_bytes = states.values().map(FrameLocation::bytes).sum();
        self.shared.frame_bytes.store(state_bytes, Ordering::Relaxed);
        for frame in frames {
            let entries = self.shared.read_frame(&old, &frame)?;
            let mut kept = entries.iter().filter(|entry| entry.position.index >= first);
            kept.try_for_each(|entry| self.append(entry))?;
        }
        self.flush_packed()?;
        self.step("switch: log copied")?;
        self.renew_journal()?;
        self.disk.raise_watermark();
        self.step("switch: synced")?;
        free_space_for_switch(&self.shared.directory, &self.disk);
        self.shared.directory.point_to(number)?;
        self.step("switch: pointed")?;
        self.shared.swap_db(
            number,
            Arc::clone(&self.disk),
            Some(states),
            std::mem::take(&mut self.framed),
            floor,
        );
        self.shared.directory.format().finish_conversion(self.shared.directory.path());
        self.step("switch: done")?;
        // Complete first: reads fail until the state is replaced too, and removing a large file is
        // slow.
        self.complete_waiting();
        drop((old, live));
        self.release_journals();
        if let Err(error) = self.shared.directory.remove_partial(|| number) {
            tracing::warn!(%error, "cannot remove the database that the snapshot replaced; the next start or \
                 snapshot removes it");
        }
        self.wait_for_disk_space()
    }
}
