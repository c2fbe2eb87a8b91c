//! The encoding of log entries and of their positions.
//!
//! The body of a log frame is `[term u64][len u32][bytes]` per entry. An entry too big for one
//! frame is stored alone, as a run of frames.

use super::body::{StoredPart, encode_body};
use super::{FRAME_BYTES_MAX, LogEntry};
use crate::types::LogPosition;
use bytes::Bytes;

/// Bytes of term and length that are stored before each entry.
pub const ENTRY_OVERHEAD: usize = 12;

/// A log frame that is ready to be written.
pub struct EncodedLogFrame {
    /// Position of the first entry.
    pub first: LogPosition,
    /// Position of the last entry.
    pub last: LogPosition,
    /// Bytes of the body before compression.
    pub plain_bytes: usize,
    /// The body.
    pub parts: Vec<StoredPart>,
}

/// Collects consecutive entries into one frame.
#[derive(Default)]
pub struct LogFrameBuilder {
    body: Vec<u8>,
    span: Option<(LogPosition, LogPosition)>,
}

impl LogFrameBuilder {
    /// Bytes collected so far.
    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    /// Whether the frame has space for `entry`. An empty frame takes any entry.
    pub fn fits(&self, entry: &LogEntry) -> bool {
        self.span.is_none()
            || self.body.len() + ENTRY_OVERHEAD + entry.body.len() <= FRAME_BYTES_MAX
    }

    /// Adds the next entry.
    pub fn push(&mut self, entry: &LogEntry) {
        if self.span.is_none() {
            self.body.reserve_exact(FRAME_BYTES_MAX.max(ENTRY_OVERHEAD + entry.body.len()));
        }
        self.span = Some((self.span.map_or(entry.position, |span| span.0), entry.position));
        let length = u32::try_from(entry.body.len()).expect("an entry is far below 4 GiB");
        self.body.extend_from_slice(&entry.position.term.to_le_bytes());
        self.body.extend_from_slice(&length.to_le_bytes());
        self.body.extend_from_slice(&entry.body);
    }

    /// Ends the frame and starts the next; `None` if it is empty.
    pub fn finish(&mut self, may_compress: bool) -> Option<EncodedLogFrame> {
        let (first, last) = self.span.take()?;
        let body = Bytes::from(std::mem::take(&mut self.body));
        let parts = encode_body(&body, may_compress);
        Some(EncodedLogFrame { first, last, plain_bytes: body.len(), parts })
    }
}

/// Decodes a body whose first entry has index `first`; `None` if it is malformed.
pub fn decode_entries(first: u64, body: &Bytes) -> Option<Vec<LogEntry>> {
    let mut entries = Vec::new();
    let mut at = 0;
    let mut index = first;
    while at < body.len() {
        let head = body.get(at..at + ENTRY_OVERHEAD)?;
        let term = u64::from_le_bytes(head[..8].try_into().ok()?);
        let len = usize::try_from(u32::from_le_bytes(head[8..].try_into().ok()?)).ok()?;
        at += ENTRY_OVERHEAD;
        if body.len() < at + len {
            return None;
        }
        entries.push(LogEntry {
            position: LogPosition { term, index },
            body: body.slice(at..at + len),
        });
        at += len;
        index = index.checked_add(1)?;
    }
    Some(entries)
}

/// Encodes a log position as the floor key and the journal store it.
pub fn encode_position(position: LogPosition) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&position.term.to_le_bytes());
    bytes[8..].copy_from_slice(&position.index.to_le_bytes());
    bytes
}

/// Decodes what `encode_position` made.
pub fn decode_position(bytes: &[u8]) -> Option<LogPosition> {
    let bytes: &[u8; 16] = bytes.try_into().ok()?;
    let (term, index) = bytes.split_at(8);
    Some(LogPosition {
        term: u64::from_le_bytes(term.try_into().ok()?),
        index: u64::from_le_bytes(index.try_into().ok()?),
    })
}
