//! Write-ahead log (WAL), called the *journal*: the entries and votes acknowledged since the Db's
//! last sync, replayed after a crash (`replay.rs`). It is stored next to the Db or in `--wal-dir`.
//!
//! A response waits only for an fdatasync of this small file. The file is zero-filled at creation
//! and never grows, so a sync writes no metadata and takes about a quarter less time. The same data
//! is inserted into the Db afterwards, off the critical path, and the Db is synced once per several
//! hundred writes. The journal then restarts at offset 0.
//!
//! It uses direct I/O where the file system supports it (`direct.rs`).
//!
//! Only appended entries and votes are logged; the Db is synced before any other operation. So the
//! Db holds a prefix of the journal, and replay only adds the rest. After a crash during a large
//! batch it may also hold all of the journal, and more entries.
//!
//! | bytes of a record | content |
//! |---|---|
//! | 0..4, 4..8 | crc32c of all that follows; length of the items |
//! | 8..16 | id of the journal |
//! | 16..24 | epoch, advanced by each sync of the Db. Only records of the Db's epoch are valid |
//! | 24..32 | number of the record in its epoch |
//! | 32..48 | commit position (term, index + 1; 0 = none) |
//! | 48.. | items: kind, length, then a vote (1), or term, index and an entry (2) or a frame (3) |
//!
//! Format 1 has no frames. Their position is that of the first entry, and each part of the body
//! follows as codec, length, bytes.
//!
//! The Db's key `journal` names the file while it may hold data. So the flag need not be repeated,
//! and startup fails if the file is missing, truncated, or older than `SYNCED` records.

use super::LogEntry;
use super::body::{Codec, StoredPart, decode_body};
use super::direct::DirectWriter;
use super::files::{LockedFile, create_durably, disable_copy_on_write, failed, sync_directory};
use super::log::{EncodedLogFrame, decode_entries};
use crate::error::StorageError;
use crate::types::LogPosition;
use bytes::{Buf, Bytes};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The key in the Db.
pub const KEY: &str = "journal";
const HEADER: usize = 48;
const VOTE: u8 = 1;
const ENTRY: u8 = 2;
const FRAME: u8 = 3;
/// Not `.log`, which operators and cleanup jobs tend to delete.
const SUFFIX: &str = ".journal";
/// The extension of a journal that may hold acknowledged writes, but can't be replayed in full.
pub const DAMAGED_EXTENSION: &str = "journal.damaged";
/// Bytes of an item's kind and length, and of an entry's position.
const ITEM: usize = 5;
const POSITION: usize = 16;
/// The size of the file. The Db grows about twice as fast (log and state) and is synced after at
/// most 1.6 MB of small batches, so a larger journal would rarely be used.
const JOURNAL_BYTES: usize = 1 << 20;
/// What the items of one record may take.
pub const ITEM_BYTES_MAX: usize = JOURNAL_BYTES - HEADER;
/// The system's page size, or a divisor of it.
const PAGE_BYTES: usize = 4096;
/// The buffer shrinks back to this size after a large batch.
const BUFFER_BYTES: usize = 256 << 10;

/// The Db's reference to its journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalRef {
    pub(super) id: u64,
    epoch: u64,
    pub(super) path: PathBuf,
}

impl JournalRef {
    fn encode(&self) -> Vec<u8> {
        [&self.id.to_le_bytes()[..], &self.epoch.to_le_bytes(), self.path.as_os_str().as_bytes()]
            .concat()
    }

    /// Decodes the output of [`Journal::mark`] or [`CLOSED`]; `None` for other bytes.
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
    file: LockedFile,
    /// Direct I/O on the same file, if supported.
    direct: Option<DirectWriter>,
    path: PathBuf,
    id: u64,
    epoch: u64,
    /// Number of records in this epoch, and where the next one begins.
    records: u64,
    end: u64,
    /// The next record, preceded by spare bytes for its header.
    next: Vec<u8>,
}

