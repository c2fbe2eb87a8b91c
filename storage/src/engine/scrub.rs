//! The disk scrub: verifies that a restart would find every file intact on the device.
//!
//! The running member often still has what the device has lost: in the page cache, in sled's cache,
//! or behind an open descriptor. The file is then written again.
//!
//! | file | how |
//! |---|---|
//! | a segment | its frames move to a new one |
//! | sled's files, `SYNCED` | a defragmentation |
//! | the journal | a new one, after a sync of the Db |
//! | a retained journal | the Db absorbs its frames |
//! | `CURRENT`, `FORMAT` | from memory |
//!
//! The writer does not pause. So a finding counts only if it persists after a sync, and the file is
//! still in use.

use super::disk::Disk;
use super::disk::synced::Synced;
use super::files::write_durably;
use super::log::LogFrame;
use super::queue::Job;
use super::reclaim::KEEP_FRAMES;
use super::segments::Segments;
use super::sled_reader::{SEGMENT_BYTES, scrub as sled_files};
use super::uncached::{Pace, ScrubError, UncachedFile, check_name};
use super::{Engine, FrameId, journal};
use crate::error::StorageError;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const UNPACED: Pace<'static> = &|_| true;

impl Engine {
    /// Scrubs the state segments. It blocks, like the other parts of the scrub.
    ///
    /// # Errors
    /// A file is not known to be intact now. The store stays in service.
    pub fn scrub_segments(&self, pace: Pace<'_>) -> Result<(), ScrubError> {
        self.scrub_segments_from(0, pace)
    }

    /// Like [`Self::scrub_segments`], but begins at position `first`, modulo their number.
    ///
    /// # Errors
    /// As [`Self::scrub_segments`].
    pub fn scrub_segments_from(&self, first: usize, pace: Pace<'_>) -> Result<(), ScrubError> {
        self.check_segments(first, &|segments, number| segments.verify(number, pace))
    }

    /// Scrubs sled's files, those that point to them, and the frames that they refer to.
    ///
    /// # Errors
    /// As [`Self::scrub_segments`].
    pub fn scrub_db(&self, pace: Pace<'_>) -> Result<(), ScrubError> {
        self.scrub_pointers()?;
        let number = self.db_number();
        // An open descriptor would keep the space of a replaced file.
        let verified = self.verify_db(&|bytes| pace(bytes) && self.db_number() == number);
        self.repair_db(number, verified)?;
        self.check_retained(Some(pace))
    }

    /// Scrubs the journal.
    ///
    /// # Errors
    /// As [`Self::scrub_segments`].
    pub fn scrub_journal(&self, pace: Pace<'_>) -> Result<(), ScrubError> {
        let Some(mark) = self.disk().journal() else { return Ok(()) };
        let Some(directory) = mark.path.parent().filter(|directory| directory.is_dir()) else {
            // The writer replaces a deleted journal, but not one on an unmounted disk.
            return self.barrier();
        };
        let durable = Synced::read(self.disk().path()).unwrap_or_default().journal_record;
        let verified = journal::verify(&mark, durable, pace);
        if self.disk().journal().as_ref() != Some(&mark) {
            return Ok(());
        }
        let renew = || self.create_journal(directory, self.shared().journal_ids.next());
        self.repair_file(verified, &|| renew().map_err(ScrubError::Postponed))
    }

    /// Scrubs a file in the member directory that should hold `text`.
    ///
    /// # Errors
    /// As [`Self::scrub_segments`].
    pub fn scrub_file(&self, name: &str, text: &str) -> Result<(), ScrubError> {
        let path = self.directory().join(name);
        let rewrite = || write_durably(&path, text).map_err(ScrubError::Postponed);
        self.repair_file(verify_text(&path, text), &rewrite)
    }

    /// Writes the data files again that would vanish with this process. It reads no others.
    ///
    /// # Errors
    /// As [`Self::scrub_segments`].
    pub fn restore_deleted(&self) -> Result<(), ScrubError> {
        let segments = self.check_segments(0, &Segments::check_name);
        let number = self.db_number();
        let named = self.disk().check_name();
        self.repair_db(number, named).and(self.check_retained(None)).and(segments)
    }

