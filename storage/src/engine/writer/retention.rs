//! Retained frames: which batches stay in the journal, when its files are freed, and how the Db
//! *absorbs* a frame, which means that a copy replaces the reference.
//!
//! `docs/internals/decisions.md` has the crash argument. The sizes here follow
//! [`crate::engine::Options::segment_bytes`], so that small tests reach them too.

use super::{COPIED_BATCH_BYTES_MAX, Writer};
use crate::engine::body::stored_bytes;
use crate::engine::db_writer::DbWriter;
use crate::engine::disk::RingName;
use crate::engine::entries::LogFrameBuilder;
use crate::engine::frame::{FrameKind, Header};
use crate::engine::headroom::Headroom;
use crate::engine::journal::{Journal, JournalFile};
use crate::engine::log::LogFrame;
use crate::engine::queue::Job;
use crate::engine::{Span, StorageFormat};
use crate::error::StorageError;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// A batch is *large* from this share of a segment on, which is 8 KiB. A smaller one costs less in
/// a shared frame than with a reference of its own.
const LARGE_DIVISOR: u64 = 512;
/// Even a test with tiny segments has batches that are not large.
const LARGE_BYTES_MIN: u64 = 200;
/// An epoch retains frames once its large batches have this share of a segment, which is 128 KiB.
/// So a rare large batch does not keep a file of small ones.
const RETAINING_DIVISOR: u64 = 32;
/// An epoch with retained frames has at least two segments and at most sixteen: 8 to 64 MiB.
const EPOCH_SEGMENTS: [u64; 2] = [2, 16];
/// Each new file has 1 MiB, so even the smallest test must put this much into it.
const EPOCH_BYTES_MIN: u64 = 64 << 10;
/// Within those bounds it holds this many of its largest batch, because its end costs a sync.
const EPOCH_BATCHES: u64 = 8;
/// It also has this share of the log, because each file takes a descriptor.
const EPOCH_LOG_DIVISOR: u64 = 16;
/// Nothing more is retained while the log refers to this many files. Only a long log of mostly
/// small batches gets there.
const RETAINED_FILES_MAX: usize = 256;
/// The spares may have this many segments, which is what a routine purge frees.
const SPARE_SEGMENTS: u64 = 4;
/// Under a heavy load a purge frees more, so the spares may have this many until no file has been
/// filled for some time.
const BUSY_SPARE_SEGMENTS: u64 = 64;
const BUSY_SPARE_TIME: Duration = Duration::from_secs(1);
/// A shutdown copies entries that are not applied for this much longer, and then leaves them in
/// their journals.
const ABSORB_UNAPPLIED_TIME: Duration = Duration::from_secs(4);

/// What the journals take, for other threads.
#[derive(Default)]
pub struct JournalUsage {
    /// The records of all files with retained frames, including those that are not retained.
    pub retained_bytes: AtomicU64,
    /// What a checkpoint would free on a nearly full disk.
    pub surplus_bytes: AtomicU64,
    /// The open files besides the current one.
    pub files: AtomicUsize,
}

impl Writer {
    pub(super) fn is_tight(&self) -> bool {
        self.shared.disk_watch.spare_bytes().is_some()
    }

    pub(super) fn has_retained_frames(&self) -> bool {
        self.framed.iter().any(|frame| frame.retained.is_some())
            || self.shared.log.lock().frames.retained_bytes() > 0
    }

    fn is_large(&self, bytes: u64) -> bool {
        bytes >= LARGE_BYTES_MIN.max(self.shared.options.segment_bytes / LARGE_DIVISOR)
    }

    fn retaining_bytes(&self) -> u64 {
        self.shared.options.segment_bytes / RETAINING_DIVISOR
    }

    /// Whether a batch of this size should stay in the journal. The older formats are for older
    /// releases, and on a nearly full disk the Db's headroom must take the writes.
    pub(super) fn is_worth_retaining(&self, bytes: usize) -> bool {
        let (bytes, bytes_min) = (bytes as u64, self.retaining_bytes());
        let is_worth =
            |journal: &Journal| bytes >= bytes_min || journal.is_mostly_large(bytes, 0, bytes_min);
        // Filling a new file costs 1 MiB, so a segment of large batches must come first.
        let justifies_file = self.large_bytes_since_new_file + bytes
            >= self.shared.options.segment_bytes
            || bytes > COPIED_BATCH_BYTES_MAX as u64;
        self.is_large(bytes)
            && self.journal.as_ref().is_some_and(is_worth)
            && (justifies_file || self.pool.files() > self.pool.retained_files())
            && self.shared.directory.format().target() == StorageFormat::Segmented
            && !self.is_tight()
            && self.pool.retained_files() < RETAINED_FILES_MAX
    }

