//! File system primitives: durable writes, locks, permissions and preallocation. Local file systems
//! support them all. Network shares and VM shared directories often do not, so we degrade
//! gracefully where that is safe:
//!
//! | unsupported | consequence |
//! |---|---|
//! | directory fsync, or listing | names are as durable as that file system makes them |
//! | permissions | the mount decides who may read the data |
//! | preallocation | free space serves as the headroom, see `headroom` |
//! | locks | startup fails: two servers could write to one data dir |

use crate::error::{StorageError, advice};
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::ops::Deref;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::panic::resume_unwind;
use std::path::Path;
use std::thread;

/// Converts an `io::Error` to a `StorageError` with the path and, if there is one, a remedy.
pub fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StorageError {
    let path = path.to_path_buf();
    move |error| StorageError::Io { action, path, detail: format!("{error}{}", advice(&error)) }
}

/// Preallocates blocks past the end of a file without changing its length.
pub fn allocate(file: &File, end: u64, bytes: u64) -> io::Result<()> {
    rusd_sys::system().preallocate(file, end, bytes)
}

/// Asks btrfs to overwrite the blocks of an empty file in place. Otherwise every write needs new
/// blocks, and fails on a full disk although the file has enough. Other file systems refuse this,
/// and the result is false.
pub fn disable_copy_on_write(file: &File) -> bool {
    rusd_sys::system().disable_copy_on_write(file)
}

/// Syncs a directory, making its entries durable.
///
/// # Errors
/// An I/O error, or the directory does not exist.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    open_directory(path)?.as_ref().map_or(Ok(()), sync_open_directory)
}

/// Opens a directory for a sync; `None` without read permission, which its entries do not need.
pub fn open_directory(path: &Path) -> io::Result<Option<File>> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        opened => opened.map(Some),
    }
}

/// The second half of [`sync_directory`].
pub fn sync_open_directory(directory: &File) -> io::Result<()> {
    match directory.sync_all() {
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::EINVAL | libc::ENOTSUP | libc::ENOSYS | libc::EBADF)
            ) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

/// Runs `sync` for all items at once, so that a slow disk delays them only once. Returns the first
/// error, after all have ended.
pub fn sync_concurrently<T: Sync, E: Send>(
    items: &[T],
    sync: impl Fn(&T) -> Result<(), E> + Sync,
) -> Result<(), E> {
    const MAX_THREADS: usize = 8;
    let mut shares = items.chunks(items.len().div_ceil(MAX_THREADS).max(1));
    let sync_share = |share: &[T]| share.iter().try_for_each(&sync);
    let Some(own) = shares.next() else { return Ok(()) };
    thread::scope(|scope| {
        let spawn = |share| thread::Builder::new().spawn_scoped(scope, move || sync_share(share));
        let others: Vec<_> = shares.map(|share| (share, spawn(share))).collect();
        sync_share(own)?;
        others.into_iter().try_for_each(|(share, spawned)| match spawned {
            Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            // The process is at its limit of threads.
            Err(_) => sync_share(share),
        })
    })
}

/// Creates the directory and its missing parents, and makes the new names durable.
///
/// # Errors
/// An I/O error.
pub fn create_durably(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path
        .ancestors()
        .take_while(|ancestor| !ancestor.as_os_str().is_empty() && !ancestor.exists())
        .collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for created in missing {
        let parent = created
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        sync_directory(parent)?;
    }
    Ok(())
}

/// Restricts a directory to its owner (0700).
pub fn restrict(path: &Path) {
    let restricted =
        fs::metadata(path).and_then(|metadata| match metadata.permissions().mode() & 0o777 {
            0o700 => Ok(()),
            _ => fs::set_permissions(path, fs::Permissions::from_mode(0o700)),
        });
    if let Err(error) = restricted {
        tracing::warn!(path = %path.display(), %error, "cannot set the directory's permissions; other users may be able to read the data");
    }
}

/// A file that is unlocked on drop.
///
/// Closing it is not enough: a child process inherits the descriptor between fork and exec, and
/// would hold the lock that long.
pub struct LockedFile(File);

impl LockedFile {
    /// Wraps a file that was just locked.
    pub fn new(file: File) -> Self {
        Self(file)
    }
}

