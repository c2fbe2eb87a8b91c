//! The storage engine, and the only module that uses sled. It keeps two things:
//!
//! - The Raft log is in one Db (sled database), with a journal in front of it. A tree of the Db is
//!   a *ring* of reusable *slots* (keys), and each slot holds one checksummed *frame*, or a
//!   reference to a frame in the journal.
//! - The state is a sequence of frames in *segment* files, which a manifest in the Db lists. The
//!   older formats 1 and 2 keep these frames in a second ring instead.
//!
//! One thread writes both. To follow a write, read `queue`, `writer`, `journal` and `disk`.
//!
//! | topic | module | purpose |
//! |---|---|---|
//! | writing | `queue`, `writer` | group commit: many producers, one thread that syncs |
//! | | `journal`, `direct` | the write-ahead log (WAL), in which large entries stay |
//! | | `disk`, `segments` | the Db and its durability rules; the segment files |
//! | | `db_writer`, `incoming` | writes in any format; a Db that is being filled |
//! | | `install` | the calls that install a snapshot |
//! | | `checkpoint` | background syncs of the watermark file `SYNCED` |
//! | encoding | `content`, `frame`, `body` | stored data types; a slot's bytes; compression |
//! | | `entries` | the body of a log frame |
//! | | `sections`, `blocks` | compression of a state frame in pieces |
//! | | `format` | the storage format and its conversion |
//! | reading | `log`, `location` | indexes of log entries and state frames |
//! | starting | `open`, `start`, `replay` | read-only verification, then recovery |
//! | | `sled_reader` | read-only parser of sled's files |
//! | | `page_cache`, `readable` | handling of I/O errors from before the start |
//! | damage | `damage` | what a failed read of the state means |
//! | | `scrub`, `uncached` | verification of the files in use, past the page cache |
//! | | `remains` | what is readable in a damaged directory |
//! | space | `space`, `headroom` | free space and disk-full protection |
//! | | `reclaim`, `relocate`, `copy` | returning space; online defragmentation |
//! | support | `directory`, `store_path` | lock, pointer to the current Db; renames |
//! | | `files`, `options`, `metrics` | file system primitives; configuration; measurements |

mod blocks;
mod body;
mod checkpoint;
mod content;
mod copy;
mod damage;
mod db_writer;
mod direct;
mod directory;
mod disk;
mod entries;
mod files;
mod format;
mod frame;
mod headroom;
mod incoming;
mod install;
mod journal;
mod location;
mod log;
mod metrics;
mod open;
mod options;
mod packed;
mod page_cache;
mod queue;
mod readable;
mod reclaim;
mod relocate;
pub(crate) mod remains;
mod replay;
mod scrub;
mod sections;
mod segments;
mod sled_reader;
mod space;
mod start;
mod store_path;
mod uncached;
mod writer;

pub use blocks::{FindMarks, Mark, Piece};
pub use content::{FrameId, LogEntry, Recovered, RecoveryEvent, Span, StateFrame};
pub(crate) use copy::BATCH_BYTES as COPY_BATCH_BYTES;
pub use files::{create_durably, keep_owner, lock, sync_directory, write_durably, write_synced};
pub use format::lowest_format;
pub use incoming::IncomingDb;
pub use metrics::EngineMetrics;
pub use options::{Compression, Faults, Options, StorageFormat};
pub use packed::PackedBody;
pub use reclaim::ShrinkFrame;
pub(crate) use replay::WAL_DIR_FILE;
pub use sections::{Cut, FindCuts};
pub(crate) use segments::IndexedFrame;
pub use segments::correct_flipped_bits;
pub use space::{Space, disk_space, format_mib, free_bytes};
pub use start::VerifiedStore;
pub use uncached::{Pace, ScrubError};

use crate::error::StorageError;
use crate::measure::Measures;
use crate::types::{LogPosition, Revision};
use bytes::Bytes;
use directory::Directory;
use disk::Disk;
use frame::REPLACED_MAX;
use headroom::{DiskWatch, Headroom};
use location::{FrameLocation, FrameLocations};
use log::{LogFrame, LogView};
use parking_lot::{Mutex, RwLock};
use queue::{Job, Queue};
use sections::ALL_REVISIONS;
use std::collections::{HashMap, VecDeque};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

/// Maximum size of a frame's body. A larger body is written as a run of frames, which is valid only
/// when complete.
pub const FRAME_BYTES_MAX: usize = 64 << 10;

