//! Error types, by consequence: a `StorageError` is a local failure of this member; a `Rejection`
//! is a deterministic result, identical on every member.

use bytes::Bytes;
use std::path::{Path, PathBuf};

/// The remedy for an unusable data dir. It starts with the mount, because deleting a data dir whose
/// disk is merely unmounted loses data.
pub const REPLACE_ADVICE: &str = "First check that its disk is mounted and healthy. If the other members serve \
     without it, move the data dir aside, replace this member (rusd replace NAME) and start it \
     with an empty data dir. If they do not, it may have the only current copy: keep it, and run \
     `rusd salvage` or restore from a backup";

/// The system's errors that mean damage, when reading meets them. A device reports `EIO`, `ENODATA`
/// or `EILSEQ`, a file system's checksum `EBADMSG`, and ext4 and XFS use `EUCLEAN` for corrupt
/// metadata.
const DAMAGE_ERRORS: &[i32] = &[
    libc::EIO,
    libc::ENODATA,
    libc::EILSEQ,
    libc::EBADMSG,
    #[cfg(target_os = "linux")]
    libc::EUCLEAN,
];

/// A local storage failure. It is reported to openraft, and the member stops serving.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system or the disk failed.
    #[error("{action} {}: {detail}", path.display())]
    Io {
        /// The attempted operation.
        action: &'static str,
        /// The file or directory on which it failed.
        path: PathBuf,
        /// The system's error message.
        detail: String,
    },
    /// Corruption: the store holds data that was never written, or lacks data that was.
    #[error("{} is damaged: {what}: {detail}. {REPLACE_ADVICE}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Which frame, key or field.
        what: String,
        /// What is wrong with it.
        detail: String,
    },
    /// The previous run's journal is missing or incomplete. The store is consistent without it, but
    /// lacks the last acknowledged writes.
    #[error(
        "journal {} is missing or incomplete: {detail}. It holds the newest writes of this \
         member. Check that its disk is mounted, and start with the --wal-dir where it is. If \
         that file is lost, replace this member (rusd replace NAME). If this is the only member, \
         start it once with --force-new-cluster to continue with the remaining data", path.display()
    )]
    JournalLost {
        /// The expected path.
        path: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// The key index is inconsistent with the records on disk, because of a bug or faulty memory.
    #[error(
        "the index of keys contradicts the records on disk: {0}. This member stops to avoid \
         returning wrong data. Start it again to rebuild the index; then compare `etcdctl \
         endpoint hashkv` of all members, and replace this one if it differs. Please report it"
    )]
    Contradiction(String),
    /// The store was written by a version that this one does not know.
    #[error("{} has storage format {found}, this rusd knows up to {known}. Start it with the \
         version of rusd that wrote it", path.display())]
    UnknownFormat {
        /// The format file.
        path: PathBuf,
        /// The file's content.
        found: String,
        /// The newest supported format.
        known: u32,
    },
    /// Another process holds the data dir.
    #[error("data dir {} is in use by another process. Stop it first, or choose another --data-dir", .0.display())]
    Locked(PathBuf),
    /// A required thread has exited, after an earlier error or during shutdown. Only a restart
    /// helps.
    #[error("storage is closed: {0}")]
    Ended(&'static str),
    /// A thread could not be spawned, so the store does not open.
    #[error("storage is closed: no thread for the {task}: {detail}")]
    NoThread {
        /// What the thread is for.
        task: &'static str,
        /// The system's error message.
        detail: String,
    },
    /// An internal invariant was violated: a bug to report.
    #[error("storage is closed: {0}")]
    Assertion(String),
    /// There is no disk space for a second file. The store continues with the current one.
    #[error("{0}")]
    DiskFull(&'static str),
    /// The file being filled is unusable. The store continues with the current one, and the
    /// operation can be retried.
    #[error("{0}")]
    Abandoned(&'static str),
    /// The path for a new store is occupied. It is not overwritten; an operator must check.
    #[error("{0}")]
    Occupied(String),
    /// A snapshot was installed during a read. Retry on the new state.
    #[error("a snapshot has replaced this state")]
    Replaced,
    /// The log holds a command this version does not know; skipping it would diverge.
    #[error("log entry {index} holds a command unknown to this version: {detail}")]
    UnknownCommand {
        /// Log index.
        index: u64,
        /// What was found.
        detail: String,
    },
}

impl StorageError {
    /// Whether stored data is wrong, missing or unreadable. A full disk, missing permissions and an
    /// unknown format are no damage.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Io { action, detail, .. } => {
                let is =
                    |code: &i32| *detail == std::io::Error::from_raw_os_error(*code).to_string();
                // These calls read data or metadata. A write that fails has damaged nothing yet.
                ["read", "open", "stat", "list"].contains(action) && DAMAGE_ERRORS.iter().any(is)
            }
            _ => false,
        }
    }

    /// The file or directory that has such damage.
    pub fn damaged_path(&self) -> Option<&Path> {
        let (Self::Damaged { path, .. } | Self::Io { path, .. }) = self else { return None };
        self.is_damage().then_some(path)
    }

    /// The same if it is a segment, which holds only state.
    pub fn damaged_segment(&self) -> Option<&Path> {
        self.damaged_path().filter(|path| path.extension().is_some_and(|it| it == "segment"))
    }

    /// The message without the general remedy, for a caller that knows a better one.
    pub fn fault(&self) -> String {
        match self {
            Self::Damaged { path, what, detail } => {
                format!("{} is damaged: {what}: {detail}", path.display())
            }
            other => other.to_string(),
        }
    }
}

