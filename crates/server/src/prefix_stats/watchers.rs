//! Counts the watchers whose range overlaps a partition.
//!
//! A range does not overlap if it ends before the partition starts or starts after it ends. Each
//! case is one binary search over sorted bounds, whatever the number of watchers.

use bytes::Bytes;
use rusd_storage::mvcc::{KeyPartition, prefix_end};
use rusd_watch::KeyRange;
use rusd_watch::range::RangeEnd;

/// Sorted starts and ends of all watched ranges, each with a cumulative watcher count.
pub struct WatcherCounts {
    begins: Vec<(Bytes, u64)>,
    ends: Vec<(RangeEnd, u64)>,
}

/// Sorts the bounds and turns the counts into prefix sums.
fn cumulative<T: Ord>(mut bounds: Vec<(T, u64)>) -> Vec<(T, u64)> {
    bounds.sort_unstable();
    let mut sum = 0;
    for (_, count) in &mut bounds {
        sum += *count;
        *count = sum;
    }
    bounds
}

impl WatcherCounts {
    pub fn new(ranges: Vec<(KeyRange, usize)>) -> Self {
        let (mut begins, mut ends) =
            (Vec::with_capacity(ranges.len()), Vec::with_capacity(ranges.len()));
        for (range, count) in ranges {
            let (begin, end) = match range {
                KeyRange::Point(key) => {
                    let end = [&key[..], &[0]].concat();
                    (key, RangeEnd::Before(end.into()))
                }
                KeyRange::Span(begin, end) => (begin, end),
            };
            begins.push((begin, count as u64));
            ends.push((end, count as u64));
        }
        Self { begins: cumulative(begins), ends: cumulative(ends) }
    }

    /// Number of watchers on any key of the partition.
    pub fn overlapping(&self, part: &KeyPartition) -> u64 {
        let upto = |sums: Option<&u64>| sums.copied().unwrap_or(0);
        let end = if part.is_key {
            Some([&part.name[..], &[0]].concat())
        } else {
            prefix_end(&part.name)
        };
        let ended = self.ends.partition_point(
            |(end, _)| matches!(end, RangeEnd::Before(end) if end[..] <= part.name[..]),
        );
        let begun = end.map_or(self.begins.len(), |end| {
            self.begins.partition_point(|(begin, _)| begin[..] < end[..])
        });
        let before = upto(self.ends[..ended].last().map(|(_, sum)| sum));
        let until = upto(self.begins[..begun].last().map(|(_, sum)| sum));
        until.saturating_sub(before)
    }
}

#[test]
fn watchers_are_counted_where_ranges_overlap() {
    let key = |key: &'static str| KeyRange::Point(key.into());
    let span = |begin: &'static str, end: &'static str| {
        KeyRange::Span(begin.into(), RangeEnd::Before(end.into()))
    };
    let watched = WatcherCounts::new(vec![
        (key("/a"), 3),
        (span("/a/", "/a0"), 10),
        (span("/b/x", "/b/y"), 100),
        (KeyRange::Span("/b/".into(), RangeEnd::Open), 1000),
    ]);
    let count_at = |name: &str, is_key| {
        watched.overlapping(&KeyPartition { name: name.into(), is_key, sum: Default::default() })
    };
    assert_eq!(
        (count_at("", false), count_at("/", false), count_at("/a", false), count_at("/a", true)),
        (1113, 1113, 13, 3)
    );
    assert_eq!(
        (
            count_at("/a/", false),
            count_at("/b/", false),
            count_at("/b/x", true),
            count_at("/b/xx/", false)
        ),
        (10, 1100, 1100, 1100)
    );
    assert_eq!(
        (count_at("/b/y", true), count_at("/aa", false), count_at("/z", false)),
        (1000, 0, 1000)
    );
    assert_eq!(
        WatcherCounts::new(Vec::new()).overlapping(&KeyPartition {
            name: Vec::new(),
            is_key: false,
            sum: Default::default()
        }),
        0
    );
}
