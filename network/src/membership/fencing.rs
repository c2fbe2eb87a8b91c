//! Fencing: decides from its peers' rejections when a member must stop serving.
//!
//! A rejection is only one peer's claim, and that peer may be wrong: its data may predate a
//! restore, or it ran `--force-new-cluster` while the others were alive. So a member with data
//! exits only if its removal is proven, if it can never reach a quorum again, or if another
//! incarnation serves beside its own (split brain).

use super::admission::{Verdict, differ};
use super::quorum;
use crate::Caller;
use rusd_storage::cluster::Origin;
use rusd_storage::types::LogPosition;
use std::collections::BTreeMap;

/// Rejections from further peers are ignored. A cluster is small, but a caller can claim any id.
const MAX_PEERS: usize = 1024;

/// A peer's rejection of this member, with the peer's state for evaluating it. Older releases send
/// zeros for the fields they lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The reason.
    pub verdict: Verdict,
    /// The peer's data dir id.
    pub data_dir_id: u64,
    /// The position of the membership that it has applied.
    pub membership: LogPosition,
    /// The origin of its state.
    pub origin: Origin,
    /// Its incarnation id.
    pub incarnation: u64,
    /// Number of voters in its cluster if that has a leader, else 0.
    pub serving_voters: u64,
}

impl Rejection {
    /// The rejection that `peer` sends with this verdict.
    pub fn by(peer: &Caller, verdict: Verdict) -> Self {
        let Caller { data_dir_id, origin, incarnation, serving_voters, .. } = *peer;
        Self {
            verdict,
            data_dir_id,
            membership: peer.membership.unwrap_or_default(),
            origin,
            incarnation,
            serving_voters,
        }
    }

    /// The rejection that `me` sends to `caller`. It does not tell a larger cluster that it serves:
    /// older releases rank the origin first, so both sides would yield.
    pub fn reply(me: &Caller, caller: &Caller, verdict: Verdict) -> Self {
        let is_smaller = me.serving_voters < caller.serving_voters;
        let serving_voters = if is_smaller { 0 } else { me.serving_voters };
        Self { serving_voters, ..Self::by(me, verdict) }
    }

