//! Encoding of units. A *unit* holds all changes of one log entry, and a state frame's body is a
//! sequence of units.
//!
//! unit = varint term, varint index, varint number of changes, changes. A change is a tag byte,
//! followed by
//! - 1 (record): flags (1 = tombstone), varints main, sub, create, version, lease, varint length +
//!   key, varint length + value;
//! - 2 (delta): varint length + `rusd.state.Delta`.
//!
//! A merged frame has no units for entries whose changes are all dead. The span in the frame's
//! header still covers these entries.

use crate::command::state::Delta;
use crate::engine::{Cut, Mark, Piece};
use crate::types::{KeyValue, LogPosition, Record, Revision};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost::encoding::{decode_varint, encode_varint};

const RECORD: u8 = 1;
const DELTA: u8 = 2;
const TOMBSTONE: u8 = 1;
/// A section of a frame ends with the first unit that reaches this size: about two pods. Smaller
/// sections are read faster, but compress worse.
const SECTION_BYTES: usize = 16 << 10;
/// It also ends with this many records, once it has a quarter of that size.
const SECTION_RECORDS: usize = 16;
/// A section never holds more than this besides its smallest record.
const NEIGHBOUR_BYTES: usize = 24 << 10;

/// A change of a unit.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// A change of a key.
    Record(Record),
    /// A change of anything but keys and values, still encoded.
    Delta(Bytes),
}

/// A change in a frame, with its log entry and its location in the body.
#[derive(Clone, Debug, PartialEq)]
pub struct LocatedChange {
    /// Position of the entry.
    pub position: LogPosition,
    /// Byte offset of the change's tag in the body.
    pub offset: usize,
    /// Length of the change in bytes.
    pub len: usize,
    /// The change.
    pub change: Change,
}

/// Appends the header of a unit.
pub fn encode_head(out: &mut Vec<u8>, position: LogPosition, changes: u64) {
    encode_varint(position.term, out);
    encode_varint(position.index, out);
    encode_varint(changes, out);
}