/// Bytes that must stay free on a disk besides a second Db and a quarter of its size.
pub const MARGIN_BYTES: u64 = 32 << 20;

/// Called once, when the data it belongs to is durable or can never become so. It runs on the
/// writer thread, so it must be short.
pub type Completion = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

/// Sizes on disk. The quota counts uncompressed bytes instead, see `statelog::Sizes`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Bytes of the frames in use, after compression.
    pub frame_bytes: u64,
    /// Size of the files that hold them.
    pub file_bytes: u64,
}

/// State shared by readers, producers and the writer thread.
struct Shared {
    directory: Directory,
    options: Options,
    disk: RwLock<Arc<Disk>>,
    log: Mutex<LogView>,
    state: Mutex<FrameLocations>,
    queue: Queue,
    next_id: Arc<AtomicU64>,
    next_job: AtomicU64,
    current_db: AtomicU64,
    /// Highest number that was given to a Db directory, partial ones included.
    last_db: AtomicU64,
    committed: Mutex<Option<LogPosition>>,
    checkpoints: checkpoint::Checkpoints,
    failure: tokio::sync::watch::Sender<Option<StorageError>>,
    damage: damage::Damage,
    metrics: Arc<EngineMetrics>,
    /// Counters of the state. They live here because a snapshot replaces the state but
    /// not the engine.
    measures: Arc<Measures>,
    frame_bytes: AtomicU64,
    /// By how many bytes each compressed frame grows, if this process converts to format 1.
    expansions: HashMap<u64, u64>,
    disk_watch: DiskWatch,
    /// Whether startup has finished.
    is_open: AtomicBool,
    /// Held during an online defragmentation.
    relocating: Mutex<()>,
    /// Held while segments are emptied.
    cleaning: Mutex<()>,
    /// Unused bytes in sled's file after the last copy, whether it succeeded or not.
    unreclaimed_bytes: AtomicU64,
    journal_ids: journal::JournalIds,
    journal_usage: writer::JournalUsage,
}

impl Shared {
    /// Replaces the Db, the state frames and the log frames at once, so that a reader sees either
    /// all of the old or all of the new. Without `state`, the state frames stay where they are.
    fn swap_db(
        &self,
        number: u64,
        disk: Arc<Disk>,
        state: Option<FrameLocations>,
        frames: VecDeque<LogFrame>,
        purged: Option<LogPosition>,
    ) {
        let mut current = self.disk.write();
        self.current_db.store(number, Ordering::Release);
        let mut states = self.state.lock();
        let mut log = self.log.lock();
        self.directory.use_segments(disk.segments().map(|segments| segments.number));
        if let Some(mut state) = state {
            // Frames that were queued for the new state after the switch stay listed.
            state.extend(
                states.drain().filter(|(_, stored)| matches!(stored, FrameLocation::Queued(_))),
            );
            *states = state;
            self.damage.found.send_replace(None);
        }
        log.frames = frames.into();
        purged.into_iter().for_each(|upto| log.purge(upto));
        *current = disk;
    }

    fn state_bytes(&self) -> u64 {
        self.frame_bytes.load(Ordering::Relaxed).saturating_sub(self.log.lock().frames.bytes())
    }

    /// What must be copied at once to reclaim space. The log does not count, as it can be purged.
    fn copied_bytes(&self, disk: &Disk) -> u64 {
        if disk.segments().is_some() { 0 } else { self.state_bytes() }
    }

    fn fill_headroom(&self, disk: &Disk) -> Headroom {
        self.disk_watch.fill_headroom(&self.directory, disk, self.copied_bytes(disk))
    }
}

struct Inner {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.shared.queue.close();
        // The last clone may be dropped by a completion, on the writer thread, which
        // can't join itself.
        if let Some(thread) = self
            .thread
            .lock()
            .take()
            .filter(|thread| thread.thread().id() != std::thread::current().id())
        {
            let _ = thread.join();
        }
    }
}

/// The store. Clones are cheap and share everything.
#[derive(Clone)]
pub struct Engine {
    inner: Arc<Inner>,
}

impl Engine {
    fn shared(&self) -> &Shared {
        &self.inner.shared
    }

    fn push(&self, job: Job) {
        if let Err(job) = self.shared().queue.push(job) {
            job.fail(&StorageError::Ended("the member is shutting down"));
        }
    }

