//! Cluster version monitor. The cluster version is the lowest etcd version of all members; the
//! leader decides it and replicates it through the log.
//!
//! | condition | new version |
//! |---|---|
//! | not set yet | the lowest among the leader and the reachable members |
//! | all members reachable and newer | their lowest |
//! | all reachable, downgrade in progress | the downgrade target, one minor version lower |
//! | otherwise | unchanged |
//!
//! A downgrade ends when an operator cancels it or all members run the target version. rusd never
//! turns into an older etcd, so the latter happens after restoring a snapshot of a newer etcd that
//! was being downgraded.

use crate::Server;
use crate::requests::downgrade::{self, MajorMinor, current_target, is_previous_minor};
use crate::requests::principal::Principal;
use rusd_config::names::{ETCD_VERSION, major_minor};
use rusd_network::Liveness;
use rusd_storage::command::{self, proposal};
use std::time::Duration;

/// Interval between checks while no version is set.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between checks once a version is set (etcd's monitorVersionInterval).
const POLL_INTERVAL: Duration = Duration::from_secs(4);

/// Updates the version while this member is the leader. Never returns.
pub async fn decide(server: &Server, liveness: &Liveness) {
    loop {
        server.consensus.wait_until_leader().await;
        let now = server.state.cluster_version();
        if let Some(version) =
            next(&now, current_target(&server.state), &versions(server, liveness))
        {
            let command =
                proposal::Command::SetClusterVersion(command::SetClusterVersion { version });
            if let Err(error) = server.propose.submit(command, &Principal::member()).await {
                tracing::debug!(%error, "failed to set the cluster version");
            }
        }
        tokio::time::sleep(if server.state.cluster_version().is_empty() {
            INITIAL_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        })
        .await;
    }
}

/// Checks every `--downgrade-check-time` whether a downgrade is complete, and ends it. Returns only
/// if that interval is zero.
pub async fn finish_downgrades(server: &Server, liveness: &Liveness) {
    let interval = server.config.downgrade_check_time;
    while !interval.is_zero() {
        tokio::time::sleep(interval).await;
        server.consensus.wait_until_leader().await;
        let target = current_target(&server.state);
        let Some((major, minor)) = target else { continue };
        if versions(server, liveness).into_iter().all(|version| version == target) {
            tracing::info!(
                cluster_version = format!("{major}.{minor}.0"),
                "the cluster has been downgraded"
            );
            if let Err(error) = downgrade::set(server, String::new(), &Principal::member()).await {
                tracing::warn!(%error, "failed to cancel downgrade");
            }
        }
    }
}

/// Logs changes of the cluster version and downgrade state. Runs until the state is dropped.
pub async fn log_changes(server: &Server) {
    let mut changed = server.state.members_changed();
    let (mut known, mut downgrade) = (server.state.cluster_version(), None);
    loop {
        changed.borrow_and_update();
        let (now, target) = (server.state.cluster_version(), current_target(&server.state));
        if target != downgrade {
            downgrade = target;
            match target {
                Some((major, minor)) => tracing::info!(
                    target_cluster_version = format!("{major}.{minor}.0"),
                    current_server_version = ETCD_VERSION,
                    "cluster is downgrading to target version"
                ),
                None => tracing::info!("the cluster is no longer downgrading"),
            }
        }
        if now != known {
            match known.is_empty() {
                true => tracing::info!(cluster_version = now, "set initial cluster version"),
                false => tracing::info!(from = known, to = now, "updated cluster version"),
            }
            if target.is_some() && target == major_minor(&now) {
                let next = "save a snapshot, and restore it with the etcdutl of that version; an older \
                     etcd can't read this data dir";
                tracing::info!(
                    target_version = now,
                    server_version = ETCD_VERSION,
                    next,
                    "The server is ready to downgrade"
                );
            }
            known = now;
        }
        if changed.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the versions of all members, unordered; `None` for an unreachable member.
fn versions(server: &Server, liveness: &Liveness) -> Vec<Option<MajorMinor>> {
    let own = major_minor(ETCD_VERSION);
    let of = |id| {
        if id == server.identity.member_id {
            own
        } else {
            liveness.seen(id).map(|seen| seen.etcd_version)
        }
    };
    let counted = server
        .state
        .members()
        .into_iter()
        .filter(|it| it.role().may_be_awaited() || of(it.id).is_some());
    counted.map(|member| of(member.id)).collect()
}

/// Returns the version to set; `None` if the current one stays.
fn next(now: &str, target: Option<MajorMinor>, members: &[Option<MajorMinor>]) -> Option<String> {
    let lowest = *members.iter().flatten().min()?;
    let all = members.iter().all(Option::is_some);
    let next = match (major_minor(now), target) {
        (None, _) => Some(lowest),
        (Some(now), Some(target)) => {
            (all && is_previous_minor(target, now) && is_previous_minor(target, lowest))
                .then_some(target)
        }
        (Some(now), None) => (all && lowest > now).then_some(lowest),
    };
    next.map(|(major, minor)| format!("{major}.{minor}.0"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_lowest_and_never_falls_by_itself() {
        let (old, new) = (Some((3, 7)), Some((3, 8)));
        assert_eq!(next("", None, &[new, old, None]).as_deref(), Some("3.7.0"));
        assert_eq!(next("3.7.0", None, &[new, old]), None);
        assert_eq!(next("3.7.0", None, &[new, None]), None, "an unreachable member may be old");
        assert_eq!(next("3.7.0", None, &[new, new]).as_deref(), Some("3.8.0"));
        assert_eq!(next("3.8.0", None, &[new, old]), None);
        assert_eq!(next("", None, &[None]), None);
    }

    #[test]
    fn a_downgrade_takes_it_down_and_holds_it_there() {
        let (older, old, new) = (Some((3, 6)), Some((3, 7)), Some((3, 8)));
        let target = older;
        assert_eq!(next("3.7.0", target, &[old, old]).as_deref(), Some("3.6.0"));
        assert_eq!(next("3.7.0", target, &[old, None]), None, "an unreachable member may be newer");
        assert_eq!(
            next("3.6.0", target, &[old, old]),
            None,
            "it stays though all members are newer"
        );
        assert_eq!(
            next("3.6.0", None, &[old, old]).as_deref(),
            Some("3.7.0"),
            "until it is cancelled"
        );
        assert_eq!(next("3.7.0", target, &[new, new]), None, "two steps down are too many");
    }
}
