//! Frames that were found in a damaged file.

use crate::engine::Span;
use crate::engine::body::{StoredPart, decode_body};
use crate::engine::frame::{self, HEADER, Header};
use crate::engine::journal::Reference;
use crate::error::StorageError;
use bytes::Bytes;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A read error loses one block of this size.
const BLOCK_BYTES: usize = 4096;
/// The polynomial of CRC-32C, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// A file in which unreadable blocks read as zeros.
pub struct DamagedFile {
    pub path: PathBuf,
    pub bytes: usize,
    file: File,
}

impl DamagedFile {
    /// `None` if it is missing, or the disk cannot find it.
    pub fn open(path: &Path) -> Result<Option<Arc<Self>>, StorageError> {
        match File::open(path).and_then(|file| Ok((file.metadata()?.len() as usize, file))) {
            Ok((bytes, file)) => Ok(Some(Arc::new(Self { path: path.into(), bytes, file }))),
            Err(error)
                if matches!(
                    error.raw_os_error(),
                    Some(libc::EACCES | libc::EMFILE | libc::ENFILE)
                ) =>
            {
                Err(StorageError::Io {
                    action: "open",
                    path: path.into(),
                    detail: error.to_string(),
                })
            }
            Err(_) => Ok(None),
        }
    }

    pub fn read(&self, range: Range<usize>) -> Bytes {
        let mut bytes = vec![0; range.end.min(self.bytes).saturating_sub(range.start)];
        if self.file.read_exact_at(&mut bytes, range.start as u64).is_err() {
            for (block, at) in bytes.chunks_mut(BLOCK_BYTES).zip(range.step_by(BLOCK_BYTES)) {
                let _ = self.file.read_exact_at(block, at as u64);
            }
        }
        bytes.into()
    }
}

/// A frame or run whose checksums hold.
#[derive(Clone)]
pub struct FoundFrame {
    pub(super) header: Header,
    pub(super) file: Arc<DamagedFile>,
    pub(super) parts: Vec<Range<usize>>,
    /// Whether it lies in the part of a segment that the manifest lists.
    pub(super) is_listed: bool,
    /// Whether it is known to belong to the state. Otherwise it may be freed.
    pub is_live: bool,
    /// Whether its checksum holds only after a bit was flipped back.
    pub is_corrected: bool,
    /// Where the body is, if this log frame is only a reference.
    pub(super) reference: Option<Reference>,
}

impl FoundFrame {
    pub fn span(&self) -> Span {
        self.header.span
    }

    /// Reads the body again.
    pub fn body(&self) -> Result<Bytes, StorageError> {
        let part = |range: &Range<usize>| Some(decode(&self.file.read(range.clone()))?.1);
        let parts: Option<Vec<StoredPart>> = self.parts.iter().map(part).collect();
        parts.and_then(decode_body).ok_or_else(|| StorageError::Io {
            action: "read",
            path: self.file.path.clone(),
            detail: "it has changed since it was first read. Salvage a copy on a healthy disk"
                .into(),
        })
    }
}

/// Decodes one part, and returns whether a bit had to be corrected.
pub fn decode(bytes: &Bytes) -> Option<(Header, StoredPart, bool)> {
    if let Ok((header, part)) = frame::decode(bytes) {
        return Some((header, part, false));
    }
    let bit = flipped_bit(bytes)?;
    let mut corrected = bytes.to_vec();
    corrected[bit / 8] ^= 1 << (bit % 8);
    let (header, part) = frame::decode(&corrected.into()).ok()?;
    part.clone().decode().map(|_| (header, part, true))
}

/// The one bit that explains a checksum mismatch. A CRC is linear, so the difference between the
/// two sums depends only on that bit's distance from the end. Two flipped bits never look like one.
fn flipped_bit(frame: &[u8]) -> Option<usize> {
    let is_frame = (HEADER..=2 * crate::engine::FRAME_BYTES_MAX).contains(&frame.len());
    let (stored, rest) = frame.split_first_chunk().filter(|_| is_frame)?;
    let difference = u32::from_le_bytes(*stored) ^ crc32c::crc32c(rest);
    if difference.is_power_of_two() {
        return Some(difference.trailing_zeros() as usize);
    }
    let mut effect = 1;
    (32..frame.len() * 8).rev().find(|_| {
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
        effect == difference
    })
}

/// The span that the header of a damaged frame claims.
pub fn claimed_span(frame: &[u8]) -> Option<Span> {
    let mut header = frame.get(..HEADER)?.to_vec();
    let checksum = crc32c::crc32c(&header[4..]);
    header[..4].copy_from_slice(&checksum.to_le_bytes());
    Some(frame::decode(&header.into()).ok()?.0.span)
}
