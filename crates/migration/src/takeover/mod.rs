//! Takeover: in-place migration of an etcd data dir. rusd continues as that member, with its ids,
//! state, log and vote.
//!
//! ```text
//! StagedKeys  import the keys, in one or several steps: from the database, or from snapshots
//!             while etcd still runs
//! ready       etcd has exited: import the remaining keys and the rest of its database and WAL
//! open        make everything durable, and move the old data aside
//! ```
//!
//! The new data is written next to the old. Two renames commit it, so a takeover may be interrupted
//! at any point and is retried at the next start.
//!
//! | before | after |
//! |---|---|
//! | `DATA/member`, etcd's | `DATA/member.etcd`, untouched |
//! | `DATA/member.new`, built here | `DATA/member`, renamed while the store is open |

mod checks;
mod disputes;
mod failed_start;
pub mod follow;
mod interpreter;
mod log;
mod members;
mod move_aside;
mod old_segments;
mod prior;
pub(crate) mod requests;
mod tail;

use super::to_etcd::{self, StartRefusal};
pub use checks::Survey;
use interpreter::Interpreter;
pub use log::LogError;
use prior::Projection;
use rusd_config::Config;
use rusd_config::text::os_error_text;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::wal::{self, Log, WalError};
use rusd_identity::{self as identity, IdentityError, InitialMember, StoredIdentity};
use rusd_snapshot::contents::{self, ContentsError};
use rusd_snapshot::fingerprint;
use rusd_snapshot::import::{self, AddError, NullSink};
use rusd_storage::cluster::{Cluster, Origin};
use rusd_storage::command::state::Image;
use rusd_storage::engine::{format_mib, sync_directory};
use rusd_storage::error::advice;
use rusd_storage::layout::{self, Aside, LayoutError};
use rusd_storage::raft::{self, Import, ImportEnd, OpenedStore, ResultSink};
use rusd_storage::{LogPosition, StorageError};
use std::fs::TryLockError;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The location of etcd's data, and the flags that affect its import.
#[derive(Clone, Debug)]
pub struct TakeOver {
    /// The data dir (`--data-dir`).
    pub data_dir: PathBuf,
    /// The WAL directory, if it isn't in the data dir (`--wal-dir`).
    pub wal_dir: Option<PathBuf>,
    /// Minimum lease TTL in seconds.
    pub ttl_min_secs: i64,
}

/// Why a takeover failed. etcd's data is unchanged.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum TakeOverError {
    #[error(transparent)]
    Contents(#[from] ContentsError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Converted(#[from] StartRefusal),
    #[error("{action} {}: {}{}", path.display(), os_error_text(.error), advice(.error))]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error("another rusd is taking over {}, or has done so and still runs", .0.display())]
    Claimed(PathBuf),
    #[error(
        "conflicting member directories: {}, which has replaced an etcd, and {}, which has \
         appeared since. Move away the unwanted one, most likely the second", new.display(), member.display()
    )]
    Two { member: PathBuf, new: PathBuf },
    #[error(
        "the member has been permanently removed from the cluster. If a preStop hook did that, run \
         `kubectl rollout undo`, and remove the hook before you migrate. Under Bitnami's chart, \
         turn disasterRecovery off in that undo, or its start script restores an old snapshot"
    )]
    Removed,
    #[error("the log belongs to member {0:x}, which is not in the database")]
    Unknown(u64),
    #[error("missing snapshot: the database ends at entry {database}, and the leader's snapshot \
         that should replace it is not at {}", path.display())]
    NoSnapshot { database: u64, path: PathBuf },
    #[error(
        "{} is {what}, which would move aside with etcd's data. Put the plain files there, or \
         change etcd's flags: --data-dir may be a mount or a link, and so may a --wal-dir outside \
         `member`", path.display()
    )]
    NotPlain { path: PathBuf, what: &'static str },
    #[error(
        "not enough disk space: the takeover needs at least {} in {}, and {} are free. Enlarge the \
         volume, or compact and defragment etcd", format_mib(*needed), path.display(), format_mib(*free)
    )]
    NoRoom { path: PathBuf, needed: u64, free: u64 },
    #[error("the running etcd does not use the WAL in {}; check --wal-dir", .0.display())]
    UnusedWal(PathBuf),
}

