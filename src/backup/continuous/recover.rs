//! Point-in-time recovery: a base plus the changes up to a point, in temporary files. Every byte is
//! authenticated before [`Archive::recover`] returns, so what follows can no longer fail because of
//! the store.

use super::base::open_unnamed;
use super::catalog::Window;
use super::names::{Object, Timeline};
use super::segment::{SegmentHead, StoredRecord};
use super::{Archive, ArchiveError};
use crate::backup::contents::{self, ContentsError};
use crate::backup::export::{Export, ExportError, Exportable, StateSummary};
use crate::backup::keys::{self, FoundKeys, KeysError};
use prost::Message;
use rusd_etcdfiles::bolt::DigestWriter;
use rusd_etcdfiles::bolt::read::{Database, ReadError};
use rusd_etcdfiles::bolt::write::WriteError;
use rusd_storage::apply::replay;
use rusd_storage::command::LIMITS_SINCE;
use rusd_storage::command::state::{Change, Image, Lease};
use rusd_storage::mvcc::in_range;
use rusd_storage::{LogPosition, Record};
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

const BUFFER_BYTES: usize = 256 << 10;
/// Free space is checked each time that the changes have grown by this much.
const SPACE_CHECK_BYTES: u64 = 64 << 20;

/// A point in a window: the keys at `revision`, and all else up to the entry `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The revision.
    pub revision: i64,
    /// The log index. Entries after the revision's last one never count, however large it is.
    pub index: u64,
}

impl Point {
    fn includes(&self, index: u64, revision: i64) -> bool {
        index <= self.index && revision <= self.revision
    }
}

/// A change of a key, with the time by which it was applied.
pub type TimedRecord = (Record, Option<i64>);

/// The state at a point.
pub struct Recovered {
    /// The timeline that it is from.
    pub timeline: Timeline,
    /// The point, with the index of the last entry that changed anything but keys.
    pub point: Point,
    /// Everything but the keys, as a restore keeps it.
    pub image: Image,
    /// The base's Raft term.
    pub term: u64,
    /// The base's compact revision: later compactions have removed no record here.
    compacted: i64,
    base: Database,
    /// The records after the base, each after its length.
    tail: File,
}

impl Window {
    /// The newest base that is not after a point of this window.
    pub fn base_for(&self, point: Point) -> &Object {
        let fits = |base: &&Object| point.includes(base.cut.position.index, base.cut.revision);
        self.bases.iter().rfind(fits).unwrap_or(&self.bases[0])
    }

    /// The segments between a base and a point.
    pub fn segments_for(&self, base: &Object, point: Point) -> Vec<Object> {
        let mut revision = base.cut.revision;
        let is_needed = |segment: &&Object| {
            std::mem::replace(&mut revision, segment.cut.revision) <= point.revision
                && segment.from().index < point.index
        };
        self.changes_after(base.cut.position).take_while(is_needed).copied().collect()
    }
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
        let (head, database) = self.download_base(base, scratch)?;
        let image = head.image.unwrap_or_default();
        let (index, revision) = (base.cut.position.index, base.cut.revision);
        let failed = ArchiveError::file("write a temporary file in", scratch);
        let mut recovered = Recovered {
            timeline: window.timeline,
            point: Point { revision, index },
            compacted: image.compact_revision,
            image: restorable(replay(image, &[])?),
            term: head.term,
            base: database,
            tail: tempfile::tempfile_in(scratch).map_err(failed)?,
        };
        self.advance(&mut recovered, &window.segments_for(base, point), point, scratch)?;
        Ok(recovered)
    }

    /// Applies the segments that follow a recovered base, up to `point`.
    pub(super) fn advance(
        &self,
        state: &mut Recovered,
        segments: &[Object],
        point: Point,
        scratch: &Path,
    ) -> Result<(), ArchiveError> {
        let failed = ArchiveError::file("write a temporary file in", scratch);
        let mut tail = BufWriter::with_capacity(BUFFER_BYTES, &state.tail);
        let (mut changes, mut encoded, mut unchecked) = (Vec::new(), Vec::new(), 0);
        let mut image = Ok(std::mem::take(&mut state.image));
        let mut on_head = |head: &SegmentHead| {
            let wanted = head.changes.iter().filter(|at| point.includes(at.index, at.revision));
            // A decoded delta would keep its whole chunk of the segment in memory.
            changes.extend(wanted.map(|at| Change { delta: at.delta.to_vec().into(), ..*at }));
            state.point.index = changes.last().map_or(state.point.index, |change| change.index);
            // A replay costs as much as the image is large, so it waits for as many changes.
            if let Ok(before) = &mut image
                && changes.len() > before.leases.len().max(1 << 16)
            {
                image = replay(std::mem::take(before), &std::mem::take(&mut changes));
            }
        };
        let mut spool = |_: &SegmentHead, record: Record| {
            if record.revision.main <= point.revision {
                encoded.clear();
                let stored = StoredRecord::from(record);
                encoded.extend((stored.encoded_len() as u32).to_be_bytes());
                stored.encode(&mut encoded).expect("a vector grows");
                tail.write_all(&encoded).map_err(&failed)?;
                unchecked += encoded.len() as u64;
            }
            if unchecked > SPACE_CHECK_BYTES {
                self.check_space(scratch, std::mem::take(&mut unchecked))?;
            }
            Ok(true)
        };
        self.read_segments(segments, state.point.revision, &mut on_head, &mut spool)?;
        tail.flush().map_err(&failed)?;
        drop(tail);
        state.image = restorable(replay(image?, &changes)?);
        state.point.revision = point.revision;
        Ok(())
    }

    /// Passes the changes of keys after `revision` to `visit`, until it returns false.
    ///
    /// # Errors
    /// A segment is unreadable or corrupt.
    pub fn changes_after(
        &self,
        window: &Window,
        revision: i64,
        visit: &mut dyn FnMut(TimedRecord) -> bool,
    ) -> Result<(), ArchiveError> {
        let segments: Vec<Object> =
            window.changes_after(window.start().position).copied().collect();
        let first = segments.partition_point(|segment| segment.cut.revision <= revision);
        let before = segments[..first].last().map_or(window.start(), |segment| segment.cut);
        self.read_segments(&segments[first..], before.revision, &mut |_| {}, &mut |head, record| {
            let main = record.revision.main;
            let sample = head.times.get(head.times.partition_point(|at| at.revision < main));
            Ok(main <= revision || visit((record, sample.map(|sample| sample.time_ms))))
        })
    }
}

