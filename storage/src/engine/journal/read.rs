//! Reads the records of a journal, for a start, the scrub and a salvage.

use super::retained::decode_frame;
use super::{
    ENTRY, FRAME, GROWN_BYTES_MAX, HEADER, ITEM, JOURNAL_BYTES, JournalFile, JournalRef, POSITION,
    RecordId, Reference, VOTE,
};
use crate::engine::LogEntry;
use crate::engine::entries::decode_position;
use crate::engine::uncached::{Pace, ScrubError, UncachedFile};
use crate::types::LogPosition;
use bytes::{Buf, Bytes};
use std::collections::BTreeMap;
use std::io::Read;

/// The contents of a journal. They share the buffer of the whole file.
#[derive(Debug, Default)]
pub struct JournalContents {
    records: u64,
    pub vote: Option<Bytes>,
    pub items: Vec<Item>,
    pub committed: Option<LogPosition>,
    /// Why acknowledged records are missing, if any are.
    pub lost: Option<String>,
}

/// Some entries of a record.
#[derive(Debug)]
pub enum Item {
    Entry(LogEntry),
    /// The offset of a frame's item in the file, and the item.
    Frame(u64, Bytes),
}

impl Item {
    /// Its entries; `None` if it is malformed. They are copies, so that they do not keep the whole
    /// file in memory.
    pub fn entries(&self) -> Option<Vec<LogEntry>> {
        match self {
            Self::Entry(LogEntry { position, body }) => {
                Some(vec![LogEntry { position: *position, body: Bytes::copy_from_slice(body) }])
            }
            Self::Frame(_, item) => decode_frame(&Bytes::copy_from_slice(item)),
        }
    }

    /// The reference to it, if it is a frame.
    pub fn reference(&self, journal: u64) -> Option<Reference> {
        let Self::Frame(offset, item) = self else { return None };
        let (bytes, checksum) = (item.len() as u64, crc32c::crc32c(item));
        Some(Reference { journal, offset: *offset, bytes, checksum })
    }
}

/// The five integers of a record's header, and its items.
type RawRecord = ([u64; 5], Bytes);

/// Returns the record that begins at `at`, if one does.
fn record_at(file: &Bytes, at: usize) -> Option<RawRecord> {
    let header = file.get(at..at + HEADER)?;
    let length = u32::from_le_bytes(header[4..8].try_into().expect("four bytes")) as usize;
    let end = (at + HEADER).checked_add(length).filter(|end| *end <= file.len())?;
    let checksum = crc32c::crc32c(&file[at + 4..end]);
    let number =
        |from: usize| u64::from_le_bytes(header[from..from + 8].try_into().expect("eight bytes"));
    (header[..4] == checksum.to_le_bytes())
        .then(|| ([8, 16, 24, 32, 40].map(number), file.slice(at + HEADER..end)))
}

/// Reads the records of an epoch, and returns them with their end offset. The first incomplete
/// record is a torn write and was never acknowledged, since the next starts only once it is
/// durable. So if a later one exists, this one is corrupt or the Db was rolled back.
fn read(file: &Bytes, id: u64, epoch: u64) -> (JournalContents, usize) {
    let (mut at, mut found) = (0, JournalContents::default());
    while let Some(([journal_id, record_epoch, number, term, next], items)) = record_at(file, at) {
        let is_next = (journal_id, record_epoch, number) == (id, epoch, found.records);
        if !is_next || !found.take(&items, at + HEADER) {
            break;
        }
        at += HEADER + items.len();
        found.records += 1;
        let committed = next.checked_sub(1).map(|index| LogPosition { term, index });
        found.committed = found.committed.max(committed);
    }
    (found, at)
}

/// The entries in all intact records of the newest epoch, and the last of those records.
pub fn carve(file: &Bytes) -> (Vec<LogEntry>, Option<RecordId>) {
    let mut records = BTreeMap::new();
    let mut at = 0;
    while let Some(header) = file.get(at..at + HEADER) {
        // An epoch has far fewer than 2^16 records. This spares most bytes a checksum.
        let is_plausible = header[26..32] == [0; 6] && header[8..16] != [0; 8];
        let found = is_plausible.then(|| record_at(file, at)).flatten();
        at += found.as_ref().map_or(1, |(_, items)| HEADER + items.len());
        // An empty record only marks the end of a file.
        let found = found.filter(|(_, items)| !items.is_empty());
        records.extend(found.map(|([id, epoch, number, ..], items)| ([id, epoch, number], items)));
    }
    let last = records.keys().next_back().copied();
    let [id, epoch, _] = last.unwrap_or_default();
    let mut contents = JournalContents::default();
    for (_, items) in records.range([id, epoch, 0]..) {
        contents.take(items, 0);
    }
    (contents.items.iter().filter_map(Item::entries).flatten().collect(), last)
}