    /// The rejection of this member that follows from rejecting `caller` with this verdict. A
    /// member of a new incarnation doesn't know its former peers, and learns of them only from
    /// their RPCs.
    pub fn implied_by(caller: &Caller, verdict: Verdict) -> Option<Self> {
        match verdict {
            Verdict::WipedHere => Some(Self::by(caller, Verdict::Wiped)),
            Verdict::OtherHistory if caller.serving_voters > 0 => Some(Self::by(caller, verdict)),
            _ => None,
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
    /// So many voters belong to another incarnation that this one can't reach a quorum. Holds the
    /// members that rejected it.
    OtherIncarnation(Vec<u64>),
    /// The member with this id serves another incarnation, which takes precedence.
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

/// How long a member has been rejected without having a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leaderless {
    /// It has a leader, had one very recently, or is electing the next with a connected quorum.
    No,
    /// Long enough for an election.
    Briefly,
    /// Long enough for other peers to start.
    Long,
}

/// The local state that the fencing decision needs.
pub struct LocalView<'a> {
    /// This member's identity, as sent to its peers.
    pub me: Caller,
    /// The effective voters.
    pub voters: &'a [u64],
    /// Whether an id is that of a member, with or without a vote.
    pub is_member: &'a dyn Fn(u64) -> bool,
    /// Members whose claim of a removal a quorum has refuted: they have forced a new cluster.
    pub forked: &'a [u64],
    /// Its last applied entry; `None` if it has no state.
    pub applied: Option<LogPosition>,
    /// The index of the last entry in its log.
    pub last_index: u64,
    /// The data dir id that a member has published; 0 if none.
    pub data_dir_of: &'a dyn Fn(u64) -> u64,
    /// Whether it has had a leader since it started.
    pub had_a_leader: bool,
    /// How long it has had no leader.
    pub leaderless: Leaderless,
}

impl LocalView<'_> {
    /// Whether this member has never served a client with this data dir.
    fn is_new(&self) -> bool {
        (self.data_dir_of)(self.me.member_id) == 0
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
    pub fn fence(&self, local_view: &LocalView<'_>) -> Option<FencingReason> {
        let Some(applied) = local_view.applied else {
            // A member without state has nothing to lose, so one rejection is enough.
            let claims = |verdict| self.0.values().any(|rejection| rejection.verdict == verdict);
            return if claims(Verdict::Removed) {
                Some(FencingReason::Removed)
            } else {
                claims(Verdict::Wiped).then_some(FencingReason::Wiped)
            };
        };
        self.removed(local_view, applied)
            .or_else(|| self.quorum_impossible(local_view))
            .or_else(|| self.loses_split_brain(local_view))
    }

    /// A removal is proven by a peer whose data dir id is on record here, and whose membership is
    /// newer than everything applied here.
    ///
    /// After a start it takes effect at once: two members removed by `--force-new-cluster` would
    /// otherwise elect each other. But if this member's log reaches that membership's index, the
    /// peer may have been forced while the others were alive, so they get time to reconnect.
    fn removed(&self, local_view: &LocalView<'_>, applied: LogPosition) -> Option<FencingReason> {
        let proofs = self.0.iter().filter(|(peer, rejection)| {
            let is_known = rejection.data_dir_id != 0
                && rejection.data_dir_id == (local_view.data_dir_of)(**peer)
                && !local_view.forked.contains(peer);
            rejection.verdict == Verdict::Removed && is_known && rejection.membership > applied
        });
        let is_behind = proofs
            .map(|(_, rejection)| {
                rejection.membership.index > applied.index.max(local_view.last_index)
            })
            .max()?;
        let is_due = match is_behind {
            true => !local_view.had_a_leader || local_view.leaderless >= Leaderless::Briefly,
            false => !local_view.had_a_leader && local_view.leaderless == Leaderless::Long,
        };
        is_due.then_some(FencingReason::Removed)
    }

    /// The voters that don't reject this member are too few for a quorum. A freshly restored member
    /// waits longer, since the others may be restored one at a time.
    fn quorum_impossible(&self, local_view: &LocalView<'_>) -> Option<FencingReason> {
        if local_view.leaderless
            < if local_view.is_new() { Leaderless::Long } else { Leaderless::Briefly }
        {
            return None;
        }
        // `Stranger` proves nothing: a new member learns of old voters first, and they may not know
        // it.
        let is_final =
            |verdict| matches!(verdict, Verdict::Removed | Verdict::Wiped | Verdict::OtherHistory);
        let rejections = local_view.voters.iter().filter_map(|id| Some((*id, self.0.get(id)?)));
        // A restore reassigns the initial member ids to their addresses. `WrongTarget` alone may
        // just be a wrong URL.
        let against: Vec<_> = rejections
            .filter(|(_, it)| is_final(it.verdict) || it.verdict == Verdict::WrongTarget)
            .collect();
        if !against.iter().any(|(_, it)| is_final(it.verdict))
            || local_view.voters.len() - against.len() >= quorum(local_view.voters.len())
        {
            return None;
        }
        let removes = |(id, it): &(u64, &Rejection)| {
            it.verdict == Verdict::Removed && !differ(it.data_dir_id, (local_view.data_dir_of)(*id))
        };
        Some(match against.iter().all(removes) {
            true => FencingReason::Removed,
            false => FencingReason::OtherIncarnation(against.iter().map(|(id, _)| *id).collect()),
        })
    }

    /// Split brain: two incarnations each have a quorum, and the other one takes precedence.
    ///
    /// A single voter yields to any cluster that calls it as a member, whether or not it has served
    /// yet, and that cluster never yields to it.
    fn loses_split_brain(&self, local_view: &LocalView<'_>) -> Option<FencingReason> {
        let me = Rejection::by(&local_view.me, Verdict::Welcome);
        let is_alone = local_view.voters == [local_view.me.member_id];
        let mut rivals = self.0.iter().filter(|(_, it)| {
            matches!(it.verdict, Verdict::OtherHistory | Verdict::Wiped) && it.serving_voters > 0
        });
        let (peer, _) = rivals.find(|(peer, rival)| {
            let is_outranked = me.serving_voters > 0 && rank(rival) > rank(&me);
            if (local_view.is_member)(**peer) {
                is_outranked && rival.serving_voters > 1
            } else {
                is_outranked || is_alone
            }
        })?;
        Some(FencingReason::SplitBrain(*peer))
    }
}

/// The precedence of an incarnation; both sides reach the same result. More voters win, so a
/// minority of a cluster's voters can't form one that outranks it. Among equals, a restore is an
/// operator's decision, whereas an empty cluster is bootstrapped by accident.
fn rank(of: &Rejection) -> (u64, bool, bool, u64) {
    (of.serving_voters, of.origin.is_restored(), of.origin.is_imported(), of.incarnation)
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

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(verdict: Verdict, data_dir_id: u64, term: u64, index: u64) -> Rejection {
        Rejection::by(
            &Caller {
                membership: Some(LogPosition { term, index }),
                ..Caller::new(1, 0, data_dir_id)
            },
            verdict,
        )
    }

    /// Member 1 has just started, has data dir id N * 10 on record for member N, and has applied
    /// entry 100 of term 2.
    fn local_view(voters: &[u64], leaderless: Leaderless) -> LocalView<'_> {
        let applied = Some(LogPosition { term: 2, index: 100 });
        LocalView {
            me: Caller::new(1, 1, 10),
            voters,
            is_member: &|_| true,
            forked: &[],
            applied,
            last_index: 100,
            data_dir_of: &|id| id * 10,
            had_a_leader: false,
            leaderless,
        }
    }

