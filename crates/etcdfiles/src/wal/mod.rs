//! Reader for the write-ahead log (WAL) of a stopped etcd member: `member/wal`, or `--wal-dir`.
//!
//! Opening scans the WAL once and verifies each record against the rolling CRC. Only the entries'
//! offsets stay in memory, eight bytes each; entries are read on demand.
//!
//! The WAL is append-only, so later records supersede earlier ones.
//!
//! | record | effect on earlier records |
//! |---|---|
//! | an entry with an existing index | replaces that entry and all after it |
//! | a snapshot from the leader | replaces all entries, once the commit index reaches it |
//! | a torn record at the end | none: it was never acknowledged |

mod messages;
mod segments;
pub mod write;

use std::io;
use std::path::{Path, PathBuf};

use prost::Message;

pub use messages::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Owner, RaftSnapshot,
    Snapshot, SnapshotMetadata,
};
use segments::{Frame, Frames, Segments};

/// A failure to read a WAL. The messages address the operator who runs the import.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// An I/O error.
    #[error("cannot read the WAL: {0}")]
    Io(#[from] io::Error),
    /// The directory has no WAL segments.
    #[error("no etcd WAL in {0}")]
    NoLog(PathBuf),
    /// The segment numbers have a gap.
    #[error("WAL segment missing after {after}")]
    SegmentMissing {
        /// The segment before the gap.
        after: String,
    },
    /// Corruption that a torn write cannot explain.
    #[error("WAL segment {segment} is damaged at byte {at}: {what}")]
    Damaged {
        /// The segment's file name.
        segment: String,
        /// Offset of the record.
        at: u64,
        /// What is wrong with it.
        what: &'static str,
    },
    /// Entries are missing in the middle.
    #[error("WAL entries are missing: entry {last} is followed by {next}")]
    Gap {
        /// The last entry before the gap.
        last: u64,
        /// The first entry after it.
        next: u64,
    },
    /// The WAL ends before its commit index.
    #[error("the WAL is truncated: the commit index is {commit}, but the last entry is {last}")]
    Short {
        /// The commit index.
        commit: u64,
        /// The last entry's index.
        last: u64,
    },
    /// The metadata record is missing.
    #[error("the WAL has no metadata record")]
    NoOwner,
}

/// Whether `directory` contains a WAL.
///
/// # Errors
/// The directory cannot be read.
pub fn exists(directory: &Path) -> io::Result<bool> {
    match segments::newest(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        newest => Ok(newest?.is_some()),
    }
}

