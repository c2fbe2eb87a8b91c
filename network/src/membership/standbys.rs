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
    /// This member is no standby, or is not among the chosen ones.
    NoStandby,
    /// A quorum of the voters responds.
    QuorumResponds,
    /// This other standby responds, but is not among the chosen ones.
    LeftOut(u64),
}

/// Whether `me` may take a step of the promotion of the standbys `ids`.
pub fn may_promote(
    me: u64,
    ids: &[u64],
    members: &[MemberRecord],
    responds: &dyn Fn(u64) -> bool,
) -> Result<(), PromotionRefusal> {
    // One that has never joined has nothing to begin with.
    let standbys =
        || members.iter().filter(|it| it.role() == MemberRole::Standby && it.data_dir_id != 0);
    if !ids.contains(&me) || standbys().all(|it| it.id != me) {
        return Err(PromotionRefusal::NoStandby);
    }
    let voters = || members.iter().filter(|it| it.role().has_vote());
    // A list that lags may show a chosen standby as the voter that it was.
    let responding = voters().filter(|it| !ids.contains(&it.id) && responds(it.id));
    if responding.count() >= quorum(voters().count()) {
        return Err(PromotionRefusal::QuorumResponds);
    }
    let left_out = standbys().find(|it| !ids.contains(&it.id) && responds(it.id));
    left_out.map_or(Ok(()), |it| Err(PromotionRefusal::LeftOut(it.id)))
}

/// The standby that begins the new incarnation, given where each log ended when its member left.
pub fn first_voter(logs: impl Iterator<Item = (LogPosition, u64)>) -> Option<u64> {
    logs.max().map(|(_, id)| id)
}
