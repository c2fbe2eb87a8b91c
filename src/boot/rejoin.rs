//! Rejoin: a member that started as an initial member learns that the cluster has removed it.
//!
//! At startup no peer responded to its check for an existing cluster, so it followed its flags. If
//! the cluster has an unstarted member with its peer URLs, it was replaced: it adopts that member's
//! id, as it would have at startup, and is started again. Otherwise an operator may still be
//! about to add it, and the next start finds that member.

use rusd_identity::{self as identity, bootstrap};
use rusd_server::Server;
use std::time::{Duration, Instant};

/// The rejecting peer may have just started, and have applied the removal but not yet the addition.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between lookups.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether this member has neither voted nor applied an entry. Stops Raft so that this stays true.
/// Its data dir is then as good as an empty one, so a member that is added later may use it.
pub async fn is_untouched(server: &Server) -> bool {
    if server.state.applied().is_some() {
        return false;
    }
    server.consensus.shutdown().await;
    server.consensus.vote().get().is_none()
}

/// Adopts the id of the unstarted member with these peer URLs. Returns whether there is one.
pub async fn adopt_replacement_id(server: &Server) -> bool {
    let directory = server.engine.directory();
    let Some(stored) = identity::load(&directory).ok().flatten() else { return false };
    let (dialer, started) = (&server.consensus.links().dialer, Instant::now());
    let joining = loop {
        match bootstrap::discover_running_cluster(
            dialer,
            &stored,
            &server.config.initial_cluster_token,
        )
        .await
        {
            Ok(Some(joining)) => break joining,
            _ if started.elapsed() >= LOOKUP_TIMEOUT => return false,
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    };
    let replaced = identity::replace(&directory, &joining);
    if let Err(error) = &replaced {
        tracing::warn!(%error, "failed to adopt the member id that the cluster reserves for this member");
    }
    replaced.is_ok()
}
