//! A segment file is a sequence of records, each with one state frame or one whole run.
//!
//! A record is its own length (u64), and then for each part its length (u32) and the frame
//! (`frame.rs`). Integers are little endian.

use crate::engine::body::StoredPart;
use crate::engine::files::failed;
use crate::engine::frame::{self, BadFrame, FrameKind, HEADER, Header};
use crate::engine::store_path::StorePath;
use crate::error::StorageError;
use bytes::{Buf, BufMut, Bytes};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

/// A record's *prefix* is its first two lengths, and the checksum of its first frame.
pub const PREFIX_BYTES: usize = 16;
pub const EXTENSION: &str = ".segment";

/// Where a record is. It stays readable after its segment is unlinked.
#[derive(Clone, Debug)]
pub struct Record {
    pub(super) file: Arc<SegmentFile>,
    pub(super) offset: u64,
    pub(super) bytes: u64,
    /// How many records precede it.
    pub(super) ordinal: usize,
    /// Tells it from a valid record of another store that has overwritten it.
    pub(super) prefix: [u8; PREFIX_BYTES],
}

/// An open segment.
#[derive(Debug)]
pub struct SegmentFile {
    pub number: u64,
    pub file: File,
    pub directory: Arc<StorePath>,
}

pub fn file_name(number: u64) -> String {
    format!("{number:08}{EXTENSION}")
}

pub fn encoded_len(parts: &[StoredPart]) -> u64 {
    8 + parts.iter().map(|part| (4 + HEADER + part.bytes.len()) as u64).sum::<u64>()
}

pub fn encode(mut header: Header, segment: u64, parts: &[StoredPart]) -> Vec<u8> {
    // A commit makes a replacement atomic.
    header.replaced.clear();
    let length = encoded_len(parts);
    let mut out = Vec::with_capacity(length as usize);
    out.put_u64_le(length);
    for (number, part) in parts.iter().enumerate() {
        header.set_part(number, parts.len());
        out.put_u32_le(u32::try_from(HEADER + part.bytes.len()).expect("a part fits a slot"));
        frame::encode_into(&mut out, &header, segment, part);
    }
    assert_eq!(out.len() as u64, length, "the length of a record");
    out
}

pub fn decode(mut rest: Bytes, segment: u64) -> Result<(Header, Vec<StoredPart>), BadFrame> {
    let length = rest.len() as u64;
    if rest.try_get_u64_le().ok() != Some(length) {
        return Err(BadFrame::Header);
    }
    let mut first = None;
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let length = rest.try_get_u32_le().ok().filter(|length| *length as usize <= rest.len());
        let bytes = rest.split_to(length.ok_or(BadFrame::Short)? as usize);
        let (header, part) = frame::decode(&bytes)?;
        let found = (header.kind, header.id, header.part as usize, frame::sequence(&bytes));
        if found != (FrameKind::State, first.get_or_insert(header).id, parts.len(), segment) {
            return Err(BadFrame::Header);
        }
        parts.push(part);
    }
    let header = first.filter(|header| header.parts as usize == parts.len());
    Ok((header.ok_or(BadFrame::Short)?, parts))
}

impl Record {
    /// The verified frame or run.
    pub fn read(&self) -> Result<(Header, Vec<StoredPart>), StorageError> {
        let mut bytes = vec![0; self.bytes as usize];
        self.file.file.read_exact_at(&mut bytes, self.offset).map_err(|error| {
            match error.kind() {
                io::ErrorKind::UnexpectedEof => self.damaged(BadFrame::Short),
                _ => self.file.failed("read", error),
            }
        })?;
        if !bytes.starts_with(&self.prefix) {
            return Err(self.damaged(BadFrame::Checksum));
        }
        decode(bytes.into(), self.file.number).map_err(|bad| self.damaged(bad))
    }

    /// Some of its bytes, which the caller must verify.
    pub fn read_unverified(&self, range: Range<usize>) -> Option<Bytes> {
        let mut bytes = (range.end as u64 <= self.bytes).then(|| vec![0; range.len()])?;
        self.file.file.read_exact_at(&mut bytes, self.offset + range.start as u64).ok()?;
        Some(bytes.into())
    }

    /// An error that names the file and the record.
    pub fn damaged(&self, detail: impl ToString) -> StorageError {
        let what = format!("frame at offset {}", self.offset);
        StorageError::Damaged { path: self.file.path(), what, detail: detail.to_string() }
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.file, &other.file) && self.offset == other.offset
    }
}

impl SegmentFile {
    pub fn path(&self) -> PathBuf {
        self.directory.join(file_name(self.number))
    }

    pub fn failed(&self, action: &'static str, error: io::Error) -> StorageError {
        failed(action, &self.path())(error)
    }
}
