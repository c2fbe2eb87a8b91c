//! Key count deltas: a log of key creations and deletions, for cheap counts at an older revision.
//! That count is the current one, minus the keys created since, plus those deleted since. A
//! paginated LIST needs it for every page, at the revision of its first page.
//!
//! Deltas accumulate in an open block. A full block is sorted by key and gets prefix sums, so that
//! the change within a key range takes two binary searches. Above the memory limit the oldest
//! blocks are dropped, and their revisions can't be counted this way.

use super::in_range;
use std::collections::VecDeque;

/// Approximate memory limit for all deltas.
const MAX_TOTAL_BYTES: usize = 16 << 20;
/// Limits of a block: the number of deltas, and the bytes of their keys, since a key may be as long
/// as a request.
const BLOCK_DELTAS: usize = 1024;
const BLOCK_BYTES: usize = 256 << 10;
/// Bytes of a delta without its key.
const DELTA_BYTES: usize = size_of::<CountDelta>();

/// The creation or deletion of a key.
#[derive(Clone, Copy, Debug)]
struct CountDelta {
    main: i64,
    /// The key's offsets in the block's `keys`.
    begin: u32,
    end: u32,
    /// The change of the key count: 1 or -1. In a sorted block, the prefix sum.
    sum: i32,
}

#[derive(Debug, Default)]
struct Block {
    keys: Vec<u8>,
    deltas: Vec<CountDelta>,
    first: i64,
    last: i64,
}

/// The most recent count deltas.
#[derive(Debug)]
pub struct CountDeltas {
    sorted: VecDeque<Block>,
    open: Block,
    bytes: usize,
    /// All deltas above this main revision are retained.
    floor: i64,
}

impl Block {
    fn key(&self, delta: &CountDelta) -> &[u8] {
        &self.keys[delta.begin as usize..delta.end as usize]
    }

    fn push(&mut self, main: i64, key: &[u8], created: bool) {
        let place =
            |length: usize| u32::try_from(length).expect("a block of keys is far below 4 GiB");
        let begin = place(self.keys.len());
        self.keys.extend_from_slice(key);
        self.deltas.push(CountDelta {
            main,
            begin,
            end: place(self.keys.len()),
            sum: if created { 1 } else { -1 },
        });
        if self.deltas.len() == 1 {
            self.first = main;
        }
        self.last = main;
    }

    fn bytes(&self) -> usize {
        self.keys.len() + self.deltas.len() * DELTA_BYTES
    }

    /// Sums the deltas in [`start`, `end`) above `at` by a linear scan, so their order doesn't
    /// matter. `added` returns one delta's value.
    fn scan(&self, start: &[u8], end: &[u8], at: i64, mut added: impl FnMut(usize) -> i64) -> i64 {
        let deltas = self
            .deltas
            .iter()
            .enumerate()
            .filter(|(_, delta)| delta.main > at && in_range(self.key(delta), start, end));
        deltas.map(|(place, _)| added(place)).sum()
    }

    /// Sorts the deltas by key, and converts their values to prefix sums.
    fn sort(&mut self) {
        let mut deltas = std::mem::take(&mut self.deltas);
        deltas.sort_by(|a, b| self.key(a).cmp(self.key(b)));
        let mut sum = 0;
        for delta in &mut deltas {
            sum += delta.sum;
            delta.sum = sum;
        }
        deltas.shrink_to_fit();
        self.deltas = deltas;
        self.keys.shrink_to_fit();
    }

    /// The sum of all deltas with keys below `key`. The block must be sorted.
    fn sum_below(&self, key: &[u8]) -> i64 {
        let upto = self.deltas.partition_point(|delta| self.key(delta) < key);
        upto.checked_sub(1).map_or(0, |last| i64::from(self.deltas[last].sum))
    }

    /// The value of a single delta. The block must be sorted.
    fn added(&self, place: usize) -> i64 {
        let before = place.checked_sub(1).map_or(0, |before| self.deltas[before].sum);
        i64::from(self.deltas[place].sum - before)
    }

