//! Reconfiguration safety: when a new voter gets its vote, and what `--strict-reconfig-check`
//! forbids.
//!
//! A member that is added as a voter is listed as one at once. If its vote would raise the quorum,
//! it is a *pending voter* until it has caught up, so that one that never starts costs no
//! availability. That is safe for one pending voter beside an odd number of effective ones: every
//! majority of the listed voters then contains a quorum. In any other state a promotion is due,
//! caught up or not.
//!
//! The strict checks count the listed voters, so their results match etcd's.

use super::quorum;
use rusd_storage::command::{MemberRecord, MemberRole};

/// Why the strict check rejects a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsafeChange {
    /// Too few of the voters have ever started.
    NotEnoughStarted,
    /// Too few of the voters are connected.
    Unhealthy,
}

/// The members, and which of them the local member is connected to.
pub struct Voters<'a> {
    /// All members.
    pub members: &'a [MemberRecord],
    /// Whether the link to a member has been up long enough. True for the local member.
    pub connected: &'a dyn Fn(u64) -> bool,
    /// Whether there is a link to a member at all.
    pub linked: &'a dyn Fn(u64) -> bool,
}

/// Whether the member is listed as a voter.
pub fn is_voter(record: &MemberRecord) -> bool {
    record.role().is_listed_as_voter()
}

fn is_pending(record: &MemberRecord) -> bool {
    record.role() == MemberRole::PendingVoter
}

/// Whether the member has ever started. It publishes its name when it does.
fn is_started(record: &MemberRecord) -> bool {
    !record.name.is_empty()
}

