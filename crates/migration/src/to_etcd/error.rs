//! Why a conversion is refused or fails. Each refusal names a way out.

use rusd_config::text::os_error_text;
use rusd_etcdfiles::wal::WalError;
use rusd_identity::IdentityError;
use rusd_snapshot::contents::ContentsError;
use rusd_snapshot::export::ExportError;
use rusd_storage::StorageError;
use std::io;
use std::path::{Path, PathBuf};

const REJOIN: &str = "remove this member with `etcdctl member remove`, add it again, and start \
    etcd on an empty data directory";

const OTHER_WAL_DIR: &str = "If etcd will have its WAL elsewhere, as it must on a copy, first \
    write that path into the file member/WAL_DIR";

/// Something in a member's data that stands in the way.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum Obstacle {
    #[error(
        "limits are set, and etcd has none. Remove those in `rusd limit list` with `rusd limit \
         remove`; --force drops them"
    )]
    Limits,
    #[error(
        "keys were copied here from another cluster, and etcd would serve that cluster's revisions \
         with wrong contents. Run `etcdctl compact {0}`. With --force, run it on etcd before its \
         clients return"
    )]
    CompactedRanges(i64),
    #[error(
        "member {0:x} is a pending voter: it was added, but has not caught up. Start it, or run \
         `etcdctl member remove {0:x}`; --force makes it a learner"
    )]
    PendingVoter(u64),
    #[error(
        "member {0:x} is a standby, and etcd has none. Run `etcdctl member remove {0:x}`; --force \
         makes it a learner"
    )]
    Standby(u64),
    #[error(
        "the CORRUPT alarm is active. Replace the member that `etcdctl alarm list` names, and run \
         `etcdctl alarm disarm`; --force keeps the alarm"
    )]
    Corrupt,
    #[error(
        "this member ran with --wal-dir={0}, and etcd must find its WAL there. Pass that flag. \
         {OTHER_WAL_DIR}"
    )]
    WalDir(String),
    #[error(
        "this member ran without --wal-dir, so etcd would not look in {0}. Leave out that flag and \
         ETCD_WAL_DIR. {OTHER_WAL_DIR}"
    )]
    NoWalDir(String),
    #[error("this member's etcd ran with --wal-dir. Pass that flag. {OTHER_WAL_DIR}")]
    UnknownWalDir,
    /// Only the other members know whether the entry counts. Once they have elected a leader as
    /// etcd, that leader has all that is committed, and this member needs no tail.
    #[error(
        "log entry {index} is an uncommitted {what}, on which the other members must decide. \
         Convert those first, and repeat this command once etcd serves under a new leader: it \
         asks them, with --cacert, --cert, --key and --user if needed. If they are too few for a \
         quorum, start rusd here again until it serves; `rusd to-etcd --undo` brings back the \
         members that it needs"
    )]
    Uncommitted { index: u64, what: &'static str },
}

impl Obstacle {
    pub(super) fn can_be_forced(&self) -> bool {
        matches!(
            self,
            Self::Limits
                | Self::CompactedRanges(_)
                | Self::PendingVoter(_)
                | Self::Standby(_)
                | Self::Corrupt
        )
    }
}

