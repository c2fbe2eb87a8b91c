//! etcd's segments in `--wal-dir` move to `wal.etcd` there, once rusd has the member. Otherwise
//! they would keep the member from starting with an emptied data dir, as for a replacement.

use super::{TakeOver, TakeOverError, failed};
use rusd_etcdfiles::wal::{self, Log, Owner};
use rusd_identity::StoredIdentity;
use rusd_storage::layout::rename_durably;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

impl TakeOver {
    /// Catches up on an interrupted takeover, or one by an earlier release. The caller holds the
    /// lock of the member's store. A WAL that is in use, or another member's, stays.
    pub fn finish_wal_dir(&self, stored: &StoredIdentity) {
        let Some(directory) = &self.wal_dir else { return };
        let own = Owner { member: stored.member_id, cluster: stored.cluster_id };
        // A WAL that was moved in part may be unreadable.
        if wal::is_in_use(directory).is_ok_and(|is_in_use| !is_in_use)
            && !Log::open(directory).is_ok_and(|log| log.owner() != own)
        {
            self.set_segments_aside();
        }
    }

    pub(super) fn set_segments_aside(&self) {
        if let Some(directory) = &self.wal_dir
            && let Err(error) = move_segments(directory)
        {
            tracing::warn!(%error, "etcd's old segments stay in --wal-dir until the next start");
        }
    }
}

fn move_segments(directory: &Path) -> Result<(), TakeOverError> {
    if !wal::exists(directory).map_err(failed("list", directory))? {
        return Ok(());
    }
    let numbered = (2..).map(|number| format!("wal.etcd.{number}"));
    let mut names =
        std::iter::once("wal.etcd".to_owned()).chain(numbered).map(|name| directory.join(name));
    let aside = names.find(|path| !path.exists()).expect("some suffix is unused");
    std::fs::DirBuilder::new().mode(0o700).create(&aside).map_err(failed("create", &aside))?;
    for entry in std::fs::read_dir(directory).map_err(failed("list", directory))? {
        let entry = entry.map_err(failed("list", directory))?;
        if entry.path().extension().is_some_and(|extension| extension == "wal") {
            rename_durably(&entry.path(), &aside.join(entry.file_name()))?;
        }
    }
    tracing::info!(aside = %aside.display(), "moved etcd's old WAL segments aside");
    Ok(())
}
