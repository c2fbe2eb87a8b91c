//! Fencing marker: the file `FENCED` of a member that has yielded to another incarnation after a
//! split brain.
//!
//! Such a member has a quorum of its own. Without the marker it would serve after each restart,
//! until a peer contacts it.

use rusd_storage::engine::{sync_directory, write_synced};
use std::path::Path;

const FILE: &str = "FENCED";

/// Marks the directory. `reason` is for the operator who finds the file.
pub fn mark(member_dir: &Path, reason: &str) {
    let marked = write_synced(&member_dir.join(FILE), format!("{reason}\n").as_bytes())
        .and_then(|()| sync_directory(member_dir));
    if let Err(error) = marked {
        tracing::warn!(%error, "failed to mark the data dir as fenced; its next run serves until a peer contacts it");
    }
}

/// Whether the directory has the marker. With `force` it is removed instead.
pub fn is_marked(member_dir: &Path, force: bool) -> bool {
    let path = member_dir.join(FILE);
    path.exists() && !(force && std::fs::remove_file(path).is_ok())
}
