//! Crash recovery, read-only phase: verifies every frame and the journal, plans the repair of what
//! a crash can leave, and rejects any other inconsistency. An existing store is not written to
//! here; `start.rs` does that.
//!
//! | finding | cause | action |
//! |---|---|---|
//! | log frame at or below the floor | purged, slot not yet reused | slot is free |
//! | run without its last parts | interrupted write or free | wiped |
//! | less data than `SYNCED` records | truncated or altered file | rejected |
//! | run missing an earlier part, bad checksum, gap, overlap | corruption | rejected |
//! | a log frame's reference, and its complete copy | interrupted before the marker | wiped |
//! | state frame replaced by a complete frame | GC interrupted before the markers | wiped |

use super::blocks::BlockMap;
use super::body::{StoredPart, decode_body, stored_bytes};
use super::checkpoint::Checkpoints;
use super::directory::{Current, Directory};
use super::disk::{Disk, RingName, ScannedFrame, Slots};
use super::entries::decode_position;
use super::frame::Header;
use super::headroom::DiskWatch;
use super::incoming::IncomingDb;
use super::journal::{self, Reference};
use super::location::{FrameLocation, FrameLocations};
use super::log::{LogFrame, LogView};
use super::options::StorageFormat;
use super::queue::Queue;
use super::replay::{EarlierJournals, LogRepair};
use super::segments::{self, FoundFrame, IndexedFrame, Segments};
use super::start::VerifiedStore;
use super::writer::Writer;
use super::{Engine, FrameId, Inner, Options, Recovered, RecoveryEvent, Shared, StateFrame};
use crate::error::StorageError;
use crate::progress::ProgressTracker;
use crate::types::LogPosition;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

type Visit<'a> = &'a mut dyn FnMut(RecoveryEvent) -> Result<(), StorageError>;
type VisitIndexed<'a> = &'a mut dyn FnMut(IndexedFrame) -> Result<(), StorageError>;

/// A frame or run, as its slots describe it.
struct Run {
    header: Header,
    /// (part, slot, bytes) of each part; in the order of parts once `plan_repair` has sorted them.
    parts: Vec<(u32, u32, u64)>,
    /// Bytes that compression has saved.
    saved_bytes: u64,
}

impl Run {
    fn slots(&self) -> Vec<u32> {
        self.parts.iter().map(|part| part.1).collect()
    }

    fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.2).sum()
    }
}

/// All frames of one ring by id.
#[derive(Default)]
struct Ring {
    runs: BTreeMap<u64, Run>,
    /// The references to frames in journals. They join `runs` once the ring is repaired.
    references: BTreeMap<u64, (Run, Reference)>,
    slots: Slots,
    /// Highest id seen, including freed frames, since ids are never reused.
    max_id: u64,
}

impl Ring {
    /// Wipes the references whose frames have a complete copy, and returns the others by frame id.
    fn settle_references(&mut self, wiped: &mut Vec<(RingName, u32)>) -> BTreeMap<u64, Reference> {
        let mut references = BTreeMap::new();
        for (id, (run, reference)) in std::mem::take(&mut self.references) {
            if let Entry::Vacant(place) = self.runs.entry(id) {
                place.insert(run);
                references.insert(id, reference);
            } else {
                wipe_log_slots(&run.slots(), &mut self.slots, wiped);
            }
        }
        references
    }
}

/// Frees a log frame from its last part backwards, as the writer does.
fn wipe_log_slots(frame: &[u32], slots: &mut Slots, wiped: &mut Vec<(RingName, u32)>) {
    for slot in frame.iter().rev() {
        wiped.push((RingName::Log, *slot));
        slots.release(*slot);
    }
}

impl Engine {
    /// Verifies the store with [`Self::verify`], and starts it.
    pub fn open(
        directory: &Path,
        options: Options,
        visit: Visit<'_>,
    ) -> Result<(Self, Recovered), StorageError> {
        Self::verify(directory, options, visit)?.start()
    }

    /// Locks the member directory, verifies every frame of the current Db, and passes each complete
    /// state frame to `visit` in no particular order. If a frame turns out to be replaced by
    /// another, the visit restarts without it. An existing store is not modified.
    pub fn verify(
        directory: &Path,
        options: Options,
        visit: Visit<'_>,
    ) -> Result<VerifiedStore, StorageError> {
        verify(directory, options, visit, None)
    }

