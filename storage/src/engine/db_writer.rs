//! Writes frames into a Db of any format: the current one, or one that is being filled.

use super::Span;
use super::blocks::BlockMap;
use super::body::{StoredPart, encode_body, encode_segment_body, encode_state_body, stored_bytes};
use super::disk::{Disk, INSERTED_BYTES_MIN, RingName, Slots};
use super::frame::{FrameKind, HEADER, Header};
use super::location::FrameLocation;
use super::sections::FindCuts;
use super::segments::{DeadSegments, Segments};
use crate::error::StorageError;
use bytes::Bytes;
use std::sync::Arc;

/// The one thread that inserts into a Db.
pub trait DbWriter {
    fn disk(&self) -> Arc<Disk>;
    fn slots(&mut self, ring: RingName) -> &mut Slots;
    fn next_id(&self) -> u64;
    /// Counts bytes that are about to be inserted, and syncs first if sled needs that.
    fn count(&mut self, bytes: usize) -> Result<(), StorageError>;
    /// Syncs the Db.
    fn sync(&mut self) -> Result<(), StorageError>;
    /// Returns once the last segment has disk space for these parts.
    fn make_room(&mut self, segments: &Segments, parts: &[StoredPart]) -> Result<(), StorageError>;

    /// Called before a part is inserted into the next free slot of the log.
    fn prepare_log_slot(&mut self, _part: &StoredPart) -> Result<(), StorageError> {
        Ok(())
    }

    /// Inserts a frame or run into a ring, and returns its slots.
    fn insert_run(
        &mut self,
        ring: RingName,
        mut header: Header,
        parts: &[StoredPart],
    ) -> Result<Vec<u32>, StorageError> {
        let mut slots = Vec::with_capacity(parts.len());
        for (part, body) in parts.iter().enumerate() {
            header.set_part(part, parts.len());
            if ring == RingName::Log {
                self.prepare_log_slot(body)?;
            }
            self.count(body.bytes.len() + HEADER + header.replaced.len() * 8)?;
            slots.push(self.disk().insert(ring, self.slots(ring), &header, body)?);
        }
        Ok(slots)
    }

    /// Marks slots as free, from the last part backwards. A run that a crash leaves half freed then
    /// lacks its last parts, and is recognized by that.
    fn free_run(&mut self, ring: RingName, slots: &[u32]) -> Result<(), StorageError> {
        for slot in slots.iter().rev() {
            self.count(INSERTED_BYTES_MIN)?;
            self.disk().mark(ring, *slot)?;
            self.slots(ring).release(*slot);
        }
        Ok(())
    }

    /// Encodes the body of a state frame for this Db.
    fn encode_state(
        &self,
        body: &Bytes,
        may_compress: bool,
        cuts: FindCuts,
    ) -> (Vec<StoredPart>, BlockMap) {
        let disk = self.disk();
        let parts = if may_compress && disk.segments().is_some() {
            encode_segment_body(body, &cuts(body))
        } else {
            encode_state_body(body, may_compress, cuts)
        };
        let blocks = disk.segments().map(|segments| segments.map_blocks(&parts, body));
        (parts, blocks.unwrap_or_default())
    }

    /// Writes a state frame to where this Db keeps them.
    fn write_state(
        &mut self,
        header: Header,
        parts: &[StoredPart],
        blocks: BlockMap,
    ) -> Result<FrameLocation, StorageError> {
        let bytes = stored_bytes(parts);
        let disk = self.disk();
        let Some(segments) = disk.segments() else {
            let slots = self.insert_run(RingName::State, header, parts)?;
            return Ok(FrameLocation::Slots { slots, bytes });
        };
        self.make_room(segments, parts)?;
        Ok(FrameLocation::Segment { record: segments.append(header, parts)?, bytes, blocks })
    }

    /// Frees a state frame that was written, and that no new reader can find.
    fn free_state(&mut self, location: FrameLocation) -> Result<(), StorageError> {
        match (location, self.disk().segments()) {
            (FrameLocation::Slots { slots, .. }, None) => self.free_run(RingName::State, &slots)?,
            (FrameLocation::Segment { record, .. }, Some(segments)) => segments.free(&record),
            _ => return Err(StorageError::Assertion("a freed frame is not in this Db".into())),
        }
        Ok(())
    }

    /// After this, the Db's next sync makes the state frames durable. The log entries that they
    /// cover must be inserted already.
    fn commit_state(&mut self) -> Result<(), StorageError> {
        let dead = self.insert_manifest()?;
        if !dead.is_empty() {
            self.sync()?;
            self.disk().raise_watermark();
            dead.remove();
        }
        Ok(())
    }

    /// Like [`Self::commit_state`], but the caller removes the dead segments after the next sync.
    fn insert_manifest(&mut self) -> Result<DeadSegments, StorageError> {
        let disk = self.disk();
        let old = disk.manifest.lock().clone();
        let Some(segments) = disk.segments().filter(|all| all.has_changed() || old.is_none())
        else {
            return Ok(DeadSegments::default());
        };
        let (manifest, dead) = segments.commit()?;
        let id = self.next_id();
        let replaced = old.iter().map(|(id, _)| *id).collect();
        let header = Header { replaced, ..Header::new(FrameKind::State, id, Span::default()) };
        let slots = self.insert_run(RingName::State, header, &encode_body(&manifest, true))?;
        *disk.manifest.lock() = Some((id, slots));
        self.free_run(RingName::State, &old.unwrap_or_default().1)?;
        Ok(dead)
    }
}
