//! Snapshot transfer: streams the state at one applied position as a sequence of chunks.
//!
//! | chunk | content |
//! |---|---|
//! | `1` | head: applied position, checksum and image of everything but keys and values |
//! | `5` | before the head: a leading part of an image that is larger than a message |
//! | `2` | a state frame with its span: key-value records in revision order |
//! | `6` | the same, *packed*: its body is compressed as the receiver will store it |
//! | `4` | before a frame: a leading part of a body that is larger than a message |
//! | `3` | end: the number of frames and records |
//!
//! The *image* holds the revision, leases, members and so on. Only millions of leases make it
//! larger than a message. An empty chunk `4` is a keepalive while the sender scans.
//!
//! The sender pins history, reads it lazily, and omits what its compact revision hides. The
//! receiver fills a staging Db and rebuilds the state as it goes, so that installing is only a
//! switch. An interrupted transfer is resumed if the received part is a valid prefix of the next
//! snapshot (`progress.rs`). The records' units get synthetic log indexes 0, 1, and so on. Every
//! unit took an entry and entry 0 changes no key, so these are all below the applied position,
//! where the image is stored. A frame that has nothing to omit is not rebuilt (`stored_frames.rs`).
//!
//! Hidden history that continuous backup still holds is sent too, because the receiver may become
//! the leader that has to upload it. The image's feed says from which revision on.

mod import;
mod pinned_state;
mod progress;
mod stored_frames;

pub use import::Import;
pub use pinned_state::PinnedState;
pub use progress::{Progress, SnapshotGuard};

use crate::apply::{StateParts, StateRecovery};
use crate::command::state::Image;
use crate::engine::{Engine, FRAME_BYTES_MAX, IncomingDb, PackedBody, Span, StateFrame};
use crate::error::StorageError;
use crate::measure::Stopwatch;
use crate::mvcc::{Pin, Store};
use crate::statelog::open::OpenFrame;
use crate::statelog::{Recovery, StateLog, find_cuts};
use crate::types::{LogPosition, Record};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

// The first byte of each chunk; see the table above.
const HEAD: u8 = 1;
const FRAME: u8 = 2;
const END: u8 = 3;
const FRAME_PART: u8 = 4;
const HEAD_PART: u8 = 5;
const PACKED_FRAME: u8 = 6;

/// Bytes of records in one chunk, approximately.
const CHUNK_BYTES: usize = 256 << 10;
/// A frame is closed when it has this many bytes.
const FRAME_BYTES: usize = 60 << 10;
/// No chunk is much larger than this. A larger frame is sent in parts.
const PART_BYTES: usize = 512 << 10;
/// A larger image is sent in parts. Smaller ones aren't, because older releases only accept an
/// image in one piece.
const IMAGE_BYTES_MAX: usize = 60 << 20;
/// The largest frame that a receiver accepts. It limits what one revision may change.
const BODY_BYTES_MAX: usize = 1 << 30;

/// What openraft carries as its snapshot data.
pub enum SnapshotPayload {
    /// A state to be sent.
    Outgoing(Outgoing),
    /// The local durable state, as returned by the snapshot builder. Only its position matters; it
    /// is never sent.
    Local,
    /// A state that was received and is ready to be installed.
    Received(Box<Received>),
}

/// A state that is being sent.
pub struct Outgoing {
    store: Arc<Store>,
    pin: Arc<Pin>,
    /// Runs since the first chunk.
    watch: Stopwatch,
    image: Bytes,
    position: LogPosition,
    next: NextChunk,
    /// The first revision to be sent.
    from: i64,
    frames: u64,
    records: u64,
    /// Number of units sent, one per revision.
    units: u64,
    size: SnapshotSize,
    is_pruned: bool,
    packs_frames: bool,
    interruptions: Arc<AtomicU64>,
    ready: VecDeque<StateFrame>,
    /// How many bytes of the image, and later of the first frame in `ready`, were sent.
    sent: usize,
}

/// Approximate size of a snapshot in bytes.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotSize {
    /// Uncompressed.
    pub plain: u64,
    /// On the sender's disk.
    pub stored: u64,
}

enum NextChunk {
    Head,
    Records(i64),
    End,
    Nothing,
}

