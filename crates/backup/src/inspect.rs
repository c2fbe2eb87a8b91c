//! Read-only inspection of a snapshot file or a data dir, of rusd or etcd.

use super::file_type::{InvalidBackup, check_file_type};
use super::status::Status;
use rusd_etcdfiles::bolt::check_digest;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::wal::{Log, WalError};
use rusd_identity as identity;
use rusd_snapshot::contents::ContentsError;
use rusd_snapshot::export::{Export, ExportError};
use rusd_storage::layout;
use rusd_storage::raft::{self, OpenedStore};
use rusd_storage::{LogPosition, StorageError};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

/// Why an inspection failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum InspectError {
    #[error(transparent)]
    Contents(#[from] ContentsError),
    #[error(transparent)]
    Log(#[from] WalError),
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Unfit(#[from] InvalidBackup),
    #[error("{} is neither a snapshot file nor a member's data dir", .0.display())]
    Neither(PathBuf),
    #[error("write {}: {error}", path.display())]
    Scratch { path: PathBuf, error: std::io::Error },
}

impl From<ReadError> for InspectError {
    fn from(error: ReadError) -> Self {
        Self::Contents(error.into())
    }
}

/// The result of an inspection.
pub struct Inspected {
    /// The database statistics.
    pub status: Status,
    /// Log entries not known to be committed. The next start may apply them.
    pub to_apply: u64,
}

/// Reads everything at this path. `verify_checksums` also verifies the checksums that the
/// statistics don't need: a snapshot file's digest and those of etcd's WAL.
///
/// # Errors
/// The data is unreadable or corrupt.
pub fn inspect(
    path: &Path,
    depth: Option<usize>,
    verify_checksums: bool,
) -> Result<Inspected, InspectError> {
    let database = match locate(path)? {
        DataSource::File => {
            check_file_type(path)?;
            if verify_checksums {
                check_digest(path)?;
            }
            Database::open(path, Lock::Shared)?
        }
        DataSource::Etcd(member) => {
            let database = Database::open(&member.join("snap/db"), Lock::Shared)?;
            if verify_checksums {
                Log::open(&member.join("wal"))?;
            }
            database
        }
        DataSource::Rusd(member) => return inspect_rusd(&member, depth),
    };
    Ok(Inspected { status: Status::of(&database, depth)?, to_apply: 0 })
}

/// Checks that a snapshot file is exactly what its server has sent. Unlike [`inspect`], this needs
/// the same little memory for any number of keys.
///
/// # Errors
/// The file is unreadable, incomplete or corrupt.
pub fn check_transfer(path: &Path) -> Result<(), InspectError> {
    if !check_digest(path)? {
        return Err(InspectError::Neither(path.into()));
    }
    Ok(Database::open(path, Lock::Shared).map(drop)?)
}

/// The kind of data at a path.
pub(super) enum DataSource {
    /// A file, not necessarily a valid snapshot.
    File,
    /// An etcd member directory.
    Etcd(PathBuf),
    /// A rusd member directory.
    Rusd(PathBuf),
}

/// Classifies a path without opening it.
///
/// # Errors
/// It is a directory but not a data dir.
pub(super) fn locate(path: &Path) -> Result<DataSource, InspectError> {
    if let Some(member) = rusd_member_of(path) {
        return Ok(DataSource::Rusd(member.into()));
    }
    if !path.is_dir() {
        return Ok(DataSource::File);
    }
    // After a live takeover the data may stay in `member.new` until the next start.
    let members = [path.join(layout::MEMBER), path.join(layout::STAGED), path.to_owned()];
    if let Some(member) = members.iter().find(|member| identity::holds_etcd(member)) {
        return Ok(DataSource::Etcd(member.clone()));
    }
    let member = members.into_iter().find(|member| identity::exists(member));
    member.map(DataSource::Rusd).ok_or_else(|| InspectError::Neither(path.into()))
}

/// Recipes for etcd name a member's data as `member/snap/db`. rusd has no database there, so that
/// path stands for the member directory, which this returns.
pub(super) fn rusd_member_of(path: &Path) -> Option<&Path> {
    let member = path.parent()?.parent()?;
    let is_rusd = identity::exists(member) && !identity::holds_etcd(member);
    (path.ends_with("snap/db") && is_rusd).then_some(member)
}

/// Exports a stopped member's store to a database in `scratch`, which is unlinked once it is open.
pub(super) fn export_rusd(member: &Path, scratch: &Path) -> Result<Database, InspectError> {
    let opened = open_rusd(member)?;
    let to_apply = to_apply(&opened);
    if to_apply > 0 {
        tracing::warn!(entries = to_apply, "leaving out log entries not known to be committed");
    }
    let export = Export::measure(opened.state_machine.pinned_state(), &|| true)?;
    let path = scratch.join(format!(".rusd-export-{}", std::process::id()));
    let failed = |error| InspectError::Scratch { path: path.clone(), error };
    let file = rusd_sys::private_file().create_new(true).open(&path);
    let written = export.write(BufWriter::new(file.map_err(failed)?));
    let database = written.map_err(InspectError::from).and_then(|mut out| {
        out.flush().map_err(failed)?;
        Ok(Database::open(&path, Lock::Shared)?)
    });
    std::fs::remove_file(&path).map_err(failed)?;
    drop(export);
    opened.engine.close()?;
    database
}

/// Opens a stopped member's store read-only.
pub(super) fn open_rusd(member: &Path) -> Result<OpenedStore, StorageError> {
    let id = identity::load(member).ok().flatten().map(|stored| stored.member_id);
    raft::inspect(member, id, rusd_snapshot::import::MEMORY_BYTES)
}

fn inspect_rusd(member: &Path, depth: Option<usize>) -> Result<Inspected, InspectError> {
    let opened = open_rusd(member)?;
    let to_apply = to_apply(&opened);
    let status = Status::of_pinned_state(opened.state_machine.pinned_state(), depth)?;
    opened.engine.close()?;
    Ok(Inspected { status, to_apply })
}

/// Returns the number of unapplied log entries, which a crash may leave.
pub(super) fn to_apply(opened: &OpenedStore) -> u64 {
    let end = |position: Option<LogPosition>| position.map_or(0, |position| position.index + 1);
    let last = opened.engine.log_bounds().0.map(|(_, last)| last);
    end(last).saturating_sub(end(opened.state.applied()))
}

/// How many entries of a stopped etcd's write-ahead log are missing in its database. `path` is its
/// data directory or that database. For anything else the result is 0.
///
/// # Errors
/// The log is damaged, or is not beside the database.
pub fn unapplied_by_etcd(path: &Path) -> Result<u64, InspectError> {
    let member = match (locate(path)?, path.ancestors().nth(2)) {
        (DataSource::Etcd(member), _) => member,
        (DataSource::File, Some(member)) if path.ends_with("snap/db") => member.into(),
        _ => return Ok(0),
    };
    let database = Database::open(&member.join("snap/db"), Lock::Shared)?;
    let next = rusd_snapshot::contents::read(&database)?.consistent_index + 1;
    let log = Log::open(&member.join("wal"))?;
    // The entries before the log's first one are in a snapshot that etcd has not installed.
    let mut missing = log.indexes().start.saturating_sub(next);
    for entry in log.entries(next + missing) {
        // A new leader's first entry is empty.
        missing += u64::from(!entry?.data.is_empty());
    }
    Ok(missing)
}
