//! The records that the start script of Bitnami's image keeps about a member.
//!
//! That script runs again when a user goes back to etcd, and it trusts them for ever. For example,
//! it deletes the data of a member whose removal it has once recorded.

use crate::engine::sync_directory;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Beside the data directory: the output of the stop hook's `etcdctl member remove`.
const REMOVAL_NOTE: &str = "member_removal.log";
/// In the data directory: the member's ID, in hexadecimal.
const MEMBER_ID: &str = "member_id";
/// In the data directory: the variables that `etcdctl member add` has printed for that member.
const ADDED_VARIABLES: &str = "new_member_envs";

/// Deletes the records that are not true of the member with this ID, which belongs to its cluster.
/// With `None`, the data directory is about to get another member. The script does without each of
/// these files.
pub fn forget_other_members(data_dir: &Path, member_id: Option<u64>) {
    let Ok(data_dir) = std::path::absolute(data_dir) else { return };
    if let Some(volume) = data_dir.parent() {
        delete(volume, REMOVAL_NOTE);
    }
    let Ok(recorded) = fs::read(data_dir.join(MEMBER_ID)) else { return };
    let recorded = u64::from_str_radix(String::from_utf8_lossy(&recorded).trim(), 16).ok();
    if member_id.is_none() || recorded != member_id {
        // The ID goes last, so that an interrupted call is completed by the next one.
        delete(&data_dir, ADDED_VARIABLES);
        delete(&data_dir, MEMBER_ID);
    }
}

fn delete(directory: &Path, name: &str) {
    let path = directory.join(name);
    if path.symlink_metadata().is_ok()
        && let Err(error) = fs::remove_file(&path).and_then(|()| sync_directory(directory))
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, path = %path.display(), "failed to delete an outdated record of Bitnami's start script. Delete it before that script runs again, or it may wipe this member");
    }
}

#[test]
fn only_a_true_record_stays() {
    for (member_id, stays) in [(Some(0xab), true), (Some(0xcd), false), (None, false)] {
        let volume = tempfile::tempdir().expect("a directory");
        let data_dir = volume.path().join("data");
        fs::create_dir(&data_dir).expect("a directory");
        let paths = [
            volume.path().join(REMOVAL_NOTE),
            data_dir.join(MEMBER_ID),
            data_dir.join(ADDED_VARIABLES),
        ];
        paths.iter().for_each(|path| fs::write(path, "ab\n").expect("a file"));
        forget_other_members(&data_dir, member_id);
        assert_eq!(paths.map(|path| path.exists()), [false, stays, stays], "{member_id:?}");
    }
}
