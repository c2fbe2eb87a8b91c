//! Moves etcd's `member` directory aside, also where a directory cannot be renamed.
//!
//! In a container, data that came with the image lies in a lower layer of overlayfs. Renaming such
//! a directory fails with `EXDEV`. Its files are then linked into a new directory, which gets its
//! final name only when it is complete and durable. The original is removed last, so a crash at any
//! point leaves at least one whole copy.

use super::{TakeOverError, failed, rename};
use rusd_storage::engine::sync_directory;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;

/// Renames the directory `member` to `aside`, which must not exist.
pub(super) fn move_aside(member: &Path, aside: &Path) -> Result<(), TakeOverError> {
    match rename(member, aside) {
        Err(TakeOverError::Io { error, .. }) if error.kind() == io::ErrorKind::CrossesDevices => {
            move_by_links(member, aside)
        }
        renamed => renamed,
    }
}

fn move_by_links(member: &Path, aside: &Path) -> Result<(), TakeOverError> {
    let partial = aside.with_file_name("member.etcd.partial");
    // An earlier attempt may have left it. If it stays, creating it fails.
    let _ = fs::remove_dir_all(&partial);
    link_tree(member, &partial).map_err(failed("copy", member))?;
    rename(&partial, aside)?;
    fs::remove_dir_all(member).map_err(failed("remove", member))
}

fn link_tree(from: &Path, to: &Path) -> io::Result<()> {
    let original = fs::metadata(from)?;
    fs::create_dir(to)?;
    fs::set_permissions(to, original.permissions())?;
    // Only root can change the owner. Any other user owns both.
    let _ = chown(to, Some(original.uid()), Some(original.gid()));
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            link_tree(&entry.path(), &target)?;
        } else {
            // overlayfs copies the file to its upper layer for this.
            fs::hard_link(entry.path(), &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    sync_directory(to)
}

#[test]
fn all_files_move_despite_an_earlier_attempt() {
    let root = tempfile::tempdir().expect("a directory");
    let path = |name: &str| root.path().join(name);
    for directory in ["member/snap", "member/wal", "member.etcd.partial/snap"] {
        fs::create_dir_all(path(directory)).expect("a directory");
    }
    fs::write(path("member/snap/db"), "keys").expect("written");
    fs::write(path("member.etcd.partial/snap/db"), "ke").expect("written");
    move_by_links(&path("member"), &path("member.etcd")).expect("it moves");
    assert_eq!(fs::read_to_string(path("member.etcd/snap/db")).expect("it is there"), "keys");
    assert!(path("member.etcd/wal").is_dir());
    assert_eq!(fs::read_dir(root.path()).expect("it lists").count(), 1);
}
