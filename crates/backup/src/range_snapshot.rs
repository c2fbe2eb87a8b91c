//! Writes a snapshot file from keys that were read through the client API. It has no history, users
//! or members.
//!
//! The keys arrive in key order, but a snapshot is in revision order. So they wait in a temporary
//! file, and only their revisions and offsets are sorted in memory.

use crate::continuous::segment::StoredRecord;
use prost::Message;
use rusd_etcdfiles::bolt::DigestWriter;
use rusd_etcdfiles::bolt::write::WriteError;
use rusd_snapshot::export::{Export, ExportError, Exportable, StateSummary};
use rusd_snapshot::import::placeholder_record;
use rusd_storage::command::state::{Image, Lease};
use rusd_storage::{KeyValue, LogPosition, Record, Revision};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const BUFFER_BYTES: usize = 256 << 10;

/// Where a key is in the temporary file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    mod_revision: i64,
    offset: u64,
    len: usize,
}

/// A snapshot whose keys are being collected.
pub struct RangeSnapshot {
    path: PathBuf,
    keys: BufWriter<File>,
    slots: Vec<Slot>,
}

impl RangeSnapshot {
    /// Begins a snapshot that will replace the file at `path`.
    ///
    /// # Errors
    /// Its directory is not writable, or something other than a file is there.
    pub fn create(path: &Path) -> io::Result<Self> {
        if std::fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other("it exists, and is not a regular file"));
        }
        let keys = BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(directory(path))?);
        Ok(Self { path: path.into(), keys, slots: Vec::new() })
    }

    /// Adds a key that has not been added before.
    ///
    /// # Errors
    /// The disk fails.
    pub fn add(&mut self, kv: KeyValue) -> io::Result<()> {
        let mod_revision = kv.mod_revision;
        let record = Record { revision: Revision::new(mod_revision, 0), tombstone: false, kv };
        let bytes = StoredRecord::from(record).encode_to_vec();
        let offset = self.slots.last().map_or(0, |last| last.offset + last.len as u64);
        self.slots.push(Slot { mod_revision, offset, len: bytes.len() });
        self.keys.write_all(&bytes)
    }

    /// Writes the file durably, and returns its size. Each lease comes with its TTL in seconds.
    ///
    /// # Errors
    /// The disk fails.
    pub fn finish(
        mut self,
        revision: i64,
        leases: impl Iterator<Item = (i64, i64)>,
    ) -> Result<u64, ExportError> {
        let failed = |error: io::Error| ExportError::Write(error.into());
        self.slots.sort_unstable();
        let lease = |(id, ttl_secs)| Lease { id, ttl_secs, ..Lease::default() };
        let state = SortedKeys {
            image: Image {
                leases: leases.map(lease).collect(),
                compact_revision: revision,
                ..Image::default()
            },
            keys: self.keys.into_inner().map_err(|error| failed(error.into_error()))?,
            slots: self.slots,
        };
        let directory = directory(&self.path);
        // Only its owner can read it.
        let file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
        let out = DigestWriter::new(BufWriter::with_capacity(BUFFER_BYTES, file.as_file()));
        Export::measure(state, &|| true)?.write(out)?.seal().map(drop).map_err(failed)?;
        file.as_file().sync_all().map_err(failed)?;
        let file = file.persist(&self.path).map_err(|error| failed(error.error))?;
        // Some file systems cannot sync a directory. There the file's sync commits the rename.
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.or_else(|_| file.sync_all()).map_err(failed)?;
        Ok(file.metadata().map_err(failed)?.len())
    }
}

fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

struct SortedKeys {
    image: Image,
    keys: File,
    slots: Vec<Slot>,
}

impl Exportable for SortedKeys {
    fn image_mut(&mut self) -> &mut Image {
        &mut self.image
    }

    fn summary(&self) -> StateSummary<'_> {
        let finished_compaction = self.image.compact_revision;
        StateSummary { image: &self.image, applied: LogPosition::default(), finished_compaction }
    }

    fn each_record(
        &self,
        visit: &mut dyn FnMut(&Record) -> Result<(), WriteError>,
    ) -> Result<(), ExportError> {
        let mut last = Revision::new(0, 0);
        for slot in &self.slots {
            let mut bytes = vec![0; slot.len];
            self.keys.read_exact_at(&mut bytes, slot.offset).map_err(WriteError::Io)?;
            let stored = StoredRecord::decode(bytes::Bytes::from(bytes));
            let record =
                Record::from(stored.map_err(|error| WriteError::Io(io::Error::other(error)))?);
            let sub = if slot.mod_revision == last.main { last.sub + 1 } else { 0 };
            last = Revision::new(slot.mod_revision, sub);
            visit(&Record { revision: last, ..record })?;
        }
        // `--bump-revision` counts from the last record, which must be at the source's revision.
        if last.main < self.image.compact_revision {
            visit(&placeholder_record(self.image.compact_revision))?;
        }
        Ok(())
    }
}