    /// Like [`Self::verify`], but the frames that an index file describes go to `indexed` unread.
    /// A read-only open still verifies everything, since no scrub follows it.
    pub(crate) fn verify_unindexed(
        directory: &Path,
        options: Options,
        visit: Visit<'_>,
        indexed: VisitIndexed<'_>,
    ) -> Result<VerifiedStore, StorageError> {
        let indexed = (!options.read_only).then_some(indexed);
        verify(directory, options, visit, indexed)
    }
}

/// The state frames that recovery has found.
#[derive(Default)]
struct RecoveredState {
    frames: FrameLocations,
    upto: Option<LogPosition>,
    /// The id of each frame, and the bytes that compression has saved.
    savings: Vec<(u64, u64)>,
}

/// Opens the current Db for reading, or creates the first one and also returns its state slots.
fn open_disk(
    directory: &Directory,
    current: &Current,
    options: &Options,
    next_id: &Arc<AtomicU64>,
) -> Result<(u64, Arc<Disk>, Option<Slots>), StorageError> {
    match *current {
        Current::Open(number) => {
            Ok((number, Arc::new(Disk::open(&directory.db(number), options)?), None))
        }
        Current::Create(_) if options.read_only => Err(StorageError::Io {
            action: "read",
            path: directory.path().into(),
            detail: "the member hasn't created its store yet".into(),
        }),
        Current::Create(number) => {
            directory.remove_others(None)?;
            let has_segments = directory.format().target() == StorageFormat::Segmented;
            let next_id = Arc::clone(next_id);
            let mut new = IncomingDb::create(directory, number, options, next_id, has_segments)?;
            if has_segments {
                new.finish()?;
            }
            let new = new.into_ready()?;
            directory.point_to(number)?;
            directory.complete()?;
            Ok((number, new.disk, Some(new.slots)))
        }
    }
}

