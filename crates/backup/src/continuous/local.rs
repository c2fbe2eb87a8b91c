//! Bounds the size of a backup on the member's own disk (`--rusd-backup-local-bytes`).
//!
//! Before each write, the oldest files make room for it. The database always comes first: the
//! backup takes at most half of the space that would otherwise be left before NOSPACE is near.

use super::ArchiveError;
use rusd_storage::engine::disk_space;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A file takes whole blocks.
const BLOCK_BYTES: u64 = 4096;

/// The limits of a local backup.
#[derive(Clone, Copy, Debug)]
pub struct LocalLimit {
    /// The size of all its files.
    pub bytes: u64,
    /// How long earlier timelines stay. No other cluster writes here, so they are this member's.
    pub retention: Duration,
}

/// Sorts in the order of deletion.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StoredFile {
    is_current: bool,
    /// Its log index, as its name begins with it.
    index: String,
    is_base: bool,
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
}

impl LocalLimit {
    /// Deletes old files until `bytes` more of the object `name` fit.
    pub(super) fn make_room(self, root: &Path, name: &str, bytes: u64) -> Result<(), ArchiveError> {
        let files = list(root, name);
        let mut used: u64 = files.iter().map(|file| file.bytes).sum();
        let share = disk_space(root).map(|it| (it.free + used).saturating_sub(2 * it.low()) / 2);
        let limit = self.bytes.min(share.unwrap_or(u64::MAX));
        let fits = |used: u64| used + bytes.next_multiple_of(BLOCK_BYTES) <= limit;
        // Segments are useless without the base before them.
        let mut is_orphaned = false;
        for same_cut in files
            .chunk_by(|one, other| (one.is_current, &one.index) == (other.is_current, &other.index))
        {
            is_orphaned &= !same_cut.iter().any(|file| file.is_base);
            let is_evicted = !fits(used) || is_orphaned;
            for file in same_cut {
                let is_expired = file.modified.elapsed().is_ok_and(|age| age > self.retention);
                // The store's temporary files have a `#`, and a crash leaves them behind.
                let is_partial =
                    file.path.file_name().is_some_and(|it| it.as_encoded_bytes().contains(&b'#'));
                let is_own = file.path.to_string_lossy().contains(name);
                let is_leftover = is_expired && (is_partial || !file.is_current);
                if (is_evicted || is_leftover) && !is_own && fs::remove_file(&file.path).is_ok() {
                    used -= file.bytes;
                    is_orphaned |= file.is_base && file.is_current && !is_partial;
                }
            }
        }
        if fits(used) {
            return Ok(());
        }
        let problem = format!(
            "the backup needs more than the {} MiB that --rusd-backup-local-bytes and the free space allow",
            limit >> 20
        );
        Err(ArchiveError::file("write to", root)(io::Error::other(problem)))
    }
}

/// The files of all timelines. The current one is that of the object `name`.
fn list(root: &Path, name: &str) -> Vec<StoredFile> {
    let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    let name_of = |entry: &DirEntry| entry.file_name().to_string_lossy().into_owned();
    let is_timeline = |name: String| name.len() == 16 && u64::from_str_radix(&name, 16).is_ok();
    let mut files = Vec::new();
    for timeline in entries(root.into()).filter(|it| is_timeline(name_of(it))) {
        let is_current = name.starts_with(&name_of(&timeline));
        for kind in ["base", "intact", "log", "verified"] {
            let directory = timeline.path().join(kind);
            // This removes only what is empty.
            if !is_current && fs::remove_dir(&directory).is_ok() {
                let _ = fs::remove_dir(timeline.path());
            }
            files.extend(entries(directory).filter_map(|file| {
                let metadata = file.metadata().ok()?;
                Some(StoredFile {
                    is_current,
                    index: name_of(&file).chars().take_while(char::is_ascii_digit).collect(),
                    is_base: kind == "base",
                    path: file.path(),
                    bytes: metadata.len().next_multiple_of(BLOCK_BYTES),
                    modified: metadata.modified().ok()?,
                })
            }));
        }
    }
    files.sort_unstable();
    files
}
