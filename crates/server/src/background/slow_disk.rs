//! Tells whether this member's disk is slow.
//!
//! A disk is slow if each of the last three syncs took at least an election timeout, or if one has
//! been running for five election timeouts. A leader with such a disk stalls every request that
//! needs it. An idle disk gets probes, which count as syncs, so it stays slow until one of them is
//! quick.

use crate::Server;
use rusd_network::tick;
use rusd_storage::engine::Engine;
use std::time::Duration;

/// With the default timeouts, a disk that hangs is reported within 15 s.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// Probes the disk of an idle member, whose health would otherwise not depend on it.
pub async fn probe(server: &Server) {
    loop {
        tick::every(PROBE_INTERVAL).await;
        if !server.engine.metrics().has_synced_within(PROBE_INTERVAL / 5) {
            let engine = server.engine.clone();
            let _ = tokio::task::spawn_blocking(move || engine.probe_disk()).await;
        }
    }
}

/// Whether the disk is slow.
pub fn is_slow(engine: &Engine, election_timeout: Duration) -> bool {
    engine.metrics().is_slow(election_timeout, election_timeout * 5)
}
