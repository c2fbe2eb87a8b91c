//! Cluster bootstrap: an empty member initializes Raft with the other initial members, unless one
//! of them has data. The rule is `rusd_network::membership::decide_bootstrap`; this file polls the
//! peers and keeps the time.
//!
//! While it waits, the cluster may already be running, and this member has no durable Raft state
//! yet (`rejoin.rs`).

use super::startup_progress::StartupProgress;
use rusd_identity::{self as identity, remote};
use rusd_network::PeerLinks;
use rusd_network::membership::{
    BootstrapAction, FencingReason, GracePeriod, InitialPeer, decide_bootstrap,
};
use rusd_network::timeouts::{PEER_STARTUP_TIMEOUT, SINGLE_MEMBER_DELAY};
use rusd_server::Server;
use rusd_server::consensus::peer_diagnosis;
use rusd_transport::port_is_open;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between checks of the other initial members.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Bootstraps the cluster, unless another initial member has data. `progress` logs what this member
/// waits for.
pub async fn bootstrap_cluster(
    server: Arc<Server>,
    initial_members: Vec<identity::InitialMember>,
    has_new_address: bool,
    progress: Arc<StartupProgress>,
) {
    let initial_members: BTreeMap<u64, Vec<String>> =
        initial_members.into_iter().map(|peer| (peer.id, peer.peer_urls)).collect();
    let others: Vec<u64> =
        initial_members.keys().copied().filter(|id| *id != server.identity.member_id).collect();
    if others.is_empty() && !has_new_address {
        tokio::time::sleep(SINGLE_MEMBER_DELAY).await;
    }
    let first = decide(&server, &others, &progress).await;
    progress.bootstrap_wait(None);
    if let Some(first) = first.filter(|_| !server.consensus.links().fenced.is_set())
        && let Err(error) = server.consensus.initialize(initial_members, first).await
    {
        tracing::error!(%error, "failed to bootstrap the cluster");
    }
}

/// Waits for a decision. Returns `None` if this member doesn't bootstrap, else whether it campaigns
/// first.
async fn decide(server: &Server, others: &[u64], progress: &StartupProgress) -> Option<bool> {
    let (links, liveness, started) =
        (server.consensus.links(), server.members.presence(), Instant::now());
    let me = server.identity.member_id;
    loop {
        let peer = |id: u64| match liveness.seen(id) {
            Some(seen) => InitialPeer::Accepts(seen.origin),
            None if links.rejections.borrow().verdict_of(id).is_some() => InitialPeer::Rejects,
            None => InitialPeer::Absent,
        };
        let initial_members = || others.iter().map(|id| (*id, peer(*id))).collect::<Vec<_>>();
        let mut decision = decide_bootstrap(
            me,
            &initial_members(),
            if server.config.is_orchestrated {
                GracePeriod::Unlimited
            } else {
                GracePeriod::Running
            },
        );
        if let BootstrapAction::Wait(missing) = &decision
            && !missing.is_empty()
            && !server.config.is_orchestrated
            && started.elapsed() >= links.timeouts.round_trip.max(Duration::from_secs(2))
            && (started.elapsed() >= PEER_STARTUP_TIMEOUT || !any_is_starting(links, missing).await)
        {
            tracing::info!(
                missing = list(server, missing),
                "bootstrapping the cluster without the unreachable members"
            );
            decision = decide_bootstrap(me, &initial_members(), GracePeriod::Elapsed);
        }
        progress.bootstrap_wait(match decision {
            BootstrapAction::Bootstrap { first } => return Some(first),
            BootstrapAction::Follow(from, origin) => {
                server.roster.belong_to(origin);
                tracing::info!(
                    from = format!("{from:x}"),
                    "another initial member has data; this empty member will replicate them"
                );
                return None;
            }
            BootstrapAction::Exit(other) => {
                links.fenced.set(FencingReason::ClusterExists(other));
                return None;
            }
            BootstrapAction::Conflict(ids) => Some(format!(
                "cannot form a cluster: these initial members have different data: {}. Stop \
                 those whose data should not be used",
                list(server, &ids)
            )),
            // A missing quorum is logged elsewhere.
            BootstrapAction::Wait(ids) if ids.is_empty() => None,
            BootstrapAction::Wait(ids) if server.config.is_orchestrated => Some(format!(
                "waiting for all initial members, since an absent one may have the \
                     cluster's data: {}",
                list(server, &ids)
            )),
            BootstrapAction::Wait(ids) => Some(format!(
                "waiting for initial members whose peer port is open but that do not respond \
                 yet: {}. One may be reading a backup",
                list(server, &ids)
            )),
        });
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn list(server: &Server, members: &[u64]) -> String {
    members
        .iter()
        .map(|id| format!("{} ({id:x})", peer_diagnosis::name(server, *id)))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Whether one of these members has an open port, but neither responds nor rejects, like a process
/// that is still opening its store.
async fn any_is_starting(links: &PeerLinks, missing: &[u64]) -> bool {
    let each = missing.iter().map(|id| async {
        let (urls, timeouts) = (links.table.to_dial(*id), links.timeouts);
        port_is_open(&urls, timeouts.election).await
            && remote::is_unresponsive(&links.dialer, &urls, timeouts.round_trip).await
    });
    futures::future::join_all(each).await.contains(&true)
}
