//! Durability wrapper around one sled Db. We call fdatasync ourselves, limit the bytes inserted
//! between two calls, insert only plain values, and never let sled create blob files. Only one
//! thread inserts: the writer thread, or the one that receives a snapshot.
//!
//! An existing Db is opened in two steps: read-only and without sled (`disk/stored.rs`), then by
//! sled once it is verified (`disk/writable.rs`).
//!
//! sled treats everything after the first unreadable byte of the newest segments as a torn write.
//! After a bit flip or a truncation that would silently drop acknowledged data. So every insertion
//! carries a *sequence* number, and the file `SYNCED` holds the newest one known to be durable
//! (`disk/synced.rs`). A Db whose newest insertion is older than that is corrupt.

mod stored;
pub(super) mod synced;
mod watchdog;
mod writable;

pub use stored::ScannedFrame;
#[cfg(test)]
pub use writable::open_unlocked;

use super::body::{StoredPart, decode_body};
use super::files::{allocate, failed};
use super::frame::Header;
use super::journal;
use super::page_cache;
use super::segments::{self, Segments};
use super::sled_reader::SEGMENT_BYTES;
use super::store_path::StorePath;
use super::uncached::{ScrubError, check_name};
use super::{FRAME_BYTES_MAX, Faults, Options, frame};
use crate::error::StorageError;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use stored::ReadOnlyDb;
use writable::Writable;

/// How many bytes may be inserted after an fdatasync, or after [`Disk::needs_sync`] has said no.
/// With the pages that sled rewrites, they fill at most one of its segments.
pub const UNSYNCED_BYTES_MAX: usize = SEGMENT_BYTES / 5;
/// The least that an insertion counts towards that limit: sled rewrites a leaf of large values
/// after ten changes in it, however small they are.
pub const INSERTED_BYTES_MIN: usize = 8 << 10;
/// How many slots are created at a time. A tree whose keys exist in advance is already split, which
/// keeps its leaves small.
const SLOTS_STEP: u32 = 256;
/// The directory is searched for blob files once in this many syncs.
const BLOB_CHECK_SYNCS: u64 = 4096;

/// Only one slot in this many is used, and the others stay empty for ever. A leaf of sled has 9 to
/// 16 keys, and each of sled's 256 cache shards keeps at least one leaf, whatever its budget. With
/// every slot in use a leaf held 9 frames, and the cache took 130 MB (measured over 9,000 frames of
/// 64 KiB: 283 MB at 1, 60 MB at 8, 42 MB at 16).
const SLOT_SPACING: u32 = 8;
/// Number of dummy lookups per 64 KiB of a frame that was used. A sled cache shard evicts only
/// after 64 accesses, which is seven frames written or 32 read. The lookups, about 0.4 us each,
/// trigger eviction sooner: the 60 MB above drop to 28, and neither a LIST nor startup leaves
/// hundreds of megabytes in the cache.
const EVICTION_TOUCHES: usize = 40;
const _: () = assert!(FRAME_BYTES_MAX <= SEGMENT_BYTES / 72);

/// One of the two trees, each of which is used as a ring of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingName {
    /// The Raft log.
    Log,
    /// The state.
    State,
}

impl RingName {
    fn tree(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::State => "state",
        }
    }
}

/// An opened Db with its two rings.
pub struct Disk {
    path: StorePath,
    /// Read-only access to an existing Db until sled opens it.
    stored: RwLock<Option<ReadOnlyDb>>,
    writable: OnceLock<Writable>,
    file: File,
    without_sync: bool,
    faults: Option<Arc<dyn Faults>>,
    /// Sequence number of the last insertion. Only the inserting thread changes it.
    sequence: AtomicU64,
    /// The same without insertions of the journal's key, which earlier releases don't read.
    data_sequence: AtomicU64,
    syncs: AtomicU64,
    /// The segment of sled's log in which the last sync ended; `u64::MAX` before the first.
    synced_segment: AtomicU64,
    /// Whether a sync has failed.
    sync_failed: AtomicBool,
    ahead: Preallocation,
    /// In format 3 these hold the state frames, and the state ring holds only their manifest.
    pub segments: OnceLock<Arc<Segments>>,
    /// The id and the slots of that manifest.
    pub manifest: Mutex<Option<(u64, Vec<u32>)>>,
}

