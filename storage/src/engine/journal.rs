//! Write-ahead log (WAL), called the *journal*: the entries and votes acknowledged since the Db's
//! last sync, replayed after a crash (`replay.rs`). It is stored next to the Db or in `--wal-dir`.
//!
//! A response waits only for an fdatasync of this small file. The file is zero-filled at creation,
//! so a sync writes no metadata and takes about a quarter less time. The same data is inserted into
//! the Db afterwards, off the critical path, and the Db is synced once per several hundred writes.
//! That ends an *epoch*, and the journal restarts at offset 0.
//!
//! The frames of a large batch are *retained* instead: they stay in the file, which may grow for
//! them, and the Db gets only references (`journal/retained.rs`). Such a file cannot restart, so
//! the next epoch takes another one (`journal/pool.rs`).
//!
//! It uses direct I/O where the file system supports it (`direct.rs`).
//!
//! Only appended entries and votes are logged; the epoch ends before the log loses its newest
//! entries. So the Db holds a prefix of the journal, and replay only adds the rest. After a batch
//! that has bypassed the journal, the Db may also hold entries that the journal lacks.
//!
//! | bytes of a record | content |
//! |---|---|
//! | 0..4, 4..8 | crc32c of all that follows; length of the items |
//! | 8..16 | id of the journal |
//! | 16..24 | epoch. Only records of the Db's epoch are valid |
//! | 24..32 | number of the record in its epoch |
//! | 32..48 | commit position (term, index + 1; 0 = none) |
//! | 48.. | items: kind, length, then a vote (1), or term, index and an entry (2) or a frame (3) |
//!
//! Format 1 has no frames. Their position is that of the first entry, and each part of the body
//! follows as codec, length, bytes.
//!
//! The Db's key `journal` names the file while it may hold data. So the flag need not be repeated,
//! and startup fails if the file is missing, truncated, or older than `SYNCED` records.

mod file;
mod pool;
mod read;
mod retained;

pub use file::{
    DAMAGED_EXTENSION, JournalFile, JournalIds, file_name, is_same_run, keep_damaged, list,
    remove_orphans,
};
pub use pool::JournalPool;
pub use read::{JournalContents, carve, postdates, predates, read_file, verify};
pub use retained::{Reference, Retained};

use super::LogEntry;
use super::body::StoredPart;
use super::direct::{DirectWriter, WRITE_BYTES_MAX};
use super::entries::{EncodedLogFrame, encode_position};
use super::files::{allocate, is_out_of_space};
use crate::error::StorageError;
use crate::types::LogPosition;
use bytes::Bytes;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The key in the Db.
pub const KEY: &str = "journal";
const HEADER: usize = 48;
const VOTE: u8 = 1;
const ENTRY: u8 = 2;
const FRAME: u8 = 3;
/// Bytes of an item's kind and length, and of an entry's position.
const ITEM: usize = 5;
const POSITION: usize = 16;
/// The size of a file that has never grown. The Db grows about twice as fast (log and state) and is
/// synced after at most 1.6 MB of small batches, so a larger journal would rarely be used.
const JOURNAL_BYTES: u64 = 1 << 20;
/// A start reads the whole file into memory, so even one huge batch must not grow it further.
const GROWN_BYTES_MAX: u64 = 512 << 20;
/// The buffer shrinks back to this size after a large batch.
const BUFFER_BYTES: usize = 256 << 10;

/// The Db's *mark*, which names its journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRef {
    pub(super) id: u64,
    pub(super) epoch: u64,
    pub(super) path: PathBuf,
}

impl JournalRef {
    fn encode(&self) -> Vec<u8> {
        [&self.id.to_le_bytes()[..], &self.epoch.to_le_bytes(), self.path.as_os_str().as_bytes()]
            .concat()
    }

    /// Decodes the output of [`Self::encode`] or [`CLOSED`]; `None` for other bytes.
    pub(super) fn decode(bytes: &[u8]) -> Option<Option<Self>> {
        if bytes == CLOSED {
            return Some(None);
        }
        let (id, rest) = bytes.split_first_chunk()?;
        let (epoch, path) = rest.split_first_chunk()?;
        let path = std::ffi::OsString::from_vec(path.to_vec()).into();
        Some(Some(Self { id: u64::from_le_bytes(*id), epoch: u64::from_le_bytes(*epoch), path }))
    }
}

/// Identifies a record: journal id, epoch, record number.
pub type RecordId = [u64; 3];

/// The value of the key while there is no journal.
pub const CLOSED: &[u8] = &[];

