//! Prefix statistics: size, write rate and watcher count per key prefix.
//!
//! | statistic | source | cost |
//! |---|---|---|
//! | keys, bytes, history | index sums (`storage/src/mvcc/partitions.rs`) | a few µs per prefix |
//! | changes | sampled recent history (`write_rate.rs`) | about 4 MiB read per request |
//! | watchers | the watch dispatcher's index (`watchers.rs`) | 0.1 µs per watched range |
//!
//! Statistics are computed on demand. Only the sums are maintained continuously, at some tens of
//! nanoseconds per put.

mod partition;
mod watchers;
mod write_rate;

use crate::Server;
use rusd_storage::mvcc::KeyPartition;
use rusd_watch::Hub;
use std::time::Duration;
use watchers::WatcherCounts;

/// Statistics of one partition of the keyspace.
#[derive(Clone, Debug)]
pub struct PartitionStats {
    /// Its name and size.
    pub part: KeyPartition,
    /// Number of recent changes.
    pub changes: u64,
    /// Number of watchers on any of its keys.
    pub watchers: u64,
}

/// Statistics of the keys under one prefix.
#[derive(Clone, Debug)]
pub struct PrefixStats {
    /// The current revision.
    pub revision: i64,
    /// Totals for the requested prefix.
    pub whole: PartitionStats,
    /// Disjoint partitions, sorted by name.
    pub parts: Vec<PartitionStats>,
    /// The window in which changes were counted; zero if not yet known.
    pub window: Duration,
}

/// Partitions the whole keyspace and returns only sizes. Takes a few milliseconds and does no I/O.
pub fn sizes(server: &Server) -> Vec<KeyPartition> {
    partition::partition(&server.state.store(), b"")
}

/// Collects statistics for the keys that start with `prefix`. Reads from disk and may take tens of
/// milliseconds.
pub fn collect(server: &Server, hub: &Hub, prefix: &[u8]) -> PrefixStats {
    let store = server.state.store();
    let (whole, parts) = (store.prefix_total(prefix), partition::partition(&store, prefix));
    let (window, changes, all) = write_rate::count(server, &store, prefix, &parts);
    let watched = WatcherCounts::new(hub.watched());
    let stats = |part: KeyPartition, changes| PartitionStats {
        changes,
        watchers: watched.overlapping(&part),
        part,
    };
    PrefixStats {
        revision: store.revision(),
        whole: stats(whole, all),
        parts: parts.into_iter().zip(changes).map(|(part, changes)| stats(part, changes)).collect(),
        window,
    }
}
