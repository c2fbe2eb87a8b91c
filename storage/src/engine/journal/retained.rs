//! A log frame that stays in a journal, and the reference that the Db has in its place.
//!
//! A reference is the plain body of a frame in the log ring, so its header is that of any log
//! frame. Releases without references can therefore skip a purged one, which stays in its slot.
//!
//! | bytes | content |
//! |---|---|
//! | 0..12 | all ones, which is no entry's term and length |
//! | 12..20 | id of the journal |
//! | 20..28, 28..36 | offset and length of the frame's item in that file |
//! | 36..40 | crc32c of the item |

use super::{GROWN_BYTES_MAX, ITEM, JournalFile, POSITION};
use crate::engine::LogEntry;
use crate::engine::body::{Codec, StoredPart, decode_body};
use crate::engine::entries::{decode_entries, decode_position};
use crate::engine::files::failed;
use crate::error::StorageError;
use bytes::{Buf, BufMut, Bytes};
use std::fmt;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

const MAGIC: [u8; 12] = [0xff; 12];

/// Where a frame is in a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    pub journal: u64,
    pub offset: u64,
    pub bytes: u64,
    pub checksum: u32,
}

impl Reference {
    pub fn encode(self) -> StoredPart {
        let mut bytes = MAGIC.to_vec();
        [self.journal, self.offset, self.bytes].into_iter().for_each(|it| bytes.put_u64_le(it));
        bytes.put_u32_le(self.checksum);
        StoredPart { codec: Codec::Plain, bytes: bytes.into() }
    }

    /// `None` unless this only part of a log frame is a reference.
    pub fn decode(part: &StoredPart) -> Option<Self> {
        let mut rest = part.bytes.strip_prefix(&MAGIC).filter(|_| part.codec == Codec::Plain)?;
        let reference = Self {
            journal: rest.try_get_u64_le().ok()?,
            offset: rest.try_get_u64_le().ok().filter(|offset| *offset <= GROWN_BYTES_MAX)?,
            bytes: rest.try_get_u64_le().ok().filter(|bytes| *bytes <= GROWN_BYTES_MAX)?,
            checksum: rest.try_get_u32_le().ok()?,
        };
        rest.is_empty().then_some(reference)
    }

    /// Whether these are the bytes that it refers to.
    pub fn matches(self, item: &[u8]) -> bool {
        item.len() as u64 == self.bytes && crc32c::crc32c(item) == self.checksum
    }

    /// The entries in these bytes, if they match.
    pub fn entries(self, item: &Bytes) -> Option<Vec<LogEntry>> {
        self.matches(item).then(|| decode_frame(item))?
    }
}

/// A retained frame. Its file is neither overwritten nor removed while this exists.
pub struct Retained {
    pub file: Arc<JournalFile>,
    pub reference: Reference,
}

impl Retained {
    /// The verified entries.
    pub fn read(&self) -> Result<Vec<LogEntry>, StorageError> {
        let mut item = vec![0; self.reference.bytes as usize];
        match self.file.file.read_exact_at(&mut item, self.reference.offset) {
            Ok(()) => self.reference.entries(&item.into()).ok_or_else(|| self.damaged()),
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(self.damaged()),
            Err(error) => Err(failed("read", &self.file.path)(error)),
        }
    }

    /// The error for a file that has other bytes in this place.
    pub fn damaged(&self) -> StorageError {
        StorageError::Damaged {
            path: self.file.path.clone(),
            what: format!("log frame at offset {}", self.reference.offset),
            detail: "its checksum does not match".into(),
        }
    }
}

/// The entries of a frame's item; `None` if it is malformed.
pub(super) fn decode_frame(item: &Bytes) -> Option<Vec<LogEntry>> {
    let first = decode_position(item.get(ITEM..ITEM + POSITION)?)?;
    let mut rest = item.slice(ITEM + POSITION..);
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let codec = Codec::from_number(rest.try_get_u8().ok()?)?;
        let length = rest.try_get_u32_le().ok()? as usize;
        parts.push(StoredPart {
            codec,
            bytes: (length <= rest.len()).then(|| rest.split_to(length))?,
        });
    }
    decode_entries(first.index, &decode_body(parts)?)
}

impl fmt::Debug for Retained {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reference.fmt(formatter)
    }
}
