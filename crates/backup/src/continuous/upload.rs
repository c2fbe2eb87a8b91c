//! Writes one object, with a checksum and without replacing another.
//!
//! Buckets with Object Lock or a retention policy insist on both, but some S3 servers and file
//! systems refuse them. So a refused upload is tried again with less, and what worked is kept.

use super::ArchiveError;
use super::bucket::Bucket;
use super::connect::UploadMethod;
use super::retry::{Retries, is_unavailable};
use object_store::path::Path;
use object_store::{Error, GetOptions, MultipartUpload, ObjectStore, ObjectStoreExt, PutPayload};
use std::io::{self, Write};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Size of all parts of an upload but the last: R2 needs equal sizes. S3's limit of 10,000 parts
/// makes it 78 GiB an object.
const PART_BYTES: usize = 8 << 20;
/// The buffer of an object up to this size grows as needed.
const SMALL_BYTES: usize = 256 << 10;
/// How long a failed upload tries to remove its parts.
const ABORT_TIMEOUT: Duration = Duration::from_secs(2);

impl Bucket {
    /// Starts an object, which appears only when it is finished.
    pub fn upload(&self, name: &str) -> Upload<'_> {
        Upload { bucket: self, name: name.into(), buffer: Vec::new(), parts: None, bytes: 0 }
    }

    /// Tries the upload methods until the store accepts one, or returns the first refusal.
    async fn negotiate<T>(
        &self,
        attempt: impl AsyncFn(&UploadMethod) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut refusal = None;
        for (number, method) in self.methods.iter().enumerate().skip(self.method.load(Relaxed)) {
            match attempt(method).await {
                Err(error @ Error::Generic { .. }) if !is_unavailable(&error) => {
                    refusal.get_or_insert(error);
                }
                result => return result.inspect(|_| self.method.store(number, Relaxed)),
            }
        }
        Err(refusal.expect("a method was tried"))
    }

    /// If the response to a write is lost, the store refuses its retry. The object is there then.
    async fn unless_stored<T>(
        &self,
        path: &Path,
        bytes: u64,
        result: Result<T, Error>,
    ) -> Result<(), Error> {
        let Err(error) = result else { return Ok(()) };
        if is_unavailable(&error) {
            return Err(error);
        }
        match self.store.get_opts(path, GetOptions::new().with_range(Some(0..1))).await {
            Ok(found) if found.meta.size == bytes => Ok(()),
            _ => Err(error),
        }
    }
}

/// An object being written: with one request if it is small, or else in parts.
pub struct Upload<'a> {
    bucket: &'a Bucket,
    name: String,
    buffer: Vec<u8>,
    parts: Option<Box<dyn MultipartUpload>>,
    bytes: u64,
}

impl Upload<'_> {
    /// Completes the object, and returns its size.
    pub fn finish(mut self) -> Result<u64, ArchiveError> {
        if self.parts.is_some() && !self.buffer.is_empty() {
            self.send_part()?;
        }
        let bucket = self.bucket;
        let path = bucket.path(&self.name);
        if let Some(parts) = &mut self.parts {
            bucket.run_with(Retries::Long, "upload", &self.name, async {
                bucket.unless_stored(&path, self.bytes, parts.complete().await).await
            })?;
        } else {
            bucket.make_room(&self.name, self.buffer.len())?;
            let payload = PutPayload::from(std::mem::take(&mut self.buffer));
            let put = bucket.negotiate(async |(store, mode)| {
                let result = store.put_opts(&path, payload.clone(), mode.clone().into()).await;
                bucket.unless_stored(&path, self.bytes, result).await
            });
            bucket.run("upload", &self.name, put)?;
        }
        self.parts = None;
        bucket.traffic.uploaded_bytes.add(self.bytes);
        Ok(self.bytes)
    }

    fn send_part(&mut self) -> Result<(), ArchiveError> {
        let bucket = self.bucket;
        bucket.make_room(&self.name, self.buffer.len())?;
        let part = PutPayload::from(std::mem::take(&mut self.buffer));
        if let Some(parts) = &mut self.parts {
            let put = async { parts.put_part(part).await };
            return bucket.run_with(Retries::Long, "upload", &self.name, put);
        }
        let path = bucket.path(&self.name);
        let start = bucket.negotiate(async |(store, _)| {
            // No part is lost yet by giving up, and a member must report an outage at once.
            let mut parts = bucket.retries.apply_to(store.put_multipart(&path)).await?;
            let result = parts.put_part(part.clone()).await;
            if result.is_err() {
                abort(&mut *parts).await;
            }
            result.map(|()| parts)
        });
        self.parts = Some(bucket.run_with(Retries::Long, "upload", &self.name, start)?);
        Ok(())
    }
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(PART_BYTES - self.buffer.len());
        // Doubling up to a whole part would leave as much again in the allocator's caches.
        if self.buffer.len() + taken > SMALL_BYTES || self.parts.is_some() {
            self.buffer.reserve_exact(PART_BYTES - self.buffer.len());
        }
        self.buffer.extend_from_slice(&bytes[..taken]);
        self.bytes += taken as u64;
        if self.buffer.len() == PART_BYTES {
            self.send_part().map_err(io::Error::other)?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if let Some(mut parts) = self.parts.take() {
            self.bucket.block_on(abort(&mut *parts));
        }
    }
}

/// If this fails too, the bucket's lifecycle rule has to remove the parts.
async fn abort(parts: &mut dyn MultipartUpload) {
    let _ = tokio::time::timeout(ABORT_TIMEOUT, parts.abort()).await;
}
