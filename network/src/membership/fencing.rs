//! Fencing: when a member must leave service because of what its peers say.
//!
//! A rejection is one peer's claim, and that peer may be the one that is wrong: its data may come
//! from before a restore, or it was forced to go on alone while the others lived. So a member that
//! holds data exits only if its removal is proven, if it can never have a quorum again, or if
//! another incarnation serves beside its own.

use super::admission::{Verdict, differ};
use super::quorum;
use crate::Caller;
use rusd_storage::cluster::Origin;
use rusd_storage::types::LogPosition;
use std::collections::BTreeMap;

/// Rejections of more peers are ignored. A cluster is small, but a caller may claim any id.
const PEERS_MAX: usize = 1024;

/// A peer's refusal of this member, with what is needed to weigh it. An older release sends zeros
/// for what it doesn't know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// Why it refuses.
    pub verdict: Verdict,
    /// Its data dir.
    pub data_dir_id: u64,
    /// The position of the membership that it has applied.
    pub membership: LogPosition,
    /// What its state began with.
    pub origin: Origin,
    /// The id of its incarnation.
    pub incarnation: u64,
    /// How many voters its cluster has, if that has a leader; else 0.
    pub serving_voters: u64,
}

impl Rejection {
    /// The rejection that `peer` sends with this verdict.
    pub fn by(peer: &Caller, verdict: Verdict) -> Self {
        let Caller { data_dir_id, origin, incarnation, serving_voters, .. } = *peer;
        Self { verdict, data_dir_id, membership: peer.membership.unwrap_or_default(), origin, incarnation, serving_voters }
    }

    /// What it implies for this member that it has refused `caller` with this verdict. A member
    /// that has begun anew doesn't know its former peers, and hears of them only when they call.
    pub fn implied_by(caller: &Caller, verdict: Verdict) -> Option<Self> {
        match verdict {
            Verdict::WipedHere => Some(Self::by(caller, Verdict::Wiped)),
            Verdict::OtherHistory if caller.serving_voters > 0 => Some(Self::by(caller, verdict)),
            _ => None,
        }
    }
}

/// Why this member must stop.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Expulsion {
    /// This member was removed for ever.
    Removed,
    /// The data dir isn't the one that this member has published.
    Wiped,
    /// So many voters belong to another incarnation that this one can have no quorum. These are the
    /// members that said so.
    OtherHistory(Vec<u64>),
    /// The member with this id serves another incarnation, which takes precedence.
    SplitBrain(u64),
    /// This empty member was to found a cluster with the member of this id, which has one already.
    NotAFounder(u64),
    /// This member has forgotten what it had promised. The text says how others know.
    SetBack(String),
    /// The leader has other entries where this member has committed some, the last one here. Others
    /// have forgotten them.
    Contradicted(LogPosition),
}

/// For how long a member has been rejected without having a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Leaderless {
    /// It has one, or had one a moment ago.
    No,
    /// Long enough for an election.
    Briefly,
    /// Long enough for peers that are about to start.
    Long,
}

/// What a member knows itself.
pub struct Facts<'a> {
    /// What it says of itself to its peers.
    pub me: Caller,
    /// The voters in effect.
    pub voters: &'a [u64],
    /// The last entry that it has applied; `None` if it holds no state.
    pub applied: Option<LogPosition>,
    /// The index of the last entry in its log.
    pub last_index: u64,
    /// The data dir that a member has published; 0 if none.
    pub data_dir_of: &'a dyn Fn(u64) -> u64,
    /// Whether it has had a leader since it started.
    pub had_a_leader: bool,
    /// For how long it has had none.
    pub leaderless: Leaderless,
}

impl Facts<'_> {
    /// Whether this member has never served a client with this data dir.
    fn is_new(&self) -> bool {
        (self.data_dir_of)(self.me.member_id) == 0
    }
}

/// Each peer's latest rejection of this member, until it accepts it again or can't be reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejections(BTreeMap<u64, Rejection>);

