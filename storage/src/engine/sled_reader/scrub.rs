//! Verifies the files of a database that sled has open. A segment is only appended to until it is
//! reused, so everything in it below the stable LSN must be an unbroken chain of messages.

use super::format::{self, Kind, MESSAGE_HEADER_MAX, SEGMENT, SEGMENT_BYTES, SEGMENT_HEADER};
use crate::engine::uncached::{Pace, ScrubError, UncachedFile};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Verifies sled's settings and page tables, which it writes only when it opens.
pub fn verify_small_files(directory: &Path, pace: Pace<'_>) -> Result<(), ScrubError> {
    let path = directory.join("conf");
    if !super::are_settings_valid(&UncachedFile::read_all(&path, pace)?) {
        return Err(ScrubError::damaged(&path, "settings", "they differ from rusd's"));
    }
    if let Some(path) = super::snapshot_paths(directory).map_err(ScrubError::Postponed)?.pop()
        && format::snapshot(&UncachedFile::read_all(&path, pace)?).is_none()
    {
        return Err(ScrubError::damaged(&path, "page table", "it can't be decoded"));
    }
    Ok(())
}

/// Verifies the segment at `offset`, and returns its LSN unless it is free. A failure may also mean
/// that sled has just begun to reuse it.
pub fn verify_segment(
    path: &Path,
    offset: u64,
    stable_lsn: u64,
    pace: Pace<'_>,
) -> Result<Option<u64>, ScrubError> {
    let damaged =
        |at: u64, detail| ScrubError::damaged(path, format!("byte {}", offset + at), detail);
    let cached_header = || {
        let mut header = [0; SEGMENT_HEADER];
        File::open(path).and_then(|file| file.read_exact_at(&mut header, offset)).ok()?;
        format::segment_header(&header)
    };
    let cached = cached_header();
    let mut file = UncachedFile::open(path, pace)?;
    let header = file.read(offset, SEGMENT_HEADER)?;
    let Some((lsn, _)) = header.first_chunk().and_then(format::segment_header) else {
        let is_free = header.iter().all(|byte| *byte == 0) && cached.is_none();
        return if is_free { Ok(None) } else { Err(damaged(0, "this segment has no header")) };
    };
    let mut at = SEGMENT_HEADER as u64;
    while at <= SEGMENT - MESSAGE_HEADER_MAX as u64 && lsn + at < stable_lsn {
        let decode = |bytes: &[u8]| format::message(bytes, format::segment_of(lsn));
        let mut message = decode(&file.read_some(offset + at)?);
        if message.is_none() {
            let head = file.read(offset + at, MESSAGE_HEADER_MAX)?;
            let bytes = format::message_bytes_max(&head).unwrap_or(0).min(SEGMENT_BYTES);
            message = decode(&file.read(offset + at, bytes)?);
        }
        match message {
            Some(message) if message.kind == Kind::Cap => break,
            Some(message) => at += message.body.end as u64,
            None if cached_header() != cached => break,
            None => return Err(damaged(at, "the checksum of this message does not match")),
        }
    }
    Ok(Some(lsn))
}
