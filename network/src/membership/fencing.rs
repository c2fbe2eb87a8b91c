//! Fencing: decides from its peers' rejections when a member must stop serving.
//!
//! No member can know which of two histories the operator wants, so they are never ranked. A member
//! with data stops only if it was removed, or if it is a lone voter beside a cluster that lists it.

use super::admission::{MemberBinding, Verdict, differ};
use crate::caller::{Caller, DataDirBindings};
use rusd_storage::cluster::Origin;
use rusd_storage::raft::types::Vote;
use rusd_storage::types::LogPosition;
use std::collections::BTreeMap;

/// Rejections from further peers are ignored. A cluster is small, but a caller can claim any id.
pub(crate) const MAX_PEERS: usize = 1024;

/// A peer's rejection of this member, with the peer's state for evaluating it. Older releases send
/// zeros for the fields they lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The reason.
    pub verdict: Verdict,
    /// The peer's member id. It may have taken the address of the member that was called.
    pub member_id: u64,
    /// Its data dir id.
    pub data_dir_id: u64,
    /// The position of the membership that it has applied. Only older releases use it.
    pub membership: LogPosition,
    /// The origin of its state.
    pub origin: Origin,
    /// Its incarnation id.
    pub incarnation: u64,
    /// Whether it has a leader.
    pub is_serving: bool,
}

impl Rejection {
    /// The rejection that `peer` sends with this verdict.
    pub fn by(peer: &Caller, verdict: Verdict) -> Self {
        let Caller { member_id, data_dir_id, origin, incarnation, is_serving, .. } = *peer;
        let membership = peer.membership.unwrap_or_default();
        Self { verdict, member_id, data_dir_id, membership, origin, incarnation, is_serving }
    }

    /// The rejection of this member that follows from rejecting `caller` with this verdict. A wiped
    /// first member lists no peer, and learns of them only from their RPCs.
    pub fn implied_by(caller: &Caller, verdict: Verdict) -> Option<Self> {
        match verdict {
            Verdict::WipedHere => Some(Self::by(caller, Verdict::Wiped)),
            Verdict::OtherHistory if caller.is_serving => Some(Self::by(caller, verdict)),
            _ => None,
        }
    }

    /// Whether the peer and `me` hold different histories, whichever of them has rejected the
    /// other.
    pub fn is_conflict(&self, me: &Caller) -> bool {
        match self.verdict {
            Verdict::OtherHistory => true,
            Verdict::Wiped => self.origin != Origin::NONE && me.origin != Origin::NONE,
            Verdict::Removed => {
                differ(self.incarnation, me.incarnation)
                    || differ(self.origin.number(), me.origin.number())
            }
            _ => false,
        }
    }
}

/// Why this member is fenced and must stop.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FencingReason {
    /// This member was permanently removed.
    Removed,
    /// The data dir isn't the one that this member has published.
    Wiped,
    /// This lone voter is listed by another history, which the member with this id serves.
    SplitBrain(u64),
    /// This empty member was to bootstrap a cluster with the member of this id, which already has
    /// one.
    ClusterExists(u64),
    /// This member has lost durable state. The string describes the evidence.
    RolledBack(String),
    /// The leader's log conflicts with entries committed here, up to this position. Other members
    /// have lost them.
    Diverged(LogPosition),
}

/// The local state that the fencing decision needs.
pub struct LocalView<'a> {
    /// This member's identity, as sent to its peers.
    pub me: Caller,
    /// The status of a member id in its applied state.
    pub record: &'a dyn Fn(u64) -> MemberBinding,
    /// Whether its history never had another member.
    pub is_lone: bool,
    /// Whether it has had no leader since it started, or none for longer than an election takes.
    pub is_leaderless: bool,
    /// Members that have forced a new cluster, and beside which this one has kept serving.
    pub forked: &'a [u64],
}

impl LocalView<'_> {
    /// Whether a removal that `peer` reports applies to this member.
    fn is_removed_by(&self, peer: u64, report: &Rejection) -> bool {
        let is_known = report.data_dir_id != 0
            && (self.record)(peer) == MemberBinding::Member(report.data_dir_id);
        // An older release sends no member id, and keeps its incarnation when it is forced.
        let is_same_history = report.member_id != 0
            && report.incarnation == self.me.incarnation
            && (is_known || report.incarnation != 0);
        // A restore gives removed members their first ids back.
        let has_no_history = self.me.bindings == DataDirBindings::default()
            && !self.me.origin.is_restored()
            && !report.is_conflict(&self.me);
        // A known data dir in another history was forced. That stops no serving quorum.
        !self.forked.contains(&peer)
            && (is_same_history || has_no_history || (is_known && self.is_leaderless))
    }
}

