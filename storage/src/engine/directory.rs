//! Layout of the member directory: the lock, the format version, and the pointer to the current
//! sled Db.
//!
//! | file | purpose |
//! |---|---|
//! | `LOCK` | held (flock) while a process uses the directory |
//! | `FORMAT` | storage format, see `format.rs` |
//! | `CURRENT` | name of the Db directory in use; replaced by one durable rename |
//! | `db-N/` | a sled Db; all but the current one are partial snapshots, removed at startup |
//! | `state-N/` | segments; likewise, all but those that the current Db names |

use super::files::{
    LockedFile, create_durably, failed, lock, lock_shared, restrict, sync_directory, write_durably,
};
use super::format::Format;
use super::options::Options;
use super::space::free_bytes;
use super::store_path::StorePath;
use crate::error::StorageError;
use crate::measure::Stopwatch;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The locked member directory.
pub struct Directory {
    path: StorePath,
    lock: Option<LockedFile>,
    format: Format,
    /// Numbers of the partial Dbs that are being filled, or that wait for the switch to them.
    live: Arc<Mutex<HashSet<u64>>>,
    removals: Arc<RecentRemovals>,
    /// The number of the current Db's segment directory; 0 if it has none.
    current_segments: AtomicU64,
}

/// Recently removed Dbs. The file system may free their blocks some time after the unlink.
#[derive(Default)]
pub struct RecentRemovals(Mutex<HashMap<PathBuf, (u64, Option<Stopwatch>)>>);

/// How long reclaiming a removed Db's space may take.
const RECLAIM_DELAY: Duration = Duration::from_secs(3);

impl RecentRemovals {
    /// Removes a Db, whose space counts as free from now on.
    pub fn remove(&self, path: &Path) -> std::io::Result<()> {
        let bytes = allocated_bytes(path);
        self.0.lock().insert(path.to_path_buf(), (bytes, None));
        let removed = fs::remove_dir_all(path);
        self.0.lock().insert(path.to_path_buf(), (bytes, Some(Stopwatch::start())));
        removed
    }

    fn bytes(&self) -> u64 {
        let mut removals = self.0.lock();
        removals.retain(|_, (_, gone)| gone.is_none_or(|gone| gone.elapsed() < RECLAIM_DELAY));
        removals.values().map(|(bytes, _)| bytes).sum()
    }
}

fn allocated_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

/// The number in the name of a Db's or a segment directory.
fn number_of(entry: &fs::DirEntry) -> Option<u64> {
    let name = entry.file_name().into_string().ok()?;
    name.strip_prefix("db-").or(name.strip_prefix("state-"))?.parse().ok()
}

/// Keeps a partial Db from being removed as a leftover.
pub struct InUseGuard {
    number: u64,
    live: Arc<Mutex<HashSet<u64>>>,
}

impl Drop for InUseGuard {
    fn drop(&mut self) {
        self.live.lock().remove(&self.number);
    }
}

/// Which Db is current.
pub enum Current {
    /// There is none yet. The caller creates the Db with this number and then calls `complete`.
    Create(u64),
    /// The Db with this number exists and is complete.
    Open(u64),
}

impl Directory {
    /// Locks the directory, checks the format and returns which Db to open. Unless it is
    /// `read_only`, a directory without a store is created (0700) and marked. Nothing is removed.
    pub fn open(path: &Path, options: &Options) -> Result<(Self, Current), StorageError> {
        let read_only = options.read_only;
        let lock = if read_only {
            lock_shared(path)?
        } else {
            create_durably(path).map_err(failed("create", path))?;
            restrict(path);
            Some(lock(path)?)
        };
        let directory = Self {
            path: StorePath::new(path),
            lock,
            format: Format::read(path, options)?,
            live: Arc::default(),
            removals: Arc::default(),
            current_segments: AtomicU64::new(0),
        };
        let current = directory.find_current(read_only)?;
        Ok((directory, current))
    }