    /// Writes and syncs one byte, so that even an idle member notices that its disk
    /// [hangs](super::EngineMetrics::hangs).
    pub fn probe_disk(&self) {
        let shared = self.shared();
        if !shared.options.without_sync {
            let file = shared.disk.read().synced_file();
            shared.metrics.set_probing(true);
            file.probe();
            shared.metrics.set_probing(false);
        }
    }

    /// How many descriptors the segments and the further journals take.
    pub fn open_files(&self) -> usize {
        self.current_segments().map_or(0, |segments| segments.usage().len())
            + self.shared().journal_usage.files.load(Ordering::Relaxed)
    }

    fn disk(&self) -> Arc<Disk> {
        Arc::clone(&self.shared().disk.read())
    }

    fn current_segments(&self) -> Option<Arc<Segments>> {
        self.shared().disk.read().segments().cloned()
    }

    fn db_number(&self) -> u64 {
        let _no_switch = self.shared().disk.read();
        self.shared().current_db.load(Ordering::Acquire)
    }

    /// Waits until the writer has finished what it has begun.
    fn barrier(&self) -> Result<(), ScrubError> {
        self.run(Job::Sync).map_err(ScrubError::Postponed)
    }

    fn confirmed<T>(&self, check: impl Fn() -> Result<T, ScrubError>) -> Result<T, ScrubError> {
        match check() {
            Err(ScrubError::Lost(_)) => self.barrier().and_then(|()| check()),
            result => result,
        }
    }

    /// Calls `rewrite` if a check has found damage.
    fn repair_file(
        &self,
        verified: Result<(), ScrubError>,
        rewrite: &dyn Fn() -> Result<(), ScrubError>,
    ) -> Result<(), ScrubError> {
        let Err(ScrubError::Lost(damage)) = verified else { return verified };
        if !self.shared().directory.is_in_place() {
            let detail = "the directory was moved, deleted or unmounted while in use. Save a \
                          snapshot before this member stops"
                .into();
            let path = self.directory();
            return Err(ScrubError::Postponed(StorageError::Io { action: "find", path, detail }));
        }
        rewrite()?;
        let damage = match damage {
            StorageError::Damaged { path, what, detail } => {
                format!("{}: {what}: {detail}", path.display())
            }
            other => other.to_string(),
        };
        tracing::warn!(
            damage,
            "the scrub has rewritten a damaged or deleted file; nothing is lost"
        );
        self.shared().measures.scrub.rewrites.inc();
        Ok(())
    }

    fn scrub_pointers(&self) -> Result<(), ScrubError> {
        let verified = self.confirmed(|| {
            let pointers = self.shared().directory.pointers(self.db_number());
            pointers.iter().try_for_each(|(path, text)| verify_text(path, text))
        });
        self.repair_file(verified, &|| self.run(Job::Pointers).map_err(ScrubError::Postponed))
    }

    fn verify_db(&self, pace: Pace<'_>) -> Result<(), ScrubError> {
        let disk = self.disk();
        disk.check_name()?;
        let directory = disk.path().to_owned();
        let path = disk.file_path();
        let stable_lsn = disk.stable_lsn();
        let length = disk.file_bytes();
        drop(disk);
        sled_files::verify_small_files(&directory, pace)?;
        // A start ignores a damaged field, but not a read error.
        UncachedFile::read_all(&directory.join("SYNCED"), pace)?;
        let mut newest = None;
        for offset in (0..length).step_by(SEGMENT_BYTES) {
            let verify = || sled_files::verify_segment(&path, offset, stable_lsn, pace);
            newest = newest.max(self.confirmed(verify)?);
        }
        let segment_of = |lsn: u64| lsn / SEGMENT_BYTES as u64;
        let tail = segment_of(stable_lsn);
        if newest.map(segment_of) < Some(tail) && segment_of(self.disk().stable_lsn()) == tail {
            return Err(ScrubError::damaged(&path, "the newest frames", "they are missing"));
        }
        Ok(())
    }

    fn repair_db(&self, number: u64, verified: Result<(), ScrubError>) -> Result<(), ScrubError> {
        if self.db_number() != number {
            return Ok(());
        }
        self.repair_file(verified, &|| {
            self.scrub_pointers()?;
            let old = self.disk().file_path();
            match self.relocate(&|_| ()) {
                _ if self.db_number() != number => Ok(()),
                Err(
                    ref error @ (StorageError::Damaged { ref path, .. }
                    | StorageError::Io { ref path, .. }),
                ) if *path == old => Err(ScrubError::Lost(error.clone())),
                result => result.map_err(ScrubError::Postponed),
            }
        })
    }

