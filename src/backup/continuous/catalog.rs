//! The catalog of a timeline: which windows its objects can restore.
//!
//! Each segment names the position that it continues, so the segments form a tree. A window is the
//! path from a base to the highest position that can be reached from it. A deposed leader's late
//! upload is a dead end beside that path, and a gap or a missing segment ends the window.

use super::names::{Cut, Kind, Object, Position, Timeline};
use super::{Archive, ArchiveError};
use std::collections::{HashMap, HashSet};

/// The objects of one timeline, each kind in the order of its cuts.
#[derive(Clone, Debug)]
pub struct Catalog {
    /// The timeline.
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

    /// Lists a timeline.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn catalog(&self, timeline: Timeline) -> Result<Catalog, ArchiveError> {
        let mut objects = Vec::new();
        let directory = timeline.to_string();
        self.bucket.list(&directory, "", |listed| objects.extend(Object::parse(&listed)))?;
        Ok(Catalog::new(timeline, objects))
    }

    /// Lists all timelines, the most recent last.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn catalogs(&self) -> Result<Vec<Catalog>, ArchiveError> {
        let all = self.timelines()?.into_iter().map(|timeline| self.catalog(timeline));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        all.retain(|catalog| catalog.objects().next().is_some());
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
        let (mut found, after) = (Vec::new(), Position::prefix(index));
        let directory = format!("{timeline}/log");
        self.bucket.list(&directory, &after, |listed| found.extend(Object::parse(&listed)))?;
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

    /// When a base last passed a verification.
    pub fn verified_ms(&self, base: &Object) -> Option<i64> {
        let passed = |mark: &&Object| {
            mark.cut.position == base.cut.position && mark.cut.time_ms >= base.cut.time_ms
        };
        self.verified.iter().filter(passed).map(|mark| mark.cut.time_ms).max()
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
            Window { segments: segments.copied().collect(), bases }
        };
        heads.into_iter().map(window).collect()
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
        let pattern = |segment: &Object| format!("{}/log/{}_*", self.timeline, segment.from());
        let mut missing: Vec<_> =
            self.segments.iter().filter(is_orphan).map(|at| (pattern(at), at.cut)).collect();
        // The newest chain needs a base, which is uploaded after its first segment.
        let start = self.segments.iter().rfind(|segment| segment.from() == Position::START);
        let newest = self.bases.last().map(|base| base.cut.position);
        if let Some(start) = start.filter(|start| newest < Some(start.cut.position)) {
            let (timeline, revision) = (self.timeline, start.cut.revision);
            let name =
                format!("{timeline}/base/* from revision {revision} on (or still uploading)");
            missing.push((name, start.cut));
        } else if let (None, Some(first)) = (newest, self.segments.first()) {
            missing = vec![(format!("{}/base/*", self.timeline), first.cut)];
        }
        missing
    }
}

impl Window {
    /// Its timeline.
    pub fn timeline(&self) -> Timeline {
        self.bases[0].timeline
    }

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