impl Journal {
    /// Creates the file in `directory`, preallocated and durable.
    pub fn create(directory: &Path, id: u64) -> io::Result<Self> {
        create_durably(directory)?;
        let directory = fs::canonicalize(directory)?;
        let path = directory.join(file_name(id));
        let file = OpenOptions::new().create_new(true).write(true).mode(0o600).open(&path)?;
        disable_copy_on_write(&file);
        // The lock keeps a process that opens a copy of the Db from treating the file as orphaned.
        let locked = || {
            if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
                Err(ErrorKind::ResourceBusy.into())
            } else {
                Ok(())
            }
        };
        // Page by page: Linux would cache one large write as a single large folio, and count all of
        // it as written on each record.
        let mut pages = (0..JOURNAL_BYTES as u64).step_by(PAGE_BYTES);
        let mut fill = || pages.try_for_each(|at| file.write_all_at(&[0; PAGE_BYTES], at));
        let filled = locked().and_then(|()| fill()).and_then(|()| file.sync_all());
        let named = || {
            [Some(&*directory), directory.parent()]
                .into_iter()
                .flatten()
                .try_for_each(sync_directory)
        };
        filled.and_then(|()| named()).inspect_err(|_| remove(&path))?;
        let direct = DirectWriter::open(&path);
        Ok(Self {
            file: LockedFile::new(file),
            direct,
            path,
            id,
            epoch: 0,
            records: 0,
            end: 0,
            next: vec![0; HEADER],
        })
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether any record was written since the Db's last sync.
    pub fn has_records(&self) -> bool {
        self.records > 0
    }

    /// The key's value to store before the next sync, which ends this epoch.
    pub fn next_mark(&self) -> Vec<u8> {
        self.mark(self.epoch + 1)
    }

    /// The key's value to store before the first record.
    pub fn first_mark(&self) -> Vec<u8> {
        self.mark(self.epoch)
    }

    fn mark(&self, epoch: u64) -> Vec<u8> {
        JournalRef { id: self.id, epoch, path: self.path.clone() }.encode()
    }

    /// Starts a new epoch. The Db must have been synced with [`Self::next_mark`].
    pub fn start_epoch(&mut self) {
        (self.epoch, self.records, self.end) = (self.epoch + 1, 0, 0);
    }

    /// Whether a record with `item_bytes` of items fits in the rest of the file.
    pub fn fits(&self, item_bytes: usize) -> bool {
        self.end + (HEADER + item_bytes) as u64 <= JOURNAL_BYTES as u64
    }

    /// Adds a vote to the next record.
    pub fn add_vote(&mut self, vote: &[u8]) {
        self.begin_item(VOTE, vote.len());
        self.next.extend_from_slice(vote);
    }

    /// Adds entries to the next record.
    pub fn add_entries(&mut self, entries: &[LogEntry]) {
        for LogEntry { position, body } in entries {
            self.begin_item(ENTRY, body.len());
            self.add_position(*position);
            self.next.extend_from_slice(body);
        }
    }

    /// Adds a frame of entries to the next record.
    pub fn add_frame(&mut self, frame: &EncodedLogFrame) {
        self.begin_item(FRAME, frame_bytes(frame) - ITEM - POSITION);
        self.add_position(frame.first);
        for StoredPart { codec, bytes } in &frame.parts {
            self.begin_item(codec.number(), bytes.len());
            self.next.extend_from_slice(bytes);
        }
    }

    fn begin_item(&mut self, kind: u8, length: usize) {
        self.next.push(kind);
        let length = u32::try_from(length).expect("an entry is far below 4 GiB");
        self.next.extend_from_slice(&length.to_le_bytes());
    }

    fn add_position(&mut self, position: LogPosition) {
        self.next.extend_from_slice(&position.term.to_le_bytes());
        self.next.extend_from_slice(&position.index.to_le_bytes());
    }

    /// Whether anything was added to the next record.
    pub fn has_next(&self) -> bool {
        self.next.len() > HEADER
    }

