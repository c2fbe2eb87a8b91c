//! Paced reads past the page cache, for the scrub.
//!
//! Direct I/O leaves the cache alone, which may hold the last intact copy. Without it, the file's
//! cached pages are dropped first.

use super::files::failed;
use crate::error::StorageError;
use bytes::Bytes;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// An alignment of offsets and memory that suits every disk.
const ALIGNMENT: usize = 4096;
/// A write may wait behind one read of this size.
const READ_BYTES: usize = 256 << 10;

/// Is told the size of each read, and may sleep. It returns false to interrupt the scrub.
pub type Pace<'a> = &'a dyn Fn(usize) -> bool;

/// Why the scrub has not left a file intact.
#[derive(Debug)]
pub enum ScrubError {
    /// The caller has asked for that.
    Interrupted,
    /// No data is known to be lost. Space, descriptors or permissions may be missing.
    Postponed(StorageError),
    /// The file is damaged.
    Lost(StorageError),
}

impl ScrubError {
    pub(super) fn damaged(path: &Path, what: impl ToString, detail: impl ToString) -> Self {
        let path = path.into();
        Self::Lost(StorageError::Damaged {
            path,
            what: what.to_string(),
            detail: detail.to_string(),
        })
    }

    fn of_io(path: &Path, error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::NotFound {
            return Self::damaged(path, "file", "it is missing");
        }
        let error = failed("read", path)(error);
        if error.is_damage() { Self::Lost(error) } else { Self::Postponed(error) }
    }
}

/// Fails if `path` no longer names this open file, so that a restart would not find it.
pub fn check_name(file: &File, path: &Path) -> Result<(), ScrubError> {
    let named = std::fs::metadata(path).map_err(|error| ScrubError::of_io(path, error))?;
    if file.metadata().is_ok_and(|open| open.ino() != named.ino()) {
        return Err(ScrubError::damaged(path, "file", "it was replaced"));
    }
    Ok(())
}

/// A file as the device has it. Reads should ascend.
pub struct UncachedFile<'a> {
    path: PathBuf,
    file: File,
    is_direct: bool,
    pace: Pace<'a>,
    /// The last read, and its offset.
    window: Bytes,
    start: u64,
}

impl<'a> UncachedFile<'a> {
    pub fn open(path: &Path, pace: Pace<'a>) -> Result<Self, ScrubError> {
        let direct = rusd_sys::system().open_uncached(path);
        let is_direct = direct.is_ok();
        let file = direct.or_else(|_| open_evicted(path));
        let file = file.map_err(|error| ScrubError::of_io(path, error))?;
        Ok(Self { path: path.into(), file, is_direct, pace, window: Bytes::new(), start: 0 })
    }

    /// The whole of a small file.
    pub fn read_all(path: &Path, pace: Pace<'a>) -> Result<Bytes, ScrubError> {
        Self::open(path, pace)?.read(0, usize::MAX)
    }

    /// Returns `bytes` from `offset` on, or fewer at the end of the file.
    pub fn read(&mut self, offset: u64, bytes: usize) -> Result<Bytes, ScrubError> {
        let first = self.read_some(offset)?;
        if first.len() >= bytes {
            return Ok(first.slice(..bytes));
        }
        let mut all = first.to_vec();
        while all.len() < bytes && self.window.len() == READ_BYTES {
            let next = self.read_some(offset + all.len() as u64)?;
            all.extend_from_slice(&next[..next.len().min(bytes - all.len())]);
        }
        Ok(all.into())
    }

    /// The rest of the window that holds `offset`; empty at the end of the file.
    pub fn read_some(&mut self, offset: u64) -> Result<Bytes, ScrubError> {
        if !(self.start..self.start + self.window.len() as u64).contains(&offset) {
            self.start = offset - offset % ALIGNMENT as u64;
            self.window = self.load().map_err(|error| ScrubError::of_io(&self.path, error))?;
            if !(self.pace)(self.window.len()) {
                return Err(ScrubError::Interrupted);
            }
        }
        Ok(self.window.slice(((offset - self.start) as usize).min(self.window.len())..))
    }

    fn load(&mut self) -> io::Result<Bytes> {
        let mut buffer = vec![0; READ_BYTES + ALIGNMENT];
        let first = buffer.as_ptr().align_offset(ALIGNMENT);
        let mut filled = 0;
        while filled < READ_BYTES && (filled.is_multiple_of(ALIGNMENT) || !self.is_direct) {
            let rest = &mut buffer[first + filled..first + READ_BYTES];
            match self.file.read_at(rest, self.start + filled as u64) {
                Ok(0) => break,
                Ok(bytes) => filled += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Some file systems accept the flag, but not the read.
                Err(error) if self.is_direct && error.kind() == io::ErrorKind::InvalidInput => {
                    self.file = open_evicted(&self.path)?;
                    self.is_direct = false;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(Bytes::from(buffer).slice(first..first + filled))
    }
}

fn open_evicted(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    if let Err(error) = rusd_sys::system().drop_page_cache(&file) {
        tracing::debug!(%error, "cannot drop the page cache for the scrub");
    }
    Ok(file)
}
