//! Key-value separation: in format 3 the state frames are in append-only segment files.
//!
//! The manifest (`manifest.rs`) is stored in sled, and alone decides what the state is. A *commit*
//! syncs the segments and then writes a new manifest, so recovery finds the state as of some
//! commit, and never ahead of the log.
//!
//! | step | happens only after |
//! |---|---|
//! | a manifest lists a record | the record and its file's name are durable |
//! | the log is purged | a manifest that covers it is inserted |
//! | a segment is unlinked | a manifest without it is durable |
//!
//! A freed frame stays in its segment until all others there are freed or moved (`reclaim.rs`).

mod correct;
mod index;
mod manifest;
mod record;
mod recover;
mod scrub;

pub use correct::correct_flipped_bits;
pub use index::{IndexedFrame, MakeOutline, remove as remove_index};
pub use manifest::{Entry as ManifestEntry, decode as decode_manifest};
pub use record::{EXTENSION, PREFIX_BYTES, Record, file_name};
pub use recover::FoundFrame;

use super::Options;
use super::blocks::BlockMap;
use super::body::StoredPart;
use super::files::{
    allocate, disable_copy_on_write, failed, is_out_of_space, keep_owner, open_directory,
    sync_concurrently, sync_open_directory, truncate_gradually,
};
use super::frame::Header;
use super::space::free_bytes;
use super::store_path::StorePath;
use crate::error::StorageError;
use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use record::SegmentFile;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

/// The key of a Db that holds the number of its segment directory.
pub const KEY: &str = "segments";
/// Each segment takes a file descriptor, so new ones grow to this share of the state.
const STATE_DIVISOR: u64 = 32;
/// They grow by at most this factor, so that the survivors of one fit on a low disk.
const GROWTH_MAX: u64 = 8;
/// The disk starts on a record of this size at once. A commit then has little left to write, and so
/// delays small writes less.
const EAGER_RECORD_BYTES: usize = 256 << 10;
/// btrfs keeps a shorter file in its metadata, where it cannot grow into its preallocated blocks.
const BTRFS_BYTES_MIN: u64 = 8 << 10;

/// The segments of one state. Only the inserting thread changes them.
pub struct Segments {
    /// The number of the directory.
    pub number: u64,
    path: Arc<StorePath>,
    options: Options,
    /// Never locked during I/O.
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// By number. Only the last one is appended to.
    segments: BTreeMap<u64, Segment>,
    /// Where the preallocated blocks of the last one end.
    allocated: u64,
    /// Uncompressed bytes appended since the last commit; `None` if nothing has changed.
    uncommitted: Option<u64>,
    /// Bytes appended since the last sync or write-back.
    dirty_bytes: u64,
    /// The directory, while a name in it is not durable. It is opened with the segment, so that a
    /// commit needs neither a free descriptor nor its path.
    unsynced_directory: Option<File>,
}

struct Segment {
    file: Arc<SegmentFile>,
    bytes: u64,
    live_bytes: u64,
    /// CRC-32C of the prefixes of its records, which tells it from another file of this name.
    checksum: u32,
    /// The id of each record's frame, unless it is freed.
    frames: Vec<Option<u64>>,
    is_synced: bool,
    /// It has an index file, or has had its attempt at one.
    is_index_settled: bool,
}

enum Unsynced {
    Segment(Arc<SegmentFile>),
    Directory(File),
}

/// How full a segment is.
#[derive(Clone, Copy, Debug)]
pub struct SegmentUsage {
    pub number: u64,
    pub live_bytes: u64,
    pub dead_bytes: u64,
}

/// The segments that a new manifest omits.
#[derive(Default)]
pub struct DeadSegments(Vec<Arc<SegmentFile>>);

impl Segments {
    fn new(number: u64, path: &Path, options: &Options) -> Self {
        let path = Arc::new(StorePath::new(path));
        Self { number, path, options: options.clone(), table: Mutex::default() }
    }

    /// Creates the directory with one empty segment. The caller syncs its parent.
    pub fn create(number: u64, path: &Path, options: &Options) -> Result<Self, StorageError> {
        fs::create_dir(path).map_err(failed("create", path))?;
        keep_owner(path);
        let segments = Self::new(number, path, options);
        segments.add_segment(1, 0).map_err(failed("create a segment in", path))?;
        Ok(segments)
    }

    /// Records a rename of the directory.
    pub fn moved_to(&self, path: &Path) {
        self.path.moved_to(path);
    }

    /// Makes sure that [`Self::append`] has disk space for these parts; false if the disk is full.
    pub fn reserve(&self, parts: &[StoredPart]) -> Result<bool, StorageError> {
        let smallest = self.options.segment_bytes;
        if self.table.lock().is_last_full(smallest) {
            self.seal()?;
        }
        let (file, end) = self.table.lock().end();
        let available = self.table.lock().allocated.saturating_sub(end);
        let needed = record::encoded_len(parts);
        // What lies ahead serves deletions on a disk that others have filled.
        if available >= needed + smallest / 4 {
            return Ok(true);
        }
        let sizes = [needed + smallest / 2, needed];
        let got = sizes.into_iter().find(|bytes| self.allocate(&file.file, end, *bytes).is_ok());
        let available = available.max(got.unwrap_or(0));
        self.table.lock().allocated = end + available;
        Ok(available >= needed)
    }

