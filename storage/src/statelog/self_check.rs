//! The state log's part of the background consistency check. Compaction, which alone changes
//! existing frames, must not run concurrently.

use super::frame_table::Totals;
use super::unit::{Change, Units};
use super::{FrameInfo, StateLog, recovery};
use crate::error::StorageError;
use crate::types::Record;

/// How many frames are added up per lock hold.
const COUNT_BATCH_SIZE: usize = 1024;

impl StateLog {
    /// The log index at which the last frame begins; 0 if there is none.
    pub(crate) fn last_frame(&self) -> u64 {
        self.table.read().last_index().unwrap_or(0)
    }

    /// The first frame that begins at or after a log index, with all its records; `None`
    /// after the last one.
    pub(crate) fn frame_from(
        &self,
        index: u64,
    ) -> Result<Option<(FrameInfo, Vec<Record>)>, StorageError> {
        let Some(info) = self.table.read().from_index(index) else { return Ok(None) };
        let body = self
            .frames
            .read_state(info.id)?
            .ok_or_else(|| recovery::damaged(info.id, "it is missing"))?;
        let bytes = body.len();
        let mut units = Units::new(body);
        let record = |change| if let Change::Record(record) = change { Some(record) } else { None };
        let records: Vec<Record> =
            units.by_ref().filter_map(|located| record(located.change)).collect();
        if units.broken() || bytes != info.bytes || records.len() != info.records {
            return Err(recovery::damaged(info.id, "its content does not match the frame table"));
        }
        let within = |record: &Record| {
            (info.span.first_revision..=info.span.last_revision).contains(&record.revision.main)
        };
        if records.iter().all(within) && records.is_sorted_by(|a, b| a.revision < b.revision) {
            return Ok(Some((info, records)));
        }
        Err(recovery::damaged(info.id, "its records are out of order"))
    }

    /// Number of live records, for a log that has no writer yet.
    pub(crate) fn alive(&self) -> usize {
        let frames = self.table.read();
        std::iter::successors(frames.from_index(0), |info| {
            frames.from_index(info.span.first.index + 1)
        })
        .map(|info| info.records - info.dead)
        .sum()
    }

    /// Number of live records, and the count from `others` at the same instant; `None` while an
    /// entry is being applied. The error describes an inconsistency in the frame table.
    pub(crate) fn count_alive(
        &self,
        others: impl FnOnce() -> usize,
    ) -> Result<Option<(usize, usize)>, String> {
        let mut totals = Totals::default();
        while !self.table.read().check_next(&mut totals, COUNT_BATCH_SIZE)? {}
        let open = self.open.lock();
        if open.in_unit() {
            return Ok(None);
        }
        // Adds the frames flushed since the loop. With `open` locked there can be no more.
        self.table.read().check_next(&mut totals, usize::MAX)?;
        Ok(Some((totals.records - totals.dead + open.alive(), others())))
    }

    /// Checks the table of frames, and panics if anything doesn't hold.
    #[cfg(test)]
    pub(crate) fn verify(&self) {
        self.table.read().verify();
    }

    /// Removes an existing frame from the middle of the table, to simulate damage.
    #[cfg(test)]
    pub(crate) fn lose_frame(&self) {
        let mut table = self.table.write();
        let infos: Vec<FrameInfo> = std::iter::successors(table.from_index(0), |info| {
            table.from_index(info.span.first.index + 1)
        })
        .collect();
        table.remove(&infos[infos.len() / 2]);
    }
}