    /// Removes every Db but `current`, which has been verified.
    pub fn remove_others(&self, current: Option<u64>) -> Result<(), StorageError> {
        // CURRENT may not be durable yet, and the Db that it replaced must stay until it is.
        sync_directory(&self.path).map_err(failed("sync", &self.path))?;
        self.remove_all_but(current.as_slice(), &self.live.lock())
    }

    /// The path of the member directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory was renamed.
    pub fn moved_to(&self, path: &Path) {
        self.path.moved_to(path);
    }

    /// The path of Db `number`.
    pub fn db(&self, number: u64) -> PathBuf {
        self.path.join(format!("db-{number}"))
    }

    /// The path of the segments that were created with Db `number`.
    pub fn segments(&self, number: u64) -> PathBuf {
        self.path.join(format!("state-{number}"))
    }

    /// Records the segment directory of the current Db, which is then kept.
    pub fn use_segments(&self, number: Option<u64>) {
        self.current_segments.store(number.unwrap_or(0), Ordering::Release);
    }

    /// The directories of Dbs and segments with their numbers, except the current segments.
    fn list(&self) -> std::io::Result<impl Iterator<Item = (u64, PathBuf)> + use<>> {
        let current = self.segments(self.current_segments.load(Ordering::Acquire));
        let entries = fs::read_dir(&self.path)?.flatten();
        let numbered = entries.filter_map(|entry| Some((number_of(&entry)?, entry.path())));
        Ok(numbered.filter(move |(_, path)| path.file_name() != current.file_name()))
    }

