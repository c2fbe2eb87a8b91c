//! Incremental copy of the current Db, for online defragmentation (`relocate.rs`). Each pass copies
//! the frames written since the previous one and frees those that the store has freed.

use super::Shared;
use super::body::{Codec, StoredPart, stored_bytes};
use super::db_writer::DbWriter;
use super::disk::{Disk, RingName};
use super::incoming::IncomingDb;
use super::log::LogFrame;
use super::space::free_bytes;
use crate::error::StorageError;
use crate::measure::Stopwatch;
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Once a pass copies at most this much, the writer thread can make the final one.
const CUTOVER_BYTES: u64 = 1 << 20;
/// Bounds the passes, in case clients write faster than this thread copies.
const PASSES_MAX: usize = 12;
/// Only this many passes are throttled.
const THROTTLED_PASSES: usize = 4;
/// Bytes copied between two calls of the throttle.
pub const BATCH_BYTES: u64 = 2 << 20;
/// The copy is aborted below this much free space; other processes fill the disk too.
const FREE_BYTES_MIN: u64 = 2 << 20;
/// A long pass logs its progress at this interval.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Called after each batch with its duration. It may sleep to yield disk bandwidth.
pub type Throttle<'a> = &'a dyn Fn(Duration);

/// A copy of the current Db.
pub struct DbCopy {
    pub(super) incoming: IncomingDb,
    /// The log frames of the copy, by their ids; their slots are those of the copy.
    pub(super) log: HashMap<u64, LogFrame>,
    /// The number of the source Db.
    pub(super) source_db: u64,
    /// Whether the new storage format is compressed, if the copy converts to one.
    pub(super) compress: Option<bool>,
    /// Whether only the log is copied, and the copy takes over the source's segments.
    pub(super) keeps_segments: bool,
}

/// Progress and throttling state of one pass.
struct Pass<'a> {
    directory: &'a Path,
    throttle: Throttle<'a>,
    watch: Stopwatch,
    batch: u64,
    bytes: u64,
    /// Stored bytes of the source Db's frames.
    total: u64,
    since_report: Stopwatch,
}

impl Pass<'_> {
    fn copied(&mut self, bytes: u64) -> Result<(), StorageError> {
        self.bytes += bytes;
        self.batch += bytes;
        if self.batch >= BATCH_BYTES {
            if free_bytes(self.directory).is_some_and(|free| free < FREE_BYTES_MIN) {
                return Err(no_space_error(
                    self.directory,
                    "the disk filled up during the copy".into(),
                ));
            }
            if self.since_report.elapsed() >= REPORT_INTERVAL {
                self.since_report = Stopwatch::start();
                tracing::info!(copied = self.bytes, total = self.total, "still defragmenting");
            }
            (self.throttle)(self.watch.elapsed());
            (self.batch, self.watch) = (0, Stopwatch::start());
        }
        Ok(())
    }
}

/// The error for a disk that has no space for the copy.
pub fn no_space_error(directory: &Path, detail: String) -> StorageError {
    StorageError::Io { action: "defragment", path: directory.to_path_buf(), detail }
}

impl DbCopy {
    /// Runs passes until the copy has nearly caught up. Returns the bytes copied by the last.
    pub fn catch_up_by_passes(
        &mut self,
        shared: &Shared,
        disk: &Disk,
        throttle: Throttle<'_>,
    ) -> Result<u64, StorageError> {
        let mut copied = 0;
        for pass in 0..PASSES_MAX {
            let throttle = if pass < THROTTLED_PASSES { throttle } else { &|_| () };
            copied = self.catch_up(shared, disk, throttle)?;
            if copied <= CUTOVER_BYTES {
                break;
            }
        }
        Ok(copied)
    }

    /// Copies what the copy lacks and frees what the store has freed. Returns the number
    /// of bytes copied.
    pub fn catch_up(
        &mut self,
        shared: &Shared,
        disk: &Disk,
        throttle: Throttle<'_>,
    ) -> Result<u64, StorageError> {
        let mut pass = Pass {
            directory: shared.directory.path(),
            throttle,
            watch: Stopwatch::start(),
            batch: 0,
            bytes: 0,
            total: shared.frame_bytes.load(Ordering::Relaxed),
            since_report: Stopwatch::start(),
        };
        self.catch_up_log(shared, disk, &mut pass)?;
        if !self.keeps_segments {
            self.catch_up_state(shared, disk, &mut pass)?;
        }
        Ok(pass.bytes)
    }