    /// Checks the name of each journal with retained frames, and with `pace` reads those frames.
    fn check_retained(&self, pace: Option<Pace<'_>>) -> Result<(), ScrubError> {
        let mut next = 0;
        let end = self.shared().log.lock().end_index();
        while next < end {
            // The frames keep their file from being reused, so only one file's are held.
            let frames = self.shared().log.lock().frames.next_retained(next);
            let Some(last) = frames.last() else { break };
            next = last.last.index + 1;
            let journal = last.retained.as_ref().expect("it is retained").file.id;
            let verified = verify_retained(&frames, pace);
            drop(frames);
            let absorb = || match self.run(|done| Job::Absorb(journal, done)) {
                Err(error) if error.is_damage() => Err(ScrubError::Lost(error)),
                result => result.map_err(ScrubError::Postponed),
            };
            self.repair_file(verified, &absorb)?;
        }
        Ok(())
    }

    /// Rewrites each segment that fails `check`. Lost data ends the round.
    fn check_segments(
        &self,
        first: usize,
        check: &dyn Fn(&Segments, u64) -> Result<(), ScrubError>,
    ) -> Result<(), ScrubError> {
        let Some(segments) = self.current_segments() else { return Ok(()) };
        let mut outcome = Ok(());
        let mut all = segments.usage();
        let first = first % all.len();
        all.rotate_left(first);
        for number in all.into_iter().map(|segment| segment.number) {
            let is_used = || {
                self.current_segments().is_some_and(|now| Arc::ptr_eq(&now, &segments))
                    && segments.contains(number)
            };
            let verified = if is_used() { check(&segments, number) } else { Ok(()) };
            if !is_used() {
                continue;
            }
            match self.repair_file(verified, &|| self.evacuate(&segments, number)) {
                Err(error @ ScrubError::Postponed(_)) if is_used() => outcome = Err(error),
                Err(error) if is_used() => return Err(error),
                _ => {}
            }
        }
        outcome
    }

    /// Moves all frames of a segment to a new one, if all are readable.
    fn evacuate(&self, segments: &Segments, number: u64) -> Result<(), ScrubError> {
        let _alone = self.shared().cleaning.lock();
        for id in segments.frames_in(number) {
            self.read_state(FrameId(id)).map_err(ScrubError::Lost)?;
        }
        segments.restore_directory().map_err(ScrubError::Postponed)?;
        let last = || segments.usage().last().map_or(number, |segment| segment.number);
        let has_target = || last() != number && segments.check_name(last()).is_ok();
        if !has_target() {
            self.push(Job::Seal);
            self.barrier()?;
        }
        let frames = if has_target() { segments.frames_in(number) } else { Vec::new() };
        let mut queued = 0;
        for id in frames {
            queued += self.move_frame(id, KEEP_FRAMES).map_err(ScrubError::Lost)?;
            if queued >= self.shared().options.segment_bytes {
                self.barrier()?;
                queued = 0;
            }
        }
        self.barrier()?;
        if segments.contains(number) {
            return Err(ScrubError::Postponed(StorageError::Io {
                action: "rewrite a damaged segment in",
                path: self.directory(),
                detail: "no disk space or no file descriptor is left".into(),
            }));
        }
        Ok(())
    }
}

/// Verifies retained frames of one journal.
fn verify_retained(frames: &[LogFrame], pace: Option<Pace<'_>>) -> Result<(), ScrubError> {
    let mut all = frames.iter().filter_map(|frame| frame.retained.as_deref()).peekable();
    let Some(file) = all.peek().map(|first| &first.file) else { return Ok(()) };
    check_name(&file.file, &file.path)?;
    let Some(pace) = pace else { return Ok(()) };
    let mut device = UncachedFile::open(&file.path, pace)?;
    for retained in all {
        let reference = retained.reference;
        if !reference.matches(&device.read(reference.offset, reference.bytes as usize)?) {
            return Err(ScrubError::Lost(retained.damaged()));
        }
    }
    Ok(())
}

fn verify_text(path: &Path, text: &str) -> Result<(), ScrubError> {
    if UncachedFile::open(path, UNPACED)?.read(0, text.len() + 1)? != text {
        return Err(ScrubError::damaged(path, "file", "its content has changed"));
    }
    Ok(())
}