    /// Bytes available to this process on the directory's file system; `None` if unknown.
    pub fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.path)
    }

    fn find_current(&self, read_only: bool) -> Result<Current, StorageError> {
        if self.format.has_store() {
            return self.read_pointer().map(Current::Open);
        }
        if !self.format.exists() {
            self.refuse_leftovers()?;
        }
        if !read_only {
            self.format.set_creating(&self.path, true)?;
        }
        Ok(Current::Create(1))
    }

    /// FORMAT is the first file that is written. If it is missing, a Db that is here may hold data,
    /// so opening is refused; otherwise the Db could be taken for a partial one and removed.
    fn refuse_leftovers(&self) -> Result<(), StorageError> {
        let entries = fs::read_dir(&self.path).map_err(failed("list", &self.path))?;
        let is_leftover =
            |entry: &fs::DirEntry| entry.file_name() == "CURRENT" || number_of(entry).is_some();
        let first = entries.flatten().filter(is_leftover).map(|entry| entry.path()).min();
        let Some(path) = first else { return Ok(()) };
        let detail = "the FORMAT file is missing".into();
        Err(StorageError::Damaged { path, what: "storage format".into(), detail })
    }

    fn read_pointer(&self) -> Result<u64, StorageError> {
        let number = self.read_current()?;
        let path = self.db(number).join("db");
        match fs::metadata(&path) {
            Ok(found) if found.is_file() => Ok(number),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Err(failed("open", &path)(error))
            }
            _ => Err(self.damaged_pointer(format!("db-{number} holds no database"))),
        }
    }

    fn damaged_pointer(&self, detail: String) -> StorageError {
        StorageError::Damaged {
            path: self.path.join("CURRENT"),
            what: "pointer to the current Db".into(),
            detail,
        }
    }

    /// The number that CURRENT names.
    fn read_current(&self) -> Result<u64, StorageError> {
        let path = self.path.join("CURRENT");
        let damaged = |detail| self.damaged_pointer(detail);
        let text = fs::read_to_string(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::InvalidData => damaged(error.to_string()),
            _ => failed("read", &path)(error),
        })?;
        let (name, sum) = text
            .strip_suffix('\n')
            .and_then(|text| text.split_once(' '))
            .ok_or_else(|| damaged(format!("{text:?}")))?;
        if sum != format!("{:08x}", crc32c::crc32c(name.as_bytes())) {
            return Err(damaged(format!("{text:?}")));
        }
        name.strip_prefix("db-")
            .and_then(|number| number.parse().ok())
            .ok_or_else(|| damaged(format!("{text:?}")))
    }

    /// Whether CURRENT names Db `number`.
    pub fn is_current(&self, number: u64) -> bool {
        self.read_pointer().is_ok_and(|named| named == number)
    }

    /// Makes Db `number` current by one durable rename.
    pub fn point_to(&self, number: u64) -> Result<(), StorageError> {
        let [(path, text), _] = self.pointers(number);
        write_durably(&path, &text)
    }

    /// The paths and contents of CURRENT and FORMAT while Db `number` is current.
    pub fn pointers(&self, number: u64) -> [(PathBuf, String); 2] {
        let name = format!("db-{number}");
        let text = format!("{name} {:08x}\n", crc32c::crc32c(name.as_bytes()));
        [(self.path.join("CURRENT"), text), self.format.file(&self.path)]
    }

    /// Whether the path still leads to the directory that this process has locked.
    pub fn is_in_place(&self) -> bool {
        let Some(Ok(held)) = self.lock.as_ref().map(|lock| lock.metadata()) else { return false };
        match fs::metadata(self.path.join("LOCK")) {
            Ok(named) => (named.dev(), named.ino()) == (held.dev(), held.ino()),
            Err(_) => held.nlink() == 0 && self.path.is_dir(),
        }
    }

    /// Records that the first Db exists and that CURRENT points to it. From then on a missing
    /// pointer is reported as damage.
    pub fn complete(&self) -> Result<(), StorageError> {
        self.format.set_creating(&self.path, false)
    }

    /// The storage format.
    pub fn format(&self) -> &Format {
        &self.format
    }

    /// Records in FORMAT that a journal may hold the newest writes.
    pub fn set_journal_flag(&self) -> Result<(), StorageError> {
        self.format.set_journal(&self.path)
    }

    /// Clears the journal's flags in FORMAT, but not that for references if the log has any. On
    /// failure the next start clears them.
    pub fn clear_journal_flag(&self, has_references: bool) {
        if let Err(error) = self.format.clear_journal(&self.path, has_references) {
            tracing::warn!(%error, "cannot clear the journal flag in FORMAT; earlier releases will refuse this \
                 directory");
        }
    }

    /// Marks Db `number` as being filled, until the returned guard is dropped.
    pub fn live(&self, number: u64) -> InUseGuard {
        self.live.lock().insert(number);
        InUseGuard { number, live: Arc::clone(&self.live) }
    }

    /// The handle for removing Dbs while accounting for their space.
    pub fn removals(&self) -> Arc<RecentRemovals> {
        Arc::clone(&self.removals)
    }

    /// The highest Db number in the directory, including leftovers.
    pub fn highest(&self) -> u64 {
        self.list().into_iter().flatten().map(|(number, _)| number).max().unwrap_or(0)
    }

    /// Bytes used by the other Dbs, which are being filled or removed.
    pub fn other_db_bytes(&self, db: &Path) -> u64 {
        let others = self.list().into_iter().flatten().filter(|(_, path)| path != db);
        let others: u64 = others.map(|(_, path)| allocated_bytes(&path)).sum();
        // Read second, so that a Db removed in between is not missed by both.
        others + self.removals.bytes()
    }

    /// Removes every Db except the one that `current` returns and those being filled: a snapshot
    /// may arrive while the switch to another is still queued. `current` is called under the lock,
    /// so no Db can stop being live after it returns. The Db named in CURRENT is always kept; it
    /// differs after a half-failed update of CURRENT.
    pub fn remove_partial(&self, current: impl FnOnce() -> u64) -> Result<(), StorageError> {
        let live = self.live.lock();
        self.remove_all_but(&[current(), self.read_current()?], &live)
    }

    fn remove_all_but(&self, keep: &[u64], live: &HashSet<u64>) -> Result<(), StorageError> {
        for (number, path) in self.list().map_err(failed("list", &self.path))? {
            if !keep.contains(&number) && !live.contains(&number) {
                match self.removals.remove(&path) {
                    // A partial Db also removes itself when it is dropped, so it may
                    // be gone already.
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        // Some network shares cannot delete an open file. This is retried later.
                        tracing::warn!(path = %path.display(), %error, "cannot remove an obsolete database; will retry");
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
