//! The writer thread, which implements group commit. It is the only thread that inserts into the
//! current Db. It takes the whole queue as a batch, makes it durable with one fdatasync, and then
//! calls the completions. It is fail-stop: nothing is acknowledged after the first failure.
//!
//! | the batch | what is synced | insertion into the Db |
//! |---|---|---|
//! | only appends | the journal | after the sync |
//! | the same, and large | the journal | only references, after the sync |
//! | anything else, or there is no journal | the Db | before the sync |
//!
//! Journaled entries are buffered until they fill a frame. A large batch is instead compressed into
//! frames first. Syncs and purges form a batch of their own, the *checkpoint*, which comes after
//! the appends that were queued with them.
//!
//! In `writer/`, `journaling.rs` chooses the row of that table and writes the journal, and
//! `retention.rs` manages the frames that stay there. `changes.rs` applies each job, `switch.rs`
//! installs a snapshot, `cutover.rs` finishes a defragmentation, and `disk_full.rs` handles a full
//! disk.
//!
//! The clock only decides when and what the writer syncs; it never affects the state.
#![allow(clippy::disallowed_methods)]

mod changes;
mod cutover;
mod disk_full;
mod journaling;
mod retention;
mod switch;

pub use retention::JournalUsage;

use super::body::StoredPart;
use super::db_writer::DbWriter;
use super::disk::{Disk, INSERTED_BYTES_MIN, RingName, Slots, UNSYNCED_BYTES_MAX};
use super::entries::{LogFrameBuilder, decode_entries};
use super::files::{failed, write_durably};
use super::journal::{Journal, JournalFile, JournalPool};
use super::log::LogFrame;
use super::queue::Job;
use super::segments::{DeadSegments, Segments};
use super::{Completion, LogEntry, Shared};
use crate::error::StorageError;
use crate::types::LogPosition;
use bytes::Bytes;
use journaling::Commit;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A larger batch that cannot be retained syncs the Db instead. The journal would write it twice
/// and save few syncs, since every few such batches reach sled's limit anyway.
const COPIED_BATCH_BYTES_MAX: usize = 192 << 10;
/// While frames are retained, two checkpoints are this many of the journal's syncs apart. Each
/// takes two syncs, so a slow disk would otherwise spend most of its time on them.
const CHECKPOINT_SPACING_SYNCS: u32 = 8;
/// This bounds that interval, and with it the state that a restart must apply again.
const CHECKPOINT_SPACING_MAX: Duration = Duration::from_secs(2);

/// The state of the writer thread.
pub struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) disk: Arc<Disk>,
    pub(super) log_slots: Slots,
    pub(super) state_slots: Slots,
    /// The last vote, which a switch copies into the new Db.
    pub(super) vote: Option<Bytes>,
    /// The floor stored in the Db. The log view's is ahead of it while a purge is queued.
    pub(super) floor: Option<LogPosition>,
    /// Newest log position that an inserted state frame covers. A purge must not go beyond it.
    pub(super) state_upto: Option<LogPosition>,
    /// Bytes counted towards [`UNSYNCED_BYTES_MAX`].
    pub(super) unsynced: usize,
    /// Whether this batch has checked the headroom. One that only the journal takes need not.
    is_space_checked: bool,
    /// The entries buffered for the next frame.
    pub(super) packed: LogFrameBuilder,
    /// The job number of the first append in `packed`.
    pub(super) packed_from: u64,
    /// The job number of the current append.
    pub(super) appending: u64,
    /// Log frames that are inserted but not yet published. Readers still find their entries in the
    /// tail.
    pub(super) framed: VecDeque<LogFrame>,
    /// The WAL, which makes entries and votes durable ahead of the Db.
    pub(super) journal: Option<Journal>,
    /// Its other files.
    pub(super) pool: JournalPool,
    /// The bytes of the large batches since the pool last got a new file.
    large_bytes_since_new_file: u64,
    /// When the spares that only a heavy load needs are removed, unless it goes on.
    spares_expire: Option<Instant>,
    /// The previous run's journal, which must stay while the Db names it.
    pub(super) replayed: Option<Arc<JournalFile>>,
    /// The jobs of the next checkpoint.
    postponed: VecDeque<Job>,
    /// When the last checkpoint ended, and how long the next one must wait after that.
    last_checkpoint: Instant,
    checkpoint_spacing: Duration,
    /// Jobs of the current batch that have not started.
    pub(super) pending: VecDeque<Job>,
    /// Completions to be called after the next sync.
    pub(super) waiting: VecDeque<Completion>,
}