/// Why a conversion, or its reversal, failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum ToEtcdError {
    /// Never returned. Released programs may name it.
    #[error("the takeover is unfinished")]
    Unfinished,
    #[error("{}", Vec::from_iter(.0.iter().map(Obstacle::to_string)).join("\n"))]
    Refused(Vec<Obstacle>),
    #[error("{} is in use by a running member or another command; stop that first", .0.display())]
    InUse(PathBuf),
    #[error("there is no member in {}; check --data-dir", .0.display())]
    NoMember(PathBuf),
    #[error(
        "{} is from an interrupted takeover, and {} may have been created since. If etcd was \
         started here while the second was missing, move the second aside, and otherwise the \
         first. Then repeat the command", staged.display(), member.display()
    )]
    TwoMembers { member: PathBuf, staged: PathBuf },
    #[error(
        "{} is a mount point, and after a reboot the mount would hide the new files. Stop the \
         member, take the mount out of the boot configuration, and put a plain directory with the \
         same files in its place. A disk can be mounted as --data-dir or --wal-dir instead",
        .0.display()
    )]
    Mount(PathBuf),
    #[error(
        "{} is a symbolic link, and the new files would not be where it leads. Stop the member, \
         and put what it leads to in its place. --data-dir and --wal-dir themselves may be links",
        .0.display()
    )]
    Link(PathBuf),
    #[error(
        "{} has a WAL that is newer than this data directory, or of another member. Check \
         --data-dir and --wal-dir. If no etcd needs that WAL, move its *.wal files aside",
        .0.display()
    )]
    WalInUse(PathBuf),
    #[error(
        "an earlier release gave this member log indexes with which it can overwrite the writes of \
         the others. Stop its etcd now, and run `rusd to-etcd` without --check to correct them"
    )]
    Misnumbered,
    #[error(
        "an earlier release converted this member, and its log indexes cannot be corrected or \
         verified ({0}). Start etcd on it only if it has served as rusd; otherwise {REJOIN}"
    )]
    Unverified(Box<Self>),
    #[error(
        "this is a canary, and etcd has all its data. End the trial with `etcdctl member remove`"
    )]
    Canary,
    #[error(
        "this member has not joined its cluster yet. Start it until it serves. If etcd has a \
         quorum already, {REJOIN}"
    )]
    NotJoined,
    #[error("this member {0}, so its data must not be used. Convert the others; then {REJOIN}")]
    Excluded(&'static str),
    #[error("this member was converted with {0}; run `rusd to-etcd --undo {0}` first")]
    OtherFlags(String),
    #[error("that WAL belongs to another member, {0:x}; check --wal-dir")]
    ForeignWal(u64),
    #[error("rusd's kept files do not open, so etcd's stay in place: {0}")]
    KeptUnusable(StorageError),
    #[error(
        "etcd has voted or received entries since the conversion, so rusd's files are stale. Run \
         etcd on all members; they can then migrate to rusd again"
    )]
    Stale,
    #[error("nothing to undo: {} has no files of rusd that `rusd to-etcd` kept", .0.display())]
    NothingKept(PathBuf),
    #[error(
        "{} has appeared during an interrupted conversion, and is not this member's data. Move it \
         away, and repeat the command", .0.display()
    )]
    Intruder(PathBuf),
    #[error("verification failed: {} differs from what was written; check the disk", .0.display())]
    Mismatch(PathBuf),
    #[error("verification failed: {0}")]
    Unreadable(#[from] ContentsError),
    #[error("{action} {}: {}{}", path.display(), os_error_text(.error), advice(.error))]
    Io { action: &'static str, path: PathBuf, error: io::Error },
    #[error(transparent)]
    Kept(#[from] StartRefusal),
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Store(#[from] StorageError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Why rusd must not start on a data dir that `rusd to-etcd` has worked on.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum StartRefusal {
    #[error(
        "this data directory was converted for etcd {0}, and this program is rusd. Start etcd's \
         own binary, or run `rusd to-etcd --undo`"
    )]
    Converted(String),
    #[error("`rusd to-etcd` was interrupted in this data directory; run it again")]
    Interrupted,
    #[error(
        "these are the files that `rusd to-etcd` kept, and they lack whatever etcd has \
         acknowledged since. Move both directories back and run `rusd to-etcd --undo`, which \
         checks that; or move {} aside to use them anyway", .0.display()
    )]
    Kept(PathBuf),
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ". Free disk space, and repeat the command; --check says how much is needed"
        }
        io::ErrorKind::PermissionDenied => ". Run the command as root, or as the member's user",
        _ => "",
    }
}

pub(super) fn failed(action: &'static str, path: &Path) -> impl Fn(io::Error) -> ToEtcdError {
    move |error| ToEtcdError::Io { action, path: path.into(), error }
}
