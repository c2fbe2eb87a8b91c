//! Crash images: copies of a store's files, taken just before each sync.

use rusd_storage::engine::Faults;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use tempfile::TempDir;

/// Copies the files whenever they are about to be synced.
#[derive(Debug)]
pub struct SyncCopies {
    from: PathBuf,
    taken: Mutex<Vec<TempDir>>,
}

impl SyncCopies {
    /// Copies the store in this directory.
    pub fn of(directory: &Path) -> Self {
        Self { from: directory.into(), taken: Mutex::default() }
    }

    /// The copies that were taken since the last call.
    pub fn take(&self) -> Vec<TempDir> {
        std::mem::take(&mut *self.taken.lock().expect("no panic while held"))
    }
}

impl Faults for SyncCopies {
    fn before_sync(&self) -> std::io::Result<()> {
        self.taken.lock().expect("no panic while held").push(copy(&self.from)?);
        Ok(())
    }
}

/// Copies a directory into a temporary one. It doesn't spawn `cp`: a forked child would briefly
/// hold the locks of other tests' stores.
pub fn copy(from: &Path) -> std::io::Result<TempDir> {
    let copy = tempfile::tempdir()?;
    copy_into(from, copy.path())?;
    Ok(copy)
}

fn copy_into(from: &Path, to: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            std::fs::create_dir(&to)?;
            copy_into(&entry.path(), &to)?;
        } else {
            std::fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}