/// The blocks preallocated past the end of the file, as of the last check.
#[derive(Default)]
struct Preallocation {
    /// The file's length. sled truncates it occasionally, which also frees these blocks.
    length: AtomicU64,
    /// End of the preallocation if the block count does not reflect it, as on a compressing file
    /// system; otherwise 0.
    uncounted: AtomicU64,
}

/// The slots of one ring that may be overwritten. The inserting thread owns them.
#[derive(Default)]
pub struct Slots {
    free: VecDeque<u32>,
    made: u32,
}

impl Slots {
    /// Registers an existing slot during recovery.
    pub fn found(&mut self, slot: u32, is_free: bool) {
        self.made = self.made.max(slot + 1);
        if is_free {
            self.release(slot);
        }
    }

    /// The slot that the next frame will reuse, if any is free.
    pub fn next_free(&self) -> Option<u32> {
        self.free.front().copied()
    }

    /// Returns a slot to the free list. The spacer slots are never handed out.
    pub fn release(&mut self, slot: u32) {
        assert!(slot < self.made, "slot {slot} is freed, and {} exist", self.made);
        if slot.is_multiple_of(SLOT_SPACING) {
            self.free.push_back(slot);
        }
    }
}

impl Disk {
    fn new(path: &Path, file: File, options: &Options) -> Self {
        Self {
            path: StorePath::new(path),
            stored: RwLock::default(),
            writable: OnceLock::new(),
            file,
            without_sync: options.without_sync,
            faults: options.faults.clone(),
            sequence: AtomicU64::new(0),
            data_sequence: AtomicU64::new(0),
            syncs: AtomicU64::new(0),
            synced_segment: AtomicU64::new(u64::MAX),
            sync_failed: AtomicBool::new(false),
            ahead: Preallocation::default(),
            segments: OnceLock::new(),
            manifest: Mutex::default(),
        }
    }

    fn writable(&self) -> &Writable {
        self.writable.get().expect("nothing is written before the Db is verified")
    }

    fn check_no_blobs(&self) -> Result<(), StorageError> {
        let blobs = self.path.join("blobs");
        match fs::read_dir(&blobs).map(Iterator::count) {
            Ok(0) | Err(_) => Ok(()),
            Ok(count) => Err(StorageError::Damaged {
                path: blobs,
                what: "blob files".into(),
                detail: format!("{count} files that are never synced"),
            }),
        }
    }

    /// The segments, if the Db has format 3.
    pub fn segments(&self) -> Option<&Arc<Segments>> {
        self.segments.get()
    }

    /// Gives a new Db format 3. It is complete after a commit.
    pub fn attach(&self, segments: Arc<Segments>) -> Result<(), StorageError> {
        self.put_meta(segments::KEY, &segments.number.to_le_bytes())?;
        assert!(self.segments.set(segments).is_ok(), "the Db has segments already");
        Ok(())
    }

    /// Whether the last process that used this very file has shut down cleanly.
    pub fn was_closed(&self) -> bool {
        page_cache::was_closed(&self.file, &self.path)
    }

    /// Closes the Db and returns its data file.
    pub fn into_file(self) -> File {
        self.file
    }

    /// The directory of the Db.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Records a rename of the directory. sled does not use the path once its file is open.
    pub fn moved_to(&self, path: &Path) {
        self.path.moved_to(path);
    }

    /// The file in which sled keeps all data.
    pub fn file_path(&self) -> PathBuf {
        self.path.join("db")
    }