fn verify(
    path: &Path,
    options: Options,
    visit: Visit<'_>,
    indexed: Option<VisitIndexed<'_>>,
) -> Result<VerifiedStore, StorageError> {
    let (directory, current) = Directory::open(path, &options)?;
    let progress = Arc::clone(&options.progress);
    progress.begin("opening the data file", 0, 0);
    let next_id = Arc::new(AtomicU64::new(1));
    let (number, disk, new_slots) = open_disk(&directory, &current, &options, &next_id)?;
    let segments = disk.get_meta(segments::KEY)?;
    let floor = floor_of(&disk)?;
    let vote = disk.get_meta("vote")?.map(Bytes::from);
    let mark = journal::decode_key(disk.get_meta(journal::KEY)?, || {
        damaged(&disk, "journal key", "it can't be decoded")
    })?;
    let mut log = load(&disk, RingName::Log, floor, &progress, &mut |_, _, _| Ok(()))?;
    let mut runs = RunAssembler {
        visit: &mut *visit,
        parts: HashMap::new(),
        bytes: 0,
        bytes_max: options.run_bytes_max,
        deferred: HashSet::new(),
    };
    let mut state = load(&disk, RingName::State, None, &progress, &mut |slot, header, body| {
        if segments.is_some() {
            return Ok(());
        }
        runs.part(header, body.decode().ok_or_else(|| disk.undecodable(RingName::State, slot))?)
    })?;
    let deferred = runs.deferred;
    disk.check_watermark()?;
    directory.format().verify(path, segments.is_some() || disk.segments().is_some())?;
    let synced = disk.synced();
    progress.begin("checking the data", 0, 0);
    let (mut wiped, any_replaced) = plan_repair(&disk, &mut log, &mut state)?;
    let references = log.settle_references(&mut wiped);
    let mut recovered_log = recover_log(&disk, &mut log, floor)?;
    next_id.fetch_max(log.max_id.max(state.max_id) + 1, Ordering::Relaxed);
    let found = if let Some(key) = segments {
        recover_segments(&directory, &disk, &key, &state, &options, visit, indexed)?
    } else {
        if any_replaced {
            visit(RecoveryEvent::Reset)?;
        }
        replay_frames(&disk, &state, &mut |id| any_replaced || deferred.contains(&id), visit)?;
        directory.use_segments(disk.segments().map(|segments| segments.number));
        state_in(&state)
    };
    let mut journals = EarlierJournals::new(path, &options, mark);
    let repair = journals.resolve(&mut recovered_log.frames, &references, found.upto, &options)?;
    let raised_floor = repair.floor.filter(|new| floor.is_none_or(|old| new.index > old.index));
    let floor = raised_floor.or(floor);
    recovered_log.repair(floor, repair, &mut log.slots, &mut wiped);
    let state_bytes = found.frames.values().map(FrameLocation::bytes);
    let frame_bytes = recovered_log.frames.iter().map(|it| it.bytes).chain(state_bytes).sum();
    let view = LogView::recovered(floor, recovered_log.last, recovered_log.frames);
    let mut recovered = Recovered {
        vote: vote.clone(),
        purged: floor,
        last: view.last,
        committed: recovered_log.committed,
    };
    let expansions = (log.runs.iter().map(|(id, run)| (*id, run.saved_bytes)).chain(found.savings))
        .filter(|(_, saved)| *saved > 0 && !directory.format().compresses())
        .collect();
    // A new Db must not be filled where an old one couldn't be removed.
    let last_db = AtomicU64::new(directory.highest().max(number));
    let shared = Arc::new(Shared {
        directory,
        options,
        disk: RwLock::new(Arc::clone(&disk)),
        log: Mutex::new(view),
        state: Mutex::new(found.frames),
        queue: Queue::default(),
        next_id,
        next_job: AtomicU64::new(1),
        current_db: AtomicU64::new(number),
        last_db,
        committed: Mutex::new(recovered_log.committed),
        checkpoints: Checkpoints::default(),
        failure: tokio::sync::watch::channel(None).0,
        damage: Default::default(),
        metrics: Arc::default(),
        measures: Arc::default(),
        frame_bytes: AtomicU64::new(frame_bytes),
        expansions,
        disk_watch: DiskWatch::default(),
        is_open: AtomicBool::new(false),
        relocating: Mutex::default(),
        cleaning: Mutex::default(),
        unreclaimed_bytes: AtomicU64::new(0),
        journal_ids: Default::default(),
        journal_usage: Default::default(),
    });
    let slots = [log.slots, new_slots.unwrap_or(state.slots)];
    let writer = Writer::new(Arc::clone(&shared), disk, slots, vote, floor, found.upto);
    let engine = Engine { inner: Arc::new(Inner { shared, thread: Mutex::default() }) };
    journals.replay(&engine, synced.journal_record, &mut recovered)?;
    if engine.shared().options.read_only || engine.shared().options.newest_commit {
        recovered.committed =
            recovered.committed.max(committed_part(&engine, synced.committed, recovered.last)?);
        // Otherwise the next checkpoint would record the journal's older position.
        *engine.shared().committed.lock() = recovered.committed;
    }
    Ok(VerifiedStore { engine, recovered, writer, raised_floor, wiped, journals })
}

fn state_in(ring: &Ring) -> RecoveredState {
    let location = |run: &Run| FrameLocation::Slots { slots: run.slots(), bytes: run.bytes() };
    RecoveredState {
        frames: ring.runs.iter().map(|(id, run)| (*id, location(run))).collect(),
        upto: ring.runs.values().map(|run| run.header.span.last).max(),
        savings: ring.runs.iter().map(|(id, run)| (*id, run.saved_bytes)).collect(),
    }
}

