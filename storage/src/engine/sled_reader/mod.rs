//! Read-only parser for a sled 0.34 database.
//!
//! sled has no read-only mode. On open it overwrites everything after the first unreadable byte,
//! zeroes the segments that it considers free, and replaces its snapshot file. So a store is
//! verified here first, and sled opens only one that has passed. Offline commands never open sled.
//!
//! This reader must recover exactly what sled does. sled writes its page table to a snapshot file
//! on open, and every start compares the two tables.
//!
//! | module | purpose |
//! |---|---|
//! | `format` | the byte layout |
//! | `table` | the page table: which messages make up each page |
//! | `scrub` | verification while sled has the files open |
//! | `carve` | values in a damaged file |
//! | `tree` | keys and values |

pub mod carve;
mod format;
pub mod scrub;
mod table;
#[cfg(test)]
mod tests;
mod tree;

pub use format::SEGMENT_BYTES;

use super::files::failed;
use crate::error::StorageError;
use bytes::Bytes;
use format::{Page, Pointer, SEGMENT, Snapshot};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use tree::Value;

/// The name of `sled::Db`'s default tree.
pub const DEFAULT_TREE: &str = "__sled__default";
/// The page with the counter of sled's ids, without which sled doesn't open.
const COUNTER_PAGE: u64 = 1;

/// A database as sled would recover it.
pub struct SledReader {
    directory: PathBuf,
    file: DataFile,
    pages: Vec<Page>,
    foreign_snapshots: Vec<PathBuf>,
}

impl SledReader {
    /// Rebuilds the page table of the database in `directory`.
    pub fn open(directory: &Path) -> Result<Self, StorageError> {
        check_settings(&directory.join("conf"))?;
        let file = DataFile::open(directory.join("db"))?;
        let mut reader = Self {
            directory: directory.into(),
            file,
            pages: Vec::new(),
            foreign_snapshots: Vec::new(),
        };
        reader.load()?;
        reader.page(COUNTER_PAGE)?;
        Ok(reader)
    }

    /// Uses the newest snapshot that belongs to the file, or none. A copy that is unpacked over the
    /// directory replaces the file, but not the snapshots of later runs, which have other names.
    fn load(&mut self) -> Result<(), StorageError> {
        let mut paths = snapshot_paths(&self.directory)?;
        while let Some(path) = paths.pop() {
            let is_last = paths.is_empty();
            let loaded = table::rebuild(&self.file, read_snapshot(&path)?).and_then(|pages| {
                let Some(pages) = pages else { return Ok(false) };
                self.pages = pages;
                // With only one candidate, a page that doesn't match is damage, which scans find.
                let checked = if is_last { 0 } else { self.pages.len() as u64 };
                (0..checked).try_for_each(|id| self.page(id).map(drop)).map(|()| true)
            });
            match loaded {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(StorageError::Damaged { .. }) if !is_last => {}
                Err(error) => return Err(error),
            }
            self.foreign_snapshots.push(path);
        }
        self.pages = table::rebuild(&self.file, Snapshot::default())?.unwrap_or_default();
        Ok(())
    }

    /// The snapshot files that do not match the data file and must be removed before sled opens it.
    /// A truncated data file has such snapshots too, so the caller must rule that out.
    pub fn foreign_snapshots(&self) -> &[PathBuf] {
        &self.foreign_snapshots
    }

    /// Checks that sled, which has just opened the database, has recovered the same pages.
    pub fn check_recovery(&self) -> Result<(), StorageError> {
        let recovered =
            snapshot_paths(&self.directory)?.last().map(|path| read_snapshot(path)).transpose()?;
        if recovered.is_some_and(|recovered| recovered.pages == self.pages) {
            return Ok(());
        }
        let detail = "it has changed since it was verified. Check the disk, and start again".into();
        Err(StorageError::Io { action: "open", path: self.file.path.clone(), detail })
    }

    /// Reads a value that a scan has found at this offset. The caller verifies it.
    pub fn value(&self, offset: u64, bytes: usize) -> Result<Vec<u8>, StorageError> {
        let mut value = Vec::new();
        self.file.read(offset, bytes, &mut value)?;
        value.resize(bytes, 0);
        Ok(value)
    }