    /// Queues a job, and blocks until it is complete.
    fn run(&self, job: impl FnOnce(Completion) -> Job) -> Result<(), StorageError> {
        let (done, completed) = mpsc::sync_channel(1);
        self.push(job(Box::new(move |result| drop(done.send(result)))));
        completed.recv().unwrap_or(Err(StorageError::Ended("the writer thread has stopped")))
    }

    // ---- log: called by raft::log_store

    /// Queues consecutive entries. They are readable at once; `done` is called when
    /// they are on disk.
    pub fn append(&self, entries: Vec<LogEntry>, done: Completion) {
        let job = self.extend_log(&entries);
        self.push(Job::Append(entries, job, done));
    }

    /// Makes entries readable, and returns the number of the job that must write them.
    fn extend_log(&self, entries: &[LogEntry]) -> u64 {
        let job = self.shared().next_job.fetch_add(1, Ordering::Relaxed);
        self.shared().log.lock().extend(entries, job, self.shared().options.tail_bytes_max);
        job
    }

    /// Reads entries of [first, end): at least one if the log has `first`, then up to `bytes_max`.
    /// They are contiguous from `first`, so the result is empty if `first` is purged. Queued
    /// entries are included.
    pub fn read_log(
        &self,
        first: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let mut out: Vec<LogEntry> = Vec::new();
        let mut bytes_left = bytes_max;
        loop {
            let (disk, frame, next, end) = {
                let disk = self.shared().disk.read();
                let log = self.shared().log.lock();
                let end = end.min(log.end_index());
                let next = out.last().map_or(first, |entry| entry.position.index + 1);
                // A purge may have happened since the last iteration.
                if next < log.oldest() || next >= end || (bytes_left == 0 && !out.is_empty()) {
                    return Ok(out);
                }
                // The tail takes precedence over frames, which may still hold entries that a queued
                // truncation removes.
                let start = log.tail_start().unwrap_or(u64::MAX);
                if start <= next {
                    log.read_tail(next, end, &mut bytes_left, &mut out);
                    return Ok(out);
                }
                match log.frame_of(next) {
                    Some(frame) => (Arc::clone(&disk), frame.clone(), next, end.min(start)),
                    None => {
                        return Err(StorageError::Assertion(format!(
                            "log entry {next} is neither in memory nor in a frame"
                        )));
                    }
                }
            };
            let entries = match self.shared().read_frame(&disk, &frame) {
                Ok(entries) => entries,
                // Retry if the frame was freed meanwhile. If it is still listed, it is corrupt.
                Err(error) => {
                    let listed = self
                        .shared()
                        .log
                        .lock()
                        .frame_of(next)
                        .is_some_and(|now| now.id == frame.id && now.last == frame.last);
                    if listed { return Err(error) } else { continue }
                }
            };
            for entry in entries
                .iter()
                .filter(|entry| entry.position.index >= next && entry.position.index < end)
            {
                if !log::take(entry, &mut bytes_left, &mut out) {
                    return Ok(out);
                }
            }
        }
    }

    /// First index and last position of the log's entries, `None` if it is empty; and the floor.
    pub fn log_bounds(&self) -> (Option<(u64, LogPosition)>, Option<LogPosition>) {
        let log = self.shared().log.lock();
        let last = log.last.filter(|last| last.index >= log.first_index());
        (last.map(|last| (log.oldest(), last)), log.floor)
    }

    /// Removes all entries from index `from` on, after the appends that are already queued.
    pub fn truncate(&self, from: u64, done: Completion) {
        if from >= self.shared().log.lock().end_index() {
            // There is nothing to remove, but `done` must still wait for what was queued before.
            return self.sync(done);
        }
        let before =
            match from.checked_sub(1).map(|before| self.read_log(before, from, 0)).transpose() {
                Ok(entries) => {
                    entries.and_then(|entries| entries.first().map(|entry| entry.position))
                }
                Err(error) => return done(Err(error)),
            };
        self.shared().log.lock().truncate(from, before);
        self.push(Job::Truncate(from, done));
    }

    /// Removes all entries up to `upto`, which may lie beyond the last one. If state frames don't
    /// cover `upto` yet, this is a bug that takes the store out of service.
    pub fn purge(&self, upto: LogPosition, done: Completion) {
        let mut log = self.shared().log.lock();
        let leaves_entries = log.end_index() > upto.index.saturating_add(1);
        log.purge(upto);
        drop(log);
        let job = if leaves_entries { Job::Purge } else { Job::UrgentPurge };
        self.push(job(upto, done));
    }

