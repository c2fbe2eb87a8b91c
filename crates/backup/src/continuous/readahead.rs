//! Readahead across objects, bounded by bytes. Most segments are small, so latency limits a reader
//! unless it requests many at once. The batches start small and double, so that a reader that stops
//! early wastes no more requests than it has used.

use super::ArchiveError;
use super::bucket::{Bucket, Download};
use super::envelope::ObjectSource;
use super::names::Object;
use bytes::Bytes;

/// The memory that each of `Archive::reads_in_flight` may fill.
const READ_BYTES: u64 = 1 << 20;
/// This many requests for small objects count as one read. A command then has 128 connections,
/// well below the usual limit of 1,024 open files.
const REQUESTS_PER_READ: usize = 16;

/// Downloads objects in order.
pub struct Readahead<'a> {
    bucket: &'a Bucket,
    reads: usize,
    waiting: std::vec::IntoIter<Object>,
    batch: Download<'a>,
    requested: usize,
}

impl<'a> Readahead<'a> {
    pub fn new(bucket: &'a Bucket, objects: Vec<Object>, reads: usize) -> Self {
        let batch = bucket.download(Vec::new(), reads);
        Self { bucket, reads, waiting: objects.into_iter(), batch, requested: 0 }
    }
}

/// The number of objects in the next batch, and of its concurrent requests.
pub fn next_batch(waiting: &[Object], requested: usize, reads: usize) -> (usize, usize) {
    let mut bytes = 0_u64;
    let fits = |object: &&Object| {
        bytes = bytes.saturating_add(object.bytes);
        bytes <= reads as u64 * READ_BYTES
    };
    match waiting.iter().take(requested + 1).take_while(fits).count() {
        0 => (1, reads),
        count => (count, reads * REQUESTS_PER_READ),
    }
}

impl ObjectSource for Readahead<'_> {
    fn next_object(&mut self) -> Result<Option<String>, ArchiveError> {
        if let Some(name) = self.batch.next_object()? {
            return Ok(Some(name));
        }
        let (count, in_flight) = next_batch(self.waiting.as_slice(), self.requested, self.reads);
        let objects = self.waiting.by_ref().take(count).map(|object| object.listed());
        self.batch = self.bucket.download(objects.collect(), in_flight);
        self.requested += count;
        self.batch.next_object()
    }

    fn next_piece(&mut self) -> Result<Option<Bytes>, ArchiveError> {
        self.batch.next_piece()
    }
}
