//! Completes a cluster's state with what its members know of each other.
//!
//! A member that gives no response on its client port may still run: it waits for a quorum, or a
//! firewall keeps this machine out. Its peers know that from their pings, and it says so itself on
//! `/readyz`.

use super::inspector::Inspector;
use futures::future::join_all;
use rusd_health::{Cluster, Member, Role};
use std::time::Duration;

/// Within this time the members notice that a peer has just started or exited.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// Finds the members that run although they serve no clients. What looks wrong is read twice.
pub async fn consult(inspector: &Inspector, cluster: &mut Cluster) {
    let members = &cluster.members;
    let is_disputed = |member: &Member| match member.is_reachable() {
        true => members.iter().any(|other| other.unreachable_peers.contains(&member.id)),
        false => member.role != Role::Unready && !witnesses(members, member).is_empty(),
    };
    if members.iter().any(is_disputed) {
        tokio::time::sleep(SETTLE_DELAY).await;
        let reachable = cluster.members.iter_mut().filter(|member| member.is_reachable());
        join_all(reachable.map(|member| read_again(inspector, member))).await;
    }
    let members = &cluster.members;
    let reasons =
        join_all(members.iter().map(|member| why_unready(inspector, members, member))).await;
    for (member, reason) in cluster.members.iter_mut().zip(reasons) {
        if reason.is_some() {
            member.role = Role::Unready;
            member.error = reason;
        }
    }
}

/// The names of the members that are in contact with `member`. etcd takes too long to notice that
/// a peer has gone, so it does not count.
fn witnesses<'a>(members: &'a [Member], member: &Member) -> Vec<&'a str> {
    let is_witness = |other: &&Member| {
        other.program == Some("rusd") && !other.is_canary && other.connected.contains(&member.id)
    };
    members.iter().filter(is_witness).map(|other| &other.name[..]).collect()
}

async fn read_again(inspector: &Inspector, member: &mut Member) {
    if let Some(endpoint) = &member.endpoint
        && let Some(page) = inspector.metrics(endpoint).await
    {
        member.read_peers(&page);
    }
}

/// The rest of the sentence "It runs, but", or `None` if there is nothing to add.
async fn why_unready(inspector: &Inspector, members: &[Member], member: &Member) -> Option<String> {
    if member.is_reachable() || member.role == Role::Left {
        return None;
    }
    if let Some(endpoint) = member.endpoint.as_ref().filter(|_| member.is_port_open)
        && let Some(wait) = inspector.startup_wait(endpoint).await
    {
        return Some(format!("is still starting: {wait}"));
    }
    if member.role == Role::Unready {
        return None;
    }
    let witnesses = witnesses(members, member);
    let seen =
        format!("It responds to the pings of {}", witnesses.first().map(|_| witnesses.join(", "))?);
    Some(match (&member.endpoint, &member.error) {
        (Some(endpoint), Some(why)) => format!("does not serve at {endpoint}: {why}. {seen}"),
        _ => format!("has not joined the cluster yet. {seen}"),
    })
}
