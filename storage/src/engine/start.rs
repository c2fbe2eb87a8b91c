//! Crash recovery, write phase: repairs a verified store and starts its threads. Nothing in the
//! directory is overwritten or removed before this.

use super::disk::{INSERTED_BYTES_MIN, RingName, UNSYNCED_BYTES_MAX};
use super::entries::encode_position;
use super::headroom::{free_reserve, has_room, remove_hollow_reserve};
use super::replay::EarlierJournals;
use super::writer::Writer;
use super::{Engine, Recovered, checkpoint};
use crate::error::StorageError;
use crate::types::LogPosition;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{Builder, JoinHandle};

/// With less space than this a Db may not open.
const OPEN_BYTES: u64 = 8 << 20;
/// If less than this is free even without the reserve, the headroom is released too. The writer
/// reclaims what is left of it.
const FULL_BYTES: u64 = 1 << 20;

/// A store that was read and found intact. If this is dropped, its files stay as they are.
pub struct VerifiedStore {
    /// Readable already; queued jobs wait for [`Self::start`].
    pub engine: Engine,
    /// What was recovered, including the journal.
    pub recovered: Recovered,
    pub(super) writer: Writer,
    /// The floor, if it must rise past applied entries that were lost with a journal.
    pub(super) raised_floor: Option<LogPosition>,
    /// The slots that hold a crash's partial writes.
    pub(super) wiped: Vec<(RingName, u32)>,
    pub(super) journals: EarlierJournals,
}

impl VerifiedStore {
    /// Repairs partial writes, removes leftovers and starts the writer. With
    /// [`super::Options::read_only`] it does none of that.
    ///
    /// # Errors
    /// An I/O error.
    pub fn start(self) -> Result<(Engine, Recovered), StorageError> {
        let Self { engine, recovered, mut writer, raised_floor, wiped, journals } = self;
        let shared = engine.shared();
        let (directory, progress) = (&shared.directory, &shared.options.progress);
        if shared.options.read_only {
            shared.queue.close();
            progress.end();
            return Ok((engine, recovered));
        }
        progress.begin("opening the data file", 0, 0);
        directory.remove_others(Some(shared.current_db.load(Ordering::Acquire)))?;
        if let Some(segments) = writer.disk.segments() {
            segments.repair(writer.disk.was_closed())?;
        }
        remove_hollow_reserve(directory.path());
        // sled writes a small file when it opens a Db.
        if !has_room(directory.path(), OPEN_BYTES) {
            free_reserve(directory.path());
        }
        if !has_room(directory.path(), FULL_BYTES) {
            writer.disk.release_preallocated();
        }
        directory.format().begin_conversion(directory.path())?;
        writer.disk.make_writable(&shared.options)?;
        if let Some(segments) = writer.disk.segments() {
            // Its share of the headroom, before the Db takes all that a full disk has left.
            segments.reserve(&[])?;
        }
        if let Some(floor) = raised_floor {
            writer.disk.put_meta("floor", &encode_position(floor))?;
            writer.disk.sync()?;
        }
        for slots in wiped.chunks(UNSYNCED_BYTES_MAX / INSERTED_BYTES_MIN) {
            slots.iter().try_for_each(|(ring, slot)| writer.disk.mark(*ring, *slot))?;
            writer.disk.sync()?;
        }
        writer.raise_watermark();
        let handover = journals.hand_over(directory.path(), &mut writer)?;
        *engine.inner.thread.lock() = Some(spawn(writer)?);
        handover.finish(&engine)?;
        shared.is_open.store(true, Ordering::Relaxed);
        progress.end();
        Ok((engine, recovered))
    }
}

/// Starts the writer thread, and the checkpoint thread, which exits with it.
fn spawn(writer: Writer) -> Result<JoinHandle<()>, StorageError> {
    let no_thread = |task| {
        move |error: std::io::Error| StorageError::NoThread { task, detail: error.to_string() }
    };
    let [shared, for_checkpoints, for_writer] = [(); 3].map(|()| Arc::clone(&writer.shared));
    let checkpoints = Builder::new()
        .name("rusd-checkpoint".into())
        .spawn(move || checkpoint::run(&for_checkpoints));
    let checkpoints = checkpoints.map_err(no_thread("checkpoints"))?;
    let thread = Builder::new().name("rusd-writer".into()).spawn(move || {
        writer.run();
        for_writer.checkpoints.stop();
        let _ = checkpoints.join();
    });
    thread.inspect_err(|_| shared.checkpoints.stop()).map_err(no_thread("writer"))
}