impl Outgoing {
    pub(crate) fn new(
        store: Arc<Store>,
        pin: Arc<Pin>,
        image: Bytes,
        position: LogPosition,
        size: SnapshotSize,
        is_pruned: bool,
        interruptions: Arc<AtomicU64>,
    ) -> Self {
        let (next, ready) = (NextChunk::Head, VecDeque::new());
        Self {
            store,
            pin,
            watch: Stopwatch::start(),
            image,
            position,
            next,
            from: 1,
            frames: 0,
            records: 0,
            units: 0,
            size,
            is_pruned,
            packs_frames: false,
            interruptions,
            ready,
            sent: 0,
        }
    }

    /// The approximate size.
    pub fn size(&self) -> SnapshotSize {
        self.size
    }

    /// Whether it omits all that its compact revision hides. Otherwise its content does not depend
    /// on the log alone, so it can neither resume a transfer nor be resumed.
    pub fn is_pruned(&self) -> bool {
        self.is_pruned
    }

    /// The applied position of the snapshot.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// As long as the returned value lives, `get_current_snapshot` returns this snapshot again.
    pub fn hold(&self) -> SnapshotGuard {
        SnapshotGuard {
            _pin: Arc::clone(&self.pin),
            interruptions: Arc::clone(&self.interruptions),
        }
    }

    /// Sets whether frames are packed. Older releases do not accept that.
    pub fn pack_frames(&mut self, is_accepted: bool) {
        self.packs_frames = is_accepted;
    }

    /// Resumes after the part that a receiver already has. Returns false and changes nothing if
    /// that is not allowed. Call it before the first chunk.
    pub fn resume(&mut self, held: &Progress) -> bool {
        let follows = self.is_pruned
            && held.precedes(self.position, self.pin.compact_revision())
            && held.revision <= self.pin.revision();
        let can_resume = matches!(self.next, NextChunk::Head) && follows && held.is_plausible();
        if can_resume {
            (self.from, self.units) = (held.revision + 1, held.units);
            (self.frames, self.records) = (held.frames, held.records);
        }
        can_resume
    }

