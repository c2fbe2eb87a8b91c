//! Disk space check: the disk must hold a store at its quota, plus the copy needed by
//! defragmentation or a snapshot from the leader.

use super::target::Target;
use super::{Finding, mounts, size};
use rusd_storage::engine::{Space, disk_space};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Suggested quotas are multiples of this.
const QUOTA_STEP_BYTES: u64 = 64 << 20;
/// A member has no files nested deeper than this.
const MAX_DEPTH: usize = 4;

/// Checks the disk of the data directory.
pub fn check(target: &Target) -> Vec<Finding> {
    let path = mounts::nearest_existing(&target.config.data_dir);
    let Some(space) = disk_space(&path) else { return Vec::new() };
    let finding =
        evaluate(space, used(&target.member_dir, MAX_DEPTH), target.config.quota_bytes, &path);
    vec![finding.with("free_bytes", space.free).with("total_bytes", space.total)]
}

/// Returns the disk usage of a directory.
fn used(directory: &Path, depth: usize) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() && depth > 0 {
            used(&entry.path(), depth - 1)
        } else {
            metadata.blocks() * 512
        })
    });
    bytes.sum()
}

fn evaluate(space: Space, store: u64, quota: Option<u64>, path: &Path) -> Finding {
    let (free, path) = (size(space.free), super::shell_quote(path.display()));
    if space.is_low() {
        let text = format!(
            "low disk space: only {free} free, so the member rejects writes (NOSPACE); it needs \
             at least {}",
            size(space.low())
        );
        return Finding::error(
            text,
            format!("`df -h {path}`, then free up space on that disk or enlarge it"),
        );
    }
    // The old files remain while the store is copied.
    let copy = store + space.for_copy(0);
    if space.free < copy {
        let text = format!(
            "{free} free: not enough for a copy of the {} store, which defragmentation or a \
             snapshot from the leader needs",
            size(store)
        );
        return Finding::warning(
            text,
            format!("`df -h {path}`, then free up space on that disk or enlarge it"),
        );
    }
    let Some(quota) = quota else { return Finding::ok(format!("{free} free; no quota is set")) };
    let own = store + space.free;
    let wanted = 2 * quota + space.low();
    if own >= wanted {
        return Finding::ok(format!(
            "{free} free, enough for the {} quota and a copy",
            size(quota)
        ));
    }
    let fits = own.saturating_sub(space.low()) / 2 / QUOTA_STEP_BYTES * QUOTA_STEP_BYTES;
    let text = format!(
        "{free} free; the quota lets the store grow to {}, and defragmentation or a snapshot \
         needs as much again: {} in total",
        size(quota),
        size(wanted)
    );
    let next = if fits == 0 {
        "use a larger disk".into()
    } else {
        format!("--quota-backend-bytes={fits} on all members, or a larger disk")
    };
    Finding::warning(text, next)
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn a_disk_must_hold_the_quota_twice() {
        let judge = |free: u64, store: u64, quota| {
            evaluate(Space { total: 10 << 30, free }, store, quota, Path::new("/d"))
        };
        let next = |finding: Finding| finding.next.unwrap_or_default();
        assert_eq!(judge(5 << 30, 0, Some(2 << 30)).level, Level::Ok);
        assert_eq!(judge(1 << 30, 0, None).level, Level::Ok);
        assert_eq!(judge(100 << 20, 0, Some(2 << 30)).level, Level::Error);
        assert!(judge(1 << 30, 2 << 30, Some(2 << 30)).text.contains("for a copy of the 2.0 GiB"));
        assert_eq!(
            next(judge(3 << 30, 0, Some(2 << 30))),
            format!("--quota-backend-bytes={} on all members, or a larger disk", 1472 << 20)
        );
    }
}