    fn allocate(&self, file: &File, end: u64, bytes: u64) -> io::Result<()> {
        match allocate(file, end, bytes) {
            // No preallocation on this file system, so rely on free space.
            Err(error) if !is_out_of_space(&error) => match free_bytes(&self.path) {
                Some(free) if free < bytes => Err(io::ErrorKind::StorageFull.into()),
                _ => Ok(()),
            },
            result => result,
        }
    }

    /// Starts a new segment. Without disk space or a file descriptor the last one goes on growing.
    pub fn seal(&self) -> Result<(), StorageError> {
        let (last, end) = self.table.lock().end();
        match self.add_segment(last.number + 1, self.options.segment_bytes / 2) {
            // This frees the preallocated blocks.
            Ok(()) => last.file.set_len(end).or_else(ignore_shortage),
            // The scrub restores a deleted directory. An exit would free the only copy.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => ignore_shortage(error),
        }
        .map_err(failed("create a segment in", &self.path))
    }

    fn add_segment(&self, number: u64, allocated: u64) -> io::Result<()> {
        let path = self.path.join(record::file_name(number));
        let mut options = File::options();
        let file =
            options.read(true).write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        if disable_copy_on_write(&file) {
            file.set_len(BTRFS_BYTES_MIN)?;
        }
        keep_owner(&path);
        if allocated > 0 {
            // A failed preallocation keeps the blocks that it got.
            self.allocate(&file, 0, allocated).inspect_err(|_| _ = file.set_len(0))?;
        }
        let directory = open_directory(&self.path)?;
        let file = SegmentFile { number, file, directory: Arc::clone(&self.path) };
        let mut table = self.table.lock();
        table.segments.insert(number, Segment::new(file));
        table.allocated = allocated;
        table.unsynced_directory = directory;
        table.uncommitted.get_or_insert(0);
        Ok(())
    }

    /// Appends a frame or run. It is readable at once, and durable after a commit.
    pub fn append(&self, header: Header, parts: &[StoredPart]) -> Result<Record, StorageError> {
        self.limit_dirty_pages()?;
        let (file, end) = self.table.lock().end();
        let id = header.id;
        let bytes = record::encode(header, file.number, parts);
        file.file.write_all_at(&bytes, end).map_err(|error| file.failed("write", error))?;
        if bytes.len() >= EAGER_RECORD_BYTES && !self.options.without_sync {
            rusd_sys::system().start_write_back(&file.file);
        }
        let saved: usize = parts.iter().map(StoredPart::saved_bytes).sum();
        let mut table = self.table.lock();
        *table.uncommitted.get_or_insert(0) += (bytes.len() + saved) as u64;
        table.dirty_bytes += bytes.len() as u64;
        let segment = table.segment_of(&file);
        assert_eq!(segment.bytes, end, "two threads have appended to a segment");
        segment.is_synced = false;
        let record = segment.next_record(*bytes.first_chunk().expect("a record has a frame"));
        segment.push(&record, Some(id));
        Ok(record)
    }

    /// Keeps the commit after a large batch short. A disk with little bandwidth would otherwise
    /// take so long for it that it counts as hung.
    fn limit_dirty_pages(&self) -> Result<(), StorageError> {
        let mut table = self.table.lock();
        if table.dirty_bytes < self.options.segment_bytes || self.options.without_sync {
            return Ok(());
        }
        table.dirty_bytes = 0;
        let files = table.unsynced_files();
        drop(table);
        files.iter().try_for_each(|file| {
            rusd_sys::system().write_back(&file.file).map_err(|error| file.failed("sync", error))
        })
    }

    /// The block map of a body that is stored as `parts`.
    pub fn map_blocks(&self, parts: &[StoredPart], body: &[u8]) -> BlockMap {
        BlockMap::new(parts, &(self.options.marks)(body))
    }

    /// Frees a frame as of the next commit.
    pub fn free(&self, record: &Record) {
        let mut table = self.table.lock();
        table.uncommitted.get_or_insert(0);
        let segment = table.segment_of(&record.file);
        assert!(segment.frames[record.ordinal].take().is_some(), "{record:?} was freed twice");
        segment.live_bytes = segment.live_bytes.strict_sub(record.bytes);
    }

    /// Whether anything has changed since the last commit.
    pub fn has_changed(&self) -> bool {
        self.table.lock().uncommitted.is_some()
    }

    /// Whether a commit is due. That bounds what a restart applies again.
    /// It comes early at the end of a segment, so that the next one syncs only one file.
    pub fn is_commit_due(&self) -> bool {
        let table = self.table.lock();
        let smallest = self.options.segment_bytes;
        table.uncommitted
            >= Some(if table.is_last_full(smallest) { smallest / 8 } else { smallest })
    }