/// Whether an etcd is using the WAL in `directory`. A running etcd locks the newest segment.
pub fn is_in_use(directory: &Path) -> io::Result<bool> {
    match segments::newest(directory) {
        Ok(Some(path)) => rusd_sys::system().is_locked(&std::fs::File::open(path)?),
        Ok(None) => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// A verified WAL.
pub struct Log {
    segments: Segments,
    owner: Owner,
    state: HardState,
    last_vote: Option<(u64, u64)>,
    snapshot: Snapshot,
    /// The index of the first entry.
    first: u64,
    /// The position of each entry.
    entries: Vec<u64>,
}

impl Log {
    /// Opens and verifies the WAL in `directory`. The caller must hold the lock of the member's
    /// database.
    pub fn open(directory: &Path) -> Result<Self, WalError> {
        let segments = Segments::open(directory)?;
        let mut scan = Scan::default();
        let mut frames = segments.frames();
        while let Some(frame) = frames.next()? {
            if !scan.take(&mut frames, frame)? {
                break;
            }
        }
        let Scan { owner, state, last_vote, mut snapshots, first, entries, .. } = scan;
        // A snapshot beyond the commit index was never applied.
        snapshots.retain(|(_, snapshot)| snapshot.index <= state.commit);
        let mut log = Self {
            segments,
            owner: owner.ok_or(WalError::NoOwner)?,
            state,
            last_vote,
            snapshot: Snapshot::default(),
            first: first.max(1),
            entries,
        };
        for (position, snapshot) in snapshots {
            log.apply_snapshot(position, snapshot)?;
        }
        log.check_complete()?;
        Ok(log)
    }

    /// Returns the ids of the member and its cluster.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// Returns the latest hard state.
    pub fn state(&self) -> HardState {
        self.state
    }

    /// Returns the term and the candidate of the latest vote, which a later term does not reset.
    pub fn last_vote(&self) -> Option<(u64, u64)> {
        self.last_vote
    }

    /// Returns the newest valid snapshot. A database older than it was about to be replaced by
    /// `member/snap/INDEX.snap.db`, with the index in 16 hexadecimal digits.
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Returns the index range of all entries. Some may precede the snapshot; they serve lagging
    /// followers.
    pub fn indexes(&self) -> std::ops::Range<u64> {
        self.first..self.first + self.entries.len() as u64
    }

    /// Returns the lowest index from which the entries up to `index` span at most `bytes` of the
    /// WAL.
    pub fn within(&self, index: u64, bytes: u64) -> u64 {
        let Some(end) = index.checked_sub(self.first).and_then(|at| self.entries.get(at as usize))
        else {
            return self.first;
        };
        self.first
            + self.entries.partition_point(|position| position.saturating_add(bytes) < *end) as u64
    }

    /// Returns the entries from `index` on, in order.
    pub fn entries(&self, index: u64) -> impl Iterator<Item = Result<Entry, WalError>> {
        let skipped = index.saturating_sub(self.first).min(self.entries.len() as u64) as usize;
        let mut frames = self.segments.frames();
        self.entries[skipped..].iter().map(move |position| {
            frames.seek(*position);
            let frame = frames
                .next()?
                .ok_or_else(|| frames.damage(*position, "an entry has disappeared"))?;
            entry(&frames, &frame)
        })
    }

    /// Drops the entries that a snapshot supersedes: all written before it, unless it was taken
    /// from them.
    fn apply_snapshot(&mut self, position: u64, snapshot: Snapshot) -> Result<(), WalError> {
        let own = self
            .indexes()
            .contains(&snapshot.index)
            .then(|| self.entries(snapshot.index).next())
            .flatten()
            .transpose()?;
        if own.is_none_or(|entry| entry.term != snapshot.term) && self.first <= snapshot.index {
            let count = (snapshot.index + 1 - self.first).min(self.entries.len() as u64) as usize;
            let older = self.entries.partition_point(|entry| *entry < position).max(count);
            self.entries.drain(..older);
            self.first += older as u64;
        }
        if self.entries.is_empty() {
            self.first = snapshot.index + 1;
        }
        self.snapshot = snapshot;
        Ok(())
    }

    fn check_complete(&self) -> Result<(), WalError> {
        if self.first > self.snapshot.index + 1 {
            return Err(WalError::Gap { last: self.snapshot.index, next: self.first });
        }
        let last = self.indexes().end - 1;
        if last < self.state.commit {
            return Err(WalError::Short { commit: self.state.commit, last });
        }
        Ok(())
    }
}

/// The largest accepted index. No real log comes near it, and incrementing it cannot overflow.
const INDEX_MAX: u64 = u64::MAX / 2;

/// State accumulated while scanning the records.
#[derive(Default)]
struct Scan {
    crc: u32,
    owner: Option<Owner>,
    state: HardState,
    last_vote: Option<(u64, u64)>,
    /// The snapshots, each with the position of its record.
    snapshots: Vec<(u64, Snapshot)>,
    first: u64,
    entries: Vec<u64>,
}

impl Scan {
    /// Processes the next record. Returns false for a torn write, which ends the log.
    fn take(&mut self, frames: &mut Frames<'_>, frame: Frame) -> Result<bool, WalError> {
        let (at, record) = (frame.position, &frame.record);
        if record.kind == messages::CRC {
            // Each segment starts with the rolling CRC. The oldest one has nothing to compare it
            // to.
            if self.crc != 0 && self.crc != record.crc {
                return Err(frames.damage(at, "checksum does not continue the previous segment"));
            }
            self.crc = record.crc;
            return Ok(true);
        }
        let crc = crc32c::crc32c_append(self.crc, &record.data);
        if crc != record.crc {
            return if frames.is_torn_frame(&frame) {
                Ok(false)
            } else {
                Err(frames.damage(at, "record checksum mismatch"))
            };
        }
        self.crc = crc;
        match record.kind {
            messages::METADATA => {
                let owner = message(frames, &frame)?;
                if self.owner.replace(owner).is_some_and(|known| known != owner) {
                    return Err(frames.damage(at, "it belongs to another member"));
                }
            }
            messages::ENTRY => self.index_entry(at, entry(frames, &frame)?.index)?,
            messages::STATE => {
                self.state = message(frames, &frame)?;
                if self.state.vote != 0 {
                    self.last_vote = Some((self.state.term, self.state.vote));
                }
            }
            messages::SNAPSHOT => {
                let snapshot: Snapshot = message(frames, &frame)?;
                if snapshot.index > INDEX_MAX {
                    return Err(frames.damage(at, "invalid snapshot index"));
                }
                self.snapshots.push((at, snapshot));
            }
            _ => return Err(frames.damage(at, "unknown record type")),
        }
        Ok(true)
    }

    fn index_entry(&mut self, position: u64, index: u64) -> Result<(), WalError> {
        let next = self.first + self.entries.len() as u64;
        let is_after_snapshot = || {
            self.snapshots.iter().any(|(_, snapshot)| snapshot.index.checked_add(1) == Some(index))
        };
        if index > next && !self.entries.is_empty() && !is_after_snapshot() {
            return Err(WalError::Gap { last: next - 1, next: index });
        }
        if index < self.first || index > next || self.entries.is_empty() {
            self.first = index;
            self.entries.clear();
        }
        self.entries.truncate((index - self.first) as usize);
        self.entries.push(position);
        Ok(())
    }
}

fn message<M: Message + Default>(frames: &Frames<'_>, frame: &Frame) -> Result<M, WalError> {
    M::decode(&frame.record.data[..])
        .map_err(|_| frames.damage(frame.position, "cannot decode a record"))
}

fn entry(frames: &Frames<'_>, frame: &Frame) -> Result<Entry, WalError> {
    let entry: Entry = message(frames, frame)?;
    if entry.index == 0 || entry.index > INDEX_MAX || EntryKind::try_from(entry.kind).is_err() {
        return Err(frames.damage(frame.position, "unknown entry type or invalid index"));
    }
    Ok(entry)
}
