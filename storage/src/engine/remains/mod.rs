//! What can still be read in a damaged member directory, for a salvage. Nothing is written.
//!
//! Frames are found by their own checksums, so neither sled's page table nor the manifest has to be
//! intact. Freed frames turn up too; only a manifest tells them from the live ones.

mod frames;
mod journals;
mod records;

pub use frames::FoundFrame;

use super::disk::synced::Synced;
use super::disk::{Disk, RingName};
use super::entries::decode_entries;
use super::files::{LockedFile, failed, lock_shared};
use super::frame::{FrameKind, Header};
use super::journal::{JournalRef, Reference};
use super::segments::{self, ManifestEntry};
use super::sled_reader::{SEGMENT_BYTES, carve};
use super::{LogEntry, Options, Span, journal};
use crate::error::StorageError;
use crate::types::LogPosition;
use frames::DamagedFile;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The remains of one member directory.
pub struct Remains {
    /// The state frames, in no order.
    pub frames: Vec<FoundFrame>,
    /// For each live frame that is lost, the span that it claims. `None` if it is unknown which
    /// frames are live.
    pub lost: Option<Vec<Option<Span>>>,
    /// The ends of the log indexes and of the revisions that the manifest accounts for.
    pub listed_ends: [u64; 2],
    /// Positions that are known to be committed: the highest index of each term.
    pub committed: BTreeMap<u64, u64>,
    /// Whether a loss of its newest entries would show.
    pub knows_end: bool,
    /// What is damaged, for the operator.
    pub notes: Vec<String>,
    /// Oldest first.
    log: Vec<FoundFrame>,
    journaled: Vec<LogEntry>,
    /// The journals' files, by id.
    journals: BTreeMap<u64, Arc<DamagedFile>>,
    is_db_intact: bool,
    _lock: Option<LockedFile>,
}

impl Remains {
    /// Fails only if the directory is in use, or not accessible.
    pub fn read(member: &Path, journal_dir: Option<&Path>) -> Result<Self, StorageError> {
        let _lock = lock_shared(member)?;
        let text = |name| std::fs::read_to_string(member.join(name)).unwrap_or_default();
        let dbs = numbered(member, "db-", "")?;
        let is_named = |number: &&u64| text("CURRENT").starts_with(&format!("db-{number} "));
        // A second one is usually still being filled.
        let number = dbs.keys().find(is_named).or(dbs.keys().next()).copied().unwrap_or(u64::MAX);
        let db = member.join(format!("db-{number}"));
        let (live_in_db, mark) = read_intact_db(&db).ok().unzip();
        let carved = DamagedFile::open(&db.join("db"))?.map(|file| carve_db(&file));
        let (log, manifests_and_state): (Vec<_>, Vec<_>) =
            carved.into_iter().flatten().partition(|frame| frame.header.kind == FrameKind::Log);
        let mut manifest = None;
        let mut frames = Vec::new();
        for frame in manifests_and_state {
            let body = (frame.span() == Span::default()).then(|| frame.body().ok()).flatten();
            match body.and_then(|body| segments::decode_manifest(&body)) {
                Some(entries) => manifest = Some(entries),
                None => frames.push(frame),
            }
        }
        let synced = Synced::read(&db).unwrap_or_default();
        let mut remains = Self {
            frames,
            lost: None,
            listed_ends: [u64::MAX; 2],
            committed: BTreeMap::new(),
            knows_end: live_in_db.is_some() || synced.committed.is_some(),
            notes: Vec::new(),
            log,
            journaled: Vec::new(),
            journals: BTreeMap::new(),
            is_db_intact: live_in_db.is_some(),
            _lock,
        };
        if !remains.is_db_intact {
            remains.notes.push(format!("{}: the database is damaged or missing", member.display()));
        }
        let state = numbered(member, "state-", "")?.into_iter().rfind(|(own, _)| *own <= number);
        if state.is_some() || manifest.is_some() {
            remains.read_segments(&state.map_or(member.into(), |(_, path)| path), manifest)?;
        } else if let Some(live) = live_in_db {
            for frame in &mut remains.frames {
                frame.is_live = live.contains(&frame.header.id);
            }
            remains.lost = Some(Vec::new());
        }
        let (mark, durable) = (mark.flatten(), synced.journal_record);
        let has_end = remains.read_journals(member, journal_dir, mark.as_ref(), durable)?;
        if !has_end && text("FORMAT").contains("journal") {
            remains.notes.push(format!("{}: the journal is damaged or missing", member.display()));
            remains.knows_end = false;
        }
        let recorded = remains.log.iter().filter_map(|frame| frame.header.committed);
        let recorded: BTreeSet<LogPosition> = recorded.chain(synced.committed).collect();
        remains.committed = recorded.into_iter().map(|at| (at.term, at.index)).collect();
        for frame in remains.frames.iter().chain(&remains.log).filter(|frame| frame.is_corrected) {
            let path = frame.file.path.display();
            let offset = frame.parts[0].start;
            remains
                .notes
                .push(format!("{path}: corrected one bit in the frame at offset {offset}"));
        }
        Ok(remains)
    }

