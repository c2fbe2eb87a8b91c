//! The process's memory limit: the cgroup limit of its container or systemd unit, or else the
//! host's RAM.
//!
//! A limit may be set on the process's own cgroup or on any ancestor; the smallest applies. Both
//! cgroup v1 and v2 are checked, because a system may mount them side by side.

use std::path::{Path, PathBuf};

/// The limit files of each cgroup version. A process above `memory.high` isn't killed, but
/// throttled to a standstill.
const LIMIT_FILES: [(&str, &[&str]); 2] =
    [("cgroup2", &["memory.max", "memory.high"]), ("cgroup", &["memory.limit_in_bytes"])];

/// The limit in bytes, according to the file system tree at `root`.
pub fn memory_limit(root: &Path) -> Option<u64> {
    let machine = total_ram_bytes(&read(root, "/proc/meminfo"));
    machine.into_iter().chain(limits(root)).min()
}

fn read(root: &Path, path: &str) -> String {
    std::fs::read_to_string(root.join(path.trim_start_matches('/'))).unwrap_or_default()
}

fn total_ram_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim_end().parse().ok()?;
    Some(kib.saturating_mul(1024))
}

/// All cgroup limits that apply to this process.
fn limits(root: &Path) -> Vec<u64> {
    let (groups, mounts) = (read(root, "/proc/self/cgroup"), read(root, "/proc/self/mountinfo"));
    let mut found = Vec::new();
    for mount in mounts.lines().filter_map(CgroupMount::of) {
        let Some(group) = groups.lines().find_map(|line| mount.group(line)) else { continue };
        for directory in mount.directories(group) {
            let configured =
                mount.files.iter().map(|file| read(root, &directory.join(file).to_string_lossy()));
            // "max" doesn't parse as a number, and means no limit.
            found.extend(configured.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    found
}

/// A mounted cgroup hierarchy that can limit memory.
struct CgroupMount<'a> {
    /// The cgroup mounted at `point`.
    root_group: &'a str,
    point: &'a str,
    is_v2: bool,
    files: &'static [&'static str],
}

impl<'a> CgroupMount<'a> {
    /// Parses a line of `mountinfo`: three numbers, root, mount point and options; then, after a
    /// dash, the file system's type, source and options.
    fn of(line: &'a str) -> Option<Self> {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let mut kind = kind.split(' ');
        let (name, files) =
            LIMIT_FILES.into_iter().find(|(name, _)| kind.clone().next() == Some(name))?;
        let is_v2 = name == "cgroup2";
        let has_memory_controller =
            is_v2 || kind.nth(2)?.split(',').any(|controller| controller == "memory");
        let mount = Self { root_group: place.next()?, point: place.next()?, is_v2, files };
        has_memory_controller.then_some(mount)
    }

    /// Returns the process's cgroup if this line of `/proc/self/cgroup` (ID, controllers, path) is
    /// for this hierarchy.
    fn group<'l>(&self, line: &'l str) -> Option<&'l str> {
        let (_, rest) = line.split_once(':')?;
        let (controllers, group) = rest.split_once(':')?;
        let ours = if self.is_v2 {
            controllers.is_empty()
        } else {
            controllers.split(',').any(|name| name == "memory")
        };
        ours.then_some(group)
    }

    /// Returns the directories of the cgroup and its visible ancestors. A container may see only
    /// its own cgroup, at the root.
    fn directories(&self, group: &str) -> Vec<PathBuf> {
        let below = Path::new(group)
            .strip_prefix(self.root_group)
            .ok()
            .filter(|below| !below.starts_with(".."));
        let point = Path::new(self.point);
        let own = point.join(below.unwrap_or(Path::new("")));
        own.ancestors()
            .take_while(|directory| directory.starts_with(point))
            .map(Path::to_path_buf)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMINFO: (&str, &str) =
        ("proc/meminfo", "MemTotal:        8000 kB\nMemFree:          100 kB\n");
    const CGROUP_V2: (&str, &str) = (
        "proc/self/mountinfo",
        "21 1 0:5 / /proc rw - proc proc rw\n42 32 0:39 / /sys/fs/cgroup rw,nosuid shared:4 - \
         cgroup2 cgroup2 rw,nsdelegate\n",
    );

    fn memory(files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().expect("a directory");
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().expect("a directory")).expect("it is made");
            std::fs::write(path, text).expect("it is written");
        }
        memory_limit(root.path()).expect("a limit")
    }

    #[test]
    fn the_smallest_limit_above_the_process_holds() {
        let own = ("proc/self/cgroup", "0::/pods/pod7/rusd\n");
        let limits = |own: &'static str, pod: &'static str, all: &'static str| {
            [
                ("sys/fs/cgroup/pods/pod7/rusd/memory.max", own),
                ("sys/fs/cgroup/pods/pod7/memory.max", pod),
                ("sys/fs/cgroup/pods/memory.high", all),
                ("sys/fs/cgroup/elsewhere/memory.max", "1\n"),
            ]
        };
        let configured = |limits: [(&'static str, &'static str); 4]| {
            memory(&[&[MEMINFO, CGROUP_V2, own], &limits[..]].concat())
        };
        assert_eq!(configured(limits("3000000\n", "max\n", "max\n")), 3_000_000);
        assert_eq!(configured(limits("3000000\n", "2000000\n", "max\n")), 2_000_000);
        assert_eq!(configured(limits("3000000\n", "max\n", "1000000\n")), 1_000_000);
        assert_eq!(configured(limits("max\n", "max\n", "max\n")), 8000 << 10, "the machine");
        assert_eq!(
            configured(limits("90000000\n", "max\n", "max\n")),
            8000 << 10,
            "more than the machine has"
        );
    }

    #[test]
    fn cgroup_v1_works_next_to_v2() {
        let mounts = "33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n36 32 0:33 / \
             /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n42 32 0:39 / \
             /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let groups = "8:cpu:/\n4:memory:/a/b\n0::/\n";
        let files = [
            MEMINFO,
            ("proc/self/mountinfo", mounts),
            ("proc/self/cgroup", groups),
            ("sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/a/memory.limit_in_bytes", "5000000\n"),
        ];
        assert_eq!(memory(&files), 5_000_000);
    }

    /// A container sees only its own cgroup, at the root, whatever its name.
    #[test]
    fn a_container_finds_its_own_limit() {
        let limit = ("sys/fs/cgroup/memory.max", "4000000\n");
        for group in ["0::/\n", "0::/../other\n", "0::/docker/4711\n"] {
            assert_eq!(
                memory(&[MEMINFO, CGROUP_V2, ("proc/self/cgroup", group), limit]),
                4_000_000,
                "{group}"
            );
        }
        let mounts = "36 32 0:33 /docker/4711 /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        let groups = ("proc/self/cgroup", "4:memory:/docker/4711\n");
        let limit = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "4000000\n");
        assert_eq!(memory(&[MEMINFO, ("proc/self/mountinfo", mounts), groups, limit]), 4_000_000);
    }

    #[test]
    fn without_the_files_the_limit_is_unknown() {
        assert_eq!(memory_limit(tempfile::tempdir().expect("a directory").path()), None);
    }
}
