//! `rusd to-etcd`: converts a stopped member's data dir in place, for etcd.
//!
//! etcd continues with the member's IDs, term, vote and last log position. To Raft that is a
//! restart, plus a partition between the members of etcd and those of rusd. That holds at every
//! step of a migration, so `member.etcd` is never put back: it lacks the votes cast since.
//!
//! | file | job |
//! |---|---|
//! | `staged.rs` | an interrupted takeover is ended |
//! | `layout.rs`, `wal_dir.rs` | mounts, links and a wrong `--wal-dir` are refused |
//! | `numbering.rs` | the log gets indexes that the other members can compare with theirs |
//! | `database.rs` | the state at the commit index becomes the database |
//! | `log.rs`, `requests.rs` | the entries after it, which may be acknowledged, become the WAL |
//! | `directory.rs` | the verified files replace rusd's, which are kept |

mod database;
mod directory;
mod error;
mod layout;
mod log;
mod numbering;
mod requests;
mod staged;
mod wal_dir;

pub use directory::check_start;
pub use error::{Obstacle, StartRefusal, ToEtcdError};

use directory::{DataDir, Receipt};
pub(crate) use layout::check_movable;
use numbering::Numbering;
use rusd_config::names::major_minor;
use rusd_etcdfiles::wal::{HardState, Owner};
use rusd_identity::{self as identity, bootstrap, fenced};
use rusd_snapshot::buckets;
use rusd_snapshot::export::Export;
use rusd_storage::cluster::IMPORTS_BEGIN;
use rusd_storage::command::AlarmType;
use rusd_storage::command::MemberRole;
use rusd_storage::command::state::Image;
use rusd_storage::layout::foreign::forget_other_members;
use rusd_storage::progress::ProgressTracker;
use rusd_storage::raft::{self, OpenedStore};
use rusd_storage::transfer::PinnedState;
use rusd_storage::{LogPosition, StorageError, engine};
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

/// A [`Summary`], and what the conversion means for the other members.
#[derive(Debug)]
#[non_exhaustive]
pub struct Assessment {
    /// What was found in this member.
    pub summary: Summary,
    /// Whether a member that never served as rusd will need a snapshot.
    pub leaves_members_behind: bool,
}

/// A member's store, opened read-only.
struct Source {
    owner: Owner,
    store: OpenedStore,
    /// The committed state, as etcd gets it.
    state: PinnedState,
    /// In etcd's numbering.
    hard_state: HardState,
    /// The term and etcd's index of the last entry.
    last: (u64, u64),
    numbering: Numbering,
    /// Whether a later leader has decided on the entries after the commit index.
    is_tail_obsolete: bool,
}

