//! Moves all that counts into a new file while the store is in use, since sled's file hardly
//! ever gets smaller.
//!
//! Frames are copied as they are, ids included, by whoever asked for it; the writer thread goes on
//! meanwhile. So a first pass misses what was written during it, and keeps what was freed. Each
//! further pass makes up for the one before, until little is missing. The writer thread makes the
//! last pass itself, between two jobs, and then names the copy in the pointer. Until then the old
//! file is the store, and a failure of the copy costs nothing.

use super::disk::{Disk, RingName};
use super::files::empty_gently;
use super::headroom::free_reserve;
use super::journal::{self, Journal};
use super::log::LogFrame;
use super::space::free_bytes;
use super::state::{Incoming, Ready, Stored};
use super::writer::{Writer, encode_position};
use super::{Engine, Shared};
use crate::error::StorageError;
use crate::measure::Stopwatch;
use std::collections::{HashMap, HashSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// When a pass has copied no more bytes than this, the writer thread can make the next one.
const SETTLED_BYTES: u64 = 1 << 20;
/// How many passes are made at most. Who writes faster than this thread copies would otherwise keep
/// it busy for ever.
const PASSES_MAX: usize = 12;
/// After so many passes the copying thread doesn't rest any more.
const PATIENT_PASSES: usize = 4;
/// If the last pass has copied more than this, the writer thread would hold up everybody
/// with the next one.
const MISSING_BYTES_MAX: u64 = 16 << 20;
/// After this many bytes the copying thread rests.
const BATCH_BYTES: u64 = 2 << 20;
/// A copy is given up when less than this is left on the disk, which others fill, too.
const FREE_BYTES_MIN: u64 = 2 << 20;

/// A file that was just made is larger than its frames by about this much.
const LOOSE_BYTES: u64 = 16 << 20;

/// Called after each part of the work with the time that it took; it may sleep, so that
/// others get the disk.
pub type Rest<'a> = &'a dyn Fn(Duration);

/// A copy of the current Db.
pub struct Copied {
    incoming: Incoming,
    /// The log frames of the copy, by their ids; their slots are those of the copy.
    log: HashMap<u64, LogFrame>,
    /// The number of the Db that is copied.
    of: u64,
}

/// What a pass did since it last rested.
struct Pass<'a> {
    directory: &'a Path,
    rest: Rest<'a>,
    watch: Stopwatch,
    batch: u64,
    bytes: u64,
}

impl Pass<'_> {
    fn copied(&mut self, bytes: u64) -> Result<(), StorageError> {
        self.bytes += bytes;
        self.batch += bytes;
        if self.batch >= BATCH_BYTES {
            if free_bytes(self.directory).is_some_and(|free| free < FREE_BYTES_MIN) {
                return Err(full(self.directory, "others have filled the disk meanwhile".into()));
            }
            (self.rest)(self.watch.elapsed());
            (self.batch, self.watch) = (0, Stopwatch::start());
        }
        Ok(())
    }
}

fn full(directory: &Path, detail: String) -> StorageError {
    StorageError::Io { action: "defragment", path: directory.to_path_buf(), detail }
}

impl Engine {
    /// Copies all that counts into a new file, goes on with that and removes the old one. It blocks
    /// the caller, but nobody else: `rest` says how much of the time this thread may use.
    ///
    /// # Errors
    /// The disk has no room for a copy, or it failed. The store goes on as before, unless
    /// [`Engine::failure`] says otherwise.
    pub fn relocate(&self, rest: Rest<'_>) -> Result<(), StorageError> {
        let shared = self.shared();
        let before = shared.current_db.load(Ordering::Acquire);
        let _alone = shared.relocating.lock();
        if shared.current_db.load(Ordering::Acquire) != before && !self.is_loose() {
            // Who had the lock has done it.
            return Ok(());
        }
        self.make_room_for_a_copy()?;
        let (of, old) = {
            // Both change with this lock held.
            let disk = shared.disk.read();
            (shared.current_db.load(Ordering::Acquire), Arc::clone(&disk))
        };
        let mut copy = Copied { incoming: self.begin_install()?, log: HashMap::new(), of };
        let missing = copy.catch_up_by_passes(shared, &old, rest)?;
        if missing > MISSING_BYTES_MAX {
            return Err(StorageError::Abandoned("more is written than can be copied meanwhile"));
        }
        copy.incoming.finish()?;
        let moved = self.go_on_in(copy);
        // Closing and removing a large file takes long, so the writer thread leaves
        // both to this one. While somebody still reads the old file it must stay whole.
        if let Some(old) = Arc::into_inner(old).filter(|_| moved.is_ok()) {
            empty_gently(&old.into_file());
        }
        moved.and(shared.directory.remove_partial(|| shared.current_db.load(Ordering::Acquire)))
    }
}

