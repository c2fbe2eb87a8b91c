//! Applies each kind of job to the Db: append, truncate, purge, and state frame writes.

use super::Writer;
use crate::engine::body::{StoredPart, stored_bytes};
use crate::engine::db_writer::DbWriter;
use crate::engine::disk::{INSERTED_BYTES_MIN, RingName};
use crate::engine::entries::{EncodedLogFrame, LogFrameBuilder, encode_position};
use crate::engine::frame::{FrameKind, HEADER, Header};
use crate::engine::journal::Retained;
use crate::engine::location::FrameLocation;
use crate::engine::log::LogFrame;
use crate::engine::{FrameId, LogEntry, Span, StateFrame};
use crate::error::StorageError;
use crate::types::LogPosition;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// sled keeps a slot's old values on disk, and reads them on the next write, until the tenth write
/// consolidates its leaf. So a large log frame is preceded by this many markers, which leaves no
/// dead frame in its slot.
const LOG_PADDING_WRITES: usize = 9;
/// The same in formats 1 and 2, where it leaves up to four. More would make sled move state frames
/// too often.
const SHARED_FILE_PADDING_WRITES: usize = 1;

impl Writer {
    pub(super) fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        if !self.packed.fits(entry) {
            self.flush_packed()?;
        }
        if self.packed.bytes() == 0 {
            self.packed_from = self.appending;
        }
        self.packed.push(entry);
        Ok(())
    }

    pub(super) fn flush_packed(&mut self) -> Result<(), StorageError> {
        self.packed
            .finish(self.compresses())
            .map_or(Ok(()), |frame| self.insert_log_frame(&frame, None))
    }

    /// Inserts the frame, or only a reference if it is `retained`.
    pub(super) fn insert_log_frame(
        &mut self,
        frame: &EncodedLogFrame,
        retained: Option<Arc<Retained>>,
    ) -> Result<(), StorageError> {
        let (begun, first, last) = (Instant::now(), frame.first, frame.last);
        let id = self.next_id();
        let committed = self.committed_within(last);
        let span = Span { first, last, ..Span::default() };
        let header = Header { committed, ..Header::new(FrameKind::Log, id, span) };
        let (slots, bytes) = match retained.as_ref().map(|it| it.reference) {
            Some(it) => (self.insert_run(RingName::Log, header, &[it.encode()])?, it.bytes),
            None => {
                (self.insert_run(RingName::Log, header, &frame.parts)?, stored_bytes(&frame.parts))
            }
        };
        self.shared.frame_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.shared.metrics.log_writes.took(begun.elapsed());
        self.shared.metrics.log_bytes.add(frame.plain_bytes as u64);
        self.framed.push_back(LogFrame { id, first, last, slots, bytes, retained });
        Ok(())
    }

    /// The commit position for a frame that ends at `last`.
    pub(super) fn committed_within(&self, last: LogPosition) -> Option<LogPosition> {
        self.shared.committed.lock().map(|at| if at.index > last.index { last } else { at })
    }

    /// Makes new log frames visible to readers.
    pub(super) fn publish(&mut self) {
        if !self.framed.is_empty() {
            self.shared.log.lock().frames.append(&mut self.framed);
        }
    }

    pub(super) fn pad_next_log_slot(&mut self) -> Result<(), StorageError> {
        let Some(slot) = self.log_slots.next_free() else { return Ok(()) };
        let writes =
            self.disk.segments().map_or(SHARED_FILE_PADDING_WRITES, |_| LOG_PADDING_WRITES);
        // The leaf that is rewritten holds at most one other frame.
        self.count(writes.div_ceil(2) * INSERTED_BYTES_MIN)?;
        (0..writes).try_for_each(|_| self.disk.mark(RingName::Log, slot))
    }

    /// Removes the entries from index `from` on. It starts with the highest frame, since after a
    /// crash no frame may be left whose predecessor is gone.
    pub(super) fn truncate(&mut self, from: u64) -> Result<(), StorageError> {
        loop {
            let Some(frame) = self.shared.log.lock().frames.back().cloned() else { return Ok(()) };
            if frame.last.index < from {
                return Ok(());
            }
            if frame.first.index >= from {
                // The frame is unlisted first, so that readers don't find it when its slots change.
                self.shared.log.lock().frames.pop_back();
                self.free_run(RingName::Log, &frame.slots)?;
                self.uncount(frame.bytes);
            } else {
                return self.shorten(frame, from);
            }
        }
    }

    fn shorten(&mut self, frame: LogFrame, from: u64) -> Result<(), StorageError> {
        let mut kept = LogFrameBuilder::default();
        let entries = self.shared.read_frame(&self.disk, &frame)?;
        entries
            .iter()
            .filter(|entry| entry.position.index < from)
            .for_each(|entry| kept.push(entry));
        // A frame with several entries has a single part.
        let EncodedLogFrame { first, last, parts, .. } =
            kept.finish(self.compresses()).expect("the frame begins before the cut");
        let header = Header::new(FrameKind::Log, frame.id, Span { first, last, ..Span::default() });
        self.count(parts[0].bytes.len() + HEADER)?;
        // The lock is held over both changes; otherwise a reader could mistake the slot's new
        // content for corruption.
        let mut log = self.shared.log.lock();
        self.disk.overwrite(RingName::Log, frame.slots[0], &header, &parts[0])?;
        let bytes = stored_bytes(&parts);
        self.shared.frame_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.uncount(frame.bytes);
        log.frames.replace(LogFrame { last, bytes, retained: None, ..frame });
        Ok(())
    }

    pub(super) fn uncount(&self, bytes: u64) {
        let before = self.shared.frame_bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "{bytes} bytes of frames are freed, and {before} were in use");
    }

    pub(super) fn purge(&mut self, upto: LogPosition) -> Result<(), StorageError> {
        let covered = self.state_upto.is_some_and(|state| state.index >= upto.index);
        if !covered && !self.shared.options.any_order {
            let detail = format!(
                "purge up to {upto:?} was asked for, state frames reach {:?}",
                self.state_upto
            );
            return Err(StorageError::Damaged {
                path: self.disk.file_path(),
                what: "order of purge and state".into(),
                detail,
            });
        }
        self.commit_segments()?;
        self.count(INSERTED_BYTES_MIN)?;
        self.disk.put_meta("floor", &encode_position(upto))?;
        self.floor = Some(upto);
        self.release_below(upto.index);
        Ok(())
    }

    fn release_below(&mut self, index: u64) {
        let mut log = self.shared.log.lock();
        while log.frames.front().is_some_and(|frame| frame.last.index <= index) {
            let Some(frame) = log.frames.pop_front() else { return };
            self.uncount(frame.bytes);
            frame.slots.iter().for_each(|slot| self.log_slots.release(*slot));
        }
    }

    pub(super) fn put_state(
        &mut self,
        id: FrameId,
        frame: &StateFrame,
        replaced: Vec<u64>,
    ) -> Result<(), StorageError> {
        let header = Header { replaced, ..Header::new(FrameKind::State, id.0, frame.span) };
        let (parts, blocks) =
            self.encode_state(&frame.body, self.compresses(), self.shared.options.cuts);
        let location = self.write_state(header, &parts, blocks)?;
        self.state_upto = self.state_upto.max(Some(frame.span.last));
        self.shared.frame_bytes.fetch_add(location.bytes(), Ordering::Relaxed);
        let before = self.shared.state.lock().insert(id.0, location);
        assert!(matches!(before, Some(FrameLocation::Queued(_))), "{id:?} was not queued");
        Ok(())
    }

    /// Moves a frame to the last segment, unless it was freed since it was read. On a full disk
    /// it stays too: waiting would hold up the log.
    pub(super) fn rewrite(
        &mut self,
        (old, header, parts): (FrameLocation, Header, Vec<StoredPart>),
    ) -> Result<(), StorageError> {
        let id = header.id;
        let is_current = self.shared.state.lock().get(&id) == Some(&old);
        if !is_current || !self.disk.segments().map_or(Ok(false), |all| all.reserve(&parts))? {
            return Ok(());
        }
        let new = self.write_state(header, &parts, old.blocks())?;
        self.shared.state.lock().insert(id, new);
        self.free_state(old)
    }

    /// Writes the copy before the markers, so that after a crash exactly one of the copy and the
    /// old frames is valid.
    pub(super) fn replace(
        &mut self,
        new: Option<(FrameId, StateFrame)>,
        old: Vec<FrameId>,
    ) -> Result<(), StorageError> {
        if let Some((id, frame)) = new {
            self.put_state(id, &frame, old.iter().map(|id| id.0).collect())?;
        }
        for id in old {
            let stored = self.shared.state.lock().remove(&id.0);
            if let Some(location) = stored {
                self.uncount(location.bytes());
                self.free_state(location)?;
            }
        }
        Ok(())
    }
}
