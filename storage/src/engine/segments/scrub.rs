//! Verifies a segment on the device. Of a freed record only the prefix matters, as at startup.

use super::Segments;
use super::record::{self, PREFIX_BYTES};
use crate::engine::files::{create_durably, failed, keep_owner};
use crate::engine::uncached::{Pace, ScrubError, UncachedFile, check_name};
use crate::error::StorageError;
use bytes::Buf;
use std::sync::Arc;

impl Segments {
    /// Whether a segment is still in use.
    pub fn contains(&self, number: u64) -> bool {
        self.table.lock().segments.contains_key(&number)
    }

    /// Checks that a restart would find a segment.
    pub fn check_name(&self, number: u64) -> Result<(), ScrubError> {
        let file = self.table.lock().segments.get(&number).map(|found| Arc::clone(&found.file));
        file.map_or(Ok(()), |file| check_name(&file.file, &file.path()))
    }

    /// Creates the directory if it was deleted.
    pub fn restore_directory(&self) -> Result<(), StorageError> {
        create_durably(&self.path).map_err(failed("create", &self.path))?;
        keep_owner(&self.path);
        Ok(())
    }

    /// Reads a segment. The result means nothing if the segment is removed meanwhile.
    pub fn verify(&self, number: u64, pace: Pace<'_>) -> Result<(), ScrubError> {
        self.check_name(number)?;
        let listed = (self.table.lock().segments.get(&number))
            .map(|segment| (segment.bytes, segment.checksum, segment.frames.clone()));
        let Some((end, expected, frames)) = listed else { return Ok(()) };
        let path = self.path.join(record::file_name(number));
        let mut file = UncachedFile::open(&path, pace)?;
        let mut offset = 0;
        let mut checksum = 0;
        for frame in frames {
            let damaged = |detail: &str| {
                ScrubError::damaged(&path, format!("frame at offset {offset}"), detail)
            };
            let prefix = file.read(offset, PREFIX_BYTES)?;
            let length = (&prefix[..]).try_get_u64_le().ok();
            let length =
                length.filter(|bytes| (PREFIX_BYTES as u64..=end - offset).contains(bytes));
            let length = length.ok_or_else(|| damaged("its length is impossible"))?;
            if frame.is_some() {
                let bytes = file.read(offset, length as usize)?;
                record::decode(bytes, number).map_err(|bad| damaged(&bad.to_string()))?;
            } else if file.read(offset + length - 1, 1)?.is_empty() {
                return Err(damaged("it is truncated"));
            }
            checksum = crc32c::crc32c_append(checksum, &prefix);
            offset += length;
        }
        if checksum != expected {
            return Err(ScrubError::damaged(&path, "state segment", "its checksum does not match"));
        }
        Ok(())
    }
}