/// Appends a record.
pub fn encode_record(out: &mut Vec<u8>, record: &Record) {
    let kv = &record.kv;
    out.reserve(kv.key.len() + kv.value.len() + 48);
    out.put_u8(RECORD);
    out.put_u8(if record.tombstone { TOMBSTONE } else { 0 });
    for number in
        [record.revision.main, record.revision.sub, kv.create_revision, kv.version, kv.lease]
    {
        encode_varint(number.cast_unsigned(), out);
    }
    for bytes in [&kv.key, &kv.value] {
        encode_varint(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

/// Appends a delta.
pub fn encode_delta(out: &mut Vec<u8>, delta: &Delta) {
    out.put_u8(DELTA);
    encode_varint(delta.encoded_len() as u64, out);
    delta.encode(out).expect("a Vec grows");
}

/// Appends a delta that is encoded already.
pub fn encode_raw_delta(out: &mut Vec<u8>, delta: &[u8]) {
    out.put_u8(DELTA);
    encode_varint(delta.len() as u64, out);
    out.extend_from_slice(delta);
}

fn signed(input: &mut Bytes) -> Option<i64> {
    decode_varint(input).ok().map(u64::cast_signed)
}

fn sized(input: &mut Bytes) -> Option<Bytes> {
    let len = usize::try_from(decode_varint(input).ok()?).ok()?;
    (len <= input.len()).then(|| input.split_to(len))
}

/// Decodes one change; `None` if it is malformed.
pub fn decode_change(input: &mut Bytes) -> Option<Change> {
    if !input.has_remaining() {
        return None;
    }
    match input.get_u8() {
        RECORD if input.has_remaining() => {
            let tombstone = input.get_u8() & TOMBSTONE != 0;
            let revision = Revision::new(signed(input)?, signed(input)?);
            let (create_revision, version, lease) =
                (signed(input)?, signed(input)?, signed(input)?);
            let (key, value) = (sized(input)?, sized(input)?);
            let kv = KeyValue {
                key,
                value,
                create_revision,
                mod_revision: revision.main,
                version,
                lease,
            };
            Some(Change::Record(Record { revision, tombstone, kv }))
        }
        DELTA => sized(input).map(Change::Delta),
        _ => None,
    }
}

/// A zero-copy view of a record in a frame's body. It makes scanning many records cheap when few
/// are wanted.
#[derive(Clone, Copy, Debug)]
pub struct RecordRef<'b> {
    /// The revision of the change.
    pub revision: Revision,
    /// Whether the key was deleted.
    pub tombstone: bool,
    /// As in [`KeyValue`].
    pub create_revision: i64,
    /// As in [`KeyValue`].
    pub version: i64,
    /// As in [`KeyValue`].
    pub lease: i64,
    /// The key.
    pub key: &'b [u8],
    /// The value.
    pub value: &'b [u8],
}

impl<'b> RecordRef<'b> {
    /// Borrows from an owned record.
    pub fn of(record: &'b Record) -> Self {
        let (Record { revision, tombstone, kv }, lease) = (record, record.kv.lease);
        let (create_revision, version) = (kv.create_revision, kv.version);
        Self {
            revision: *revision,
            tombstone: *tombstone,
            create_revision,
            version,
            lease,
            key: &kv.key,
            value: &kv.value,
        }
    }

    /// Bytes of key and value together.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Converts to an owned record; `take` turns the borrowed key and value into `Bytes`.
    pub fn record(&self, mut take: impl FnMut(&[u8]) -> Bytes) -> Record {
        let (key, value) = (take(self.key), take(self.value));
        let (create_revision, version, lease) = (self.create_revision, self.version, self.lease);
        let kv = KeyValue {
            key,
            value,
            create_revision,
            mod_revision: self.revision.main,
            version,
            lease,
        };
        Record { revision: self.revision, tombstone: self.tombstone, kv }
    }
}

/// Iterates over the records of a body without copying them. Nothing follows after an `Err`.
pub struct RecordRefs<'b> {
    rest: &'b [u8],
    left: u64,
}

impl<'b> RecordRefs<'b> {
    /// Starts at the beginning of `body`.
    pub fn new(body: &'b [u8]) -> Self {
        Self { rest: body, left: 0 }
    }

    /// The records of a piece, which may end inside a unit.
    pub fn of_piece(piece: &'b Piece) -> impl Iterator<Item = Result<RecordRef<'b>, ()>> {
        let mut records = Self { rest: &piece.bytes, left: piece.changes_left };
        std::iter::from_fn(move || if records.rest.is_empty() { None } else { records.next() })
    }

    /// Iterates over a single change.
    pub fn of_change(change: &'b [u8]) -> Self {
        Self { rest: change, left: 1 }
    }

    fn number(&mut self) -> Option<u64> {
        decode_varint(&mut self.rest).ok()
    }

    fn signed(&mut self) -> Option<i64> {
        self.number().map(u64::cast_signed)
    }

    fn sized(&mut self) -> Option<&'b [u8]> {
        let len = usize::try_from(self.number()?).ok()?;
        let (sized, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(sized)
    }

    fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*byte)
    }

    /// The next change, where `Some(None)` is a delta; `None` if it is malformed.
    fn change(&mut self) -> Option<Option<RecordRef<'b>>> {
        match self.byte()? {
            RECORD => {
                let tombstone = self.byte()? & TOMBSTONE != 0;
                let revision = Revision::new(self.signed()?, self.signed()?);
                let (create_revision, version, lease) =
                    (self.signed()?, self.signed()?, self.signed()?);
                let (key, value) = (self.sized()?, self.sized()?);
                Some(Some(RecordRef {
                    revision,
                    tombstone,
                    create_revision,
                    version,
                    lease,
                    key,
                    value,
                }))
            }
            DELTA => self.sized().map(|_| None),
            _ => None,
        }
    }

    fn step(&mut self) -> Option<Option<RecordRef<'b>>> {
        loop {
            while self.left == 0 {
                if self.rest.is_empty() {
                    return Some(None);
                }
                self.number()?;
                self.number()?;
                self.left = self.number()?;
            }
            self.left -= 1;
            if let Some(record) = self.change()? {
                return Some(Some(record));
            }
        }
    }
}

