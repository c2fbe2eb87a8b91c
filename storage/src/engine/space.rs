//! Free disk space, and the thresholds derived from the disk's size.

use std::path::Path;

/// The headroom is an eighth of the disk, within these bounds.
const HEADROOM_MIN: u64 = 8 << 20;
const HEADROOM_MAX: u64 = 16 << 20;
/// A disk is low when less than a tenth of it is free, within these bounds, but never
/// while a quarter is.
const LOW_MIN: u64 = 64 << 20;
const LOW_MAX: u64 = 128 << 20;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The capacity.
    pub total: u64,
    /// The space available to this process.
    pub free: u64,
}

impl Space {
    /// The disk is low when less than this is free.
    pub fn low(self) -> u64 {
        (self.total / 10).clamp(LOW_MIN, LOW_MAX).min(self.total / 4)
    }

    /// Whether writes that need space must be refused.
    pub fn is_low(self) -> bool {
        self.free < self.low()
    }

    /// The size of the headroom preallocated past the end of the data file.
    pub fn headroom(self) -> u64 {
        (self.total / 8).clamp(HEADROOM_MIN, HEADROOM_MAX)
    }

    /// The size of the reserve kept for defragmentation.
    pub fn reserve(self) -> u64 {
        self.headroom() / 2
    }

    /// The space that a copy of these frames needs: sled's overhead, the minimum headroom, and an
    /// allowance for log written meanwhile.
    pub fn for_copy(self, frame_bytes: u64) -> u64 {
        frame_bytes + frame_bytes / 4 + self.headroom() / 4 + HEADROOM_MIN / 2
    }

    /// Like [`Self::low`], for a store that can reclaim space only by copying these frames.
    /// Garbage collection may grow the file by a quarter of them before a copy is worthwhile.
    pub fn low_with_copy(self, frame_bytes: u64) -> u64 {
        match frame_bytes {
            0 => self.low(),
            _ => self.low() + self.for_copy(frame_bytes) + frame_bytes / 4,
        }
    }
}

/// Formats a size in MiB, with one decimal below 10.
pub fn format_mib(bytes: u64) -> String {
    let tenths = bytes.saturating_mul(10).saturating_add(1 << 19) >> 20;
    if tenths < 100 {
        format!("{}.{} MiB", tenths / 10, tenths % 10)
    } else {
        format!("{} MiB", bytes.saturating_add(1 << 19) >> 20)
    }
}

/// The space on the file system containing `path`; `None` if unknown.
pub fn disk_space(path: &Path) -> Option<Space> {
    let space = rusd_sys::system().disk_space(path).ok()?;
    // ramfs and some FUSE file systems have no size, and report 0 of 0 blocks.
    (space.total > 0).then_some(Space { total: space.total, free: space.free })
}

/// Bytes available to this process on the file system containing `path`; `None` if unknown.
pub fn free_bytes(path: &Path) -> Option<u64> {
    disk_space(path).map(|space| space.free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_low_by_its_size() {
        const MIB: u64 = 1 << 20;
        let low = |total_mib: u64| Space { total: total_mib * MIB, free: 0 }.low() / MIB;
        assert_eq!([64, 200, 384, 1000, 10_000, 1_000_000].map(low), [16, 50, 64, 100, 128, 128]);
    }

    /// procfs reports the same as ramfs, and needs no mount.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_without_a_size_is_not_full() {
        assert_eq!(disk_space(Path::new("/proc")), None);
    }

    #[test]
    fn sizes_are_formatted_in_mib() {
        assert_eq!(
            [0, 52_428, 1_310_720, 10_433_331, 10_433_332, 2 << 30].map(format_mib),
            ["0.0 MiB", "0.0 MiB", "1.3 MiB", "9.9 MiB", "10 MiB", "2048 MiB"]
        );
    }
}
