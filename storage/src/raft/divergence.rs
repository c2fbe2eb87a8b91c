//! Log divergence detection: checks that a leader's log contains what is committed here.
//!
//! Raft's Leader Completeness property guarantees this, and openraft asserts it only in debug
//! builds. But a disk or VM rollback breaks it: the members that lost entries may elect a leader
//! among themselves. The member that still has the committed entries would then overwrite the last
//! copy. So it checks before openraft handles the request.
//!
//! Only positions are compared. If the rolled-back members reuse a term, different entries may
//! share a position; the hash check detects that (`corruption.rs`).

use super::LogStore;
use super::types::{Entry, LogId, position};
use crate::types::LogPosition;

/// What a leader's request reveals about its log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LeaderLogClaim<'a> {
    /// The entry before the ones that it sends, or the last one of a snapshot.
    pub previous: Option<LogId>,
    /// Its commit position.
    pub committed: Option<LogId>,
    /// The entries that it sends.
    pub entries: &'a [Entry],
}

/// Whether both positions can be in the same log, in which terms never decrease.
pub fn can_share_log(one: &LogId, other: &LogId) -> bool {
    let terms = one.leader_id.term.cmp(&other.leader_id.term);
    terms.is_eq() || terms == one.index.cmp(&other.index)
}

impl LeaderLogClaim<'_> {
    fn contradicts(&self, committed: &LogId) -> bool {
        let first = self.entries.first().map(|entry| entry.log_id.index);
        // Log Matching: logs that agree on one entry agree on all before it, unless a term was
        // reused.
        let same = first.and_then(|first| {
            self.entries.get(usize::try_from(committed.index.checked_sub(first)?).ok()?)
        });
        let claimed = [
            self.previous,
            self.committed,
            self.entries.last().map(|entry| entry.log_id),
            same.map(|entry| entry.log_id),
        ];
        !claimed.iter().flatten().all(|id| can_share_log(id, committed))
    }
}

impl LogStore {
    /// The local commit position, if the claim conflicts with it. The caller must check *after*
    /// this call that the leader is not known to be deposed, since a stale leader may legitimately
    /// have other entries.
    pub fn contradicted(&self, claim: LeaderLogClaim<'_>) -> Option<LogPosition> {
        self.committed()
            .filter(|committed| claim.contradicts(committed))
            .map(|committed| position(&committed))
    }
}

#[cfg(test)]
mod tests {
    use super::super::types::{Payload, log_id};
    use super::*;
    use openraft::entry::RaftEntry;

    fn at(term: u64, index: u64) -> LogId {
        log_id(LogPosition { term, index })
    }

    /// Entries `from` to `to` of a term.
    fn entries(term: u64, from: u64, to: u64) -> Vec<Entry> {
        (from..=to).map(|index| Entry::new(at(term, index), Payload::default())).collect()
    }

    #[test]
    fn a_leader_has_what_is_committed_or_is_contradicted() {
        let committed = at(5, 100);
        let sends = |previous, entries: &[Entry]| {
            LeaderLogClaim { previous: Some(previous), entries, ..LeaderLogClaim::default() }
                .contradicts(&committed)
        };
        // The leader continues at this member's position, probes further back, or is ahead.
        assert!(!sends(at(5, 100), &entries(6, 101, 103)) && !sends(at(5, 100), &[]));
        assert!(
            !sends(at(4, 50), &entries(5, 51, 120)) && !sends(at(6, 130), &entries(6, 131, 140))
        );
        // It was elected by members that lost everything after entry 60.
        assert!(sends(at(6, 63), &[]) && sends(at(5, 60), &entries(6, 61, 80)));
        assert!(
            sends(at(5, 60), &entries(6, 61, 110)),
            "its log is longer, but has another entry 100"
        );
        assert!(sends(at(6, 100), &[]));
        let commit = |committed_there| {
            LeaderLogClaim { committed: Some(committed_there), ..LeaderLogClaim::default() }
                .contradicts(&committed)
        };
        assert!(commit(at(6, 80)) && !commit(at(5, 80)) && !commit(at(6, 180)));
    }
}
