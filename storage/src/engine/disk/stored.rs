//! Read-only access to an existing Db, for verification before sled opens it. A newly created Db
//! skips this phase.

use super::synced::Synced;
use super::{Disk, RingName};
use crate::engine::body::StoredPart;
use crate::engine::files::failed;
use crate::engine::frame::{self, Header};
use crate::engine::sled_reader::{DEFAULT_TREE, SledReader};
use crate::engine::{Options, journal, page_cache, readable};
use crate::error::StorageError;
use std::collections::HashMap;
use std::fs::OpenOptions;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

/// The files of a Db, as they were found.
pub struct ReadOnlyDb {
    pub reader: SledReader,
    pub synced: Synced,
    /// The values of [`Disk::put_meta`], not verified yet.
    meta: HashMap<Vec<u8>, Vec<u8>>,
    /// Slot, offset in the file and length of each frame, by ring and in the order of slots. A scan
    /// finds them.
    frames: [OnceLock<Vec<(u32, u64, usize)>>; 2],
}

/// A frame that a scan has verified.
pub struct ScannedFrame {
    pub header: Header,
    pub body: StoredPart,
}

impl Disk {
    /// Opens the Db at `path` for reading. Unless [`Options::read_only`] is set, it ensures that
    /// reads return durable data, since later writes build on it.
    pub fn open(path: &Path, options: &Options) -> Result<Self, StorageError> {
        let file_path = path.join("db");
        // Linux reports writeback errors to each descriptor open at the time, so keep this one.
        let file = OpenOptions::new()
            .read(true)
            .write(!options.read_only)
            .open(&file_path)
            .map_err(failed("open", &file_path))?;
        if !options.read_only {
            page_cache::sync_and_invalidate(&file, path).map_err(failed("sync", &file_path))?;
            readable::check(&file).map_err(failed("read", &file_path))?;
        }
        let mut disk = Self::new(path, file, options);
        disk.check_no_blobs()?;
        let (reader, mut meta) = (SledReader::open(path)?, HashMap::new());
        reader.scan(DEFAULT_TREE, |key, value| {
            meta.insert(key.to_vec(), value.bytes.to_vec());
            Ok(())
        })?;
        *disk.stored.get_mut() = Some(ReadOnlyDb {
            reader,
            synced: Synced::read(path)?,
            meta,
            frames: Default::default(),
        });
        Ok(disk)
    }

    fn observe_sequence(&self, sequence: u64, is_data: bool) {
        self.sequence.fetch_max(sequence, Ordering::Relaxed);
        if is_data {
            self.data_sequence.fetch_max(sequence, Ordering::Relaxed);
        }
    }

    /// Reads what `put_meta` wrote in an earlier run.
    pub fn get_meta(&self, key: &str) -> Result<Option<Vec<u8>>, StorageError> {
        let stored = self.stored.read();
        let Some(bytes) = stored.as_ref().and_then(|stored| stored.meta.get(key.as_bytes())) else {
            return Ok(None);
        };
        let intact = bytes
            .split_first_chunk::<4>()
            .filter(|(sum, rest)| u32::from_le_bytes(**sum) == crc32c::crc32c(rest));
        let Some((sequence, value)) = intact.and_then(|(_, rest)| rest.split_first_chunk::<8>())
        else {
            let detail = "its checksum does not match".into();
            return Err(StorageError::Damaged {
                path: self.file_path(),
                what: format!("key {key}"),
                detail,
            });
        };
        self.observe_sequence(u64::from_le_bytes(*sequence), key != journal::KEY);
        Ok(Some(value.to_vec()))
    }

    /// The last slot of a ring, for progress reporting; 0 if there is none.
    pub fn last_slot(&self, ring: RingName) -> Result<u32, StorageError> {
        let last = self
            .stored
            .read()
            .as_ref()
            .map_or(Ok(None), |stored| stored.reader.last_key(ring.tree()))?;
        Ok(last.and_then(|key| <[u8; 4]>::try_from(key).ok()).map_or(0, u32::from_be_bytes))
    }

    /// Passes every slot to `visit` in slot order: its verified frame, or `None` for a free slot.
    pub fn scan(
        &self,
        ring: RingName,
        mut visit: impl FnMut(u32, Option<ScannedFrame>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let stored = self.stored.read();
        let Some(stored) = stored.as_ref() else { return Ok(()) };
        let mut frames = Vec::new();
        stored.reader.scan(ring.tree(), |key, value| {
            let slot = <[u8; 4]>::try_from(key).map(u32::from_be_bytes).map_err(|_| {
                StorageError::Damaged {
                    path: self.file_path(),
                    what: format!("key of the {ring:?} ring"),
                    detail: "not a slot number".into(),
                }
            })?;
            if let Some(sequence) = frame::decode_marker(&value.bytes) {
                self.observe_sequence(sequence, true);
                return visit(slot, None);
            }
            let (header, body) = frame::decode(&value.bytes)
                .map_err(|bad| self.damaged(ring, slot, bad.to_string()))?;
            self.observe_sequence(frame::sequence(&value.bytes), true);
            frames.push((slot, value.offset, value.bytes.len()));
            visit(slot, Some(ScannedFrame { header, body }))
        })?;
        stored.frames[ring as usize].get_or_init(|| frames);
        Ok(())
    }

    /// The frame that the scan has found in a slot, not verified again.
    pub(super) fn stored_value(
        &self,
        ring: RingName,
        slot: u32,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        let stored = self.stored.read();
        let Some((stored, frames)) =
            stored.as_ref().and_then(|stored| Some((stored, stored.frames[ring as usize].get()?)))
        else {
            return Ok(None);
        };
        let found = frames.binary_search_by_key(&slot, |frame| frame.0).ok().map(|at| frames[at]);
        found.map(|(_, offset, bytes)| stored.reader.value(offset, bytes)).transpose()
    }
}
