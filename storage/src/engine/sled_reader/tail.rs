//! Follows the end of sled's log while sled writes it, to learn where each value is in the file.

use super::format::{self, Kind, MESSAGE_HEADER_MAX, SEGMENT, SEGMENT_BYTES, SEGMENT_HEADER};
use super::tree::{Value, values_of};
use bytes::Bytes;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Bytes read at a time. If the next message is not among them, the larger size is tried, which
/// holds the largest page.
const READ_BYTES: [usize; 2] = [256 << 10, SEGMENT_BYTES / 4];

/// A position in sled's log.
#[derive(Clone, Copy, Debug)]
pub struct LogTail {
    /// The LSN and the file offset of the segment.
    lsn: u64,
    offset: u64,
    /// Where the next message begins in it.
    at: usize,
}

impl LogTail {
    /// The start of the newest segment.
    pub fn newest(file: &File) -> Option<Self> {
        segments(file).max_by_key(|tail| tail.lsn)
    }

    /// Passes the values of all complete messages from here on to `visit`, oldest first. Returns
    /// whether there were any messages. An I/O error counts as the end of the log.
    pub fn advance(&mut self, file: &File, visit: &mut dyn FnMut(Value)) -> bool {
        let start = (self.lsn, self.at);
        loop {
            if self.is_segment_full() {
                match segments(file).find(|next| next.lsn == self.lsn + SEGMENT) {
                    Some(next) => *self = next,
                    None => break,
                }
            }
            if !READ_BYTES.into_iter().any(|bytes| self.read(file, bytes, visit)) {
                break;
            }
        }
        (self.lsn, self.at) != start
    }

    fn is_segment_full(&self) -> bool {
        self.at > SEGMENT_BYTES - MESSAGE_HEADER_MAX
    }

    /// Visits the messages within the next `bytes`. Returns false if there are none.
    fn read(&mut self, file: &File, bytes: usize, visit: &mut dyn FnMut(Value)) -> bool {
        let (from, segment) = (self.at, format::segment_of(self.lsn));
        let offset = self.offset + from as u64;
        let mut header = [0; MESSAGE_HEADER_MAX];
        if file.read_at(&mut header, offset).is_err()
            || !format::begins_message(&header, segment.clone())
        {
            return false;
        }
        let mut buffer = vec![0; bytes.min(SEGMENT_BYTES - from)];
        let Ok(length) = file.read_at(&mut buffer, offset) else { return false };
        let buffer = Bytes::from(buffer).slice(..length);
        while !self.is_segment_full() {
            let rest = buffer.slice(self.at - from..);
            let found = format::message(&rest, segment.clone());
            let Some(message) = found.filter(|found| found.body.end <= rest.len()) else { break };
            let offset = self.offset + (self.at + message.body.start) as u64;
            self.at =
                if message.kind == Kind::Cap { SEGMENT_BYTES } else { self.at + message.body.end };
            values_of(message.kind, &Value { offset, bytes: rest.slice(message.body) }, visit);
        }
        self.at > from
    }
}

/// The starts of all segments, from the end of the file, where the newest usually is.
fn segments(file: &File) -> impl Iterator<Item = LogTail> {
    let count = file.metadata().map_or(0, |file| file.len().div_ceil(SEGMENT));
    (0..count).rev().filter_map(|number| {
        let (mut header, offset) = ([0; SEGMENT_HEADER], number * SEGMENT);
        file.read_exact_at(&mut header, offset).ok()?;
        let (lsn, _) = format::segment_header(&header)?;
        Some(LogTail { lsn, offset, at: SEGMENT_HEADER })
    })
}
