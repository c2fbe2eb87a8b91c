//! Single-member fast path for linearizable reads: tracks the voters while no membership change is
//! pending, and whether one member is the whole cluster. If so, no client has seen more than this
//! member has applied, so a read needs no ReadIndex.
//!
//! ```text
//! a membership is appended, before it is replicated   -> not known to be single
//! that entry and all before it applied and published  -> single, if the applied
//!                                                        membership has no other member
//! ```
//!
//! So while a member counts as single, every membership in its log is applied, and the current one
//! names no other member, learners included. A member added later is sent nothing before its entry
//! is appended here. A removed member has acknowledged only entries before its removal, and those
//! are applied. openraft's own view of the membership is insufficient, since it is published after
//! the entries are sent.

use super::types::Membership;
use crate::types::LogPosition;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The tracker; see the module comment for its transitions.
#[derive(Debug, Default)]
pub struct SingleMemberTracker {
    /// Id of the only member; 0 if there are others, or if that isn't known.
    id: AtomicU64,
    /// Whether the log may hold a membership that isn't applied yet.
    open: AtomicBool,
    /// The last index at which such a membership may be.
    until: Mutex<u64>,
    /// Term of the last applied entry.
    term: AtomicU64,
    /// The applied voters; `None` while the log may hold a membership that isn't applied yet.
    voters: Mutex<Option<Arc<Voters>>>,
}

/// The ids of voters: one set, or two during a joint change.
pub type Voters = Vec<BTreeSet<u64>>;

impl SingleMemberTracker {
    /// The tracker for a log that ends at `last`. Its unapplied entries may hold a membership.
    pub(super) fn new(last: Option<LogPosition>) -> Self {
        Self {
            open: AtomicBool::new(true),
            until: Mutex::new(last.map_or(0, |last| last.index)),
            ..Self::default()
        }
    }

    /// The term of the last applied entry, if `id` is the only member; else `None`.
    /// It takes no lock.
    pub fn applied_term(&self, id: u64) -> Option<u64> {
        (self.id.load(Ordering::Acquire) == id).then(|| self.term.load(Ordering::Acquire))
    }

    /// The voters, if every membership in the log is applied.
    pub fn voters(&self) -> Option<Arc<Voters>> {
        self.voters.lock().clone()
    }

    /// Must be called before a membership is appended at `index`.
    pub(super) fn changing(&self, index: u64) {
        let mut until = self.until.lock();
        *self.voters.lock() = None;
        self.id.store(0, Ordering::Release);
        self.open.store(true, Ordering::Release);
        *until = (*until).max(index);
    }

    /// Must be called when all entries up to `at` are applied and published; `membership` returns
    /// the applied one.
    pub(super) fn applied(&self, at: LogPosition, membership: impl FnOnce() -> Membership) {
        self.term.store(at.term, Ordering::Release);
        if !self.open.load(Ordering::Acquire) {
            return;
        }
        let until = self.until.lock();
        if at.index < *until {
            return;
        }
        let membership = membership();
        *self.voters.lock() = Some(Arc::new(membership.get_joint_config().clone()));
        let mut members = membership.nodes().map(|(id, _)| *id);
        let sole = members.next().filter(|_| members.next().is_none()).unwrap_or(0);
        self.open.store(false, Ordering::Release);
        self.id.store(sole, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::super::types::Node;
    use super::*;
    use std::collections::BTreeMap;

    fn at(index: u64) -> LogPosition {
        LogPosition { term: 3, index }
    }

    fn members(ids: &[u64]) -> Membership {
        let nodes: BTreeMap<u64, Node> =
            ids.iter().map(|id| (*id, Node { peer_urls: Vec::new() })).collect();
        Membership::new(vec![BTreeSet::from([ids[0]])], nodes).expect("the voter has a node")
    }

    #[test]
    fn alone_only_while_every_membership_of_the_log_is_applied() {
        let sole = SingleMemberTracker::new(Some(at(9)));
        assert_eq!(sole.applied_term(7), None);
        sole.applied(at(8), || members(&[7]));
        assert_eq!(sole.applied_term(7), None, "entry 9 may be a membership");
        sole.applied(at(9), || members(&[7]));
        assert_eq!((sole.applied_term(7), sole.applied_term(8)), (Some(3), None));
        assert_eq!(*sole.voters().expect("all is applied"), [BTreeSet::from([7])]);
        sole.applied(LogPosition { term: 4, index: 10 }, || unreachable!("nothing is open"));
        assert_eq!(sole.applied_term(7), Some(4));
        sole.changing(12);
        assert_eq!((sole.applied_term(7), sole.voters()), (None, None), "at once");
        sole.applied(at(11), || members(&[7]));
        assert_eq!(sole.applied_term(7), None);
        sole.applied(at(12), || members(&[7, 8]));
        assert_eq!(sole.applied_term(7), None, "a learner is a member, too");
        sole.changing(15);
        sole.applied(at(20), || members(&[7]));
        assert_eq!(sole.applied_term(7), Some(3));
    }

    #[test]
    fn an_empty_membership_is_not_a_single_member() {
        let sole = SingleMemberTracker::new(None);
        sole.applied(at(0), Membership::default);
        assert_eq!(sole.applied_term(7), None);
    }
}
