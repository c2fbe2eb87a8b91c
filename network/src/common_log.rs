//! Match index shortcut: saves a new leader from sending entries that a follower already has.
//!
//! If a follower lacks the leader's last entry, openraft finds the end of its log by binary search,
//! with probes of up to 1 MiB of entries each. On a slow or high-latency link that delays the first
//! commit by many seconds. So the leader verifies its best guess once, with an empty append, and
//! then answers all probes up to there locally.

use openraft::raft::AppendEntriesRequest;
use rusd_storage::raft::types::{LogId, TypeConfig};

/// How far a follower's log matches this member's, for a term in which this member campaigned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CommonLog {
    /// Nothing is known.
    #[default]
    Unknown,
    /// This entry is in this member's log, and probably in the follower's.
    Guessed(u64, LogId),
    /// The follower has acknowledged this entry.
    Confirmed(u64, LogId),
}

impl CommonLog {
    /// The guess of a candidate in `term` whose log ends at `own`, for a voter whose log ends at
    /// `voter_last`, if known. An earlier entry of the same term is in this log too.
    pub fn guess(term: u64, own: Option<LogId>, voter_last: Option<LogId>) -> Self {
        let Some(own) = own else { return Self::Unknown };
        Self::Guessed(
            term,
            voter_last
                .filter(|voter_last| voter_last.leader_id == own.leader_id && *voter_last < own)
                .unwrap_or(own),
        )
    }

    /// Returns the empty append that verifies the guess, if that could save entries of `request`.
    pub fn test(
        self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<AppendEntriesRequest<TypeConfig>> {
        let Self::Guessed(term, last) = self else { return None };
        let saves_entries = term == request.vote.leader_id.term
            && request.entries.first().is_some_and(|first| first.log_id <= last);
        saves_entries.then(|| AppendEntriesRequest {
            vote: request.vote,
            prev_log_id: Some(last),
            entries: Vec::new(),
            leader_commit: request.leader_commit,
        })
    }

    /// Removes the entries that the follower has from `request`. Returns true if it had them all.
    pub fn trim(self, request: &mut AppendEntriesRequest<TypeConfig>) -> bool {
        let Self::Confirmed(term, last) = self else { return false };
        let held = request
            .entries
            .iter()
            .take_while(|entry| term == request.vote.leader_id.term && entry.log_id <= last)
            .count();
        request.prev_log_id = request
            .entries
            .drain(..held)
            .next_back()
            .map(|entry| entry.log_id)
            .or(request.prev_log_id);
        held > 0 && request.entries.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::entry::RaftEntry;
    use rusd_storage::raft::types::{Entry, Payload, Vote, log_id};
    use rusd_storage::types::LogPosition;

    fn at(term: u64, index: u64) -> LogId {
        log_id(LogPosition { term, index })
    }

    /// Entries `from` to `to` of term 2, sent by the leader of `term`.
    fn append(term: u64, from: u64, to: u64) -> AppendEntriesRequest<TypeConfig> {
        let entries =
            (from..=to).map(|index| Entry::new(at(2, index), Payload::default())).collect();
        AppendEntriesRequest {
            vote: Vote::new_committed(term, 1),
            prev_log_id: Some(at(2, from - 1)),
            entries,
            leader_commit: None,
        }
    }

    #[test]
    fn a_guess_is_always_an_entry_of_the_own_log() {
        let guess = |voter_last| CommonLog::guess(3, Some(at(2, 50)), voter_last);
        assert_eq!(guess(Some(at(2, 40))), CommonLog::Guessed(3, at(2, 40)));
        for voter_last in [None, Some(at(1, 40)), Some(at(2, 60))] {
            assert_eq!(guess(voter_last), CommonLog::Guessed(3, at(2, 50)), "{voter_last:?}");
        }
        assert_eq!(
            guess(None).test(&append(3, 10, 20)).and_then(|test| test.prev_log_id),
            Some(at(2, 50))
        );
        assert!(
            guess(None).test(&append(4, 10, 20)).is_none()
                && guess(None).test(&append(3, 51, 60)).is_none()
        );
    }

    #[test]
    fn only_what_was_acknowledged_in_this_term_is_left_out() {
        let trimmed = |common: CommonLog, mut request| {
            (
                common.trim(&mut request),
                request.prev_log_id.map(|id| id.index),
                request.entries.len(),
            )
        };
        let tested = CommonLog::Confirmed(3, at(2, 50));
        assert_eq!(trimmed(tested, append(3, 10, 20)), (true, Some(20), 0));
        assert_eq!(trimmed(tested, append(3, 41, 60)), (false, Some(50), 10));
        assert_eq!(trimmed(tested, append(3, 51, 50)), (false, Some(50), 0), "it carries a commit");
        assert_eq!(trimmed(tested, append(4, 10, 20)), (false, Some(9), 11));
        assert_eq!(
            trimmed(CommonLog::Guessed(3, at(2, 50)), append(3, 10, 20)),
            (false, Some(9), 11)
        );
    }
}
