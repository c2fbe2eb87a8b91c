//! Data dir checks, and the marker files that keep a member from starting.

use super::errors::{BootstrapError, rolled_back};
use super::etcd_markers::{self, WAL_MARKER};
use super::{StoredIdentity, drop_in};
use rusd_config::Config;
use rusd_storage::engine::{sync_directory, write_synced};
use rusd_storage::layout::{self, Aside};
use rusd_storage::markers;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Marks the member as removed, so that the next start knows without contacting a peer.
pub fn mark_removed(member_dir: &Path) {
    mark(
        &member_dir.join(markers::REMOVED),
        "this member was permanently removed from the cluster\n",
    );
}

/// Records that the member's own publish is applied. After a crash the state may not show that
/// until there is a leader, whose election may need this member's vote.
pub fn mark_joined(member_dir: &Path) {
    if !has_joined(member_dir)
        && let Err(error) = std::fs::write(member_dir.join(markers::JOINED), b"")
            .and_then(|()| sync_directory(member_dir))
    {
        tracing::warn!(%error, "failed to record that this member has joined");
    }
}

/// Whether [`mark_joined`] was called for this directory.
pub fn has_joined(member_dir: &Path) -> bool {
    member_dir.join(markers::JOINED).exists()
}

/// Logs what a fenced member's data dir holds, and records that for the starts that are refused.
pub fn report_kept_data(config: &Config, revision: i64) {
    // Without the file, later messages lack only the number.
    let _ = std::fs::write(member_dir(config).join(markers::LAST_REVISION), revision.to_string());
    log_kept_data(config, Some(revision));
}

/// Repeats what [`report_kept_data`] has logged.
pub(super) fn recall_kept_data(config: &Config) {
    let recorded = std::fs::read_to_string(member_dir(config).join(markers::LAST_REVISION));
    log_kept_data(config, recorded.ok().and_then(|text| text.parse().ok()));
}

fn log_kept_data(config: &Config, revision: Option<i64>) {
    tracing::warn!(
        data_dir = %config.data_dir.display(),
        revision,
        "this data dir may hold writes that no other member has: move it aside, and keep it"
    );
}

/// Marks the member as having lost acknowledged entries. The leader that detected this may be gone
/// at the next start, and then this member's vote could lose data. Returns whether the marker is on
/// disk.
pub fn mark_rolled_back(member_dir: &Path, id: u64) -> bool {
    let text = format!(
        "{}.\nWith --force-new-cluster this member still starts, as a single-member cluster \
         with the data it has. Without this file it starts and votes.\n",
        rolled_back(id)
    );
    mark(&member_dir.join(markers::SET_BACK), &text)
}

/// Whether the directory has the rollback marker.
pub fn is_rolled_back(member_dir: &Path) -> bool {
    member_dir.join(markers::SET_BACK).exists()
}

/// Removes the rollback marker: in a single-member cluster the vote endangers no other member's
/// data.
pub fn clear_rolled_back(member_dir: &Path) {
    let path = member_dir.join(markers::SET_BACK);
    if let Err(error) = std::fs::remove_file(&path)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to delete the marker file; it will keep the member from starting");
    }
}

/// Records that `--force-new-cluster` was applied, until the first start without the flag.
pub fn mark_forced(member_dir: &Path) {
    let text = "--force-new-cluster was applied here, and is ignored until this member has been \
         started without it.\n";
    let marked = write_synced(&member_dir.join(markers::FORCED), text.as_bytes())
        .and_then(|()| sync_directory(member_dir));
    if let Err(error) = marked {
        tracing::warn!(%error, "failed to record that --force-new-cluster was applied; remove the flag before \
             other members are added");
    }
}

/// Whether the flag was applied, and hasn't been removed since.
pub fn was_forced(member_dir: &Path) -> bool {
    member_dir.join(markers::FORCED).exists()
}

/// Removes that marker: the flag was removed, so it takes effect the next time.
pub(super) fn clear_forced(member_dir: &Path) {
    // Usually there is none.
    let _ = std::fs::remove_file(member_dir.join(markers::FORCED));
}

/// Records `--wal-dir` for `rusd to-etcd`: etcd would take a member without a WAL for a new one.
pub fn record_wal_dir(member_dir: &Path, wal_dir: Option<&Path>) {
    let path = member_dir.join(markers::WAL_DIR);
    let wal_dir = wal_dir.map(|given| std::path::absolute(given).unwrap_or_else(|_| given.into()));
    let wal_dir = wal_dir.map(|directory| directory.display().to_string());
    if recorded_wal_dir(member_dir) == wal_dir {
        return;
    }
    let recorded = match wal_dir {
        Some(text) => write_synced(&path, text.as_bytes()),
        None => std::fs::remove_file(&path),
    };
    if let Err(error) = recorded {
        tracing::warn!(%error, "failed to record --wal-dir");
    }
}

/// Returns the `--wal-dir` of the last start.
pub fn recorded_wal_dir(member_dir: &Path) -> Option<String> {
    std::fs::read_to_string(member_dir.join(markers::WAL_DIR)).ok()
}