/// The remedy to append to an I/O error's message; empty if there is no general one.
pub fn advice(error: &std::io::Error) -> &'static str {
    match error.kind() {
        std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded => {
            ". Make room on that disk, nothing is lost"
        }
        std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem => {
            ". Let the server write there"
        }
        std::io::ErrorKind::NotADirectory => {
            ". Move the file away that stands where a directory must be, or choose another \
             --data-dir"
        }
        _ => "",
    }
}

impl From<StorageError> for std::io::Error {
    fn from(error: StorageError) -> Self {
        Self::other(error)
    }
}

/// A deterministic rejection, returned as the entry's result on every member. etcd's messages and
/// codes are in `grpc::status`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The revision lies below the compact revision.
    #[error("required revision has been compacted")]
    Compacted,
    /// The revision lies above the current one.
    #[error("required revision is a future revision")]
    FutureRevision,
    /// The store has reached its last revision, and the write would need another one.
    #[error("all revisions are used up")]
    NoRevisionLeft,
    /// `ignore_value`/`ignore_lease` on a missing key.
    #[error("key not found")]
    KeyNotFound,
    /// Unknown lease id.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// Grant with an id in use.
    #[error("lease already exists")]
    LeaseExists,
    /// The TTL is above 9,000,000,000 s.
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// A NOSPACE alarm is on.
    #[error("database space exceeded")]
    NoSpace,
    /// Keys with this prefix have reached their limit, and the write would make them larger.
    #[error("no more space for keys that begin with \"{}\"", .0.escape_ascii())]
    PrefixFull(Bytes),
    /// A CORRUPT alarm is on.
    #[error("corrupt cluster")]
    Corrupt,
    /// The member id is in use or was permanently removed.
    #[error("member ID already exist")]
    MemberExists,
    /// A peer URL belongs to another member.
    #[error("Peer URLs already exists")]
    PeerUrlExists,
    /// No such member.
    #[error("member not found")]
    MemberNotFound,
    /// A member published a different data dir id than before: it was wiped.
    #[error("the data dir is not the one this member joined with")]
    OtherDataDir,
    /// Promotion of a voter.
    #[error("can only promote a learner member")]
    MemberNotLearner,
    /// `--max-learners` reached.
    #[error("too many learner members in cluster")]
    TooManyLearners,
    /// An authentication or authorization error.
    #[error("{0}")]
    Auth(#[from] AuthRejection),
    /// A rejected change of limits.
    #[error("{0}")]
    Limit(#[from] LimitRejection),
}

/// Why a change of limits is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitRejection {
    /// None of the limits to remove exists.
    #[error("limit not found")]
    NotFound,
    /// The maximum number of limits is reached.
    #[error("too many limits")]
    TooMany,
    /// A prefix, a user or an address is too long.
    #[error("too long for a limit")]
    NameTooLong,
}

/// Rejections by `auth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum AuthRejection {
    #[error("root user does not exist")]
    RootUserNotExist,
    #[error("root user does not have root role")]
    RootRoleNotExist,
    #[error("user name already exists")]
    UserAlreadyExist,
    #[error("user name is empty")]
    UserEmpty,
    #[error("user name not found")]
    UserNotFound,
    #[error("role name already exists")]
    RoleAlreadyExist,
    #[error("role name not found")]
    RoleNotFound,
    #[error("role name is empty")]
    RoleEmpty,
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    #[error("permission not given")]
    PermissionNotGiven,
    #[error("permission denied")]
    PermissionDenied,
    #[error("role is not granted to the user")]
    RoleNotGranted,
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    #[error("invalid auth management")]
    InvalidAuthManagement,
    #[error("revision of auth store is old")]
    AuthOldRevision,
}
