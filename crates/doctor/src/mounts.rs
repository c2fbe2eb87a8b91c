//! Mount table lookup: which file system holds a path, and whether one from `/etc/fstab` is
//! missing.

use std::path::{Path, PathBuf};

/// A mounted file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    pub point: PathBuf,
    /// File system type, such as `ext4`.
    pub kind: String,
    pub is_read_only: bool,
}

/// Returns this process's mounts. Of several at one mount point, the last is on top.
pub fn all() -> Vec<Mount> {
    parse(&std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
}

/// Parses lines such as `36 35 98:0 / /mnt rw,noatime master:1 - ext3 /dev/root
/// rw,errors=continue`.
fn parse(mountinfo: &str) -> Vec<Mount> {
    let parse_line = |line: &str| {
        let (place, rest) = line.split_once(" - ")?;
        let (mut place, mut rest) = (place.split(' ').skip(4), rest.split(' '));
        let (point, options) = (unescaped(place.next()?), place.next()?);
        let (kind, superblock_options) = (rest.next()?.to_owned(), rest.nth(1).unwrap_or_default());
        let is_read_only = [options, superblock_options]
            .iter()
            .any(|options| options.split(',').any(|option| option == "ro"));
        Some(Mount { point: point.into(), kind, is_read_only })
    };
    mountinfo.lines().filter_map(parse_line).collect()
}

/// Decodes the octal escapes of mountinfo and fstab, such as `\040` for a space.
fn unescaped(text: &str) -> String {
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
        .iter()
        .fold(text.to_owned(), |text, (code, character)| text.replace(code, character))
}

/// Returns the mount that contains `path`.
pub fn of<'m>(mounts: &'m [Mount], path: &Path) -> Option<&'m Mount> {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

/// Returns a mount point above `path` that is listed in `/etc/fstab` but not mounted.
pub fn missing(mounts: &[Mount], path: &Path) -> Option<PathBuf> {
    missing_in_fstab(&std::fs::read_to_string("/etc/fstab").unwrap_or_default(), mounts, path)
}

fn missing_in_fstab(fstab: &str, mounts: &[Mount], path: &Path) -> Option<PathBuf> {
    let lines = fstab.lines().map(str::trim_start).filter(|line| !line.starts_with('#'));
    let mut points =
        lines.filter_map(|line| Some(PathBuf::from(unescaped(line.split_whitespace().nth(1)?))));
    points.find(|point| {
        point.parent().is_some()
            && path.starts_with(point)
            && !mounts.iter().any(|mount| mount.point == *point)
    })
}

/// Returns `path` or its nearest existing ancestor, with symlinks resolved.
pub fn nearest_existing(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_else(|| "/".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "21 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n40 21 0:33 / \
         /mnt/with\\040blank rw - nfs4 host:/x ro,vers=4\n41 21 0:34 / /run ro - tmpfs tmpfs rw\n\
         rubbish\n";

    #[test]
    fn the_nearest_mount_counts() {
        let mounts = parse(MOUNTS);
        let found = |path: &str| {
            of(&mounts, Path::new(path)).map(|mount| (mount.kind.as_str(), mount.is_read_only))
        };
        assert_eq!(found("/var/lib/rusd"), Some(("ext4", false)));
        assert_eq!(found("/mnt/with blank/rusd"), Some(("nfs4", true)));
        assert_eq!(
            (found("/run/rusd"), found("/runner")),
            (Some(("tmpfs", true)), Some(("ext4", false)))
        );
    }

    #[test]
    fn an_unmounted_fstab_entry_is_detected() {
        let fstab = "# /dev/vdz /var ext4\n/dev/vda / ext4 defaults 0 1\n UUID=7 /var/lib/rusd ext4 \
             defaults 0 2\n/dev/vdc none swap\ntmpfs /run tmpfs\nhalf\n";
        let missed = |path: &str| missing_in_fstab(fstab, &parse(MOUNTS), Path::new(path));
        assert_eq!(missed("/var/lib/rusd/a.etcd"), Some("/var/lib/rusd".into()));
        assert_eq!((missed("/var/lib/other"), missed("/run/rusd")), (None, None));
    }
}