/// Whether the directory has the marker of a removed member.
pub fn is_removed(member_dir: &Path) -> bool {
    member_dir.join(markers::REMOVED).exists()
}

fn mark(path: &Path, text: &str) -> bool {
    let marked = write_synced(path, text.as_bytes())
        .and_then(|()| sync_directory(path.parent().unwrap_or(Path::new("."))));
    if let Err(error) = marked {
        tracing::warn!(path = %path.display(), %error, "failed to write the marker file; the next start depends on peers to reject this \
             member");
        return false;
    }
    true
}

/// Returns the subdirectory of the data dir that holds all of rusd's files.
pub fn member_dir(config: &Config) -> PathBuf {
    config.data_dir.join(layout::MEMBER)
}

/// Rejects etcd data that couldn't be taken over, and leaves it unchanged.
pub(super) fn reject_etcd_data(config: &Config) -> Result<(), BootstrapError> {
    let member = member_dir(config);
    let wal = config.wal_dir.iter().cloned().chain([member.join("wal")]);
    if let Some(found) = [member.join("snap/db")]
        .into_iter()
        .chain(wal.filter(|path| holds_wal(path)))
        .find(|path| path.exists())
    {
        return Err(BootstrapError::EtcdDatabaseMissing(found));
    }
    Ok(())
}

/// Refuses to bootstrap a cluster beside etcd's data from a takeover. Someone has then deleted
/// `member`, most likely for a restore that has failed, and clients would see an empty store.
pub(super) fn reject_kept_etcd_data(config: &Config) -> Result<(), BootstrapError> {
    let entries = std::fs::read_dir(&config.data_dir).into_iter().flatten().flatten();
    let mut kept = entries.filter(|entry| {
        entry.file_name().to_string_lossy().starts_with(&Aside::Etcd.name())
            && super::holds_etcd(&entry.path())
    });
    kept.next().map_or(Ok(()), |entry| Err(BootstrapError::BesideKeptData(entry.path())))
}

/// Makes `member/snap/db` agree with `--rusd-drop-in`. The member can run without that, so a full
/// disk doesn't prevent its start.
pub(super) fn update_note(config: &Config) {
    if let Err(error) = drop_in::set_note(&member_dir(config), drop_in::note_of(config).as_deref())
    {
        tracing::warn!(%error, "cannot update member/snap/db; start scripts that look for it may misjudge this data \
             directory");
    }
}

/// Rejects a directory that is unusable or belonged to an etcd v2 proxy. Adds missing etcd markers
/// to a usable one.
pub(super) fn check_data_dir(config: &Config) -> Result<(), BootstrapError> {
    if config.data_dir.join("proxy").is_dir() {
        return Err(BootstrapError::Proxy(config.data_dir.clone()));
    }
    match std::fs::read_dir(&config.data_dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(BootstrapError::Unreadable { path: config.data_dir.clone(), error })
        }
        Err(_) => Ok(()),
        Ok(_) => check_writable(&config.data_dir)
            .inspect(|()| etcd_markers::add_to_existing(&member_dir(config))),
    }
}

/// Fails if the directory isn't writable. It writes a file, as etcd does, because permissions don't
/// reveal a read-only file system.
fn check_writable(directory: &Path) -> Result<(), BootstrapError> {
    let path = directory.join(".touch");
    let tried = std::fs::write(&path, b"").and_then(|()| std::fs::remove_file(&path));
    // A full XFS or btrfs rejects even an empty file. The store has a reserve for that.
    let tried = tried.or_else(|error| {
        if error.kind() == std::io::ErrorKind::StorageFull { Ok(()) } else { Err(error) }
    });
    tried.map_err(|error| BootstrapError::Unwritable { path, error })
}

fn holds_wal(directory: &Path) -> bool {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name() != WAL_MARKER)
        .any(|entry| entry.path().extension().is_some_and(|extension| extension == "wal"))
}

/// Rejects another member's data dir. Flags are ignored at a restart, but if they match the name
/// and URLs of *another* initial member, the directory is the wrong one.
///
/// # Errors
/// The flags match another initial member.
pub fn reject_other_member(
    config: &Config,
    directory: &Path,
    stored: &StoredIdentity,
) -> Result<(), BootstrapError> {
    let mut others = stored.founders.iter().filter(|member| member.id != stored.member_id);
    if !others
        .any(|other| other.name == config.name && other.peer_urls == config.advertise_peer_urls)
    {
        return Ok(());
    }
    let own = stored.founders.iter().find(|member| member.id == stored.member_id);
    Err(BootstrapError::OtherMembersDataDir {
        path: directory.into(),
        stored: stored.member_id,
        theirs: own.map(|own| own.peer_urls.join(",")).unwrap_or_default(),
        name: config.name.clone(),
        ours: config.advertise_peer_urls.join(","),
    })
}

pub(super) fn warn_if_permissive(directory: &Path) {
    if let Ok(mode) =
        std::fs::metadata(directory).map(|metadata| metadata.permissions().mode() & 0o777)
        && mode != 0o700
    {
        let mode = format!("{mode:03o}");
        tracing::warn!(dir = %directory.display(), mode, "directory exists without desired file permission 0700");
    }
}
