//! The catalog of a timeline: which windows its objects can restore.
//!
//! Each segment names the position that it continues, so the segments form a tree. A window is the
//! path from a base to the highest position that can be reached from it. A deposed leader's late
//! upload is a dead end beside that path, and a gap or a missing segment ends the window.

use super::names::{Cut, Kind, Object, Position, Timeline};
use super::{Archive, ArchiveError};
use std::collections::{BTreeSet, HashMap, HashSet};

/// Memory limit of a listing: nine months of a busy cluster's segments, in about 800 MiB.
const OBJECTS_MAX: usize = 8_000_000;

/// The objects of one timeline, each kind in the order of its cuts.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The timeline, or the id of one of its branches.
    pub timeline: Timeline,
    /// The bases.
    pub bases: Vec<Object>,
    /// The segments, also those outside all windows.
    pub segments: Vec<Object>,
    /// The records of verifications.
    pub verified: Vec<Object>,
}

/// A span of history in which every revision can be restored.
#[derive(Clone, Debug)]
pub struct Window {
    /// The id of its catalog.
    pub timeline: Timeline,
    /// The bases on the path, oldest first. There is at least one.
    pub bases: Vec<Object>,
    /// The path from the first base on, with the empty segments of idle times.
    pub segments: Vec<Object>,
}

impl Archive {
    /// Lists the timelines.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn timelines(&self) -> Result<Vec<Timeline>, ArchiveError> {
        let mut found: Vec<_> =
            self.bucket.directories()?.iter().filter_map(|name| Timeline::parse(name)).collect();
        found.sort();
        Ok(found)
    }

    /// Lists the bases of a timeline and their verifications, without any segment.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn bases(&self, timeline: Timeline) -> Result<Catalog, ArchiveError> {
        let mut found = Vec::new();
        for directory in ["base", "verified"] {
            found.extend(self.list(&format!("{timeline}/{directory}"), "")?);
        }
        Ok(Catalog::new(timeline, found))
    }

    /// Lists the part of a timeline from `index` on. A member needs no more, and a week of segments
    /// takes hundreds of requests to list.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn catalog_from(&self, bases: &Catalog, index: u64) -> Result<Catalog, ArchiveError> {
        let mut objects = self.segments_from(bases.timeline, index)?;
        let known = bases.bases.iter().chain(&bases.verified);
        objects.extend(known.filter(|object| object.cut.position.index >= index));
        Ok(Catalog::new(bases.timeline, objects))
    }

    /// Lists objects. Beyond [`OBJECTS_MAX`] it keeps the newer half.
    fn list(&self, directory: &str, after: &str) -> Result<Vec<Object>, ArchiveError> {
        let (mut objects, mut floor) = (Vec::<Object>::new(), 0);
        self.bucket.list(directory, after, |listed| {
            objects.extend(Object::parse(&listed).filter(|at| at.cut.position.index >= floor));
            if objects.len() >= OBJECTS_MAX {
                let (_, middle, _) =
                    objects.select_nth_unstable_by_key(OBJECTS_MAX / 2, |at| at.cut);
                floor = middle.cut.position.index.saturating_add(1);
                objects.retain(|object| object.cut.position.index >= floor);
            }
        })?;
        if floor > 0 {
            tracing::warn!(directory, "too many objects; the oldest backups are left out");
        }
        Ok(objects)
    }

    /// Lists all timelines, the most recent last. Each branch of a fork counts as one.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn catalogs(&self) -> Result<Vec<Catalog>, ArchiveError> {
        let mut all = Vec::new();
        for timeline in self.timelines()? {
            all.extend(Catalog::new(timeline, self.list(&timeline.to_string(), "")?).branches());
        }
        let bases: Vec<Object> = all.iter().filter_map(|at| at.bases.last().copied()).collect();
        all.retain(|catalog| !catalog.objects().all(|object| is_abandoned_start(object, &bases)));
        all.sort_by_key(|catalog| catalog.objects().map(|object| object.cut.time_ms).max());
        Ok(all)
    }

    /// Lists the segments that end at `index` or later, in order.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn segments_from(
        &self,
        timeline: Timeline,
        index: u64,
    ) -> Result<Vec<Object>, ArchiveError> {
        let found = self.list(&format!("{timeline}/log"), &Position::prefix(index))?;
        Ok(Catalog::new(timeline, found).segments)
    }
}

impl Catalog {
    pub(super) fn new(timeline: Timeline, mut objects: Vec<Object>) -> Self {
        // At one position, the segment that leads there comes before the empty ones.
        objects.sort_by_key(|object| {
            (object.cut.position, object.from() == object.cut.position, object.cut.time_ms)
        });
        let bases = objects.extract_if(.., |object| matches!(object.kind, Kind::Base(_))).collect();
        let verified = objects.extract_if(.., |object| object.kind == Kind::Verified).collect();
        Self { timeline, bases, segments: objects, verified }
    }

    /// The bases and the segments.
    pub fn objects(&self) -> impl Iterator<Item = &Object> {
        self.bases.iter().chain(&self.segments)
    }

    /// When a base first passed a verification, by the store's clock.
    pub fn verified_ms(&self, base: &Object) -> Option<i64> {
        self.verified.iter().find(|mark| mark.cut == base.cut).map(|mark| mark.modified_ms)
    }

