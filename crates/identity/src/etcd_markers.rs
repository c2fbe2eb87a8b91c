//! Compatibility markers: two entries of the member directory for etcd, and for tools that expect
//! etcd.
//!
//! | entry | purpose |
//! |---|---|
//! | `snap`, a file | etcd needs a directory there, so it exits instead of serving an empty store |
//! | `wal/rusd.wal` | start scripts and k3s delete a member without a WAL, or restore over it |
//!
//! By default there is no `snap/db`, because tools would copy it as a backup: see `drop_in.rs`.
//! Neither etcd nor rusd mistakes `rusd.wal` for a segment of etcd's WAL, whose names are numbers.

use super::{IdentityError, block_etcd, make_directory, sync_dir};
use rusd_storage::engine::write_synced;
use std::path::Path;

/// The name of the file in `wal`.
pub(super) const WAL_MARKER: &str = "rusd.wal";
const WAL_TEXT: &str = "This is no write-ahead log. It shows scripts that look for etcd's that this member has \
     data.\n";

/// Creates the markers that are missing, durably.
pub(super) fn create(member_dir: &Path) -> Result<(), IdentityError> {
    let (snap, wal) = (member_dir.join("snap"), member_dir.join("wal"));
    if !snap.exists() {
        block_etcd(&snap)?;
        sync_dir(member_dir)?;
    }
    let path = wal.join(WAL_MARKER);
    if !path.exists() {
        make_directory(&wal)?;
        write_synced(&path, WAL_TEXT.as_bytes()).map_err(|error| IdentityError::Io {
            action: "write",
            path,
            error,
        })?;
        sync_dir(&wal)?;
    }
    Ok(())
}

/// Adds the markers to a member that an older release has created. The member can run without
/// them, so a full disk doesn't prevent its start.
pub(super) fn add_to_existing(member_dir: &Path) {
    if super::exists(member_dir)
        && let Err(error) = create(member_dir)
    {
        tracing::warn!(%error, "cannot create member/wal; start scripts that look for it may take this data \
             directory for an empty one");
    }
}
