//! `rusd snapshot restore`: builds the data dir of a new cluster's member from a snapshot file,
//! with the flags, behavior and messages of `etcdutl`.
//!
//! Each member is restored from the same file with the same `--initial-cluster`. All start with the
//! same state at the same position, and elect a leader as after any restart.
//!
//! `rusd restore` does the same in a data dir that already has data (`in_place.rs`).
//!
//! The hosts don't communicate, so the revision depends only on the file and the flags. A host that
//! knows the revision was already used can only fail. Terms may differ between members, so each
//! host raises its own. With `adds_clock`, the cluster raises the revision further when it starts.

use super::file_type::{InvalidBackup, check_file_type};
use super::high_water::{HighWater, RestoreRecord, TERM_JUMP_MIN, clock_bump};
use super::inspect::{self, InspectError};
use super::members::MembersError;
use super::source::{RecoveredSource, Source};
use rusd_etcdfiles::bolt::check_digest;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_identity::bootstrap::{BootstrapError, InitialClusterFlags};
use rusd_identity::{self as identity, IdentityError, InitialMember, StoredIdentity};
use rusd_migration::takeover::TakeOverError;
use rusd_snapshot::contents::ContentsError;
use rusd_snapshot::import::{self, AddError, NullSink};
use rusd_storage::command::MemberRecord;
use rusd_storage::command::state::Image;
use rusd_storage::layout;
use rusd_storage::raft::{Import, ImportEnd};
use rusd_storage::{LogPosition, REVISION_MAX, StorageError};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use super::high_water::BUMP_STEP;

/// The term rises by one more per this many bumped revisions. So a restore that skips the revisions
/// of an earlier one also skips its terms, even on a host without data.
const REVISIONS_PER_TERM: u64 = 1000;
/// Maximum that a revision bump adds to the term. A new member rejects a term above 2^32, and the
/// increases of successive restores add up.
const TERM_JUMP_MAX: u64 = 1 << 24;
/// The same for the term that follows the clock. This is reached in 2093.
const CLOCK_TERM_MAX: u64 = 1 << 31;

/// Restore options, from the flags.
#[derive(Clone, Debug)]
pub struct Restore {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// Name of this member.
    pub name: String,
    /// The target data dir.
    pub data_dir: PathBuf,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// All members of the new cluster.
    pub cluster: Vec<(String, Vec<String>)>,
    /// The cluster token, which distinguishes clusters with the same URLs.
    pub token: String,
    /// Whether the digest may be missing, as in a database that was copied instead of saved.
    pub skip_hash_check: bool,
    /// The revision bump, so that no client sees a revision twice.
    pub bump: Option<i64>,
    /// The high-water mark of the data that the backup replaces.
    pub replaced: HighWater,
}

/// The options of a restore that etcdutl lacks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extras<'a> {
    /// The text of `member/snap/db`, with `--rusd-drop-in`.
    pub note: Option<&'a str>,
    /// The operator has named no bump, so the restored cluster also adds [`clock_bump`].
    pub adds_clock: bool,
}