impl From<ReadError> for TakeOverError {
    fn from(error: ReadError) -> Self {
        Self::Contents(error.into())
    }
}

impl From<LayoutError> for TakeOverError {
    fn from(LayoutError { action, path, error }: LayoutError) -> Self {
        Self::Io { action, path, error }
    }
}

impl From<WalError> for TakeOverError {
    fn from(error: WalError) -> Self {
        Self::Log(error.into())
    }
}

impl From<AddError> for TakeOverError {
    fn from(error: AddError) -> Self {
        match error {
            AddError::Contents(error) => error.into(),
            AddError::Store(error) => error.into(),
        }
    }
}

/// The keys imported so far.
pub struct StagedKeys {
    directory: PathBuf,
    options: raft::Options,
    import: Option<Import>,
}

impl StagedKeys {
    /// Imports what is new in `database`, and returns its revision. Starts over if the database
    /// doesn't continue the staged keys: a compaction may have removed the changes in between, or
    /// the staged keys came from a member that was further ahead.
    ///
    /// # Errors
    /// The database is corrupt, or a disk fails. The staged keys are then discarded, since they may
    /// end within a revision.
    pub fn catch_up(&mut self, database: &Database) -> Result<i64, TakeOverError> {
        self.resume_from(database)?;
        let mut import = match self.import.take() {
            Some(import) => import,
            None => Import::begin(&self.directory, self.options.clone())?,
        };
        import::add_records(&mut import, database)?;
        Ok(self.import.insert(import).revision())
    }

    /// Returns the revision after which `database` continues the staged keys. If it doesn't, they
    /// are discarded.
    ///
    /// # Errors
    /// The database is corrupt, or a disk fails.
    pub fn resume_from(&mut self, database: &Database) -> Result<i64, TakeOverError> {
        match &self.import {
            Some(import) if can_continue_from(database, import.revision())? => {
                Ok(import.revision())
            }
            _ => self.clear().map(|()| 0),
        }
    }

    /// Discards the staged keys, also those of an earlier process.
    ///
    /// # Errors
    /// The disk fails.
    pub fn clear(&mut self) -> Result<(), TakeOverError> {
        // Close the import before removing its files.
        self.import = None;
        discard(&self.directory)
    }
}

/// Whether the database has this revision and the complete history after it.
fn can_continue_from(database: &Database, revision: i64) -> Result<bool, ContentsError> {
    if revision == 0 {
        return Ok(true);
    }
    let last = contents::records_from(database, revision)?.next().transpose()?;
    let is_there = last.is_some_and(|record| record.revision.main == revision);
    Ok(is_there && contents::read(database)?.image.compact_revision <= revision)
}

/// What a takeover makes of etcd's files, at etcd's positions.
struct Plan {
    stored: StoredIdentity,
    voters: Vec<u64>,
    image: Image,
    floor: LogPosition,
    applied: LogPosition,
    committed: LogPosition,
    entries: tail::Entries,
}

/// A takeover that is ready to be committed.
pub struct PreparedTakeover {
    /// The member's identity.
    pub stored: StoredIdentity,
    /// The ids of the cluster's voters.
    pub voters: Vec<u64>,
    /// The database's newest revision. Log entries may follow.
    pub revision: i64,
    /// The text of `member/snap/db`, with `--rusd-drop-in`.
    pub database_note: Option<String>,
    import: Import,
    end: ImportEnd,
    entries: tail::Entries,
    takeover: TakeOver,
    /// Keeps etcd from starting on this data meanwhile.
    locked: Database,
}

impl TakeOver {
    /// For a member with etcd's flags.
    pub fn new(config: &Config) -> Self {
        Self {
            data_dir: config.data_dir.clone(),
            wal_dir: config.wal_dir.clone(),
            ttl_min_secs: config.lease_ttl_min_secs(),
        }
    }

    fn interpreter(&self) -> Interpreter {
        Interpreter::for_takeover(self.ttl_min_secs)
    }

    fn member(&self) -> PathBuf {
        self.data_dir.join(layout::MEMBER)
    }

    fn staging_dir(&self) -> PathBuf {
        self.data_dir.join(layout::STAGED)
    }