    /// Checks that a restart would find that file.
    pub fn check_name(&self) -> Result<(), ScrubError> {
        check_name(&self.file, &self.file_path())
    }

    /// The position in sled's log of the last byte that it has written to the file.
    pub fn stable_lsn(&self) -> u64 {
        u64::try_from(self.writable().db.context.pagecache.log.stable_offset()).unwrap_or(0)
    }

    /// The journal that the writable Db names now.
    pub fn journal(&self) -> Option<journal::JournalRef> {
        let read = guarded(&self.path, "read of a key", || self.writable().db.get(journal::KEY));
        // A checksum and a sequence number come first.
        journal::JournalRef::decode(read.ok()??.get(12..)?)?
    }

    fn ring(&self, ring: RingName) -> &sled::Tree {
        match ring {
            RingName::Log => &self.writable().log,
            RingName::State => &self.writable().state,
        }
    }

    fn next_sequence(&self) -> u64 {
        let next = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        self.data_sequence.store(next, Ordering::Relaxed);
        next
    }

    /// Inserts a frame into a free slot. The caller counts bytes and syncs.
    pub fn insert(
        &self,
        ring: RingName,
        slots: &mut Slots,
        header: &Header,
        body: &StoredPart,
    ) -> Result<u32, StorageError> {
        let slot = self.free_slot(ring, slots)?;
        self.overwrite(ring, slot, header, body)?;
        Ok(slot)
    }

    fn free_slot(&self, ring: RingName, slots: &mut Slots) -> Result<u32, StorageError> {
        if let Some(slot) = slots.free.pop_front() {
            return Ok(slot);
        }
        let first = slots.made.next_multiple_of(SLOT_SPACING);
        for slot in slots.made..first + SLOTS_STEP {
            self.mark(ring, slot)?;
            slots.found(slot, slot > first);
        }
        Ok(first)
    }

    /// Writes a frame into the slot it already has.
    pub fn overwrite(
        &self,
        ring: RingName,
        slot: u32,
        header: &Header,
        body: &StoredPart,
    ) -> Result<(), StorageError> {
        self.put(
            ring,
            slot,
            &frame::encode(header, self.next_sequence(), body),
            "insert of a frame",
        )
    }

    /// Writes the marker of a free slot. The slot is handed out again only after the caller has
    /// released it to `Slots`.
    pub fn mark(&self, ring: RingName, slot: u32) -> Result<(), StorageError> {
        self.put(ring, slot, &frame::marker(self.next_sequence()), "insert of a marker")
    }

    fn put(&self, ring: RingName, slot: u32, value: &[u8], what: &str) -> Result<(), StorageError> {
        assert!(value.len() <= 2 * FRAME_BYTES_MAX, "{} bytes are no frame", value.len());
        let tree = self.ring(ring);
        guarded(&self.path, what, || {
            tree.insert(slot.to_be_bytes(), value)?;
            force_eviction(tree, slot, value.len())
        })
    }

    /// The frame in a slot, verified. `None` for a free or absent slot.
    fn read(
        &self,
        ring: RingName,
        slot: u32,
    ) -> Result<Option<(Header, StoredPart)>, StorageError> {
        let value = match self.writable.get() {
            None => self.stored_value(ring, slot)?.map(Bytes::from),
            Some(_) => guarded(&self.path, "read of a frame", || {
                let value = self.ring(ring).get(slot.to_be_bytes())?.map(Bytes::from_owner);
                force_eviction(self.ring(ring), slot, value.as_ref().map_or(0, Bytes::len))?;
                Ok(value)
            })?,
        };
        value
            .filter(|value| frame::decode_marker(value).is_none())
            .map(|value| frame::decode(&value))
            .transpose()
            .map_err(|bad| self.damaged(ring, slot, bad.to_string()))
    }

