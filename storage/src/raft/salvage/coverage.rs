//! Which revisions and log indexes a directory can vouch for.

use crate::engine::Span;
use crate::engine::remains::Remains;
use std::ops::Range;

/// A set of numbers, as sorted ranges that do not touch.
#[derive(Clone, Debug, Default)]
pub struct RangeSet(Vec<Range<u64>>);

impl FromIterator<Range<u64>> for RangeSet {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        let mut ranges: Vec<_> = ranges.into_iter().filter(|range| !range.is_empty()).collect();
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, kept| {
            let touches = next.start <= kept.end;
            if touches {
                kept.end = kept.end.max(next.end);
            }
            touches
        });
        Self(ranges)
    }
}

impl RangeSet {
    pub fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.iter().cloned()
    }

    pub fn contains(&self, number: u64) -> bool {
        self.range_of(number).is_some()
    }

    /// Whether it has all of these numbers, of which there is at least one.
    fn covers(&self, numbers: Range<u64>) -> bool {
        !numbers.is_empty() && self.range_of(numbers.start).is_some_and(|it| numbers.end <= it.end)
    }

    fn range_of(&self, number: u64) -> Option<&Range<u64>> {
        let found = self.0.get(self.0.partition_point(|range| range.end <= number));
        found.filter(|range| range.contains(&number))
    }

    /// The parts of `whole` that it lacks.
    pub fn gaps(&self, whole: Range<u64>) -> Vec<Range<u64>> {
        let starts = [0].into_iter().chain(self.0.iter().map(|range| range.end));
        let ends = self.0.iter().map(|range| range.start).chain([u64::MAX]);
        let gaps = starts.zip(ends).map(|(start, end)| start.max(whole.start)..end.min(whole.end));
        gaps.filter(|gap| !gap.is_empty()).collect()
    }
}

/// Where a directory's live frames lack only what garbage collection has erased.
#[derive(Default)]
pub struct Coverage {
    pub indexes: RangeSet,
    pub revisions: RangeSet,
}

pub fn indexes(span: Span) -> Range<u64> {
    span.first.index..span.last.index.saturating_add(1)
}

/// Empty for a frame without records.
fn revisions(span: Span) -> Range<u64> {
    span.first_revision.max(1).cast_unsigned()..span.last_revision.max(0).cast_unsigned() + 1
}

impl Coverage {
    /// A gap between two live frames is freed garbage, unless a lost frame may belong there.
    /// `applied` is the last index in the state of any directory.
    pub fn of(remains: &Remains, applied: u64) -> Self {
        let Some(lost) = &remains.lost else { return Self::default() };
        let live = remains.frames.iter().filter(|frame| frame.is_live);
        let live: Vec<Span> = live.map(|frame| frame.span()).collect();
        // A damaged header is believed if its indexes and its revisions point to the same gap.
        // Two garbled numbers are both huge, so that gap must not lie far beyond the state.
        let fits = |lost: &Span| {
            let is_before = |one: &Span, other: &Span| {
                one.last.index < other.first.index
                    && (one.last_revision < other.first_revision || other.last_revision == 0)
            };
            lost.first_revision > 0
                && lost.first.index <= applied.saturating_add(1)
                && live.iter().all(|span| is_before(span, lost) || is_before(lost, span))
        };
        let located: Option<Vec<Span>> = lost.iter().map(|span| span.filter(fits)).collect();
        let covered = |of: fn(Span) -> Range<u64>, listed_end: u64| -> RangeSet {
            let held: RangeSet = live.iter().copied().map(of).collect();
            let end = held.ranges().last().map_or(0, |last| last.end).min(listed_end);
            let is_freed = |gap: &Range<u64>| {
                located
                    .as_ref()
                    .is_some_and(|all| all.iter().all(|lost| !gap.contains(&of(*lost).start)))
            };
            held.ranges().chain(held.gaps(0..end).into_iter().filter(is_freed)).collect()
        };
        let indexes = covered(indexes, remains.listed_ends[0]);
        // No record lies between two frames if all entries between them are accounted for. A raise
        // leaves such a gap in the revisions. The same holds after the last frame.
        let mut with_records = Vec::from_iter(live.iter().filter(|span| span.last_revision > 0));
        with_records.sort_by_key(|span| span.last_revision);
        let ends = with_records.iter().map(|it| (it.last.index, it.last_revision.cast_unsigned()));
        let starts = with_records.iter().map(|it| (it.first.index, revisions(**it).start));
        let between = std::iter::once((0, 0))
            .chain(ends)
            .zip(starts.chain([(applied.saturating_add(1), u64::MAX)]))
            .filter(|(end, start)| indexes.covers(end.0..start.0))
            .map(|(end, start)| end.1..start.1);
        let revisions =
            covered(revisions, remains.listed_ends[1]).ranges().chain(between).collect();
        Self { indexes, revisions }
    }
}
