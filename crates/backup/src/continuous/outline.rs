//! The outline of a whole timeline: how its segments are linked, and how much time they span. A
//! member checks the chain and applies retention with it. Unbroken runs of segments are merged, so
//! it needs little memory however long the retention period is.

use super::catalog::Catalog;
use super::names::{Cut, Object};
use super::segment::upload_failed;
use super::{Archive, ArchiveError};
use std::collections::BTreeSet;
use std::time::Duration;

/// Runs are merged each time that this many were added.
const MERGE_INTERVAL: usize = if cfg!(test) { 64 } else { 1 << 16 };
/// Memory limit, at 48 bytes each. Beyond it the oldest runs are left out.
const RUNS_MAX: usize = 1 << 20;
/// An idle cluster uploads once a minute. A longer step is downtime, or a clock that has jumped.
const STEP_MS_MAX: u64 = 150_000;

/// Segments that continue each other, with no base in between. They sort by their end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    /// Where the last segment ends.
    last: u64,
    /// When, by the uploader's clock and by the store's.
    clocks_ms: [i64; 2],
    /// The index that the first segment continues; 0 at the start and after a gap.
    from: u64,
    /// Where the first segment ends, and how long before the last.
    first: u64,
    span_ms: u64,
}

impl Run {
    /// The time from the end of `previous` to this run's, on each clock; `None` if one has jumped.
    fn elapsed_ms(&self, previous: &Self) -> Option<[i64; 2]> {
        let steps = [0, 1].map(|at| self.clocks_ms[at].saturating_sub(previous.clocks_ms[at]));
        let limit = self.span_ms.saturating_add(STEP_MS_MAX);
        steps.iter().all(|step| step.unsigned_abs() <= limit).then_some(steps)
    }
}

/// The segments of a timeline that only one cluster has written, so that an index is a position.
#[derive(Debug, Default)]
pub struct Outline {
    runs: Vec<Run>,
    /// The indexes of the bases.
    bases: BTreeSet<u64>,
    /// The number of segments.
    pub segments: usize,
    /// The bases before which a verification has found damage.
    pub intact_from: BTreeSet<Cut>,
}

impl Archive {
    /// Lists all segments of the timeline whose bases `catalog` has.
    ///
    /// # Errors
    /// The store can't be listed.
    pub fn outline(&self, catalog: &Catalog) -> Result<Outline, ArchiveError> {
        let mut outline = Outline::new(catalog);
        self.bucket.list(&format!("{}/log", catalog.timeline), "", |listed| {
            if let Some(segment) = Object::parse(&listed) {
                outline.add(&segment);
            }
        })?;
        outline.runs.sort_unstable();
        self.bucket.list(&format!("{}/intact", catalog.timeline), "", |listed| {
            let base = catalog.bases.iter().find(|base| intact_name(base) == listed.name);
            outline.intact_from.extend(base.map(|base| base.cut));
        })?;
        Ok(outline)
    }

    /// Records that a base has passed a verification that has found damage before it.
    ///
    /// # Errors
    /// The upload failed.
    pub fn mark_intact_from(&self, base: &Object) -> Result<(), ArchiveError> {
        self.create(&intact_name(base))?.finish().map_err(upload_failed)?.finish().map(drop)
    }
}

/// The name of that record, which is no part of a catalog.
pub(super) fn intact_name(base: &Object) -> String {
    format!("{}/intact/{}", base.timeline, base.cut)
}

impl Outline {
    fn new(catalog: &Catalog) -> Self {
        let bases = catalog.bases.iter().map(|base| base.cut.position.index).collect();
        Self { bases, ..Self::default() }
    }

    /// The outline of a catalog's segments, in the order in which they are there.
    #[cfg(test)]
    pub(super) fn of(catalog: &Catalog) -> Self {
        let mut outline = Self::new(catalog);
        for segment in &catalog.segments {
            outline.add(segment);
        }
        outline.runs.sort_unstable();
        outline
    }

    fn add(&mut self, segment: &Object) {
        let last = segment.cut.position.index;
        let clocks_ms = [segment.cut.time_ms, segment.modified_ms];
        let from = segment.from().index;
        self.runs.push(Run { last, clocks_ms, from, first: last, span_ms: 0 });
        self.segments += 1;
        if self.segments.is_multiple_of(MERGE_INTERVAL) {
            self.merge();
        }
    }

    fn merge(&mut self) {
        self.runs.sort_unstable();
        self.runs.dedup_by(|next, run| {
            let continues = next.from == run.last && !self.bases.contains(&run.last);
            let Some([step, _]) = next.elapsed_ms(run).filter(|_| continues) else { return false };
            let span_ms = run.span_ms.saturating_add_signed(step);
            *run = Run { from: run.from, first: run.first, span_ms, ..*next };
            true
        });
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX));
    }

    /// Indexes from which segments lead to `index`: those of all such bases, and the lowest. That
    /// is 0 if the chain is complete since the start or a recorded gap.
    pub fn ancestors(&self, index: u64) -> BTreeSet<u64> {
        let mut found = BTreeSet::from([index]);
        for run in self.runs.iter().rev() {
            if found.range(run.first..=run.last).next().is_some() {
                found.insert(run.from);
            }
        }
        found
    }

    /// Where the oldest segment ends.
    pub(super) fn oldest_index(&self) -> Option<u64> {
        self.runs.first().map(|run| run.first)
    }

    /// The index and the uploader's time of the newest segment after which uploads have gone on for
    /// `period`, on both clocks.
    pub(super) fn horizon(&self, period: Duration) -> Option<(u64, i64)> {
        let period_ms = i64::try_from(period.as_millis()).ok()?;
        let mut ages_ms = [0_i64; 2];
        self.runs.windows(2).rev().find_map(|pair| {
            let steps = pair[1].elapsed_ms(&pair[0])?;
            ages_ms = [0, 1].map(|at| ages_ms[at].saturating_add(steps[at]));
            let is_old = ages_ms.iter().all(|age| *age >= period_ms);
            is_old.then_some((pair[0].last, pair[0].clocks_ms[0]))
        })
    }
}