/// Why a restore failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum RestoreError {
    #[error(transparent)]
    Flags(#[from] BootstrapError),
    #[error(transparent)]
    Members(#[from] MembersError),
    #[error("data-dir {0:?} not empty or could not be read")]
    NotEmpty(PathBuf),
    #[error(transparent)]
    Unfit(#[from] InvalidBackup),
    #[error(
        "snapshot missing hash but --skip-hash-check=false: {} is a copy of a database, not the \
         output of `snapshot save`. If it was copied while etcd was stopped, it can be restored \
         with that flag", .0.display()
    )]
    NoDigest(PathBuf),
    /// The digests are printed as Go prints lists.
    #[error("expected sha256 {}, got {}", go_list(.expected), go_list(.found))]
    Digest { expected: [u8; 32], found: [u8; 32] },
    #[error(
        "--bump-revision {0} is too large: revisions end at {REVISION_MAX} and never decrease, \
         and half of them must remain for the new cluster"
    )]
    Bump(i64),
    #[error(
        "the restored cluster would start at revision {start}, but this member has already \
         reached revision {seen}, so watches and caches would miss changes. Restore all members, \
         including those that are done, with --bump-revision={advised} before the file (the \
         largest value, if hosts advise different ones)"
    )]
    ReusedRevisions { start: i64, seen: i64, advised: i64 },
    #[error(transparent)]
    Contents(#[from] ContentsError),
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    TakeOver(#[from] TakeOverError),
    #[error(transparent)]
    Source(#[from] InspectError),
    #[error("{} holds etcd data, which this command does not touch; rename that directory yourself", .0.display())]
    Etcd(PathBuf),
    #[error("{} belongs to the member {theirs:?}, but the flags are for {ours:?}", path.display())]
    AnotherMembers { path: PathBuf, theirs: String, ours: String },
    #[error("{action} {}: {error}", path.display())]
    Io { action: &'static str, path: PathBuf, error: std::io::Error },
}

/// The starting point of a restored member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Its identity, with all members.
    pub identity: StoredIdentity,
    /// Its revision.
    pub revision: i64,
    /// The backup's fingerprint. It must be the same on all members.
    pub origin: u64,
}

impl From<AddError> for RestoreError {
    fn from(error: AddError) -> Self {
        match error {
            AddError::Contents(error) => error.into(),
            AddError::Store(error) => error.into(),
        }
    }
}

impl From<ReadError> for RestoreError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Digest { expected, found } => Self::Digest { expected, found },
            error => Self::Contents(error.into()),
        }
    }
}

fn go_list(bytes: &[u8]) -> String {
    format!("[{}]", bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" "))
}

impl Restore {
    /// Restores, cleaning up on failure. Returns the revision at which the cluster continues.
    pub fn run(&self) -> Result<i64, RestoreError> {
        self.run_with_note(None)
    }

    /// Like [`Self::run`]. `note` is the text of `member/snap/db`, with `--rusd-drop-in`.
    pub fn run_with_note(&self, note: Option<&str>) -> Result<i64, RestoreError> {
        self.flags().verify()?;
        let has_entries =
            std::fs::read_dir(&self.data_dir).map(|mut entries| entries.next().is_some());
        match has_entries {
            Ok(false) => {}
            Err(ref error) if error.kind() == std::io::ErrorKind::NotFound => {}
            _ => return Err(RestoreError::NotEmpty(self.data_dir.clone())),
        }
        let existed = has_entries.is_ok();
        let stored = StoredIdentity::of_new_cluster(&self.name, &self.cluster, &self.token)
            .ok_or_else(|| BootstrapError::NoLocalName(self.name.clone()))?;
        let source = self.read(None)?;
        let restored = self.fill(
            &self.data_dir.join(layout::MEMBER),
            &source,
            &stored,
            Extras { note, adds_clock: false },
        );
        if restored.is_err() {
            clear(&self.data_dir, existed);
        }
        Ok(restored?.revision)
    }