impl ToEtcd<'_> {
    /// Examines the member, and writes nothing. `None` if the data dir is etcd's already.
    ///
    /// # Errors
    /// The member is running, or its data is unusable.
    pub fn check(&self) -> Result<Option<Summary>, ToEtcdError> {
        Ok(self.check_after(0)?.map(|found| found.summary))
    }

    /// Like [`Self::check`], for [`Self::run_after`].
    ///
    /// # Errors
    /// The same.
    pub fn check_after(&self, etcd_term: u64) -> Result<Option<Assessment>, ToEtcdError> {
        let directory = DataDir::new(self.data_dir, self.wal_dir);
        directory.reject_interrupted()?;
        let member = staged::current(&directory)?;
        if directory.holds_etcd() {
            directory.reject_other_flags(self.version)?;
            let is_misnumbered = self.is_misnumbered(&directory)?;
            return if is_misnumbered { Err(ToEtcdError::Misnumbered) } else { Ok(None) };
        }
        let source = self.open_checked(&directory, &member, etcd_term)?;
        let tail = log::translate(&source, |_| Ok(()))?;
        let mut found = Self::assess(&source, &tail);
        found.summary.database_bytes = Export::measure(source.state, &|| true)?.bytes();
        Ok(Some(found))
    }

    /// Converts the member, or completes an interrupted conversion. Also returns where rusd's files
    /// are kept. `None` if the data dir is etcd's already.
    ///
    /// # Errors
    /// It is refused, or the disk fails. The data dir stays usable.
    pub fn run(&self) -> Result<Option<(Summary, PathBuf)>, ToEtcdError> {
        Ok(self.run_after(0)?.map(|(found, kept)| (found.summary, kept)))
    }

    /// Like [`Self::run`], after the other members have committed an entry of `etcd_term` as etcd.
    /// If that term is later than this member's log, it clears [`Obstacle::Uncommitted`].
    ///
    /// # Errors
    /// The same.
    pub fn run_after(&self, etcd_term: u64) -> Result<Option<(Assessment, PathBuf)>, ToEtcdError> {
        let directory = DataDir::new(self.data_dir, self.wal_dir);
        let _lock = directory.lock()?;
        directory.settle()?;
        staged::settle(&directory)?;
        if directory.holds_etcd() {
            directory.reject_other_flags(self.version)?;
            if !self.is_misnumbered(&directory)? {
                return Ok(None);
            }
            (self.on_stage)(
                "correcting the log indexes of an earlier release; do that on all members that it \
                 converted, before etcd starts there",
            );
            self.put_back(&directory).map_err(|error| match error {
                ToEtcdError::Stale => ToEtcdError::Unverified(error.into()),
                error => error,
            })?;
        }
        // Its lock keeps the member from starting until the end.
        let source = self.open_checked(&directory, &directory.member, etcd_term)?;
        let converted = self.convert(&source, &directory);
        let settled = directory.settle().and_then(|()| directory.discard_staged_wal());
        converted.and_then(|converted| settled.map(|()| Some(converted)))
    }

    /// Returns the IDs of a stopped member, and the client URLs of the others.
    ///
    /// # Errors
    /// The member is running, or its data is unusable.
    pub fn peers(&self) -> Result<(Owner, Vec<String>), ToEtcdError> {
        let member = staged::current(&DataDir::new(self.data_dir, self.wal_dir))?;
        let Source { owner, state, .. } = &self.open(&member)?;
        let others = state.image.members.iter().filter(|member| member.id != owner.member);
        Ok((*owner, others.flat_map(|member| member.client_urls.clone()).collect()))
    }

    /// Puts rusd's files back, unless etcd has voted or appended. Returns false if the data dir is
    /// rusd's already.
    ///
    /// # Errors
    /// etcd is running or has changed its log, or the disk fails.
    pub fn undo(&self) -> Result<bool, ToEtcdError> {
        let mut directory = DataDir::new(self.data_dir, self.wal_dir);
        let _lock = directory.lock()?;
        directory.settle()?;
        if let (None, Some(receipt)) = (self.wal_dir, directory.receipt()) {
            directory = directory.with_wal_dir(receipt.wal_dir.as_deref());
        }
        self.put_back(&directory)
    }

    /// Whether an earlier release has kept an offset that it should have removed, and no leader of
    /// etcd has reached this member since.
    fn is_misnumbered(&self, directory: &DataDir) -> Result<bool, ToEtcdError> {
        let is_suspect = |it: &Receipt| !it.is_numbering_chosen && it.last.1 > IMPORTS_BEGIN;
        let Some(receipt) = directory.unused_receipt().filter(is_suspect) else { return Ok(false) };
        let kept = self.open(&directory.root.join(receipt.kept));
        Ok(kept.map_err(|error| ToEtcdError::Unverified(error.into()))?.numbering.is_original())
    }

    fn put_back(&self, directory: &DataDir) -> Result<bool, ToEtcdError> {
        directory.undo(|kept, member| {
            self.inspect(kept, member).map(drop).map_err(ToEtcdError::KeptUnusable)
        })
    }

    fn convert(
        &self,
        source: &Source,
        directory: &DataDir,
    ) -> Result<(Assessment, PathBuf), ToEtcdError> {
        let (snap, wal) = directory.stage()?;
        let tail = log::write(source, &snap, &wal)?;
        let Assessment { mut summary, leaves_members_behind } = Self::assess(source, &tail);
        let blocks = |obstacle: &Obstacle| !self.force || !obstacle.can_be_forced();
        if summary.obstacles.iter().any(blocks) {
            summary.obstacles.retain(blocks);
            return Err(ToEtcdError::Refused(summary.obstacles));
        }
        summary.database_bytes = database::write(self, source, &snap.join("db"))?;
        let HardState { term, vote, .. } = source.hard_state;
        forget_other_members(&directory.root, Some(source.owner.member));
        let kept = directory.free_name();
        let path = self.data_dir.join(&kept);
        let version = self.version.into();
        let wal_dir = directory.wal_dir();
        directory.install(&Receipt {
            version,
            wal_dir,
            kept,
            term,
            vote,
            last: tail.last,
            is_numbering_chosen: true,
        })?;
        Ok((Assessment { summary, leaves_members_behind }, path))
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

    /// Opens the member, if its files can be replaced.
    fn open_checked(
        &self,
        directory: &DataDir,
        member: &Path,
        etcd_term: u64,
    ) -> Result<Source, ToEtcdError> {
        directory::reject_kept(member)?;
        let mut source = self.open(member)?;
        let Source { owner, hard_state, last, numbering, .. } = source;
        check_place(directory, member, numbering.is_original().then_some(owner))?;
        wal_dir::check_old_segments(directory, owner, hard_state.term, last)?;
        // A leader from before the takeover remembers which entries this member has.
        let known_term = if numbering.is_original() { hard_state.term } else { last.0 };
        source.is_tail_obsolete = etcd_term > known_term;
        Ok(source)
    }

    fn open(&self, member: &Path) -> Result<Source, ToEtcdError> {
        let stored = identity::load(member)?.ok_or_else(|| ToEtcdError::NoMember(member.into()))?;
        if stored.is_canary() {
            return Err(ToEtcdError::Canary);
        }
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
        let applied = applied.ok_or(ToEtcdError::NotJoined)?;
        let numbering = Numbering::new(applied, &image.members);
        let commit = numbering.index(applied);
        state.applied = Some(LogPosition { index: commit - 1, ..applied });
        let last = store.engine.log_bounds().0.map(|(_, last)| last);
        let last = last.filter(|last| last.index > applied.index).unwrap_or(applied);
        let last = (last.term, numbering.index(last));
        let version = format!("{}.0", self.version);
        // The others may still run the release before. etcd raises the version once none does.
        let next = major_minor(&image.cluster_version).map(|it| (it.0, it.1.saturating_add(1)));
        if !numbering.is_original() || next != major_minor(&version) {
            image.cluster_version = version;
        }
        image.downgrade = None;
        // etcd has only one role without a vote.
        for member in image.members.iter_mut().filter(|it| !it.role().has_vote()) {
            member.set_role(MemberRole::Learner);
        }
        buckets::order(image);
        let (term, vote) = store.term_and_vote();
        let owner = Owner { member: stored.member_id, cluster: stored.cluster_id };
        let hard_state = HardState { term, vote, commit };
        Ok(Source { owner, store, state, hard_state, last, numbering, is_tail_obsolete: false })
    }

    /// Judges the state after the tail: what an operator has just cleared may be only there.
    fn assess(source: &Source, tail: &log::Tail) -> Assessment {
        let state = &source.store.state;
        let Image { members, limits, compacted_ranges, .. } =
            source.store.state_machine.pinned_state().image;
        let obstacles = [
            tail.obstacle.clone(),
            (!limits.is_empty()).then_some(Obstacle::Limits),
            compacted_ranges
                .iter()
                .map(|range| range.revision)
                .max()
                .map(Obstacle::CompactedRanges),
            state.has_alarm(AlarmType::Corrupt).then_some(Obstacle::Corrupt),
        ];
        let roles = members.iter().filter_map(|member| match member.role() {
            MemberRole::Voter | MemberRole::Learner | MemberRole::Canary => None,
            MemberRole::PendingVoter => Some(Obstacle::PendingVoter(member.id)),
            MemberRole::Standby => Some(Obstacle::Standby(member.id)),
        });
        let summary = Summary {
            owner: source.owner,
            revision: source.state.revision(),
            database_bytes: 0,
            entries: tail.last.1 - source.hard_state.commit,
            learners: members.iter().filter(|member| !member.role().has_vote()).count(),
            is_out_of_space: state.has_alarm(AlarmType::Nospace),
            obstacles: obstacles.into_iter().flatten().chain(roles).collect(),
        };
        let leaves_members_behind = !source.numbering.is_original()
            && source.hard_state.commit > IMPORTS_BEGIN
            && members.iter().any(|member| member.protocol_version == 0);
        Assessment { summary, leaves_members_behind }
    }
}

/// Examines the directories of a member that is running, and writes nothing.
///
/// # Errors
/// A conversion with these paths would be refused.
pub fn check_running(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), ToEtcdError> {
    let directory = DataDir::new(data_dir, wal_dir);
    check_place(&directory, &staged::current(&directory)?, None)
}

fn check_place(
    directory: &DataDir,
    member: &Path,
    just_imported: Option<Owner>,
) -> Result<(), ToEtcdError> {
    layout::check_movable(member)?;
    layout::check_former_mounts(&directory.root)?;
    wal_dir::check_path(directory, member, just_imported)?;
    directory.check_wal_space()
}