    /// The windows, oldest first.
    pub fn windows(&self) -> Vec<Window> {
        // For each reachable position: the position of its window's first base, and the step to it.
        let mut reached: HashMap<Position, (Position, Option<&Object>)> =
            self.bases.iter().map(|base| (base.cut.position, (base.cut.position, None))).collect();
        for segment in self.segments.iter().filter(|step| step.from() != step.cut.position) {
            if let Some((root, _)) = reached.get(&segment.from()).copied() {
                reached.insert(segment.cut.position, (root, Some(segment)));
            }
        }
        let mut heads: HashMap<Position, Position> = HashMap::new();
        for (position, (root, _)) in &reached {
            let head = heads.entry(*root).or_insert(*position);
            *head = (*head).max(*position);
        }
        let mut heads: Vec<_> = heads.into_iter().collect();
        heads.sort();
        let window = |(root, head): (Position, Position)| {
            let step = |position: Position| reached[&position].1;
            let path = std::iter::successors(step(head), |segment| step(segment.from()));
            let steps: HashMap<Position, &Object> =
                path.map(|segment| (segment.cut.position, segment)).collect();
            let is_on_path = |object: &&Object| {
                object.cut.position == root || steps.contains_key(&object.cut.position)
            };
            let bases: Vec<Object> = self.bases.iter().filter(is_on_path).copied().collect();
            let is_idle = |segment: &Object| {
                segment.from() == segment.cut.position
                    && (segment.from() != root || segment.cut.time_ms > bases[0].cut.time_ms)
            };
            let segments = self.segments.iter().filter(is_on_path).filter(|segment| {
                is_idle(segment) || steps.get(&segment.cut.position) == Some(segment)
            });
            Window { timeline: self.timeline, segments: segments.copied().collect(), bases }
        };
        heads.into_iter().map(window).collect()
    }

    /// The bases that are gone although their marks remain, as patterns for their names. Retention
    /// deletes a mark before its base. A mark after the newest base may have overtaken the listing.
    pub fn lost_bases(&self) -> Vec<(String, Cut)> {
        let present: BTreeSet<Cut> = self.bases.iter().map(|base| base.cut).collect();
        let is_lost =
            |mark: &&Object| Some(&mark.cut) < present.last() && !present.contains(&mark.cut);
        let pattern = |mark: &Object| format!("{}/base/{}_*", mark.timeline, mark.cut);
        self.verified.iter().filter(is_lost).map(|mark| (pattern(mark), mark.cut)).collect()
    }

    /// The objects that must have existed, as patterns for their names, each with the cut of the
    /// segment that follows it. Retention has deleted those before the oldest base.
    pub fn missing(&self) -> Vec<(String, Cut)> {
        let ends: HashSet<Position> = self.objects().map(|object| object.cut.position).collect();
        let oldest = self.bases.first().map_or(0, |base| base.cut.position.index);
        let is_orphan = |segment: &&Object| {
            let from = segment.from();
            from != Position::START && from.index >= oldest && !ends.contains(&from)
        };
        let pattern = |segment: &Object| format!("{}/log/{}_*", segment.timeline, segment.from());
        let mut missing: Vec<_> =
            self.segments.iter().filter(is_orphan).map(|at| (pattern(at), at.cut)).collect();
        // The newest chain needs a base, which is uploaded after its first segment.
        let start = self.segments.iter().rfind(|segment| segment.from() == Position::START);
        let newest = self.bases.last().map(|base| base.cut.position);
        if let Some(start) = start.filter(|start| newest < Some(start.cut.position)) {
            let (timeline, revision) = (start.timeline, start.cut.revision);
            let name =
                format!("{timeline}/base/* from revision {revision} on (or still uploading)");
            missing.push((name, start.cut));
        } else if let (None, Some(first)) = (newest, self.segments.first()) {
            missing = vec![(format!("{}/base/*", first.timeline), first.cut)];
        }
        missing
    }
}

/// The positions from which `segments`, which are in order, lead to `tip`, and `tip` itself.
pub fn ancestors(segments: &[Object], tip: Position) -> HashSet<Position> {
    let mut found = HashSet::from([tip]);
    for segment in segments.iter().rev() {
        if found.contains(&segment.cut.position) {
            found.insert(segment.from());
        }
    }
    found
}

/// Whether this is the empty first segment of a leader whose successor began another timeline. On
/// its own it holds no data, and is no sign of a lost base.
fn is_abandoned_start(object: &Object, bases: &[Object]) -> bool {
    object.kind == Kind::Segment(Position::START)
        && bases.iter().any(|base| {
            base.timeline.lineage() == object.timeline.lineage()
                && base.cut.position.index > object.cut.position.index
                && base.cut.time_ms > object.cut.time_ms
        })
}

impl Window {
    /// The oldest state.
    pub fn start(&self) -> Cut {
        self.bases[0].cut
    }

    /// The newest state.
    pub fn end(&self) -> Cut {
        let last = self.bases.last().into_iter().chain(self.segments.last());
        last.map(|object| object.cut).max().unwrap_or_default()
    }

    /// The segments with changes after a base or another position on the path.
    pub fn changes_after(&self, position: Position) -> impl Iterator<Item = &Object> {
        self.segments.iter().filter(move |segment| {
            segment.cut.position > position && segment.from() != segment.cut.position
        })
    }
}
