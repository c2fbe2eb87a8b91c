//! The lessor: leases and their attached keys. It has no clock: the leader decides which leases
//! have expired, and revokes them through the log.
//!
//! Attachments are not stored. They are rebuilt from the `lease` field of every live key.

use crate::command::state::Lease;
use crate::error::Rejection;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The largest TTL that a client may ask for, in seconds (etcd's `MaxLeaseTTL`).
pub const TTL_SECS_MAX: i64 = 9_000_000_000;

#[derive(Debug, Default)]
struct LeaseEntry {
    lease: Lease,
    keys: BTreeSet<Bytes>,
}

/// All leases of the cluster.
#[derive(Debug, Default)]
pub struct Lessor {
    leases: BTreeMap<i64, LeaseEntry>,
}

impl Lessor {
    /// Creates a lease; `granted` is the index of the granting entry. The proposer has chosen the
    /// id, and has raised the TTL to the minimum.
    pub fn grant(&mut self, id: i64, ttl_secs: i64, granted: u64) -> Result<Lease, Rejection> {
        if ttl_secs > TTL_SECS_MAX {
            return Err(Rejection::LeaseTtlTooLarge);
        }
        if id == 0 {
            return Err(Rejection::LeaseNotFound);
        }
        if self.leases.contains_key(&id) {
            return Err(Rejection::LeaseExists);
        }
        let lease = Lease { id, ttl_secs, remaining_ttl_secs: 0, granted };
        self.upsert(lease);
        Ok(lease)
    }

    /// Stores a lease, and keeps the keys attached to it.
    pub fn upsert(&mut self, lease: Lease) {
        self.leases.entry(lease.id).or_default().lease = lease;
    }

    /// Removes a lease and returns its keys in order; `None` if there is no such lease.
    pub fn revoke(&mut self, id: i64) -> Option<BTreeSet<Bytes>> {
        self.leases.remove(&id).map(|entry| entry.keys)
    }

    /// Stores a lease's remaining TTL; 0 clears it. An unknown lease is ignored, as in etcd.
    ///
    /// If the lease was granted after the log index `granted`, the checkpoint is for an earlier
    /// lease with the same id, and the full TTL is stored instead. That shortens nothing, and makes
    /// every leader clear the checkpoint before a renewal: members of older releases have stored
    /// the wrong TTL.
    pub fn checkpoint(&mut self, id: i64, granted: u64, remaining_ttl_secs: i64) -> Option<Lease> {
        let entry = self.leases.get_mut(&id)?;
        let is_stale = granted != 0 && entry.lease.granted > granted;
        entry.lease.remaining_ttl_secs =
            if is_stale { entry.lease.ttl_secs } else { remaining_ttl_secs };
        Some(entry.lease)
    }

    /// Whether the lease exists.
    pub fn contains(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// Attaches a key. Lease 0 and unknown leases are ignored.
    pub fn attach(&mut self, id: i64, key: Bytes) {
        if let Some(entry) = self.leases.get_mut(&id) {
            entry.keys.insert(key);
        }
    }

    /// Detaches a key. Lease 0 and unknown leases are ignored.
    pub fn detach(&mut self, id: i64, key: &[u8]) {
        if let Some(entry) = self.leases.get_mut(&id) {
            entry.keys.remove(key);
        }
    }

    /// The keys attached to a lease, in order.
    pub fn keys(&self, id: i64) -> Option<&BTreeSet<Bytes>> {
        self.leases.get(&id).map(|entry| &entry.keys)
    }

    /// Whether `predicate` holds for the keys of every lease.
    pub fn all_keys(&self, predicate: impl Fn(&BTreeSet<Bytes>) -> bool) -> bool {
        self.leases.values().all(|entry| predicate(&entry.keys))
    }

    /// The lease with this id.
    pub fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id).map(|entry| &entry.lease)
    }

    /// Number of leases.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// All leases, sorted by id.
    pub fn all(&self) -> Vec<Lease> {
        self.leases.values().map(|entry| entry.lease).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_once_and_gives_keys_in_order() {
        let mut lessor = Lessor::default();
        assert_eq!(lessor.grant(7, TTL_SECS_MAX + 1, 1), Err(Rejection::LeaseTtlTooLarge));
        lessor.grant(7, 60, 1).expect("a new id");
        assert_eq!(lessor.grant(7, 60, 2), Err(Rejection::LeaseExists));
        for key in ["b", "a", "c"] {
            lessor.attach(7, Bytes::from(key));
        }
        lessor.detach(7, b"c");
        assert_eq!(
            lessor.revoke(7).map(|keys| keys.into_iter().collect::<Vec<_>>()),
            Some(vec![Bytes::from("a"), Bytes::from("b")])
        );
        assert_eq!(lessor.revoke(7), None);
    }
}