impl Deref for LockedFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        // If this fails, closing the file releases the lock.
        let _ = self.0.unlock();
    }
}

/// Locks a member directory until the returned file is dropped or the process exits.
///
/// # Errors
/// Another process holds the lock, or the file system does not support locks.
pub fn lock(directory: &Path) -> Result<LockedFile, StorageError> {
    let path = directory.join("LOCK");
    let is_new = fs::symlink_metadata(&path).is_err();
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(failed("open", &path))?;
    if is_new {
        keep_owner(&path);
    }
    match file.try_lock() {
        Ok(()) => Ok(LockedFile(file)),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked(directory.to_path_buf())),
        Err(TryLockError::Error(error)) => {
            let detail = format!(
                "{error}. Without locks two servers could write into one data dir: mount it \
                 with locks, or choose another --data-dir"
            );
            Err(StorageError::Io { action: "lock", path, detail })
        }
    }
}

/// Keeps a member from starting in a directory while it is read, and creates nothing. Where the
/// file is missing or can't be locked, no member can be running.
pub fn lock_shared(directory: &Path) -> Result<Option<LockedFile>, StorageError> {
    let path = directory.join("LOCK");
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(failed("read", &path))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(LockedFile(file))),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked(directory.to_path_buf())),
        Err(TryLockError::Error(_)) => Ok(None),
    }
}

/// Writes a small file atomically: after a crash either the old content or the new one is there.
pub fn write_durably(path: &Path, text: &str) -> Result<(), StorageError> {
    let temporary = path.with_extension("tmp");
    let write = || -> io::Result<()> {
        // Closed before the rename, since some file systems cannot rename an open file.
        write_synced(&temporary, text.as_bytes())?;
        keep_owner(&temporary);
        fs::rename(&temporary, path)?;
        sync_directory(path.parent().expect("a file in a directory"))
    };
    write().map_err(failed("write", path))
}

/// Chowns a file to the owner of its directory. Root may defragment the store of a member that runs
/// as another user, which must still start afterwards.
pub fn keep_owner(path: &Path) {
    if let Some(Ok(directory)) = path.parent().map(fs::metadata)
        && fs::symlink_metadata(path).is_ok_and(|file| file.uid() != directory.uid())
    {
        // Only root may do this, and only root needs it.
        let _ = std::os::unix::fs::lchown(path, Some(directory.uid()), Some(directory.gid()));
    }
}

/// Writes and syncs a file that has no readers yet. Its directory entry is not synced.
pub fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file =
        OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Truncates a file in small steps before its removal. A file system with online discard stalls
/// every sync while it frees blocks: about 1 ms per step, against 100 ms for a whole 200 MB file. A
/// file with another hard link is a backup and is left intact. After a failure the removal frees
/// the rest.
pub fn truncate_gradually(file: &File) {
    const STEP_BYTES: u64 = 2 << 20;
    let Some(metadata) = file.metadata().ok().filter(|metadata| metadata.nlink() == 1) else {
        return;
    };
    let _ = (0..metadata.len().div_ceil(STEP_BYTES))
        .rev()
        .try_for_each(|steps| file.set_len(steps * STEP_BYTES));
}

/// Whether the error is ENOSPC or EDQUOT.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_emptied_unless_it_has_a_second_name() {
        let directory = tempfile::tempdir().expect("a directory");
        let [path, link] = ["db", "link"].map(|name| directory.path().join(name));
        let file = File::create(&path).expect("a file");
        file.set_len(5_000_000).expect("it grows");
        let left = || {
            truncate_gradually(&file);
            file.metadata().expect("it is there").len()
        };
        fs::hard_link(&path, &link).expect("a hard link");
        assert_eq!(left(), 5_000_000);
        fs::remove_file(&link).expect("it is removed");
        assert_eq!(left(), 0);
    }

    #[test]
    fn a_lock_ends_although_a_child_has_the_file_open() {
        let directory = tempfile::tempdir().expect("a directory");
        let locked = lock(directory.path()).expect("it is unlocked");
        let of_a_child = locked.try_clone().expect("another descriptor of the same open file");
        assert!(matches!(lock(directory.path()), Err(StorageError::Locked(_))));
        drop(locked);
        lock(directory.path()).expect("it is free");
        drop(of_a_child);
    }
}