/// Opens the segments of a Db in format 3, whose state ring holds the manifest.
fn recover_segments(
    directory: &Directory,
    disk: &Disk,
    key: &[u8],
    ring: &Ring,
    options: &Options,
    visit: Visit<'_>,
    mut indexed: Option<VisitIndexed<'_>>,
) -> Result<RecoveredState, StorageError> {
    let number = key.try_into().map_err(|_| damaged(disk, "segments key", "wrong length"))?;
    let number = u64::from_le_bytes(number);
    directory.use_segments(Some(number));
    if options.without_state {
        return Ok(RecoveredState::default());
    }
    let missing = || damaged(disk, "manifest", format!("there are {}", ring.runs.len()));
    let (id, run) =
        ring.runs.first_key_value().filter(|_| ring.runs.len() == 1).ok_or_else(missing)?;
    let manifest = disk.read_run(RingName::State, *id, &run.slots())?.ok_or_else(missing)?;
    let path = directory.segments(number);
    let mut found = RecoveredState::default();
    let uses_indexes = indexed.is_some();
    let segments =
        Segments::open(number, &path, &manifest, options, uses_indexes, &mut |record, frame| {
            let mut add = |frame: u64, last, plain_bytes: u64, bytes, blocks| {
                let location = FrameLocation::Segment { record: record.clone(), bytes, blocks };
                if frame >= *id || found.frames.insert(frame, location).is_some() {
                    return Err(record.damaged("it does not belong to the manifest"));
                }
                found.upto = found.upto.max(Some(last));
                found.savings.push((frame, plain_bytes.saturating_sub(bytes)));
                Ok(())
            };
            match frame {
                FoundFrame::Read(Header { id, span, .. }, parts) => {
                    let body = decode_body(parts.iter().cloned());
                    let body = body.ok_or_else(|| record.damaged("it cannot be decompressed"))?;
                    let blocks = BlockMap::new(&parts, &(options.marks)(&body));
                    add(id, span.last, body.len() as u64, stored_bytes(&parts), blocks)?;
                    visit(RecoveryEvent::Frame(FrameId(id), StateFrame { span, body }))
                }
                FoundFrame::Indexed(frame) => {
                    let blocks = frame.blocks.clone();
                    add(
                        frame.id.0,
                        frame.span.last,
                        frame.plain_bytes,
                        frame.stored_bytes,
                        blocks,
                    )?;
                    indexed.as_mut().expect("index files are read only for this visitor")(frame)
                }
            }
        })?;
    disk.segments.get_or_init(|| Arc::new(segments));
    *disk.manifest.lock() = Some((*id, run.slots()));
    Ok(found)
}

/// The committed prefix of the log, given that `known` is committed. A leader never overwrites its
/// own entries, so an earlier entry of the same term is committed too.
fn committed_part(
    engine: &Engine,
    known: Option<LogPosition>,
    last: Option<LogPosition>,
) -> Result<Option<LogPosition>, StorageError> {
    let Some((known, last)) = known.zip(last) else { return Ok(None) };
    let index = known.index.min(last.index);
    let entries = engine.read_log(index, index.saturating_add(1), 0)?;
    Ok(entries.first().map(|entry| entry.position).filter(|position| position.term == known.term))
}

/// The position up to which the log was purged.
fn floor_of(disk: &Disk) -> Result<Option<LogPosition>, StorageError> {
    let Some(bytes) = disk.get_meta("floor")? else { return Ok(None) };
    decode_position(&bytes).map(Some).ok_or_else(|| damaged(disk, "floor key", "wrong length"))
}

fn damaged(disk: &Disk, what: &str, detail: impl Into<String>) -> StorageError {
    StorageError::Damaged { path: disk.file_path(), what: what.into(), detail: detail.into() }
}

/// Reassembles runs while a ring is scanned and passes each complete body to the visitor; a second
/// read of a large state would double the time. A run's parts may be far apart, so one that would
/// exceed the memory budget is deferred to a second pass.
struct RunAssembler<'a> {
    visit: Visit<'a>,
    /// The parts found so far of runs that are incomplete, by the id of the run.
    parts: HashMap<u64, Vec<(u32, Bytes)>>,
    /// Bytes of these parts.
    bytes: usize,
    bytes_max: usize,
    deferred: HashSet<u64>,
}

