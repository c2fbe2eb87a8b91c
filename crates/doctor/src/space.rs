//! Disk space check, and the rule for the size of a volume (docs/quotas.md).

use super::target::Target;
use super::{Finding, mounts, size};
use rusd_storage::engine::{Options, Space, StorageFormat, disk_space, lowest_format};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// In format 3 a volume holds this share of the quota: the state with a sixteenth of garbage in its
/// frames and an eighth in its segments, an eighth as log, and a snapshot that is being received.
const SEGMENTED_PERCENT: u64 = 250;
/// In formats 1 and 2 a copy takes 125, which leaves sled's file room to double between copies.
const SLED_PERCENT: u64 = 400;
/// For the journal, the reserves, the newest log, and the free space below which writes stop.
const BASE_BYTES: u64 = 512 << 20;
/// Suggested quotas are multiples of this.
const QUOTA_STEP_BYTES: u64 = 64 << 20;
/// A member has no files nested deeper than this.
const MAX_DEPTH: usize = 4;

/// Checks the disk of the data directory.
pub fn check(target: &Target) -> Vec<Finding> {
    let path = mounts::nearest_existing(&target.config.data_dir);
    let Some(space) = disk_space(&path) else { return Vec::new() };
    let config = &target.config;
    let options = Options {
        format: config.storage_format,
        compression: config.compression,
        ..Options::default()
    };
    // An unreadable directory gets the stricter rule.
    let format = lowest_format(&target.member_dir, &options).unwrap_or(StorageFormat::Plain);
    let store = used(&target.member_dir, MAX_DEPTH);
    let finding = evaluate(space, store, config.quota_bytes, format, &path);
    vec![finding.with("free_bytes", space.free).with("total_bytes", space.total)]
}

/// The size of a volume on which values that do not compress can fill the quota.
fn volume_bytes(quota: u64, format: StorageFormat) -> u64 {
    quota.saturating_mul(quota_percent(format)) / 100 + BASE_BYTES
}

fn quota_percent(format: StorageFormat) -> u64 {
    if format == StorageFormat::Segmented { SEGMENTED_PERCENT } else { SLED_PERCENT }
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

fn evaluate(
    space: Space,
    store: u64,
    quota: Option<u64>,
    format: StorageFormat,
    path: &Path,
) -> Finding {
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
    // The frames are not read here. They are smaller than their files, and hardly exceed the quota.
    let frames = store.min(quota.unwrap_or(u64::MAX));
    let (copy, consequence) = if format == StorageFormat::Segmented {
        (frames, "cannot receive a snapshot from the leader")
    } else {
        (space.low_with_copy(frames), "rejects writes (NOSPACE) in storage formats 1 and 2")
    };
    if space.free < copy {
        let text = format!(
            "{free} free, but up to {} are needed for a copy of the {} store. Without room for \
             it, the member {consequence}",
            size(copy),
            size(store)
        );
        return Finding::warning(
            text,
            format!("`df -h {path}`, then free up space on that disk or enlarge it"),
        );
    }
    let Some(quota) = quota else { return Finding::ok(format!("{free} free; no quota is set")) };
    let own = store + space.free;
    let wanted = volume_bytes(quota, format);
    if own >= wanted {
        return Finding::ok(format!(
            "{free} free, enough for the {} quota and a copy",
            size(quota)
        ));
    }
    let fits = own.saturating_sub(BASE_BYTES).saturating_mul(100) / quota_percent(format);
    let fits = fits / QUOTA_STEP_BYTES * QUOTA_STEP_BYTES;
    let text = format!(
        "{free} free; the quota lets the store grow to {}, which in storage format {} needs a \
         volume of {}",
        size(quota),
        format as u32,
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
    use StorageFormat::{Compressed, Segmented};

    const QUOTA: Option<u64> = Some(2 << 30);

    fn judge(free_mib: u64, store_mib: u64, quota: Option<u64>, format: StorageFormat) -> Finding {
        let space = Space { total: 10 << 30, free: free_mib << 20 };
        evaluate(space, store_mib << 20, quota, format, Path::new("/d"))
    }

    #[test]
    fn a_volume_is_sized_by_quota_and_format() {
        for (format, mib, fits_mib) in [(Segmented, 5632, 1024), (Compressed, 8704, 640)] {
            assert_eq!(judge(mib - 100, 100, QUOTA, format).level, Level::Ok);
            assert_eq!(judge(mib - 1, 0, QUOTA, format).level, Level::Warning);
            assert_eq!(judge(mib, 0, Some(u64::MAX), format).level, Level::Warning);
            assert_eq!(judge(1024, 0, None, format).level, Level::Ok);
            assert_eq!(judge(100, 0, QUOTA, format).level, Level::Error);
            assert!(judge(1024, 2048, QUOTA, format).text.contains("for a copy of the 2.0 GiB"));
            let next = judge(3072, 0, QUOTA, format).next.expect("advice");
            assert!(next.starts_with(&format!("--quota-backend-bytes={} ", fits_mib << 20)));
        }
    }

    #[test]
    fn the_older_formats_need_room_for_a_copy_to_accept_writes() {
        assert!(judge(1200, 1000, None, Compressed).text.contains("rejects writes"));
        assert_eq!(judge(1200, 1000, None, Segmented).level, Level::Ok);
    }

    #[test]
    fn the_chart_and_the_manual_state_the_same_rule() {
        let chart = include_str!("../../../packaging/chart/templates/_sizing.tpl");
        let manual = include_str!("../../../docs/quotas.md");
        let base_mib = BASE_BYTES >> 20;
        assert!(chart.contains(&format!("$baseMiB := {base_mib} ")));
        for (name, percent) in [("percent", SEGMENTED_PERCENT), ("sledPercent", SLED_PERCENT)] {
            assert!(chart.contains(&format!("${name} := {percent} ")));
            let factor = percent as f64 / 100.0;
            assert!(manual.contains(&format!("| {factor} × quota + {base_mib} MiB |")));
        }
    }
}