/// Removes what belongs to the old cluster's log and members' disks. Leases get their whole TTL.
pub(super) fn restorable(image: Image) -> Image {
    let reset = |lease: &Lease| Lease { remaining_ttl_secs: 0, granted: 0, ..*lease };
    let mut leases: Vec<Lease> = image.leases.iter().map(reset).collect();
    leases.sort_unstable_by_key(|lease| lease.id.cast_unsigned());
    let oldest_reader = if image.limits.is_empty() { 0 } else { LIMITS_SINCE };
    Image { leases, alarms: Vec::new(), oldest_reader, ..image }
}

impl Recovered {
    /// The size of the temporary files.
    pub fn bytes(&self) -> u64 {
        self.base.bytes() + self.tail.metadata().map_or(0, |metadata| metadata.len())
    }

    /// The records from `revision` on, in order.
    ///
    /// # Errors
    /// A temporary file is unreadable.
    pub fn records_from(
        &self,
        revision: i64,
    ) -> Result<impl Iterator<Item = Result<Record, ContentsError>>, ContentsError> {
        let mut tail = BufReader::with_capacity(BUFFER_BYTES, FileReader(&self.tail, 0));
        let tail = std::iter::from_fn(move || read_record(&mut tail).transpose())
            .filter(move |record| record.as_ref().map_or(true, |at| at.revision.main >= revision))
            .map(|record| record.map_err(|error| ReadError::from(error).into()));
        Ok(contents::records_from(&self.base, revision)?.chain(tail))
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
        let Recovered { term, point, compacted, .. } = *self.state;
        let applied = LogPosition { term, index: point.index };
        StateSummary { image: &self.image, applied, finished_compaction: compacted }
    }

    fn each_record(
        &self,
        visit: &mut dyn FnMut(&Record) -> Result<(), WriteError>,
    ) -> Result<(), ExportError> {
        for record in self.state.records_from(0)? {
            let record = record?;
            // A placeholder has no key, but may hold the revision.
            if record.kv.key.is_empty() || in_range(&record.kv.key, self.range.0, self.range.1) {
                visit(&record)?;
            }
        }
        Ok(())
    }
}

/// Reads a file from an offset of its own.
struct FileReader<'a>(&'a File, u64);

impl Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read_at(buffer, self.1)?;
        self.1 += read as u64;
        Ok(read)
    }
}

fn read_record(tail: &mut impl BufRead) -> io::Result<Option<Record>> {
    if tail.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; 4];
    tail.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    let mut encoded = Vec::with_capacity(length.min(BUFFER_BYTES));
    tail.take(length as u64).read_to_end(&mut encoded)?;
    Ok(Some(StoredRecord::decode(bytes::Bytes::from(encoded))?.into()))
}
