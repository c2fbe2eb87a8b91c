//! The group commit queue. The writer thread takes all queued jobs as one batch. So the jobs
//! that arrive during one sync share the next.
//!
//! Pushing never blocks, since the caller may hold locks that others need while the disk is slow.
//! Backpressure comes earlier: producers of state frames wait for space before they start, holding
//! no lock. So the queue is bounded in bytes, except for frames started before it filled.

use super::body::StoredPart;
use super::copy::DbCopy;
use super::entries::EncodedLogFrame;
use super::frame::Header;
use super::journal::{self, Journal, Retained};
use super::location::FrameLocation;
use super::{Completion, FrameId, IncomingDb, LogEntry, StateFrame};
use crate::error::StorageError;
use crate::types::LogPosition;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;
use tokio::sync::watch;

/// The queue is full above this many bytes of state frames. openraft bounds the log entries.
const STATE_BYTES_MAX: usize = 16 << 20;

/// The log positions after a snapshot is installed.
#[derive(Clone, Copy)]
pub struct SwitchPositions {
    /// The last entry that the snapshot contains.
    pub applied: LogPosition,
    /// The entry before the first one that the log still has; `None` keeps the whole log.
    pub floor: Option<LogPosition>,
}

/// Work for the writer thread.
pub enum Job {
    /// Log entries, and the job number by which the tail tracks their insertion.
    Append(Vec<LogEntry>, u64, Completion),
    /// The entries of the appends that follow in its batch, and where each frame is if they stay in
    /// the journal. Only the writer and the replay make this job.
    LogFrames(Vec<EncodedLogFrame>, Vec<Arc<Retained>>),
    /// Removes the entries from this index on.
    Truncate(u64, Completion),
    /// Raises the floor to this position, which is before the last entry.
    Purge(LogPosition, Completion),
    /// The same for any position, but no later job passes it. After a purge of all entries, the
    /// next one need not follow the last.
    UrgentPurge(LogPosition, Completion),
    /// Saves the vote.
    Vote(Bytes, Completion),
    /// Writes a state frame.
    State(FrameId, StateFrame),
    /// Replaces the listed state frames by the given one, or by nothing.
    Replace(Option<(FrameId, StateFrame)>, Vec<FrameId>),
    /// Moves a frame to the last segment, if it is still at this location.
    Rewrite(Box<(FrameLocation, Header, Vec<StoredPart>)>),
    /// Starts a new segment.
    Seal,
    /// Changes nothing, and is complete when everything before it is durable.
    Sync(Completion),
    /// Writes `CURRENT` and `FORMAT` again.
    Pointers(Completion),
    /// Makes an installed snapshot the current Db.
    Switch(Box<IncomingDb>, SwitchPositions, Completion),
    /// Makes a copy of the current Db the current one.
    Move(Box<DbCopy>, Completion),
    /// Switches to this journal, or to none.
    Journal(Option<Box<Journal>>, Completion),
    /// Copies the retained frames of the journal with this id into the Db.
    Absorb(u64, Completion),
}

#[derive(Default)]
struct Inner {
    jobs: VecDeque<Job>,
    state_bytes: usize,
    /// A vote that is queued together with the next job.
    deferred_vote: Option<Bytes>,
    closed: bool,
}

/// A queue with many producers and one consumer, the writer thread.
pub struct Queue {
    inner: Mutex<Inner>,
    /// Bytes of the log entries that are queued. It is changed with the queue locked, and read by
    /// every request without the lock.
    entry_bytes: AtomicUsize,
    work: Condvar,
    space: Condvar,
    /// Whether there is no space for state frames.
    full: watch::Sender<bool>,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            inner: Mutex::default(),
            entry_bytes: AtomicUsize::new(0),
            work: Condvar::default(),
            space: Condvar::default(),
            full: watch::Sender::new(false),
        }
    }
}

impl Queue {
    /// Adds a job. A closed queue returns the job as the error.
    pub fn push(&self, job: Job) -> Result<(), Job> {
        let (entry_bytes, bytes) = match &job {
            Job::Append(entries, ..) => (entries.iter().map(|entry| entry.body.len()).sum(), 0),
            Job::State(_, frame) | Job::Replace(Some((_, frame)), _) => (0, frame.body.len()),
            _ => (0, 0),
        };
        let mut inner = self.inner.lock();
        if inner.closed {
            return Err(job);
        }
        self.entry_bytes.fetch_add(entry_bytes, Relaxed);
        inner.state_bytes += bytes;
        if inner.state_bytes > STATE_BYTES_MAX {
            self.set_full(true);
        }
        let wake = inner.jobs.is_empty();
        if let Some(vote) = inner.deferred_vote.take()
            && !matches!(job, Job::Vote(..))
        {
            // If this write fails, so does the job.
            inner.jobs.push_back(Job::Vote(vote, Box::new(drop)));
        }
        inner.jobs.push_back(job);
        drop(inner);
        if wake {
            self.work.notify_one();
        }
        Ok(())
    }

    /// Keeps a vote until the next job arrives. A newer vote replaces it.
    pub fn defer_vote(&self, vote: Bytes) {
        self.inner.lock().deferred_vote = Some(vote);
    }