    /// The next chunk; `None` after the last. It blocks.
    ///
    /// # Errors
    /// History can't be read.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, StorageError> {
        loop {
            if let Some(frame) = self.ready.front() {
                let rest = frame.body.slice(self.sent..);
                if rest.len() > PART_BYTES {
                    self.sent += PART_BYTES;
                    return Ok(Some([&[FRAME_PART], &rest[..PART_BYTES]].concat().into()));
                }
                let chunk = if self.packs_frames && self.sent == 0 {
                    packed_chunk(&frame.span, &PackedBody::compress(rest, find_cuts))
                } else {
                    plain_chunk(frame, &rest)
                };
                self.ready.pop_front();
                (self.sent, self.frames) = (0, self.frames + 1);
                return Ok(Some(chunk));
            }
            match self.next {
                NextChunk::Head if self.image.len() - self.sent > IMAGE_BYTES_MAX => {
                    let part = self.image.slice(self.sent..self.sent + IMAGE_BYTES_MAX);
                    self.sent += IMAGE_BYTES_MAX;
                    return Ok(Some([&[HEAD_PART], &part[..]].concat().into()));
                }
                NextChunk::Head => {
                    self.watch = Stopwatch::start();
                    self.next = NextChunk::Records(self.from);
                    let head = self.head();
                    self.sent = 0;
                    return Ok(Some(head));
                }
                NextChunk::Records(from) if from <= self.pin.revision() => {
                    if let Some(chunk) = self.stored_frame(from) {
                        return Ok(Some(chunk));
                    }
                    self.fill(from)?;
                    // Everything read was dead. Send an empty chunk as a keepalive, so that neither
                    // side mistakes this for a stall.
                    if self.ready.is_empty() {
                        return Ok(Some(Bytes::from_static(&[FRAME_PART])));
                    }
                }
                NextChunk::Records(_) => self.next = NextChunk::End,
                NextChunk::End => {
                    self.next = NextChunk::Nothing;
                    self.store.measures().snapshots.sent.took(self.watch.elapsed());
                    let mut chunk = vec![END];
                    chunk.put_u64_le(self.frames);
                    chunk.put_u64_le(self.records);
                    return Ok(Some(chunk.into()));
                }
                NextChunk::Nothing => return Ok(None),
            }
        }
    }

    /// The last or only part of the image, preceded by the checksum of the whole image.
    fn head(&self) -> Bytes {
        let mut chunk = vec![HEAD];
        chunk.put_u64_le(self.position.term);
        chunk.put_u64_le(self.position.index);
        chunk.put_u32_le(crc32c::crc32c(&self.image));
        chunk.extend_from_slice(&self.image[self.sent..]);
        chunk.into()
    }

    /// The chunk of the next stored frame, if it can be sent as it is.
    fn stored_frame(&mut self, from: i64) -> Option<Bytes> {
        if !self.packs_frames {
            return None;
        }
        let (body, records) = stored_frames::read(&self.store, &self.pin, from)?;
        let first_revision = records.first()?.revision.main;
        let last_revision = records.last()?.revision.main;
        let first = LogPosition { term: self.position.term, index: self.units };
        self.units += records.chunk_by(|a, b| a.revision.main == b.revision.main).count() as u64;
        self.records += records.len() as u64;
        self.frames += 1;
        self.next = NextChunk::Records(last_revision + 1);
        let last = LogPosition { index: self.units - 1, ..first };
        Some(packed_chunk(&Span { first, last, first_revision, last_revision }, &body))
    }

    fn fill(&mut self, from: i64) -> Result<(), StorageError> {
        let to = if self.packs_frames {
            stored_frames::last_revision_before_next(&self.store, &self.pin, from)
        } else {
            self.pin.revision()
        };
        let (records, next) = self.store.log().history(from, to, CHUNK_BYTES)?;
        let records = self.store.surviving(&self.pin, records);
        self.records += records.len() as u64;
        let mut open = OpenFrame::new(None);
        let mut main = None;
        for record in &records {
            if main != Some(record.revision.main) {
                self.ready.extend(end_unit(&mut open, FRAME_BYTES));
                main = Some(record.revision.main);
                open.begin(LogPosition { term: self.position.term, index: self.units });
                self.units += 1;
            }
            open.record(record);
        }
        self.ready.extend(end_unit(&mut open, 0));
        self.next = NextChunk::Records(next);
        Ok(())
    }
}

/// Ends the open unit, if there is one, and returns the frames that are complete: the earlier units
/// if this one would overflow their slot, and then whatever has at least `at_least` bytes.
fn end_unit(open: &mut OpenFrame, at_least: usize) -> impl Iterator<Item = StateFrame> + use<> {
    let take = |open: &mut OpenFrame| open.take_frame().map(|(frame, _)| frame);
    let mut earlier = None;
    if open.in_unit() {
        if open.bytes_with_unit() > FRAME_BYTES_MAX {
            earlier = take(open);
        }
        open.end();
    }
    earlier.into_iter().chain((open.bytes() >= at_least).then(|| take(open)).flatten())
}

/// The last or only part of a frame's body (`rest`), preceded by the checksum of the whole body.
fn plain_chunk(frame: &StateFrame, rest: &[u8]) -> Bytes {
    let mut chunk = vec![FRAME];
    put_frame_header(&mut chunk, &frame.span, &frame.body);
    chunk.extend_from_slice(rest);
    chunk.into()
}

fn packed_chunk(span: &Span, body: &PackedBody) -> Bytes {
    let mut chunk = vec![PACKED_FRAME];
    chunk.put_u32_le(u32::try_from(body.plain().len()).expect("it fits a chunk"));
    put_frame_header(&mut chunk, span, body.plain());
    body.encode(&mut chunk);
    chunk.into()
}

fn put_frame_header(chunk: &mut Vec<u8>, span: &Span, body: &[u8]) {
    chunk.put_u32_le(crc32c::crc32c(body));
    for position in [span.first, span.last] {
        chunk.put_u64_le(position.term);
        chunk.put_u64_le(position.index);
    }
    chunk.put_i64_le(span.first_revision);
    chunk.put_i64_le(span.last_revision);
}

