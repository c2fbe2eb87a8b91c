//! Replay: streams the records that a member had at a point, from a base and its segments.
//!
//! The base and the history after it may both be far larger than that state, so nothing is stored
//! before it is known to belong to it. Instead an object is downloaded up to twice:
//!
//! | pass | reads | result |
//! |---|---|---|
//! | 1 | the segments backwards, to the last compaction | the compact revision |
//! | 2 | the base and the segments up to that revision | which of their records survive |
//! | 3 | the base, the segments with survivors, and all later ones | the records |

use super::catalog::Window;
use super::compaction::{Compaction, Survivors};
use super::names::{Cut, Object};
use super::segment::{Link, SegmentHead};
use super::{Archive, ArchiveError};
use prost::Message;
use rusd_snapshot::import::placeholder_record;
use rusd_storage::Record;
use rusd_storage::apply::replay;
use rusd_storage::command::LIMITS_SINCE;
use rusd_storage::command::state::{Change, Delta, Image, Lease, delta};
use std::path::Path;

/// Applying changes costs as much as the image is large, so it waits for this many bytes of them.
const CHANGES_BATCH_BYTES: usize = 8 << 20;
/// Free space is checked each time that this much has been replayed.
const SPACE_CHECK_BYTES: usize = 1 << 20;

/// A point in a window: the keys at `revision`, and all else up to the entry `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Point {
    /// The revision.
    pub revision: i64,
    /// The log index. Entries after the revision's last one never count, however large it is.
    pub index: u64,
}

impl Point {
    pub(super) fn includes(&self, index: u64, revision: i64) -> bool {
        index <= self.index && revision <= self.revision
    }
}

impl From<Cut> for Point {
    fn from(cut: Cut) -> Self {
        Self { revision: cut.revision, index: cut.position.index }
    }
}

impl Window {
    /// The newest base that is not after a point of this window.
    pub fn base_for(&self, point: Point) -> &Object {
        let fits = |base: &&Object| point.includes(base.cut.position.index, base.cut.revision);
        self.bases.iter().rfind(fits).unwrap_or(&self.bases[0])
    }

    /// The segments between a base and a point.
    pub fn segments_for(&self, base: &Object, point: Point) -> Vec<Link> {
        let mut revision = base.cut.revision;
        let link = |segment: &Object| Link {
            after_revision: std::mem::replace(&mut revision, segment.cut.revision),
            segment: *segment,
        };
        let is_needed = |link: &Link| {
            link.after_revision <= point.revision && link.segment.from().index < point.index
        };
        self.changes_after(base.cut.position).map(link).take_while(is_needed).collect()
    }
}

/// Everything at a point but the keys.
pub struct Replayed {
    /// The point, with the index of the base or of the last entry that changed anything but keys.
    pub point: Point,
    pub image: Image,
    /// The base's Raft term.
    pub term: u64,
}

/// A replay from a base to a point.
pub struct Replay<'a> {
    archive: &'a Archive,
    base: &'a Object,
    /// The segments that are still to be read.
    links: Vec<Link>,
    survivors: Survivors,
    state: NonKeyState,
    term: u64,
}

impl<'a> Replay<'a> {
    /// Reads the head of the base.
    pub fn new(
        archive: &'a Archive,
        window: &Window,
        base: &'a Object,
        point: Point,
    ) -> Result<Self, ArchiveError> {
        let head = archive.base_head(base)?;
        let state = NonKeyState {
            target: point,
            image: head.image.unwrap_or_default(),
            index: base.cut.position.index,
            pending: Vec::new(),
            pending_bytes: 0,
        };
        let links = window.segments_for(base, point);
        Ok(Self { archive, base, links, survivors: Survivors::default(), state, term: head.term })
    }

    /// Streams the records that were not compacted at the point to `store`, which writes them to
    /// the disk of `scratch`.
    pub fn compacted(
        mut self,
        scratch: &Path,
        store: &mut dyn FnMut(Record) -> Result<(), ArchiveError>,
    ) -> Result<Replayed, ArchiveError> {
        if let Some(revision) = self.last_compaction()? {
            self.find_survivors(revision, scratch)?;
        }
        let archive = self.archive;
        let mut unchecked = 0;
        self.run(&mut |record| {
            unchecked += record.kv.key.len() + record.kv.value.len();
            if unchecked > SPACE_CHECK_BYTES {
                archive.check_space(scratch, std::mem::take(&mut unchecked) as u64)?;
            }
            store(record)
        })
    }

