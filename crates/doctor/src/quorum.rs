//! Whether a member that has run before is part of a working cluster: a quorum of its voters is up,
//! and the members of its `--initial-cluster` have not formed clusters of their own.

use super::peers::{self, PeerProbe};
use super::probe::ProbeError;
use super::target::{PeerInfo, Target};
use super::{Finding, shell_quote};
use rusd_identity::remote::RemoteMember;

/// Reports a running member without a quorum. Before a start, peers that are down are only a
/// warning, since one member has to be the first.
pub fn check(target: &Target, probes: &[PeerProbe], members: &[RemoteMember]) -> Vec<Finding> {
    let Some(stored) = target.stored().filter(|_| target.running.is_some()) else {
        return Vec::new();
    };
    let voters: Vec<(u64, &Vec<String>)> = match members {
        // A joiner's first list has no roles, so it would count the standbys.
        [] if stored.joins => return Vec::new(),
        [] => stored.founders.iter().map(|founder| (founder.id, &founder.peer_urls)).collect(),
        _ => members
            .iter()
            .filter(|one| !one.is_learner)
            .map(|one| (one.id, &one.peer_urls))
            .collect(),
    };
    // Other failures, such as those of TLS, may lie with this command's flags.
    let is_silent = |url: &String| {
        probes.iter().filter(|probe| probe.url == *url).any(|probe| match &probe.result {
            Ok(reply) => reply.cluster_id != stored.cluster_id,
            Err(error) => matches!(
                error,
                ProbeError::ConnectionRefused | ProbeError::TimedOut | ProbeError::Unreachable(_)
            ),
        })
    };
    let up =
        voters.iter().filter(|(id, urls)| *id == stored.member_id || !urls.iter().all(is_silent));
    let (up, all, needed) = (up.count(), voters.len(), voters.len() / 2 + 1);
    if up >= needed || all == 0 {
        return Vec::new();
    }
    vec![Finding::error(
        format!("quorum lost: {up} of {all} voters reachable, {needed} needed"),
        "start the members that are down; if they are permanently lost, `rusd status` compares \
         the copies that are left",
    )]
}

/// Probes the peers in `--initial-cluster` that the member did not know at its first start.
pub async fn probe_unknown(target: &Target) -> Vec<PeerProbe> {
    let (Some(stored), Ok(dialer)) = (target.stored(), target.dialer()) else { return Vec::new() };
    let is_known = |url: &String| {
        target.config.advertise_peer_urls.contains(url)
            || stored.founders.iter().any(|founder| founder.peer_urls.contains(url))
    };
    let unknown: Vec<PeerInfo> = target
        .config
        .initial_cluster
        .iter()
        .filter(|(name, urls)| *name != target.config.name && !urls.iter().any(is_known))
        .map(|(name, urls)| PeerInfo { name: name.clone(), urls: urls.clone() })
        .collect();
    peers::probe_peers(&dialer, &unknown).await
}

/// Reports those of the `unknown` peers that have not joined since. One that does not respond may
/// have been added and removed, so it is only a warning.
pub fn check_split(
    target: &Target,
    unknown: &[PeerProbe],
    members: &[RemoteMember],
) -> Vec<Finding> {
    let Some(stored) = target.stored() else { return Vec::new() };
    let finding = |probe: &PeerProbe| {
        let PeerProbe { name, url, result } = probe;
        // IDs derive from the peer URLs, so clusters that began with the default ones share them.
        let is_separate = match result {
            Ok(reply) if reply.cluster_id != stored.cluster_id || members.len() == 1 => true,
            Ok(_) => return None,
            Err(_) => false,
        };
        let text = format!(
            "--initial-cluster names {name:?} at {url}, which {}; the flag applies only to a first \
             start",
            if is_separate { "belongs to another cluster" } else { "is not a member" }
        );
        let next = format!(
            "remove it from the flag, or `rusd add {} --peer-urls={}` and start it with an empty \
             data directory",
            shell_quote(name),
            shell_quote(url)
        );
        Some(if is_separate { Finding::error(text, next) } else { Finding::warning(text, next) })
    };
    let has_joined =
        |probe: &PeerProbe| members.iter().any(|one| one.peer_urls.contains(&probe.url));
    unknown.iter().filter(|probe| !has_joined(probe)).filter_map(finding).collect()
}
