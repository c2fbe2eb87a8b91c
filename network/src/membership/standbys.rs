//! When standbys may become a cluster of their own, and which of them begins it.
//!
//! A promotion has two steps. First each standby *leaves* its voters: it adopts the ID of the new
//! incarnation, so its log stops growing. Then the one with the longest log *begins* that
//! incarnation as its only voter. The logs no longer change, so all operators choose the same one.

use super::quorum;
use rusd_storage::command::{MemberRecord, MemberRole};
use rusd_storage::types::LogPosition;

/// How many standbys may be added to a cluster.
pub const STANDBYS_MAX: usize = 3;

/// Why a standby takes neither step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PromotionRefusal {
    /// Its data is unverified, so it must not be mixed with that of others.
    Unverified,
    /// The chosen standbys have begun their cluster already.
    HasBegun,
    /// This member is no standby, or is not among the chosen ones.
    NoStandby,
    /// A quorum of the voters responds.
    QuorumResponds,
    /// This other standby responds, but is not among the chosen ones.
    LeftOut(u64),
    /// This chosen standby was removed from the cluster.
    Removed(u64),
}

/// All that a member knows when it is asked for a step of a promotion.
pub struct PromotionFacts<'a> {
    /// Its own id.
    pub me: u64,
    /// The members in its applied state.
    pub members: &'a [MemberRecord],
    /// The voters by its log, which may be ahead of that state.
    pub voters: &'a [u64],
    /// Whether it has missed the switch that made it a standby, and knows of it from a peer.
    pub has_missed_switch: bool,
    /// The standbys with which it was promoted into the incarnation of `voters`; empty if none.
    pub promoted_with: &'a [u64],
    /// Whether its data is beyond doubt.
    pub is_verified: bool,
    /// Whether a leader outside the chosen ones has just confirmed its quorum. This member may not
    /// reach that quorum itself.
    pub leader_has_quorum: bool,
    /// Whether a member has just sent a response, even a rejection.
    pub responds: &'a dyn Fn(u64) -> bool,
    /// Whether an id was removed.
    pub is_removed: &'a dyn Fn(u64) -> bool,
}

/// Whether a member may take a step of the promotion of the standbys `ids`.
pub fn may_promote(ids: &[u64], facts: &PromotionFacts<'_>) -> Result<(), PromotionRefusal> {
    let PromotionFacts { me, members, voters, has_missed_switch, promoted_with, responds, .. } =
        *facts;
    // Without voters it can never be verified, so this is the last way to its data.
    if !facts.is_verified && ids != [me] {
        return Err(PromotionRefusal::Unverified);
    }
    if !promoted_with.is_empty()
        && voters.iter().all(|id| promoted_with.contains(id) && ids.contains(id))
    {
        return Err(PromotionRefusal::HasBegun);
    }
    // One that has never joined has nothing to begin with. After a missed switch, any may be one.
    let is_standby = |it: &&MemberRecord| {
        it.data_dir_id != 0
            && match it.role() {
                MemberRole::Standby => true,
                MemberRole::Voter | MemberRole::PendingVoter => has_missed_switch,
                MemberRole::Learner | MemberRole::Canary => false,
            }
    };
    let standbys = || members.iter().filter(is_standby);
    let votes = voters.contains(&me) && !has_missed_switch;
    if votes || !ids.contains(&me) || standbys().all(|it| it.id != me) {
        return Err(PromotionRefusal::NoStandby);
    }
    // A list that lags may show a chosen standby as the voter that it was.
    let is_outside = |it: &&MemberRecord| !ids.contains(&it.id) && responds(it.id);
    let listed = || members.iter().filter(|it| it.role().has_vote());
    if facts.leader_has_quorum || listed().filter(is_outside).count() >= quorum(listed().count()) {
        return Err(PromotionRefusal::QuorumResponds);
    }
    if let Some(left_out) = standbys().find(is_outside) {
        return Err(PromotionRefusal::LeftOut(left_out.id));
    }
    let removed = ids.iter().find(|id| (facts.is_removed)(**id));
    removed.map_or(Ok(()), |id| Err(PromotionRefusal::Removed(*id)))
}

/// The standby that begins the new incarnation, given where each log ended when its member left.
pub fn first_voter(logs: impl Iterator<Item = (LogPosition, u64)>) -> Option<u64> {
    logs.max().map(|(_, id)| id)
}
