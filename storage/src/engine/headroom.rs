//! Disk-full protection. sled cannot recover from ENOSPC in the middle of a write, so it must never
//! see one.
//!
//! The *headroom* is space preallocated past the end of the data file, which no other process can
//! take. It is replenished as the file grows. On a full disk that fails, and the remainder serves
//! the writes that free space: deletions and compactions. Long before that the disk counts as low,
//! and the member rejects writes that need space (the NOSPACE alarm). When the headroom is nearly
//! exhausted, the writer thread blocks until space is freed instead of exiting; the member then
//! looks like one with a hung disk.
//!
//! A file system quota may allow less than the disk has free, and most quotas are not reported.
//! Replenishing then fails, so the disk also counts as low.
//!
//! The *reserve* is the ballast file `RESERVE`. It is removed when a copy or a segment needs it.
//! A new Db has its own ballast file, `SWITCH`, until `CURRENT` is rewritten to name it.

use super::directory::Directory;
use super::disk::Disk;
use super::files::{allocate, is_out_of_space};
use super::space::disk_space;
use std::fs::File;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The ballast file that reserves space for defragmentation.
const RESERVE: &str = "RESERVE";

/// The ballast file in a new Db that reserves space for the switch to it.
const SWITCH_RESERVE: &str = "SWITCH";
/// Ample for rewriting `CURRENT` and `FORMAT`.
const SWITCH_BYTES: u64 = 1 << 20;

/// Creates the reserve, unless it exists or the disk is low. It is best effort: without it,
/// recovering from a full disk is harder.
pub fn keep_reserve(directory: &Path) {
    let (path, unfinished) =
        (directory.join(RESERVE), directory.join(RESERVE).with_extension("tmp"));
    let Some(space) = disk_space(directory)
        .filter(|space| space.free >= space.low() + space.reserve() && !path.exists())
    else {
        return;
    };
    let made = File::options()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(&unfinished)
        .and_then(|file| allocate(&file, 0, space.reserve()));
    // Keep the empty file if fallocate is unsupported, so that it is not retried.
    let outcome = match made {
        Err(error) if is_out_of_space(&error) => std::fs::remove_file(&unfinished).and(Err(error)),
        _ => std::fs::rename(&unfinished, &path),
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "cannot create the reserve");
    }
}

/// Whether `bytes` can be allocated. Near the limit only a trial tells: ext4 reports blocks as free
/// to root that it keeps for itself.
pub fn has_room(directory: &Path, bytes: u64) -> bool {
    const UNUSABLE_BYTES_MAX: u64 = 16 << 20;
    let free = disk_space(directory).map_or(u64::MAX, |space| space.free);
    if !(bytes..bytes + UNUSABLE_BYTES_MAX).contains(&free) {
        return free >= bytes;
    }
    let path = directory.join(RESERVE).with_extension("tmp");
    let trial = File::create(&path).and_then(|file| allocate(&file, 0, bytes));
    release(&path);
    !trial.is_err_and(|error| is_out_of_space(&error))
}

/// Removes a reserve that was copied without its blocks, so that it is created again.
pub fn remove_hollow_reserve(directory: &Path) {
    if directory.join(RESERVE).metadata().is_ok_and(|file| file.blocks() * 512 < SWITCH_BYTES) {
        free_reserve(directory);
    }
}

/// Removes the reserve.
pub fn free_reserve(directory: &Path) {
    release(&directory.join(RESERVE));
}

fn release(path: &Path) {
    // XFS frees the blocks of a removed file later, and those of a truncated one at once.
    let _ = File::options().write(true).truncate(true).open(path);
    if let Err(error) = std::fs::remove_file(path) {
        tracing::debug!(%error, path = %path.display(), "cannot remove a ballast file");
    }
}

/// The state of the headroom after a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Headroom {
    /// Nothing may be written.
    Exhausted,
    /// At least a quarter of it.
    Available,
}

impl Headroom {
    fn of(bytes: u64, wanted: u64) -> Self {
        if bytes >= wanted / 4 { Self::Available } else { Self::Exhausted }
    }
}

/// Replenishes the headroom if much of it is used. Returns its state, and whether it is as large as
/// it can be.
fn replenish(disk: &Disk, wanted: u64, free: u64) -> (Headroom, bool) {
    if disk.preallocated_bytes() >= wanted / 4 * 3 {
        return (Headroom::Available, true);
    }
    for bytes in [wanted, wanted / 2, wanted / 4] {
        match disk.preallocate(bytes) {
            Ok(()) => return (Headroom::of(bytes, wanted), bytes == wanted),
            Err(error) if is_out_of_space(&error) => {}
            // No preallocation on this file system, so rely on free space.
            Err(_) => return (Headroom::of(free, wanted), true),
        }
    }
    (Headroom::of(disk.preallocated_bytes(), wanted), false)
}

