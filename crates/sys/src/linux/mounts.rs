//! The mount table.

use crate::{Mount, unescape_mount_point};
use procfs_core::process::MountInfo;
use std::path::Path;

/// Returns the mount that contains `path`. Of several at one mount point, the last is on top.
pub fn find(mountinfo: &str, path: &Path) -> Option<Mount> {
    let mounts = mountinfo.lines().filter_map(|line| MountInfo::from_line(line).ok());
    let mounts = mounts.map(|info| Mount {
        point: unescape_mount_point(&info.mount_point.to_string_lossy()),
        kind: info.fs_type,
        is_read_only: info.mount_options.contains_key("ro")
            || info.super_options.contains_key("ro"),
    });
    let above = mounts.filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "21 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n40 21 0:33 / \
         /mnt/with\\040blank rw - nfs4 host:/x ro,vers=4\n41 21 0:34 / /run ro - tmpfs tmpfs rw\n\
         rubbish\n";

    #[test]
    fn the_nearest_mount_counts() {
        for (path, kind, is_read_only) in [
            ("/var/lib/rusd", "ext4", false),
            ("/mnt/with blank/rusd", "nfs4", true),
            ("/run/rusd", "tmpfs", true),
            ("/runner", "ext4", false),
        ] {
            let mount = find(MOUNTS, Path::new(path)).expect(path);
            assert_eq!((mount.kind.as_str(), mount.is_read_only), (kind, is_read_only), "{path}");
        }
    }
}