    /// Does what must precede an epoch's first retained frame; false if the disk refuses. The spare
    /// is made now, so that the epoch can end even on a full disk.
    pub(super) fn prepare_retention(&mut self) -> bool {
        let Some(journal) = &self.journal else { return false };
        if journal.has_references() {
            return true;
        }
        let journal_dir = journal.file().directory().to_owned();
        let prepared = self.reporting_stalls(|writer| {
            let shared = &writer.shared;
            if !writer.pool.has_spare() {
                if !writer.journal.as_ref().is_some_and(|it| it.file().has_space_for(0)) {
                    return Err("the journal's disk is nearly full".into());
                }
                let spare = JournalFile::create(&journal_dir, shared.journal_ids.next());
                writer.pool.add_spare(spare.map_err(|error| error.to_string())?);
                writer.large_bytes_since_new_file = 0;
            }
            let directory = &shared.directory;
            if !directory.format().has_references() {
                directory.format().set_references(directory.path()).map_err(|it| it.to_string())?;
                tracing::info!("large entries stay in the journal");
            }
            Ok::<(), String>(())
        });
        prepared.inspect_err(|error| tracing::debug!(error, "cannot retain a batch")).is_ok()
    }

    /// The size at which an epoch with retained frames ends.
    pub(super) fn epoch_bytes_max(&self, journal: &Journal) -> u64 {
        let [fewest, most] = EPOCH_SEGMENTS.map(|count| count * self.shared.options.segment_bytes);
        let of_log = self.shared.journal_usage.retained_bytes.load(Relaxed) / EPOCH_LOG_DIVISOR;
        let wanted = (journal.largest_bytes() * EPOCH_BATCHES).max(of_log);
        wanted.clamp(fewest, most).max(EPOCH_BYTES_MIN)
    }

    /// Whether this epoch takes one more record. The file grows only for retained frames, and for
    /// the small batches between them.
    pub(super) fn has_room(&mut self, bytes: usize, retains: bool) -> bool {
        let Some(journal) = &self.journal else { return false };
        let is_full = journal.has_references() && journal.bytes() >= self.epoch_bytes_max(journal);
        if is_full || retains && journal.file().is_lost() {
            return false;
        }
        if journal.fits(bytes) {
            return true;
        }
        let may_grow = retains
            || journal.has_references()
                && journal.is_mostly_large(0, bytes as u64, self.retaining_bytes())
                && !self.is_tight();
        may_grow && self.journal.as_mut().is_some_and(|journal| journal.grow_for(bytes))
    }

    /// Accounts for the durable record that begins at `offset`, and retains its frames.
    pub(super) fn after_record(&mut self, offset: u64, retains: bool) {
        let bytes = self.journal.as_ref().map_or(0, |journal| journal.bytes() - offset);
        let is_large = self.is_large(bytes);
        let Some(journal) = &mut self.journal else { return };
        if is_large {
            journal.count_large(bytes);
            self.large_bytes_since_new_file += bytes;
        }
        if retains {
            assert!(self.shared.directory.format().has_references(), "FORMAT lacks its flag");
            let Some(Job::LogFrames(frames, retained)) = self.pending.front_mut() else {
                unreachable!("`choose_commit` retains only frames");
            };
            *retained = journal.retain(offset, frames);
        }
        if journal.has_references() {
            let total = self.pool.retained_bytes() + journal.bytes();
            self.shared.journal_usage.retained_bytes.store(total, Relaxed);
            self.shared.journal_usage.files.store(self.pool.files(), Relaxed);
        }
    }

    /// Frees the files to which the log has no reference. The Db must be durable as it is now.
    pub(super) fn release_journals(&mut self) {
        assert_eq!(self.unsynced, 0, "journals are freed before the Db is synced");
        self.reporting_stalls(|writer| writer.pool.release());
        self.trim_journals(self.spare_bytes_max());
    }

    fn spare_bytes_max(&self) -> u64 {
        let segments = self.spares_expire.map_or(SPARE_SEGMENTS, |_| BUSY_SPARE_SEGMENTS);
        if self.is_tight() { 0 } else { segments * self.shared.options.segment_bytes }
    }

    /// Keeps more spares for a while, because a file was filled.
    pub(super) fn expect_more_files(&mut self) {
        self.spares_expire = Some(Instant::now() + BUSY_SPARE_TIME);
    }

    pub(super) fn expire_spares(&mut self) {
        if self.spares_expire.take_if(|at| Instant::now() >= *at).is_some() {
            self.trim_journals(self.spare_bytes_max());
        }
    }