    /// Makes the next record durable.
    pub fn write(
        &mut self,
        committed: Option<LogPosition>,
        without_sync: bool,
    ) -> io::Result<RecordId> {
        let items = u32::try_from(self.next.len() - HEADER).map_err(|_| ErrorKind::FileTooLarge)?;
        let (term, index) = committed.map_or((0, 0), |at| (at.term, at.index + 1));
        self.next[4..8].copy_from_slice(&items.to_le_bytes());
        let record = [self.id, self.epoch, self.records];
        for (at, number) in record.into_iter().chain([term, index]).enumerate() {
            self.next[8 + at * 8..16 + at * 8].copy_from_slice(&number.to_le_bytes());
        }
        let checksum = crc32c::crc32c(&self.next[4..]);
        self.next[..4].copy_from_slice(&checksum.to_le_bytes());
        match &mut self.direct {
            // Do not wait for the disk.
            _ if without_sync => self.file.write_all_at(&self.next, self.end)?,
            Some(direct) => {
                direct.write(&self.next, self.end)?;
                direct.sync()?;
            }
            None => {
                self.file.write_all_at(&self.next, self.end)?;
                self.file.sync_data()?;
            }
        }
        self.end += self.next.len() as u64;
        self.records += 1;
        self.next.truncate(HEADER);
        self.next.shrink_to(BUFFER_BYTES);
        Ok(record)
    }

    /// Whether the file was unlinked, and would vanish with this process.
    pub fn is_lost(&self) -> bool {
        self.file.metadata().is_ok_and(|file| file.nlink() == 0)
    }

    /// If the file is lost, creates a replacement in the same directory.
    pub fn lost(&self) -> Option<io::Result<Self>> {
        self.is_lost().then(|| {
            Self::create(self.path.parent().unwrap_or(Path::new(".")), self.id.wrapping_add(1))
        })
    }

    /// Removes the file. The Db must not reference it.
    pub fn remove(self) {
        let Self { file, direct, path, .. } = self;
        // Some file systems cannot remove an open file.
        drop((file, direct));
        if path.exists() {
            remove(&path);
        }
    }
}

/// Removes orphaned journals next to the Db, left by an interrupted startup. The directory is
/// locked, so they cannot belong to another process.
pub fn remove_orphans(directory: &Path) {
    for path in list(directory) {
        remove(&path);
    }
}

/// Renames the journals next to the Db, so that no start takes them for orphans.
pub fn keep_damaged(directory: &Path) -> Result<(), StorageError> {
    for path in list(directory) {
        let kept = path.with_extension(DAMAGED_EXTENSION);
        fs::rename(&path, &kept).map_err(failed("rename", &path))?;
        tracing::warn!(path = %kept.display(), "kept the journal; it may hold acknowledged writes");
    }
    sync_directory(directory).map_err(failed("sync", directory))
}

pub fn file_name(id: u64) -> String {
    format!("rusd-{id:016x}{SUFFIX}")
}

/// The journals in a directory.
pub fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let is_journal = |name: &std::ffi::OsStr| {
        let id = name.to_str().and_then(|name| name.strip_prefix("rusd-")?.strip_suffix(SUFFIX));
        id.is_some_and(|id| id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    entries.filter(|entry| is_journal(&entry.file_name())).map(|entry| entry.path()).collect()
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

/// Removes an obsolete journal file. A failure is only logged.
pub fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove an obsolete journal");
    }
}

/// The contents of a journal.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct JournalContents {
    records: u64,
    pub(super) vote: Option<Bytes>,
    pub(super) entries: Vec<LogEntry>,
    pub(super) committed: Option<LogPosition>,
    /// Why acknowledged records are missing, if any are.
    pub(super) lost: Option<String>,
}

/// The five integers of a record's header, and its items.
type RawRecord = ([u64; 5], Bytes);

