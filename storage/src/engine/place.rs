//! The path of an open store, which may be renamed once. Open files are unaffected, and later
//! lookups use the new name.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// A path that may change once.
#[derive(Debug)]
pub struct Place {
    first: PathBuf,
    now: OnceLock<PathBuf>,
}

impl Place {
    /// Starts at `path`.
    pub fn new(path: &Path) -> Self {
        Self { first: path.to_path_buf(), now: OnceLock::new() }
    }

    /// Records the rename. A second call is ignored.
    pub fn moved_to(&self, path: &Path) {
        let _ = self.now.set(path.to_path_buf());
    }
}

impl Deref for Place {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.now.get().unwrap_or(&self.first)
    }
}

impl AsRef<Path> for Place {
    fn as_ref(&self) -> &Path {
        self
    }
}
