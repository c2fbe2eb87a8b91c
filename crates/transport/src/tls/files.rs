//! Hot reload of TLS files, because certificates are renewed while members run.
//!
//! There is no file watcher. Each use calls `stat`, which takes a microsecond and also detects what
//! a watcher misses: Kubernetes swaps a symbolic link above the files.

use super::settings::TlsError;
use parking_lot::RwLock;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Device, inode, size and times of a file; `None` if it can't be found.
type FileStamp = Option<[i64; 7]>;

type Read<T> = Box<dyn Fn(&[PathBuf]) -> Result<T, TlsError> + Send + Sync>;

/// The parsed content of some files, reloaded when one of them has changed.
pub(super) struct Reloading<T> {
    paths: Vec<PathBuf>,
    read: Read<T>,
    cached: RwLock<(Vec<FileStamp>, Arc<T>)>,
    /// Whether the last reload has failed.
    is_stale: AtomicBool,
}

impl<T> Reloading<T> {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// `read` fails.
    pub fn new(
        paths: Vec<PathBuf>,
        read: impl Fn(&[PathBuf]) -> Result<T, TlsError> + Send + Sync + 'static,
    ) -> Result<Self, TlsError> {
        let identities = stamps(&paths);
        let content = Arc::new(read(&paths)?);
        Ok(Self {
            paths,
            read: Box::new(read),
            is_stale: false.into(),
            cached: RwLock::new((identities, content)),
        })
    }

    /// Reads the files for the first time. If that fails, `fallback` is used until they can be
    /// read.
    pub fn new_or(
        paths: Vec<PathBuf>,
        read: impl Fn(&[PathBuf]) -> Result<T, TlsError> + Send + Sync + 'static,
        fallback: T,
    ) -> Self {
        let identities = stamps(&paths);
        let content = read(&paths).unwrap_or_else(|error| {
            tracing::warn!(%error, "this file can't be used yet");
            fallback
        });
        Self {
            paths,
            read: Box::new(read),
            is_stale: false.into(),
            cached: RwLock::new((identities, Arc::new(content))),
        }
    }

    /// The paths of the files.
    pub fn paths(&self) -> &[PathBuf] {
        &self.paths
    }

    /// Whether the files are unusable, so that earlier content is in use.
    pub fn is_stale(&self) -> bool {
        self.get();
        self.is_stale.load(Ordering::Relaxed)
    }

    /// Returns the parsed content. If the new files are unusable, or only one of two was replaced
    /// so far, the previous content stays in use.
    pub fn get(&self) -> Arc<T> {
        let now = stamps(&self.paths);
        let cached = self.cached.read();
        if cached.0 == now {
            return cached.1.clone();
        }
        drop(cached);
        let read = (self.read)(&self.paths);
        let mut cached = self.cached.write();
        self.is_stale.store(read.is_err(), Ordering::Relaxed);
        match read {
            Ok(content) => *cached = (now, Arc::new(content)),
            Err(error) => {
                tracing::warn!(%error, files = ?self.paths, "these files have changed and can't be used; what they held before still \
                     counts");
                // Warn only once.
                cached.0 = now;
            }
        }
        cached.1.clone()
    }
}

impl<T> std::fmt::Debug for Reloading<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(&self.paths).finish()
    }
}

fn stamps(paths: &[PathBuf]) -> Vec<FileStamp> {
    let stamp = |path: &PathBuf| {
        let file = std::fs::metadata(path).ok()?;
        let (device, inode, size) =
            (file.dev().cast_signed(), file.ino().cast_signed(), file.size().cast_signed());
        Some([
            device,
            inode,
            size,
            file.mtime(),
            file.mtime_nsec(),
            file.ctime(),
            file.ctime_nsec(),
        ])
    };
    paths.iter().map(stamp).collect()
}

/// Reads a whole file.
pub(super) fn content(path: &std::path::Path) -> Result<Vec<u8>, TlsError> {
    std::fs::read(path).map_err(|error| TlsError::Open { path: path.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_good_content_counts() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("file");
        std::fs::write(&path, "1").expect("it writes");
        let read = |paths: &[PathBuf]| {
            let text = String::from_utf8(content(&paths[0])?).unwrap_or_default();
            text.parse::<u8>().map_err(|_| TlsError::Key {
                path: paths[0].clone(),
                found: super::super::file_content::FileContent::default(),
            })
        };
        let file = Reloading::new(vec![path.clone()], read).expect("a number");
        assert_eq!(*file.get(), 1);
        std::fs::write(&path, "no number").expect("it writes");
        assert_eq!((*file.get(), *file.get()), (1, 1));
        std::fs::write(&path, "22").expect("it writes");
        assert_eq!(*file.get(), 22);
        std::fs::remove_file(&path).expect("it is there");
        assert_eq!(*file.get(), 22);
        assert!(matches!(Reloading::new(vec![path.clone()], read), Err(TlsError::Open { .. })));
        let later = Reloading::new_or(vec![path.clone()], read, 7);
        assert_eq!(*later.get(), 7);
        std::fs::write(&path, "3").expect("it writes");
        assert_eq!(*later.get(), 3);
    }
}