    /// Whether the data dir belongs to etcd.
    pub fn holds_etcd(&self) -> bool {
        identity::holds_etcd(&self.member())
    }

    /// Opens and locks etcd's database.
    ///
    /// # Errors
    /// etcd is running on it, or it is not a database.
    pub fn lock(&self) -> Result<Database, ReadError> {
        // A running etcd briefly releases its database lock to defragment or to install a snapshot,
        // but always holds its WAL lock.
        if wal::is_in_use(&self.wal())? {
            return Err(ReadError::LockedByEtcd);
        }
        Database::open(&database(&self.member()), Lock::Exclusive)
    }

    fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.member().join("wal"))
    }

    /// Locks out other takeovers of the same data until this process exits. Does nothing if there
    /// is nothing to take over.
    fn claim(&self) -> Result<(), TakeOverError> {
        if !self.holds_etcd() && !self.staging_dir().exists() {
            return Ok(());
        }
        let failed =
            |error| TakeOverError::Io { action: "open", path: self.data_dir.clone(), error };
        let directory = std::fs::File::open(&self.data_dir).map_err(failed)?;
        match directory.try_lock() {
            Ok(()) => std::mem::forget(directory),
            Err(TryLockError::WouldBlock) => {
                return Err(TakeOverError::Claimed(self.data_dir.clone()));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        Ok(())
    }

    /// Completes interrupted or deferred renames, and removes leftovers without data. Call this
    /// first.
    ///
    /// # Errors
    /// The disk fails, or another process holds the lock.
    pub fn begin(&self) -> Result<(), TakeOverError> {
        self.claim()?;
        to_etcd::check_start(&self.data_dir, self.wal_dir.as_deref())?;
        self.finish_renames()?;
        failed_start::clear(&self.member(), &self.wal())
    }

    fn finish_renames(&self) -> Result<(), TakeOverError> {
        let (member, new) = (self.member(), self.staging_dir());
        if !identity::exists(&new) {
            return Ok(());
        }
        if identity::exists(&member) {
            // A restore was interrupted before its first rename. Its leftover must never become the
            // member. Committed data is never next to a member: its target name is free or held by
            // a placeholder file.
            tracing::info!(path = %new.display(), "removing the leftovers of an interrupted restore; the member is unchanged");
            return discard(&new);
        }
        if let Some(aside) = aside(&self.data_dir).last() {
            move_aside::finish_move(&member, &aside)?;
        }
        if member.is_dir() {
            // Before the first rename the staged data is disposable. After it, only an etcd started
            // by mistake creates this directory.
            return if aside(&self.data_dir).next().is_some() {
                Err(TakeOverError::Two { member, new })
            } else {
                Ok(())
            };
        }
        if member.exists() {
            std::fs::remove_file(&member).map_err(|error| TakeOverError::Io {
                action: "remove",
                path: member.clone(),
                error,
            })?;
        }
        Ok(layout::rename_durably(&new, &member)?)
    }

    /// Renames the open store to `member`. The store is not in use yet.
    fn rename_open_store(&self, opened: &OpenedStore) -> Result<(), TakeOverError> {
        let (member, new) = (self.member(), self.staging_dir());
        match std::fs::rename(&new, &member) {
            Ok(()) => opened.engine.moved_to(&member),
            // Some network file systems can't rename what is open.
            Err(error) => {
                tracing::warn!(%error, path = %new.display(), "rename failed; the data stays under this name until the next start");
                identity::block_etcd(&member)?;
            }
        }
        sync_directory(&self.data_dir).map_err(|error| TakeOverError::Io {
            action: "sync",
            path: self.data_dir.clone(),
            error,
        })
    }

    /// Imports etcd's data, if there is any, and blocks meanwhile. etcd can still start on the data
    /// dir until [`Self::commit`].
    ///
    /// # Errors
    /// The data can't be taken over. Nothing has changed.
    pub fn prepare(&self) -> Result<Option<PreparedTakeover>, TakeOverError> {
        self.begin()?;
        if !self.holds_etcd() {
            return Ok(None);
        }
        let database = self.lock()?;
        tracing::info!(data_dir = %self.data_dir.display(), bytes = database.bytes(), "taking over the data of an etcd");
        self.ready(self.base(import::options()), database).map(Some).inspect_err(|_| self.abandon())
    }

    /// Replaces etcd's data with what was prepared.
    ///
    /// # Errors
    /// See [`PreparedTakeover::open`].
    pub fn commit(&self, prepared: PreparedTakeover) -> Result<(), TakeOverError> {
        prepared.open(Arc::new(NullSink)).inspect_err(|_| self.abandon())?.engine.close()?;
        self.finish_renames()
    }

    /// Removes the imported copy, after a [`PreparedTakeover`] was dropped.
    pub fn abandon(&self) {
        // The next start removes any leftover, or continues with it if it is complete.
        let _ = discard(&self.staging_dir());
    }

    /// Reads all but the keys. Every refusal of the log or the members is here, so that the checks
    /// beside a running etcd find it too.
    fn plan(&self, database: &Database, log: &Log) -> Result<Plan, TakeOverError> {
        let mut contents = contents::read(database)?;
        log::skip_bootstrap_entries(log, &mut contents)?;
        log::reconcile_members(log, &mut contents)?;
        let (applied, image) = (log::applied(log, &contents)?, contents.image);
        // Each unapplied entry may need a revision, and acknowledged writes must not be rejected
        // here.
        if !contents::has_revisions_left(database, log::unapplied_count(log, applied))? {
            return Err(ContentsError::NoRevisionLeft.into());
        }
        let mut state = Projection::new(&image, Some(database.clone()));
        let (committed, unapplied) = tail::unapplied(log, applied, self.interpreter(), &mut state)?;
        let (stored, voters) = (stored(log, &state.cluster)?, state.voters());
        let (floor, mut entries) = tail::kept(log, applied, self.interpreter(), &image)?;
        entries.extend(unapplied);
        Ok(Plan { stored, voters, image, floor, applied, committed, entries })
    }

    /// Starts with no keys. `options` are those of the future store.
    pub fn base(&self, options: raft::Options) -> StagedKeys {
        StagedKeys { directory: self.staging_dir(), options, import: None }
    }

    /// Imports everything that `base` lacks. `database` is the locked one.
    ///
    /// # Errors
    /// The data can't be taken over.
    pub fn ready(
        &self,
        mut base: StagedKeys,
        database: Database,
    ) -> Result<PreparedTakeover, TakeOverError> {
        self.check_directories()?;
        let member = self.member();
        let log = Log::open(&self.wal())?;
        let newest = newest(&member, &database, &log)?;
        let Plan { stored, voters, image, floor, applied, committed, entries } =
            self.plan(&newest, &log)?;
        let revision = base.catch_up(&newest)?;
        let origin = match log::is_restored(&log, applied, image.members.len()) {
            true => fingerprint::origin(&newest, revision.max(image.compact_revision), &image)?,
            false => Origin::IMPORTED,
        };
        let (at, hard_state) = (import::position(applied), log.state());
        let end = ImportEnd {
            image: Image { origin: origin.number(), ..import::with_membership(image, at) },
            applied: at,
            floor: import::position(floor),
            vote: (hard_state.term.max(applied.term), hard_state.vote),
            committed: import::position(committed),
        };
        let import = base.import.expect("it has just caught up");
        Ok(PreparedTakeover {
            stored,
            voters,
            revision,
            database_note: None,
            import,
            end,
            entries,
            takeover: self.clone(),
            locked: database,
        })
    }
}

impl PreparedTakeover {
    /// etcd's database.
    pub fn database(&self) -> &Database {
        &self.locked
    }

    /// Makes everything durable, moves etcd's data aside, and puts the open store in its place.
    ///
    /// # Errors
    /// The disk fails. The next start then retries, or continues if the staged data is complete.
    pub fn open(self, sink: Arc<dyn ResultSink>) -> Result<OpenedStore, TakeOverError> {
        let Self {
            stored,
            revision,
            database_note,
            import,
            end,
            entries,
            takeover,
            locked: _lock,
            ..
        } = self;
        let entries = entries.into_iter().map(|(at, payload)| Ok((import::position(at), payload)));
        let opened = import.finish_with_payloads::<StorageError>(end, entries, sink)?;
        identity::bootstrap::record_wal_dir(&takeover.staging_dir(), takeover.wal_dir.as_deref());
        identity::save(&takeover.staging_dir(), &stored)?;
        identity::drop_in::set_note(&takeover.staging_dir(), database_note.as_deref())?;
        layout::give_to_owner(&takeover.staging_dir())?;
        let aside = move_aside::move_aside(&takeover.data_dir)?;
        takeover.rename_open_store(&opened)?;
        takeover.set_segments_aside();
        let member_id = format!("{:x}", stored.member_id);
        tracing::info!(member_id, revision, aside = %aside.display(), "took over the data of an etcd; the original is moved aside unchanged");
        Ok(opened)
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TakeOverError {
    move |error| TakeOverError::Io { action, path: path.into(), error }
}

fn database(member: &Path) -> PathBuf {
    member.join("snap/db")
}

/// Returns the database, or the leader's snapshot that etcd was installing when it exited.
fn newest(member: &Path, database: &Database, log: &Log) -> Result<Database, TakeOverError> {
    let (found, index) = (contents::read(database)?.consistent_index, log.snapshot().index);
    if found >= index {
        return Ok(database.clone());
    }
    let path = member.join(format!("snap/{index:016x}.snap.db"));
    if !path.exists() {
        return Err(TakeOverError::NoSnapshot { database: found, path });
    }
    Ok(Database::open(&path, Lock::Shared)?)
}

/// Builds the member's identity. The ids come from the log, because after a membership change the
/// cluster id can't be derived from the members.
fn stored(log: &Log, cluster: &Cluster) -> Result<StoredIdentity, TakeOverError> {
    let owner = log.owner();
    if cluster.is_removed(owner.member) {
        return Err(TakeOverError::Removed);
    }
    if !cluster.records().any(|member| member.id == owner.member) {
        return Err(TakeOverError::Unknown(owner.member));
    }
    let known = cluster.records().map(|member| InitialMember {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
    });
    Ok(StoredIdentity::of_running_cluster(owner.member, owner.cluster, known.collect()))
}

/// Returns the directories moved aside earlier: `member.etcd`, then with a number.
fn aside(data_dir: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = layout::numbered(&Aside::Etcd.name()).map(|name| data_dir.join(name));
    paths.take_while(|path| path.exists())
}

/// Removes staged data, unless it is the only complete member.
fn discard(path: &Path) -> Result<(), TakeOverError> {
    let complete = identity::exists(path);
    if complete && !path.with_file_name(layout::MEMBER).is_dir() {
        return Ok(());
    }
    Ok(layout::remove_tree(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn staged_data_becomes_the_member_only_if_there_is_none() {
        let directory = tempfile::tempdir().expect("a directory");
        let takeover =
            TakeOver { data_dir: directory.path().to_owned(), wal_dir: None, ttl_min_secs: 0 };
        let (member, new) = (takeover.member(), takeover.staging_dir());
        let make = |path: &Path| {
            let cluster = [("a".to_owned(), vec!["http://a:1".to_owned()])];
            let stored = StoredIdentity::of_new_cluster("a", &cluster, "t").expect("a is in it");
            identity::save(path, &stored).expect("it saves");
            Some(stored)
        };
        let found = || identity::load(&member).expect("it loads");
        // An interrupted restore, on a host with and without an earlier takeover.
        let before = make(&member);
        for _ in 0..2 {
            make(&new);
            takeover.finish_renames().expect("a healthy disk");
            assert!(!new.exists());
            assert_eq!(found(), before);
            fs::create_dir_all(directory.path().join("member.etcd")).expect("it makes");
        }
        // An etcd was started by mistake between the two renames.
        fs::remove_dir_all(&member).expect("it was there");
        fs::create_dir_all(member.join("snap")).expect("it makes");
        let finished = make(&new);
        assert!(matches!(takeover.finish_renames(), Err(TakeOverError::Two { .. })));
        assert!(identity::exists(&new));
        // The name is free, or held by a placeholder file.
        fs::remove_dir_all(&member).expect("it was there");
        identity::block_etcd(&member).expect("it writes");
        takeover.finish_renames().expect("a healthy disk");
        assert_eq!(found(), finished);
        fs::rename(&member, &new).expect("it was there");
        takeover.finish_renames().expect("a healthy disk");
        assert_eq!(found(), finished);
    }
}