/// Each peer's latest rejection of this member, until that peer accepts it again or becomes
/// unreachable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejections(BTreeMap<u64, Rejection>);

impl Rejections {
    /// Records a peer's rejection, or clears it with `None`. Returns whether anything changed.
    pub fn set(&mut self, peer: u64, rejection: Option<Rejection>) -> bool {
        match rejection {
            None => self.0.remove(&peer).is_some(),
            Some(_) if self.0.len() >= MAX_PEERS && !self.0.contains_key(&peer) => false,
            Some(rejection) => self.0.insert(peer, rejection) != Some(rejection),
        }
    }

    /// Why this peer rejects this member, if it does.
    pub fn verdict_of(&self, peer: u64) -> Option<Verdict> {
        self.0.get(&peer).map(|rejection| rejection.verdict)
    }

    /// The peers that reject this member.
    pub fn peers(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// Decides whether this member must be fenced.
    pub fn fence(&self, local: &LocalView<'_>) -> Option<FencingReason> {
        let reasons = self.0.iter().filter_map(|(called, rejection)| {
            let peer = if rejection.member_id == 0 { *called } else { rejection.member_id };
            match rejection.verdict {
                _ if (local.record)(peer) == MemberBinding::Removed => None,
                Verdict::Removed => {
                    local.is_removed_by(peer, rejection).then_some(FencingReason::Removed)
                }
                // A member without state has nothing to lose.
                Verdict::Wiped if local.me.membership.is_none() => Some(FencingReason::Wiped),
                Verdict::Wiped | Verdict::OtherHistory if local.is_lone && rejection.is_serving => {
                    Some(FencingReason::SplitBrain(peer))
                }
                _ => None,
            }
        });
        // The peer that reports a removal has the newer membership.
        reasons.max_by_key(|reason| *reason == FencingReason::Removed)
    }
}

/// The last position that one member has acknowledged to this leader, for rollback detection.
///
/// After a VM rollback, or on a disk that ignores fsync, a log ends before what its member has
/// acknowledged. The member can't detect that, and openraft's leader only asserts that it never
/// happens. So the leader sends this position, and the member checks that it has it.
#[derive(Debug, Default)]
pub struct Acknowledged {
    term: u64,
    position: Option<LogPosition>,
}

impl Acknowledged {
    /// Records that the member has everything up to `position`. The stream of an earlier term may
    /// still deliver responses, which are ignored.
    pub fn record(&mut self, term: u64, position: LogPosition) {
        if (self.term, self.position) < (term, Some(position)) {
            *self = Self { term, position: Some(position) };
        }
    }

    /// What the member has acknowledged in `term`. Entries that it acknowledged in an earlier term
    /// may since have been overwritten.
    pub fn in_term(&self, term: u64) -> Option<LogPosition> {
        self.position.filter(|_| self.term == term)
    }

