//! Whether a member may use its data dir, and the marks that keep it from starting there.

use super::Stored;
use super::etcd_markers::{self, WAL_MARKER};
use super::refusal::{BootstrapError, set_back};
use crate::config::Config;
use rusd_storage::engine::{sync_directory, write_synced};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub(super) const REMOVED: &str = "REMOVED";

/// The file that marks the directory of a member that has lost what it had acknowledged.
pub(super) const SET_BACK: &str = "SET-BACK";

/// The file that says that `--force-new-cluster` was carried out, and stands there still.
const FORCED: &str = "FORCED";

/// Marks the directory as that of a member that was removed, so that the next start needs no
/// peer to find out.
pub fn mark_removed(member_dir: &Path) {
    mark(&member_dir.join(REMOVED), "this member was removed from the cluster for ever\n");
}

/// Marks the directory as that of a member that has lost what it had acknowledged. The leader that
/// can tell may be gone at the next start, and then the vote of this member could do harm. Returns
/// whether the mark is on disk.
pub fn mark_set_back(member_dir: &Path, id: u64) -> bool {
    let text = format!(
        "{}.\nWith --force-new-cluster this member starts nevertheless, alone and with what it has. Without this file it starts and votes.\n",
        set_back(id)
    );
    mark(&member_dir.join(SET_BACK), &text)
}

/// Whether a directory has that mark.
pub fn is_set_back(member_dir: &Path) -> bool {
    member_dir.join(SET_BACK).exists()
}

/// Removes that mark: the member goes on alone, so nobody else can lose anything by its vote.
pub fn clear_set_back(member_dir: &Path) {
    let path = member_dir.join(SET_BACK);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "this file can't be removed, and will keep the member from starting");
    }
}

/// Notes that `--force-new-cluster` was carried out, until the first start without the flag.
pub fn mark_forced(member_dir: &Path) {
    let text = "--force-new-cluster was carried out here, and isn't again until this member was started without it.\n";
    let marked = write_synced(&member_dir.join(FORCED), text.as_bytes()).and_then(|()| sync_directory(member_dir));
    if let Err(error) = marked {
        tracing::warn!(%error, "it can't be noted that --force-new-cluster was carried out; take the flag out before other members are added");
    }
}

/// Whether the flag has stood there since it was carried out.
pub fn was_forced(member_dir: &Path) -> bool {
    member_dir.join(FORCED).exists()
}

/// Forgets that: the flag was taken out, and counts the next time.
pub(super) fn clear_forced(member_dir: &Path) {
    // As a rule there is nothing.
    let _ = std::fs::remove_file(member_dir.join(FORCED));
}

fn mark(path: &Path, text: &str) -> bool {
    let marked = write_synced(path, text.as_bytes()).and_then(|()| sync_directory(path.parent().unwrap_or(Path::new("."))));
    if let Err(error) = marked {
        tracing::warn!(path = %path.display(), %error, "the data dir wasn't marked; peers will tell at the next start");
        return false;
    }
    true
}

/// Returns the directory below the data dir that holds everything of rusd's.
pub fn member_dir(config: &Config) -> PathBuf {
    config.data_dir.join("member")
}

/// Refuses what an etcd has left, as far as it can't be taken over. It is left as it is.
pub(super) fn refuse_foreign(config: &Config) -> Result<(), BootstrapError> {
    let member = member_dir(config);
    let wal = config.wal_dir.iter().cloned().chain([member.join("wal")]);
    if let Some(found) = [member.join("snap/db")].into_iter().chain(wal.filter(|path| holds_wal(path))).find(|path| path.exists()) {
        return Err(BootstrapError::Foreign(found));
    }
    Ok(())
}

/// Refuses a directory that can't be used, or that one of etcd's former proxies has used.
/// A usable one gets the markers that it lacks.
pub(super) fn check_data_dir(config: &Config) -> Result<(), BootstrapError> {
    if config.data_dir.join("proxy").is_dir() {
        return Err(BootstrapError::Proxy(config.data_dir.clone()));
    }
    match std::fs::read_dir(&config.data_dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(BootstrapError::Unreadable { path: config.data_dir.clone(), error })
        }
        Err(_) => Ok(()),
        Ok(_) => refuse_unwritable(&config.data_dir).inspect(|()| etcd_markers::add_to_existing(&member_dir(config))),
    }
}

/// Fails if the directory can't be written to. That is tried with a file, as in etcd, because modes
/// don't tell of a read-only file system.
fn refuse_unwritable(directory: &Path) -> Result<(), BootstrapError> {
    let path = directory.join(".touch");
    let tried = std::fs::write(&path, b"").and_then(|()| std::fs::remove_file(&path));
    // XFS and btrfs refuse even an empty file when they are full. A store has a reserve for that.
    let tried = tried.or_else(|error| if error.kind() == std::io::ErrorKind::StorageFull { Ok(()) } else { Err(error) });
    tried.map_err(|error| BootstrapError::Unwritable { path, error })
}

fn holds_wal(directory: &Path) -> bool {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name() != WAL_MARKER)
        .any(|entry| entry.path().extension().is_some_and(|extension| extension == "wal"))
}

/// Refuses the data dir of another member. Flags are ignored at a restart, but when they name
/// *another* founder with its URLs, the directory is the wrong one.
///
/// # Errors
/// They do.
pub fn refuse_another(config: &Config, directory: &Path, stored: &Stored) -> Result<(), BootstrapError> {
    let mut others = stored.founders.iter().filter(|founder| founder.id != stored.member_id);
    if !others.any(|other| other.name == config.name && other.peer_urls == config.advertise_peer_urls) {
        return Ok(());
    }
    let own = stored.founders.iter().find(|founder| founder.id == stored.member_id);
    Err(BootstrapError::AnotherMembers {
        path: directory.into(),
        stored: stored.member_id,
        theirs: own.map(|own| own.peer_urls.join(",")).unwrap_or_default(),
        name: config.name.clone(),
        ours: config.advertise_peer_urls.join(","),
    })
}

pub(super) fn warn_of_loose_mode(directory: &Path) {
    if let Ok(mode) = std::fs::metadata(directory).map(|metadata| metadata.permissions().mode() & 0o777)
        && mode != 0o700
    {
        let mode = format!("{mode:03o}");
        tracing::warn!(dir = %directory.display(), mode, "directory exists without desired file permission 0700");
    }
}
