//! The path of an open store, which may be renamed once. Open files are unaffected, and later
//! lookups use the new name.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// A path that may change once.
#[derive(Debug)]
pub struct StorePath {
    original: PathBuf,
    renamed: OnceLock<PathBuf>,
}

impl StorePath {
    /// Starts at `path`.
    pub fn new(path: &Path) -> Self {
        Self { original: path.to_path_buf(), renamed: OnceLock::new() }
    }

    /// Records the rename. A second call is ignored.
    pub fn moved_to(&self, path: &Path) {
        let _ = self.renamed.set(path.to_path_buf());
    }
}

impl Deref for StorePath {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.renamed.get().unwrap_or(&self.original)
    }
}

impl AsRef<Path> for StorePath {
    fn as_ref(&self) -> &Path {
        self
    }
}