    /// Like [`Self::purge`], which may wait for later appends, for a caller that holds others up.
    pub(crate) fn purge_at_once(&self, upto: LogPosition, done: Completion) {
        self.shared().log.lock().purge(upto);
        self.push(Job::UrgentPurge(upto, done));
    }

    /// Saves the vote; `done` is called when it is on disk.
    pub fn save_vote(&self, vote: Bytes, done: Completion) {
        self.push(Job::Vote(vote, done));
    }

    /// Saves the vote with the next write, whose sync it shares. It is lost if there is none.
    pub(crate) fn defer_vote(&self, vote: Bytes) {
        self.shared().queue.defer_vote(vote);
    }

    /// Remembers the commit position. The next log frame stores it, limited to that
    /// frame's last entry.
    pub fn save_committed(&self, committed: LogPosition) {
        *self.shared().committed.lock() = Some(committed);
        self.shared().checkpoints.committed();
    }

    // ---- state: called by statelog

    /// Queues a state frame, which is readable at once through its id. It never blocks; callers
    /// await [`Self::queue_space`] first. Only [`Self::sync`] and a purge wait until it is durable.
    pub fn put_state(&self, frame: StateFrame) -> FrameId {
        let id = self.register(&frame);
        self.push(Job::State(id, frame));
        id
    }

    fn register(&self, frame: &StateFrame) -> FrameId {
        let id = self.shared().next_id.fetch_add(1, Ordering::Relaxed);
        self.shared().state.lock().insert(id, FrameLocation::Queued(frame.body.clone()));
        FrameId(id)
    }

    /// Bytes of log entries queued for the disk. Callers must apply backpressure, since a
    /// single-member cluster keeps accepting requests while its disk hangs.
    pub fn waiting_log_bytes(&self) -> usize {
        self.shared().queue.entry_bytes()
    }

    /// Whether the queue can take more state frames.
    pub fn has_queue_space(&self) -> bool {
        self.shared().queue.has_space()
    }

    /// Blocks until the queue has space. Where a thread must not block, use [`Self::queue_space`].
    pub fn wait_for_queue(&self) {
        self.shared().queue.wait_for_space();
    }

    /// Resolves once the queue has space. Call it before the state is changed and without any lock,
    /// since a disk may hang for long.
    pub async fn queue_space(&self) {
        if !self.has_queue_space() {
            // The sender lives in `self`, so waiting can't fail.
            let _ = self.shared().queue.watch_space().wait_for(|full| !full).await;
        }
    }

    /// Atomically replaces `old` with `new`, the copy of its live records: after a crash exactly
    /// one of them is valid. Without `new` the old frames are only freed. `old` may name at most
    /// 4096 frames.
    pub fn replace_state(&self, new: Option<StateFrame>, old: Vec<FrameId>) -> Option<FrameId> {
        assert!(
            old.len() <= REPLACED_MAX,
            "{} frames are to be replaced at once, at most {REPLACED_MAX} can be",
            old.len()
        );
        let new = new.map(|frame| (self.register(&frame), frame));
        let id = new.as_ref().map(|new| new.0);
        self.push(Job::Replace(new, old));
        id
    }

    /// Body of a frame, with its checksum verified. `None` means that the frame was freed
    /// meanwhile; the caller then looks the revision up again.
    pub fn read_state(&self, id: FrameId) -> Result<Option<Bytes>, StorageError> {
        self.read_revisions(id, &ALL_REVISIONS)
    }

    /// Like [`Self::read_state`], but the body may lack records outside these main revisions.
    pub fn read_revisions(
        &self,
        id: FrameId,
        revisions: &RangeInclusive<i64>,
    ) -> Result<Option<Bytes>, StorageError> {
        let Some((disk, location)) = self.locate(id.0) else { return Ok(None) };
        location.read(&disk, id.0, revisions).inspect_err(|error| self.read_failed(id, error))
    }

    /// The verified pieces of a frame that hold `wanted`, which ascends. After `None` the caller
    /// reads the whole frame, which also reports any damage.
    pub(crate) fn read_pieces(
        &self,
        id: FrameId,
        wanted: &[RangeInclusive<Revision>],
    ) -> Option<Vec<Piece>> {
        self.locate(id.0)?.1.read_pieces(wanted)
    }