    /// The whole body of a frame or run; `None` if the slots hold something else by now.
    pub fn read_run(
        &self,
        ring: RingName,
        id: u64,
        slots: &[u32],
    ) -> Result<Option<Bytes>, StorageError> {
        let Some((_, parts)) = self.read_parts(ring, id, slots)? else { return Ok(None) };
        decode_body(parts).map(Some).ok_or_else(|| self.undecodable(ring, slots[0]))
    }

    /// Like [`Self::read_run`], but as it is stored.
    pub fn read_parts(
        &self,
        ring: RingName,
        id: u64,
        slots: &[u32],
    ) -> Result<Option<(Header, Vec<StoredPart>)>, StorageError> {
        let mut first = None;
        let mut parts = Vec::with_capacity(slots.len());
        for (part, slot) in slots.iter().enumerate() {
            let Some((header, body)) = self.read(ring, *slot)? else { return Ok(None) };
            if header.id != id
                || header.part as usize != part
                || header.parts as usize != slots.len()
            {
                return Ok(None);
            }
            first.get_or_insert(header);
            parts.push(body);
        }
        Ok(first.map(|header| (header, parts)))
    }

    /// The error for a frame that has a valid checksum, but cannot be decompressed.
    pub fn undecodable(&self, ring: RingName, slot: u32) -> StorageError {
        self.damaged(ring, slot, "it cannot be decompressed".into())
    }

    /// An error that names the damaged file, ring and slot.
    pub fn damaged(&self, ring: RingName, slot: u32, detail: String) -> StorageError {
        StorageError::Damaged {
            path: self.file_path(),
            what: format!("frame in slot {slot} of the {ring:?} ring"),
            detail,
        }
    }

    /// Stores a small value, such as the vote or the floor, with a checksum of its own.
    pub fn put_meta(&self, key: &str, value: &[u8]) -> Result<(), StorageError> {
        let sequence = if key == journal::KEY {
            self.sequence.fetch_add(1, Ordering::Relaxed) + 1
        } else {
            self.next_sequence()
        };
        let mut bytes = vec![0; 4];
        bytes.extend_from_slice(&sequence.to_le_bytes());
        bytes.extend_from_slice(value);
        let checksum = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        guarded(&self.path, "insert of a key", || self.writable().db.insert(key, bytes).map(drop))
    }

    /// Makes sled write its buffer, and returns [`Self::stable_lsn`]. Nothing becomes durable.
    fn flush(&self) -> Result<u64, StorageError> {
        guarded(&self.path, "flush", || {
            // sled reads its current buffer without pinning it, and another thread that makes sled
            // write may replace the buffer meanwhile.
            let _pinned = sled::pin();
            self.writable().db.flush().map(|_| self.stable_lsn())
        })
    }

    /// Whether a sync must precede the next [`UNSYNCED_BYTES_MAX`] bytes.
    ///
    /// Once sled writes segment `n` of its log, it takes segment `n - 2` for durable, and may
    /// overwrite or truncate the old copies of the pages there. So its log may run at most one
    /// segment ahead of the one in which the last sync ended.
    pub fn needs_sync(&self) -> Result<bool, StorageError> {
        let next_segment = (self.flush()? + 1) / SEGMENT_BYTES as u64;
        Ok(next_segment != self.synced_segment.load(Ordering::Relaxed))
    }

    /// The segment of sled's log in which the last sync ended, if there was one.
    pub fn synced_segment(&self) -> Option<u64> {
        Some(self.synced_segment.load(Ordering::Relaxed)).filter(|it| *it != u64::MAX)
    }

    /// The kernel may have dropped pages then, so no later sync proves anything.
    pub fn has_failed_sync(&self) -> bool {
        self.sync_failed.load(Ordering::Relaxed)
    }