    pub(super) fn flags(&self) -> InitialClusterFlags<'_> {
        InitialClusterFlags {
            name: &self.name,
            advertised: &self.peer_urls,
            cluster: &self.cluster,
        }
    }

    /// Validates the backup. Leaves no files. A `recovered` point takes the place of the snapshot
    /// file.
    pub(super) fn read<'a>(
        &self,
        recovered: Option<RecoveredSource<'a>>,
    ) -> Result<Source<'a>, RestoreError> {
        let source = match recovered {
            Some(point) => Source::Point(point),
            None => Source::File(self.open()?),
        };
        if let Some(by) = self.bump
            && !source.has_revisions_left(by.saturating_add(REVISION_MAX / 2))?
        {
            return Err(RestoreError::Bump(by));
        }
        Ok(source)
    }

    fn open(&self) -> Result<Database, RestoreError> {
        let path = &self.snapshot;
        if let Some(member) = inspect::rusd_member_of(path) {
            if !self.skip_hash_check {
                return Err(RestoreError::NoDigest(path.clone()));
            }
            // The restore writes there anyway.
            let scratch = self.data_dir.ancestors().find(|above| above.is_dir());
            return Ok(inspect::export_rusd(member, scratch.unwrap_or(Path::new(".")))?);
        }
        check_file_type(path)?;
        if !self.skip_hash_check && !check_digest(path)? {
            // Fails if the file is not a database at all.
            Database::open(path, Lock::Shared)?;
            return Err(RestoreError::NoDigest(path.clone()));
        }
        Ok(Database::open(path, Lock::Shared)?)
    }

    /// Builds the member directory `member`.
    pub(super) fn fill(
        &self,
        member: &Path,
        source: &Source<'_>,
        stored: &StoredIdentity,
        Extras { note, adds_clock }: Extras<'_>,
    ) -> Result<Restored, RestoreError> {
        let contents = source.contents()?;
        // The new cluster starts as if its log had one entry per member.
        let applied = LogPosition { term: 1, index: stored.founders.len() as u64 };
        let at = import::position(applied);
        let mut image = with_members(contents.image, &stored.founders, at);
        // Each member has voted for itself, so none receives a vote that it doesn't know of.
        let clock = if adds_clock { clock_bump() } else { 0 };
        let vote = (self.term(contents.term, clock), stored.member_id);
        let mut import = Import::begin(member, import::options())?;
        source.add_records(&mut import)?;
        image.origin =
            source.origin(import.revision().max(image.compact_revision), &image)?.number();
        if let Some(by) = self.bump {
            // The bump counts from the newest record, as in etcdutl, regardless of later
            // compactions.
            let bumped = import.revision() + by;
            if bumped + clock <= self.replaced.revision {
                let (seen, advised) = (
                    self.replaced.revision,
                    advised_bump(import.revision(), self.replaced.revision),
                );
                return Err(RestoreError::ReusedRevisions { start: bumped + clock, seen, advised });
            }
            import.record(&import::placeholder_record(bumped))?;
            if bumped >= image.compact_revision {
                image.compact_revision = bumped;
                image.origin = source.origin_after_jump(bumped, &image).number();
            }
        }
        let restored = Restored {
            identity: stored.clone(),
            revision: import.revision().max(1),
            origin: image.origin,
        };
        let end = ImportEnd { image, applied: at, floor: at, vote, committed: at };
        let opened = import.finish(
            end,
            std::iter::empty::<Result<_, StorageError>>(),
            Arc::new(NullSink),
        )?;
        opened.engine.close()?;
        let record = RestoreRecord {
            replaced: self.replaced,
            start: HighWater { revision: restored.revision, term: vote.0 },
            adds_clock,
        };
        record.save(member).map_err(|error| RestoreError::Io {
            action: "write to",
            path: member.into(),
            error,
        })?;
        // The identity is written last: without it rusd does not start on a partial state.
        identity::save(member, stored)?;
        identity::drop_in::set_note(member, note)?;
        Ok(restored)
    }

    /// Returns the starting term for a backup of term `saved`. The cluster id usually stays the
    /// same, so it must exceed all terms that clients have seen.
    fn term(&self, saved: u64, clock: i64) -> u64 {
        let jump = TERM_JUMP_MIN
            + (self.bump.map_or(0, i64::unsigned_abs) / REVISIONS_PER_TERM).min(TERM_JUMP_MAX);
        // No cluster holds an election every second for long.
        let seconds = (clock.unsigned_abs() / 1_000_000).min(CLOCK_TERM_MAX);
        (saved + jump).max(self.replaced.term).max(seconds)
    }
}

/// Returns a bump from the backup's revision `saved` to well beyond `seen`, since other members may
/// be further ahead. It is rounded, so that all hosts usually suggest the same value.
fn advised_bump(saved: i64, seen: i64) -> i64 {
    ((seen - saved).saturating_add(BUMP_STEP / 2) / BUMP_STEP + 1).saturating_mul(BUMP_STEP)
}

/// Replaces the old cluster's members with the new cluster's.
fn with_members(image: Image, founders: &[InitialMember], at: LogPosition) -> Image {
    let record = |founder: &InitialMember| MemberRecord {
        id: founder.id,
        name: founder.name.clone(),
        peer_urls: founder.peer_urls.clone(),
        ..MemberRecord::default()
    };
    import::with_membership(
        Image {
            members: founders.iter().map(record).collect(),
            removed_members: Vec::new(),
            ..image
        },
        at,
    )
}

/// Removes a partial restore, and the data dir itself only if the restore created it.
fn clear(data_dir: &Path, existed: bool) {
    let path = if existed { data_dir.join(layout::MEMBER) } else { data_dir.to_owned() };
    if let Err(error) = std::fs::remove_dir_all(&path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to remove the partial restore");
    }
}