    /// A verified frame as it is stored; `None` if it is still queued, replaced or damaged.
    pub(crate) fn read_packed(&self, id: FrameId) -> Option<PackedBody> {
        let (disk, location) = self.locate(id.0)?;
        PackedBody::from_parts(location.read_parts(&disk, id.0).ok()??.1)
    }

    /// Whether a sealed segment awaits its index file, and the disk has room for it.
    pub fn needs_index(&self) -> bool {
        !self.is_tight() && self.shared().disk.read().segments().is_some_and(|it| it.needs_index())
    }

    pub(crate) fn write_index(&self, outline: segments::MakeOutline) {
        let segments = self.shared().disk.read().segments().cloned();
        if let Some(segments) = segments {
            segments.write_index(outline);
        }
    }

    fn locate(&self, id: u64) -> Option<(Arc<Disk>, FrameLocation)> {
        let disk = self.shared().disk.read();
        let location = self.shared().state.lock().get(&id).cloned()?;
        Some((Arc::clone(&disk), location))
    }

    // ---- both

    /// Calls `done` once everything that was queued before is durable.
    pub fn sync(&self, done: Completion) {
        self.push(Job::Sync(done));
    }

    /// Current sizes.
    pub fn usage(&self) -> Usage {
        let disk = Arc::clone(&self.shared().disk.read());
        Usage {
            frame_bytes: self.shared().frame_bytes.load(Ordering::Relaxed),
            file_bytes: disk.file_bytes()
                + disk.segments().map_or(0, |all| all.file_bytes())
                + self.shared().journal_usage.retained_bytes.load(Ordering::Relaxed),
        }
    }

    /// Current sizes of sled's file alone, which [`Self::relocate`] shrinks.
    pub fn db_usage(&self) -> Usage {
        let disk = Arc::clone(&self.shared().disk.read());
        Usage {
            frame_bytes: self.db_log_bytes() + self.shared().copied_bytes(&disk),
            file_bytes: disk.file_bytes(),
        }
    }

    /// Bytes of journals that hold nothing, and that [`Self::relocate`] frees too.
    pub fn spare_journal_bytes(&self) -> u64 {
        self.shared().journal_usage.surplus_bytes.load(Ordering::Relaxed)
    }

    fn has_segments(&self) -> bool {
        self.shared().disk.read().segments().is_some()
    }

    /// The writer's metrics.
    pub fn metrics(&self) -> Arc<EngineMetrics> {
        Arc::clone(&self.shared().metrics)
    }

    /// Counters of the state that is stored here.
    pub fn measures(&self) -> Arc<Measures> {
        Arc::clone(&self.shared().measures)
    }

    /// The error that took the store out of service, once there is one. The member must
    /// then leave service.
    pub fn failure(&self) -> tokio::sync::watch::Receiver<Option<StorageError>> {
        self.shared().failure.subscribe()
    }

    /// Takes the store out of service for a reason that was found elsewhere. Nothing is
    /// acknowledged after it. Damaged state is exempt after [`Self::tolerate_damage`].
    pub fn fail(&self, error: &StorageError) {
        self.distrust_index(error);
        if self.survives(error) {
            return;
        }
        self.shared().failure.send_if_modified(|failure| failure.replace(error.clone()).is_none());
    }

    /// Like [`Self::fail`], for a holder that must not keep the store open and locked.
    pub fn failure_reporter(&self) -> impl FnOnce(StorageError) + Send + use<> {
        let sender = self.shared().failure.clone();
        move |error| {
            sender.send_modify(|failure| _ = failure.get_or_insert(error));
        }
    }

    /// Drains the queue and stops the writer. The directory's lock is released when the last
    /// clone is dropped.
    pub fn close(&self) -> Result<(), StorageError> {
        if self.shared().is_open.load(Ordering::Relaxed)
            && !self.shared().queue.is_closed()
            && self.shared().failure.borrow().is_none()
            && let Err(ScrubError::Lost(error) | ScrubError::Postponed(error)) =
                self.restore_deleted()
        {
            tracing::warn!(%error, "cannot restore a deleted file");
        }
        self.shared().queue.close();
        if let Some(thread) = self.inner.thread.lock().take() {
            thread
                .join()
                .map_err(|_| StorageError::Assertion("the writer thread panicked".into()))?;
        }
        self.shared().failure.borrow().clone().map_or(Ok(()), Err)
    }

