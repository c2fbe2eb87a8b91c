//! Applies each kind of job to the Db: append, truncate, purge, and state frame writes.

use super::{Writer, encode_position};
use crate::engine::disk::{INSERTED_BYTES_MIN, RingName};
use crate::engine::frame::{FrameKind, HEADER, Header};
use crate::engine::log::{LogFrame, encode_entry, fits};
use crate::engine::state::FrameLocation;
use crate::engine::{FRAME_BYTES_MAX, FrameId, LogEntry, Span, StateFrame};
use crate::error::StorageError;
use crate::types::LogPosition;
use std::sync::atomic::Ordering;
use std::time::Instant;

impl Writer {
    pub(super) fn append(&mut self, entry: &LogEntry) -> Result<(), StorageError> {
        if !fits(entry, self.packed.len() - HEADER) {
            self.flush_packed()?;
        }
        if self.packed_span.is_none() {
            self.packed_from = self.appending;
        }
        self.packed_span =
            Some((self.packed_span.map_or(entry.position, |span| span.0), entry.position));
        encode_entry(&mut self.packed, entry);
        if self.packed.len() - HEADER > FRAME_BYTES_MAX { self.flush_packed() } else { Ok(()) }
    }

    pub(super) fn flush_packed(&mut self) -> Result<(), StorageError> {
        let Some((first, last)) = self.packed_span.take() else { return Ok(()) };
        let begun = Instant::now();
        let mut packed = std::mem::take(&mut self.packed);
        let id = self.shared.next_id.fetch_add(1, Ordering::Relaxed);
        let committed =
            self.shared.committed.lock().map(|at| if at.index > last.index { last } else { at });
        let span = Span { first, last, ..Span::default() };
        let header = Header {
            kind: FrameKind::Log,
            id,
            part: 0,
            parts: 1,
            span,
            committed,
            replaced: Vec::new(),
        };
        let slots = if packed.len() - HEADER <= FRAME_BYTES_MAX {
            self.count(packed.len())?;
            vec![self.disk.insert_in_place(
                RingName::Log,
                &mut self.log_slots,
                &header,
                &mut packed,
            )?]
        } else {
            self.insert_run(RingName::Log, header, &packed[HEADER..])?
        };
        let bytes = (packed.len() - HEADER) as u64;
        self.shared.frame_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.shared.metrics.log_writes.took(begun.elapsed());
        self.shared.metrics.log_bytes.add(bytes);
        self.framed.push_back(LogFrame { id, first, last, slots, bytes });
        packed.truncate(HEADER);
        packed.shrink_to(2 * FRAME_BYTES_MAX);
        self.packed = packed;
        Ok(())
    }

    /// Makes new log frames visible to readers.
    pub(super) fn publish(&mut self) {
        if !self.framed.is_empty() {
            self.shared.log.lock().frames.append(&mut self.framed);
        }
    }

    fn insert_run(
        &mut self,
        ring: RingName,
        mut header: Header,
        body: &[u8],
    ) -> Result<Vec<u32>, StorageError> {
        let parts = body.len().div_ceil(FRAME_BYTES_MAX).max(1);
        header.parts = u32::try_from(parts).expect("a run has few parts");
        let mut slots = Vec::with_capacity(parts);
        for part in 0..parts {
            let end = body.len().min((part + 1) * FRAME_BYTES_MAX);
            header.part = u32::try_from(part).expect("a run has few parts");
            self.count(end - part * FRAME_BYTES_MAX + HEADER + header.replaced.len() * 8)?;
            let free = match ring {
                RingName::Log => &mut self.log_slots,
                RingName::State => &mut self.state_slots,
            };
            slots.push(self.disk.insert(
                ring,
                free,
                &header,
                &body[part * FRAME_BYTES_MAX..end],
            )?);
        }
        Ok(slots)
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
                self.free(RingName::Log, &frame.slots, frame.bytes)?;
            } else {
                return self.shorten(frame, from);
            }
        }
    }

    fn shorten(&mut self, frame: LogFrame, from: u64) -> Result<(), StorageError> {
        let kept: Vec<LogEntry> = self
            .shared
            .read_frame(&self.disk, &frame)?
            .into_iter()
            .filter(|entry| entry.position.index < from)
            .collect();
        let last = kept.last().expect("the frame begins before the cut").position;
        let mut body = Vec::new();
        kept.iter().for_each(|entry| encode_entry(&mut body, entry));
        let span = Span { first: frame.first, last, ..Span::default() };
        let header = Header {
            kind: FrameKind::Log,
            id: frame.id,
            part: 0,
            parts: 1,
            span,
            committed: None,
            replaced: Vec::new(),
        };
        self.count(body.len() + HEADER)?;
        // The lock is held over both changes; otherwise a reader could mistake the slot's new
        // content for corruption.
        let mut log = self.shared.log.lock();
        self.disk.overwrite(RingName::Log, frame.slots[0], &header, &body)?;
        let bytes = body.len() as u64;
        self.shared.frame_bytes.fetch_sub(frame.bytes - bytes, Ordering::Relaxed);
        log.frames.replace_back(LogFrame { last, bytes, ..frame });
        Ok(())
    }

    /// Marks slots as free, from the last part backwards. A run that a crash leaves half freed then
    /// lacks its last parts, and is recognized by that.
    fn free(&mut self, ring: RingName, slots: &[u32], bytes: u64) -> Result<(), StorageError> {
        for slot in slots.iter().rev() {
            self.count(INSERTED_BYTES_MIN)?;
            self.disk.mark(ring, *slot)?;
            match ring {
                RingName::Log => self.log_slots.release(*slot),
                RingName::State => self.state_slots.release(*slot),
            }
        }
        self.shared.frame_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Ok(())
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
            self.shared.frame_bytes.fetch_sub(frame.bytes, Ordering::Relaxed);
            frame.slots.iter().for_each(|slot| self.log_slots.release(*slot));
        }
    }

    pub(super) fn put_state(
        &mut self,
        id: FrameId,
        frame: &StateFrame,
        replaced: Vec<u64>,
    ) -> Result<(), StorageError> {
        let header = Header {
            kind: FrameKind::State,
            id: id.0,
            part: 0,
            parts: 1,
            span: frame.span,
            committed: None,
            replaced,
        };
        let slots = self.insert_run(RingName::State, header, &frame.body)?;
        self.state_upto = self.state_upto.max(Some(frame.span.last));
        let bytes = frame.body.len() as u64;
        self.shared.frame_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.shared.state.lock().insert(id.0, FrameLocation::Slots { slots, bytes });
        Ok(())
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
            if let Some(FrameLocation::Slots { slots, bytes }) = stored {
                self.free(RingName::State, &slots, bytes)?;
            }
        }
        Ok(())
    }
}