    /// Makes the records and names durable. After an error the segments must not be used again,
    /// because the kernel reports it only once.
    pub fn sync(&self) -> Result<(), StorageError> {
        let mut table = self.table.lock();
        let directory = table.unsynced_directory.take();
        table.dirty_bytes = 0;
        let files = table.unsynced_files().into_iter().map(Unsynced::Segment);
        let unsynced: Vec<Unsynced> = files.chain(directory.map(Unsynced::Directory)).collect();
        drop(table);
        if let Some(faults) = &self.options.faults {
            for file in &unsynced {
                let Unsynced::Segment(file) = file else { continue };
                faults.before_sync().map_err(|error| file.failed("sync", error))?;
            }
        }
        if !self.options.without_sync {
            sync_concurrently(&unsynced, |file| match file {
                Unsynced::Segment(it) => {
                    it.file.sync_data().map_err(|error| it.failed("sync", error))
                }
                Unsynced::Directory(it) => {
                    sync_open_directory(it).map_err(failed("sync", &self.path))
                }
            })?;
        }
        for segment in self.table.lock().segments.values_mut() {
            segment.is_synced = true;
        }
        Ok(())
    }

    /// Syncs the records, and returns the manifest that lists them.
    pub fn commit(&self) -> Result<(Bytes, DeadSegments), StorageError> {
        self.sync()?;
        let mut table = self.table.lock();
        let last = table.end().0.number;
        let dead = table.segments.extract_if(..last, |_, segment| segment.live_bytes == 0);
        let dead = dead.map(|(_, segment)| segment.file).collect();
        table.uncommitted = None;
        Ok((manifest::encode(table.segments.values()), DeadSegments(dead)))
    }

    /// The segments, oldest first.
    pub fn usage(&self) -> Vec<SegmentUsage> {
        let of = |segment: &Segment| SegmentUsage {
            number: segment.file.number,
            live_bytes: segment.live_bytes,
            dead_bytes: segment.bytes - segment.live_bytes,
        };
        self.table.lock().segments.values().map(of).collect()
    }

    /// How many bytes can be appended without new blocks.
    pub fn preallocated_bytes(&self) -> u64 {
        let table = self.table.lock();
        table.allocated.saturating_sub(table.end().1)
    }

    /// The size of all files.
    pub fn file_bytes(&self) -> u64 {
        self.table.lock().bytes()
    }

    /// The ids of the frames in a segment.
    pub fn frames_in(&self, number: u64) -> Vec<u64> {
        let table = self.table.lock();
        let frames = table.segments.get(&number).into_iter().flat_map(|segment| &segment.frames);
        frames.flatten().copied().collect()
    }
}

impl Table {
    /// The last segment, and its length.
    fn end(&self) -> (Arc<SegmentFile>, u64) {
        let last = self.segments.values().next_back().expect("the last segment is never removed");
        (Arc::clone(&last.file), last.bytes)
    }

    fn bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    fn unsynced_files(&self) -> Vec<Arc<SegmentFile>> {
        let unsynced = self.segments.values().filter(|segment| !segment.is_synced);
        unsynced.map(|segment| Arc::clone(&segment.file)).collect()
    }

    fn is_last_full(&self, smallest: u64) -> bool {
        self.end().1 >= (self.bytes() / STATE_DIVISOR).clamp(smallest, smallest * GROWTH_MAX)
    }

    fn segment_of(&mut self, file: &Arc<SegmentFile>) -> &mut Segment {
        let segment = self.segments.get_mut(&file.number);
        segment.filter(|segment| Arc::ptr_eq(&segment.file, file)).expect("the segment is in use")
    }
}

impl Segment {
    fn new(file: SegmentFile) -> Self {
        let file = Arc::new(file);
        Self {
            file,
            bytes: 0,
            live_bytes: 0,
            checksum: 0,
            frames: Vec::new(),
            is_synced: false,
            is_index_settled: false,
        }
    }

    fn next_record(&self, prefix: [u8; record::PREFIX_BYTES]) -> Record {
        let bytes = prefix.as_slice().get_u64_le();
        let file = Arc::clone(&self.file);
        Record { file, offset: self.bytes, bytes, ordinal: self.frames.len(), prefix }
    }

    fn push(&mut self, record: &Record, frame: Option<u64>) {
        self.bytes += record.bytes;
        self.live_bytes += frame.map_or(0, |_| record.bytes);
        self.checksum = crc32c::crc32c_append(self.checksum, &record.prefix);
        self.frames.push(frame);
    }
}

impl DeadSegments {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Unlinks the files. The manifest must be durable.
    pub fn remove(self) {
        for file in self.0 {
            let path = file.path();
            // It must stay intact while it has readers, or if someone has moved it away.
            let unused = Arc::into_inner(file).filter(|_| path.exists());
            unused.into_iter().for_each(|file| truncate_gradually(&file.file));
            remove_index(&path);
            remove_file(&path);
        }
    }
}

fn remove_file(path: &Path) {
    if let Err(error) = fs::remove_file(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove an unused segment; the next start retries");
    }
}

fn ignore_shortage(error: io::Error) -> io::Result<()> {
    let lacks_descriptor = matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE));
    if lacks_descriptor || is_out_of_space(&error) { Ok(()) } else { Err(error) }
}