/// Whether the file has a newer record at or after offset `end`.
fn has_later_records(file: &Bytes, end: usize, [id, epoch, records]: RecordId) -> bool {
    let (bytes, name) = (&file[..], id.to_le_bytes());
    // The journal id is at offset 8 of each record.
    let ids = (end + 8..bytes.len())
        .filter(|at| bytes[*at] == name[0] && bytes[*at..].starts_with(&name));
    ids.filter_map(|at| record_at(file, at - 8))
        .any(|([_, record_epoch, number, ..], _)| (record_epoch, number) >= (epoch, records))
}

impl JournalContents {
    /// Adds a record's items, which begin at `offset` in the file. Returns false if they are
    /// malformed.
    fn take(&mut self, items: &Bytes, offset: usize) -> bool {
        let mut at = 0;
        while at < items.len() {
            let Some(head) = items.get(at..at + ITEM) else { return false };
            let length = u32::from_le_bytes(head[1..].try_into().expect("four bytes")) as usize;
            let (kind, begin) = (head[0], at + ITEM);
            let begin = if kind == VOTE { begin } else { begin + POSITION };
            if items.len() < begin + length {
                return false;
            }
            let body = items.slice(begin..begin + length);
            match (kind, decode_position(&items[at + ITEM..begin])) {
                // Copied, so that a small vote does not keep the whole buffer alive.
                (VOTE, _) => self.vote = Some(Bytes::copy_from_slice(&body)),
                (ENTRY, Some(position)) => {
                    self.items.push(Item::Entry(LogEntry { position, body }))
                }
                (FRAME, _) => {
                    self.items
                        .push(Item::Frame((offset + at) as u64, items.slice(at..begin + length)));
                }
                _ => return false,
            }
            at = begin + length;
        }
        true
    }
}

/// Whether the file predates the given record. Since that was written, the file has started with a
/// record of the same or a later epoch.
pub fn predates(file: &Bytes, [id, epoch, _]: RecordId) -> bool {
    match record_at(file, 0) {
        Some(([journal_id, record_epoch, ..], _)) => journal_id != id || record_epoch < epoch,
        None => file.iter().all(|byte| *byte == 0),
    }
}

/// Whether the file was cut or reused after the epoch of this mark. The Db is then an older copy.
pub fn postdates(file: &Bytes, mark: &JournalRef) -> bool {
    record_at(file, 0).is_some_and(|([_, epoch, number, ..], _)| (epoch, number) > (mark.epoch, 0))
}

/// Verifies that the journal in use is readable, and has all records up to `last_durable`. Later
/// ones may be half written. It reads one record at a time.
pub fn verify(
    mark: &JournalRef,
    last_durable: Option<RecordId>,
    pace: Pace<'_>,
) -> Result<(), ScrubError> {
    let mut file = UncachedFile::open(&mark.path, pace)?;
    let lacks_records = || ScrubError::damaged(&mark.path, "journal", "it lacks records");
    let mut at = 0;
    if let Some(last @ [id, epoch, count]) = last_durable.filter(|[id, ..]| *id == mark.id) {
        for number in 0..=if epoch == mark.epoch { count } else { 0 } {
            let length = file.read(at + 4, 4)?.try_get_u32_le().map_or(0, u64::from);
            let record = file.read(at, HEADER + length.min(GROWN_BYTES_MAX) as usize)?;
            let is_expected =
                record_at(&record, 0).is_some_and(|(found, _)| found[..3] == [id, epoch, number]);
            if !is_expected && (epoch == mark.epoch || predates(&record, last)) {
                return Err(lacks_records());
            }
            at += record.len() as u64;
        }
    }
    while let bytes @ 1.. = file.read_some(at)?.len() {
        at += bytes as u64;
    }
    if at < JOURNAL_BYTES { Err(lacks_records()) } else { Ok(()) }
}

/// Reads the previous run's journal and checks that it is complete.
pub fn read_file(
    file: &JournalFile,
    mark: &JournalRef,
    last_durable: Option<RecordId>,
    without_sync: bool,
) -> JournalContents {
    let mut bytes = Vec::with_capacity(file.len().min(GROWN_BYTES_MAX) as usize);
    // On a read error, keep what precedes the bad sector.
    let failure = (&*file.file).take(GROWN_BYTES_MAX).read_to_end(&mut bytes).err();
    let bytes = Bytes::from(bytes);
    let (mut found, end) = read(&bytes, mark.id, mark.epoch);
    let had_more = last_durable.is_some_and(|[id, epoch, number]| {
        (id, epoch) == (mark.id, mark.epoch) && number >= found.records
    });
    // Without syncs, writes may reach the disk out of order.
    if had_more
        || !without_sync && has_later_records(&bytes, end, [mark.id, mark.epoch, found.records])
    {
        found.lost = Some(format!("{} records can be read, and there were more", found.records));
    } else if let Some(error) = failure {
        found.lost = Some(error.to_string());
    } else if (bytes.len() as u64) < JOURNAL_BYTES {
        found.lost = Some(format!("it has {} of its {JOURNAL_BYTES} bytes", bytes.len()));
    } else if last_durable
        .is_some_and(|last_durable| last_durable[0] == mark.id && predates(&bytes, last_durable))
    {
        found.lost = Some("it is an older copy".into());
    }
    found
}
