//! Offline rewrite of a stopped etcd's database: to defragment it (`etcdutl defrag`) or to change
//! its storage version (`migrate.rs`).
//!
//! The new file replaces the old one by an atomic rename, so a crash leaves one of them intact.

use bytes::Bytes;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::bolt::write::{Plan, WriteError, Writer};
use rusd_etcdfiles::schema;
use rusd_identity as identity;
use rusd_snapshot::import::{self, NullSink};
use rusd_storage::engine::sync_directory;
use rusd_storage::layout;
use rusd_storage::{StorageError, raft};
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait for a file lock. `None` means forever.
pub type LockTimeout = Option<Duration>;

/// How often to retry the lock.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Size of the write buffer.
const BUFFER_BYTES: usize = 1 << 20;
/// Upper bound on the size of the two meta pages.
const HEAD_BYTES: usize = 8 << 10;

/// Why a rewrite failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum RewriteError {
    #[error("stat {}: {}", path.display(), rusd_config::text::os_error_text(.error))]
    Missing { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("{}: {}", path.display(), rusd_config::text::os_error_text(.error))]
    Io { path: PathBuf, error: io::Error },
    #[error(transparent)]
    Store(#[from] StorageError),
}

/// Defragments the store in a rusd or etcd data dir, as `etcdutl defrag` does.
///
/// # Errors
/// The store is missing or in use, or the disk fails.
pub fn defragment(data_dir: &Path, lock_timeout: LockTimeout) -> Result<(), RewriteError> {
    let member = data_dir.join(layout::MEMBER);
    let path = member.join("snap/db");
    if identity::exists(&member) && !identity::holds_etcd(&member) {
        let options = raft::Options { defragment_from_bytes: Some(1), ..import::options() };
        let opened = when_unlocked(&member, lock_timeout, || {
            raft::open(&member, options.clone(), Arc::new(NullSink))
        })?;
        return Ok(opened.engine.close()?);
    }
    let database = lock(&path, lock_timeout)?;
    let before = database.bytes();
    let after = rewrite(&path, &database, None)?;
    tracing::info!(path = %path.display(), db_size_before_bytes = before, db_size_after_bytes = after, "finished defragmenting directory");
    Ok(())
}

/// Opens a rusd store as soon as its lock is free.
pub fn when_unlocked<T>(
    member: &Path,
    lock_timeout: LockTimeout,
    open: impl Fn() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let begin = Instant::now();
    loop {
        match open() {
            Err(StorageError::Locked(_))
                if lock_timeout.is_none_or(|lock_timeout| begin.elapsed() < lock_timeout) =>
            {
                tracing::debug!(path = %member.display(), "waiting for the data dir lock");
                std::thread::sleep(LOCK_POLL_INTERVAL);
            }
            opened => return opened,
        }
    }
}

/// Opens a stopped etcd's database with an exclusive lock.
pub fn lock(path: &Path, lock_timeout: LockTimeout) -> Result<Database, RewriteError> {
    path.metadata().map_err(|error| RewriteError::Missing { path: path.to_owned(), error })?;
    Ok(locked(path, Lock::Exclusive, lock_timeout)?)
}

/// Opens a database as soon as its lock is free.
pub fn locked(path: &Path, lock: Lock, lock_timeout: LockTimeout) -> Result<Database, ReadError> {
    let begin = Instant::now();
    loop {
        match Database::open(path, lock) {
            Err(ReadError::LockedByEtcd | ReadError::LockedByReader)
                if lock_timeout.is_none_or(|lock_timeout| begin.elapsed() < lock_timeout) =>
            {
                std::thread::sleep(LOCK_POLL_INTERVAL);
            }
            opened => return opened,
        }
    }
}

/// Rewrites a database. If `version` is given, it sets or removes the storage version. Returns the
/// new file's size.
pub fn rewrite(
    path: &Path,
    database: &Database,
    version: Option<Option<&str>>,
) -> Result<u64, RewriteError> {
    let mut plan = Plan::new();
    each_element(database, version, &mut |name, element| match element {
        None => plan.bucket(name),
        Some((key, value)) => plan.element(key, value.len() as u64),
    })?;
    let layout = plan.finish()?;
    // etcd's own defragmentation uses this name, so etcd removes any leftover.
    let temp_path = path.with_file_name(format!("db.tmp.{}", std::process::id()));
    let written = write(path, &temp_path, &mut |file| {
        let mut writer = Writer::new(layout, BufWriter::with_capacity(BUFFER_BYTES, file))?;
        each_element(database, version, &mut |name, element| match element {
            None => writer.bucket(name),
            Some((key, value)) => writer.element(key, value),
        })?;
        drop(writer.finish()?);
        Ok(())
    });
    if written.is_err() {
        let _ = std::fs::remove_file(&temp_path);
    }
    written.map(|()| layout.bytes())
}

fn write(
    path: &Path,
    temp_path: &Path,
    fill: &mut dyn FnMut(&File) -> Result<(), RewriteError>,
) -> Result<(), RewriteError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |error| RewriteError::Io { path, error }
    };
    let old = OpenOptions::new().read(true).write(true).open(path).map_err(failed(path))?;
    let mode = old.metadata().map_err(failed(path))?.mode() & 0o777;
    let new = rusd_sys::private_file()
        .create_new(true)
        .mode(mode)
        .open(temp_path)
        .map_err(failed(temp_path))?;
    fill(&new)?;
    new.sync_all().map_err(failed(temp_path))?;
    std::fs::rename(temp_path, path).map_err(failed(path))?;
    invalidate(&old);
    let directory = path.parent().unwrap_or(Path::new("."));
    sync_directory(directory).map_err(failed(directory))
}

/// Zeroes the old file's meta pages. An etcd started meanwhile is waiting for its lock, and would
/// otherwise run on an unlinked file and lose its writes. Without meta pages it fails to start.
/// Skipped if the file has another hard link, such as a backup.
fn invalidate(old: &File) {
    if old.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
        && let Err(error) = old.write_all_at(&[0; HEAD_BYTES], 0)
    {
        tracing::warn!(%error, "failed to invalidate the old database file; an etcd that was started meanwhile \
             must be restarted");
    }
}

/// Called for each bucket, and then for its elements.
type Visit<'a> = dyn FnMut(&[u8], Option<(&[u8], &[u8])>) -> Result<(), WriteError> + 'a;

fn each_element(
    database: &Database,
    version: Option<Option<&str>>,
    visit: &mut Visit<'_>,
) -> Result<(), RewriteError> {
    for name in database.buckets() {
        let name = name?;
        visit(&name, None)?;
        // Insert the version at its position in key order.
        let mut added = version.flatten().filter(|_| name == schema::META);
        let mut add_before = |key: Option<&Bytes>, visit: &mut Visit<'_>| match added {
            Some(text) if key.is_none_or(|key| &key[..] > schema::STORAGE_VERSION) => {
                added = None;
                visit(&name, Some((schema::STORAGE_VERSION, text.as_bytes())))
            }
            _ => Ok(()),
        };
        for element in database.bucket(&name)?.into_iter().flat_map(|bucket| bucket.records()) {
            let (key, value) = element?;
            add_before(Some(&key), visit)?;
            if version.is_none() || name != schema::META || key != schema::STORAGE_VERSION {
                visit(&name, Some((&key, &value)))?;
            }
        }
        add_before(None, visit)?;
    }
    Ok(())
}