impl Voters<'_> {
    fn voters(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.iter().filter(|record| is_voter(record))
    }

    fn connected_voters(&self) -> usize {
        self.voters().filter(|record| (self.connected)(record.id)).count()
    }

    /// Whether a voter, or a learner, may be added.
    pub fn may_add(&self, learner: bool) -> Result<(), UnsafeChange> {
        let (voters, started) =
            (self.voters().count(), self.voters().filter(|record| is_started(record)).count());
        let grows_from_one = voters == 1 && started == 1;
        if !learner && !grows_from_one && started < quorum(voters + 1) {
            return Err(UnsafeChange::NotEnoughStarted);
        }
        if voters != 1 && self.connected_voters() < quorum(voters + 1) {
            return Err(UnsafeChange::Unhealthy);
        }
        Ok(())
    }

    /// Whether the member may be removed.
    pub fn may_remove(&self, id: u64, me: u64) -> Result<(), UnsafeChange> {
        let Some(leaving) = self.members.iter().find(|record| record.id == id) else {
            return self.others_keep_a_quorum(id);
        };
        if !is_voter(leaving) {
            return Ok(());
        }
        self.others_keep_a_quorum(id)?;
        if id != me && !(self.linked)(id) {
            return Ok(());
        }
        let voters = self.voters().count();
        if self.connected_voters().saturating_sub(1) < quorum(voters - 1) {
            Err(UnsafeChange::Unhealthy)
        } else {
            Ok(())
        }
    }

    /// Whether a member may be replaced without an operator: the other voters are a healthy
    /// quorum, and none of them is still joining.
    pub fn may_replace(&self, id: u64) -> bool {
        let others = || self.voters().filter(|record| record.id != id);
        let healthy = others().filter(|record| (self.connected)(record.id)).count();
        healthy >= quorum(self.voters().count())
            && others().all(|record| record.data_dir_id != 0 && !is_pending(record))
    }

    fn others_keep_a_quorum(&self, id: u64) -> Result<(), UnsafeChange> {
        let others = || self.voters().filter(|record| record.id != id);
        let started = others().filter(|record| is_started(record)).count();
        if started < quorum(others().count()) {
            Err(UnsafeChange::NotEnoughStarted)
        } else {
            Ok(())
        }
    }

    /// Whether a learner may become a voter. It counts as started.
    pub fn may_promote(&self) -> Result<(), UnsafeChange> {
        let started = self.voters().filter(|record| is_started(record)).count();
        if started + 1 < quorum(self.voters().count() + 1) {
            Err(UnsafeChange::NotEnoughStarted)
        } else {
            Ok(())
        }
    }

    /// The ids of the members that vote in Raft.
    fn effective_voters(&self) -> impl Iterator<Item = u64> {
        self.members.iter().filter(|record| record.role().has_vote()).map(|record| record.id)
    }

    /// Whether a quorum of these voters is linked.
    fn has_quorum(&self, voters: impl Iterator<Item = u64>) -> bool {
        let voters: Vec<u64> = voters.collect();
        voters.iter().filter(|id| (self.linked)(**id)).count() >= quorum(voters.len())
    }

    /// Whether one more vote leaves the quorum size unchanged. A voter that is added then isn't
    /// pending.
    pub fn vote_is_free(&self) -> bool {
        self.effective_voters().count().is_multiple_of(2)
    }

    /// Returns the pending voter to promote now. `removal` is a member that is about to be removed:
    /// if the others need the vote for a quorum, the promotion comes first.
    pub fn due_promotion(
        &self,
        caught_up: &dyn Fn(u64) -> bool,
        removal: Option<u64>,
    ) -> Option<u64> {
        let pending =
            || self.members.iter().filter(|record| is_pending(record)).map(|record| record.id);
        let best = pending()
            .filter(|id| Some(*id) != removal)
            .max_by_key(|id| (caught_up(*id), (self.linked)(*id)))?;
        if self.vote_is_free() {
            return Some(best);
        }
        let is_needed = pending().count() > 1
            || (removal.is_some()
                && !self.has_quorum(self.effective_voters().filter(|id| Some(*id) != removal)));
        ((is_needed || (caught_up(best) && (self.linked)(best)))
            && self.has_quorum(self.effective_voters().chain([best])))
        .then_some(best)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> MemberRecord {
        MemberRecord { id, name: name.into(), ..MemberRecord::default() }
    }
    fn learner(id: u64) -> MemberRecord {
        MemberRecord { is_learner: true, ..member(id, "l") }
    }
    fn pending(id: u64, name: &str) -> MemberRecord {
        MemberRecord { is_learner: true, pending_voter: true, ..member(id, name) }
    }

    /// The view of member 1, which is connected to itself and `up`.
    fn with_view<T>(members: &[MemberRecord], up: &[u64], check: impl Fn(Voters<'_>) -> T) -> T {
        let connected = |id| id == 1 || up.contains(&id);
        check(Voters { members, connected: &connected, linked: &connected })
    }
    fn add(members: &[MemberRecord], up: &[u64], learner: bool) -> String {
        with_view(members, up, |view| view.may_add(learner))
            .map_or_else(|error| format!("{error:?}"), |()| "ok".into())
    }
    fn remove(members: &[MemberRecord], up: &[u64], id: u64) -> String {
        with_view(members, up, |view| view.may_remove(id, 1))
            .map_or_else(|error| format!("{error:?}"), |()| "ok".into())
    }
    const UNHEALTHY: &str = "Unhealthy";
    const NOT_STARTED: &str = "NotEnoughStarted";

    #[test]
    fn adding() {
        let one = [member(1, "a")];
        assert_eq!(add(&one, &[], false), "ok");
        // 1 -> 2 -> 3 with the second never started.
        for second in [member(2, ""), pending(2, "")] {
            assert_eq!(add(&[member(1, "a"), second.clone()], &[], false), NOT_STARTED);
            assert_eq!(add(&[member(1, "a"), second], &[], true), UNHEALTHY);
        }
        let three = [member(1, "a"), member(2, "b"), member(3, "c")];
        assert_eq!(add(&three, &[2, 3], false), "ok");
        assert_eq!(add(&three, &[2], false), UNHEALTHY, "three of four are needed");
        assert_eq!(add(&three, &[2], true), UNHEALTHY);
        assert_eq!(add(&[member(1, "a"), learner(9)], &[], false), "ok", "learners don't count");
    }

    #[test]
    fn removing() {
        let three = [member(1, "a"), member(2, "b"), member(3, "c")];
        assert_eq!(remove(&three, &[2, 3], 3), "ok");
        assert_eq!(remove(&three, &[2], 3), "ok", "a dead one may go");
        assert_eq!(remove(&three, &[2], 2), UNHEALTHY, "not the one that keeps the quorum");
        assert_eq!(remove(&three, &[2], 1), UNHEALTHY);
        assert_eq!(remove(&[member(1, "a")], &[], 1), NOT_STARTED);
        assert_eq!(remove(&[member(1, "a"), pending(2, "")], &[], 2), "ok");
        assert_eq!(remove(&[member(1, "a"), pending(2, "")], &[], 1), NOT_STARTED);
        assert_eq!(remove(&[member(1, "a"), learner(2)], &[], 2), "ok");
    }

    #[test]
    fn promoting() {
        let may =
            |members: &[MemberRecord]| with_view(members, &[], |view| view.may_promote()).is_ok();
        assert!(may(&[member(1, "a"), learner(2)]));
        assert!(!may(&[member(1, "a"), member(2, ""), member(3, ""), learner(4)]));
    }

    #[test]
    fn a_voter_is_pending_only_while_every_listed_majority_holds_a_quorum() {
        let due = |members: &[MemberRecord], up: &[u64], caught_up, removal| {
            with_view(members, up, |view| view.due_promotion(&|_| caught_up, removal))
        };
        let [a, b, c] = [member(1, "a"), member(2, "b"), member(3, "c")];
        let second = [a.clone(), pending(2, "b")];
        assert_eq!(due(&second, &[2], true, None), Some(2));
        assert_eq!(due(&second, &[2], false, None), None);
        assert_eq!(due(&second, &[], true, None), None, "with a dead second voter nothing commits");
        assert_eq!(
            due(&[a.clone(), b.clone(), pending(3, "")], &[2], false, None),
            Some(3),
            "two of three, as two of two"
        );
        let fourth = [a, b, c, pending(4, "d")];
        assert_eq!(due(&fourth, &[2, 4], true, None), Some(4));
        assert_eq!(due(&fourth, &[4], true, None), None, "two of four are no quorum");
        assert_eq!(due(&fourth, &[2, 4], false, Some(3)), None, "a and b can remove the dead c");
        assert_eq!(due(&fourth, &[2, 4], false, Some(2)), Some(4), "a alone can't remove b");
        let fifth = [&fourth[..], &[pending(5, "")]].concat();
        assert_eq!(
            due(&fifth, &[2, 3, 4], false, None),
            Some(4),
            "a, d and the fifth are a majority"
        );
    }
}
