//! Subtree aggregates: key counts and sizes. Each index node stores the totals of every child, so
//! any key range is summed in O(log n). An update pays for comparing one key's sizes before and
//! after, some tens of nanoseconds, and for a few additions on its path through the tree.

use std::ops::{Add, AddAssign, Sub, SubAssign};

/// Counts and sizes of a set of keys. Also used for differences: arithmetic wraps, so adding them
/// gives the right result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyTotals {
    /// Number of live keys.
    pub keys: usize,
    /// Bytes of these keys and their values.
    pub bytes: u64,
    /// Number of uncompacted changes, including tombstones.
    pub revisions: u64,
    /// Bytes of keys and values in all these changes.
    pub history: u64,
}

impl Add for KeyTotals {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            keys: self.keys.wrapping_add(more.keys),
            bytes: self.bytes.wrapping_add(more.bytes),
            revisions: self.revisions.wrapping_add(more.revisions),
            history: self.history.wrapping_add(more.history),
        }
    }
}

impl Sub for KeyTotals {
    type Output = Self;

    fn sub(self, less: Self) -> Self {
        Self {
            keys: self.keys.wrapping_sub(less.keys),
            bytes: self.bytes.wrapping_sub(less.bytes),
            revisions: self.revisions.wrapping_sub(less.revisions),
            history: self.history.wrapping_sub(less.history),
        }
    }
}

impl AddAssign for KeyTotals {
    fn add_assign(&mut self, more: Self) {
        *self = *self + more;
    }
}

impl SubAssign for KeyTotals {
    fn sub_assign(&mut self, less: Self) {
        *self = *self - less;
    }
}

impl std::iter::Sum for KeyTotals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Self::add)
    }
}
