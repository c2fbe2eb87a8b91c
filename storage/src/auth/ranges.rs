//! Interval set of keys: sorted, disjoint, non-adjacent ranges, so one binary search decides
//! whether a range is covered.

use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The half-open range `start..end`; unbounded without `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Span {
    start: Box<[u8]>,
    end: Option<Box<[u8]>>,
}

impl Span {
    /// Decodes etcd's range encoding: an empty end is a single key, a zero byte means all keys from
    /// `key` on.
    fn of(key: &[u8], range_end: &[u8]) -> Self {
        let end = match range_end {
            [] => Some([key, &[0]].concat().into()),
            [0] => None,
            end => Some(end.into()),
        };
        Self { start: key.into(), end }
    }

    /// Whether `key` lies before the end.
    fn is_above(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    /// Whether it extends at least to `key`, exclusive.
    fn reaches(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_none_or(|end| key <= &end[..])
    }

    fn extend(&mut self, end: Option<Box<[u8]>>) {
        self.end = match (self.end.take(), end) {
            (Some(one), Some(other)) => Some(one.max(other)),
            _ => None,
        };
    }
}

/// A set of keys, as merged ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RangeSet(Box<[Span]>);

impl RangeSet {
    /// Builds the set from (`key`, `range_end`) pairs. Adjacent ranges are merged, so two of them
    /// can cover a range that neither does.
    pub fn merged<'r>(ranges: impl Iterator<Item = (&'r [u8], &'r [u8])>) -> Self {
        let mut spans: Vec<Span> =
            ranges.map(|(key, range_end)| Span::of(key, range_end)).collect();
        spans.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        let mut merged: Vec<Span> = Vec::with_capacity(spans.len());
        for span in spans {
            match merged.last_mut().filter(|last| last.reaches(&span.start)) {
                Some(last) => last.extend(span.end),
                None => merged.push(span),
            }
        }
        Self(merged.into())
    }

    /// Returns the span that contains `key`.
    fn find(&self, key: &[u8]) -> Option<&Span> {
        let until = self.0.partition_point(|span| &span.start[..] <= key);
        self.0[..until].last().filter(|span| span.is_above(key))
    }

    /// Whether a request's range is fully covered. Of an inverted range only the first key is
    /// checked. The empty key is never covered.
    pub fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.find(key).is_some_and(|span| match range_end {
            [] => true,
            [0] => span.end.is_none(),
            end => span.reaches(end),
        })
    }

    /// Whether all of `keys` are covered. Takes one search per span that holds some, however many
    /// keys there are.
    pub fn cover_all(&self, keys: &BTreeSet<Bytes>) -> bool {
        let mut next = keys.first();
        while let Some(key) = next {
            let Some(span) = self.find(key) else { return false };
            next = span.end.as_ref().and_then(|end| {
                keys.range::<[u8], _>((Bound::Included(&end[..]), Bound::Unbounded)).next()
            });
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    /// All keys of up to three bytes, in order, plus a larger one for open-ended ranges.
    fn all_keys() -> Vec<Vec<u8>> {
        let alphabet = [0, b'a', b'b'];
        let one = || alphabet.into_iter().map(|byte| vec![byte]);
        let longer = |keys: Vec<Vec<u8>>| {
            keys.into_iter().flat_map(|key| alphabet.map(|byte| [&key[..], &[byte]].concat()))
        };
        let two: Vec<_> = longer(one().collect()).collect();
        let mut keys: Vec<_> =
            one().chain(two.clone()).chain(longer(two)).chain([vec![b'z']]).collect();
        keys.sort();
        keys
    }

    fn holds(key: &[u8], range_end: &[u8], asked: &[u8]) -> bool {
        match range_end {
            [] => asked == key,
            [0] => asked >= key,
            end => asked >= key && asked < end,
        }
    }

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![Just(0), Just(b'a'), Just(b'b')], 1..3)
    }

    fn range() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
        (key(), prop_oneof![3 => key(), 1 => Just(Vec::new()), 1 => Just(vec![0])])
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]
        #[test]
        fn coverage_matches_a_per_key_check(
            granted in vec(range().prop_filter("can't be granted", |(key, end)| end.is_empty() || end[..] == [0] || end > key), 0..6),
            (first, end) in range(),
            leased in btree_set(key(), 0..12),
        ) {
            let ranges = RangeSet::merged(granted.iter().map(|(key, end)| (&key[..], &end[..])));
            prop_assert!(ranges.0.windows(2).all(|two| !two[0].reaches(&two[1].start)), "{ranges:?}");
            let allowed = |asked: &[u8]| granted.iter().any(|(key, end)| holds(key, end, asked));
            let mut asked: Vec<_> = all_keys().into_iter().filter(|key| holds(&first, &end, key)).collect();
            // The range may be inverted.
            asked.push(first.clone());
            prop_assert_eq!(ranges.cover(&first, &end), asked.iter().all(|key| allowed(key)), "{:?}", &ranges);
            let all = leased.iter().all(|key| allowed(key));
            prop_assert_eq!(ranges.cover_all(&leased.into_iter().map(Bytes::from).collect()), all);
        }
    }

    #[test]
    fn no_range_holds_the_empty_key() {
        let all = RangeSet::merged([(&[0][..], &[0][..])].into_iter());
        assert!(
            all.cover(&[0], &[0])
                && all.cover(b"a", &[0])
                && all.cover(b"a", b"b")
                && all.cover(b"b", b"a")
        );
        assert!(!all.cover(&[], &[]) && !all.cover(&[], b"z") && !all.cover(&[], &[0]));
        assert!(
            !RangeSet::default().cover(b"a", &[])
                && RangeSet::default().cover_all(&BTreeSet::new())
        );
    }
}
