//! With `--rusd-drop-in`, old data moves from beside `member` into `member/kept`.
//!
//! Restore jobs for etcd delete `member`, and then run an `etcdutl` that needs an empty volume. So
//! nothing may stay beside it. This is not the default, because an operator who deletes `member`
//! may count on the old data.

use crate::to_etcd::{check_movable, free_name};
use rusd_storage::engine::sync_directory;
use std::fs;
use std::io;
use std::path::Path;

/// The directory within `member`.
const KEPT: &str = "kept";
/// A repair keeps only the newest of these.
const DAMAGED: &str = "member.damaged";
/// What takeovers, conversions, restores and repairs leave. A number may follow each name.
const OLD_DATA: [&str; 5] =
    ["member.etcd", "member.rusd", "member.abandoned", "member.before-restore", DAMAGED];

/// Moves the old data, also that of earlier releases. The caller holds the lock of the member's
/// store, so no takeover or conversion is under way.
pub fn move_into_member(data_dir: &Path) {
    let Ok(data_dir) = data_dir.canonicalize() else { return };
    let member = data_dir.join("member");
    // Until a takeover's last rename, the old data shows how far it has come.
    if !rusd_identity::exists(&member) {
        return;
    }
    for entry in fs::read_dir(&data_dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let stem = name.trim_end_matches(|it: char| it.is_ascii_digit()).trim_end_matches('.');
        if !OLD_DATA.contains(&stem) {
            continue;
        }
        let path = entry.path();
        // A mount or a link within `member` would block `rusd to-etcd`.
        let moved = check_movable(&path).map_err(io::Error::other);
        if let Err(error) = moved.and_then(|()| move_one(&path, &name, &member.join(KEPT))) {
            tracing::warn!(%error, path = %path.display(), "old data stays beside `member`, where a restore job may trip over it");
        }
    }
}

fn move_one(path: &Path, name: &str, kept: &Path) -> io::Result<()> {
    rusd_sys::private_directory(kept)?;
    // A former `member` has its own old data. It must not nest deeper with each repair.
    for entry in fs::read_dir(path.join(KEPT)).into_iter().flatten() {
        let entry = entry?;
        let inner = entry.file_name().to_string_lossy().into_owned();
        if inner == DAMAGED && name == DAMAGED {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::rename(entry.path(), kept.join(free_name(kept, &inner)))?;
        }
    }
    let target = kept.join(free_name(kept, name));
    fs::rename(path, &target)?;
    sync_directory(kept)?;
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
    make("member.new");
    move_into_member(root.path());
    assert_eq!(list("").len(), 3, "there is no member yet");
    make("member");
    fs::write(root.path().join("member").join(rusd_identity::FILE), "").expect("written");
    move_into_member(root.path());
    assert_eq!(list(""), ["member", "member.new"]);
    assert_eq!(list("member/kept"), ["member.damaged", "member.etcd", "member.etcd.2"]);
    assert!(list("member/kept/member.damaged/kept").is_empty());
}
