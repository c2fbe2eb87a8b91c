//! The durability watermark file `SYNCED`, which detects a lost tail of the Db or the journal.
//!
//! Each field is written after the fact that it records and is synced in the background
//! (`checkpoint.rs`). After a power cut a field may be stale, but never ahead. Each is followed by
//! its CRC-32C.
//!
//! | offset | field |
//! |---|---|
//! | 0 | sequence number of the newest durable insertion, not counting the journal's key |
//! | 16 | the newest durable record of the journal: id, epoch, number |
//! | 48 | sequence number of the newest durable insertion of any kind |
//! | 64 | a committed log position: term, index |
//!
//! Releases without a journal read only the first field, and must be able to find its insertion.

use super::Disk;
use crate::engine::files::failed;
use crate::engine::journal::RecordId;
use crate::error::StorageError;
use crate::types::LogPosition;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const DATA_SEQUENCE_AT: usize = 0;
/// A byte between two fields, which is always 0.
const UNUSED_AT: u64 = 12;
const JOURNAL_RECORD_AT: usize = 16;
const SEQUENCE_AT: usize = 48;
const COMMITTED_AT: usize = 64;
/// The fields are within one sector.
const FILE_BYTES_MAX: u64 = 512;

/// The file's content when the Db was opened.
#[derive(Clone, Copy, Default)]
pub struct Synced {
    sequence: Option<u64>,
    /// The newest record of the journal that is known to be durable.
    pub journal_record: Option<RecordId>,
    /// The newest position that is known to be committed. The local log may lack it.
    pub committed: Option<LogPosition>,
}

impl Synced {
    pub fn read(directory: &Path) -> Result<Self, StorageError> {
        let (path, mut bytes) = (directory.join("SYNCED"), Vec::new());
        match File::open(&path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(failed("read", &path)(error));
            }
            _ => {}
        }
        let sequence = field(&bytes, DATA_SEQUENCE_AT);
        if sequence.is_none() && bytes.first_chunk().is_some_and(|first| *first != [0; 12]) {
            tracing::warn!(path = %path.display(), "ignored: its checksum does not match");
        }
        Ok(Self {
            sequence: sequence.max(field(&bytes, SEQUENCE_AT)).map(|[sequence]| sequence),
            journal_record: field(&bytes, JOURNAL_RECORD_AT),
            committed: field(&bytes, COMMITTED_AT).map(|[term, index]| LogPosition { term, index }),
        })
    }
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u64; N]> {
    let (numbers, checksum) = bytes.get(at..at + N * 8 + 4)?.split_at(N * 8);
    let number = |at: usize| {
        u64::from_le_bytes(numbers[at * 8..at * 8 + 8].try_into().expect("eight bytes"))
    };
    (checksum == crc32c::crc32c(numbers).to_le_bytes()).then(|| std::array::from_fn(number))
}

/// The file, open for writing. It doesn't keep the Db open.
pub struct SyncedFile(Arc<File>);

impl SyncedFile {
    /// An old field is still correct, so a failure does no harm.
    fn write(&self, at: usize, numbers: &[u64]) {
        let mut bytes: Vec<u8> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        if let Err(error) = self.0.write_all_at(&bytes, at as u64) {
            tracing::debug!(%error, "SYNCED not written");
        }
    }

    /// Records a committed position.
    pub fn note_committed(&self, committed: LogPosition) {
        self.write(COMMITTED_AT, &[committed.term, committed.index]);
    }

    /// Makes the device write the file, without changing a field.
    pub fn probe(&self) {
        if self.0.write_all_at(&[0], UNUSED_AT).is_ok() {
            self.sync();
        }
    }

    /// Makes the fields durable.
    pub fn sync(&self) {
        if let Err(error) = self.0.sync_data() {
            tracing::debug!(%error, "SYNCED not synced");
        }
    }
}

impl Disk {
    /// The content of `SYNCED` at open. Call it before the Db becomes writable.
    pub fn synced(&self) -> Synced {
        self.stored.read().as_ref().map(|stored| stored.synced).unwrap_or_default()
    }

    /// The file `SYNCED` of a writable Db.
    pub fn synced_file(&self) -> SyncedFile {
        SyncedFile(Arc::clone(&self.writable().watermark))
    }

    /// Checks that the newest insertion found is not older than the watermark in `SYNCED`. Call it
    /// after reading both rings and all keys.
    pub fn check_watermark(&self) -> Result<(), StorageError> {
        let found = self.sequence.load(Ordering::Relaxed);
        let foreign = self
            .stored
            .read()
            .as_ref()
            .and_then(|stored| stored.reader.foreign_snapshots().first().cloned());
        let detail = match (self.synced().sequence, foreign) {
            (Some(synced), _) if found < synced => {
                format!("{synced} changes were durable, the newest that can be read is {found}")
            }
            // Only SYNCED distinguishes an older copy of the directory from a truncated file.
            (None, Some(foreign)) => format!("{} lists pages that aren't there", foreign.display()),
            _ => return Ok(()),
        };
        Err(StorageError::Damaged {
            path: self.file_path(),
            what: "the newest frames".into(),
            detail,
        })
    }

    /// Writes the newest sequence numbers to `SYNCED`. Call it after a sync and before the next
    /// insert, but after the sync's completions: a delay is harmless.
    pub fn raise_watermark(&self) {
        if !self.without_sync {
            let file = self.synced_file();
            file.write(DATA_SEQUENCE_AT, &[self.data_sequence.load(Ordering::Relaxed)]);
            file.write(SEQUENCE_AT, &[self.sequence.load(Ordering::Relaxed)]);
        }
    }

    /// Notes the newest durable record of the journal.
    pub fn note_journal_record(&self, record: RecordId) {
        if !self.without_sync {
            self.synced_file().write(JOURNAL_RECORD_AT, &record);
        }
    }
}