impl<'b> Iterator for RecordRefs<'b> {
    type Item = Result<RecordRef<'b>, ()>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step();
        if step.is_none() {
            (self.rest, self.left) = (&[], 0);
        }
        step.map_or(Some(Err(())), |record| record.map(Ok))
    }
}

/// For each record, the mark at the end of the previous one, and the bytes from there to its end.
fn marks(body: &[u8]) -> impl Iterator<Item = (Mark, usize)> {
    let mut records = RecordRefs::new(body);
    std::iter::from_fn(move || {
        let before = records.rest.len();
        let changes_left = records.left;
        let revision = records.next()?.ok()?.revision;
        let mark = Mark { offset: body.len() - before, revision, changes_left };
        Some((mark, before - records.rest.len()))
    })
}

/// Where a read of a body may begin.
pub(crate) fn find_marks(body: &[u8]) -> Vec<Mark> {
    marks(body).map(|(mark, _)| mark).collect()
}

/// Where the engine may cut a body into sections: between units and main revisions, unless a
/// transaction is too large for that.
pub fn find_cuts(body: &[u8]) -> Vec<Cut> {
    let mut cuts: Vec<Cut> = Vec::new();
    let mut last_revision = 0;
    let mut records = 0;
    let mut smallest = usize::MAX;
    for (Mark { offset, revision, changes_left }, len) in marks(body) {
        let bytes = offset - cuts.last().map_or(0, |cut| cut.offset);
        let is_between = changes_left == 0 && revision.main > last_revision;
        let goal = if records < SECTION_RECORDS { SECTION_BYTES } else { SECTION_BYTES / 4 };
        let is_due = bytes >= goal
            && body.len() - offset >= SECTION_BYTES / 4
            && (is_between || changes_left >= SECTION_RECORDS as u64 / 2);
        smallest = smallest.min(len);
        if is_due || bytes + len - smallest > NEIGHBOUR_BYTES {
            cuts.push(if is_between { Cut { offset, last_revision } } else { Cut::inner(offset) });
            records = 0;
            smallest = len;
        }
        records += 1;
        last_revision = revision.main;
    }
    cuts
}

/// Iterates over the changes of a frame's body.
pub struct Units {
    body: Bytes,
    len: usize,
    position: LogPosition,
    left: u64,
    broken: bool,
}

impl Units {
    /// Starts at the beginning of `body`.
    pub fn new(body: Bytes) -> Self {
        Self { len: body.len(), body, position: LogPosition::default(), left: 0, broken: false }
    }

    /// Whether the iteration stopped at malformed bytes.
    pub fn broken(&self) -> bool {
        self.broken
    }

    /// The next change; `Ok(None)` at the end, `Err` if it is malformed.
    fn step(&mut self) -> Result<Option<LocatedChange>, ()> {
        while self.left == 0 {
            if self.body.is_empty() {
                return Ok(None);
            }
            let mut number = || decode_varint(&mut self.body).map_err(|_| ());
            let (term, index, changes) = (number()?, number()?, number()?);
            (self.position, self.left) = (LogPosition { term, index }, changes);
        }
        let offset = self.len - self.body.len();
        let change = decode_change(&mut self.body).ok_or(())?;
        self.left -= 1;
        Ok(Some(LocatedChange {
            position: self.position,
            offset,
            len: self.len - self.body.len() - offset,
            change,
        }))
    }
}

impl Iterator for Units {
    type Item = LocatedChange;

    fn next(&mut self) -> Option<LocatedChange> {
        if self.broken {
            return None;
        }
        self.step().unwrap_or_else(|()| {
            self.broken = true;
            None
        })
    }
}
