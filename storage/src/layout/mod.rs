//! The layout of a data directory: the names in it, and how `member` is moved aside.
//!
//! ```text
//! member/           the member's store, which `engine` lays out, and most `markers`
//! member.new/       its successor from a takeover or a restore, while that is built
//! member.rejoin/    its successor with a new ID
//! member.to-etcd/   its successor for etcd
//! member.*/         old data: see `Aside`
//! ```
//!
//! Whoever replaces `member` first completes the successor and makes it durable. It then calls
//! [`move_aside`], and renames the successor. A start that finds no `member` repeats that rename.
//! So a crash at any point leaves either the old member or the new one. `docs/data-directory.md`
//! describes each name for operators.

pub mod foreign;
pub mod markers;

use crate::engine::{keep_owner, sync_directory};
use crate::error::StorageError;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// The member's data. etcd uses the same name.
pub const MEMBER: &str = "member";
/// A store that is built from etcd's data or from a backup.
pub const STAGED: &str = "member.new";
/// An empty member with a new ID.
pub const SUCCESSOR: &str = "member.rejoin";
/// etcd's files while `rusd to-etcd` writes them, and rusd's right after the exchange.
pub const TO_ETCD: &str = "member.to-etcd";
/// The third name of an exchange by three renames, where it can't be atomic.
pub const SWAP: &str = "member.swap";
/// Links to etcd's files, where their directory cannot be renamed.
pub const PARTIAL_MOVE: &str = "member.etcd.partial";
/// A snapshot of etcd, which the live takeover of an earlier release may have left.
pub const ETCD_SNAPSHOT: &str = "member.snapshot";
/// A snapshot that a pod restores at its next start.
pub const STAGED_RESTORE: &str = "restore.staged";
/// A snapshot on its way out of a pod. The sender's process ID follows.
pub const OUTGOING_SNAPSHOT: &str = "snapshot.";
/// Snapshots of the states that `rusd accept-majority` has replaced.
pub const REPLACED: &str = "replaced";
/// The certificates of `--auto-tls` and `--peer-auto-tls`.
pub const FIXTURES: &str = "fixtures";
/// With `--rusd-drop-in`: the scheduled snapshots.
pub const DROP_IN_BACKUPS: &str = "member/backups";
/// With `--rusd-drop-in`: the directory within `member` that takes the old data.
pub const KEPT: &str = "kept";

/// Why data lies beside `member`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aside {
    /// etcd's files, after a takeover.
    Etcd,
    /// rusd's files, after `rusd to-etcd`.
    Rusd,
    /// A complete [`STAGED`] store that never became the member.
    Abandoned,
    /// The data that a restore has replaced.
    BeforeRestore,
    /// The data of a member that has rejoined after damage.
    Damaged,
    /// The data of a pod whose member was removed.
    Removed,
    /// The data of the member with this ID, which has rejoined as a standby.
    Former(u64),
}

impl Aside {
    /// Its name in the data directory. If that is taken, a number may follow.
    pub fn name(self) -> String {
        match self {
            Self::Etcd => "member.etcd".into(),
            Self::Rusd => "member.rusd".into(),
            Self::Abandoned => "member.abandoned".into(),
            Self::BeforeRestore => "member.before-restore".into(),
            Self::Damaged => "member.damaged".into(),
            Self::Removed => "member.removed".into(),
            Self::Former(id) => format!("former-{id:x}"),
        }
    }

    /// The kind that an entry of a data directory is, if any.
    pub fn of(name: &str) -> Option<Self> {
        let numbered = name.rsplit_once('.').filter(|(_, number)| number.parse::<u32>().is_ok());
        let stem = numbered.map_or(name, |(stem, _)| stem);
        let id = stem.rsplit_once('-').and_then(|(_, id)| u64::from_str_radix(id, 16).ok());
        [Self::Etcd, Self::Rusd, Self::Abandoned, Self::BeforeRestore, Self::Damaged, Self::Removed]
            .into_iter()
            .chain(id.map(Self::Former))
            .find(|kind| kind.name() == stem)
    }

    /// Whether a newer one replaces it. These arise without an operator, and would fill the disk.
    /// Their cluster had all their acknowledged writes.
    pub fn keeps_only_newest(self) -> bool {
        matches!(self, Self::Damaged | Self::Removed)
    }

    /// Where the next one goes.
    pub fn next_path(self, data_dir: &Path) -> PathBuf {
        match self {
            Self::Damaged | Self::Removed | Self::Former(_) => data_dir.join(self.name()),
            _ => data_dir.join(free_name(data_dir, &self.name())),
        }
    }

    /// The former `member`, given the path of this entry. [`Self::Former`] is a whole data
    /// directory, so that the offline commands accept it.
    pub fn member_in(self, path: &Path) -> PathBuf {
        if matches!(self, Self::Former(_)) { path.join(MEMBER) } else { path.into() }
    }
}

/// A step on a data directory has failed.
#[derive(Debug, thiserror::Error)]
#[error("{action} {}: {error}", path.display())]
pub struct LayoutError {
    /// What was tried.
    pub action: &'static str,
    /// The file or directory.
    pub path: PathBuf,
    /// The cause.
    pub error: io::Error,
}

