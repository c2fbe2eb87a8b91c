//! The file `member/snap/db` of `--rusd-drop-in`.
//!
//! Some start scripts take a member without that file for one that has lost its volume, and remove
//! it from its cluster. They run before rusd does, so whatever creates a member writes the file
//! too: after the identity, and before the directory gets the name `member`.
//!
//! | content | why not |
//! |---|---|
//! | nothing, or a blank database | With `--wal-dir`, etcd would serve it as an empty store. |
//! | a real snapshot | A job that copies it would restore stale data. |
//!
//! So it is a note in plain text, which etcd and every `etcdutl` reject.

use super::{IdentityError, block_etcd, make_directory, sync_dir};
use rusd_config::{Config, DROP_IN_BACKUPS};
use rusd_storage::engine::write_synced;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The note of a member with these flags; `None` without `--rusd-drop-in`.
pub fn note_of(config: &Config) -> Option<String> {
    let given = config.backups.directory.as_deref().filter(|_| !config.has_implicit_backups());
    config.drop_in.then(|| note(given))
}

/// The text of the file. `backup_dir` is `--rusd-backup-dir`.
pub fn note(backup_dir: Option<&Path>) -> String {
    let backups = match backup_dir {
        Some(directory) => format!("{}", directory.display()),
        None => format!("{DROP_IN_BACKUPS} of this data directory"),
    };
    format!(
        "THIS FILE IS NOT A DATABASE, AND A COPY OF IT IS NOT A BACKUP.\n\n\
         This member runs rusd, which keeps its data in the other files of `member`. This file\n\
         only shows start scripts that the member has data (--rusd-drop-in).\n\n\
         To take a backup, run: etcdctl snapshot save FILE\n\n\
         The member also saves snapshots by itself, named rusd-*.db, in {backups}.\n\
         Copy the newest one elsewhere before you delete `member`.\n"
    )
}

/// Gives a member the note, or with `None` removes it. A database at that path is never touched.
///
/// # Errors
/// The disk fails.
pub fn set_note(member_dir: &Path, note: Option<&str>) -> Result<(), IdentityError> {
    assert!(super::exists(member_dir), "without an identity the note would pass for etcd's data");
    if super::holds_etcd(member_dir) {
        return Ok(());
    }
    match note {
        Some(note) => add_note(member_dir, note),
        None => remove_note(member_dir),
    }
}

/// etcd could start in a `snap` without the note, so that directory comes and goes as a whole,
/// through this path.
fn staging_path(member_dir: &Path) -> PathBuf {
    let staged = member_dir.join("snap.tmp");
    // If a leftover stays, the next step fails.
    let _ = fs::remove_dir_all(&staged);
    staged
}

fn add_note(member_dir: &Path, note: &str) -> Result<(), IdentityError> {
    let snap = member_dir.join("snap");
    let path = snap.join("db");
    if fs::read(&path).is_ok_and(|found| found == note.as_bytes()) {
        return Ok(());
    }
    let staged = staging_path(member_dir);
    make_directory(&staged)?;
    write_synced(&staged.join("db"), note.as_bytes()).map_err(failed("write", &path))?;
    sync_dir(&staged)?;
    if snap.is_dir() {
        fs::rename(staged.join("db"), &path).map_err(failed("replace", &path))?;
        fs::remove_dir(&staged).map_err(failed("remove", &staged))?;
        sync_dir(&snap)?;
    } else {
        // It may be missing after a crash.
        let _ = fs::remove_file(&snap);
        fs::rename(&staged, &snap).map_err(failed("create", &snap))?;
    }
    sync_dir(member_dir)
}

fn remove_note(member_dir: &Path) -> Result<(), IdentityError> {
    let snap = member_dir.join("snap");
    let path = snap.join("db");
    // A directory with other files is not the note's.
    if !path.exists() || fs::read_dir(&snap).is_ok_and(|all| all.count() > 1) {
        return Ok(());
    }
    let staged = staging_path(member_dir);
    fs::rename(&snap, &staged).map_err(failed("remove", &snap))?;
    block_etcd(&snap)?;
    fs::remove_file(staged.join("db")).map_err(failed("remove", &path))?;
    fs::remove_dir(&staged).map_err(failed("remove", &staged))?;
    sync_dir(member_dir)
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> IdentityError {
    move |error| IdentityError::Io { action, path: path.into(), error }
}
