//! Moves etcd's `member` directory aside, also where a directory cannot be renamed.
//!
//! In a container, data that came with the image lies in a lower layer of overlayfs. Renaming such
//! a directory fails with `EXDEV`. Its files are then linked into a new directory, which gets its
//! final name only when it is complete and durable. The original is removed last, so a crash at any
//! point leaves at least one whole copy.

use super::{TakeOverError, failed};
use rusd_storage::engine::sync_directory;
use rusd_storage::layout::{self, Aside};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

/// Moves `member` aside, and returns its new path.
pub(super) fn move_aside(data_dir: &Path) -> Result<PathBuf, TakeOverError> {
    match layout::move_aside(data_dir, Aside::Etcd) {
        Err(failure) if failure.error.kind() == io::ErrorKind::CrossesDevices => {
            let aside = Aside::Etcd.next_path(data_dir);
            move_by_links(&data_dir.join(layout::MEMBER), &aside).map(|()| aside)
        }
        moved => Ok(moved?),
    }
}

fn move_by_links(member: &Path, aside: &Path) -> Result<(), TakeOverError> {
    let partial = aside.with_file_name(layout::PARTIAL_MOVE);
    // An earlier attempt may have left it. If it stays, creating it fails.
    let _ = fs::remove_dir_all(&partial);
    // On a full disk it would take the space that etcd needs to start again.
    let clean_up = |_: &io::Error| drop(fs::remove_dir_all(&partial));
    link_tree(member, &partial).inspect_err(clean_up).map_err(failed("copy", member))?;
    layout::rename_durably(&partial, aside)?;
    fs::remove_dir_all(member).map_err(failed("remove", member))
}

/// Completes a move that was interrupted while it removed the original. Only links to the files in
/// `aside` are left of that, so nothing is lost.
pub(super) fn finish_move(member: &Path, aside: &Path) -> Result<(), TakeOverError> {
    if has_only_links(member, aside).unwrap_or(false) {
        fs::remove_dir_all(member).map_err(failed("remove", member))?;
    }
    Ok(())
}

fn has_only_links(path: &Path, other: &Path) -> io::Result<bool> {
    let [own, theirs] = [fs::symlink_metadata(path)?, fs::symlink_metadata(other)?];
    if !own.is_dir() {
        return Ok((own.dev(), own.ino()) == (theirs.dev(), theirs.ino()));
    }
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if !has_only_links(&entry.path(), &other.join(entry.file_name()))? {
            return Ok(false);
        }
    }
    // The same directory under two names, as after a bind mount, is no copy.
    Ok(own.ino() != theirs.ino())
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

#[test]
fn only_the_rest_of_an_interrupted_move_is_removed() {
    let root = tempfile::tempdir().expect("a directory");
    let [member, aside] = ["member", "member.etcd"].map(|name| root.path().join(name));
    fs::create_dir_all(member.join("snap")).expect("a directory");
    fs::write(member.join("snap/db"), "keys").expect("written");
    link_tree(&member, &aside).expect("it is linked");
    fs::write(member.join("snap/new"), "of an etcd that was started by mistake").expect("written");
    finish_move(&member, &aside).expect("it is readable");
    fs::remove_file(member.join("snap/new")).expect("it has stayed");
    finish_move(&member, &aside).expect("it is removed");
    assert!(!member.exists() && aside.join("snap/db").exists());
}