/// The open journal, owned by the writer thread.
pub struct Journal {
    /// Each of its retained frames has a clone.
    file: Arc<JournalFile>,
    /// Direct I/O on the same file, if supported.
    direct: Option<DirectWriter>,
    /// Where the file's blocks end.
    allocated: u64,
    epoch: u64,
    /// Number of records in this epoch, and where the next one begins.
    records: u64,
    end: u64,
    /// The bytes of this epoch's large batches, and of the largest.
    large_bytes: u64,
    largest_bytes: u64,
    next: NextRecord,
}

/// A record that is being assembled. The parts of its frames are not copied.
struct NextRecord {
    /// All other bytes, beginning with room for the header.
    bytes: Vec<u8>,
    /// Each part, with the place in `bytes` where it belongs.
    parts: Vec<(usize, Bytes)>,
}

impl NextRecord {
    fn new() -> Self {
        Self { bytes: vec![0; HEADER], parts: Vec::new() }
    }

    fn len(&self) -> usize {
        self.bytes.len() + self.parts.iter().map(|(_, part)| part.len()).sum::<usize>()
    }

    /// The record's bytes from `start` on, which must be within the header.
    fn pieces(&self, mut start: usize) -> impl Iterator<Item = &[u8]> {
        let rest = &self.bytes[self.parts.last().map_or(start, |(at, _)| *at)..];
        let parts = (self.parts.iter()).flat_map(move |(at, part)| {
            [&self.bytes[std::mem::replace(&mut start, *at)..*at], part]
        });
        parts.chain([rest])
    }

    /// Fills in the header.
    fn seal(&mut self, record: RecordId, committed: Option<LogPosition>) -> io::Result<()> {
        let items = u32::try_from(self.len() - HEADER).map_err(|_| ErrorKind::FileTooLarge)?;
        let (term, index) = committed.map_or((0, 0), |at| (at.term, at.index + 1));
        self.bytes[4..8].copy_from_slice(&items.to_le_bytes());
        for (at, number) in record.into_iter().chain([term, index]).enumerate() {
            self.bytes[8 + at * 8..16 + at * 8].copy_from_slice(&number.to_le_bytes());
        }
        let checksum = self.pieces(4).fold(0, crc32c::crc32c_append);
        self.bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        Ok(())
    }
}

impl Journal {
    /// Creates the file in `directory`, preallocated and durable.
    pub fn create(directory: &Path, id: u64) -> io::Result<Self> {
        let file = JournalFile::create(directory, id)?;
        Ok(Self {
            direct: DirectWriter::open(&file.path),
            file: Arc::new(file),
            allocated: JOURNAL_BYTES,
            epoch: 0,
            records: 0,
            end: 0,
            large_bytes: 0,
            largest_bytes: 0,
            next: NextRecord::new(),
        })
    }

    /// The file that takes the records.
    pub fn file(&self) -> &JournalFile {
        &self.file
    }

    /// Whether this epoch has any record.
    pub fn has_records(&self) -> bool {
        self.records > 0
    }

    /// The bytes of this epoch's records.
    pub fn bytes(&self) -> u64 {
        self.end
    }

    /// The bytes of this epoch's largest batch, if it had a large one.
    pub fn largest_bytes(&self) -> u64 {
        self.largest_bytes
    }

    /// Whether any frame in the file is retained, or is still being read.
    pub fn has_references(&self) -> bool {
        Arc::strong_count(&self.file) > 1
    }

    /// The key's value to store before the next sync, which ends this epoch.
    pub fn next_mark(&self) -> Vec<u8> {
        self.file.mark(self.epoch + 1)
    }

    /// Like [`Self::next_mark`], if the next epoch takes another file.
    pub fn next_mark_in(&self, successor: &JournalFile) -> Vec<u8> {
        successor.mark(self.epoch + 1)
    }

    /// The key's value to store before the first record.
    pub fn first_mark(&self) -> Vec<u8> {
        self.file.mark(self.epoch)
    }

    /// Starts a new epoch. The Db must have been synced with [`Self::next_mark`].
    pub fn start_epoch(&mut self) {
        assert!(!self.has_references(), "a journal with retained frames is to be overwritten");
        (self.epoch, self.records, self.end) = (self.epoch + 1, 0, 0);
        (self.large_bytes, self.largest_bytes) = (0, 0);
    }

