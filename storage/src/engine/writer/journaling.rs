//! Chooses how a batch becomes durable, writes it to the journal, and ends the journal's epochs.

use super::{COPIED_BATCH_BYTES_MAX, Writer};
use crate::engine::db_writer::DbWriter;
use crate::engine::entries::LogFrameBuilder;
use crate::engine::journal::{self, Journal};
use crate::engine::queue::Job;
use crate::error::StorageError;
use std::cell::Cell;
use std::time::Instant;

/// A batch with at least this many bytes of entries is compressed before it is journaled. Smaller
/// ones would make small frames, and the disk syncs them about as fast uncompressed.
const COMPRESSED_BATCH_BYTES: usize = 32 << 10;

/// Which file's sync makes a batch durable.
pub(super) enum Commit {
    /// With `retains`, the batch's frames stay there.
    Journal {
        retains: bool,
    },
    Db,
}

impl Writer {
    fn journal_bytes(&self) -> usize {
        self.pending.iter().map(Job::journal_bytes).sum()
    }

    /// Moves the entries of a large batch into frames at its front. State frames may always follow
    /// entries; any other job must keep its place, so its batch is left alone.
    pub(super) fn compress_large_batch(&mut self) {
        let bytes = self.journal_bytes();
        if self.journal.is_none()
            || !self.compresses()
            || bytes < COMPRESSED_BATCH_BYTES && !self.is_worth_retaining(bytes)
            || !self.pending.iter().all(Job::is_plain_write)
        {
            return;
        }
        let (mut builder, mut frames) = (LogFrameBuilder::default(), Vec::new());
        for entry in self.pending.iter_mut().flat_map(Job::take_entries) {
            if !builder.fits(&entry) {
                frames.extend(builder.finish(true));
            }
            builder.push(&entry);
        }
        frames.extend(builder.finish(true));
        self.pending.push_front(Job::LogFrames(frames, Vec::new()));
    }

    /// Chooses how the batch becomes durable, and ends the epoch first if that is needed.
    pub(super) fn choose_commit(&mut self) -> Result<Commit, StorageError> {
        if self.journal.is_none() || self.pending.iter().all(Job::is_checkpoint) {
            return Ok(Commit::Db);
        }
        let bytes = self.journal_bytes();
        let is_framed = matches!(self.pending.front(), Some(Job::LogFrames(..)));
        let retains = is_framed && self.is_worth_retaining(bytes) && self.prepare_retention();
        let may_copy = bytes <= COPIED_BATCH_BYTES_MAX;
        if !retains && !may_copy && self.pending.iter().all(Job::is_plain_write) {
            // Replay skips the entries that the Db has, so one sync serves these and the journal's.
            return Ok(Commit::Db);
        }
        let is_append_only = self.pending.iter().all(Job::is_append_only);
        if is_append_only && (retains || may_copy) && self.has_room(bytes, retains) {
            return Ok(Commit::Journal { retains });
        }
        if self.journal.as_ref().is_some_and(|it| it.has_records() || it.file().is_lost()) {
            // Only appends can be replayed after a crash regardless of how many the Db has.
            self.sync_all(true)?;
        }
        // The new epoch needs a successor of its own. That sync may also have found the journal
        // deleted, and no room for another.
        let retains = retains && self.prepare_retention() && self.has_room(bytes, true);
        let by_journal = is_append_only && (retains || may_copy) && self.journal.is_some();
        Ok(if by_journal { Commit::Journal { retains } } else { Commit::Db })
    }

