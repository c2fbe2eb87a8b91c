//! `rusd to-etcd`: converts a stopped member's data dir in place, for etcd.
//!
//! etcd continues with the member's IDs, term, vote and last log position. To Raft that is a
//! restart, plus a partition between the members of etcd and those of rusd.
//!
//! | file | job |
//! |---|---|
//! | `database.rs` | the state at the commit index becomes the database |
//! | `log.rs`, `requests.rs` | the entries after it, which may be acknowledged, become the WAL |
//! | `directory.rs` | the verified files replace rusd's, which are kept |

mod database;
mod directory;
mod error;
mod log;
mod requests;

pub use directory::check_start;
pub use error::{Obstacle, StartRefusal, ToEtcdError};

use crate::buckets;
use crate::export::Export;
use directory::{DataDir, Receipt};
use rusd_etcdfiles::wal::{HardState, Owner};
use rusd_identity::{self as identity, bootstrap, fenced};
use rusd_storage::command::AlarmType;
use rusd_storage::command::state::Image;
use rusd_storage::progress::ProgressTracker;
use rusd_storage::raft::{self, OpenedStore};
use rusd_storage::transfer::PinnedState;
use rusd_storage::{StorageError, engine};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The store's cache of values. They are read once, in the order of the files.
const MEMORY_BYTES: u64 = 1 << 20;

/// The conversion of one member.
pub struct ToEtcd<'a> {
    /// `--data-dir`.
    pub data_dir: &'a Path,
    /// `--wal-dir`.
    pub wal_dir: Option<&'a Path>,
    /// etcd's major and minor version, such as `3.6`.
    pub version: &'a str,
    /// Converts despite the obstacles that allow it.
    pub force: bool,
    /// Called when a stage begins.
    pub on_stage: &'a dyn Fn(&str),
    /// The progress within a stage.
    pub progress: Arc<ProgressTracker>,
}

/// What a conversion has found.
#[derive(Debug)]
pub struct Summary {
    /// The IDs of the member and its cluster.
    pub owner: Owner,
    /// The revision of the database.
    pub revision: i64,
    /// The size of the database.
    pub database_bytes: u64,
    /// Log entries after the database.
    pub entries: u64,
    /// The learners that etcd will have.
    pub learners: usize,
    /// Whether the NOSPACE alarm is active.
    pub is_out_of_space: bool,
    /// What stands in the way, or was overridden.
    pub obstacles: Vec<Obstacle>,
}

/// A member's store, opened read-only.
struct Source {
    owner: Owner,
    store: OpenedStore,
    /// The committed state, as etcd gets it.
    state: PinnedState,
    /// In etcd's numbering.
    hard_state: HardState,
}

