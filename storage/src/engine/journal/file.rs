//! A journal's file: its name, its lock, and its creation and removal.

use super::JOURNAL_BYTES;
use crate::engine::files::{
    LockedFile, create_durably, disable_copy_on_write, failed, sync_concurrently, sync_directory,
    truncate_gradually,
};
use crate::engine::space::disk_space;
use crate::error::StorageError;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Not `.log`, which operators and cleanup jobs tend to delete.
const SUFFIX: &str = ".journal";
/// The extension of a journal that may hold acknowledged writes, but can't be replayed in full.
pub const DAMAGED_EXTENSION: &str = "journal.damaged";
/// The system's page size, or a divisor of it.
const PAGE_BYTES: usize = 4096;
/// The ids of one run differ only in these bits. The others tell its files from those of other
/// members, which may share a `--wal-dir`.
const COUNTER_BITS: u64 = (1 << 24) - 1;

/// An open journal file. Its lock keeps a process that opens a copy of the Db from removing it.
pub struct JournalFile {
    pub id: u64,
    pub path: PathBuf,
    pub file: LockedFile,
}

impl JournalFile {
    /// Creates the file in `directory`, filled with zeros and durable.
    pub fn create(directory: &Path, id: u64) -> io::Result<Self> {
        create_durably(directory)?;
        let directory = fs::canonicalize(directory)?;
        let path = directory.join(file_name(id));
        let mut options = OpenOptions::new();
        let file = options.create_new(true).read(true).write(true).mode(0o600).open(&path)?;
        disable_copy_on_write(&file);
        // Page by page: Linux would cache one large write as a single large folio, and count all of
        // it as written on each record.
        let mut pages = (0..JOURNAL_BYTES).step_by(PAGE_BYTES);
        let mut fill = || pages.try_for_each(|at| file.write_all_at(&[0; PAGE_BYTES], at));
        let directories = [Some(&*directory), directory.parent()].into_iter().flatten();
        let synced: Vec<Option<&Path>> = [None].into_iter().chain(directories.map(Some)).collect();
        let sync =
            |directory: &Option<&Path>| directory.map_or_else(|| file.sync_all(), sync_directory);
        check_lock(file.try_lock())
            .and_then(|()| fill())
            .and_then(|()| sync_concurrently(&synced, sync))
            .inspect_err(|_| remove(&path))?;
        Ok(Self { id, path, file: LockedFile::new(file) })
    }

    /// Opens the file of an earlier run. Only its owner may remove it.
    pub fn open(path: &Path, id: u64, is_owner: bool) -> io::Result<Self> {
        let file = File::options().read(true).write(is_owner).open(path)?;
        check_lock(if is_owner { file.try_lock() } else { file.try_lock_shared() })?;
        Ok(Self { id, path: path.into(), file: LockedFile::new(file) })
    }

    pub fn directory(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    pub(super) fn len(&self) -> u64 {
        self.file.metadata().map_or(0, |metadata| metadata.len())
    }

    /// Whether the file was unlinked, and would vanish with this process.
    pub fn is_lost(&self) -> bool {
        self.file.metadata().is_ok_and(|file| file.nlink() == 0)
    }

    /// Whether its disk stays far from low after these bytes. Nothing else watches a `--wal-dir`.
    pub fn has_space_for(&self, bytes: u64) -> bool {
        disk_space(self.directory()).is_none_or(|space| space.free >= 2 * space.low() + bytes)
    }

    /// Frees the blocks after `bytes`, which must hold nothing that is needed.
    pub(super) fn shrink_to(&self, bytes: u64) {
        let bytes = bytes.max(JOURNAL_BYTES);
        if self.len() > bytes
            && let Err(error) = self.file.set_len(bytes)
        {
            tracing::debug!(%error, "cannot shrink a journal");
        }
    }

    /// Removes the file. No durable Db may name it, or have a reference to it.
    pub fn remove(self) {
        let Self { path, file, .. } = self;
        // It must stay intact if someone has moved it away.
        if path.exists() {
            truncate_gradually(&file);
            // Some file systems cannot remove an open file.
            drop(file);
            remove(&path);
        }
    }
}

fn check_lock(locked: Result<(), TryLockError>) -> io::Result<()> {
    match locked {
        Err(TryLockError::WouldBlock) => Err(ErrorKind::ResourceBusy.into()),
        _ => Ok(()),
    }
}

/// Hands out the ids of one run's files. None is used twice, since `SYNCED` may still name it.
#[derive(Default)]
pub struct JournalIds(AtomicU64);

impl JournalIds {
    pub fn begin_with(&self, id: u64) {
        self.0.store(id, Ordering::Relaxed);
    }

    pub fn next(&self) -> u64 {
        let after = |id: u64| id & !COUNTER_BITS | id.wrapping_add(1) & COUNTER_BITS;
        after(self.0.update(Ordering::Relaxed, Ordering::Relaxed, after))
    }
}

/// Whether one run has made the files with these ids.
pub fn is_same_run(one: u64, other: u64) -> bool {
    one ^ other <= COUNTER_BITS
}

/// Removes the journals that are not `in_use`. With `runs`, it removes only those of the same run
/// as one of these ids, because other members may use the directory too.
pub fn remove_orphans(directory: &Path, in_use: &[u64], runs: Option<&[u64]>) {
    for (id, path) in list(directory) {
        let is_ours = runs.is_none_or(|runs| runs.iter().any(|run| is_same_run(*run, id)));
        if is_ours && !in_use.contains(&id) {
            remove(&path);
        }
    }
}

/// Renames the journals next to the Db, so that no start takes them for orphans.
pub fn keep_damaged(directory: &Path) -> Result<(), StorageError> {
    for (_, path) in list(directory) {
        let kept = path.with_extension(DAMAGED_EXTENSION);
        fs::rename(&path, &kept).map_err(failed("rename", &path))?;
        tracing::warn!(path = %kept.display(), "kept the journal; it may hold acknowledged writes");
    }
    sync_directory(directory).map_err(failed("sync", directory))
}

pub fn file_name(id: u64) -> String {
    format!("rusd-{id:016x}{SUFFIX}")
}

/// The journals in a directory, with their ids.
pub fn list(directory: &Path) -> Vec<(u64, PathBuf)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let journals = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        let id = u64::from_str_radix(name.strip_prefix("rusd-")?.strip_suffix(SUFFIX)?, 16).ok()?;
        (name == file_name(id)).then(|| (id, entry.path()))
    });
    journals.collect()
}

/// Removes an obsolete journal file. A failure is only logged.
fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "cannot remove an obsolete journal");
    }
}