    /// Writes the batch to the journal, and acknowledges it. Returns false if the journal has
    /// failed. It is then given up, and the batch is untouched.
    pub(super) fn write_journal(&mut self, retains: bool) -> Result<bool, StorageError> {
        let journal = self.journal.as_mut().expect("`choose_commit` has seen it");
        for job in &self.pending {
            assert!(job.is_append_only(), "the journal cannot replay this job");
            job.add_to(journal);
        }
        if !journal.has_next() {
            // Earlier writes are durable, and these jobs have nothing to log.
            self.waiting.extend(self.pending.iter_mut().filter_map(Job::take_completion));
            self.complete_waiting();
            return Ok(true);
        }
        let (begun, offset) = (Instant::now(), journal.bytes());
        self.shared.metrics.syncing();
        // The lock must not be held during the sync, because Raft takes it for each commit.
        let committed = *self.shared.committed.lock();
        let last_progress = Cell::new(begun);
        let progress = || {
            last_progress.set(Instant::now());
            self.shared.metrics.syncing();
        };
        let written = journal.write(committed, self.shared.options.without_sync, &progress);
        let took = begun.elapsed();
        self.shared.metrics.fdatasynced(last_progress.get().elapsed());
        match written {
            Ok(record) => {
                self.waiting.extend(self.pending.iter_mut().filter_map(Job::take_completion));
                self.shared.metrics.commits.took(took);
                self.complete_waiting();
                self.disk.note_journal_record(record);
                self.shared.checkpoints.written();
                self.after_record(offset, retains);
                if retains {
                    self.space_checkpoints(took);
                }
                Ok(true)
            }
            Err(error) => {
                let path = journal.file().path.display();
                tracing::error!(%path, %error, "journal write failed; syncing the database on every write until restart");
                self.replace_journal(None).map(|()| false)
            }
        }
    }

    /// Switches to another journal, or to none, making the old one's content durable in the Db.
    pub(super) fn replace_journal(&mut self, new: Option<Journal>) -> Result<(), StorageError> {
        let old = self.journal.take();
        self.flush_packed()?;
        self.disk.put_meta(
            journal::KEY,
            &new.as_ref().map_or_else(|| journal::CLOSED.to_vec(), Journal::first_mark),
        )?;
        self.sync()?;
        self.journal = new;
        self.replayed = None;
        self.pool.end_reuse();
        old.into_iter().for_each(|old| self.pool.adopt(old.into_file()));
        self.release_journals();
        if self.journal.is_none() {
            self.shared.directory.clear_journal_flag(self.has_retained_frames());
        }
        Ok(())
    }

    /// Makes all acknowledged writes durable in the Db, between two batches. With `ends_epoch`, the
    /// journal is empty afterwards.
    pub(super) fn sync_all(&mut self, ends_epoch: bool) -> Result<(), StorageError> {
        self.flush_packed()?;
        self.publish();
        if ends_epoch { self.renew_journal() } else { self.sync_db() }?;
        self.raise_watermark();
        self.release_journals();
        Ok(())
    }

    /// Syncs the Db, which must hold all acknowledged writes. That ends the epoch too, unless it
    /// would leave a file with retained frames mostly empty.
    pub(super) fn sync_db(&mut self) -> Result<(), StorageError> {
        let is_due = |journal: &Journal| {
            let is_worthwhile = !journal.has_references()
                || journal.bytes() >= self.epoch_bytes_max(journal) / 2
                || self.is_tight();
            journal.has_records() && is_worthwhile || journal.file().is_lost()
        };
        if self.journal.as_ref().is_some_and(is_due) { self.renew_journal() } else { self.sync() }
    }

    /// Syncs the Db, which must hold all acknowledged writes, and starts a new journal epoch.
    pub(super) fn renew_journal(&mut self) -> Result<(), StorageError> {
        let Some(journal) = &self.journal else { return self.sync() };
        let successor = (journal.has_references())
            .then(|| self.pool.take_spare().expect("no frame is retained without a spare"));
        let mark =
            successor.as_ref().map_or_else(|| journal.next_mark(), |it| journal.next_mark_in(it));
        self.disk.put_meta(journal::KEY, &mark)?;
        self.sync()?;
        let journal = self.journal.as_mut().expect("the sync does not change it");
        if let Some(successor) = successor {
            self.pool.retain(journal.move_to(successor));
            self.expect_more_files();
        } else {
            journal.start_epoch();
        }
        let journal = self.journal.as_ref().expect("it is still there");
        if !journal.file().is_lost() {
            return Ok(());
        }
        tracing::warn!(
            "the journal was deleted while in use, and is needed for crash recovery; continuing \
             with a new one"
        );
        let new = Journal::create(journal.file().directory(), self.shared.journal_ids.next());
        self.replace_journal(new.ok())
    }
}