    /// Waits for work and takes all of it. Returns `None` when the queue is closed and empty. The
    /// batch is empty if the deadline has passed.
    pub fn take_batch(&self, deadline: Option<Instant>) -> Option<VecDeque<Job>> {
        let mut inner = self.inner.lock();
        while inner.jobs.is_empty() {
            if inner.closed {
                return None;
            }
            match deadline {
                None => self.work.wait(&mut inner),
                Some(at) if self.work.wait_until(&mut inner, at).timed_out() => break,
                Some(_) => {}
            }
        }
        let batch = std::mem::take(&mut inner.jobs);
        self.entry_bytes.store(0, Relaxed);
        inner.state_bytes = 0;
        self.set_full(false);
        Some(batch)
    }

    /// Call with the queue locked, so that an empty queue is never flagged as full.
    fn set_full(&self, full: bool) {
        if self.full.send_if_modified(|was| std::mem::replace(was, full) != full) && !full {
            self.space.notify_all();
        }
    }

    /// Bytes of queued log entries, excluding the batch being written.
    pub fn entry_bytes(&self) -> usize {
        self.entry_bytes.load(Relaxed)
    }

    /// Whether there is space for state frames.
    pub fn has_space(&self) -> bool {
        !*self.full.borrow()
    }

    /// Waits until there is space for state frames.
    pub fn wait_for_space(&self) {
        let mut inner = self.inner.lock();
        while !self.has_space() {
            self.space.wait(&mut inner);
        }
    }

    /// A receiver that changes when the queue gets full, and when it has space again.
    pub fn watch_space(&self) -> watch::Receiver<bool> {
        self.full.subscribe()
    }

    /// Removes and returns the queued defragmentation cutovers.
    pub fn take_moves(&self) -> Vec<Job> {
        take_moves(&mut self.inner.lock().jobs)
    }

    /// Whether jobs are refused.
    pub fn is_closed(&self) -> bool {
        self.inner.lock().closed
    }

    /// Rejects further jobs. The writer exits after the queued ones.
    pub fn close(&self) {
        let mut inner = self.inner.lock();
        inner.closed = true;
        // Release the producers that wait for space.
        self.set_full(false);
        drop(inner);
        self.work.notify_all();
    }
}

/// Removes the defragmentation cutovers from `jobs` and returns them.
pub fn take_moves(jobs: &mut VecDeque<Job>) -> Vec<Job> {
    let is_move = |job: &Job| matches!(job, Job::Move(..));
    if !jobs.iter().any(is_move) {
        return Vec::new();
    }
    let (moves, others): (Vec<Job>, Vec<Job>) = jobs.drain(..).partition(is_move);
    *jobs = others.into();
    moves
}

impl Job {
    /// Whether the job only appends to the log or changes state frames.
    pub fn is_plain_write(&self) -> bool {
        matches!(self, Self::Append(..) | Self::LogFrames(..)) || self.is_state_change()
    }

    /// Whether the job concerns only state frames.
    pub fn is_state_change(&self) -> bool {
        matches!(self, Self::State(..) | Self::Replace(..) | Self::Rewrite(..) | Self::Seal)
    }

    /// Whether the journal suffices for the job: it adds entries or a vote, or changes state
    /// frames, which need no acknowledgement.
    pub fn is_append_only(&self) -> bool {
        self.is_plain_write() || matches!(self, Self::Vote(..))
    }

    /// Whether the job only makes earlier ones durable, or frees space. Later appends may pass it.
    pub fn is_checkpoint(&self) -> bool {
        matches!(self, Self::Sync(..) | Self::Purge(..))
    }

    /// Size of the job's items in a journal record.
    pub fn journal_bytes(&self) -> usize {
        match self {
            Self::Vote(vote, _) => journal::vote_bytes(vote),
            Self::Append(entries, ..) => journal::entries_bytes(entries),
            Self::LogFrames(frames, _) => frames.iter().map(journal::frame_bytes).sum(),
            _ => 0,
        }
    }

    /// Adds the job's vote or entries to the journal's next record.
    pub fn add_to(&self, journal: &mut Journal) {
        match self {
            Self::Vote(vote, _) => journal.add_vote(vote),
            Self::Append(entries, ..) => journal.add_entries(entries),
            Self::LogFrames(frames, _) => frames.iter().for_each(|frame| journal.add_frame(frame)),
            _ => {}
        }
    }

    /// Takes the entries of an append, which keeps its number and its completion.
    pub fn take_entries(&mut self) -> Vec<LogEntry> {
        if let Self::Append(entries, ..) = self { std::mem::take(entries) } else { Vec::new() }
    }

    /// Takes the completion of a job that the journal has made durable.
    pub fn take_completion(&mut self) -> Option<Completion> {
        match self {
            Self::Append(_, _, done) | Self::Vote(_, done) => {
                Some(std::mem::replace(done, Box::new(|_| ())))
            }
            _ => None,
        }
    }

    /// Passes the error to the job's completion, if it has one.
    pub fn fail(self, error: &StorageError) {
        match self {
            Self::Append(_, _, done)
            | Self::Truncate(_, done)
            | Self::Purge(_, done)
            | Self::UrgentPurge(_, done)
            | Self::Absorb(_, done)
            | Self::Vote(_, done)
            | Self::Sync(done)
            | Self::Pointers(done)
            | Self::Switch(_, _, done)
            | Self::Move(_, done)
            | Self::Journal(_, done) => {
                done(Err(error.clone()));
            }
            Self::LogFrames(..)
            | Self::State(..)
            | Self::Replace(..)
            | Self::Rewrite(..)
            | Self::Seal => {}
        }
    }
}
