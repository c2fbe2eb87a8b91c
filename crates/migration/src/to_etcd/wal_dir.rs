//! Checks that etcd will look for its WAL where that is written, and that it replaces nobody
//! else's. Nothing here writes.

use super::directory::{DataDir, last_entry};
use super::error::{Obstacle, ToEtcdError, failed};
use super::layout::originals;
use rusd_etcdfiles::wal::{Log, Owner};
use rusd_identity::bootstrap;
use rusd_storage::cluster::IMPORTS_BEGIN;
use std::fs;
use std::path::{Path, PathBuf};

/// Rejects a `--wal-dir` other than that of the last start of `member`.
///
/// A member that was `just_imported` may never have started. Then etcd's files show where its WAL
/// was.
pub fn check_path(
    directory: &DataDir,
    member: &Path,
    just_imported: Option<Owner>,
) -> Result<(), ToEtcdError> {
    let obstacle = match (bootstrap::recorded_wal_dir(member), directory.wal_dir()) {
        (Some(own), given) => {
            let own = own.trim_end_matches('\n');
            let differs = directory.with_wal_dir(Some(own)).wal_dir() != given;
            differs.then(|| Obstacle::WalDir(own.into()))
        }
        (None, Some(given)) => {
            let is_there = |owner| Log::open(&directory.wal).is_ok_and(|it| it.owner() == owner);
            (!just_imported.is_some_and(is_there)).then_some(Obstacle::NoWalDir(given))
        }
        (None, None) => {
            let originals = originals(&directory.root)?;
            let lacks_wal = |it: &PathBuf| it.join("snap").exists() && !it.join("wal").exists();
            let was_elsewhere = !originals.is_empty() && originals.iter().all(lacks_wal);
            (just_imported.is_some() && was_elsewhere).then_some(Obstacle::UnknownWalDir)
        }
    };
    if let Some(obstacle) = obstacle {
        return Err(ToEtcdError::Refused(vec![obstacle]));
    }
    if directory.has_own_wal_dir() {
        // A server has created it, so the path is wrong, or its volume is not mounted.
        fs::metadata(&directory.wal).map_err(failed("open", &directory.wal))?;
    }
    Ok(())
}

/// Rejects segments in `--wal-dir` that are not from the past of this member, whose current term
/// and last entry are given. A copy of a data dir would replace those of its original.
pub fn check_old_segments(
    directory: &DataDir,
    owner: Owner,
    term: u64,
    last: (u64, u64),
) -> Result<(), ToEtcdError> {
    if !directory.has_own_wal_dir() {
        return Ok(());
    }
    directory.reject_running_etcd()?;
    // No etcd can start on an incomplete WAL. An interrupted conversion leaves one.
    let Ok(old) = Log::open(&directory.wal) else { return Ok(()) };
    let end = last_entry(&old)?;
    // An earlier release has written this same log with the offset.
    let is_longer = end > last && end != (last.0, last.1.saturating_add(IMPORTS_BEGIN));
    if old.owner() != owner || is_longer || old.last_vote().is_some_and(|vote| vote.0 > term) {
        return Err(ToEtcdError::WalInUse(directory.wal.clone()));
    }
    Ok(())
}