/// The uncompressed length that a packed frame declares; `None` for any other chunk.
pub fn unpacked_len(chunk: &[u8]) -> Option<usize> {
    let length = chunk.strip_prefix(&[PACKED_FRAME])?.first_chunk()?;
    Some(u32::from_le_bytes(*length) as usize)
}

/// A received snapshot, ready to be installed.
pub struct Received {
    pub(crate) incoming: IncomingDb,
    pub(crate) parts: StateParts,
    pub(crate) position: LogPosition,
}

impl Received {
    /// The last entry that it contains.
    pub fn position(&self) -> LogPosition {
        self.position
    }
}

/// A snapshot that is being received: it writes a partial Db and rebuilds the state. All calls
/// block, and so does dropping it, since that removes the Db.
pub struct Receiver {
    engine: Engine,
    watch: Stopwatch,
    incoming: IncomingDb,
    recovery: Recovery,
    state: StateRecovery,
    head: Option<(LogPosition, Image)>,
    parts: Vec<u8>,
    /// The transfer's progress. The next frame must not start before entry `progress.units`.
    progress: Progress,
    /// Bytes of the frames received.
    bytes: u64,
    done: bool,
}

fn malformed(what: &str) -> StorageError {
    StorageError::Damaged {
        path: PathBuf::from("(snapshot being received)"),
        what: what.into(),
        detail: "invalid format or checksum".into(),
    }
}

impl Receiver {
    /// Creates a partial Db, and removes older ones.
    ///
    /// # Errors
    /// The disk fails.
    pub fn begin(engine: Engine) -> Result<Self, StorageError> {
        let memory_bytes = engine.memory_bytes();
        let incoming = engine.begin_install()?;
        Ok(Self {
            engine,
            watch: Stopwatch::start(),
            incoming,
            recovery: Recovery::new(),
            state: StateRecovery::new(memory_bytes)?,
            head: None,
            parts: Vec::new(),
            progress: Progress::default(),
            bytes: 0,
            done: false,
        })
    }

    /// Keeps the complete frames of an interrupted transfer, so that another can resume it. `None`
    /// if there are none.
    pub fn interrupted(mut self) -> Option<Self> {
        (self.head, self.parts, self.done) = (None, Vec::new(), false);
        (self.progress.revision > 0).then_some(self)
    }

    /// Whether the last chunk has arrived.
    pub fn is_complete(&self) -> bool {
        self.done
    }

    /// How much was received.
    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Bytes of the frames received.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes that these frames take on disk.
    pub fn stored_bytes(&self) -> u64 {
        self.incoming.state_bytes()
    }

    /// Processes the next chunk.
    ///
    /// # Errors
    /// The chunk is malformed or out of order, or an I/O error.
    pub fn chunk(&mut self, mut chunk: Bytes) -> Result<(), StorageError> {
        let kind = if chunk.is_empty() { 0 } else { chunk.get_u8() };
        match kind {
            HEAD if self.head.is_none() && chunk.len() >= 20 => self.take_head(chunk),
            FRAME if self.head.is_some() && chunk.len() >= 52 => self.take_frame(chunk, None),
            PACKED_FRAME if self.head.is_some() && self.parts.is_empty() && chunk.len() >= 56 => {
                let plain_len = chunk.get_u32_le() as usize;
                let body = (plain_len <= PART_BYTES).then(|| chunk.split_off(52));
                let body = body.and_then(|body| PackedBody::decode(body, plain_len));
                self.take_frame(chunk, Some(&body.ok_or_else(|| malformed("frame"))?))
            }
            HEAD_PART
                if self.head.is_none() && self.parts.len() + chunk.len() <= BODY_BYTES_MAX =>
            {
                self.parts.extend_from_slice(&chunk);
                Ok(())
            }
            FRAME_PART
                if self.head.is_some() && self.parts.len() + chunk.len() <= BODY_BYTES_MAX =>
            {
                self.parts.extend_from_slice(&chunk);
                Ok(())
            }
            END if self.head.is_some() && chunk.len() == 16 => {
                self.done = chunk.get_u64_le() == self.progress.frames
                    && chunk.get_u64_le() == self.progress.records;
                if self.done { Ok(()) } else { Err(malformed("end of the snapshot")) }
            }
            _ => Err(malformed("order of chunks")),
        }
    }