    /// Makes everything inserted so far durable, unless [`Options::without_sync`] forbids it.
    pub fn sync(&self) -> Result<(), StorageError> {
        if let Some(faults) = &self.faults {
            faults.before_sync().map_err(failed("sync", &self.path))?;
        }
        let flushed = self.flush()?;
        if !self.without_sync {
            self.file
                .sync_data()
                .inspect_err(|_| self.sync_failed.store(true, Ordering::Relaxed))
                .map_err(failed("sync", &self.file_path()))?;
        }
        self.synced_segment.store(flushed / SEGMENT_BYTES as u64, Ordering::Relaxed);
        let count = self.syncs.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_multiple_of(BLOB_CHECK_SYNCS) { self.check_no_blobs() } else { Ok(()) }
    }

    /// Suppresses sled's final sync after a failed one, because it would panic. The process is
    /// about to exit.
    pub fn abandon(&self) {
        if self.sync_failed.load(Ordering::Relaxed) {
            std::mem::forget(self.writable().db.clone());
        }
    }

    /// Records a clean shutdown for the next start. Call it right after a sync.
    pub fn record_clean_shutdown(&self) {
        if !self.without_sync {
            page_cache::record_clean_shutdown(&self.file, &self.path);
        }
    }

    /// How many bytes the file can grow without new blocks.
    pub fn preallocated_bytes(&self) -> u64 {
        let Ok(file) = self.file.metadata() else { return 0 };
        let (length, blocks) = (file.len(), file.blocks() * 512);
        if length < self.ahead.length.swap(length, Ordering::Relaxed) {
            self.ahead.uncounted.store(0, Ordering::Relaxed);
        }
        self.ahead.uncounted.load(Ordering::Relaxed).max(blocks).saturating_sub(length)
    }

    /// Preallocates blocks past the end of the file without changing its length.
    pub fn preallocate(&self, bytes: u64) -> std::io::Result<()> {
        let end = self.file.metadata()?.len();
        allocate(&self.file, end, bytes)?;
        // Counted blocks are not remembered: sled may truncate and regrow the file between checks.
        let are_counted = self.file.metadata()?.blocks() * 512 >= end + bytes;
        self.ahead.uncounted.store(if are_counted { 0 } else { end + bytes }, Ordering::Relaxed);
        Ok(())
    }

    /// Frees the preallocated blocks, except those up to the end of sled's last segment: it writes
    /// them when it opens, and another process might take them first.
    pub fn release_preallocated(&self) {
        let released = self.file.metadata().and_then(|file| {
            let kept = file.len().next_multiple_of(SEGMENT_BYTES as u64);
            // Only the second call truncates. ext4 reuses the blocks after its next commit.
            self.file.set_len(kept)?;
            self.file.set_len(kept)?;
            self.file.sync_all()
        });
        if let Err(error) = released {
            tracing::debug!(%error, "cannot release the headroom");
        }
    }

    /// Size of sled's file.
    pub fn file_bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |metadata| metadata.len())
    }
}

/// Makes sled's cache evict a frame that was just used. It is rarely needed again soon, but sled
/// keeps it until its next eviction pass.
fn force_eviction(tree: &sled::Tree, slot: u32, bytes: usize) -> sled::Result<()> {
    let touches = EVICTION_TOUCHES * bytes / FRAME_BYTES_MAX;
    (0..touches).try_for_each(|_| tree.contains_key(slot.to_be_bytes()).map(drop))
}

/// Runs a sled call and turns its errors and panics into a `StorageError`.
fn guarded<T>(
    path: &Path,
    what: &str,
    call: impl FnOnce() -> sled::Result<T>,
) -> Result<T, StorageError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(sled::Error::Io(error))) => Err(failed("use", &path.join("db"))(error)),
        Ok(Err(error)) => Err(StorageError::Damaged {
            path: path.join("db"),
            what: what.into(),
            detail: error.to_string(),
        }),
        Err(_) => Err(StorageError::Damaged {
            path: path.join("db"),
            what: what.into(),
            detail: "sled panicked".into(),
        }),
    }
}