impl RunAssembler<'_> {
    fn part(&mut self, header: &Header, part: Bytes) -> Result<(), StorageError> {
        let body = if header.parts == 1 { Some(part) } else { self.gather(header, part) };
        let Some(body) = body else { return Ok(()) };
        (self.visit)(RecoveryEvent::Frame(
            FrameId(header.id),
            StateFrame { span: header.span, body },
        ))
    }

    /// Adds a part, and returns the body of the run if this was the last missing part.
    fn gather(&mut self, header: &Header, part: Bytes) -> Option<Bytes> {
        if self.deferred.contains(&header.id) {
            return None;
        }
        let parts = self.parts.entry(header.id).or_default();
        self.bytes += part.len();
        parts.push((header.part, part));
        let is_complete = parts.len() >= header.parts as usize;
        if !is_complete && self.bytes <= self.bytes_max {
            return None;
        }
        let mut parts = self.parts.remove(&header.id).unwrap_or_default();
        self.bytes -= parts.iter().map(|(_, part)| part.len()).sum::<usize>();
        if !is_complete {
            self.deferred.insert(header.id);
            return None;
        }
        parts.sort_unstable_by_key(|(part, _)| *part);
        Some(parts.into_iter().map(|(_, part)| part).collect::<Vec<_>>().concat().into())
    }
}

type FrameVisitor<'a> = &'a mut dyn FnMut(u32, &Header, StoredPart) -> Result<(), StorageError>;

/// Verifies the frames of a ring and passes the unpurged ones to `on_frame`.
fn load(
    disk: &Disk,
    name: RingName,
    floor: Option<LogPosition>,
    progress: &ProgressTracker,
    on_frame: FrameVisitor<'_>,
) -> Result<Ring, StorageError> {
    let stage = if name == RingName::Log {
        "reading the log"
    } else {
        "reading the data and building the index of keys"
    };
    progress.begin(stage, 0, disk.last_slot(name)?.into());
    let mut ring = Ring::default();
    disk.scan(name, |slot, frame| {
        progress
            .reached(slot.into(), frame.as_ref().map_or(0, |frame| frame.body.bytes.len() as u64));
        let purged = |header: &Header| {
            name == RingName::Log
                && floor.is_some_and(|floor| header.span.last.index <= floor.index)
        };
        ring.max_id = ring.max_id.max(frame.as_ref().map_or(0, |frame| frame.header.id));
        match frame {
            Some(ScannedFrame { header, body }) if !purged(&header) => {
                ring.slots.found(slot, false);
                let part = (header.part, slot, body.bytes.len() as u64);
                let new_run = |parts| Run { header: header.clone(), parts, saved_bytes: 0 };
                let is_whole = name == RingName::Log && header.parts == 1;
                if let Some(reference) = Reference::decode(&body).filter(|_| is_whole) {
                    ring.references.insert(header.id, (new_run(vec![part]), reference));
                    return Ok(());
                }
                let run = ring.runs.entry(header.id).or_insert_with(|| new_run(Vec::new()));
                if run.header.parts != header.parts || run.header.span != header.span {
                    return Err(disk.damaged(
                        name,
                        slot,
                        format!("run {} has inconsistent headers", header.id),
                    ));
                }
                run.parts.push(part);
                run.saved_bytes += body.saved_bytes() as u64;
                on_frame(slot, &header, body)?;
            }
            _ => ring.slots.found(slot, true),
        }
        Ok(())
    })?;
    Ok(ring)
}

/// Removes a crash's partial writes from the rings. Returns the slots to mark as free, in order,
/// and whether they include a complete state frame that another one replaces.
fn plan_repair(
    disk: &Disk,
    log: &mut Ring,
    state: &mut Ring,
) -> Result<(Vec<(RingName, u32)>, bool), StorageError> {
    let mut repair = Repair { disk, wiped: Vec::new() };
    repair.wipe_incomplete(RingName::Log, log)?;
    repair.wipe_incomplete(RingName::State, state)?;
    let replaced: HashSet<u64> =
        state.runs.values().flat_map(|run| run.header.replaced.iter().copied()).collect();
    let any_replaced = replaced.iter().any(|id| state.runs.contains_key(id));
    replaced.into_iter().for_each(|id| repair.wipe(RingName::State, state, id));
    Ok((repair.wiped, any_replaced))
}

struct Repair<'a> {
    disk: &'a Disk,
    wiped: Vec<(RingName, u32)>,
}