    fn fence(local_view: &LocalView<'_>, rejections: &[(u64, Rejection)]) -> Option<FencingReason> {
        Rejections(rejections.iter().copied().collect()).fence(local_view)
    }

    #[test]
    fn one_rejection_fences_only_a_member_without_state() {
        let empty = LocalView { applied: None, ..local_view(&[2], Leaderless::Long) };
        let [wiped, removed, elsewhere] = [Verdict::Wiped, Verdict::Removed, Verdict::OtherCluster]
            .map(|it| rejection(it, 20, 2, 5));
        assert_eq!(fence(&empty, &[(2, wiped)]), Some(FencingReason::Wiped));
        assert_eq!(fence(&empty, &[(2, wiped), (3, removed)]), Some(FencingReason::Removed));
        assert_eq!(fence(&empty, &[(2, elsewhere)]), None);
        assert_eq!(
            fence(&local_view(&[1, 2, 3], Leaderless::Long), &[(2, wiped)]),
            None,
            "the peer's data may be older than a restore"
        );
    }

    #[test]
    fn a_removal_is_proven_by_a_member_of_the_same_incarnation() {
        // Whether it exits at once, and after a long time without a leader.
        let exits = |last_index, data_dir_id, term, index| {
            let claim = [(2, rejection(Verdict::Removed, data_dir_id, term, index))];
            [Leaderless::No, Leaderless::Long].map(|waited| {
                fence(&LocalView { last_index, ..local_view(&[1, 2, 3], waited) }, &claim).is_some()
            })
        };
        assert_eq!((exits(100, 20, 2, 101), exits(100, 20, 3, 101)), ([true; 2], [true; 2]));
        assert_eq!(
            exits(100, 20, 3, 90),
            [false, true],
            "a member with a shorter log forced a new cluster"
        );
        assert_eq!(exits(101, 20, 3, 101), [false, true], "it isn't applied yet");
        assert_eq!(
            exits(100, 20, 2, 100),
            [false; 2],
            "this member has applied more, and no removal"
        );
        assert_eq!(
            exits(100, 21, 2, 101),
            [false; 2],
            "another data dir: no member that this one knows"
        );
        assert_eq!(exits(100, 0, 2, 101), [false; 2], "an older release doesn't identify itself");
    }

