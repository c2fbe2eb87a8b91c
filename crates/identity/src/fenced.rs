//! What a member remembers of a split brain across restarts.
//!
//! | file | meaning | without it the member would |
//! |---|---|---|
//! | `FENCED` | it has yielded to another incarnation | serve until a peer contacts it |
//! | `FORKED` | these peers have forced a new cluster | believe them that it was removed |

use rusd_storage::engine::{sync_directory, write_synced};
use rusd_storage::markers;
use std::path::Path;

/// Marks the directory. `reason` is for the operator who finds the file.
pub fn mark(member_dir: &Path, reason: &str) {
    let marked = write_synced(&member_dir.join(markers::FENCED), format!("{reason}\n").as_bytes())
        .and_then(|()| sync_directory(member_dir));
    if let Err(error) = marked {
        tracing::warn!(%error, "failed to mark the data dir as fenced; its next run serves until a peer contacts it");
    }
}

/// Whether the directory has the marker. With `force` it is removed instead.
pub fn is_marked(member_dir: &Path, force: bool) -> bool {
    let path = member_dir.join(markers::FENCED);
    path.exists() && !(force && std::fs::remove_file(path).is_ok())
}

/// Records the members that have forced a new cluster while this one had a quorum.
pub fn save_forked(member_dir: &Path, ids: &[u64]) {
    let lines: Vec<String> = ids.iter().map(|id| format!("{id:x}\n")).collect();
    let saved = write_synced(&member_dir.join(markers::FORKED), lines.concat().as_bytes())
        .and_then(|()| sync_directory(member_dir));
    if let Err(error) = saved {
        tracing::warn!(%error, "failed to record the members that have forced a new cluster");
    }
}

/// Returns what [`save_forked`] has recorded.
pub fn load_forked(member_dir: &Path) -> Vec<u64> {
    let text = std::fs::read_to_string(member_dir.join(markers::FORKED)).unwrap_or_default();
    text.lines().filter_map(|line| u64::from_str_radix(line, 16).ok()).collect()
}
