//! Point-in-time recovery: the state at a point, in a temporary file. Every byte is authenticated
//! before [`Archive::recover`] returns, so what follows cannot fail because of the store.

pub use super::history::TimedRecord;
pub use super::replay::Point;

use super::catalog::Window;
use super::compaction::{Compaction, Survivors};
use super::names::{Object, Timeline};
use super::replay::{Replay, Replayed};
use super::spool::Spool;
use super::{Archive, ArchiveError};
use crate::keys::{self, FoundKeys, KeysError};
use rusd_etcdfiles::bolt::DigestWriter;
use rusd_etcdfiles::bolt::read::{Database, Lock, ReadError};
use rusd_etcdfiles::bolt::write::WriteError;
use rusd_snapshot::contents::ContentsError;
use rusd_snapshot::export::{Export, ExportError, Exportable, StateSummary};
use rusd_storage::command::state::Image;
use rusd_storage::mvcc::in_range;
use rusd_storage::{LogPosition, Record};
use std::fs::File;
use std::io::BufWriter;
use std::os::fd::AsRawFd;
use std::path::Path;

const BUFFER_BYTES: usize = 256 << 10;

/// The state at a point. Its records and its image are the same from any base.
pub struct Recovered {
    /// The timeline that it is from.
    pub timeline: Timeline,
    /// The point, with the index of the base or of the last entry that changed anything but keys.
    pub point: Point,
    /// Everything but the keys, as a restore keeps it.
    pub image: Image,
    /// The base's Raft term.
    pub term: u64,
    records: Spool,
    survivors: Survivors,
}

impl Archive {
    /// Recovers a point of a window from `base`, with temporary files in `scratch`.
    ///
    /// # Errors
    /// An object is unreadable or corrupt, or `scratch` is full.
    pub fn recover(
        &self,
        window: &Window,
        base: &Object,
        point: Point,
        scratch: &Path,
    ) -> Result<Recovered, ArchiveError> {
        let failed = ArchiveError::file("write a temporary file in", scratch);
        let mut records = Spool::new(scratch).map_err(&failed)?;
        let Replayed { point, image, term } = Replay::new(self, window, base, point)?
            .compacted(scratch, &mut |record| records.add(record).map_err(&failed))?;
        let survivors = Survivors::default();
        Ok(Recovered { timeline: window.timeline, point, image, term, records, survivors })
    }
}

impl Window {
    /// The base to try after a recovery from `base` has failed. There is none if a segment is at
    /// fault, because an older base needs that too.
    pub fn fallback(&self, base: &Object, error: &ArchiveError) -> Option<&Object> {
        let older = self.bases.iter().take_while(|older| *older != base).last();
        older.filter(|_| error.object() == Some(&base.name()))
    }
}

impl Recovered {
    /// Roughly the size of the records.
    pub fn bytes(&self) -> u64 {
        self.records.bytes()
    }

    /// Compacts the state at its own revision.
    ///
    /// # Errors
    /// `scratch` is full.
    pub fn compact(&mut self, scratch: &Path) -> Result<(), ArchiveError> {
        let mut compaction = Compaction::new(self.point.revision, scratch)?;
        self.records().try_for_each(|record| compaction.add(&record?))?;
        self.survivors = compaction.finish()?;
        self.image.compact_revision = self.point.revision;
        Ok(())
    }

    /// The records, in revision order.
    pub fn records(&self) -> impl Iterator<Item = Result<Record, ContentsError>> {
        self.records
            .records()
            .filter(|record| record.as_ref().map_or(true, |record| self.survivors.contains(record)))
            .map(|record| record.map_err(|error| ReadError::from(error).into()))
    }

    /// Writes a snapshot file in etcd's format, which has no limits.
    ///
    /// # Errors
    /// Writing fails.
    pub fn write_snapshot(&self, out: &File) -> Result<(), ExportError> {
        self.export((b"\0", b"\0"), out)
    }

    /// Returns the live keys of a range, in key order.
    ///
    /// # Errors
    /// A temporary file in `scratch` can't be written.
    pub fn keys(&self, key: &[u8], end: &[u8], scratch: &Path) -> Result<FoundKeys, KeysError> {
        let exported = tempfile::tempfile_in(scratch)
            .map_err(|error| ExportError::Write(error.into()))
            .and_then(|file| self.export((key, end), &file).map(|()| file));
        let database = open_unnamed(&exported.map_err(|error| KeysError::Inspect(error.into()))?)?;
        let found = keys::in_database(database, key, end, 0)?;
        Ok(FoundKeys { revision: self.point.revision, ..found })
    }

    fn export(&self, range: (&[u8], &[u8]), out: &File) -> Result<(), ExportError> {
        let selection = Selection { state: self, image: self.image.clone(), range };
        let out = DigestWriter::new(BufWriter::with_capacity(BUFFER_BYTES, out));
        let sealed = Export::measure(selection, &|| true)?.write(out)?.seal();
        Ok(sealed.map(drop).map_err(WriteError::Io)?)
    }
}

/// A key range of a recovered state.
struct Selection<'a> {
    state: &'a Recovered,
    image: Image,
    range: (&'a [u8], &'a [u8]),
}

impl Exportable for Selection<'_> {
    fn image_mut(&mut self) -> &mut Image {
        &mut self.image
    }

    fn summary(&self) -> StateSummary<'_> {
        let Recovered { term, point, .. } = *self.state;
        let applied = LogPosition { term, index: point.index };
        StateSummary {
            image: &self.image,
            applied,
            finished_compaction: self.image.compact_revision,
        }
    }

    fn each_record(
        &self,
        visit: &mut dyn FnMut(&Record) -> Result<(), WriteError>,
    ) -> Result<(), ExportError> {
        for record in self.state.records() {
            let record = record?;
            // A placeholder has no key, but may hold the revision.
            if record.kv.key.is_empty() || in_range(&record.kv.key, self.range.0, self.range.1) {
                visit(&record)?;
            }
        }
        Ok(())
    }
}

/// Opens a database whose file has no name, and so is removed even if the process is killed.
fn open_unnamed(file: &File) -> Result<Database, ReadError> {
    Database::open(Path::new(&format!("/dev/fd/{}", file.as_raw_fd())), Lock::Shared)
}

#[cfg(test)]
mod tests;