/// Returns the record that begins at `at`, if one does.
fn record_at(file: &Bytes, at: usize) -> Option<RawRecord> {
    let header = file.get(at..at + HEADER)?;
    let length = u32::from_le_bytes(header[4..8].try_into().expect("four bytes")) as usize;
    let end = (at + HEADER).checked_add(length).filter(|end| *end <= file.len())?;
    let checksum = crc32c::crc32c(&file[at + 4..end]);
    let number =
        |from: usize| u64::from_le_bytes(header[from..from + 8].try_into().expect("eight bytes"));
    (header[..4] == checksum.to_le_bytes())
        .then(|| ([8, 16, 24, 32, 40].map(number), file.slice(at + HEADER..end)))
}

/// Reads the records of an epoch, and returns them with their end offset. The first incomplete
/// record is a torn write and was never acknowledged, since the next starts only once it is
/// durable. So if a later one exists, this one is corrupt or the Db was rolled back.
fn read(file: &Bytes, id: u64, epoch: u64) -> (JournalContents, usize) {
    let (mut at, mut found) = (0, JournalContents::default());
    while let Some(([journal_id, record_epoch, number, term, next], items)) = record_at(file, at) {
        if (journal_id, record_epoch, number) != (id, epoch, found.records) || !found.take(&items) {
            break;
        }
        at += HEADER + items.len();
        found.records += 1;
        let committed = next.checked_sub(1).map(|index| LogPosition { term, index });
        found.committed = found.committed.max(committed);
    }
    (found, at)
}

/// The entries in all intact records of the newest epoch, and the last of those records.
pub fn carve(file: &Bytes) -> (Vec<LogEntry>, Option<RecordId>) {
    let mut records = std::collections::BTreeMap::new();
    let mut at = 0;
    while let Some(header) = file.get(at..at + HEADER) {
        // An epoch has far fewer than 2^16 records. This spares most bytes a checksum.
        let is_plausible = header[26..32] == [0; 6] && header[8..16] != [0; 8];
        let found = is_plausible.then(|| record_at(file, at)).flatten();
        at += found.as_ref().map_or(1, |(_, items)| HEADER + items.len());
        records.extend(found.map(|([id, epoch, number, ..], items)| ([id, epoch, number], items)));
    }
    let last = records.keys().next_back().copied();
    let [id, epoch, _] = last.unwrap_or_default();
    let mut contents = JournalContents::default();
    for (_, items) in records.range([id, epoch, 0]..) {
        contents.take(items);
    }
    (contents.entries, last)
}

/// Whether the file has a newer record at or after offset `end`.
fn has_later_records(file: &Bytes, end: usize, [id, epoch, records]: RecordId) -> bool {
    let (bytes, name) = (&file[..], id.to_le_bytes());
    // The journal id is at offset 8 of each record.
    let ids = (end + 8..bytes.len())
        .filter(|at| bytes[*at] == name[0] && bytes[*at..].starts_with(&name));
    ids.filter_map(|at| record_at(file, at - 8))
        .any(|([_, record_epoch, number, ..], _)| (record_epoch, number) >= (epoch, records))
}

impl JournalContents {
    /// Decodes a record's items. Returns false if they are malformed.
    fn take(&mut self, items: &Bytes) -> bool {
        let mut at = 0;
        while at < items.len() {
            let Some(head) = items.get(at..at + ITEM) else { return false };
            let length = u32::from_le_bytes(head[1..].try_into().expect("four bytes")) as usize;
            let (kind, begin) = (head[0], at + ITEM);
            let begin = if kind == VOTE { begin } else { begin + POSITION };
            if items.len() < begin + length {
                return false;
            }
            // Copied, so that a small vote does not keep the whole buffer alive.
            let body = Bytes::copy_from_slice(&items[begin..begin + length]);
            let number = |from: usize| {
                u64::from_le_bytes(items[from..from + 8].try_into().expect("eight bytes"))
            };
            match kind {
                VOTE => self.vote = Some(body),
                ENTRY => self.entries.push(LogEntry {
                    position: LogPosition { term: number(at + 5), index: number(at + 13) },
                    body,
                }),
                FRAME => match decode_frame(number(at + 13), body) {
                    Some(entries) => self.entries.extend(entries),
                    None => return false,
                },
                _ => return false,
            }
            at = begin + length;
        }
        true
    }
}

