//! Backup directory with retention: keeps a member's newest snapshots. Each is written, verified,
//! and only then renamed to its final name.
//!
//! Several members and clusters may share a directory: file names identify the owner, and no other
//! files are ever removed.

use chrono::{DateTime, NaiveDateTime, Utc};
use rusd_config::text::os_error_text;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::bolt::{DigestWriter, check_digest};
use rusd_snapshot::contents::{self, ContentsError};
use rusd_snapshot::export::{Export, ExportError};
use rusd_storage::engine::{free_bytes, sync_directory};
use rusd_storage::transfer::PinnedState;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// Size of one disk write.
const BLOCK_BYTES: usize = 1 << 20;
/// Number of blocks queued ahead of the disk, so that reading and writing overlap.
const QUEUED_BLOCKS: usize = 4;
/// The backup fails if the disk stalls this long, since its pin holds back compaction.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Timestamp format in file names; sorts chronologically.
const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum BackupDirError {
    #[error("{action} {}: {}", path.display(), os_error_text(.error))]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error("{} has {free} bytes free, and a backup needs {needed}{}", path.display(), if *.shared { ", because the data dir is on the same disk and must not run out of space" } else { "" })]
    DiskFull { path: PathBuf, free: u64, needed: u64, shared: bool },
    #[error(
        "a snapshot takes {needed} bytes, and those on the data volume may take {max}. Enlarge the \
         volume, or set --rusd-backup-dir"
    )]
    TooLarge { needed: u64, max: u64 },
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error("backup verification failed: {0}")]
    Verification(String),
    #[error("the backup writer thread has exited")]
    WriterExited,
}

impl From<ReadError> for BackupDirError {
    fn from(error: ReadError) -> Self {
        Self::Verification(error.to_string())
    }
}

impl From<ContentsError> for BackupDirError {
    fn from(error: ContentsError) -> Self {
        Self::Verification(error.to_string())
    }
}

/// A backup directory and the owner of its snapshots.
#[derive(Clone, Debug)]
pub struct BackupDir {
    /// The directory (`--rusd-backup-dir`).
    pub directory: PathBuf,
    /// The data dir, which must not run out of space because of a backup.
    pub data_dir: PathBuf,
    /// The cluster whose snapshots these are.
    pub cluster_id: u64,
    /// The member that writes them.
    pub member_id: u64,
    /// Whether other members' snapshots count, too; then only one member writes at a time.
    pub common: bool,
    /// How many snapshots are kept.
    pub keep: usize,
}

/// A snapshot in the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupFile {
    /// The file.
    pub path: PathBuf,
    /// When the backup started.
    pub time: DateTime<Utc>,
    /// Its revision.
    pub revision: i64,
    /// Its size.
    pub bytes: u64,
}

impl BackupDir {
    fn prefix(&self) -> String {
        format!("rusd-{:x}-{:x}-", self.cluster_id, self.member_id)
    }

    /// Parses the start time and revision from a file name; `None` if it is not one of ours.
    fn parse_name(&self, name: &str) -> Option<(DateTime<Utc>, i64)> {
        let rest =
            name.strip_prefix(&format!("rusd-{:x}-", self.cluster_id))?.strip_suffix(".db")?;
        let (member, rest) = rest.split_once('-')?;
        let (time, revision) = rest.split_once("-r")?;
        let member = u64::from_str_radix(member, 16).ok()?;
        let time = NaiveDateTime::parse_from_str(time, TIME_FORMAT).ok()?;
        (self.common || member == self.member_id)
            .then_some((time.and_utc(), revision.parse().ok()?))
    }

