//! A user's effective key permissions: the union over all its roles.

use super::ranges::RangeSet;
use crate::command::Permission;
use crate::command::permission::Kind;
use bytes::Bytes;
use std::collections::BTreeSet;

/// A user's effective key permissions. Ranges use etcd's encoding: an empty `range_end` is a single
/// key, a zero byte means all keys from `key` on. An inverted range holds no key, and needs the
/// permission for its start.
#[derive(Debug, Default)]
pub struct Permissions {
    everything: bool,
    read: RangeSet,
    write: RangeSet,
}

impl Permissions {
    pub(super) fn everything() -> Self {
        Self { everything: true, ..Self::default() }
    }

    /// Merges the permissions of all roles. An unknown type allows nothing.
    pub(super) fn merged<'p>(granted: impl Iterator<Item = &'p Permission> + Clone) -> Self {
        let allowed = |kind: Kind| {
            let kinds = [kind as i32, Kind::Readwrite as i32];
            let of_kind = granted.clone().filter(|one| kinds.contains(&one.kind));
            RangeSet::merged(of_kind.map(|one| (&one.key[..], &one.range_end[..])))
        };
        Self { everything: false, read: allowed(Kind::Read), write: allowed(Kind::Write) }
    }

    /// Whether the user has the role `root`.
    pub fn is_root(&self) -> bool {
        self.everything
    }

    /// Whether the user may read and watch all keys of a range.
    pub fn may_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.everything || self.read.cover(key, range_end)
    }

    /// Whether the user may put and delete all keys of a range.
    pub fn may_write(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.everything || self.write.cover(key, range_end)
    }

    /// Whether the user may read all of `keys`. The cost grows with the user's ranges, not with the
    /// keys.
    pub(crate) fn may_read_all(&self, keys: &BTreeSet<Bytes>) -> bool {
        self.everything || self.read.cover_all(keys)
    }

    /// Whether the user may write all of `keys`, at the same cost.
    pub(crate) fn may_write_all(&self, keys: &BTreeSet<Bytes>) -> bool {
        self.everything || self.write.cover_all(keys)
    }
}
