//! A user's effective key permissions: the union over all its roles.

use super::interval_tree::{IntervalTree, is_inverted};
use super::ranges::RangeSet;
use crate::command::Permission;
use crate::command::permission::Kind;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// A user's effective key permissions. Ranges use etcd's encoding: an empty `range_end` is a single
/// key, a zero byte means all keys from `key` on.
#[derive(Debug, Default)]
pub struct Permissions {
    everything: bool,
    read: AllowedRanges,
    write: AllowedRanges,
    /// The permissions of each role.
    granted: Box<[Arc<[Permission]>]>,
}

/// The key ranges of one kind of access.
#[derive(Debug, Default)]
struct AllowedRanges {
    ranges: RangeSet,
    /// Decides inverted ranges. Built lazily, because they are rare.
    tree: OnceLock<IntervalTree>,
}

impl Permissions {
    pub(super) fn everything() -> Self {
        Self { everything: true, ..Self::default() }
    }

    /// Merges the permissions of these roles, which must be in order.
    pub(super) fn merged(granted: Box<[Arc<[Permission]>]>) -> Self {
        let allowed = |kind| {
            let of_kind = of_kind(&granted, kind)
                .map(|permission| (&permission.key[..], &permission.range_end[..]));
            AllowedRanges { ranges: RangeSet::merged(of_kind), tree: OnceLock::new() }
        };
        Self { everything: false, read: allowed(Kind::Read), write: allowed(Kind::Write), granted }
    }

    /// Whether the user has the role `root`.
    pub fn is_root(&self) -> bool {
        self.everything
    }

    /// Whether the user may read and watch all keys of a range.
    pub fn may_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.everything || self.allows_request(&self.read, Kind::Read, key, range_end)
    }

    /// Whether the user may put and delete all keys of a range.
    pub fn may_write(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.everything || self.allows_request(&self.write, Kind::Write, key, range_end)
    }

    fn allows_request(
        &self,
        allowed: &AllowedRanges,
        kind: Kind,
        key: &[u8],
        range_end: &[u8],
    ) -> bool {
        match is_inverted(key, range_end) {
            false => allowed.ranges.cover(key, range_end),
            true => allowed
                .tree
                .get_or_init(|| IntervalTree::of(of_kind(&self.granted, kind)))
                .finds(key, range_end),
        }
    }

    /// Whether a log entry may read all keys of a range. More permissive than `may_read`: of an
    /// inverted range only the first key is checked, as in all releases.
    pub(crate) fn may_read_by_entry(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.everything || self.read.ranges.cover(key, range_end)
    }

    /// Whether a log entry may put and delete all keys of a range, by the same rule.
    pub(crate) fn may_write_by_entry(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.everything || self.write.ranges.cover(key, range_end)
    }

    /// Whether the user may read all of `keys`. The cost grows with the user's ranges, not with the
    /// keys.
    pub(crate) fn may_read_all(&self, keys: &BTreeSet<Bytes>) -> bool {
        self.everything || self.read.ranges.cover_all(keys)
    }

    /// Whether the user may write all of `keys`, at the same cost.
    pub(crate) fn may_write_all(&self, keys: &BTreeSet<Bytes>) -> bool {
        self.everything || self.write.ranges.cover_all(keys)
    }
}

/// Returns the permissions that allow reading, or writing. An unknown type allows nothing.
fn of_kind(granted: &[Arc<[Permission]>], kind: Kind) -> impl Iterator<Item = &Permission> {
    let allows = move |permission: &&Permission| {
        permission.kind == kind as i32 || permission.kind == Kind::Readwrite as i32
    };
    granted.iter().flat_map(|permissions| permissions.iter()).filter(allows)
}
