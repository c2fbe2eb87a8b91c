//! Continuous backup: the archive in object storage, and point-in-time recovery from it.
//! `docs/internals/backup.md` has the format and its reasons; `server::continuous` uploads.
//!
//! ```text
//! write:  base, segment -> envelope (compress, encrypt) -> bucket -> http
//! read:   catalog (the names) -> target (a point) -> replay -> recover, or verify
//! ```
//!
//! Everything here blocks, so async callers use a blocking thread.

pub mod audit;
pub mod base;
mod bucket;
pub mod catalog;
mod compaction;
mod connect;
mod digest;
mod envelope;
mod error;
mod federation;
mod fork;
pub mod history;
mod http;
mod key_table;
mod keyring;
mod local;
pub mod names;
pub mod outline;
mod readahead;
pub mod recover;
mod replay;
pub mod retention;
mod retry;
pub mod segment;
mod spool;
#[cfg(test)]
mod store_tests;
pub mod target;
#[cfg(test)]
mod tests;
pub mod time;
mod traffic;
mod upload;
pub mod verify;

pub use error::{ArchiveError, TargetError};
pub use keyring::generate_key;
pub use local::LocalLimit;
pub use traffic::Traffic;

use bucket::Bucket;
use envelope::{Opener, Sealer};
use keyring::Keyring;
use names::Object;
use readahead::Readahead;
use rusd_config::StoreAccess;
use rusd_storage::engine::free_bytes;
use std::path::Path;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use upload::Upload;

/// The backups at one URL.
pub struct Archive {
    bucket: Bucket,
    access: StoreAccess,
    /// Free space that temporary files must leave on their disk.
    pub spare_bytes: u64,
    /// Concurrent reads of a download. Each takes about 2 MiB of memory.
    pub reads_in_flight: usize,
}

impl Archive {
    /// Reads the credentials, without contacting the store. `cancel` interrupts every request.
    ///
    /// # Errors
    /// The URL or the credentials are invalid.
    pub fn open(
        access: &StoreAccess,
        traffic: Arc<Traffic>,
        cancel: CancellationToken,
    ) -> Result<Self, ArchiveError> {
        Ok(Self {
            bucket: Bucket::open(access, traffic, cancel)?,
            access: access.clone(),
            spare_bytes: 0,
            reads_in_flight: 8,
        })
    }

    /// Makes listings, deletes and small uploads fail within seconds, for a caller that reports the
    /// error and tries again. Downloads and the parts of large uploads still retry for minutes.
    pub fn fail_fast(&mut self) {
        self.bucket.retries = retry::Retries::Brief;
    }

    /// Makes a `file://` directory this member's own: it is created if necessary, and bounded.
    pub fn make_local(&mut self, limit: LocalLimit) {
        Self::create_directory(&self.access);
        self.bucket.limit = Some(limit);
    }

    /// Checks what a member can check before it starts: its keys and credentials.
    ///
    /// # Errors
    /// They are missing or invalid.
    pub fn check_settings(access: &StoreAccess) -> Result<(), ArchiveError> {
        Keyring::read(access)?;
        connect::store(access, Arc::default()).map(drop)
    }

    /// Creates the directory of a `file://` URL, for its owner only. Uploads report a failure.
    pub fn create_directory(access: &StoreAccess) {
        if access.url.scheme == "file" {
            let _ = rusd_sys::private_directory(&access.url.path);
        }
    }

    /// Fails unless `bytes` of temporary files fit into `scratch`, and as much again.
    fn check_space(&self, scratch: &Path, bytes: u64) -> Result<(), ArchiveError> {
        let needed = bytes.saturating_mul(2).saturating_add(self.spare_bytes);
        free_bytes(scratch).filter(|free| *free < needed).map_or(Ok(()), |free| {
            let (free, needed) = (free >> 20, needed.div_ceil(1 << 20));
            Err(ArchiveError::NoScratchSpace { path: scratch.into(), free, needed })
        })
    }

    /// Starts an object. The key file is read again, so that a rotation needs no restart.
    fn create(&self, name: &str) -> Result<Sealer<Upload<'_>>, ArchiveError> {
        let keys = Keyring::read(&self.access)?;
        Ok(Sealer::new(keys.current(), name, self.bucket.upload(name)))
    }

    /// Reads these objects in order, with readahead.
    fn read(
        &self,
        objects: impl IntoIterator<Item = Object>,
    ) -> Result<Opener<Readahead<'_>>, ArchiveError> {
        let source = Readahead::new(&self.bucket, Vec::from_iter(objects), self.reads_in_flight);
        Ok(Opener::new(Keyring::read(&self.access)?, source))
    }
}

/// The id of the key that encrypts new objects; 0 for plaintext.
///
/// # Errors
/// The key file is invalid.
pub fn key_id(access: &StoreAccess) -> Result<u64, ArchiveError> {
    Ok(Keyring::read(access)?.current().id)
}
