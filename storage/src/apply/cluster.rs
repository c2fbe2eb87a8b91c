//! Applies cluster commands: one entry changes both openraft's membership and the member records.

use super::{StateParts, empty};
use crate::cluster::MemberDelta;
use crate::command::change_member::Change;
use crate::command::proposal::Command;
use crate::command::state::{self, delta};
use crate::command::{self, ApplyResult, ChangeMember, Proposal, PublishMember, Response};
use crate::types::LogPosition;

/// Applies a change of openraft's membership at `position`. Bootstrap members get their records
/// here.
pub fn membership(parts: &StateParts, position: LogPosition, membership: state::Membership) {
    let voters: Vec<u64> =
        membership.configs.iter().flat_map(|config| config.ids.iter().copied()).collect();
    for node in &membership.nodes {
        let found = parts.cluster.write().add_bootstrap_member(
            node.id,
            &node.peer_urls,
            !voters.contains(&node.id),
        );
        if let Some(record) = found {
            parts.delta(delta::Delta::Member(record));
        }
    }
    let at = state::LogPosition { term: position.term, index: position.index };
    let stored = state::StoredMembership { log_position: Some(at), membership: Some(membership) };
    parts.delta(delta::Delta::Membership(stored.clone()));
    *parts.membership.write() = stored;
}

/// Changes a member record, together with the membership of the same entry.
pub fn change(parts: &StateParts, change: &ChangeMember) -> ApplyResult {
    let changes = parts.cluster.write().change(change)?;
    for changed in changes {
        parts.delta(match changed {
            MemberDelta::Member(record) => delta::Delta::Member(record),
            MemberDelta::Removed(id) => delta::Delta::RemovedMember(id),
        });
    }
    Ok(Response::Members {
        revision: parts.store.revision(),
        members: parts.cluster.read().members(),
    })
}

/// Whether this is the entry of `--force-new-cluster`, or of the promotion of standbys.
pub fn is_forced_start(proposal: &Proposal) -> bool {
    matches!(
        proposal.command,
        Some(Command::ChangeMember(ChangeMember {
            change: Some(Change::KeepOnly(_) | Change::KeepSite(_))
        }))
    )
}

/// Publishes a member's name and client URLs.
pub fn publish(parts: &StateParts, publish: &PublishMember) -> ApplyResult {
    let record = parts.cluster.write().publish(publish)?;
    parts.delta(delta::Delta::Member(record));
    Ok(empty(parts))
}

/// Sets the cluster version.
pub fn set_version(parts: &StateParts, version: &str) -> ApplyResult {
    parts.cluster.write().set_version(version.to_string());
    parts.delta(delta::Delta::ClusterVersion(version.to_string()));
    Ok(empty(parts))
}

/// Enables or cancels a downgrade. The proposer has validated it.
pub fn set_downgrade(parts: &StateParts, target: &str) -> ApplyResult {
    parts.cluster.write().set_downgrade(target.to_string());
    parts.delta(delta::Delta::Downgrade(target.to_string()));
    Ok(empty(parts))
}

/// Raises the minimum protocol version: the log holds this command, even if it is rejected, and
/// older members can't apply it.
pub fn require_protocol(parts: &StateParts, command: &Command) {
    let protocol = command::since(command);
    // Releases that know downgrades but no later command don't know this delta either. For them it
    // suffices that a downgrade was requested.
    if protocol > command::DOWNGRADES_SINCE && parts.cluster.write().raise_oldest_reader(protocol) {
        tracing::warn!(
            protocol,
            "minimum protocol version raised: the log holds a command that older releases don't \
             know, so they can't be members any more"
        );
        parts.delta(delta::Delta::OldestReader(protocol));
    }
}