    /// Starts a new epoch in another file, and returns the old one with the bytes of its records.
    /// The Db must have been synced with [`Self::next_mark_in`].
    pub fn move_to(&mut self, successor: JournalFile) -> (Arc<JournalFile>, u64) {
        // An empty record tells an older copy of the Db, which names this file, that more has
        // followed. Nothing else depends on it.
        if let Err(error) = self.put_record([self.file.id, self.epoch + 1, 0], None, false, &|| ())
        {
            tracing::debug!(%error, "cannot mark the end of a journal");
        }
        self.direct = self.direct.take().and_then(|direct| direct.move_to(&successor.path));
        self.allocated = successor.len();
        let old = (std::mem::replace(&mut self.file, Arc::new(successor)), self.end);
        self.start_epoch();
        old
    }

    /// Closes the journal, and returns its file.
    pub fn into_file(self) -> Arc<JournalFile> {
        self.file
    }

    /// Removes a journal that was never used.
    pub fn remove(self) {
        Arc::into_inner(self.into_file()).expect("it has no retained frame").remove();
    }

    /// Whether a record with `item_bytes` of items fits without growth.
    pub fn fits(&self, item_bytes: usize) -> bool {
        self.end + (HEADER + item_bytes) as u64 <= JOURNAL_BYTES
    }

    /// Gets the blocks for a record that does not fit; false if there are none.
    pub fn grow_for(&mut self, item_bytes: usize) -> bool {
        let needed = self.end + (HEADER + item_bytes) as u64;
        if needed > GROWN_BYTES_MAX {
            return false;
        }
        if needed > self.allocated {
            let end = needed.next_multiple_of(JOURNAL_BYTES);
            let bytes = end - self.allocated;
            // On a file system without preallocation, the free space must do.
            if !self.file.has_space_for(bytes)
                || allocate(&self.file.file, self.allocated, bytes)
                    .is_err_and(|error| is_out_of_space(&error))
            {
                return false;
            }
            self.allocated = end;
        }
        true
    }

    /// The bytes by which the file has grown, if it holds no record.
    pub fn surplus_bytes(&self) -> u64 {
        if self.has_records() { 0 } else { self.allocated.saturating_sub(JOURNAL_BYTES) }
    }

    /// Frees the [`Self::surplus_bytes`].
    pub fn shrink(&mut self) {
        if self.surplus_bytes() > 0 {
            self.cut(&self.file, JOURNAL_BYTES);
            self.allocated = JOURNAL_BYTES;
        }
    }

    /// Shortens a file of this journal whose records all belong to earlier epochs.
    ///
    /// An older copy of the Db may name the file, and would take the cut for a torn write. So the
    /// file first gets an empty record that follows all those epochs, and precedes this one.
    fn cut(&self, file: &JournalFile, bytes: u64) {
        if file.len() <= bytes.max(JOURNAL_BYTES) {
            return;
        }
        if let Some(epoch) = self.epoch.checked_sub(1) {
            let mut record = NextRecord::new();
            let written = (record.seal([file.id, epoch, u64::MAX], None))
                .and_then(|()| file.file.write_all_at(&record.bytes, 0));
            if let Err(error) = written {
                tracing::debug!(%error, "cannot mark a journal as cut");
            }
        }
        file.shrink_to(bytes);
    }

    /// Counts a large batch that was written.
    pub fn count_large(&mut self, bytes: u64) {
        self.large_bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
    }

    /// Whether large batches would be at least `bytes_min` and half of this epoch, after one more
    /// record with these bytes of large and of small batches.
    pub fn is_mostly_large(&self, large: u64, small: u64, bytes_min: u64) -> bool {
        self.large_bytes + large >= bytes_min.max((self.end + large + small) / 2)
    }

    /// Adds a vote to the next record.
    pub fn add_vote(&mut self, vote: &[u8]) {
        self.next.bytes.extend_from_slice(&item_head(VOTE, vote.len()));
        self.next.bytes.extend_from_slice(vote);
    }

    /// Adds entries to the next record.
    pub fn add_entries(&mut self, entries: &[LogEntry]) {
        for LogEntry { position, body } in entries {
            self.next.bytes.extend_from_slice(&item_head(ENTRY, body.len()));
            self.next.bytes.extend_from_slice(&encode_position(*position));
            self.next.bytes.extend_from_slice(body);
        }
    }

    /// Adds a frame of entries to the next record.
    pub fn add_frame(&mut self, frame: &EncodedLogFrame) {
        self.next.bytes.extend_from_slice(&frame_head(frame));
        for part in &frame.parts {
            self.next.bytes.extend_from_slice(&part_head(part));
            self.next.parts.push((self.next.bytes.len(), part.bytes.clone()));
        }
    }

