//! With `--rusd-drop-in`, old data moves from beside `member` into `member/kept`.
//!
//! Restore jobs for etcd delete `member`, and then run an `etcdutl` that needs an empty volume. So
//! nothing may stay beside it. This is not the default, because an operator who deletes `member`
//! may count on the old data.

use crate::to_etcd::check_movable;
use rusd_storage::engine::keep_owner;
use rusd_storage::layout::{self, Aside, KEPT, free_name};
use std::fs;
use std::io;
use std::path::Path;

/// Moves the old data, also that of earlier releases. The caller holds the lock of the member's
/// store, so no takeover or conversion is under way.
pub fn move_into_member(data_dir: &Path) {
    let Ok(data_dir) = data_dir.canonicalize() else { return };
    let member = data_dir.join(layout::MEMBER);
    // Until a takeover's last rename, the old data shows how far it has come.
    if !rusd_identity::exists(&member) {
        return;
    }
    for entry in fs::read_dir(&data_dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(kind) = Aside::of(&name) else { continue };
        let path = entry.path();
        // A mount or a link within `member` would block `rusd to-etcd`.
        let moved = check_movable(&path).map_err(io::Error::other);
        if let Err(error) = moved.and_then(|()| move_one(&path, &name, kind, &member.join(KEPT))) {
            tracing::warn!(%error, path = %path.display(), "old data stays beside `member`, where a restore job may trip over it");
        }
    }
}

fn move_one(path: &Path, name: &str, kind: Aside, kept: &Path) -> io::Result<()> {
    rusd_sys::private_directory(kept)?;
    keep_owner(kept);
    // A former `member` has its own old data. It must not nest deeper with each repair.
    for entry in fs::read_dir(kind.member_in(path).join(KEPT)).into_iter().flatten() {
        let entry = entry?;
        let inner = entry.file_name().to_string_lossy().into_owned();
        if kind.keeps_only_newest() && inner == kind.name() && name == inner {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::rename(entry.path(), kept.join(free_name(kept, &inner)))?;
        }
    }
    let target = kept.join(free_name(kept, name));
    layout::rename_durably(path, &target).map_err(io::Error::other)?;
    tracing::info!(from = %path.display(), to = %target.display(), "moved old data into `member`");
    Ok(())
}

#[test]
fn old_data_moves_into_the_member_and_does_not_pile_up() {
    let root = tempfile::tempdir().expect("a directory");
    let make = |name: &str| fs::create_dir_all(root.path().join(name)).expect("a directory");
    let list = |name: &str| {
        let entries = fs::read_dir(root.path().join(name)).expect("it lists").flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        names.sort();
        names
    };
    make("member.etcd.2/snap");
    make("member.damaged/kept/member.damaged");
    make("member.damaged/kept/member.etcd");
    make("former-ab/member/kept/member.removed");
    make("member.new");
    move_into_member(root.path());
    assert_eq!(list("").len(), 4, "there is no member yet");
    make("member");
    fs::write(root.path().join("member").join(rusd_identity::FILE), "").expect("written");
    move_into_member(root.path());
    assert_eq!(list(""), ["member", "member.new"]);
    assert_eq!(
        list("member/kept"),
        ["former-ab", "member.damaged", "member.etcd", "member.etcd.2", "member.removed"]
    );
    assert!(list("member/kept/member.damaged/kept").is_empty());
}