    /// The sum of the deltas in [`start`, `end`) above `at`. The block must be sorted.
    fn since(&self, start: &[u8], end: &[u8], at: i64) -> i64 {
        if self.first <= at {
            return self.scan(start, end, at, |place| self.added(place));
        }
        let upto = if end == [0] {
            self.deltas.last().map_or(0, |last| i64::from(last.sum))
        } else {
            self.sum_below(end)
        };
        upto - self.sum_below(start)
    }
}

impl CountDeltas {
    /// Starts recording after `revision`.
    pub fn new(revision: i64) -> Self {
        Self { sorted: VecDeque::new(), open: Block::default(), bytes: 0, floor: revision }
    }

    /// Records that a key was `created` or deleted.
    pub fn record(&mut self, main: i64, key: &[u8], created: bool) {
        self.open.push(main, key, created);
        if self.open.deltas.len() < BLOCK_DELTAS && self.open.keys.len() < BLOCK_BYTES {
            return;
        }
        let mut full = std::mem::take(&mut self.open);
        full.sort();
        self.bytes += full.bytes();
        self.sorted.push_back(full);
        while self.bytes > MAX_TOTAL_BYTES
            && let Some(oldest) = self.sorted.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.floor = oldest.last;
        }
    }

    /// The net growth in keys of the range with `start` < `end` since revision `at`; `None` if the
    /// deltas don't go back that far.
    pub fn since(&self, start: &[u8], end: &[u8], at: i64) -> Option<i64> {
        if at < self.floor {
            return None;
        }
        let open = self.open.scan(start, end, at, |place| i64::from(self.open.deltas[place].sum));
        let from = self.sorted.partition_point(|block| block.last <= at);
        Some(
            self.sorted
                .range(from..)
                .fold(open, |grown, block| grown + block.since(start, end, at)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_like_a_list_of_deltas() {
        let (mut deltas, mut all, mut seed) = (CountDeltas::new(5), Vec::new(), 1u64);
        let mut next = |below: u64| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) % below
        };
        for round in 0..5000 {
            let (main, key, created) = (6 + round / 3, format!("k{:03}", next(700)), next(2) == 0);
            deltas.record(main, key.as_bytes(), created);
            all.push((main, key, created));
        }
        for _ in 0..300 {
            let (start, end, at) =
                (format!("k{:03}", next(700)), format!("k{:03}", next(720)), 5 + next(1700) as i64);
            let end: &[u8] = if next(8) == 0 { &[0] } else { end.as_bytes() };
            if end != [0] && end <= start.as_bytes() {
                continue;
            }
            let later = all.iter().filter(|(main, key, _)| {
                *main > at && in_range(key.as_bytes(), start.as_bytes(), end)
            });
            let expected: i64 = later.map(|(_, _, created)| if *created { 1 } else { -1 }).sum();
            assert_eq!(
                deltas.since(start.as_bytes(), end, at),
                Some(expected),
                "[{start}, {end:?}) since {at}"
            );
        }
        assert_eq!(deltas.since(b"a", b"z", 4), None);
    }

    #[test]
    fn evicted_revisions_return_none() {
        let mut deltas = CountDeltas::new(0);
        let long = "k".repeat(10_000);
        for main in 1..=5000 {
            deltas.record(main, long.as_bytes(), main % 2 == 1);
        }
        assert!(deltas.bytes <= MAX_TOTAL_BYTES);
        assert_eq!(deltas.since(b"a", b"z", 0), None);
        assert_eq!(deltas.since(b"a", b"z", deltas.floor - 1), None);
        let even = deltas.floor + deltas.floor % 2;
        assert_eq!(
            (deltas.since(b"a", b"z", even), deltas.since(b"a", b"z", even + 1)),
            (Some(0), Some(-1))
        );
    }
    /// A key may be as long as a request, so a thousand of them would take a gigabyte.
    #[test]
    fn long_keys_take_bounded_memory() {
        let mut deltas = CountDeltas::new(0);
        let long = vec![b'k'; 1_400_000];
        for main in 1..=300 {
            deltas.record(main, &long, main % 2 == 1);
            let held: usize =
                deltas.sorted.iter().chain([&deltas.open]).map(|block| block.keys.capacity()).sum();
            assert!(held <= MAX_TOTAL_BYTES + 2 * long.len(), "{held} bytes after {main} deltas");
        }
        assert_eq!(deltas.since(b"a", b"z", 299), Some(-1));
    }
}