    /// Returns the references to these frames. They are the first items of the durable record that
    /// begins at `record_offset`.
    pub fn retain(&self, record_offset: u64, frames: &[EncodedLogFrame]) -> Vec<Arc<Retained>> {
        let mut retained = Vec::with_capacity(frames.len());
        let mut offset = record_offset + HEADER as u64;
        for frame in frames {
            let add = |sum, part: &StoredPart| {
                crc32c::crc32c_append(crc32c::crc32c_append(sum, &part_head(part)), &part.bytes)
            };
            let checksum = frame.parts.iter().fold(crc32c::crc32c(&frame_head(frame)), add);
            let bytes = frame_bytes(frame) as u64;
            let reference = Reference { journal: self.file.id, offset, bytes, checksum };
            retained.push(Arc::new(Retained { file: Arc::clone(&self.file), reference }));
            offset += bytes;
        }
        assert!(offset <= self.end, "a reference ends at {offset}, the journal at {}", self.end);
        retained
    }

    /// Whether anything was added to the next record.
    pub fn has_next(&self) -> bool {
        self.next.bytes.len() > HEADER
    }

    /// Makes the next record durable. It calls `progress` whenever the disk has taken a part of a
    /// large one, so that a disk with little bandwidth does not count as hung.
    pub fn write(
        &mut self,
        committed: Option<LogPosition>,
        without_sync: bool,
        progress: &dyn Fn(),
    ) -> io::Result<RecordId> {
        let record = [self.file.id, self.epoch, self.records];
        if without_sync {
            // Do not wait for the disk.
            self.direct = None;
        }
        self.end += self.put_record(record, committed, !without_sync, progress)?;
        self.records += 1;
        self.next.bytes.truncate(HEADER);
        self.next.bytes.shrink_to(BUFFER_BYTES);
        self.next.parts.clear();
        Ok(record)
    }

    /// Writes the next record at the end, and returns its length.
    fn put_record(
        &mut self,
        record: RecordId,
        committed: Option<LogPosition>,
        syncs: bool,
        progress: &dyn Fn(),
    ) -> io::Result<u64> {
        let length = self.next.len();
        self.next.seal(record, committed)?;
        if let Some(direct) = &mut self.direct {
            direct.write(self.next.pieces(0), length, self.end, progress)?;
        } else {
            let (mut at, mut written_back) = (self.end, self.end);
            for piece in self.next.pieces(0) {
                if syncs && at - written_back >= WRITE_BYTES_MAX as u64 {
                    rusd_sys::system().write_back(&self.file.file)?;
                    written_back = at;
                    progress();
                }
                self.file.file.write_all_at(piece, at)?;
                at += piece.len() as u64;
            }
        }
        if syncs {
            self.direct.as_ref().map_or_else(|| self.file.file.sync_data(), DirectWriter::sync)?;
        }
        Ok(length as u64)
    }
}

impl JournalFile {
    fn mark(&self, epoch: u64) -> Vec<u8> {
        JournalRef { id: self.id, epoch, path: self.path.clone() }.encode()
    }
}

fn item_head(kind: u8, length: usize) -> [u8; ITEM] {
    let [a, b, c, d] = u32::try_from(length).expect("an entry is far below 4 GiB").to_le_bytes();
    [kind, a, b, c, d]
}

fn frame_head(frame: &EncodedLogFrame) -> [u8; ITEM + POSITION] {
    let mut head = [0; ITEM + POSITION];
    head[..ITEM].copy_from_slice(&item_head(FRAME, frame_bytes(frame) - ITEM - POSITION));
    head[ITEM..].copy_from_slice(&encode_position(frame.first));
    head
}

fn part_head(part: &StoredPart) -> [u8; ITEM] {
    item_head(part.codec.number(), part.bytes.len())
}

/// Size of a vote in a record.
pub fn vote_bytes(vote: &[u8]) -> usize {
    ITEM + vote.len()
}

/// Size of these entries in a record.
pub fn entries_bytes(entries: &[LogEntry]) -> usize {
    entries.iter().map(|entry| ITEM + POSITION + entry.body.len()).sum()
}

/// Size of a frame in a record.
pub fn frame_bytes(frame: &EncodedLogFrame) -> usize {
    ITEM + POSITION + frame.parts.iter().map(|part| ITEM + part.bytes.len()).sum::<usize>()
}

/// Decodes the Db's key, which references the previous run's journal, if any.
pub fn decode_key(
    key: Option<Vec<u8>>,
    damaged: impl FnOnce() -> StorageError,
) -> Result<Option<JournalRef>, StorageError> {
    key.map_or(Ok(None), |bytes| JournalRef::decode(&bytes).ok_or_else(damaged))
}
