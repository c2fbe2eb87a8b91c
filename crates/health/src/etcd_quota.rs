//! The quota that etcd needs for a snapshot. etcd counts bbolt's pages and rusd its records, so the
//! snapshot of a store below its quota can be above the same quota in etcd.

use std::fmt;

/// Room for writes to a small database.
const SPARE_MIB: u64 = 16;

/// A value of etcd's `--quota-backend-bytes`. It is displayed as advice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdQuota(u64);

impl EtcdQuota {
    /// The quota for a snapshot of this size, with or without its checksum. Half is added, because
    /// etcd copies the pages that it changes, and its defragmentation may pack them less densely.
    pub fn for_snapshot(bytes: u64) -> Self {
        Self(((bytes >> 20) * 3 / 2 + SPARE_MIB).saturating_mul(1 << 20))
    }

    /// The value of the flag.
    pub fn bytes(self) -> u64 {
        self.0
    }
}

impl fmt::Display for EtcdQuota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "For this snapshot etcd needs --quota-backend-bytes={} or more.", self.0)
    }
}