/// Preallocates the headroom of a Db that is about to become the current one. A preallocation that
/// fails keeps every block that it got, so the space for the switch is reserved first.
pub fn fill_headroom_of_copy(directory: &Directory, copy: &Disk) -> Headroom {
    let ballast = File::create(copy.path().join(SWITCH_RESERVE));
    if let Err(error) = ballast.and_then(|file| allocate(&file, 0, SWITCH_BYTES)) {
        tracing::debug!(%error, "cannot reserve space for the switch");
    }
    disk_space(directory.path())
        .map_or(Headroom::Available, |space| replenish(copy, space.headroom(), space.free).0)
}

/// Frees space for pointing `CURRENT` at `copy`. It must come first: retrying after a failure would
/// be unsafe, since the kernel reports a failed sync only once.
pub fn free_space_for_switch(directory: &Directory, copy: &Disk) {
    release(&copy.path().join(SWITCH_RESERVE));
    if directory.free_bytes().is_some_and(|free| free < SWITCH_BYTES) {
        free_reserve(directory.path());
    }
}

/// How full the disk was at the last check.
#[derive(Debug, Default)]
pub struct DiskWatch {
    low: AtomicBool,
    tight: AtomicBool,
    /// Bytes that may be used before it is low.
    spare: AtomicU64,
}

impl DiskWatch {
    /// Replenishes a file's headroom if necessary and returns its state. It takes microseconds.
    /// `copied_bytes` is what must be copied to reclaim space.
    pub fn fill_headroom(&self, directory: &Directory, disk: &Disk, copied_bytes: u64) -> Headroom {
        let Some(space) = disk_space(directory.path()) else { return Headroom::Available };
        let wanted = space.headroom();
        let (headroom, is_complete) = replenish(disk, wanted, space.free);
        let low = space.low_with_copy(copied_bytes);
        let tight = low + space.low().max(low / 2);
        let mut free = space.free;
        if free < tight || !is_complete {
            // A copy of the store may hold the missing space, and will release it.
            let other_dbs = directory.other_db_bytes(disk.path());
            // Read second, because the other Db may be removed in between.
            free = directory.free_bytes().unwrap_or(free) + other_dbs;
            if !is_complete && other_dbs < wanted {
                free = 0;
            }
        }
        self.low.store(free < low, Ordering::Relaxed);
        self.tight.store(free < tight, Ordering::Relaxed);
        self.spare.store(free.saturating_sub(low), Ordering::Relaxed);
        headroom
    }

    /// Whether writes that need space must be refused.
    pub fn is_low(&self) -> bool {
        self.low.load(Ordering::Relaxed)
    }

    /// How many bytes may be used before the disk is low, if that is near.
    pub fn spare_bytes(&self) -> Option<u64> {
        self.tight.load(Ordering::Relaxed).then(|| self.spare.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Space;

    #[test]
    fn the_file_gets_blocks_behind_its_end() {
        use std::os::unix::fs::MetadataExt;
        let path = tempfile::tempdir().expect("it is made");
        let (directory, _) =
            Directory::open(path.path(), &crate::engine::Options::default()).expect("it opens");
        let disk =
            Disk::create(&directory.db(1), &crate::engine::Options::default()).expect("it opens");
        let total = disk_space(path.path()).expect("a disk").total;
        let wanted = Space { total, free: 0 }.headroom();
        assert_eq!(DiskWatch::default().fill_headroom(&directory, &disk, 0), Headroom::Available);
        let ahead = || {
            let file = std::fs::metadata(disk.file_path()).expect("it is there");
            (file.blocks() * 512).saturating_sub(file.len())
        };
        assert!(ahead() >= wanted, "{} bytes preallocated, expected {wanted}", ahead());
        assert!(disk.preallocated_bytes() >= wanted);

        // sled truncates its file, which frees these blocks.
        let file =
            std::fs::OpenOptions::new().write(true).open(disk.file_path()).expect("it opens");
        file.set_len(file.metadata().expect("it is there").len() / 2).expect("it is truncated");
        assert!(disk.preallocated_bytes() < wanted / 4, "{}", disk.preallocated_bytes());
        assert_eq!(DiskWatch::default().fill_headroom(&directory, &disk, 0), Headroom::Available);
        assert!(ahead() >= wanted);
    }
}