impl Writer {
    /// A writer that continues a recovered store. `slots` are those of the log and of the state.
    pub(super) fn new(
        shared: Arc<Shared>,
        disk: Arc<Disk>,
        [log_slots, state_slots]: [Slots; 2],
        vote: Option<Bytes>,
        floor: Option<LogPosition>,
        state_upto: Option<LogPosition>,
    ) -> Self {
        Self {
            shared,
            disk,
            log_slots,
            state_slots,
            vote,
            floor,
            state_upto,
            unsynced: 0,
            is_space_checked: false,
            packed: LogFrameBuilder::default(),
            packed_from: 0,
            appending: 0,
            framed: VecDeque::new(),
            journal: None,
            pool: JournalPool::default(),
            large_bytes_since_new_file: 0,
            spares_expire: None,
            replayed: None,
            postponed: VecDeque::new(),
            last_checkpoint: Instant::now(),
            checkpoint_spacing: Duration::ZERO,
            pending: VecDeque::new(),
            waiting: VecDeque::new(),
        }
    }

    /// Runs until the queue is closed and empty.
    pub fn run(mut self) {
        while let Some(batch) = self.shared.queue.take_batch(self.next_deadline()) {
            self.pending = batch;
            self.guarded(Self::write_queued);
        }
        self.checkpoint_spacing = Duration::ZERO;
        self.guarded(Self::write_queued);
        self.guarded(Self::shut_down);
    }