impl Engine {
    /// How many bytes of free space are lacking for a copy of the store.
    pub fn lacks_for_a_copy(&self) -> u64 {
        let used = self.usage().frame_bytes;
        self.space().map_or(0, |space| (used + used / 4 + space.beside_a_copy()).saturating_sub(space.free))
    }

    /// Whether a copy would be much smaller.
    fn is_loose(&self) -> bool {
        let usage = self.usage();
        usage.file_bytes > usage.frame_bytes / 4 * 5 + LOOSE_BYTES
    }

    fn make_room_for_a_copy(&self) -> Result<(), StorageError> {
        let reserve = self.space().map_or(0, |space| space.reserve());
        let directory = self.shared().directory.path();
        if (1..=reserve).contains(&self.lacks_for_a_copy()) {
            free_reserve(directory);
        }
        match self.lacks_for_a_copy() {
            0 => Ok(()),
            bytes => Err(full(directory, format!("a smaller copy lacks {} MiB of free space", (bytes >> 20) + 1))),
        }
    }
}

impl Copied {
    /// Makes passes until little is missing. Returns the bytes that the last one has copied.
    fn catch_up_by_passes(&mut self, shared: &Shared, disk: &Disk, rest: Rest<'_>) -> Result<u64, StorageError> {
        let mut copied = 0;
        for pass in 0..PASSES_MAX {
            let rest = if pass < PATIENT_PASSES { rest } else { &|_| () };
            copied = self.catch_up(shared, disk, rest)?;
            if copied <= SETTLED_BYTES {
                break;
            }
        }
        Ok(copied)
    }

    /// Copies what the copy lacks and frees what the store has freed. Returns the number
    /// of bytes copied.
    fn catch_up(&mut self, shared: &Shared, disk: &Disk, rest: Rest<'_>) -> Result<u64, StorageError> {
        let mut pass = Pass { directory: shared.directory.path(), rest, watch: Stopwatch::start(), batch: 0, bytes: 0 };
        self.catch_up_log(shared, disk, &mut pass)?;
        self.catch_up_state(shared, disk, &mut pass)?;
        Ok(pass.bytes)
    }

    fn catch_up_log(&mut self, shared: &Shared, disk: &Disk, pass: &mut Pass<'_>) -> Result<(), StorageError> {
        let frames: Vec<LogFrame> = shared.log.lock().frames.iter().cloned().collect();
        let same = |copied: &LogFrame, frame: &LogFrame| copied.first == frame.first && copied.last == frame.last;
        let current: HashMap<u64, &LogFrame> = frames.iter().map(|frame| (frame.id, frame)).collect();
        let gone: Vec<u64> =
            self.log.values().filter(|had| !current.get(&had.id).is_some_and(|now| same(had, now))).map(|had| had.id).collect();
        for id in gone {
            if let Some(frame) = self.log.remove(&id) {
                self.incoming.free(RingName::Log, &frame.slots)?;
            }
        }
        for frame in &frames {
            if !self.log.contains_key(&frame.id)
                && let Some(slots) = self.copy(disk, RingName::Log, frame.id, &frame.slots, Some(frame))?
            {
                self.log.insert(frame.id, LogFrame { slots, ..frame.clone() });
                pass.copied(frame.bytes)?;
            }
        }
        Ok(())
    }

    fn catch_up_state(&mut self, shared: &Shared, disk: &Disk, pass: &mut Pass<'_>) -> Result<(), StorageError> {
        // Only ids are gathered with the lock held, for who applies entries needs it, too.
        let mut ids: Vec<u64> = shared.state.lock().keys().copied().collect();
        ids.sort_unstable();
        let current: HashSet<u64> = ids.iter().copied().collect();
        let gone: Vec<u64> = self.incoming.states.keys().filter(|id| !current.contains(id)).copied().collect();
        for id in gone {
            if let Some(Stored::Slots { slots, .. }) = self.incoming.states.remove(&id) {
                self.incoming.free(RingName::State, &slots)?;
            }
        }
        for id in ids {
            if self.incoming.states.contains_key(&id) {
                continue;
            }
            // What is still queued is written by a later job, or found by the next pass.
            let Some(Stored::Slots { slots, bytes }) = shared.state.lock().get(&id).cloned() else { continue };
            if let Some(slots) = self.copy(disk, RingName::State, id, &slots, None)? {
                self.incoming.states.insert(id, Stored::Slots { slots, bytes });
                pass.copied(bytes)?;
            }
        }
        Ok(())
    }

