//! The index of state frames, and reads of them in any format.

use super::blocks::{BlockMap, Piece};
use super::body::{StoredPart, decode_body};
use super::disk::{Disk, RingName};
use super::frame::Header;
use super::segments::Record;
use crate::error::StorageError;
use crate::types::Revision;
use bytes::Bytes;
use std::collections::HashMap;
use std::ops::RangeInclusive;

/// All state frames by id.
pub type FrameLocations = HashMap<u64, FrameLocation>;

/// Where a state frame is. `bytes` is the stored size of its body.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameLocation {
    /// Still in the writer's queue.
    Queued(Bytes),
    /// Formats 1 and 2: in the state ring, with one slot for each part.
    Slots { slots: Vec<u32>, bytes: u64 },
    /// Format 3: in a segment.
    Segment { record: Record, bytes: u64, blocks: BlockMap },
}

impl FrameLocation {
    /// Stored bytes of the body.
    pub fn bytes(&self) -> u64 {
        match self {
            Self::Queued(_) => 0,
            Self::Slots { bytes, .. } | Self::Segment { bytes, .. } => *bytes,
        }
    }

    /// The block map, which stays valid when the frame moves.
    pub fn blocks(&self) -> BlockMap {
        if let Self::Segment { blocks, .. } = self { blocks.clone() } else { BlockMap::default() }
    }

    /// See [`BlockMap::read`].
    pub fn read_pieces(&self, wanted: &[RangeInclusive<Revision>]) -> Option<Vec<Piece>> {
        let Self::Segment { record, blocks, .. } = self else { return None };
        blocks.read(wanted, |range| record.read_unverified(range))
    }

    /// Frame `id` as it is stored; `None` if it is not written yet, or was freed meanwhile.
    pub fn read_parts(
        &self,
        disk: &Disk,
        id: u64,
    ) -> Result<Option<(Header, Vec<StoredPart>)>, StorageError> {
        match self {
            Self::Queued(_) => Ok(None),
            Self::Slots { slots, .. } => disk.read_parts(RingName::State, id, slots),
            Self::Segment { record, .. } => match record.read()? {
                (header, parts) if header.id == id => Ok(Some((header, parts))),
                _ => Err(record.damaged(format!("it is not frame {id}"))),
            },
        }
    }

    /// The body of frame `id`, which may lack records outside these main revisions.
    pub fn read(
        &self,
        disk: &Disk,
        id: u64,
        revisions: &RangeInclusive<i64>,
    ) -> Result<Option<Bytes>, StorageError> {
        if let Self::Queued(body) = self {
            return Ok(Some(body.clone()));
        }
        let Some((_, parts)) = self.read_parts(disk, id)? else { return Ok(None) };
        let body = match <[StoredPart; 1]>::try_from(parts) {
            Ok([part]) => part.decode_revisions(revisions),
            Err(parts) => decode_body(parts),
        };
        body.map(Some).ok_or_else(|| self.undecodable(disk))
    }

    /// The error for a frame that has a valid checksum, but cannot be decompressed.
    pub fn undecodable(&self, disk: &Disk) -> StorageError {
        match self {
            Self::Queued(_) => StorageError::Assertion("a queued frame is compressed".into()),
            Self::Slots { slots, .. } => disk.undecodable(RingName::State, slots[0]),
            Self::Segment { record, .. } => record.damaged("it cannot be decompressed"),
        }
    }
}
