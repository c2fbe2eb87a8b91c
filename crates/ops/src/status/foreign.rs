//! Detects endpoints that lead to different clusters.
//!
//! Comparing cluster IDs is not enough. IDs derive from the peer URLs, so hosts that were started
//! with the default URLs all have the same ones, and `--force-new-cluster` keeps them.

use super::inspector::ProbeResult;
use rusd_client::pb;
use rusd_health::ForeignEndpoint;

/// Finds the foreign endpoints among `probes`, which start with the cluster's members. `members` is
/// the linearizable member list, if there is one.
pub fn find(
    probes: &[&ProbeResult],
    cluster_id: Option<u64>,
    members: Option<&[pb::Member]>,
) -> Vec<ForeignEndpoint> {
    let cluster_id = cluster_id.or_else(|| probes.iter().find_map(|probe| probe.cluster_id()));
    let evidence = |probe: &ProbeResult, earlier: &[&ProbeResult]| {
        if let Some((theirs, ours)) = probe.cluster_id().zip(cluster_id)
            && theirs != ours
        {
            return Some(format!("is in cluster {theirs:x}, not {ours:x}"));
        }
        if let Some((id, members)) = probe.id().zip(members)
            && members.iter().all(|member| member.id != id)
        {
            return Some(format!("is member {id:x}, which this cluster does not list"));
        }
        let (id, started) = process(probe)?;
        let twin = earlier.iter().find(|other| {
            process(other).is_some_and(|(same, since)| same == id && since != started)
        })?;
        Some(format!("is another server with the member ID of {}", twin.endpoint))
    };
    let foreign = |(place, probe): (usize, &&ProbeResult)| {
        let why = evidence(probe, &probes[..place])?;
        let revision = probe.status.as_ref().ok().and_then(|it| it.header).map(|it| it.revision);
        Some(ForeignEndpoint { endpoint: probe.endpoint.clone(), why, revision })
    };
    probes.iter().enumerate().filter_map(foreign).collect()
}

/// The member ID and start time of a process. Both come from one response, since a load balancer
/// may send each request elsewhere.
fn process(probe: &ProbeResult) -> Option<(&str, f64)> {
    Some((probe.page.label("etcd_server_id")?, probe.page.metric("process_start_time_seconds")?))
}
