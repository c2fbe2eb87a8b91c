//! Segments: the applied changes between two positions. A segment is a [`SegmentHead`], followed by
//! the records of the keys in revision order.

use super::envelope::{ObjectSource, Opener};
use super::names::Object;
use super::{Archive, ArchiveError};
use bytes::Bytes;
use prost::Message;
use rusd_snapshot::import::placeholder_record;
use rusd_storage::command::state::Change;
use rusd_storage::mvcc::Store;
use rusd_storage::{KeyValue, Record, Revision, SUB_MAX};
use std::io;

/// An applied position with the time at which it was the current one.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct TimeSample {
    /// Unix milliseconds.
    #[prost(int64, tag = "1")]
    pub time_ms: i64,
    /// The last applied entry.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// The revision after it.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// Whether the cluster may have applied the entries since the previous sample much earlier.
    #[prost(bool, tag = "4")]
    pub is_late: bool,
}

/// Everything in a segment but the keys.
#[derive(Clone, PartialEq, Message)]
pub struct SegmentHead {
    /// The revision before the segment.
    #[prost(int64, tag = "1")]
    pub after_revision: i64,
    /// When the changes were applied, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub times: Vec<TimeSample>,
    /// The changes of leases, users, limits, members and compactions, in log order.
    #[prost(message, repeated, tag = "3")]
    pub changes: Vec<Change>,
}

/// A segment in a window.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    /// The revision of the object before it.
    pub after_revision: i64,
    /// The segment.
    pub segment: Object,
}

impl Link {
    /// Reads the head of this segment, which is the opener's next object.
    pub(super) fn read_head(
        &self,
        opener: &mut Opener<impl ObjectSource>,
    ) -> Result<SegmentHead, ArchiveError> {
        let head: SegmentHead = opener.head()?;
        if head.after_revision != self.after_revision {
            return Err(opener.corrupt("it does not continue the previous segment"));
        }
        Ok(head)
    }
}

/// A [`Record`] in a segment. A tombstone has version 0, and a placeholder has no key.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StoredRecord {
    #[prost(int64, tag = "1")]
    main: i64,
    #[prost(int64, tag = "2")]
    sub: i64,
    #[prost(bytes = "bytes", tag = "3")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
    #[prost(int64, tag = "5")]
    create_revision: i64,
    #[prost(int64, tag = "6")]
    version: i64,
    #[prost(int64, tag = "7")]
    lease: i64,
}

impl From<Record> for StoredRecord {
    fn from(Record { revision, tombstone, kv }: Record) -> Self {
        let KeyValue { key, value, create_revision, version, lease, .. } = kv;
        let version = if tombstone { 0 } else { version };
        Self { main: revision.main, sub: revision.sub, key, value, create_revision, version, lease }
    }
}

impl From<StoredRecord> for Record {
    fn from(stored: StoredRecord) -> Self {
        let StoredRecord { main, sub, key, value, create_revision, version, lease } = stored;
        if key.is_empty() {
            return placeholder_record(main);
        }
        let kv = KeyValue { key, value, create_revision, mod_revision: main, version, lease };
        Self { revision: Revision::new(main, sub), tombstone: version == 0, kv }
    }
}

/// Checks that records follow each other without a gap. Only the placeholder of a raise, which
/// has no key, may skip revisions.
struct Sequence(Revision);

impl Sequence {
    fn after(revision: i64) -> Self {
        Self(Revision::new(revision, SUB_MAX))
    }

    fn accepts(&mut self, record: &Record) -> bool {
        let next = record.revision;
        let last = std::mem::replace(&mut self.0, next);
        match next.main.checked_sub(last.main) {
            step if record.kv.key.is_empty() => step >= Some(1) && next.sub == 0,
            Some(0) => next.sub == last.sub + 1 && next.sub <= SUB_MAX,
            step => step == Some(1) && next.sub == 0,
        }
    }
}

/// Recovers the upload's error from the I/O error that carried it.
pub(super) fn upload_failed(error: io::Error) -> ArchiveError {
    error.downcast().unwrap_or_else(|error| ArchiveError::Request {
        action: "encode",
        name: "an object".into(),
        reason: error.to_string(),
    })
}

impl Archive {
    /// Uploads a segment with the records that `store` has after `head.after_revision`, and returns
    /// its size before compression.
    ///
    /// # Errors
    /// The upload failed, or compaction has removed some of the records.
    pub fn upload_segment(
        &self,
        object: &Object,
        head: &SegmentHead,
        store: &Store,
    ) -> Result<u64, ArchiveError> {
        let mut out = self.create(&object.name())?;
        out.message(head).map_err(upload_failed)?;
        let mut bytes = head.encoded_len();
        let mut sequence = Sequence::after(head.after_revision);
        let mut write = |record: Record| {
            if !sequence.accepts(&record) {
                return Err(ArchiveError::HistoryLost);
            }
            let record = StoredRecord::from(record);
            bytes += record.encoded_len();
            out.message(&record).map_err(upload_failed)
        };
        let last = object.cut.revision;
        if !store.stream_history(head.after_revision + 1, last, &mut write)?
            || sequence.0.main != last
        {
            return Err(ArchiveError::HistoryLost);
        }
        out.finish().map_err(upload_failed)?.finish()?;
        Ok(bytes as u64)
    }

    /// Reads segments. `visit` gets each record with the head of its segment, and `on_head` each
    /// head before that. Stops early if `visit` returns false.
    pub(super) fn read_segments(
        &self,
        links: &[Link],
        on_head: &mut dyn FnMut(&SegmentHead) -> Result<(), ArchiveError>,
        visit: &mut dyn FnMut(&SegmentHead, Record) -> Result<bool, ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let mut opener = self.read(links.iter().map(|link| link.segment))?;
        for link in links {
            let head = link.read_head(&mut opener)?;
            on_head(&head)?;
            if !read_records(&mut opener, &link.segment, &head, &mut |record| visit(&head, record))?
            {
                break;
            }
        }
        Ok(())
    }
}

/// Reads what follows a segment's head. Returns false as soon as `visit` does.
pub(super) fn read_records(
    opener: &mut Opener<impl ObjectSource>,
    segment: &Object,
    head: &SegmentHead,
    visit: &mut dyn FnMut(Record) -> Result<bool, ArchiveError>,
) -> Result<bool, ArchiveError> {
    let mut sequence = Sequence::after(head.after_revision);
    while let Some(record) = opener.message::<StoredRecord>()?.map(Record::from) {
        if !sequence.accepts(&record) {
            return Err(opener.corrupt("a record is invalid or out of order"));
        }
        if !visit(record)? {
            return Ok(false);
        }
    }
    if sequence.0.main != segment.cut.revision {
        return Err(opener.corrupt("its revisions differ from its name"));
    }
    Ok(true)
}
