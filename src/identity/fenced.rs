//! The mark of a member that has yielded to another incarnation of its cluster.
//!
//! Such a member has a quorum of its own. Without the mark it would serve after each restart, until
//! a peer calls it.

use rusd_storage::engine::{sync_directory, write_synced};
use std::path::Path;

const FILE: &str = "FENCED";

/// Marks the directory. `reason` is for the operator who finds the file.
pub fn mark(member_dir: &Path, reason: &str) {
    let marked = write_synced(&member_dir.join(FILE), format!("{reason}\n").as_bytes()).and_then(|()| sync_directory(member_dir));
    if let Err(error) = marked {
        tracing::warn!(%error, "the data dir wasn't marked as fenced, so its next run serves until a peer calls");
    }
}

/// Whether the directory has the mark. With `force` it is removed instead.
pub fn holds(member_dir: &Path, force: bool) -> bool {
    let path = member_dir.join(FILE);
    path.exists() && !(force && std::fs::remove_file(path).is_ok())
}
