//! Slow-disk failover: a leader with a slow disk transfers leadership to a member with a healthy
//! one.
//!
//! A disk is slow if each of the last three fdatasyncs took at least an election timeout, or one
//! has been running for five election timeouts. Such a leader stalls every request that needs its
//! disk, and its log queue fills. The target must be a caught-up voter that reports a healthy disk,
//! or two slow members would pass leadership back and forth forever. Transfers are at least 30 s
//! apart.

use crate::server::Server;
use rusd_storage::engine::Engine;
use std::time::{Duration, Instant};

/// Interval between disk checks.
const LOOK: Duration = Duration::from_millis(250);
/// Delay after a leader transfer, successful or not.
const REST: Duration = Duration::from_secs(30);

/// Whether the disk is slow.
pub fn is_sick(engine: &Engine, election_timeout: Duration) -> bool {
    engine.metrics().is_sick(election_timeout, election_timeout * 5)
}

/// Transfers leadership whenever the disk is slow.
pub async fn watch(server: &Server) {
    let election_timeout = server.config.election_timeout;
    let mut rest_until = Instant::now();
    loop {
        server.consensus.until_it_leads().await;
        if Instant::now() >= rest_until
            && is_sick(&server.engine, election_timeout)
            && let Some(to) = server.members.hand_over().healthy_successor()
        {
            rest_until = Instant::now() + REST;
            tracing::warn!(to = format!("{to:x}"), "slow fsync: this leader's disk is sick; transferring leadership");
            if let Err(error) = server.members.hand_over().to(to, election_timeout, server.consensus.timeouts().stall).await {
                tracing::warn!(%error, "leader transfer failed");
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}
