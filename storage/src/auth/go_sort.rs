//! A port of Go's `sort.Sort` (pdqsort), to order a role's permissions exactly as etcd does. They
//! are sorted by key. Up to twelve, the sort is stable. Beyond that it reorders equal keys, which
//! changes the permission that the next grant may replace (`grants.rs`).
//!
//! Pattern-defeating quicksort: <https://arxiv.org/abs/2106.05123>. Every detail matters: the
//! choice of pivot, the order of steps, and the random numbers that break patterns.

use crate::command::Permission;

/// Lists up to this length use insertion sort, which is stable.
const MAX_INSERTION: usize = 12;
/// From this length on, the pivot is the median of three medians, and the partial insertion sort
/// shifts elements.
const SHORTEST_NINTHER: usize = 50;
/// Number of elements that the partial insertion sort shifts before it gives up.
const MAX_STEPS: usize = 5;
/// This many swaps during pivot selection indicate descending order.
const MAX_SWAPS: u32 = 12;

/// Sorts by key.
pub(super) fn sort(permissions: &mut [Permission]) {
    let (length, limit) = (permissions.len(), usize::BITS - permissions.len().leading_zeros());
    Sorter(permissions).sort(0, length, limit);
}

struct Sorter<'p>(&'p mut [Permission]);

impl Sorter<'_> {
    fn less(&self, one: usize, other: usize) -> bool {
        self.0[one].key < self.0[other].key
    }

    /// Sorts `begin..end`. Falls back to heapsort after `limit` bad pivots.
    fn sort(&mut self, mut begin: usize, mut end: usize, mut limit: u32) {
        let (mut was_balanced, mut was_partitioned) = (true, true);
        loop {
            let length = end - begin;
            if length <= MAX_INSERTION {
                return self.insertion_sort(begin, end);
            }
            if limit == 0 {
                return self.heap_sort(begin, length);
            }
            if !was_balanced {
                self.break_pattern(begin, length);
                limit -= 1;
            }
            let (mut pivot, swaps) = self.pivot(begin, length);
            if swaps == MAX_SWAPS {
                self.0[begin..end].reverse();
                pivot = end - 1 - (pivot - begin);
            }
            let seems_sorted = swaps == 0 || swaps == MAX_SWAPS;
            if was_balanced
                && was_partitioned
                && seems_sorted
                && self.partial_insertion_sort(begin, end)
            {
                return;
            }
            // No element here is less than the one before `begin`. If the pivot equals that one,
            // all equal elements move to the front and are done.
            if begin > 0 && !self.less(begin - 1, pivot) {
                begin = self.partition_equal(begin, end, pivot);
                continue;
            }
            let middle;
            (middle, was_partitioned) = self.partition(begin, end, pivot);
            let (left, right) = (middle - begin, end - middle);
            was_balanced = left.min(right) >= length / 8;
            if left < right {
                self.sort(begin, middle, limit);
                begin = middle + 1;
            } else {
                self.sort(middle + 1, end, limit);
                end = middle;
            }
        }
    }

    fn insertion_sort(&mut self, begin: usize, end: usize) {
        for next in begin + 1..end {
            let mut at = next;
            while at > begin && self.less(at, at - 1) {
                self.0.swap(at, at - 1);
                at -= 1;
            }
        }
    }

    /// Returns the pivot's index, and the number of swaps needed to find it.
    fn pivot(&self, begin: usize, length: usize) -> (usize, u32) {
        let mut swaps = 0;
        let mut indexes = [1, 2, 3].map(|partition| begin + length / 4 * partition);
        if length >= SHORTEST_NINTHER {
            indexes = indexes.map(|index| self.median([index - 1, index, index + 1], &mut swaps));
        }
        (self.median(indexes, &mut swaps), swaps)
    }

    fn median(&self, [first, second, third]: [usize; 3], swaps: &mut u32) -> usize {
        let mut in_order = |one, other| {
            let wrong = self.less(other, one);
            *swaps += u32::from(wrong);
            if wrong { (other, one) } else { (one, other) }
        };
        let (first, second) = in_order(first, second);
        let (second, _) = in_order(second, third);
        in_order(first, second).1
    }

    /// Shifts a few out-of-order elements. Returns whether the range is then sorted.
    fn partial_insertion_sort(&mut self, begin: usize, end: usize) -> bool {
        let mut at = begin + 1;
        for _ in 0..MAX_STEPS {
            while at < end && !self.less(at, at - 1) {
                at += 1;
            }
            if at == end || end - begin < SHORTEST_NINTHER {
                return at == end;
            }
            self.0.swap(at, at - 1);
            if at - begin >= 2 {
                (1..at).rev().take_while(|index| self.swap_if_less(*index)).for_each(drop);
            }
            if end - at >= 2 {
                (at + 1..end).take_while(|index| self.swap_if_less(*index)).for_each(drop);
            }
        }
        false
    }

    /// Swaps an element with its left neighbour if it is less.
    fn swap_if_less(&mut self, at: usize) -> bool {
        let less = self.less(at, at - 1);
        if less {
            self.0.swap(at, at - 1);
        }
        less
    }

    /// Partitions around the pivot. Returns the pivot's new index, and whether the range was
    /// already partitioned.
    fn partition(&mut self, begin: usize, end: usize, pivot: usize) -> (usize, bool) {
        self.0.swap(begin, pivot);
        let (mut left, mut right, mut was_partitioned) = (begin + 1, end - 1, true);
        loop {
            while left <= right && self.less(left, begin) {
                left += 1;
            }
            while left <= right && !self.less(right, begin) {
                right -= 1;
            }
            if left > right {
                self.0.swap(right, begin);
                return (right, was_partitioned);
            }
            self.0.swap(left, right);
            (left, right, was_partitioned) = (left + 1, right - 1, false);
        }
    }

    /// Moves the elements equal to the pivot to the left. Returns where the rest begins.
    fn partition_equal(&mut self, begin: usize, end: usize, pivot: usize) -> usize {
        self.0.swap(begin, pivot);
        let (mut left, mut right) = (begin + 1, end - 1);
        loop {
            while left <= right && !self.less(begin, left) {
                left += 1;
            }
            while left <= right && self.less(begin, right) {
                right -= 1;
            }
            if left > right {
                return left;
            }
            self.0.swap(left, right);
            (left, right) = (left + 1, right - 1);
        }
    }

    /// Swaps three middle elements with random ones, from an xorshift generator seeded with the
    /// length.
    fn break_pattern(&mut self, begin: usize, length: usize) {
        let (mut random, mask) = (length as u64, (length + 1).next_power_of_two() - 1);
        let middle = begin + length / 4 * 2;
        for index in middle - 1..=middle + 1 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let other = random as usize & mask;
            self.0.swap(index, begin + if other >= length { other - length } else { other });
        }
    }

    fn heap_sort(&mut self, begin: usize, length: usize) {
        (0..=(length - 1) / 2).rev().for_each(|root| self.sift_down(begin, root, length));
        for last in (0..length).rev() {
            self.0.swap(begin, begin + last);
            self.sift_down(begin, 0, last);
        }
    }

    /// Sifts an element down in a max-heap of `length` elements.
    fn sift_down(&mut self, begin: usize, mut root: usize, length: usize) {
        loop {
            let mut child = 2 * root + 1;
            if child >= length {
                return;
            }
            if child + 1 < length && self.less(begin + child, begin + child + 1) {
                child += 1;
            }
            if !self.less(begin + root, begin + child) {
                return;
            }
            self.0.swap(begin + root, begin + child);
            root = child;
        }
    }
}