    /// Runs `work` unless the store has failed, and fails the store if `work` does.
    fn guarded(&mut self, work: fn(&mut Self) -> Result<(), StorageError>) {
        let failed = self.shared.failure.borrow().clone();
        if let Some(error) = failed {
            return self.fail_jobs(&error);
        }
        match catch_unwind(AssertUnwindSafe(|| work(self))) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => self.fail(&error),
            Err(_) => {
                self.fail(&StorageError::Assertion("the writer thread failed an assertion".into()));
            }
        }
    }

    /// Syncs the remaining writes and records a clean shutdown.
    fn shut_down(&mut self) -> Result<(), StorageError> {
        // What is left fits the headroom of a full disk too.
        self.is_space_checked = true;
        self.commit_segments()?;
        self.absorb_before_shutdown()?;
        if self.journal.is_some() || self.shared.directory.format().has_references() {
            self.replace_journal(None)?;
        } else {
            self.sync()?;
        }
        self.raise_watermark();
        self.disk.record_clean_shutdown();
        Ok(())
    }

    /// Fails the store permanently: every waiting or later job gets this error.
    fn fail(&mut self, error: &StorageError) {
        tracing::error!(%error, "storage failed: the member leaves service");
        self.disk.abandon();
        self.shared.failure.send_replace(Some(error.clone()));
        self.fail_jobs(error);
    }

    fn fail_jobs(&mut self, error: &StorageError) {
        // No timer may be left, since none would be served.
        self.spares_expire = None;
        self.waiting.drain(..).for_each(|done| done(Err(error.clone())));
        self.postponed.drain(..).chain(self.pending.drain(..)).for_each(|job| job.fail(error));
    }

    /// Writes the jobs that were taken from the queue, and then the checkpoint if it is due.
    fn write_queued(&mut self) -> Result<(), StorageError> {
        let may_pass = |job: &Job| job.is_append_only() || job.is_checkpoint();
        if self.journal.is_none() || !self.pending.iter().all(may_pass) {
            self.postponed.drain(..).rev().for_each(|job| self.pending.push_front(job));
        } else if self.pending.iter().any(Job::is_checkpoint) {
            for job in std::mem::take(&mut self.pending) {
                let jobs =
                    if job.is_checkpoint() { &mut self.postponed } else { &mut self.pending };
                jobs.push_back(job);
            }
        }
        if !self.pending.is_empty() {
            self.write_batch()?;
        }
        if !self.postponed.is_empty() && self.is_checkpoint_allowed() {
            self.pending = std::mem::take(&mut self.postponed);
            self.write_batch()?;
            self.end_checkpoint();
        }
        self.expire_spares();
        Ok(())
    }

    /// When the writer has work even without a new job.
    fn next_deadline(&self) -> Option<Instant> {
        let checkpoint = self.postponed.front().map(|_| self.next_checkpoint());
        checkpoint.into_iter().chain(self.spares_expire).min()
    }

    fn next_checkpoint(&self) -> Instant {
        self.last_checkpoint + self.checkpoint_spacing
    }

    fn is_checkpoint_allowed(&self) -> bool {
        self.checkpoint_spacing.is_zero() || Instant::now() >= self.next_checkpoint()
    }

    /// Delays the next checkpoint, after a sync of retained frames that took this long.
    fn space_checkpoints(&mut self, took: Duration) {
        self.checkpoint_spacing = (took * CHECKPOINT_SPACING_SYNCS).min(CHECKPOINT_SPACING_MAX);
    }

    fn end_checkpoint(&mut self) {
        (self.last_checkpoint, self.checkpoint_spacing) = (Instant::now(), Duration::ZERO);
    }

    fn write_batch(&mut self) -> Result<(), StorageError> {
        self.is_space_checked = false;
        if self.shared.disk_watch.is_low() || !self.pending.iter().all(Job::is_plain_write) {
            self.wait_for_disk_space()?;
        }
        let begun = Instant::now();
        self.compress_large_batch();
        match self.choose_commit()? {
            Commit::Journal { retains } => self.commit_through_journal(retains, begun),
            Commit::Db => self.commit_through_db(begun),
        }
    }

    /// Syncs the journal, acknowledges the batch, and only then inserts it. So clients wait for one
    /// small write, and not for sled.
    fn commit_through_journal(
        &mut self,
        retains: bool,
        begun: Instant,
    ) -> Result<(), StorageError> {
        if !self.write_journal(retains)? {
            return self.commit_through_db(begun);
        }
        let last_append = self.insert_pending()?;
        // These are the empty completions that `write_journal` has left in the jobs.
        self.waiting.clear();
        // The last entries stay buffered, so that later batches fill their frame.
        let dead = self.finish_insertion(last_append, begun)?;
        // Sync at half of sled's limit, to avoid a sync in the middle of the next batch.
        if !dead.is_empty() || self.unsynced + self.packed.bytes() >= UNSYNCED_BYTES_MAX / 2 {
            self.sync_all(false)?;
        }
        self.remove(dead);
        Ok(())
    }

    /// Inserts the batch, syncs the Db, and then acknowledges the batch.
    fn commit_through_db(&mut self, begun: Instant) -> Result<(), StorageError> {
        let last_append = self.insert_pending()?;
        self.flush_packed()?;
        let dead = self.finish_insertion(last_append, begun)?;
        // State frames alone need no sync, because the log can rebuild them.
        if dead.is_empty() && self.waiting.is_empty() {
            return Ok(());
        }
        self.sync_db()?;
        self.shared.metrics.commits.took(begun.elapsed());
        let unsynced = self.unsynced + self.packed.bytes();
        assert_eq!(unsynced, 0, "bytes are about to be acknowledged before their sync");
        self.complete_waiting();
        self.raise_watermark();
        self.remove(dead);
        self.release_journals();
        Ok(())
    }

    /// Runs the jobs of the batch in order. Returns the number of its last append.
    fn insert_pending(&mut self) -> Result<Option<u64>, StorageError> {
        let mut last_append = None;
        while let Some(job) = self.pending.pop_front() {
            if let Job::Append(_, number, _) = &job {
                last_append = Some(*number);
            } else if job.is_state_change() && self.disk.segments().is_some() {
                // It goes to a file of its own, and counts only once a manifest lists it.
                self.reporting_stalls(|writer| writer.job(job))?;
                continue;
            } else {
                // Earlier entries must be in the Db first. For example, a truncation cuts them.
                self.flush_packed()?;
                self.publish();
            }
            self.job(job)?;
        }
        Ok(last_append)
    }

    /// Shows the new frames to readers, and frees the memory of their entries. Returns the segments
    /// that no manifest lists any more.
    fn finish_insertion(
        &mut self,
        last_append: Option<u64>,
        begun: Instant,
    ) -> Result<DeadSegments, StorageError> {
        let dead = self.commit_segments_if_due()?;
        self.publish();
        if let Some(number) = last_append {
            let mut log = self.shared.log.lock();
            log.inserted =
                if self.packed.bytes() > 0 { self.packed_from.saturating_sub(1) } else { number };
            log.evict(self.shared.options.tail_bytes_max);
        }
        self.shared.metrics.inserts.took(begun.elapsed());
        Ok(dead)
    }

    /// Until the Db is synced, a crash would bring back a manifest that lists these segments.
    fn remove(&mut self, dead: DeadSegments) {
        if !dead.is_empty() {
            assert_eq!(self.unsynced, 0, "segments are removed before their manifest is synced");
            self.reporting_stalls(|_| dead.remove());
        }
    }

    pub(super) fn compresses(&self) -> bool {
        self.shared.directory.format().compresses()
    }

    /// Calls the newest completion first: openraft tracks only the newest, so it wakes once per
    /// batch.
    fn complete_waiting(&mut self) {
        assert!(!self.disk.has_failed_sync(), "a write is acknowledged after a failed sync");
        while let Some(done) = self.waiting.pop_back() {
            done(Ok(()));
        }
    }

    fn job(&mut self, job: Job) -> Result<(), StorageError> {
        match job {
            Job::Append(entries, number, done) => {
                self.waiting.push_back(done);
                self.appending = number;
                entries.iter().try_for_each(|entry| self.append(entry))
            }
            Job::LogFrames(frames, retained) => {
                let mut retained = retained.into_iter();
                frames.iter().try_for_each(|frame| self.insert_log_frame(frame, retained.next()))
            }
            Job::Truncate(from, done) => {
                self.waiting.push_back(done);
                self.truncate(from)
            }
            Job::Purge(upto, done) | Job::UrgentPurge(upto, done) => {
                self.waiting.push_back(done);
                self.purge(upto)
            }
            Job::Vote(vote, done) => {
                self.waiting.push_back(done);
                self.count(INSERTED_BYTES_MIN)?;
                self.disk.put_meta("vote", &vote)?;
                self.vote = Some(vote);
                Ok(())
            }
            Job::State(id, frame) => self.put_state(id, &frame, Vec::new()),
            Job::Replace(new, old) => self.replace(new, old),
            Job::Rewrite(frame) => self.rewrite(*frame),
            Job::Seal => self.disk.segments().map_or(Ok(()), |segments| segments.seal()),
            Job::Sync(done) => {
                self.waiting.push_back(done);
                self.commit_segments()
            }
            Job::Pointers(done) => {
                let number = self.shared.current_db.load(Ordering::Acquire);
                let pointers = self.shared.directory.pointers(number);
                done(pointers.iter().try_for_each(|(path, text)| write_durably(path, text)));
                Ok(())
            }
            Job::Switch(incoming, to, done) => {
                self.waiting.push_back(done);
                self.switch(*incoming, to)
            }
            Job::Journal(new, done) => {
                match new.as_ref().map_or(Ok(()), |_| self.shared.directory.set_journal_flag()) {
                    Ok(()) => {
                        self.waiting.push_back(done);
                        self.replace_journal(new.map(|new| *new))
                    }
                    Err(error) => {
                        // The disk may be full. The Db can do without a journal.
                        new.into_iter().for_each(|new| new.remove());
                        done(Err(error));
                        Ok(())
                    }
                }
            }
            Job::Absorb(journal, done) => {
                match self.absorb_journal(journal)? {
                    Ok(()) => self.waiting.push_back(done),
                    Err(error) => done(Err(error)),
                }
                Ok(())
            }
            Job::Move(copy, done) => {
                self.trim_journals(0);
                // Everything is durable, so complete at once: the caller removes the old file,
                // whose space may be needed next.
                let begun = Instant::now();
                let moved = self.cut_over(*copy)?;
                self.shared.metrics.moves.took(begun.elapsed());
                done(moved);
                Ok(())
            }
        }
    }

    /// Runs file operations that block on a stalled disk, so that the stall is reported.
    fn reporting_stalls<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let is_nested = self.shared.metrics.set_writing(true);
        let result = work(self);
        self.shared.metrics.set_writing(is_nested);
        result
    }

    /// The routine commit. It ends a batch, so that a slow disk takes one for all its frames, and
    /// the batch's own sync also covers the manifest.
    fn commit_segments_if_due(&mut self) -> Result<DeadSegments, StorageError> {
        // A postponed checkpoint commits them too.
        if !self.disk.segments().is_some_and(|segments| segments.is_commit_due())
            || !self.postponed.is_empty()
            || !self.is_checkpoint_allowed()
        {
            return Ok(DeadSegments::default());
        }
        self.flush_packed()?;
        self.publish();
        let dead = self.reporting_stalls(Self::insert_manifest)?;
        self.end_checkpoint();
        Ok(dead)
    }

    /// After this, the Db's next sync makes the state frames durable in format 3 too.
    pub(super) fn commit_segments(&mut self) -> Result<(), StorageError> {
        if !self.disk.segments().is_some_and(|segments| segments.has_changed()) {
            return Ok(());
        }
        self.flush_packed()?;
        self.publish();
        self.reporting_stalls(Self::commit_state)
    }

    pub(super) fn raise_watermark(&self) {
        self.disk.raise_watermark();
        self.shared.checkpoints.written();
    }

    /// A fault-injection point at which a test may simulate a crash.
    pub(super) fn step(&self, name: &'static str) -> Result<(), StorageError> {
        match &self.shared.options.faults {
            None => Ok(()),
            Some(faults) => faults.at(name).map_err(failed("switch", self.shared.directory.path())),
        }
    }
}