impl Repair<'_> {
    fn wipe_incomplete(&mut self, name: RingName, ring: &mut Ring) -> Result<(), StorageError> {
        let mut incomplete = Vec::new();
        for (id, run) in &mut ring.runs {
            run.parts.sort_unstable();
            if let Some((at, part)) =
                run.parts.iter().enumerate().find(|(at, part)| part.0 as usize != *at)
            {
                return Err(self.disk.damaged(
                    name,
                    part.1,
                    format!("run {id} lacks part {at} of {}", run.header.parts),
                ));
            }
            if run.parts.len() < run.header.parts as usize {
                incomplete.push(*id);
            }
        }
        incomplete.into_iter().for_each(|id| self.wipe(name, ring, id));
        Ok(())
    }

    /// Frees a run from its last part backwards, as the writer does. If this is interrupted, the
    /// rest is recognized as a run that lacks its last parts.
    fn wipe(&mut self, name: RingName, ring: &mut Ring, id: u64) {
        let Some(run) = ring.runs.remove(&id) else { return };
        for slot in run.slots().into_iter().rev() {
            self.wiped.push((name, slot));
            ring.slots.release(slot);
        }
    }
}

struct RecoveredLog {
    frames: VecDeque<LogFrame>,
    last: Option<LogPosition>,
    committed: Option<LogPosition>,
}

impl RecoveredLog {
    /// Frees what `repair` has truncated, and the frames up to `floor`.
    fn repair(
        &mut self,
        floor: Option<LogPosition>,
        repair: LogRepair,
        slots: &mut Slots,
        wiped: &mut Vec<(RingName, u32)>,
    ) {
        repair.truncated.iter().rev().for_each(|it| wipe_log_slots(&it.slots, slots, wiped));
        let is_purged = |it: &mut LogFrame| floor.is_some_and(|floor| it.last.index <= floor.index);
        while let Some(frame) = self.frames.pop_front_if(is_purged) {
            frame.slots.into_iter().for_each(|slot| slots.release(slot));
        }
        self.last = self.frames.back().map(|frame| frame.last).or(floor);
        self.committed = self.committed.min(self.last).max(floor);
    }
}

fn recover_log(
    disk: &Disk,
    log: &mut Ring,
    floor: Option<LogPosition>,
) -> Result<RecoveredLog, StorageError> {
    let mut runs: Vec<(&u64, &Run)> = log.runs.iter().collect();
    runs.sort_by_key(|(_, run)| run.header.span.first.index);
    let mut frames = VecDeque::new();
    let mut last = floor;
    let mut committed = None;
    for (id, run) in runs {
        let span = run.header.span;
        let expected = last.map_or(0, |last| last.index + 1);
        let follows = if frames.is_empty() {
            span.first.index <= expected
        } else {
            span.first.index == expected
        };
        if !follows {
            let detail =
                format!("it begins at entry {}, entry {expected} should follow", span.first.index);
            return Err(disk.damaged(RingName::Log, run.parts[0].1, detail));
        }
        committed = committed.max(run.header.committed);
        last = Some(span.last);
        frames.push_back(LogFrame {
            id: *id,
            first: span.first,
            last: span.last,
            slots: run.slots(),
            bytes: run.bytes(),
            retained: None,
        });
    }
    let committed = committed.map(|at| {
        if last.is_some_and(|last| at.index > last.index) { last.unwrap_or(at) } else { at }
    });
    Ok(RecoveredLog { frames, last, committed: committed.max(floor) })
}

/// Rereads the `wanted` runs and passes them to the visitor.
fn replay_frames(
    disk: &Disk,
    state: &Ring,
    wanted: &mut dyn FnMut(u64) -> bool,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    let mut in_slot_order: Vec<(u32, u64)> = state
        .runs
        .iter()
        .filter(|(id, _)| wanted(**id))
        .map(|(id, run)| (run.parts[0].1, *id))
        .collect();
    in_slot_order.sort_unstable();
    for (slot, id) in in_slot_order {
        let run = &state.runs[&id];
        let body = disk.read_run(RingName::State, id, &run.slots())?.ok_or_else(|| {
            disk.damaged(RingName::State, slot, "it changed while being read".into())
        })?;
        visit(RecoveryEvent::Frame(FrameId(id), StateFrame { span: run.header.span, body }))?;
    }
    Ok(())
}