    /// Streams the records in one pass, including those that were compacted after the base.
    pub fn run(
        self,
        visit: &mut dyn FnMut(Record) -> Result<(), ArchiveError>,
    ) -> Result<Replayed, ArchiveError> {
        let Self { archive, base, links, survivors, mut state, term } = self;
        let revision = state.target.revision;
        let mut reached = base.cut.revision;
        let mut filter = |record: Record| {
            // The point is among the revisions that a raise has skipped.
            if reached < revision && revision < record.revision.main && record.kv.key.is_empty() {
                visit(placeholder_record(revision))?;
            }
            reached = reached.max(record.revision.main);
            let is_kept = record.revision.main <= revision && survivors.contains(&record);
            if is_kept { visit(record) } else { Ok(()) }
        };
        archive.read_base(base, &mut filter)?;
        archive.read_segments(&links, &mut |head| state.add(head), &mut |_, record| {
            filter(record).map(|()| true)
        })?;
        state.flush()?;
        let point = Point { revision, index: state.index };
        Ok(Replayed { point, image: restorable(state.image), term })
    }

    /// The revision of the last compaction between the base and the point.
    fn last_compaction(&self) -> Result<Option<i64>, ArchiveError> {
        let compaction = |change: &Change| match Delta::decode(change.delta.clone()).ok()?.delta? {
            delta::Delta::CompactRevision(revision) => Some(revision),
            _ => None,
        };
        let mut opener = self.archive.read(self.links.iter().rev().map(|link| link.segment))?;
        for _ in &self.links {
            let mut changes = opener.head::<SegmentHead>()?.changes;
            changes.retain(|change| self.state.target.includes(change.index, change.revision));
            if let Some(revision) = changes.iter().rev().find_map(compaction) {
                return Ok(Some(revision));
            }
        }
        Ok(None)
    }

    fn find_survivors(&mut self, revision: i64, scratch: &Path) -> Result<(), ArchiveError> {
        let mut compaction = Compaction::new(revision, scratch)?;
        self.archive.read_base(self.base, &mut |record| compaction.add(&record))?;
        let early = self.links.partition_point(|link| link.after_revision < revision);
        self.archive.read_segments(
            &self.links[..early],
            &mut |head| self.state.add(head),
            &mut |_, record| compaction.add(&record).map(|()| true),
        )?;
        self.survivors = compaction.finish()?;
        self.links.retain(|Link { after_revision, segment }| {
            *after_revision >= revision
                || self.survivors.any_between(*after_revision, segment.cut.revision)
        });
        Ok(())
    }
}

/// Applies the changes of leases, users, limits and members.
struct NonKeyState {
    target: Point,
    image: Image,
    /// The last entry that was added. A segment that is read again adds nothing.
    index: u64,
    pending: Vec<Change>,
    pending_bytes: usize,
}

impl NonKeyState {
    fn add(&mut self, head: &SegmentHead) -> Result<(), ArchiveError> {
        let known = self.index;
        for change in &head.changes {
            if change.index > known && self.target.includes(change.index, change.revision) {
                // A decoded delta would keep its whole chunk of the segment in memory.
                self.pending.push(Change { delta: change.delta.to_vec().into(), ..*change });
                self.pending_bytes += size_of::<Change>() + change.delta.len();
                self.index = change.index;
            }
        }
        if self.pending_bytes > CHANGES_BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), ArchiveError> {
        self.image = replay(std::mem::take(&mut self.image), &std::mem::take(&mut self.pending))?;
        self.pending_bytes = 0;
        Ok(())
    }
}

/// Removes what belongs to the old cluster's log and members' disks. Leases get their whole TTL.
pub fn restorable(image: Image) -> Image {
    let reset = |lease: &Lease| Lease { remaining_ttl_secs: 0, granted: 0, ..*lease };
    let mut leases: Vec<Lease> = image.leases.iter().map(reset).collect();
    leases.sort_unstable_by_key(|lease| lease.id.cast_unsigned());
    let oldest_reader = if image.limits.is_empty() { 0 } else { LIMITS_SINCE };
    Image { leases, alarms: Vec::new(), oldest_reader, ..image }
}