    #[test]
    fn a_quorum_of_another_incarnation_fences_this_member() {
        let decide = |voters: &[u64], rejections: &[(u64, Rejection)]| {
            fence(&local_view(voters, Leaderless::Briefly), rejections)
        };
        let [other, removed, moved, stranger, elsewhere] = [
            Verdict::OtherHistory,
            Verdict::Removed,
            Verdict::WrongTarget,
            Verdict::Stranger,
            Verdict::OtherCluster,
        ]
        .map(|it| rejection(it, 0, 2, 0));
        assert_eq!(decide(&[1, 2, 3], &[(2, other)]), None);
        assert_eq!(decide(&[1, 2, 3], &[(2, other), (9, other)]), None, "9 has no vote");
        assert_eq!(
            decide(&[1, 2, 3], &[(2, other), (3, removed)]),
            Some(FencingReason::OtherIncarnation(vec![2, 3]))
        );
        assert_eq!(decide(&[1, 2, 3], &[(2, removed), (3, removed)]), Some(FencingReason::Removed));
        let unknown = Rejection { data_dir_id: 21, ..removed };
        assert_eq!(
            decide(&[1, 2, 3], &[(2, unknown), (3, removed)]),
            Some(FencingReason::OtherIncarnation(vec![2, 3])),
            "its data must stay"
        );
        assert_eq!(decide(&[1, 2], &[(2, other)]), Some(FencingReason::OtherIncarnation(vec![2])));
        assert_eq!(decide(&[1, 2, 3, 4, 5], &[(2, other), (3, other)]), None);
        assert_eq!(
            decide(&[1, 2, 3], &[(2, other), (3, moved)]),
            Some(FencingReason::OtherIncarnation(vec![2, 3]))
        );
        assert_eq!(
            decide(&[1, 2, 3], &[(2, moved), (3, moved)]),
            None,
            "perhaps only the addresses are wrong"
        );
        assert_eq!(
            decide(&[2, 3, 4], &[(2, stranger), (4, moved)]),
            None,
            "a new member at the address of 4"
        );
        assert_eq!(decide(&[1], &[(2, removed)]), None, "it is the whole cluster");
        assert_eq!(decide(&[2], &[(2, removed)]), Some(FencingReason::Removed), "a learner");
        assert_eq!(
            decide(&[1, 2, 3], &[(2, elsewhere), (3, elsewhere)]),
            None,
            "its flags name the wrong cluster"
        );
    }

    #[test]
    fn of_two_incarnations_that_serve_exactly_one_yields() {
        let yields = |(origin, serving_voters, incarnation),
                      (rivals_origin, rivals_voters, rivals_incarnation)| {
            let me = Caller { origin, serving_voters, incarnation, ..Caller::new(1, 1, 10) };
            let rival = Caller {
                origin: rivals_origin,
                serving_voters: rivals_voters,
                incarnation: rivals_incarnation,
                ..me
            };
            fence(
                &LocalView { me, ..local_view(&[1], Leaderless::No) },
                &[(2, Rejection::by(&rival, Verdict::OtherHistory))],
            )
            .is_some()
        };
        let (founded, restored) = (Origin::BOOTSTRAPPED, Origin::of_snapshot(77));
        let ascending = [
            (founded, 1, 9),
            (restored, 2, 3),
            (founded, 3, 5),
            (founded, 3, 6),
            (Origin::IMPORTED, 3, 4),
            (restored, 3, 2),
            (founded, 5, 1),
        ];
        for (at, lower) in ascending.into_iter().enumerate() {
            for higher in &ascending[at + 1..] {
                assert!(
                    yields(lower, *higher) && !yields(*higher, lower),
                    "{lower:?} and {higher:?}"
                );
            }
        }
        assert!(
            !yields((founded, 1, 9), (restored, 0, 2)),
            "a peer without a quorum stops no cluster"
        );
    }

    #[test]
    fn a_single_voter_yields_to_the_cluster_that_lists_it() {
        let old =
            Caller { origin: Origin::BOOTSTRAPPED, serving_voters: 1, ..Caller::new(1, 1, 10) };
        let restored = Caller { origin: Origin::of_snapshot(77), ..old };
        let yields = |me, rival, lists_rival| {
            let view =
                LocalView { me, is_member: &|_| lists_rival, ..local_view(&[1], Leaderless::No) };
            fence(&view, &[(2, Rejection::by(&rival, Verdict::OtherHistory))]).is_some()
        };
        assert!(yields(restored, old, false));
        assert!(yields(Caller { serving_voters: 0, ..restored }, old, false), "not elected yet");
        assert!(!yields(old, restored, true), "its learner was restored");
        let larger = Caller { serving_voters: 3, ..old };
        assert_eq!(Rejection::reply(&restored, &larger, Verdict::OtherHistory).serving_voters, 0);
    }

    #[test]
    fn a_forked_member_proves_no_removal() {
        let view = LocalView { forked: &[2], ..local_view(&[1, 2, 3], Leaderless::Long) };
        let claim = |peer| [(peer, rejection(Verdict::Removed, peer * 10, 3, 200))];
        assert_eq!(fence(&view, &claim(2)), None);
        assert_eq!(fence(&view, &claim(3)), Some(FencingReason::Removed));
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
