//! The changes of directories that a power cut may lose: new files, renames and removals.
//!
//! They reach the disk in the order in which they were made, as on a file system with a journal.
//! The sync of a directory makes its changes durable, and with them all earlier ones. The sync of a
//! file does not make its name durable, because POSIX does not promise that.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How to take a change back.
enum Undo {
    /// Removes a new file or directory.
    Remove(PathBuf),
    /// Moves a file or directory from the first path to the second.
    Move(PathBuf, PathBuf),
    CreateDirectory(PathBuf),
}

/// A change that is about to be made, or is not durable yet.
pub struct Change {
    /// The inodes of the directories that it changes.
    directories: Vec<u64>,
    undo: Vec<Undo>,
    /// A link that keeps a removed or replaced file.
    kept: Option<PathBuf>,
}

pub struct Directories {
    /// Unique in the run.
    process_number: u32,
    kept_files: u64,
    unsynced: Vec<Change>,
}

impl Directories {
    pub fn new(process_number: u32) -> Self {
        Self { process_number, kept_files: 0, unsynced: Vec::new() }
    }

    /// Prepares the creation of a file or directory; `None` if it exists.
    pub fn before_create(path: &Path) -> Option<Change> {
        let undo = vec![Undo::Remove(path.into())];
        path.symlink_metadata().is_err().then(|| Change {
            directories: parents(&[path]),
            undo,
            kept: None,
        })
    }

    pub fn before_remove(&mut self, path: &Path) -> Change {
        let kept = self.keep(path);
        let undo = match &kept {
            Some(kept) => Undo::Move(kept.clone(), path.into()),
            None => Undo::CreateDirectory(path.into()),
        };
        Change { directories: parents(&[path]), undo: vec![undo], kept }
    }

    pub fn before_rename(&mut self, from: &Path, to: &Path) -> Change {
        let kept = self.keep(to);
        let mut undo = vec![Undo::Move(to.into(), from.into())];
        undo.extend(kept.clone().map(|kept| Undo::Move(kept, to.into())));
        Change { directories: parents(&[from, to]), undo, kept }
    }

    /// Records a change that has succeeded.
    pub fn record(&mut self, change: Change) {
        self.unsynced.push(change);
    }

    /// The links are in the run's directory, so they do not count as space of the host.
    fn keep(&mut self, path: &Path) -> Option<PathBuf> {
        self.kept_files += 1;
        let link = PathBuf::from(format!("../kept-{}-{}", self.process_number, self.kept_files));
        fs::hard_link(path, &link).is_ok().then_some(link)
    }

    /// Makes the changes up to the last one of this directory durable.
    pub fn sync(&mut self, inode: u64) {
        let last = self.unsynced.iter().rposition(|change| change.directories.contains(&inode));
        self.unsynced.drain(..last.map_or(0, |last| last + 1));
    }

    /// The number of changes that a power cut may lose.
    pub fn unsynced(&self) -> usize {
        self.unsynced.len()
    }

    /// Takes back the newest changes. A step fails if the scenario has damaged its file meanwhile.
    pub fn lose(&mut self, count: usize) {
        for change in self.unsynced.iter().rev().take(count) {
            for undo in &change.undo {
                let _ = match undo {
                    Undo::Remove(path) => {
                        fs::remove_file(path).or_else(|_| fs::remove_dir_all(path))
                    }
                    Undo::Move(from, to) => fs::rename(from, to),
                    Undo::CreateDirectory(path) => fs::create_dir(path),
                };
            }
        }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        if let Some(kept) = &self.kept {
            let _ = fs::remove_file(kept);
        }
    }
}

fn parents(paths: &[&Path]) -> Vec<u64> {
    let parent = |path: &Path| Path::new(".").join(path.parent()?).metadata().ok();
    paths.iter().filter_map(|path| Some(parent(path)?.ino())).collect()
}
