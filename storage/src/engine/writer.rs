//! The only thread that inserts into the current Db. It drains the queue, and makes all that it has
//! taken durable with one fdatasync before it calls the completions. The first failure takes the
//! store out of service: nothing is acknowledged after it.
//!
//! | the jobs that were taken | what is synced | when they are inserted |
//! |---|---|---|
//! | only add something, and fit into the journal | the journal | afterwards |
//! | anything else, or there is no journal | the Db | before |
//!
//! Entries that are in the journal wait until they fill a frame.
//!
//! `writer/changes.rs` says what each job changes, `switch.rs` how an installed snapshot becomes
//! the store, and `full.rs` what happens on a full disk.
//!
//! The clock here only paces the writer and measures syncs; it never reaches the state.
#![allow(clippy::disallowed_methods)]

mod changes;
mod cutover;
mod full;
mod switch;

use super::disk::{Disk, INSERTED_BYTES_MIN, RingName, Slots, UNSYNCED_BYTES_MAX};
use super::files::failed;
use super::frame::HEADER;
use super::journal::{self, Journal};
use super::log::{LogFrame, decode_entries};
use super::queue::Job;
use super::{Completion, LogEntry, Shared};
use crate::error::StorageError;
use crate::types::LogPosition;
use bytes::Bytes;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

/// The writer doesn't wait for more entries once this many are queued. A longer wait was measured
/// to cost more than one sync for more entries saves.
const COMPANY_ENTRIES: usize = 24;
/// Nor does it wait if its last drain had fewer entries than this, for then few clients are writing
/// at the same time.
const COMPANY_LAST_MIN: usize = 4;

