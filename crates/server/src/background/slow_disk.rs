//! Slow-disk failover: a leader with a slow disk transfers leadership to a member with a healthy
//! one.
//!
//! A disk is slow if each of the last three fdatasyncs took at least an election timeout, or one
//! has been running for five election timeouts. Such a leader stalls every request that needs its
//! disk, and its log queue fills. The target must be a caught-up voter that reports a healthy disk,
//! or two slow members would pass leadership back and forth forever. Transfers are at least 30 s
//! apart.

use crate::Server;
use rusd_network::tick;
use rusd_storage::engine::Engine;
use std::time::{Duration, Instant};

/// Delay after a leader transfer, successful or not.
const TRANSFER_COOLDOWN: Duration = Duration::from_secs(30);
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

/// Transfers leadership whenever the disk is slow.
pub async fn watch(server: &Server) {
    let election_timeout = server.config.election_timeout;
    let mut cooldown_until = Instant::now();
    loop {
        server.consensus.wait_until_leader().await;
        if Instant::now() >= cooldown_until
            && is_slow(&server.engine, election_timeout)
            && let Some(to) = server.members.leader_transfer().healthy_successor()
        {
            cooldown_until = Instant::now() + TRANSFER_COOLDOWN;
            tracing::warn!(
                to = format!("{to:x}"),
                "slow fsync: this leader's disk is sick; transferring leadership"
            );
            if let Err(error) = server
                .members
                .leader_transfer()
                .to(to, election_timeout, server.consensus.timeouts().stall)
                .await
            {
                tracing::warn!(%error, "leader transfer failed");
            }
        }
        tick::next().await;
    }
}