    /// Copies a frame or run. `None` if it was freed or changed meanwhile, which the
    /// next pass finds.
    fn copy(
        &mut self,
        disk: &Disk,
        ring: RingName,
        id: u64,
        slots: &[u32],
        log: Option<&LogFrame>,
    ) -> Result<Option<Vec<u32>>, StorageError> {
        let mut copied = Vec::with_capacity(slots.len());
        for (part, slot) in slots.iter().enumerate() {
            let found = disk.read(ring, *slot)?.filter(|(header, ..)| {
                let same = log.is_none_or(|frame| header.span.first == frame.first && header.span.last == frame.last);
                header.id == id && header.part as usize == part && header.parts as usize == slots.len() && same
            });
            let Some((mut header, value, at)) = found else {
                self.incoming.free(ring, &copied)?;
                return Ok(None);
            };
            // What the frame has replaced isn't in the copy.
            header.replaced = Vec::new();
            copied.push(self.incoming.insert(ring, &header, &value[at..])?);
        }
        Ok(Some(copied))
    }
}

impl Writer {
    /// Makes the last pass and goes on with the copy. The outer error ends the store's service;
    /// with the inner one it goes on with the old file.
    pub(super) fn move_to(&mut self, mut copy: Copied) -> Result<Result<(), StorageError>, StorageError> {
        if copy.of != self.shared.current_db.load(Ordering::Acquire) {
            return Ok(Err(StorageError::Abandoned("a snapshot was installed meanwhile")));
        }
        self.step("move: begun")?;
        let (shared, disk, of) = (Arc::clone(&self.shared), Arc::clone(&self.disk), copy.of);
        let copied = copy.catch_up(&shared, &disk, &|_| ()).and_then(|_| copy.incoming.reserve(&shared));
        let ready = match copied.and_then(|()| self.complete(copy)) {
            Ok(ready) => ready,
            Err(error) => return Ok(Err(error)),
        };
        let (Ready { disk, states, number, slots, log_slots, unsynced, live }, frames) = ready;
        self.step("move: synced")?;
        if let Err(error) = shared.directory.point_to(number) {
            // Without room for the pointer's new content the old one stands, and so
            // does the old file.
            return if shared.directory.names(of) { Ok(Err(error)) } else { Err(error) };
        }
        self.step("move: pointed")?;
        self.journal.iter_mut().for_each(Journal::begin_anew);
        (self.disk, self.state_slots, self.log_slots, self.unsynced) = (disk, slots, log_slots, unsynced);
        shared.become_current(number, Arc::clone(&self.disk), states, frames, None);
        drop(live);
        self.step("move: done")?;
        Ok(Ok(()))
    }

    /// Gives the copy what isn't in frames, and makes it durable.
    fn complete(&self, copy: Copied) -> Result<(Ready, VecDeque<LogFrame>), StorageError> {
        let Copied { incoming, mut log, .. } = copy;
        let frames: Vec<u64> = self.shared.log.lock().frames.iter().map(|frame| frame.id).collect();
        let missing = || StorageError::Abandoned("a frame of the log is missing in the copy");
        let frames = frames.iter().map(|id| log.remove(id).ok_or_else(missing)).collect::<Result<VecDeque<LogFrame>, _>>()?;
        let written = |(id, stored): (&u64, &Stored)| matches!(stored, Stored::Slots { .. }).then_some(*id);
        if self.shared.state.lock().iter().filter_map(written).any(|id| !incoming.states.contains_key(&id)) {
            return Err(StorageError::Abandoned("a frame of the state is missing in the copy"));
        }
        let mut ready = incoming.into_ready()?;
        if let Some(vote) = &self.vote {
            ready.disk.put_meta("vote", vote)?;
        }
        if let Some(floor) = self.floor {
            ready.disk.put_meta("floor", &encode_position(floor))?;
        }
        if let Some(journal) = &self.journal {
            ready.disk.put_meta(journal::KEY, &journal.next_mark())?;
        }
        ready.disk.sync()?;
        ready.disk.raise_watermark();
        ready.unsynced = 0;
        Ok((ready, frames))
    }
}
