//! What could stop a takeover on this host. The checks change nothing, and work while etcd runs.

use super::prior::Projection;
use super::{
    LogError, PreparedTakeover, TakeOver, TakeOverError, aside, database, failed, newest, tail,
};
use crate::to_etcd;
use rusd_etcdfiles::bolt::read::Database;
use rusd_etcdfiles::wal::{self, Log};
use rusd_identity::{self as identity, StoredIdentity};
use rusd_snapshot::contents;
use rusd_storage::engine::{Space, disk_space};
use rusd_storage::layout;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// An upper estimate of what a stored record takes besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 40;
/// A WAL that is being written may seem damaged at its end.
const WAL_READ_ATTEMPTS: usize = 3;

/// A member whose database and log can be taken over.
pub struct Survey {
    /// Its IDs and the members.
    pub stored: StoredIdentity,
    /// The IDs of the voters.
    pub voters: Vec<u64>,
    /// The database's compact revision.
    pub compact_revision: i64,
    /// What is left to import, without compression.
    bytes: u64,
}

impl TakeOver {
    /// Checks that `member` can be replaced.
    ///
    /// # Errors
    /// A part of it is on another volume, which the result would not use, and which a reboot would
    /// mount over it. Or a directory is not writable, or another conversion is in the way.
    pub fn check_directories(&self) -> Result<(), TakeOverError> {
        to_etcd::check_start(&self.data_dir, self.wal_dir.as_deref())?;
        if identity::exists(&self.staging_dir()) && aside(&self.data_dir).next().is_some() {
            return Err(TakeOverError::Two { member: self.member(), new: self.staging_dir() });
        }
        let root = self.data_dir.canonicalize().map_err(failed("open", &self.data_dir))?;
        // etcd's files are two levels below `member`.
        check_plain(&root.join(layout::MEMBER), 2)?;
        for directory in [&self.data_dir].into_iter().chain(&self.wal_dir) {
            tempfile::tempfile_in(directory).map_err(failed("write in", directory))?;
        }
        Ok(())
    }

    /// Creates a file for a snapshot of the running etcd. It has no name, so that it is private,
    /// and gone with this process.
    ///
    /// # Errors
    /// The snapshot would leave etcd too little space.
    pub fn snapshot_file(&self) -> Result<File, TakeOverError> {
        let path = database(&self.member());
        let bytes = fs::metadata(&path).map_err(failed("stat", &path))?.len();
        self.require_room(|_| bytes)?;
        tempfile::tempfile_in(&self.data_dir).map_err(failed("write in", &self.data_dir))
    }

    /// Checks that the import fits.
    ///
    /// # Errors
    /// The member would start on a disk that is low.
    pub fn check_room(&self, survey: &Survey) -> Result<(), TakeOverError> {
        self.require_room(|space| space.for_copy(survey.bytes) + space.headroom() + space.reserve())
    }

    fn require_room(&self, bytes: impl FnOnce(Space) -> u64) -> Result<(), TakeOverError> {
        let path = &self.data_dir;
        let Some(space) = disk_space(path) else { return Ok(()) };
        let needed = bytes(space).saturating_add(space.low().max(wal::write::SEGMENT_BYTES));
        if needed > space.free {
            return Err(TakeOverError::NoRoom { path: path.clone(), needed, free: space.free });
        }
        Ok(())
    }

    /// Checks the log of the running etcd, and its `snapshot` after the `staged` revision.
    ///
    /// # Errors
    /// A takeover would fail if etcd stopped now.
    pub fn survey_running(
        &self,
        snapshot: &Database,
        staged: i64,
    ) -> Result<Survey, TakeOverError> {
        let directory = self.wal();
        let open = || match wal::is_in_use(&directory).map_err(failed("read", &directory))? {
            true => Ok(Log::open(&directory)?),
            false => Err(TakeOverError::UnusedWal(directory.clone())),
        };
        let log = (1..WAL_READ_ATTEMPTS).find_map(|_| open().ok()).map_or_else(open, Ok)?;
        self.survey(snapshot, &log, staged)
    }

    /// Checks only the membership in a `snapshot`; [`Self::survey_running`] checks everything.
    ///
    /// # Errors
    /// The snapshot is corrupt, or lists other members than the log.
    pub fn check_running(&self, snapshot: &Database) -> Result<(), TakeOverError> {
        contents::read(snapshot)?;
        match Log::open(&self.wal()).map(|log| self.plan(snapshot, &log)) {
            Ok(Err(TakeOverError::Log(LogError::MemberListsDiffer { .. }))) => {
                Err(LogError::MembersDiffer.into())
            }
            // The WAL is in use, so a failure to read it proves nothing.
            _ => Ok(()),
        }
    }

    /// Checks the log and the locked database of a stopped etcd.
    ///
    /// # Errors
    /// A takeover would fail.
    pub fn survey_stopped(&self, locked: &Database) -> Result<Survey, TakeOverError> {
        let log = Log::open(&self.wal())?;
        self.survey(&newest(&self.member(), locked, &log)?, &log, 0)
    }

    fn survey(&self, database: &Database, log: &Log, staged: i64) -> Result<Survey, TakeOverError> {
        let plan = self.plan(database, log)?;
        let state = Projection::new(&plan.image, Some(database.clone()));
        if let Some((index, cause)) =
            tail::recent_obstacle(log, plan.applied, self.interpreter(), &state)
        {
            tracing::warn!(
                index,
                cause,
                "a client has sent a request that a takeover refuses if it is in flight; \
                 pause that client during the migration"
            );
        }
        let commands = plan.entries.iter().filter_map(|(_, payload)| payload.command.as_ref());
        let mut bytes = commands.map(|command| command.bytes().len() as u64).sum();
        for record in contents::records_from(database, staged.saturating_add(1))? {
            let kv = record?.kv;
            bytes += (kv.key.len() + kv.value.len()) as u64 + RECORD_OVERHEAD_BYTES;
        }
        Ok(Survey {
            stored: plan.stored,
            voters: plan.voters,
            compact_revision: plan.image.compact_revision,
            bytes,
        })
    }
}

impl PreparedTakeover {
    /// Describes the member for the remaining checks. Nothing is left to import.
    pub fn survey(&self) -> Survey {
        Survey {
            stored: self.stored.clone(),
            voters: self.voters.clone(),
            compact_revision: self.end.image.compact_revision,
            bytes: 0,
        }
    }
}

fn check_plain(path: &Path, depth: usize) -> Result<(), TakeOverError> {
    let metadata = match fs::symlink_metadata(path) {
        // A running etcd removes old files.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        found => found.map_err(failed("stat", path))?,
    };
    if metadata.is_symlink() {
        return Err(TakeOverError::NotPlain { path: path.into(), what: "a symbolic link" });
    }
    // Only the mount table shows a bind mount, but not every system has one.
    let is_mount = match rusd_sys::system().mount_of(path) {
        Some(mount) => mount.point == path,
        None => fs::metadata(path.join("..")).is_ok_and(|above| above.dev() != metadata.dev()),
    };
    if is_mount {
        return Err(TakeOverError::NotPlain { path: path.into(), what: "a mount point" });
    }
    if depth > 0 && metadata.is_dir() {
        for entry in fs::read_dir(path).map_err(failed("list", path))? {
            check_plain(&entry.map_err(failed("list", path))?.path(), depth - 1)?;
        }
    }
    Ok(())
}