impl DbWriter for Writer {
    fn disk(&self) -> Arc<Disk> {
        Arc::clone(&self.disk)
    }

    fn slots(&mut self, ring: RingName) -> &mut Slots {
        match ring {
            RingName::Log => &mut self.log_slots,
            RingName::State => &mut self.state_slots,
        }
    }

    fn next_id(&self) -> u64 {
        self.shared.next_id.fetch_add(1, Ordering::Relaxed)
    }

    fn count(&mut self, bytes: usize) -> Result<(), StorageError> {
        let bytes = bytes.max(INSERTED_BYTES_MIN);
        if !self.is_space_checked {
            self.wait_for_disk_space()?;
        }
        if self.unsynced + bytes > UNSYNCED_BYTES_MAX {
            if self.reporting_stalls(|writer| writer.disk.needs_sync())? {
                self.sync()?;
            }
            self.unsynced = 0;
            self.wait_for_disk_space()?;
        }
        self.unsynced += bytes;
        Ok(())
    }

    /// The journal keeps its epoch, since it may hold more.
    fn sync(&mut self) -> Result<(), StorageError> {
        let begun = Instant::now();
        self.shared.metrics.syncing();
        let before = self.disk.synced_segment();
        self.disk.sync()?;
        check_sled_premise(before, self.disk.synced_segment());
        self.unsynced = 0;
        self.shared.metrics.fdatasynced(begun.elapsed());
        Ok(())
    }