/// The entries of a frame item, of which the first has index `first`; `None` if it is malformed.
fn decode_frame(first: u64, mut item: Bytes) -> Option<Vec<LogEntry>> {
    let mut parts = Vec::new();
    while !item.is_empty() {
        let codec = Codec::from_number(item.try_get_u8().ok()?)?;
        let length = item.try_get_u32_le().ok()? as usize;
        parts.push(StoredPart {
            codec,
            bytes: (length <= item.len()).then(|| item.split_to(length))?,
        });
    }
    decode_entries(first, &decode_body(parts)?)
}

/// Decodes the Db's key, which references the previous run's journal, if any.
pub fn decode_key(
    key: Option<Vec<u8>>,
    damaged: impl FnOnce() -> StorageError,
) -> Result<Option<JournalRef>, StorageError> {
    key.map_or(Ok(None), |bytes| JournalRef::decode(&bytes).ok_or_else(damaged))
}

/// Whether the file predates the given record. Since that was written, the file has started with a
/// record of the same or a later epoch.
fn predates(file: &Bytes, [id, epoch, _]: RecordId) -> bool {
    match record_at(file, 0) {
        Some(([journal_id, record_epoch, ..], _)) => journal_id != id || record_epoch < epoch,
        None => file.iter().all(|byte| *byte == 0),
    }
}

/// Whether a journal in use holds all records up to `last_durable`. Later ones may be half written.
pub fn is_intact(file: &Bytes, mark: &JournalRef, last_durable: Option<RecordId>) -> bool {
    let has_records = |last @ [id, epoch, number]: RecordId| {
        id != mark.id
            || !predates(file, last)
                && (epoch != mark.epoch || number < read(file, id, epoch).0.records)
    };
    file.len() >= JOURNAL_BYTES && last_durable.is_none_or(has_records)
}

/// Reads the previous run's journal at `path` and checks that it is complete.
pub fn read_file(
    path: &Path,
    mark: &JournalRef,
    last_durable: Option<RecordId>,
    without_sync: bool,
) -> Result<JournalContents, StorageError> {
    let opened = File::open(path).and_then(|file| match file.try_lock_shared() {
        Err(TryLockError::WouldBlock) => Err(ErrorKind::ResourceBusy.into()),
        _ => Ok(file),
    });
    let file = match opened {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok(JournalContents {
                lost: Some(error.to_string()),
                ..JournalContents::default()
            });
        }
        // In use by another process, or not accessible.
        Err(error) => return Err(failed("read the journal", path)(error)),
    };
    let mut bytes = Vec::new();
    // On a read error, keep what precedes the bad sector.
    let failure = file.take(JOURNAL_BYTES as u64).read_to_end(&mut bytes).err();
    let bytes = Bytes::from(bytes);
    let (mut found, end) = read(&bytes, mark.id, mark.epoch);
    let had_more = last_durable.is_some_and(|[id, epoch, number]| {
        (id, epoch) == (mark.id, mark.epoch) && number >= found.records
    });
    // Without syncs, writes may reach the disk out of order.
    if had_more
        || !without_sync && has_later_records(&bytes, end, [mark.id, mark.epoch, found.records])
    {
        found.lost = Some(format!("{} records can be read, and there were more", found.records));
    } else if let Some(error) = failure {
        found.lost = Some(error.to_string());
    } else if bytes.len() < JOURNAL_BYTES {
        found.lost = Some(format!("it has {} of its {JOURNAL_BYTES} bytes", bytes.len()));
    } else if last_durable
        .is_some_and(|last_durable| last_durable[0] == mark.id && predates(&bytes, last_durable))
    {
        found.lost = Some("it is an older copy".into());
    }
    Ok(found)
}