    /// The bodies of the messages of a page, verified.
    fn page(&self, id: u64) -> Result<Vec<Value>, StorageError> {
        let page = usize::try_from(id)
            .ok()
            .and_then(|id| self.pages.get(id))
            .ok_or_else(|| self.file.damaged_page(id, "it is missing"))?;
        let unreadable = |offset| {
            self.file.damaged(offset, "the checksum or the position of this message does not match")
        };
        page.iter()
            .map(|pointer| {
                self.file.message(id, *pointer)?.ok_or_else(|| unreadable(pointer.offset))
            })
            .collect()
    }
}

/// sled's file `db`, open for reading.
struct DataFile {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl DataFile {
    fn open(path: PathBuf) -> Result<Self, StorageError> {
        let file = File::open(&path).map_err(failed("open", &path))?;
        let bytes = file.metadata().map_err(failed("read", &path))?.len();
        Ok(Self { path, file, bytes })
    }

    /// Fills `buffer` with `bytes` from `offset` on, or with fewer at the end of the file.
    fn read(&self, offset: u64, bytes: usize, buffer: &mut Vec<u8>) -> Result<(), StorageError> {
        buffer.resize(self.bytes.saturating_sub(offset).min(bytes as u64) as usize, 0);
        self.file.read_exact_at(buffer, offset).map_err(|error| failed("read", &self.path)(error))
    }

    /// The body of a message of a page; `None` if something else is there.
    fn message(&self, page: u64, pointer: Pointer) -> Result<Option<Value>, StorageError> {
        let mut bytes = Vec::new();
        self.read(pointer.offset, pointer.bytes.min(SEGMENT) as usize, &mut bytes)?;
        let found = format::message(&bytes, format::segment_of(pointer.lsn));
        let message =
            found.filter(|found| (found.page, found.body.end as u64) == (page, pointer.bytes));
        Ok(message.map(|message| {
            bytes.resize(message.body.end, 0);
            Value {
                offset: pointer.offset + message.body.start as u64,
                bytes: Bytes::from(bytes).slice(message.body),
            }
        }))
    }

    fn damaged(&self, offset: u64, detail: &str) -> StorageError {
        StorageError::Damaged {
            path: self.path.clone(),
            what: format!("byte {offset}"),
            detail: detail.into(),
        }
    }

    fn damaged_page(&self, id: u64, detail: &str) -> StorageError {
        StorageError::Damaged {
            path: self.path.clone(),
            what: format!("page {id}"),
            detail: detail.into(),
        }
    }
}

/// Refuses settings with which sled wouldn't open the database. sled rewrites a file that is
/// missing or nearly empty, and ignores the checksum in its last four bytes.
fn check_settings(path: &Path) -> Result<(), StorageError> {
    match fs::read(path) {
        Ok(found) if are_settings_valid(&found) => Ok(()),
        Ok(_) => Err(StorageError::Damaged {
            path: path.into(),
            what: "settings".into(),
            detail: "they differ from rusd's".into(),
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed("read", path)(error)),
    }
}

fn are_settings_valid(found: &[u8]) -> bool {
    let expected =
        format!("segment_size: {SEGMENT_BYTES}\nuse_compression: false\nversion: 0.34\n");
    found.len() <= 8 || found[..found.len() - 4] == *expected.as_bytes()
}

/// The finished snapshot files, the newest last.
fn snapshot_paths(directory: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).map_err(failed("list", directory))? {
        let entry = entry.map_err(failed("list", directory))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with("snap.")
            && !name.ends_with(".generating")
            && !name.ends_with(".in___motion")
        {
            paths.push(entry.path());
        }
    }
    paths.sort_unstable();
    Ok(paths)
}

fn read_snapshot(path: &Path) -> Result<Snapshot, StorageError> {
    let damaged = || StorageError::Damaged {
        path: path.into(),
        what: "page table".into(),
        detail: "it can't be decoded".into(),
    };
    format::snapshot(&fs::read(path).map_err(failed("read", path))?).ok_or_else(damaged)
}