    /// Stored bytes of the log: what a purge can free. A journal with retained frames counts whole.
    pub fn log_bytes(&self) -> u64 {
        self.db_log_bytes() + self.shared().journal_usage.retained_bytes.load(Ordering::Relaxed)
    }

    fn db_log_bytes(&self) -> u64 {
        let log = self.shared().log.lock();
        log.frames.bytes() - log.frames.retained_bytes()
    }

    /// Whether [`Self::log_bytes`] still counts frames whose purge is queued. A frame that ends at
    /// the floor is no proof: a truncation can leave one.
    pub fn is_purging(&self) -> bool {
        let log = self.shared().log.lock();
        log.frames.front().zip(log.floor).is_some_and(|(frame, at)| frame.last.index < at.index)
    }

    /// Stored bytes of state frames.
    pub fn state_bytes(&self) -> u64 {
        self.shared().state_bytes()
    }

    /// How many log frames there are. Each takes some memory, however little it holds.
    pub fn log_frames(&self) -> usize {
        self.shared().log.lock().frames.len()
    }

    /// Bytes available on the directory's file system; `None` if unknown.
    pub fn free_bytes(&self) -> Option<u64> {
        self.shared().directory.free_bytes()
    }

    /// Bytes that will be free once only one Db remains, the store or its copy.
    pub fn eventual_free_bytes(&self) -> Option<u64> {
        let directory = &self.shared().directory;
        let other_dbs = directory.other_db_bytes(self.shared().disk.read().path());
        Some(directory.free_bytes()? + other_dbs)
    }

    /// The size and free space of that file system; `None` if unknown.
    pub fn space(&self) -> Option<Space> {
        disk_space(self.shared().directory.path())
    }

    /// Whether the disk is so full that writes which need space must be rejected, as of the last
    /// write.
    pub fn is_low(&self) -> bool {
        self.shared().disk_watch.is_low()
    }

    /// Whether the disk is low or will soon be, so that space should be reclaimed eagerly.
    pub fn is_tight(&self) -> bool {
        self.shared().disk_watch.spare_bytes().is_some()
    }

    /// The disk is low when less than this is free.
    pub fn low_bytes(&self, space: Space) -> u64 {
        let disk = Arc::clone(&self.shared().disk.read());
        space.low_with_copy(self.shared().copied_bytes(&disk))
    }

    /// Checks the free space, and replenishes the reserve and the headroom if possible.
    pub fn check_space(&self) {
        let shared = self.shared();
        if let Some(_nobody_needs_it) = shared.relocating.try_lock() {
            headroom::keep_reserve(shared.directory.path());
        }
        let disk = Arc::clone(&shared.disk.read());
        shared.fill_headroom(&disk);
        if self.is_tight() && shared.journal_usage.surplus_bytes.swap(0, Ordering::Relaxed) > 0 {
            self.sync(Box::new(drop));
        }
    }

    /// The storage format that a binary must know to open the directory now.
    pub fn format(&self) -> u32 {
        self.shared().directory.format().number()
    }

    /// The storage format that this process converts to, or stays at.
    pub fn target_format(&self) -> u32 {
        self.shared().directory.format().target() as u32
    }

    /// Whether new frames are compressed.
    pub fn compresses(&self) -> bool {
        self.shared().directory.format().compresses()
    }

    /// Whether the conversion to another storage format waits for [`Self::relocate`].
    pub fn needs_conversion(&self) -> bool {
        self.shared().directory.format().needs_conversion()
    }

    /// The budget `Options::memory_bytes` that the engine was opened with.
    pub fn memory_bytes(&self) -> u64 {
        self.shared().options.memory_bytes
    }

    /// Whether the engine was opened with `Options::any_order`.
    pub fn any_order(&self) -> bool {
        self.shared().options.any_order
    }

    /// The member directory.
    pub fn directory(&self) -> PathBuf {
        self.shared().directory.path().to_path_buf()
    }

    /// Records that the member directory was renamed to `path`. Call it at once, before any other
    /// use of the store.
    pub fn moved_to(&self, path: &Path) {
        let (shared, disk) = (self.shared(), self.shared().disk.read());
        shared.directory.moved_to(path);
        if let Some(segments) = disk.segments() {
            segments.moved_to(&shared.directory.segments(segments.number));
        }
        disk.moved_to(&shared.directory.db(shared.current_db.load(Ordering::Acquire)));
    }
}