/// The state of the writer thread.
pub struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) disk: Arc<Disk>,
    pub(super) log_slots: Slots,
    pub(super) state_slots: Slots,
    /// The last vote, which a switch copies into the new Db.
    pub(super) vote: Option<Bytes>,
    /// The floor as it is in the Db. That of the log's view is ahead of it while a purge is queued.
    pub(super) floor: Option<LogPosition>,
    /// Newest log position that an inserted state frame covers. A purge must not go beyond it.
    pub(super) state_upto: Option<LogPosition>,
    pub(super) unsynced: usize,
    /// The entries that wait to be framed, behind spare bytes for the frame's header.
    pub(super) packed: Vec<u8>,
    pub(super) packed_span: Option<(LogPosition, LogPosition)>,
    /// The first append whose entries are among them.
    pub(super) packed_from: u64,
    /// The append that is being carried out.
    pub(super) appending: u64,
    /// Log frames that are inserted but not yet shown to readers, who still find their
    /// entries in the tail.
    pub(super) framed: VecDeque<LogFrame>,
    /// What promises entries and votes in the place of the Db.
    pub(super) journal: Option<Journal>,
    /// Whether the jobs of this drain were answered before they are inserted.
    pub(super) answered: bool,
    /// Jobs of the current drain that are not begun yet.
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
            packed: vec![0; HEADER],
            packed_span: None,
            packed_from: 0,
            appending: 0,
            framed: VecDeque::new(),
            journal: None,
            answered: false,
            pending: VecDeque::new(),
            waiting: VecDeque::new(),
        }
    }

    /// Works until the queue is closed and empty.
    pub fn run(mut self) {
        let mut last_drain = (Instant::now(), 0);
        loop {
            let company = (last_drain.1 >= COMPANY_LAST_MIN).then(|| (last_drain.0 + self.shared.options.coalesce, COMPANY_ENTRIES));
            let Some(drain) = self.shared.queue.drain(company) else { return self.end() };
            last_drain = (Instant::now(), drain.entries);
            let failed = self.shared.failure.borrow().clone();
            if let Some(error) = failed {
                drain.jobs.into_iter().for_each(|job| job.fail(&error));
                continue;
            }
            self.pending = drain.jobs;
            let error = match catch_unwind(AssertUnwindSafe(|| self.work())) {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => error,
                Err(_) => StorageError::Assertion("the writer thread failed an assertion".into()),
            };
            self.fail(&error);
        }
    }

    /// Makes durable what nobody has waited for.
    fn end(&mut self) {
        if self.shared.failure.borrow().is_some() {
            return;
        }
        let ended = if self.journal.is_some() { self.replace_journal(None) } else { self.sync() };
        match ended {
            Ok(()) => {
                self.raise_watermark();
                self.disk.note_end();
            }
            Err(error) => self.fail(&error),
        }
    }

    /// Takes the store out of service for good: every waiting job gets this error, and so does
    /// every later one.
    fn fail(&mut self, error: &StorageError) {
        tracing::error!(%error, "storage failed: the member leaves service");
        self.disk.abandon();
        self.shared.failure.send_replace(Some(error.clone()));
        self.waiting.drain(..).for_each(|done| done(Err(error.clone())));
        self.pending.drain(..).for_each(|job| job.fail(error));
    }

    fn work(&mut self) -> Result<(), StorageError> {
        self.wait_for_disk_space()?;
        let begun = Instant::now();
        self.answered = self.promise()?;
        let mut last = None;
        while let Some(job) = self.pending.pop_front() {
            if let Job::Append(_, number, _) = &job {
                last = Some(*number);
            } else {
                self.flush_packed()?;
                self.publish();
            }
            self.job(job)?;
        }
        if !self.answered {
            self.flush_packed()?;
        }
        self.publish();
        if let Some(number) = last {
            let mut log = self.shared.log.lock();
            log.inserted = if self.packed_span.is_some() { self.packed_from.saturating_sub(1) } else { number };
            log.evict(self.shared.options.tail_bytes_max);
        }
        self.shared.metrics.inserts.took(begun.elapsed());
        if self.answered {
            // Half of what sled bears, so that it needn't be synced in the middle of
            // the next drain.
            if self.unsynced + self.packed.len() < UNSYNCED_BYTES_MAX / 2 { Ok(()) } else { self.sync_all() }
        } else if self.waiting.is_empty() {
            Ok(())
        } else {
            self.sync()?;
            self.shared.metrics.commits.took(begun.elapsed());
            self.complete_waiting();
            self.raise_watermark();
            Ok(())
        }
    }

    /// Makes durable what the jobs of this drain promise, by the journal alone, and answers them.
    /// Returns false if that is impossible: then the Db has all that was promised before, and must
    /// be synced for these jobs, too.
    fn promise(&mut self) -> Result<bool, StorageError> {
        let Some(journal) = &mut self.journal else { return Ok(false) };
        let (fits, would_fit) = journal.fits(self.pending.iter().map(Job::journal_bytes).sum());
        let by_journal = would_fit && self.pending.iter().all(Job::is_addition);
        if !(by_journal && fits) && journal.has_records() {
            // Additions alone can be repeated after a crash, whatever part of them the Db has.
            self.sync_all()?;
        }
        let Some(journal) = self.journal.as_mut().filter(|_| by_journal) else { return Ok(false) };
        self.pending.iter().for_each(|job| job.add_to(journal));
        if !journal.has_next() {
            // What was promised before is durable, and these jobs promise nothing.
            self.waiting.extend(self.pending.iter_mut().filter_map(Job::take_promised));
            self.complete_waiting();
            return Ok(true);
        }
        let begun = Instant::now();
        self.shared.metrics.syncing();
        let written = journal.write(*self.shared.committed.lock(), self.shared.options.without_sync);
        self.shared.metrics.fdatasynced(begun.elapsed());
        match written {
            Ok(record) => {
                self.waiting.extend(self.pending.iter_mut().filter_map(Job::take_promised));
                self.shared.metrics.commits.took(begun.elapsed());
                self.complete_waiting();
                self.disk.note_promised(record);
                self.shared.checkpoints.written();
                Ok(true)
            }
            Err(error) => {
                let path = journal.path().display();
                tracing::error!(%path, %error, "this file can't be written to: until the next start each write waits for the disk of --data-dir");
                self.replace_journal(None).map(|()| false)
            }
        }
    }

    /// Goes on with another journal, or with none. All that the old one has promised is durable
    /// in the Db then.
    fn replace_journal(&mut self, new: Option<Journal>) -> Result<(), StorageError> {
        let old = self.journal.take();
        self.flush_packed()?;
        self.disk.put_meta(journal::KEY, &new.as_ref().map_or_else(|| journal::CLOSED.to_vec(), Journal::first_mark))?;
        self.sync()?;
        self.journal = new;
        old.into_iter().for_each(Journal::remove);
        if self.journal.is_none() {
            self.shared.directory.forget_journal();
        }
        Ok(())
    }

    /// The newest completion is called first: openraft only looks at the newest, so it wakes up
    /// once instead of once for each.
    fn complete_waiting(&mut self) {
        while let Some(done) = self.waiting.pop_back() {
            done(Ok(()));
        }
    }

    /// Calls `done` after the next sync of the Db, unless the journal has promised
    /// this drain already.
    fn wait(&mut self, done: Completion) {
        if !self.answered {
            self.waiting.push_back(done);
        }
    }

    fn job(&mut self, job: Job) -> Result<(), StorageError> {
        match job {
            Job::Append(entries, number, done) => {
                self.wait(done);
                self.appending = number;
                entries.iter().try_for_each(|entry| self.append(entry))
            }
            Job::Truncate(from, done) => {
                self.wait(done);
                self.truncate(from)
            }
            Job::Purge(upto, done) => {
                self.wait(done);
                self.purge(upto)
            }
            Job::Vote(vote, done) => {
                self.wait(done);
                self.count(INSERTED_BYTES_MIN)?;
                self.disk.put_meta("vote", &vote)?;
                self.vote = Some(vote);
                Ok(())
            }
            Job::State(id, frame) => self.put_state(id, &frame, Vec::new()),
            Job::Replace(new, old) => self.replace(new, old),
            Job::Sync(done) => {
                self.wait(done);
                Ok(())
            }
            Job::Switch(incoming, to, done) => {
                self.wait(done);
                self.switch(*incoming, to)
            }
            Job::Journal(new, done) => match new.as_ref().map_or(Ok(()), |_| self.shared.directory.note_journal()) {
                Ok(()) => {
                    self.wait(done);
                    self.replace_journal(new.map(|new| *new))
                }
                Err(error) => {
                    // The disk may be full. The Db can do without a journal.
                    new.into_iter().for_each(|new| new.remove());
                    done(Err(error));
                    Ok(())
                }
            },
            Job::Move(copy, done) => {
                // All of it is durable already, and who waits removes the old file, whose space may
                // be needed next.
                let begun = Instant::now();
                let moved = self.move_to(*copy)?;
                self.shared.metrics.moves.took(begun.elapsed());
                done(moved);
                Ok(())
            }
        }
    }

    /// Counts bytes that are about to be inserted, and syncs first when they would exceed the limit
    /// of unsynced bytes.
    pub(super) fn count(&mut self, bytes: usize) -> Result<(), StorageError> {
        let bytes = bytes.max(INSERTED_BYTES_MIN);
        if self.unsynced + bytes > UNSYNCED_BYTES_MAX {
            self.sync()?;
            self.wait_for_disk_space()?;
        }
        self.unsynced += bytes;
        Ok(())
    }

    /// Makes all that was promised durable in the Db, so that the journal can begin anew.
    fn sync_all(&mut self) -> Result<(), StorageError> {
        self.flush_packed()?;
        self.publish();
        self.renew_journal()?;
        self.raise_watermark();
        Ok(())
    }

    /// Syncs the Db, which has all that was promised, and lets the journal begin anew.
    fn renew_journal(&mut self) -> Result<(), StorageError> {
        if let Some(journal) = &self.journal {
            self.disk.put_meta(journal::KEY, &journal.next_mark())?;
        }
        self.sync()?;
        self.journal.iter_mut().for_each(Journal::begin_anew);
        match self.journal.as_ref().and_then(Journal::lost) {
            None => Ok(()),
            Some(new) => {
                tracing::warn!("somebody has removed the journal, which this member needs after a crash; it goes on with another one");
                self.replace_journal(new.ok())
            }
        }
    }

    /// Makes what is in the Db durable. The journal goes on: there may be more in it.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        let begun = Instant::now();
        self.shared.metrics.syncing();
        self.disk.sync()?;
        self.unsynced = 0;
        self.shared.metrics.fdatasynced(begun.elapsed());
        Ok(())
    }

    pub(super) fn raise_watermark(&self) {
        self.disk.raise_watermark();
        self.shared.checkpoints.written();
    }

    /// A point at which a test may simulate a crash.
    pub(super) fn step(&self, name: &'static str) -> Result<(), StorageError> {
        match &self.shared.options.faults {
            None => Ok(()),
            Some(faults) => faults.at(name).map_err(failed("switch", self.shared.directory.path())),
        }
    }
}