    /// Decides whether a member whose log ends at `last` must be fenced, given the position that
    /// its current leader reports as `acknowledged`.
    pub fn fence(acknowledged: LogPosition, last: Option<LogPosition>) -> Option<FencingReason> {
        (last < Some(acknowledged)).then(|| {
            let ends = last
                .map_or_else(|| "is empty".into(), |last| format!("ends at index {}", last.index));
            FencingReason::RolledBack(format!(
                "its log {ends}, but it acknowledged index {} to the leader",
                acknowledged.index
            ))
        })
    }
}

/// Decides whether the member `me` must be fenced because of a vote that a peer has `reported`. Its
/// own vote was `first` when it started, and is `own` now.
///
/// A member syncs its vote before it campaigns, so no peer can know of a candidacy that the member
/// has forgotten. If one does, the member could lead that term a second time.
///
/// A crash may rightly lose the victory of the `first` candidacy. A leader writes its victory with
/// its first entries, and a follower may sync those earlier. A member never resumes that candidacy.
pub(crate) fn lost_vote(
    me: u64,
    first: Option<Vote>,
    own: Vote,
    reported: Vote,
) -> Option<FencingReason> {
    let (candidacy, term) = (reported.leader_id, reported.leader_id.term);
    let is_first = first.is_some_and(|first| first.leader_id == candidacy);
    (candidacy.voted_for == me && own < reported && !is_first).then(|| {
        let known = if own.leader_id.term < term { "was a candidate" } else { "was elected" };
        FencingReason::RolledBack(format!(
            "its peers report that it {known} in term {term}, but it has no record of that"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rusd_storage::command::MemberRecord;

    /// The model has neither older releases nor restarts beside a forced member.
    #[test]
    fn only_a_removal_in_the_same_history_stops_a_member_with_a_leader() {
        let member = |id, incarnation| Caller { incarnation, ..Caller::new(1, id, id * 10) };
        let bindings =
            DataDirBindings::of(&[MemberRecord { id: 1, data_dir_id: 10, ..Default::default() }]);
        // Whether member 1 stops with a leader, and without one.
        let stops = |own, peer: Caller, forked: &[u64]| {
            let report = Rejections([(2, Rejection::by(&peer, Verdict::Removed))].into());
            let local = |is_leaderless| LocalView {
                me: Caller { bindings, ..member(1, own) },
                record: &|id| match id {
                    ..4 => MemberBinding::Member(id * 10),
                    4 => MemberBinding::Removed,
                    _ => MemberBinding::Unknown,
                },
                is_lone: false,
                is_leaderless,
                forked,
            };
            [false, true].map(|is_leaderless| report.fence(&local(is_leaderless)).is_some())
        };
        assert_eq!(stops(7, member(2, 7), &[]), [true, true]);
        assert_eq!(stops(7, member(5, 7), &[]), [true, true], "it has replaced 2");
        assert_eq!(stops(7, member(4, 7), &[]), [false, false], "it was removed here");
        assert_eq!(stops(7, member(2, 8), &[]), [false, true], "it was forced");
        assert_eq!(stops(7, member(2, 8), &[2]), [false, false]);
        assert_eq!(stops(7, Caller { data_dir_id: 21, ..member(2, 8) }, &[]), [false, false]);
        assert_eq!(stops(7, Caller { member_id: 0, ..member(2, 7) }, &[]), [false, true]);
        assert_eq!(stops(0, member(2, 0), &[]), [true, true], "stores of an older release");
        assert_eq!(stops(0, member(5, 0), &[]), [false, false]);
    }

    #[test]
    fn a_crash_may_lose_only_the_victory_of_the_last_candidacy() {
        let (candidate, leader) = (Vote::new, Vote::new_committed);
        let is_fenced = |first, own, reported| lost_vote(1, Some(first), own, reported).is_some();
        let is_fenced_at_start = |own, reported| is_fenced(own, own, reported);
        assert!(!is_fenced_at_start(candidate(2, 1), leader(2, 1)), "it crashed before its sync");
        assert!(!is_fenced_at_start(leader(2, 1), leader(2, 1)));
        assert!(!is_fenced_at_start(leader(3, 2), leader(2, 1)), "the peer lags");
        assert!(!is_fenced_at_start(leader(2, 1), leader(3, 2)), "this member lags");
        assert!(is_fenced_at_start(leader(1, 1), candidate(2, 1)));
        assert!(is_fenced_at_start(leader(1, 2), leader(2, 1)));
        assert!(is_fenced_at_start(candidate(2, 2), leader(2, 1)), "it has voted twice");
        assert!(is_fenced(leader(1, 2), candidate(2, 1), leader(2, 1)), "it repeats a campaign");
        assert!(!is_fenced(leader(1, 2), candidate(2, 1), candidate(2, 1)), "it gets a vote");
    }

    #[test]
    fn only_the_newest_position_of_this_term_counts() {
        let (at, mut known) = (|index| LogPosition { term: 1, index }, Acknowledged::default());
        assert_eq!(known.in_term(0), None);
        for (index, newest) in [(5, 5), (3, 5), (8, 8)] {
            known.record(2, at(index));
            assert_eq!(known.in_term(2), Some(at(newest)));
        }
        assert_eq!(known.in_term(3), None);
        known.record(3, at(4));
        known.record(2, at(9));
        assert_eq!((known.in_term(2), known.in_term(3)), (None, Some(at(4))));
    }
}
