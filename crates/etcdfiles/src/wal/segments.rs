//! WAL segments, read as one stream of frames: a length, a record, and zero padding to a multiple
//! of eight bytes.
//!
//! A position is an offset into the concatenation of all segments.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use super::WalError;
use super::messages::Record;

/// Disks write sectors of this size atomically, so a crash may persist only part of a record.
const SECTOR_BYTES: u64 = 512;
/// A longer record indicates corruption: no etcd request comes near this size.
const RECORD_BYTES_MAX: u64 = 1 << 30;
/// Readahead size; most records are small.
const READAHEAD_BYTES: u64 = 256 << 10;

struct Segment {
    name: String,
    file: File,
    /// The position of its first byte.
    start: u64,
    end: u64,
}

/// Returns the newest segment in `directory`.
pub fn newest(directory: &Path) -> io::Result<Option<PathBuf>> {
    let mut newest = None;
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        newest = newest.max(
            sequence(&entry.file_name().to_string_lossy()).map(|sequence| (sequence, entry.path())),
        );
    }
    Ok(newest.map(|(_, path)| path))
}

/// All segments of the WAL, opened.
pub struct Segments(Vec<Segment>);

impl Segments {
    pub fn open(directory: &Path) -> Result<Self, WalError> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            // Other files are preallocated segments, or ones that etcd has set aside.
            found.extend(sequence(&name).map(|sequence| (sequence, name)));
        }
        found.sort_unstable();
        if found.is_empty() {
            return Err(WalError::NoLog(directory.to_owned()));
        }
        if let Some(gap) = found.windows(2).find(|pair| pair[0].0.checked_add(1) != Some(pair[1].0))
        {
            return Err(WalError::SegmentMissing { after: gap[0].1.clone() });
        }
        let mut start = 0;
        let mut segments = Vec::with_capacity(found.len());
        for (_, name) in found {
            let file = File::open(directory.join(&name))?;
            let end = start + file.metadata()?.len();
            segments.push(Segment { name, file, start, end });
            start = end;
        }
        Ok(Self(segments))
    }

    /// Reads frames from the first one on.
    pub fn frames(&self) -> Frames<'_> {
        Frames { segments: &self.0, segment: 0, position: 0, ahead: Bytes::new(), ahead_at: 0 }
    }
}

/// Parses the sequence number from a segment's file name.
fn sequence(name: &str) -> Option<u64> {
    let (sequence, first) = name.strip_suffix(".wal")?.split_once('-')?;
    let number = |text: &str| (text.len() == 16).then(|| u64::from_str_radix(text, 16).ok())?;
    number(first).and(number(sequence))
}

/// Cursor over the frames of all segments.
pub struct Frames<'a> {
    segments: &'a [Segment],
    segment: usize,
    position: u64,
    /// The readahead buffer and its position.
    ahead: Bytes,
    ahead_at: u64,
}

/// A frame that was read.
pub struct Frame {
    pub position: u64,
    pub record: Record,
    /// The record with its padding, used to distinguish a torn write from corruption.
    bytes: Bytes,
}

impl Frames<'_> {
    /// Returns the next frame, or `None` at the end of the last segment or at a torn write.
    pub fn next(&mut self) -> Result<Option<Frame>, WalError> {
        while let Some(segment) = self.segments.get(self.segment) {
            let position = self.position.max(segment.start);
            let left = segment.end - position;
            let length = if left < 8 { 0 } else { self.length(position)? };
            if length == 0 {
                if left > 0 && left < 8 && !self.is_last() {
                    return Err(self.damage(position, "truncated record"));
                }
                self.segment += 1;
                continue;
            }
            // The highest byte encodes the padding, if any.
            let padding = if length >> 63 == 1 { (length >> 56) & 7 } else { 0 };
            let record = length & (u64::MAX >> 8);
            if record > RECORD_BYTES_MAX {
                return Err(self.damage(position, "invalid record length"));
            }
            if record + padding > left - 8 {
                return if self.is_last() {
                    Ok(None)
                } else {
                    Err(self.damage(position, "truncated record"))
                };
            }
            let bytes = self.read(position + 8, record + padding)?;
            self.position = position + 8 + record + padding;
            return match Record::decode(&bytes[..record as usize]) {
                Ok(record) => Ok(Some(Frame { position, record, bytes })),
                Err(_) if self.is_torn(position, &bytes) => Ok(None),
                Err(_) => Err(self.damage(position, "cannot decode a record")),
            };
        }
        Ok(None)
    }

    /// Seeks to the frame at `position`.
    pub fn seek(&mut self, position: u64) {
        self.segment = self.segments.partition_point(|segment| segment.end <= position);
        self.position = position;
    }

    /// Whether a frame with a bad checksum is a torn write, which was never acknowledged.
    pub fn is_torn_frame(&self, frame: &Frame) -> bool {
        self.is_torn(frame.position, &frame.bytes)
    }

    /// Builds a corruption error for the current segment.
    pub fn damage(&self, position: u64, what: &'static str) -> WalError {
        let segment = &self.segments[self.segment.min(self.segments.len() - 1)];
        WalError::Damaged { segment: segment.name.clone(), at: position - segment.start, what }
    }

    fn is_last(&self) -> bool {
        self.segment + 1 == self.segments.len()
    }

    /// Whether a sector of this record never reached the disk. Such a sector still holds the
    /// preallocated zeros.
    fn is_torn(&self, position: u64, mut bytes: &[u8]) -> bool {
        let mut at = position + 8 - self.segments[self.segment].start;
        while self.is_last() && !bytes.is_empty() {
            let sector = (SECTOR_BYTES - at % SECTOR_BYTES).min(bytes.len() as u64);
            let (piece, rest) = bytes.split_at(sector as usize);
            if piece.iter().all(|byte| *byte == 0) {
                return true;
            }
            (bytes, at) = (rest, at + sector);
        }
        false
    }

    fn length(&mut self, position: u64) -> io::Result<u64> {
        let bytes = self.read(position, 8)?;
        Ok(bytes.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
    }

    /// Reads from the current segment. The range must be in bounds.
    fn read(&mut self, position: u64, length: u64) -> io::Result<Bytes> {
        if position < self.ahead_at || position + length > self.ahead_at + self.ahead.len() as u64 {
            let segment = &self.segments[self.segment];
            let mut bytes =
                vec![0; length.max(READAHEAD_BYTES.min(segment.end - position)) as usize];
            segment.file.read_exact_at(&mut bytes, position - segment.start)?;
            (self.ahead, self.ahead_at) = (bytes.into(), position);
        }
        let start = (position - self.ahead_at) as usize;
        Ok(self.ahead.slice(start..start + length as usize))
    }
}
