//! Finds where a directory would be created, and whether its disk from `/etc/fstab` is missing.

use rusd_sys::{system, unescape_mount_point};
use std::path::{Path, PathBuf};

/// Returns a mount point above `path` that is listed in `/etc/fstab` but not mounted.
pub fn missing(path: &Path) -> Option<PathBuf> {
    let fstab = std::fs::read_to_string("/etc/fstab").unwrap_or_default();
    missing_in_fstab(&fstab, path, |point| {
        system().mount_of(point).is_some_and(|mount| mount.point != point)
    })
}

fn missing_in_fstab(fstab: &str, path: &Path, is_missing: fn(&Path) -> bool) -> Option<PathBuf> {
    let lines = fstab.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
    let mut points =
        lines.filter_map(|line| line.split_whitespace().nth(1).map(unescape_mount_point));
    points.find(|point| point.parent().is_some() && path.starts_with(point) && is_missing(point))
}

/// Returns `path` or its nearest existing ancestor, with symlinks resolved.
pub fn nearest_existing(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_else(|| "/".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unmounted_fstab_entry_is_detected() {
        let fstab = "# /dev/vdz /var ext4\n/dev/vda / ext4 defaults 0 1\n UUID=7 /var/lib/rusd ext4 \
             defaults 0 2\n/dev/vdc none swap\ntmpfs /run tmpfs\nhalf\n";
        let missed =
            |path: &str| missing_in_fstab(fstab, Path::new(path), |point| !point.ends_with("run"));
        assert_eq!(missed("/var/lib/rusd/a.etcd"), Some("/var/lib/rusd".into()));
        assert_eq!((missed("/var/lib/other"), missed("/run/rusd")), (None, None));
    }
}
