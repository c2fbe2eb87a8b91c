//! The on-disk format of sled 0.34: integers, segment headers, messages and snapshot files.
//!
//! | structure | layout |
//! |---|---|
//! | segment | header (CRC-32, LSN, newest stable LSN), then messages |
//! | message | CRC-32, kind, length, segment number, page id, body |
//! | snapshot file | stable LSN, active segment, the page table, length, CRC-32 |
//!
//! A log sequence number (LSN) is an offset in the logical log. Its file offset depends on where
//! its segment is.

use std::ops::Range;

/// The size of a segment. A page stays below a quarter of it, so that no blob file is made: 17
/// frames of 64 KiB are 1.06 MiB.
pub const SEGMENT_BYTES: usize = 8 << 20;
pub(super) const SEGMENT: u64 = SEGMENT_BYTES as u64;
pub(super) const SEGMENT_HEADER: usize = 20;
/// No message begins where fewer bytes than this are left of a segment.
pub(super) const MESSAGE_HEADER_MAX: usize = 32;
/// sled reads this much of a message at first, and takes bytes beyond the end of the file as zeros.
const FIRST_READ: usize = 128;

/// Reads values from the front of a slice. Every method returns `None` if the bytes run out.
pub(super) struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Cursor<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.at == self.bytes.len()
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.at..self.at.checked_add(count)?)?;
        self.at += count;
        Some(taken)
    }

    pub fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    fn fixed(&mut self, bytes: usize) -> Option<u64> {
        Some(self.take(bytes)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// A varint.
    pub fn number(&mut self) -> Option<u64> {
        match u64::from(self.byte()?) {
            small @ 0..=240 => Some(small),
            high @ 241..=248 => Some(240 + ((high - 241) << 8) + self.fixed(1)?),
            249 => Some(2288 + (self.fixed(1)? << 8) + self.fixed(1)?),
            length => self.fixed(length as usize - 247),
        }
    }

    /// The range of a length-prefixed byte string in the slice.
    pub fn range(&mut self) -> Option<Range<usize>> {
        let length = usize::try_from(self.number()?).ok()?;
        self.take(length).map(|_| self.at - length..self.at)
    }

    pub fn string(&mut self) -> Option<&'a [u8]> {
        self.range().map(|range| &self.bytes[range])
    }
}

/// The LSN of a segment, and the newest LSN that was written when the segment was begun.
pub(super) fn segment_header(bytes: &[u8; SEGMENT_HEADER]) -> Option<(u64, u64)> {
    let mut cursor = Cursor::new(bytes);
    if cursor.fixed(4)? != u64::from(!crc32fast::hash(&bytes[4..])) {
        return None;
    }
    let mut lsn = || cursor.fixed(8).map(|stored| stored.cast_signed() ^ i64::MAX);
    // The first segment has -1 as its stable LSN.
    Some((u64::try_from(lsn()?).ok()?, u64::try_from(lsn()?).unwrap_or(0)))
}

/// The type of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Nothing: its write was canceled.
    Canceled,
    /// Ends the segment.
    Cap,
    /// Frees a page.
    Free,
    /// Holds a whole page.
    Base,
    /// Holds one change of a page.
    Delta,
    /// A batch or a pointer to a blob file, neither of which rusd writes.
    Unsupported,
}

/// The header of a message.
pub(super) struct Message {
    pub kind: Kind,
    pub page: u64,
    /// Where the body is, from the first byte of the message. It may end beyond the given bytes.
    pub body: Range<usize>,
}

/// Decodes the message at the front of `bytes`, which end with the segment or the file. One that
/// isn't of these `segments` is left over from an earlier use of this part of the file.
pub(super) fn message(bytes: &[u8], segments: Range<u64>) -> Option<Message> {
    unverified_message(bytes, segments)
        .and_then(|(message, is_intact)| is_intact.then_some(message))
}

/// Like [`message`], but returns whether the checksum matches.
pub(super) fn unverified_message(bytes: &[u8], segments: Range<u64>) -> Option<(Message, bool)> {
    let mut padded = [0; FIRST_READ];
    let bytes = if bytes.len() < FIRST_READ {
        padded[..bytes.len()].copy_from_slice(bytes);
        &padded
    } else {
        bytes
    };
    let mut cursor = Cursor::new(bytes);
    let checksum = cursor.fixed(4)?;
    let kind = match cursor.byte()? {
        1 => Kind::Canceled,
        2 => Kind::Cap,
        4 => Kind::Free,
        5 | 6 | 8 => Kind::Base,
        10 => Kind::Delta,
        3 | 7 | 9 | 11 => Kind::Unsupported,
        _ => return None,
    };
    let (length, segment, page) =
        (usize::try_from(cursor.number()?).ok()?, cursor.number()?, cursor.number()?);
    if !segments.contains(&segment) {
        return None;
    }
    let header = cursor.at;
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(cursor.take(length)?);
    hasher.update(&bytes[4..header]);
    Some((
        Message { kind, page, body: header..cursor.at },
        checksum == u64::from(!hasher.finalize()),
    ))
}

/// A bound on the size of the message that begins with `head`, which is not verified.
pub(super) fn message_bytes_max(head: &[u8]) -> Option<usize> {
    usize::try_from(Cursor::new(head.get(5..)?).number()?).ok()?.checked_add(MESSAGE_HEADER_MAX)
}

/// The number of the segment that holds an LSN, as [`message`] takes it.
pub(super) fn segment_of(lsn: u64) -> Range<u64> {
    lsn / SEGMENT..lsn / SEGMENT + 1
}

/// Where a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pointer {
    pub lsn: u64,
    pub offset: u64,
    pub bytes: u64,
}

/// The messages of a page: its base and then its deltas. A free page has none.
pub(super) type Page = Vec<Pointer>;

/// The page table as it was at one LSN.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub lsn: u64,
    pub pages: Vec<Page>,
}

/// Decodes a snapshot file.
pub(super) fn snapshot(file: &[u8]) -> Option<Snapshot> {
    let (body, trailer) = file.split_last_chunk::<12>()?;
    if trailer[8..] != crc32fast::hash(body).to_le_bytes() {
        return None;
    }
    let mut cursor = Cursor::new(body);
    // Zero stands for "none", so the LSN is stored one higher.
    let lsn = u64::try_from(cursor.fixed(8)?.cast_signed()).ok()?.saturating_sub(1);
    let _active_segment = cursor.number()?;
    let inline = |cursor: &mut Cursor<'_>| {
        let lsn = cursor.fixed(8)?;
        (cursor.byte()? == 0).then_some((lsn, cursor.number()?))
    };
    let mut pages = Vec::new();
    while !cursor.is_empty() {
        let count = cursor.byte()?;
        if count == 0 {
            inline(&mut cursor)?;
        }
        let pointer = |_| {
            inline(&mut cursor)
                .and_then(|(lsn, offset)| Some(Pointer { lsn, offset, bytes: cursor.number()? }))
        };
        pages.push((0..count).map(pointer).collect::<Option<Page>>()?);
    }
    Some(Snapshot { lsn, pages })
}