/// Encodes a log position as the floor key stores it.
pub fn encode_position(position: LogPosition) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&position.term.to_le_bytes());
    bytes[8..].copy_from_slice(&position.index.to_le_bytes());
    bytes
}

/// Decodes what `encode_position` made.
pub fn decode_position(bytes: &[u8]) -> Option<LogPosition> {
    let bytes: &[u8; 16] = bytes.try_into().ok()?;
    let (term, index) = bytes.split_at(8);
    Some(LogPosition { term: u64::from_le_bytes(term.try_into().ok()?), index: u64::from_le_bytes(index.try_into().ok()?) })
}

impl Shared {
    /// Reads the entries of a frame from disk, and checks them against the directory of frames.
    pub(super) fn read_frame(&self, disk: &Disk, frame: &LogFrame) -> Result<Vec<LogEntry>, StorageError> {
        let body = disk.read_run(RingName::Log, frame.id, &frame.slots)?;
        let entries = body.as_ref().and_then(|body| decode_entries(frame.first.index, body));
        match entries {
            Some(entries) if entries.last().map(|entry| entry.position) == Some(frame.last) => Ok(entries),
            _ => Err(disk.damaged(RingName::Log, frame.slots[0], format!("it should hold entries {:?} to {:?}", frame.first, frame.last))),
        }
    }
}