    fn read_segments(
        &mut self,
        directory: &Path,
        manifest: Option<Vec<ManifestEntry>>,
    ) -> Result<(), StorageError> {
        let mut numbers: BTreeSet<u64> =
            numbered(directory, "", segments::EXTENSION)?.into_keys().collect();
        numbers.extend(manifest.iter().flatten().map(|entry| entry.number));
        let mut lost = Vec::new();
        for number in numbers {
            let path = directory.join(segments::file_name(number));
            let listed = manifest.iter().flatten().find(|entry| entry.number == number);
            let found = match DamagedFile::open(&path)? {
                Some(file) => records::read(&file, number, listed),
                None => {
                    let live = listed.iter().flat_map(|entry| &entry.is_live).filter(|is| **is);
                    records::SegmentRemains { frames: Vec::new(), lost: vec![None; live.count()] }
                }
            };
            if !found.lost.is_empty() {
                self.notes.push(format!(
                    "{}: unreadable frames: {}",
                    path.display(),
                    found.lost.len()
                ));
            }
            self.frames.extend(found.frames);
            lost.extend(found.lost);
        }
        if manifest.is_some() && (self.is_db_intact || lost.is_empty()) {
            self.adopt_uncommitted();
        }
        self.lost = manifest.map(|_| lost);
        Ok(())
    }

    /// Counts the frames as live that apply has written since the manifest. Unlike those of garbage
    /// collection, each begins after all earlier ones.
    fn adopt_uncommitted(&mut self) {
        let live = || self.frames.iter().filter(|frame| frame.is_live);
        let newest = live().map(|frame| frame.header.id).max();
        self.listed_ends = [
            live().map(|frame| frame.span().last.index).max().unwrap_or(0),
            live().map(|frame| frame.span().last_revision.cast_unsigned()).max().unwrap_or(0),
        ];
        self.frames.sort_by_key(|frame| frame.header.id);
        let mut last = None;
        for frame in &mut self.frames {
            frame.is_live |= !frame.is_listed
                && Some(frame.header.id) > newest
                && Some(frame.span().first.index) > last;
            last = last.max(Some(frame.span().last.index));
        }
    }

    /// The entries of a log frame; none if they are lost.
    fn entries_of(&self, frame: &FoundFrame) -> Result<Vec<LogEntry>, StorageError> {
        let Some(reference) = frame.reference else {
            return Ok(decode_entries(frame.span().first.index, &frame.body()?).unwrap_or_default());
        };
        let range = reference.offset as usize..(reference.offset + reference.bytes) as usize;
        let file = self.journals.get(&reference.journal);
        Ok(file.and_then(|file| reference.entries(&file.read(range))).unwrap_or_default())
    }

    /// The last position of its log.
    pub fn last_entry(&self) -> Option<LogPosition> {
        let framed = self.log.last().map(|frame| frame.span().last);
        framed.max(self.journaled.last().map(|entry| entry.position))
    }

    /// Whether an entry of its log is known to be committed.
    pub fn is_committed(&self, at: LogPosition) -> bool {
        self.committed.get(&at.term) >= Some(&at.index)
    }

    /// Whether its log still has the first entry.
    pub fn has_first_entry(&self) -> bool {
        self.log.iter().any(|frame| frame.span().first.index == 0)
    }