    fn make_room(&mut self, segments: &Segments, parts: &[StoredPart]) -> Result<(), StorageError> {
        self.wait_for_segment_space(segments, parts)
    }

    fn prepare_log_slot(&mut self, part: &StoredPart) -> Result<(), StorageError> {
        if part.bytes.len() >= INSERTED_BYTES_MIN { self.pad_next_log_slot() } else { Ok(()) }
    }
}

/// [`Disk::needs_sync`] relies on sled writing less than a segment for [`UNSYNCED_BYTES_MAX`] bytes
/// of insertions. If its log has advanced by two segments between two syncs, a power cut just then
/// could have damaged the Db. The sync has ended that danger, so stopping would protect nothing.
fn check_sled_premise(before: Option<u64>, after: Option<u64>) {
    let advance = before.zip(after).map_or(0, |(before, after)| after.saturating_sub(before));
    if advance > 1 {
        tracing::error!(
            segments = advance,
            "sled wrote more between two syncs than is safe in a power cut; please report this"
        );
    }
    debug_assert!(advance <= 1, "sled's log has advanced by {advance} segments without a sync");
}

impl Shared {
    /// Reads a frame's entries from disk and checks them against the frame index.
    pub(super) fn read_frame(
        &self,
        disk: &Disk,
        frame: &LogFrame,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let entries = match &frame.retained {
            Some(retained) => Some(retained.read()?),
            None => (disk.read_run(RingName::Log, frame.id, &frame.slots)?)
                .and_then(|body| decode_entries(frame.first.index, &body)),
        };
        match entries {
            Some(entries) if entries.last().map(|entry| entry.position) == Some(frame.last) => {
                Ok(entries)
            }
            _ => Err(disk.damaged(
                RingName::Log,
                frame.slots[0],
                format!("it should hold entries {:?} to {:?}", frame.first, frame.last),
            )),
        }
    }
}