impl From<LayoutError> for StorageError {
    fn from(LayoutError { action, path, error }: LayoutError) -> Self {
        Self::Io { action, path, detail: error.to_string() }
    }
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> LayoutError {
    move |error| LayoutError { action, path: path.into(), error }
}

/// Moves `member` aside durably, and returns the new entry of the data directory.
///
/// # Errors
/// The disk fails. Unless only a sync has failed, `member` is unchanged.
pub fn move_aside(data_dir: &Path, kind: Aside) -> Result<PathBuf, LayoutError> {
    let (member, aside) = (data_dir.join(MEMBER), kind.next_path(data_dir));
    // Without this, a repeated call would delete what the first one has kept.
    member.symlink_metadata().map_err(failed("rename", &member))?;
    if kind.keeps_only_newest() {
        remove_tree(&aside)?;
    }
    let target = kind.member_in(&aside);
    if target != aside {
        fs::create_dir_all(&aside).map_err(failed("create", &aside))?;
        keep_owner(&aside);
        sync_directory(data_dir).map_err(failed("sync", data_dir))?;
    }
    rename_durably(&member, &target)?;
    // After a takeover the member has the same ID. It deletes what is wrong when it starts.
    if kind != Aside::Etcd {
        foreign::forget_other_members(data_dir, None);
    }
    Ok(aside)
}

/// Renames a file or directory, and syncs the directories of both names.
///
/// # Errors
/// The disk fails.
pub fn rename_durably(from: &Path, to: &Path) -> Result<(), LayoutError> {
    fs::rename(from, to).map_err(failed("rename", from))?;
    let [left, entered] = [from, to].map(parent);
    sync_directory(entered).map_err(failed("sync", entered))?;
    if left == entered { Ok(()) } else { sync_directory(left).map_err(failed("sync", left)) }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Removes a directory with all in it, if it exists.
///
/// # Errors
/// The disk fails.
pub fn remove_tree(path: &Path) -> Result<(), LayoutError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed("remove", path)(error)),
        _ => Ok(()),
    }
}

/// `name`, then `name.2`, `name.3` and so on.
pub fn numbered(name: &str) -> impl Iterator<Item = String> + use<> {
    let name = name.to_owned();
    (1..).map(move |number| if number == 1 { name.clone() } else { format!("{name}.{number}") })
}

/// The first of the [`numbered`] names that does not exist in `parent`.
pub fn free_name(parent: &Path, name: &str) -> String {
    numbered(name).find(|name| !parent.join(name).exists()).expect("some number is unused")
}

/// Gives a tree to a user and a group. It follows no link.
///
/// # Errors
/// The disk fails, or the tree is another user's and this process is not root.
pub fn give_to(path: &Path, owner: (u32, u32)) -> Result<(), LayoutError> {
    let metadata = fs::symlink_metadata(path).map_err(failed("stat", path))?;
    if (metadata.uid(), metadata.gid()) != owner {
        lchown(path, Some(owner.0), Some(owner.1)).map_err(failed("chown", path))?;
    }
    if metadata.is_dir() {
        for entry in fs::read_dir(path).map_err(failed("list", path))? {
            give_to(&entry.map_err(failed("list", path))?.path(), owner)?;
        }
    }
    Ok(())
}

/// Gives a new tree to the owner of the directory that it is in, if root has made it. The member
/// may run as that user later.
///
/// # Errors
/// The disk fails.
pub fn give_to_owner(path: &Path) -> Result<(), LayoutError> {
    let above = fs::metadata(parent(path)).map_err(failed("stat", path))?;
    if rusd_sys::effective_user() != 0 || above.uid() == 0 {
        return Ok(());
    }
    match give_to(path, (above.uid(), above.gid())) {
        // Root has no such right on some network file systems, and in some containers.
        Err(failure) if failure.error.kind() == ErrorKind::PermissionDenied => Ok(()),
        given => given,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: [Aside; 7] = [
        Aside::Etcd,
        Aside::Rusd,
        Aside::Abandoned,
        Aside::BeforeRestore,
        Aside::Damaged,
        Aside::Removed,
        Aside::Former(0xab12),
    ];

    #[test]
    fn only_old_data_is_recognized_as_such() {
        for kind in KINDS {
            for name in numbered(&kind.name()).take(12) {
                assert_eq!(Aside::of(&name), Some(kind), "{name}");
            }
        }
        for name in [MEMBER, STAGED, SUCCESSOR, TO_ETCD, SWAP, PARTIAL_MOVE, "former-", "member.2"]
        {
            assert_eq!(Aside::of(name), None, "{name}");
        }
    }

    #[test]
    fn a_second_move_overwrites_only_what_arises_without_an_operator() {
        for kind in KINDS {
            let root = tempfile::tempdir().expect("a directory");
            let data_dir = &root.path().join("data");
            let move_one = |text: &str| {
                fs::create_dir_all(data_dir.join(MEMBER)).expect("a directory");
                fs::write(data_dir.join(MEMBER).join("file"), text).expect("a file");
                move_aside(data_dir, kind).map(|aside| kind.member_in(&aside).join("file"))
            };
            let first = move_one("first").expect("it moves");
            assert!(move_aside(data_dir, kind).is_err(), "{kind:?}: there is no member");
            assert!(first.exists(), "{kind:?}");
            let second = move_one("second");
            assert_eq!(second.is_err(), matches!(kind, Aside::Former(_)), "{kind:?}");
            let expected = if kind.keeps_only_newest() { "second" } else { "first" };
            assert_eq!(fs::read_to_string(first).expect("a file"), expected, "{kind:?}");
        }
    }
}