    /// Its log from index `first` on, possibly with gaps.
    pub fn entries(&self, first: u64) -> Result<BTreeMap<u64, LogEntry>, StorageError> {
        let mut entries = BTreeMap::new();
        for frame in &self.log {
            let span = frame.span();
            drop(entries.split_off(&span.first.index));
            if span.last.index >= first {
                let decoded = self.entries_of(frame)?;
                entries.extend(decoded.into_iter().map(|entry| (entry.position.index, entry)));
            }
        }
        let last = self.last_entry().unwrap_or_default();
        for entry in self.journaled.iter().filter(|entry| entry.position.index <= last.index) {
            entries.entry(entry.position.index).or_insert_with(|| entry.clone());
        }
        // A lost frame may have replaced the entries of an earlier term.
        entries.retain(|index, LogEntry { position, .. }| {
            *index >= first
                && (self.is_db_intact || position.term == last.term || self.is_committed(*position))
        });
        Ok(entries)
    }
}

/// The entries of a directory whose names have a number between these two parts.
fn numbered(
    directory: &Path,
    prefix: &str,
    suffix: &str,
) -> Result<BTreeMap<u64, PathBuf>, StorageError> {
    let entries = std::fs::read_dir(directory).map_err(failed("list", directory))?.flatten();
    let numbered = entries.filter_map(|entry| {
        let number =
            entry.file_name().to_str()?.strip_prefix(prefix)?.strip_suffix(suffix)?.parse();
        Some((number.ok()?, entry.path()))
    });
    Ok(numbered.collect())
}

/// Verifies a Db as a start would. Returns the ids of the live frames in its state ring, and the
/// journal that it names.
fn read_intact_db(db: &Path) -> Result<(BTreeSet<u64>, Option<JournalRef>), StorageError> {
    let disk = Disk::open(db, &Options { read_only: true, ..Options::default() })?;
    for key in ["vote", "floor", segments::KEY] {
        disk.get_meta(key)?;
    }
    let mark = disk.get_meta(journal::KEY)?.and_then(|key| JournalRef::decode(&key)).flatten();
    disk.scan(RingName::Log, |_, _| Ok(()))?;
    let mut live = BTreeSet::new();
    let mut replaced = BTreeSet::new();
    disk.scan(RingName::State, |_, frame| {
        // A run is complete once it has its last part.
        if let Some(frame) = frame.filter(|frame| frame.header.part + 1 == frame.header.parts) {
            live.insert(frame.header.id);
            replaced.extend(frame.header.replaced);
        }
        Ok(())
    })?;
    disk.check_watermark()?;
    Ok((&live - &replaced, mark))
}

/// All complete frames in sled's file, in the order in which they were written.
fn carve_db(file: &Arc<DamagedFile>) -> Vec<FoundFrame> {
    type Parts = BTreeMap<u32, (Range<usize>, bool)>;
    // Under the same id, a truncation shortens a log frame, and a copy follows its reference.
    type Key = (u64, Reverse<u64>, bool);
    let mut runs: BTreeMap<Key, (Header, Option<Reference>, Parts)> = BTreeMap::new();
    for start in (0..file.bytes).step_by(SEGMENT_BYTES) {
        for value in carve::values(&file.read(start..start + SEGMENT_BYTES)) {
            let Some((header, body, is_corrected)) = frames::decode(&value.bytes) else { continue };
            let part = header.part;
            let is_whole = header.kind == FrameKind::Log && header.parts == 1;
            let reference = Reference::decode(&body).filter(|_| is_whole);
            let key = (header.id, Reverse(header.span.last.index), reference.is_none());
            let (.., parts) = runs.entry(key).or_insert((header, reference, Parts::new()));
            if !is_corrected || !parts.contains_key(&part) {
                let offset = start + value.offset as usize;
                parts.insert(part, (offset..offset + value.bytes.len(), is_corrected));
            }
        }
    }
    let complete =
        runs.into_values().filter(|(header, _, parts)| header.parts as usize == parts.len());
    let frames = complete.map(|(header, reference, parts)| FoundFrame {
        header,
        reference,
        file: Arc::clone(file),
        is_live: false,
        is_listed: false,
        is_corrected: parts.values().any(|(_, is_corrected)| *is_corrected),
        parts: parts.into_values().map(|(range, _)| range).collect(),
    });
    frames.collect()
}
