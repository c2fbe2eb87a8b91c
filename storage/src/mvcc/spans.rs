//! Interval set of the key ranges that a transaction deletes. A transaction may have a hundred
//! thousand deletes, and as many puts to check against them.

use super::txn::successor;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The end of a range. A greater end reaches further.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SpanEnd<'a> {
    /// The range has no upper bound.
    open: bool,
    key: &'a [u8],
    /// The range includes `key` itself.
    included: bool,
}

impl SpanEnd<'_> {
    fn is_above(&self, key: &[u8]) -> bool {
        self.open || key < self.key || (self.included && key == self.key)
    }
}

/// Disjoint ranges, by start key.
#[derive(Debug, Default)]
pub struct Spans<'a>(BTreeMap<&'a [u8], SpanEnd<'a>>);

impl<'a> Spans<'a> {
    /// Adds the keys of [`start`, `end`), with etcd's conventions for `end` (see
    /// [`super::in_range`]).
    pub fn insert(&mut self, start: &'a [u8], end: &'a [u8]) {
        let end = match end {
            [] => SpanEnd { open: false, key: start, included: true },
            [0] => SpanEnd { open: true, key: &[], included: false },
            _ if end <= start => return,
            _ => SpanEnd { open: false, key: end, included: false },
        };
        self.add(start, end);
    }

    fn add(&mut self, mut start: &'a [u8], mut end: SpanEnd<'a>) {
        if let Some((before, span_end)) =
            self.last_from(start).filter(|(_, span_end)| span_end.is_above(start))
        {
            (start, end) = (before, end.max(span_end));
        }
        while let Some((next, span_end)) = self
            .0
            .range(start..)
            .next()
            .map(|(next, span_end)| (*next, *span_end))
            .filter(|(next, _)| end.is_above(next))
        {
            end = end.max(span_end);
            self.0.remove(next);
        }
        self.0.insert(start, end);
    }

    /// The last range that begins at or below `key`.
    fn last_from(&self, key: &[u8]) -> Option<(&'a [u8], SpanEnd<'a>)> {
        self.0
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()
            .map(|(start, end)| (*start, *end))
    }

    /// Whether `key` is in one of the ranges.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.last_from(key).is_some_and(|(_, end)| end.is_above(key))
    }

    /// The intersection with the range from `start` to `end`, as half-open ranges; `None` is
    /// unbounded.
    pub fn within(&self, start: &[u8], end: Option<&[u8]>) -> Vec<(Vec<u8>, Option<Vec<u8>>)> {
        let first = self
            .last_from(start)
            .filter(|(_, span_end)| span_end.is_above(start))
            .map(|(_, span_end)| (start, span_end));
        let others = self
            .0
            .range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded))
            .map(|(from, span_end)| (*from, *span_end));
        let mut parts = Vec::new();
        for (from, span_end) in first
            .into_iter()
            .chain(others)
            .take_while(|(from, _)| end.is_none_or(|end| *from < end))
        {
            let to = match span_end {
                SpanEnd { open: true, .. } => None,
                SpanEnd { included: true, key, .. } => Some(successor(key)),
                SpanEnd { key, .. } => Some(key.to_vec()),
            };
            let to = match (to, end) {
                (Some(to), Some(end)) => Some(to.min(end.to_vec())),
                (to, end) => to.or_else(|| end.map(Into::into)),
            };
            parts.push((from.to_vec(), to));
        }
        parts
    }

    /// Whether any of `keys` is in one of the ranges. Takes one search per element of the smaller
    /// set.
    pub fn intersects(&self, keys: &BTreeSet<&'a [u8]>) -> bool {
        if keys.len() <= self.0.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.0.iter().any(|(start, end)| {
            keys.range::<&[u8], _>(*start..).next().is_some_and(|key| end.is_above(key))
        })
    }

    /// Adds the ranges of `other`. Takes one step per element of the smaller set.
    pub fn merge(&mut self, mut other: Self) {
        if other.0.len() > self.0.len() {
            std::mem::swap(self, &mut other);
        }
        other.0.into_iter().for_each(|(start, end)| self.add(start, end));
    }
}

#[cfg(test)]
mod tests {
    use super::super::in_range;
    use super::*;
    use proptest::prelude::*;

    /// Short keys over a small alphabet, so that ranges often overlap or touch, and keys are
    /// prefixes of each other.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(vec![0u8, b'a', b'b', 255]), 0..4)
    }

    fn spans(ranges: &[(Vec<u8>, Vec<u8>)]) -> Spans<'_> {
        let mut spans = Spans::default();
        ranges.iter().for_each(|(start, end)| spans.insert(start, end));
        spans
    }

    proptest! {
        #[test]
        fn the_set_is_the_union_of_its_ranges(
            ranges in prop::collection::vec((key(), key()), 0..12), more in prop::collection::vec((key(), key()), 0..12),
            keys in prop::collection::vec(key(), 0..20),
        ) {
            let mut all = spans(&ranges);
            all.merge(spans(&more));
            let held = |key: &[u8]| ranges.iter().chain(&more).any(|(start, end)| in_range(key, start, end));
            for key in &keys {
                prop_assert_eq!(all.contains(key), held(key), "{:?} in {:?}", key, all);
            }
            for few in [&keys[..], &keys[..keys.len() / 8]] {
                prop_assert_eq!(all.intersects(&few.iter().map(|key| &key[..]).collect()), few.iter().any(|key| held(key)));
            }
            for (start, end) in keys.iter().zip(&more) {
                let end = Some(&end.0[..]).filter(|end| !end.is_empty());
                let parts = all.within(start, end);
                for key in keys.iter().chain(more.iter().map(|(key, _)| key)) {
                    let is_among = key >= start && end.is_none_or(|end| &key[..] < end) && held(key);
                    let found = parts.iter().filter(|(from, to)| key >= from && to.as_ref().is_none_or(|to| key < to)).count();
                    prop_assert_eq!(found, usize::from(is_among), "{:?} in {:?}", key, parts);
                }
            }
            let apart = all.0.iter().zip(all.0.iter().skip(1)).all(|((_, end), (next, _))| !end.is_above(next));
            prop_assert!(apart, "they overlap: {:?}", all);
        }
    }
}
