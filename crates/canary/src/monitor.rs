//! Watches for what must not last: a promotion, a full disk, or a cluster that has moved to rusd.

use crate::{Canary, CanaryError};
use rusd_identity::canary::CanaryRefusal;
use rusd_identity::remote;
use rusd_network::{LastSeen, tick};
use rusd_server::Server;
use std::time::Duration;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How often the members are asked what they run while no leader is heard, and the timeout.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Returns when the canary must exit.
pub async fn run(canary: &Canary) -> CanaryError {
    let server = &canary.server;
    let me = server.identity.member_id;
    let warned = LastSeen::default();
    let probed = LastSeen::default();
    loop {
        tick::next().await;
        // etcd may be on the same disk, and need the rest.
        if server.quota.is_disk_exhausted() {
            return CanaryError::DiskFull(server.config.data_dir.clone());
        }
        if !warned.is_within(WARNING_INTERVAL)
            && server
                .state
                .members()
                .iter()
                .any(|member| member.id == me && member.role().has_vote())
        {
            warned.touch();
            tracing::warn!(
                "this canary was promoted: it votes but never leads, so the cluster may not \
                 survive the loss of a member. Keep it running, and run `etcdctl member remove \
                 {me:x}`"
            );
        }
        if server.consensus.leader() == 0 && !probed.is_within(PROBE_INTERVAL) {
            if is_migrated(server).await {
                return CanaryRefusal::RusdCluster.into();
            }
            probed.touch();
        }
    }
}

/// Whether a quorum of the voters runs rusd.
async fn is_migrated(server: &Server) -> bool {
    let dialer = &server.consensus.links().dialer;
    let mut voters = server.state.members();
    voters.retain(|member| member.role().has_vote());
    let mut migrated = 0;
    for voter in &voters {
        if let Some(cluster) = remote::first(dialer, &voter.peer_urls, PROBE_INTERVAL).await
            && cluster.protocol.is_some()
            && cluster.cluster_id == server.identity.cluster_id
        {
            migrated += 1;
        }
    }
    migrated > voters.len() / 2
}
