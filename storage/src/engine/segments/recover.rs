//! Crash recovery of the segments. Everything that the manifest lists must be there and intact.
//! Whatever else is there was never committed, or is freed, and is removed after verification.

use super::index::{self, IndexedFrame};
use super::manifest::{self, Entry};
use super::record::{self, PREFIX_BYTES, Record, SegmentFile};
use super::{BTRFS_BYTES_MIN, Segment, Segments, remove_file};
use crate::engine::Options;
use crate::engine::body::StoredPart;
use crate::engine::files::{disable_copy_on_write, failed, sync_directory};
use crate::engine::frame::Header;
use crate::error::StorageError;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

/// At most this much of a segment's blocks belongs to the file system's own structures.
const EXTENT_TREE_BYTES: u64 = 128 << 10;

/// A live frame.
pub enum FoundFrame {
    Read(Header, Vec<StoredPart>),
    Indexed(IndexedFrame),
}

type Visit<'a> = &'a mut dyn FnMut(&Record, FoundFrame) -> Result<(), StorageError>;

impl Segments {
    /// Verifies the segments of a manifest, and passes each live frame to `visit`. Writes nothing.
    /// With `uses_indexes`, a valid index file stands in for its segment.
    pub fn open(
        number: u64,
        path: &Path,
        manifest: &[u8],
        options: &Options,
        uses_indexes: bool,
        visit: Visit<'_>,
    ) -> Result<Self, StorageError> {
        let entries = manifest::decode(manifest)
            .ok_or_else(|| damaged(path, "the manifest cannot be decoded".into()))?;
        let total = entries.iter().map(|entry| entry.bytes).fold(0, u64::saturating_add);
        options.progress.begin("reading the data and building the index of keys", 0, total);
        let segments = Self::new(number, path, options);
        let mut done = 0;
        let last = entries.last().map(|entry| entry.number);
        for entry in entries {
            // A crash may have undone the sealing of the last segment, which then grows again.
            let uses_index = uses_indexes && Some(entry.number) != last;
            let segment = scan(segments.open_file(&entry)?, &entry, uses_index, visit)?;
            segments.table.lock().segments.insert(entry.number, segment);
            done += entry.bytes;
            options.progress.reached(done, entry.bytes);
        }
        Ok(segments)
    }

    fn open_file(&self, entry: &Entry) -> Result<SegmentFile, StorageError> {
        let path = self.path.join(record::file_name(entry.number));
        let file = match File::options().read(true).write(!self.options.read_only).open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(damaged(&path, "it is missing".into()));
            }
            opened => opened.map_err(failed("open", &path))?,
        };
        let length = file.metadata().map_err(failed("read", &path))?.len();
        if length < entry.bytes {
            let detail = format!("it is truncated to {length} of {} bytes", entry.bytes);
            return Err(damaged(&path, detail));
        }
        Ok(SegmentFile { number: entry.number, file, directory: Arc::clone(&self.path) })
    }

    /// Removes what the manifest does not list, which must be durable. Unless the Db
    /// `was_closed` in this place, the rest may be a fresh copy, and is synced.
    pub fn repair(&self, was_closed: bool) -> Result<(), StorageError> {
        for entry in fs::read_dir(&**self.path).into_iter().flatten().flatten() {
            let path = entry.path();
            let number = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok());
            let Some(number) = number else { continue };
            let has_index = self.table.lock().segments.get(&number).map(|it| it.is_index_settled);
            if path.extension().is_some_and(|it| it == index::EXTENSION) {
                if has_index != Some(true) {
                    index::remove(&path);
                }
            } else if has_index.is_none() && path.to_string_lossy().ends_with(record::EXTENSION) {
                remove_file(&path);
            }
        }
        let (last, end) = self.table.lock().end();
        let is_padded = end < BTRFS_BYTES_MIN && disable_copy_on_write(&last.file);
        let end = if is_padded { BTRFS_BYTES_MIN } else { end };
        if last.file.metadata().map_err(|error| last.failed("read", error))?.len() > end {
            last.file.set_len(end).map_err(|error| last.failed("truncate", error))?;
            // The kernel may still have to report a failed write of the part that is gone.
            if let Err(error) = last.file.sync_data() {
                tracing::warn!(path = %last.path().display(), %error, "a disk write failed before this start; continuing with the data on disk");
            }
        }
        // XFS and btrfs refuse to preallocate these blocks again on a full disk.
        let blocks = last.file.metadata().map_or(0, |metadata| metadata.blocks());
        self.table.lock().allocated = (blocks * 512).saturating_sub(EXTENT_TREE_BYTES);
        if was_closed {
            return Ok(());
        }
        self.table.lock().segments.values_mut().for_each(|segment| segment.is_synced = false);
        self.sync()?;
        sync_directory(&self.path).map_err(failed("sync", &self.path))
    }
}

fn scan(
    file: SegmentFile,
    entry: &Entry,
    uses_index: bool,
    visit: Visit<'_>,
) -> Result<Segment, StorageError> {
    let indexed = uses_index.then(|| index::load(&file, entry)).flatten();
    let is_index_settled = indexed.is_some();
    let mut indexed = indexed.into_iter().flatten();
    let mut segment = Segment { is_synced: true, is_index_settled, ..Segment::new(file) };
    let file = Arc::clone(&segment.file);
    for is_live in &entry.is_live {
        let possible = PREFIX_BYTES as u64..=entry.bytes - segment.bytes;
        let (mut prefix, frame) = indexed.next().unwrap_or_default();
        if !is_index_settled && !possible.is_empty() {
            let read = file.file.read_exact_at(&mut prefix, segment.bytes);
            read.map_err(|error| file.failed("read", error))?;
        }
        let record = segment.next_record(prefix);
        if !possible.contains(&record.bytes) {
            return Err(record.damaged("its length is impossible"));
        }
        if !is_live {
            segment.push(&record, None);
        } else if let Some(frame) = frame {
            segment.push(&record, Some(frame.id.0));
            visit(&record, FoundFrame::Indexed(frame))?;
        } else {
            // An index lacks a frame whose freeing a crash has undone.
            let (header, parts) = record.read()?;
            segment.push(&record, Some(header.id));
            visit(&record, FoundFrame::Read(header, parts))?;
        }
    }
    if (segment.bytes, segment.checksum) != (entry.bytes, entry.checksum) {
        return Err(damaged(&file.path(), "its checksum does not match the manifest".into()));
    }
    Ok(segment)
}

fn damaged(path: &Path, detail: String) -> StorageError {
    StorageError::Damaged { path: path.into(), what: "state segment".into(), detail }
}