impl ToEtcd<'_> {
    /// Examines the member, and writes nothing. `None` if the data dir is etcd's already.
    ///
    /// # Errors
    /// The member is running, or its data is unusable.
    pub fn check(&self) -> Result<Option<Summary>, ToEtcdError> {
        let directory = DataDir::new(self.data_dir, self.wal_dir);
        if directory.holds_etcd() {
            return directory.reject_other_flags(self.version).map(|()| None);
        }
        let source = self.open(&directory.member)?;
        let tail = log::translate(&source.store, |_| Ok(()))?;
        let summary = Self::summary(&source, &directory, &tail);
        let database_bytes = Export::measure(source.state, &|| true)?.bytes();
        Ok(Some(Summary { database_bytes, ..summary }))
    }

    /// Converts the member, or completes an interrupted conversion. Also returns where rusd's files
    /// are kept. `None` if the data dir is etcd's already.
    ///
    /// # Errors
    /// It is refused, or the disk fails. The data dir stays usable.
    pub fn run(&self) -> Result<Option<(Summary, PathBuf)>, ToEtcdError> {
        let directory = DataDir::new(self.data_dir, self.wal_dir);
        let _lock = directory.lock()?;
        directory.settle()?;
        if directory.holds_etcd() {
            return directory.reject_other_flags(self.version).map(|()| None);
        }
        // Its lock keeps the member from starting until the end.
        let source = self.open(&directory.member)?;
        let converted = self.convert(&source, &directory);
        let settled = directory.settle();
        converted.and_then(|converted| settled.map(|()| Some(converted)))
    }

    /// Puts rusd's files back, unless etcd has voted or appended. Returns false if the data dir is
    /// rusd's already.
    ///
    /// # Errors
    /// etcd is running or has changed its log, or the disk fails.
    pub fn undo(&self) -> Result<bool, ToEtcdError> {
        let mut directory = DataDir::new(self.data_dir, self.wal_dir);
        if let (None, Some(receipt)) = (self.wal_dir, directory.receipt()) {
            directory = directory.with_wal_dir(receipt.wal_dir.as_deref());
        }
        directory.undo(|kept, member| {
            self.inspect(kept, member).map(drop).map_err(ToEtcdError::KeptUnusable)
        })
    }

    fn convert(
        &self,
        source: &Source,
        directory: &DataDir,
    ) -> Result<(Summary, PathBuf), ToEtcdError> {
        let (snap, wal) = directory.stage()?;
        let tail = log::write(source, &snap, &wal)?;
        let mut summary = Self::summary(source, directory, &tail);
        let blocks = |obstacle: &Obstacle| !self.force || !obstacle.can_be_forced();
        if summary.obstacles.iter().any(blocks) {
            summary.obstacles.retain(blocks);
            return Err(ToEtcdError::Refused(summary.obstacles));
        }
        summary.database_bytes = database::write(self, source, &snap.join("db"))?;
        let HardState { term, vote, .. } = source.hard_state;
        let kept = directory.free_name();
        let path = self.data_dir.join(&kept);
        let version = self.version.into();
        let wal_dir = directory.wal_dir();
        directory.install(&Receipt { version, wal_dir, kept, term, vote, last: tail.last })?;
        Ok((summary, path))
    }

    fn begin(&self, stage: &'static str, total: u64) {
        (self.on_stage)(stage);
        self.progress.begin(stage, 0, total);
    }

    fn inspect(&self, member: &Path, member_id: u64) -> Result<OpenedStore, StorageError> {
        self.begin("reading rusd's data", 0);
        let engine = engine::Options {
            journal_dir: self.wal_dir.map(Into::into),
            progress: Arc::clone(&self.progress),
            ..engine::Options::default()
        };
        let options = raft::Options { engine, memory_bytes: MEMORY_BYTES, ..Default::default() };
        raft::inspect_with(member, Some(member_id), options)
    }

    fn open(&self, member: &Path) -> Result<Source, ToEtcdError> {
        if member.is_file() {
            return Err(ToEtcdError::Unfinished);
        }
        let stored =
            identity::load(member)?.ok_or_else(|| ToEtcdError::NoMember(self.data_dir.into()))?;
        if stored.is_canary() {
            return Err(ToEtcdError::Canary);
        }
        directory::reject_kept(member)?;
        if bootstrap::is_removed(member) {
            return Err(ToEtcdError::Excluded("was removed from its cluster"));
        }
        if bootstrap::is_rolled_back(member) {
            return Err(ToEtcdError::Excluded("has lost acknowledged entries"));
        }
        if fenced::is_marked(member, false) {
            return Err(ToEtcdError::Excluded("was fenced in a split brain"));
        }
        let store = match self.inspect(member, stored.member_id) {
            Err(StorageError::Locked(_)) => return Err(ToEtcdError::InUse(self.data_dir.into())),
            opened => opened?,
        };
        let mut state = store.state_machine.pinned_state();
        let image = &mut state.image;
        if image.removed_members.contains(&stored.member_id) {
            return Err(ToEtcdError::Excluded("was removed from its cluster"));
        }
        let is_listed = image.members.iter().any(|member| member.id == stored.member_id);
        let applied = state.applied.filter(|applied| applied.term > 0 && is_listed);
        let commit = log::etcd_index(applied.ok_or(ToEtcdError::NotJoined)?);
        image.cluster_version = format!("{}.0", self.version);
        image.downgrade = None;
        for member in &mut image.members {
            // To Raft it is a learner.
            member.is_learner |= std::mem::take(&mut member.pending_voter);
        }
        buckets::order(image);
        let (term, vote) = store.term_and_vote();
        let owner = Owner { member: stored.member_id, cluster: stored.cluster_id };
        Ok(Source { owner, store, state, hard_state: HardState { term, vote, commit } })
    }

    /// Judges the state after the tail: what an operator has just cleared may be only there.
    fn summary(source: &Source, directory: &DataDir, tail: &log::Tail) -> Summary {
        let state = &source.store.state;
        let Image { members, limits, .. } = source.store.state_machine.pinned_state().image;
        let pending = members.iter().filter(|member| member.pending_voter);
        let wal_dir = bootstrap::recorded_wal_dir(&source.store.engine.directory());
        let differs =
            |own: &String| directory.with_wal_dir(Some(own)).wal_dir() != directory.wal_dir();
        let obstacles = [
            tail.obstacle.clone(),
            wal_dir.filter(differs).map(Obstacle::WalDir),
            (!limits.is_empty()).then_some(Obstacle::Limits),
            state.has_alarm(AlarmType::Corrupt).then_some(Obstacle::Corrupt),
        ];
        let pending = pending.map(|member| Obstacle::PendingVoter(member.id));
        Summary {
            owner: source.owner,
            revision: source.state.revision(),
            database_bytes: 0,
            entries: tail.last.1 - source.hard_state.commit,
            learners: members.iter().filter(|member| member.is_learner).count(),
            is_out_of_space: state.has_alarm(AlarmType::Nospace),
            obstacles: obstacles.into_iter().flatten().chain(pending).collect(),
        }
    }
}
