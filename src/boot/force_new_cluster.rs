//! `--force-new-cluster`: disaster recovery after permanent quorum loss. This member continues as a
//! single-member cluster, with all its data.
//!
//! It is rejected where it would be a mistake: without data, on a learner (which may lack
//! acknowledged writes), on a removed member, and while enough other voters respond to form a
//! quorum with this one, because then nothing is lost. In a single-member cluster it does nothing,
//! except let a member start that has lost its newest writes with the journal.
//!
//! A flag that was left in place is not applied again. After a power cut this member may be the
//! first one up, and the others, which are only slower, would be removed with all their data.

use rusd_config::Config;
use rusd_identity::bootstrap::{self, ALREADY_FORCED, BootstrapError, member_dir};
use rusd_identity::{StoredIdentity, remote};
use rusd_server::Server;
use rusd_storage::raft::OpenedStore;
use rusd_storage::raft::types::Membership;
use rusd_transport::Dialer;
use std::time::Duration;

/// Makes this member the only one, unless it already is.
///
/// # Errors
/// Forcing would be a mistake, or the store fails.
pub async fn force(
    config: &Config,
    dialer: &Dialer,
    stored: &StoredIdentity,
    opened: &mut OpenedStore,
) -> Result<(), super::BootError> {
    let (me, membership, directory) =
        (stored.member_id, opened.newest_membership()?, opened.engine.directory());
    if membership.voter_ids().next().is_none() {
        return Err(BootstrapError::NothingToForce(member_dir(config)).into());
    }
    if !membership.voter_ids().any(|id| id == me) {
        let is_learner = membership.get_node(&me).is_some();
        return Err(if is_learner {
            BootstrapError::ForcedLearner(me)
        } else {
            BootstrapError::Removed(config.data_dir.clone())
        }
        .into());
    }
    if membership.nodes().count() == 1 {
        // The process that forced it may have been killed before it updated the marker files.
        bootstrap::mark_forced(&directory);
        bootstrap::clear_rolled_back(&directory);
        tracing::info!("--force-new-cluster: this member is already the only one; remove the flag");
        return Ok(());
    }
    reject_if_quorum_alive(dialer, stored, &membership, config.timeouts().stall).await?;
    if bootstrap::was_forced(&directory) {
        if bootstrap::is_rolled_back(&directory) {
            return Err(BootstrapError::RolledBack(me).into());
        }
        tracing::warn!("{ALREADY_FORCED}");
        return Ok(());
    }
    let removed: Vec<String> =
        membership.nodes().filter(|(id, _)| **id != me).map(|(id, _)| format!("{id:x}")).collect();
    let at = opened.force_new_cluster(me, rand::random_range(1..=u64::MAX)).await?;
    bootstrap::mark_forced(&directory);
    bootstrap::clear_rolled_back(&directory);
    tracing::warn!(
        member = format!("{me:x}"),
        removed = removed.join(","),
        term = at.term,
        index = at.index,
        "forced a new cluster of this member alone; the others are permanently removed"
    );
    Ok(())
}

/// Purges the log up to the entry that has left this member alone. A new member then starts from a
/// snapshot: while it replayed older entries, it would belong to the former incarnation. Every
/// start checks this, because the forced one may have been interrupted.
pub async fn purge_former_history(server: &Server) {
    let me = server.identity.member_id;
    let is_left_alone =
        server.state.members_ever() > 1 && server.state.all_members(|member| member.id == me);
    let Some(last) = server.state.membership_position().filter(|_| is_left_alone) else { return };
    while server.engine.log_bounds().1 < Some(last)
        && server.consensus.purge_through(last.index).await.is_ok()
    {
        tokio::time::sleep(super::POLL_INTERVAL).await;
    }
}

/// Fails if the live voters form a quorum with this member. A voter counts as alive if one of its
/// peer URLs responds with our cluster id, or lists our URLs: a restore may have changed the id.
async fn reject_if_quorum_alive(
    dialer: &Dialer,
    stored: &StoredIdentity,
    membership: &Membership,
    timeout: Duration,
) -> Result<(), BootstrapError> {
    let voters: Vec<u64> = membership.voter_ids().collect();
    let others =
        membership.nodes().filter(|(id, _)| **id != stored.member_id && voters.contains(id));
    let own = membership.get_node(&stored.member_id).map(|node| &node.peer_urls);
    let probes = others.map(|(id, node)| async move {
        let response = remote::first(dialer, &node.peer_urls, timeout).await;
        let remote = response.filter(|remote| {
            remote.cluster_id == stored.cluster_id
                || remote.members.iter().any(|member| Some(&member.peer_urls) == own)
        })?;
        let name = remote
            .members
            .into_iter()
            .find(|member| member.id == *id || member.peer_urls == node.peer_urls)
            .map(|member| member.name)
            .unwrap_or_default();
        Some(format!("{name} ({id:x})"))
    });
    let alive: Vec<String> =
        futures::future::join_all(probes).await.into_iter().flatten().collect();
    if alive.len() + 1 > voters.len() / 2 && !alive.is_empty() {
        return Err(BootstrapError::QuorumAlive { alive: alive.join(", "), voters: voters.len() });
    }
    Ok(())
}
