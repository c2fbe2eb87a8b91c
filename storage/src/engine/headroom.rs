//! Space on the disk. A store that is told "no space left" in the middle of a write can't go on, so
//! it must never be told.
//!
//! The file has blocks of its own behind its end, the *headroom*, which nobody else can take. It
//! is filled up as the file grows. On a full disk that fails, and what is left of it is for what
//! makes room: deletions and compactions. Long before that the disk counts as low, and the member
//! refuses writes that need space (the NOSPACE alarm). When the headroom is nearly used up, the
//! writer thread waits for room on the disk instead of ending; the member then looks like one
//! whose disk hangs.
//!
//! A quota may forbid what the disk has, and the system tells of few of them. But then the headroom
//! can't be filled up, and the disk counts as low, too.
//!
//! The file `RESERVE` holds space, too. It is removed when a smaller copy of the store can't be
//! made without it.

use super::directory::Directory;
use super::disk::Disk;
use super::files::{allocate, is_refusal};
use super::space::{Space, disk_space};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// The file that holds space for a copy of the store.
const RESERVE: &str = "RESERVE";

/// Makes the reserve, unless it is there or the disk is low. It may be missing: then there is less
/// that helps on a full disk.
pub fn keep_reserve(directory: &Path) {
    let (path, unfinished) = (directory.join(RESERVE), directory.join(RESERVE).with_extension("tmp"));
    let Some(space) = disk_space(directory).filter(|space| space.free >= space.low() + space.reserve() && !path.exists()) else { return };
    let made = File::options()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(&unfinished)
        .and_then(|file| allocate(&file, 0, space.reserve()));
    // A file system that can't do it isn't asked again.
    let outcome = match made {
        Err(error) if is_refusal(&error) => std::fs::remove_file(&unfinished).and(Err(error)),
        _ => std::fs::rename(&unfinished, &path),
    };
    if let Err(error) = outcome {
        tracing::debug!(%error, "no space is held ready");
    }
}

/// Gives the reserve back to the disk.
pub fn free_reserve(directory: &Path) {
    let path = directory.join(RESERVE);
    // XFS frees the blocks of a removed file later, and those of a truncated one at once.
    let _ = File::options().write(true).truncate(true).open(&path);
    if let Err(error) = std::fs::remove_file(path) {
        tracing::debug!(%error, "no space was held ready");
    }
}

/// How much of the headroom there is after a look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Headroom {
    /// Nothing may be written.
    Spent,
    /// At least a quarter of it.
    Left,
}

impl Headroom {
    fn of(bytes: u64, wanted: u64) -> Self {
        if bytes >= wanted / 4 { Self::Left } else { Self::Spent }
    }
}

/// Whether the disk stays low when there is only one Db again: of a copy and the store
/// only one remains.
fn is_low_for_long(directory: &Directory, disk: &Disk) -> bool {
    let beside = directory.bytes_beside(disk.path());
    // Looked at afterwards, for the other Db may be gone meanwhile.
    disk_space(directory.path()).is_some_and(|space| Space { free: space.free + beside, ..space }.is_low())
}

/// Fills the headroom up if much of it is used. Returns what there is, and whether that is as
/// much as it can be.
fn fill_up(disk: &Disk, wanted: u64, free: u64) -> (Headroom, bool) {
    if disk.ahead_bytes() >= wanted / 4 * 3 {
        return (Headroom::Left, true);
    }
    for bytes in [wanted, wanted / 2, wanted / 4] {
        match disk.allocate_ahead(bytes) {
            Ok(()) => return (Headroom::of(bytes, wanted), bytes == wanted),
            Err(error) if is_refusal(&error) => {}
            // The file system can't do it, so what is free must do.
            Err(_) => return (Headroom::of(free, wanted), true),
        }
    }
    (Headroom::of(disk.ahead_bytes(), wanted), false)
}

/// Whether the disk is low, for everybody who asks.
#[derive(Debug, Default)]
pub struct DiskWatch {
    low: AtomicBool,
}

impl DiskWatch {
    /// Fills the headroom of a file up if it has to, and returns what there is. It
    /// takes microseconds.
    pub fn fill_headroom(&self, directory: &Directory, disk: &Disk) -> Headroom {
        let Some(space) = disk_space(directory.path()) else { return Headroom::Left };
        let wanted = space.headroom();
        let (headroom, is_whole) = fill_up(disk, wanted, space.free);
        let is_low = match space.is_low() {
            true => is_low_for_long(directory, disk),
            // A copy of the store may have what is lacking, and will give it back.
            false => !is_whole && directory.bytes_beside(disk.path()) < wanted,
        };
        self.low.store(is_low, Ordering::Relaxed);
        headroom
    }

    /// Whether the disk was low at the last look.
    pub fn is_low(&self) -> bool {
        self.low.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_gets_blocks_behind_its_end() {
        use std::os::unix::fs::MetadataExt;
        let path = tempfile::tempdir().expect("it is made");
        let (directory, _) = Directory::open(path.path(), false).expect("it opens");
        let disk = Disk::create(&directory.db(1), &crate::engine::Options::default()).expect("it opens");
        let total = disk_space(path.path()).expect("a disk").total;
        let wanted = Space { total, free: 0 }.headroom();
        assert_eq!(DiskWatch::default().fill_headroom(&directory, &disk), Headroom::Left);
        let ahead = || {
            let file = std::fs::metadata(disk.file_path()).expect("it is there");
            (file.blocks() * 512).saturating_sub(file.len())
        };
        assert!(ahead() >= wanted, "{} bytes behind the end, {wanted} were wanted", ahead());
        assert!(disk.ahead_bytes() >= wanted);

        // sled cuts its file, which takes these blocks away.
        let file = std::fs::OpenOptions::new().write(true).open(disk.file_path()).expect("it opens");
        file.set_len(file.metadata().expect("it is there").len() / 2).expect("it is cut");
        assert!(disk.ahead_bytes() < wanted / 4, "{}", disk.ahead_bytes());
        assert_eq!(DiskWatch::default().fill_headroom(&directory, &disk), Headroom::Left);
        assert!(ahead() >= wanted);
    }
}