impl Rejections {
    /// Stores a peer's rejection, or with `None` forgets it. Returns whether that changes anything.
    pub fn set(&mut self, peer: u64, rejection: Option<Rejection>) -> bool {
        match rejection {
            None => self.0.remove(&peer).is_some(),
            Some(_) if self.0.len() >= PEERS_MAX && !self.0.contains_key(&peer) => false,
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

    /// Decides whether this member must leave service.
    pub fn fence(&self, facts: &Facts<'_>) -> Option<Expulsion> {
        let Some(applied) = facts.applied else {
            // Nothing is lost with a member that holds no state, so one claim is enough.
            let claims = |verdict| self.0.values().any(|rejection| rejection.verdict == verdict);
            return if claims(Verdict::Removed) { Some(Expulsion::Removed) } else { claims(Verdict::Wiped).then_some(Expulsion::Wiped) };
        };
        self.removed(facts, applied).or_else(|| self.outvoted(facts)).or_else(|| self.outranked(facts))
    }

    /// A removal is proven by a member that this one knows by its data dir, in a membership newer
    /// than all that is applied here.
    ///
    /// After a start that counts at once: two members that `--force-new-cluster` has removed would
    /// otherwise elect each other. But if this member's log is as long as that membership's, the
    /// peer may have been forced while the others lived, so these get time to show up.
    fn removed(&self, facts: &Facts<'_>, applied: LogPosition) -> Option<Expulsion> {
        let proofs = self.0.iter().filter(|(peer, rejection)| {
            let is_known = rejection.data_dir_id != 0 && rejection.data_dir_id == (facts.data_dir_of)(**peer);
            rejection.verdict == Verdict::Removed && is_known && rejection.membership > applied
        });
        let is_behind = proofs.map(|(_, rejection)| rejection.membership.index > applied.index.max(facts.last_index)).max()?;
        let is_due = match is_behind {
            true => !facts.had_a_leader || facts.leaderless >= Leaderless::Briefly,
            false => !facts.had_a_leader && facts.leaderless == Leaderless::Long,
        };
        is_due.then_some(Expulsion::Removed)
    }

    /// The voters that don't reject this member are too few for a quorum. A member that was just
    /// restored waits longer, since the others may be restored one after the other.
    fn outvoted(&self, facts: &Facts<'_>) -> Option<Expulsion> {
        if facts.leaderless < if facts.is_new() { Leaderless::Long } else { Leaderless::Briefly } {
            return None;
        }
        // `Stranger` proves nothing: a new member knows old voters first, and they may not know it.
        let is_final = |verdict| matches!(verdict, Verdict::Removed | Verdict::Wiped | Verdict::OtherHistory);
        let rejections = facts.voters.iter().filter_map(|id| Some((*id, self.0.get(id)?)));
        // A restore gives founders' ids back to their addresses. Alone that may be a wrong URL.
        let against: Vec<_> = rejections.filter(|(_, it)| is_final(it.verdict) || it.verdict == Verdict::WrongTarget).collect();
        if !against.iter().any(|(_, it)| is_final(it.verdict)) || facts.voters.len() - against.len() >= quorum(facts.voters.len()) {
            return None;
        }
        let removes = |(id, it): &(u64, &Rejection)| it.verdict == Verdict::Removed && !differ(it.data_dir_id, (facts.data_dir_of)(*id));
        Some(match against.iter().all(removes) {
            true => Expulsion::Removed,
            false => Expulsion::OtherHistory(against.iter().map(|(id, _)| *id).collect()),
        })
    }

    /// Two incarnations have a quorum each (split brain), and the other one takes precedence. A
    /// sole member that has served nobody yet yields to any.
    fn outranked(&self, facts: &Facts<'_>) -> Option<Expulsion> {
        let me = Rejection::by(&facts.me, Verdict::Welcome);
        let yields = facts.is_new() && facts.voters == [facts.me.member_id];
        let mut rivals =
            self.0.iter().filter(|(_, it)| matches!(it.verdict, Verdict::OtherHistory | Verdict::Wiped) && it.serving_voters > 0);
        let (peer, _) = rivals.find(|(_, rival)| yields || (me.serving_voters > 0 && rank(rival) > rank(&me)))?;
        Some(Expulsion::SplitBrain(*peer))
    }
}

/// The precedence of an incarnation. A restore is an operator's decision, and an empty cluster is
/// founded by accident. Then the larger one goes on. Both sides come to the same result.
fn rank(of: &Rejection) -> (bool, bool, u64, u64) {
    (of.origin.is_restored(), of.origin.is_imported(), of.serving_voters, of.incarnation)
}

/// The last position that one member has acknowledged to this leader.
///
/// A disk that ignores fsync, or a machine that was rolled back, makes a log end earlier than its
/// member has acknowledged. The member can't notice that, and openraft's leader only asserts that
/// it never happens. So the leader sends this position, and the member checks that it has it.
#[derive(Debug, Default)]
pub struct Acknowledged {
    term: u64,
    position: Option<LogPosition>,
}

impl Acknowledged {
    /// The member has everything up to `position`.
    pub fn note(&mut self, term: u64, position: LogPosition) {
        if self.term != term || self.position < Some(position) {
            *self = Self { term, position: Some(position) };
        }
    }

    /// What the member has acknowledged in this term. Leaders since an earlier one may have
    /// replaced what it acknowledged then.
    pub fn in_term(&self, term: u64) -> Option<LogPosition> {
        self.position.filter(|_| self.term == term)
    }

    /// Decides whether a member must leave service whose log ends at `last`, when its current
    /// leader says that it has `acknowledged` this position.
    pub fn fence(acknowledged: LogPosition, last: Option<LogPosition>) -> Option<Expulsion> {
        (last < Some(acknowledged)).then(|| {
            let ends = last.map_or_else(|| "is empty".into(), |last| format!("ends at index {}", last.index));
            Expulsion::SetBack(format!("its log {ends}, and the leader was told of {}", acknowledged.index))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejection(verdict: Verdict, data_dir_id: u64, term: u64, index: u64) -> Rejection {
        Rejection::by(&Caller { membership: Some(LogPosition { term, index }), ..Caller::new(1, 0, data_dir_id) }, verdict)
    }

    /// Member 1 has just started, knows member N by the data dir N * 10, and has applied entry 100
    /// of term 2.
    fn facts(voters: &[u64], leaderless: Leaderless) -> Facts<'_> {
        let applied = Some(LogPosition { term: 2, index: 100 });
        Facts { me: Caller::new(1, 1, 10), voters, applied, last_index: 100, data_dir_of: &|id| id * 10, had_a_leader: false, leaderless }
    }

    fn fence(facts: &Facts<'_>, rejections: &[(u64, Rejection)]) -> Option<Expulsion> {
        Rejections(rejections.iter().copied().collect()).fence(facts)
    }

    #[test]
    fn one_claim_ends_only_a_member_without_state() {
        let empty = Facts { applied: None, ..facts(&[2], Leaderless::Long) };
        let [wiped, removed, elsewhere] = [Verdict::Wiped, Verdict::Removed, Verdict::OtherCluster].map(|it| rejection(it, 20, 2, 5));
        assert_eq!(fence(&empty, &[(2, wiped)]), Some(Expulsion::Wiped));
        assert_eq!(fence(&empty, &[(2, wiped), (3, removed)]), Some(Expulsion::Removed));
        assert_eq!(fence(&empty, &[(2, elsewhere)]), None);
        assert_eq!(fence(&facts(&[1, 2, 3], Leaderless::Long), &[(2, wiped)]), None, "the peer's data may be older than a restore");
    }

    #[test]
    fn a_removal_is_proven_by_a_member_of_the_same_incarnation() {
        // Whether it exits at once, and after a long time without a leader.
        let exits = |last_index, data_dir_id, term, index| {
            let claim = [(2, rejection(Verdict::Removed, data_dir_id, term, index))];
            [Leaderless::No, Leaderless::Long].map(|waited| fence(&Facts { last_index, ..facts(&[1, 2, 3], waited) }, &claim).is_some())
        };
        assert_eq!((exits(100, 20, 2, 101), exits(100, 20, 3, 101)), ([true; 2], [true; 2]));
        assert_eq!(exits(100, 20, 3, 90), [false, true], "a member with a shorter log was forced to go on alone");
        assert_eq!(exits(101, 20, 3, 101), [false, true], "it isn't applied yet");
        assert_eq!(exits(100, 20, 2, 100), [false; 2], "this member has applied more, and no removal");
        assert_eq!(exits(100, 21, 2, 101), [false; 2], "another data dir: no member that this one knows");
        assert_eq!(exits(100, 0, 2, 101), [false; 2], "an older release doesn't say who it is");
    }

    #[test]
    fn a_majority_that_has_gone_on_without_this_member_ends_it() {
        let judged = |voters: &[u64], rejections: &[(u64, Rejection)]| fence(&facts(voters, Leaderless::Briefly), rejections);
        let [other, removed, moved, stranger, elsewhere] =
            [Verdict::OtherHistory, Verdict::Removed, Verdict::WrongTarget, Verdict::Stranger, Verdict::OtherCluster]
                .map(|it| rejection(it, 0, 2, 0));
        assert_eq!(judged(&[1, 2, 3], &[(2, other)]), None);
        assert_eq!(judged(&[1, 2, 3], &[(2, other), (9, other)]), None, "9 has no vote");
        assert_eq!(judged(&[1, 2, 3], &[(2, other), (3, removed)]), Some(Expulsion::OtherHistory(vec![2, 3])));
        assert_eq!(judged(&[1, 2, 3], &[(2, removed), (3, removed)]), Some(Expulsion::Removed));
        let unknown = Rejection { data_dir_id: 21, ..removed };
        assert_eq!(judged(&[1, 2, 3], &[(2, unknown), (3, removed)]), Some(Expulsion::OtherHistory(vec![2, 3])), "its data must stay");
        assert_eq!(judged(&[1, 2], &[(2, other)]), Some(Expulsion::OtherHistory(vec![2])));
        assert_eq!(judged(&[1, 2, 3, 4, 5], &[(2, other), (3, other)]), None);
        assert_eq!(judged(&[1, 2, 3], &[(2, other), (3, moved)]), Some(Expulsion::OtherHistory(vec![2, 3])));
        assert_eq!(judged(&[1, 2, 3], &[(2, moved), (3, moved)]), None, "perhaps only the addresses are wrong");
        assert_eq!(judged(&[2, 3, 4], &[(2, stranger), (4, moved)]), None, "a new member at the address of 4");
        assert_eq!(judged(&[1], &[(2, removed)]), None, "it is the whole cluster");
        assert_eq!(judged(&[2], &[(2, removed)]), Some(Expulsion::Removed), "a learner");
        assert_eq!(judged(&[1, 2, 3], &[(2, elsewhere), (3, elsewhere)]), None, "its flags name the wrong cluster");
    }

    #[test]
    fn of_two_incarnations_that_serve_exactly_one_yields() {
        let yields = |(origin, serving_voters, incarnation), (rivals_origin, rivals_voters, rivals_incarnation)| {
            let me = Caller { origin, serving_voters, incarnation, ..Caller::new(1, 1, 10) };
            let rival = Caller { origin: rivals_origin, serving_voters: rivals_voters, incarnation: rivals_incarnation, ..me };
            fence(&Facts { me, ..facts(&[1], Leaderless::No) }, &[(2, Rejection::by(&rival, Verdict::OtherHistory))]).is_some()
        };
        let (founded, restored) = (Origin::FOUNDED, Origin::of_snapshot(77));
        let ascending = [(founded, 1, 9), (founded, 3, 5), (founded, 3, 6), (Origin::IMPORTED, 3, 4), (restored, 1, 3), (restored, 3, 2)];
        for (at, lower) in ascending.into_iter().enumerate() {
            for higher in &ascending[at + 1..] {
                assert!(yields(lower, *higher) && !yields(*higher, lower), "{lower:?} and {higher:?}");
            }
        }
        assert!(!yields((founded, 1, 9), (restored, 0, 2)), "a peer without a quorum stops no cluster");
    }

    #[test]
    fn only_the_newest_position_of_this_term_counts() {
        let (at, mut known) = (|index| LogPosition { term: 1, index }, Acknowledged::default());
        assert_eq!(known.in_term(0), None);
        for (index, newest) in [(5, 5), (3, 5), (8, 8)] {
            known.note(2, at(index));
            assert_eq!(known.in_term(2), Some(at(newest)));
        }
        assert_eq!(known.in_term(3), None);
        known.note(3, at(4));
        assert_eq!((known.in_term(2), known.in_term(3)), (None, Some(at(4))));
    }
}