    /// Returns the existing snapshots, oldest first. Those with a future timestamp (from a wrong
    /// clock) count as the oldest.
    ///
    /// # Errors
    /// The directory can't be read.
    pub fn all(&self) -> Result<Vec<BackupFile>, BackupDirError> {
        let failed =
            |error| BackupDirError::Io { action: "list", path: self.directory.clone(), error };
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let Some((time, revision)) = self.parse_name(&entry.file_name().to_string_lossy())
            else {
                continue;
            };
            // A file deleted meanwhile counts as empty.
            let bytes = entry.metadata().map_or(0, |metadata| metadata.len());
            all.push(BackupFile { path: entry.path(), time, revision, bytes });
        }
        let now = Utc::now();
        all.sort_by_key(|backup| (backup.time <= now, backup.time));
        Ok(all)
    }

    /// Writes a snapshot, verifies it, renames it, and prunes old ones. The pin is released once
    /// all data is written, or after the disk has stalled for a minute. Blocks as long as the disk
    /// does.
    ///
    /// # Errors
    /// No snapshot was added; the older ones are untouched.
    pub fn add(
        &self,
        moment: PinnedState,
        time: DateTime<Utc>,
        runtime: &Handle,
    ) -> Result<BackupFile, BackupDirError> {
        self.add_within(u64::MAX, moment, time, runtime)
    }

    /// Like [`Self::add`], and also removes old snapshots until all together fit into `max_bytes`.
    ///
    /// # Errors
    /// Likewise. A snapshot that does not fit by itself is not written. Old ones are then
    /// removed all the same, except the newest.
    pub fn add_within(
        &self,
        max_bytes: u64,
        moment: PinnedState,
        time: DateTime<Utc>,
        runtime: &Handle,
    ) -> Result<BackupFile, BackupDirError> {
        let make =
            |error| BackupDirError::Io { action: "make", path: self.directory.clone(), error };
        fs::create_dir_all(&self.directory).map_err(make)?;
        let revision = moment.revision();
        let name = format!("{}{}-r{revision}.db", self.prefix(), time.format(TIME_FORMAT));
        let (path, partial) =
            (self.directory.join(&name), self.directory.join(format!("{}partial", self.prefix())));
        // Remove any leftover of an earlier attempt.
        let _ = fs::remove_file(&partial);
        let written = self.write(&partial, max_bytes, moment, runtime).and_then(|bytes| {
            fs::rename(&partial, &path)
                .and_then(|()| sync_directory(&self.directory))
                .map_err(failed("rename", &partial))?;
            Ok(BackupFile { path, time, revision, bytes })
        });
        if written.is_err() {
            let _ = fs::remove_file(&partial);
        }
        if matches!(written, Ok(_) | Err(BackupDirError::TooLarge { .. }))
            && let Err(error) = self.remove_old(revision, max_bytes)
        {
            // A new backup is valid regardless.
            tracing::warn!(%error, "failed to remove old backups");
        }
        written
    }

    fn write(
        &self,
        partial: &Path,
        max_bytes: u64,
        moment: PinnedState,
        runtime: &Handle,
    ) -> Result<u64, BackupDirError> {
        let revision = moment.revision();
        let export = Export::measure(moment, &|| true)?;
        if export.bytes() > max_bytes {
            return Err(BackupDirError::TooLarge { needed: export.bytes(), max: max_bytes });
        }
        self.check_free_space(export.bytes())?;
        let file = rusd_sys::private_file()
            .truncate(true)
            .open(partial)
            .map_err(failed("create", partial))?;
        let (sender, blocks) = mpsc::channel(QUEUED_BLOCKS);
        let writer = std::thread::Builder::new()
            .name("backup".into())
            .spawn(move || write_all(file, blocks));
        let writer = writer.map_err(failed("start a thread for", partial))?;
        let sent = export.write(DigestWriter::new(BlockSender {
            sender,
            runtime,
            block: Vec::with_capacity(BLOCK_BYTES),
        }));
        // Release the pin, so that compaction resumes even if the disk hangs.
        drop(export);
        let sealed = sent.map(|sealing| sealing.seal().map(drop));
        let on_disk = writer.join().map_err(|_| BackupDirError::WriterExited)?;
        // A disk error is the root cause of a failed send, so it is reported first.
        let bytes = on_disk.map_err(failed("write", partial))?;
        sealed?.map_err(failed("write", partial))?;
        verify(partial, revision)?;
        Ok(bytes)
    }

    fn check_free_space(&self, bytes: u64) -> Result<(), BackupDirError> {
        let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
        let shared = device(&self.directory) == device(&self.data_dir);
        let needed = if shared { 2 * bytes } else { bytes };
        match free_bytes(&self.directory) {
            Some(free) if free < needed => {
                Err(BackupDirError::DiskFull { path: self.directory.clone(), free, needed, shared })
            }
            _ => Ok(()),
        }
    }

    /// Removes the oldest snapshots, but none with a higher revision than the newest: an operator
    /// who lost all members and bootstrapped again under the same names still needs those.
    fn remove_old(&self, revision: i64, max_bytes: u64) -> Result<(), BackupDirError> {
        let mut all = self.all()?;
        all.retain(|backup| backup.revision <= revision);
        let mut total = 0;
        let fitting = all.iter().rev().take_while(|backup| {
            total += backup.bytes;
            total <= max_bytes
        });
        let too_many = all.len().saturating_sub(self.keep.min(fitting.count()).max(1));
        all[..too_many].iter().try_for_each(|backup| {
            fs::remove_file(&backup.path).map_err(failed("remove", &backup.path))
        })
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BackupDirError {
    let path = path.to_owned();
    move |error| BackupDirError::Io { action, path, error }
}

fn verify(path: &Path, revision: i64) -> Result<(), BackupDirError> {
    if !check_digest(path)? {
        return Err(BackupDirError::Verification("its digest is missing".into()));
    }
    let database = Database::open(path, Lock::Shared)?;
    // In early etcd releases, compaction removed the newest record if it was a tombstone.
    let compacted = contents::read(&database)?.image.compact_revision;
    // Stream the records: this member is the leader, and there may be millions of keys.
    let mut found = 0;
    for record in contents::records(&database)? {
        found = record?.revision.main;
    }
    // Without records it has no revision.
    match found.max(compacted) == revision || found == 0 {
        true => Ok(()),
        false => Err(BackupDirError::Verification(format!(
            "it has revision {found} instead of {revision}"
        ))),
    }
}

/// Writes blocks until the channel closes, then fsyncs. Returns the number of bytes written.
fn write_all(mut file: File, mut blocks: mpsc::Receiver<Vec<u8>>) -> io::Result<u64> {
    let mut bytes = 0;
    while let Some(block) = blocks.blocking_recv() {
        file.write_all(&block)?;
        bytes += block.len() as u64;
    }
    file.sync_all()?;
    Ok(bytes)
}

/// Buffers bytes into blocks and sends them to the writer thread.
struct BlockSender<'a> {
    sender: mpsc::Sender<Vec<u8>>,
    runtime: &'a Handle,
    block: Vec<u8>,
}

impl Write for BlockSender<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        if self.block.len() == BLOCK_BYTES {
            self.flush()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.block.is_empty() {
            return Ok(());
        }
        let block = std::mem::replace(&mut self.block, Vec::with_capacity(BLOCK_BYTES));
        let sender = self.sender.clone();
        // In a task, because a runtime that shuts down cancels tasks, but makes other timers panic.
        let send =
            async move { tokio::time::timeout(WRITE_STALL_TIMEOUT, sender.send(block)).await };
        match self.runtime.block_on(self.runtime.spawn(send)) {
            Ok(Ok(Ok(()))) => Ok(()),
            Ok(Ok(Err(_))) => Err(io::ErrorKind::BrokenPipe.into()),
            Ok(Err(_)) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "disk write stalled for 60 s"))
            }
            Err(_) => Err(io::Error::other("the member is stopping")),
        }
    }
}