    fn catch_up_log(
        &mut self,
        shared: &Shared,
        disk: &Disk,
        pass: &mut Pass<'_>,
    ) -> Result<(), StorageError> {
        let frames: Vec<LogFrame> = shared.log.lock().frames.iter().cloned().collect();
        let same = |copied: &LogFrame, frame: &LogFrame| {
            (copied.first, copied.last) == (frame.first, frame.last)
                && copied.retained.is_some() == frame.retained.is_some()
        };
        let current: HashMap<u64, &LogFrame> =
            frames.iter().map(|frame| (frame.id, frame)).collect();
        let gone: Vec<u64> = self
            .log
            .values()
            .filter(|had| !current.get(&had.id).is_some_and(|now| same(had, now)))
            .map(|had| had.id)
            .collect();
        for id in gone {
            if let Some(frame) = self.log.remove(&id) {
                self.incoming.free_run(RingName::Log, &frame.slots)?;
            }
        }
        for frame in &frames {
            // One that was freed or shortened meanwhile is left to the next pass.
            if !self.log.contains_key(&frame.id)
                && let Some((header, parts)) =
                    disk.read_parts(RingName::Log, frame.id, &frame.slots)?
                && (header.span.first, header.span.last) == (frame.first, frame.last)
            {
                let is_retained = frame.retained.is_some();
                let parts =
                    if is_retained { Some(parts) } else { self.convert(RingName::Log, parts) };
                let parts = parts.ok_or_else(|| disk.undecodable(RingName::Log, frame.slots[0]))?;
                let slots = self.incoming.insert_run(RingName::Log, header, &parts)?;
                let bytes = if is_retained { frame.bytes } else { stored_bytes(&parts) };
                self.log.insert(frame.id, LogFrame { slots, bytes, ..frame.clone() });
                pass.copied(stored_bytes(&parts))?;
            }
        }
        Ok(())
    }

    fn catch_up_state(
        &mut self,
        shared: &Shared,
        disk: &Disk,
        pass: &mut Pass<'_>,
    ) -> Result<(), StorageError> {
        // Collect only ids under the lock, because apply needs it too.
        let mut ids: Vec<u64> = shared.state.lock().keys().copied().collect();
        ids.sort_unstable();
        let current: HashSet<u64> = ids.iter().copied().collect();
        let gone: Vec<u64> =
            self.incoming.states.keys().filter(|id| !current.contains(id)).copied().collect();
        for id in gone {
            if let Some(location) = self.incoming.states.remove(&id) {
                self.incoming.free_state(location)?;
            }
        }
        for id in ids {
            if self.incoming.states.contains_key(&id) {
                continue;
            }
            // A queued frame is written by a later job, or found by the next pass.
            let Some(location) = shared.state.lock().get(&id).cloned() else { continue };
            let Some((mut header, parts)) = location.read_parts(disk, id)? else { continue };
            // The frames that it replaced are not in the copy.
            header.replaced = Vec::new();
            let parts = self.convert(RingName::State, parts);
            let parts = parts.ok_or_else(|| location.undecodable(disk))?;
            self.incoming.put_parts(header, &parts)?;
            pass.copied(stored_bytes(&parts))?;
        }
        Ok(())
    }

    /// Encodes the parts of a frame or run for the copy's format; `None` if one is malformed.
    fn convert(&self, ring: RingName, parts: Vec<StoredPart>) -> Option<Vec<StoredPart>> {
        let Some(compress) = self.compress else { return Some(parts) };
        let has_sections = ring == RingName::State && parts.len() == 1;
        let convert = |part: StoredPart| {
            Some(if compress == (part.codec != Codec::Plain) {
                part
            } else if has_sections {
                StoredPart::encode_state(part.decode()?, compress, self.incoming.cuts)
            } else {
                StoredPart::encode(part.decode()?, compress)
            })
        };
        parts.into_iter().map(convert).collect()
    }
}
