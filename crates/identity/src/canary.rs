//! The identity of a canary: a learner of an etcd cluster (`--rusd-canary`). Its data dir and an
//! ordinary member's are never interchangeable, because their logs follow different rules.

pub use crate::errors::{CanaryRefusal, RESTART_ADVICE};
use crate::remote::{self, RemoteCluster};
use rusd_config::Config;
use rusd_config::names::major_minor;
use rusd_storage::layout;
use rusd_transport::Dialer;
use std::time::Duration;

/// Timeout for a peer's version. One that responds later is checked when it connects.
const VERSION_TIMEOUT: Duration = Duration::from_secs(2);
/// The cluster version until all members of a new etcd cluster have responded.
const UNDECIDED_VERSION: &str = "3.0.0";

/// Returns major and minor of an etcd version.
///
/// # Errors
/// The canary was not tested with it. etcd's peer protocol is private, and may change.
pub fn tested_version(version: &str) -> Result<(u64, u64), CanaryRefusal> {
    major_minor(version)
        .filter(|version| matches!(version, (3, 5..=7)))
        .ok_or_else(|| CanaryRefusal::UntestedVersion(version.chars().take(32).collect()))
}

/// Checks that the data dir suits `--rusd-canary`, or its absence. Changes nothing.
///
/// # Errors
/// It is of the other kind, or a canary's that was rolled back.
pub fn check_directory(config: &Config) -> Result<(), CanaryRefusal> {
    let directory = crate::directory::member_dir(config);
    // Bootstrap loads the identity again, and reports a read error.
    let stored = crate::load(&directory).ok().flatten();
    let holds_member = || {
        stored.is_some()
            || crate::directory::reject_etcd_data(config).is_err()
            || config.data_dir.join(layout::STAGED).exists()
    };
    match stored.as_ref().filter(|stored| stored.is_canary()) {
        Some(_) if !config.canary => Err(CanaryRefusal::CanarysDirectory(config.data_dir.clone())),
        Some(stored) if crate::directory::is_rolled_back(&directory) => {
            Err(CanaryRefusal::RolledBack(stored.member_id))
        }
        None if config.canary && holds_member() => {
            Err(CanaryRefusal::MembersDirectory(config.data_dir.clone()))
        }
        _ => Ok(()),
    }
}

/// Checks that member `id` is an unstarted learner of a tested etcd.
pub(crate) async fn check_cluster(
    dialer: &Dialer,
    cluster: &RemoteCluster,
    id: u64,
) -> Result<(), CanaryRefusal> {
    if cluster.protocol.is_some() {
        return Err(CanaryRefusal::RusdCluster);
    }
    let others = cluster.members.iter().filter(|member| member.id != id);
    let pages =
        others.map(|member| remote::page(dialer, &member.peer_urls, "/version", VERSION_TIMEOUT));
    for page in futures::future::join_all(pages).await.into_iter().flatten() {
        let versions: serde_json::Value = serde_json::from_slice(&page).unwrap_or_default();
        tested_version(versions["etcdserver"].as_str().unwrap_or_default())?;
        // This also covers members that are down.
        let agreed = versions["etcdcluster"].as_str().unwrap_or_default();
        if agreed != UNDECIDED_VERSION && major_minor(agreed).is_some() {
            tested_version(agreed)?;
        }
    }
    match cluster.members.iter().find(|member| member.id == id && member.is_learner) {
        None => Err(CanaryRefusal::Voter(id)),
        Some(own) if !own.name.is_empty() => Err(CanaryRefusal::Wiped(id)),
        Some(_) => Ok(()),
    }
}