    /// Joins the parts that were received before with the last one.
    fn reassemble(&mut self, last: Bytes) -> Bytes {
        let mut parts = std::mem::take(&mut self.parts);
        if parts.is_empty() {
            return last;
        }
        parts.extend_from_slice(&last);
        parts.into()
    }

    /// Takes the applied position and the image.
    fn take_head(&mut self, mut chunk: Bytes) -> Result<(), StorageError> {
        let position = LogPosition { term: chunk.get_u64_le(), index: chunk.get_u64_le() };
        let checksum = chunk.get_u32_le();
        let chunk = self.reassemble(chunk);
        if checksum != crc32c::crc32c(&chunk) {
            return Err(malformed("image"));
        }
        let image = Image::decode(chunk).map_err(|_| malformed("image"))?;
        if self.progress.revision == 0 {
            self.progress.compact_revision = image.compact_revision;
        } else if !self.progress.precedes(position, image.compact_revision) {
            return Err(malformed("head of a resumed snapshot"));
        }
        self.progress.position = position;
        // A resumed transfer measures only its own time.
        self.watch = Stopwatch::start();
        self.head = Some((position, image));
        Ok(())
    }

    fn take_frame(
        &mut self,
        mut chunk: Bytes,
        packed: Option<&PackedBody>,
    ) -> Result<(), StorageError> {
        let checksum = chunk.get_u32_le();
        let first = LogPosition { term: chunk.get_u64_le(), index: chunk.get_u64_le() };
        let last = LogPosition { term: chunk.get_u64_le(), index: chunk.get_u64_le() };
        let span = Span {
            first,
            last,
            first_revision: chunk.get_i64_le(),
            last_revision: chunk.get_i64_le(),
        };
        let body = packed.map_or_else(|| self.reassemble(chunk), |body| body.plain().clone());
        let progress = &mut self.progress;
        let follows = span.first.index >= progress.units && span.first_revision > progress.revision;
        let ascends = span.first <= span.last
            && span.first_revision <= span.last_revision
            && span.last.index < progress.position.index;
        if checksum != crc32c::crc32c(&body) || !follows || !ascends {
            return Err(malformed("frame"));
        }
        (progress.units, progress.revision) = (span.last.index + 1, span.last_revision);
        progress.frames += 1;
        self.put(StateFrame { span, body }, packed)
    }

    fn put(&mut self, frame: StateFrame, packed: Option<&PackedBody>) -> Result<(), StorageError> {
        self.bytes += frame.body.len() as u64;
        let id = match packed {
            Some(body) => self.incoming.put_packed(frame.span, body)?,
            None => self.incoming.put_state(frame.clone())?,
        };
        let (state, records) = (&mut self.state, &mut self.progress.records);
        self.recovery.frame(id, frame, &mut |record: Record| {
            *records += 1;
            state.record(record);
        })
    }

    /// Ends the transfer after the last chunk: makes the state durable and returns it, ready
    /// to be installed.
    ///
    /// # Errors
    /// The end is missing, or the disk fails.
    pub fn finish(mut self) -> Result<SnapshotPayload, StorageError> {
        let (Some((position, image)), true) = (self.head.take(), self.done) else {
            return Err(malformed("end of the snapshot"));
        };
        let held_after = image.feed.as_ref().map(|feed| feed.erased.max(-1));
        let mut open = OpenFrame::new(None);
        open.begin(position);
        image.stored().for_each(|delta| open.delta(&delta));
        open.end();
        let (frame, _) = open.take_frame().expect("a unit was ended");
        self.put(frame, None)?;
        let (measures, sync) = (self.engine.measures(), Stopwatch::start());
        self.incoming.finish()?;
        self.engine.reserve_for(&self.incoming)?;
        measures.snapshots.received_synced.took(sync.elapsed());
        measures.snapshots.received.took(self.watch.elapsed());
        let (applied, deltas, directory) = self.recovery.finish()?;
        let log = StateLog::new(self.engine.clone(), directory, applied);
        let parts = self.state.finish(log, deltas, held_after)?;
        Ok(SnapshotPayload::Received(Box::new(Received {
            incoming: self.incoming,
            parts,
            position,
        })))
    }
}