    /// Removes the spares beyond `bytes_max`. With 0, an empty journal also gives back its growth.
    pub(super) fn trim_journals(&mut self, bytes_max: u64) {
        self.reporting_stalls(|writer| {
            // The spares end with their journal.
            let Some(journal) = &mut writer.journal else { return };
            writer.pool.trim(bytes_max, journal);
            if bytes_max == 0 {
                journal.shrink();
            }
        });
        self.publish_journal_usage();
    }

    pub(in crate::engine) fn publish_journal_usage(&self) {
        let retaining = self.journal.as_ref().filter(|it| it.has_references()).map(Journal::bytes);
        let usage = &self.shared.journal_usage;
        usage.retained_bytes.store(self.pool.retained_bytes() + retaining.unwrap_or(0), Relaxed);
        let grown = self.journal.as_ref().map_or(0, Journal::surplus_bytes);
        usage.surplus_bytes.store(self.pool.spare_bytes() + grown, Relaxed);
        usage.files.store(self.pool.files(), Relaxed);
    }

    /// The retained frames, newest first.
    fn retained_frames(&mut self) -> Result<Vec<LogFrame>, StorageError> {
        self.flush_packed()?;
        self.publish();
        let log = self.shared.log.lock();
        Ok(log.frames.iter().rev().filter(|frame| frame.retained.is_some()).cloned().collect())
    }

    /// Absorbs all frames of a file that must not be relied on. The outer error is fatal; after the
    /// inner one the remaining references stay.
    pub(super) fn absorb_journal(
        &mut self,
        id: u64,
    ) -> Result<Result<(), StorageError>, StorageError> {
        self.pool.end_reuse_of(id);
        for frame in self.retained_frames()? {
            if frame.retained.as_ref().is_some_and(|it| it.file.id == id)
                && let Err(error) = self.absorb(frame)?
            {
                return Ok(Err(error));
            }
        }
        Ok(Ok(()))
    }

    /// Leaves the whole log in the member directory, as operators and older releases expect after a
    /// clean shutdown. The state must be committed.
    pub(super) fn absorb_before_shutdown(&mut self) -> Result<(), StorageError> {
        let begun = Instant::now();
        let frames = self.retained_frames()?;
        let mut left = 0;
        for frame in frames {
            let last = frame.last;
            let is_applied = self.state_upto.is_some_and(|state| state.index >= last.index);
            let extra = if is_applied { Duration::ZERO } else { ABSORB_UNAPPLIED_TIME };
            let has_time = begun.elapsed() < self.shared.options.absorb_time + extra;
            if has_time && !(is_applied && self.is_tight()) && self.absorb(frame)?.is_ok() {
                continue;
            }
            if is_applied {
                tracing::info!(
                    upto = last.index,
                    "purging applied entries that are only in journals"
                );
                self.purge(last)?;
                break;
            }
            left += 1;
        }
        if left > 0 {
            tracing::warn!(
                frames = left,
                "a part of the log stays in the journal's files, which the next start needs. Before \
                 you move them or roll back, start and stop this member once more"
            );
        }
        Ok(())
    }

    /// Replaces a reference by a copy of its frame, under the same id. A start that finds both
    /// takes the copy if it is complete. The errors are those of [`Self::absorb_journal`].
    fn absorb(&mut self, frame: LogFrame) -> Result<Result<(), StorageError>, StorageError> {
        // A start or a shutdown may use the headroom. A member that serves needs it for deletions.
        let is_serving = self.shared.is_open.load(Relaxed) && !self.shared.queue.is_closed();
        if self.shared.fill_headroom(&self.disk) == Headroom::Exhausted
            || is_serving && self.shared.disk_watch.is_low()
        {
            return Ok(Err(StorageError::DiskFull("no space to copy a journal into the database")));
        }
        let mut builder = LogFrameBuilder::default();
        match self.shared.read_frame(&self.disk, &frame) {
            Ok(entries) => entries.iter().for_each(|entry| builder.push(entry)),
            Err(error) => return Ok(Err(error)),
        }
        let parts = builder.finish(self.compresses()).expect("a frame has entries").parts;
        let LogFrame { id, first, last, .. } = frame;
        let header = Header {
            committed: self.committed_within(last),
            ..Header::new(FrameKind::Log, id, Span { first, last, ..Span::default() })
        };
        let slots = self.insert_run(RingName::Log, header, &parts)?;
        let bytes = stored_bytes(&parts);
        self.shared.frame_bytes.fetch_add(bytes, Relaxed);
        let copy = LogFrame { id, first, last, slots, bytes, retained: None };
        self.shared.log.lock().frames.replace(copy);
        self.uncount(frame.bytes);
        self.free_run(RingName::Log, &frame.slots).map(Ok)
    }
}
