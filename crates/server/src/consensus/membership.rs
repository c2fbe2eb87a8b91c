//! Membership changes at the openraft level: the effective membership, the single entry that
//! changes it, and replication progress.
//!
//! The entry also carries the command, so voters and member records change atomically. It has two
//! preconditions: the membership it was derived from is still in effect, and this member is still
//! the leader of the term in which the change was validated.

use crate::Error;
use crate::consensus::Consensus;
use openraft::entry::RaftEntry;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::{AppendEntriesRequest, ChangeMembershipRequest, ClientWriteResponse};
use openraft::{ChangeMembers, Precondition};
use rusd_network::Liveness;
use rusd_storage::command::EncodedProposal;
use rusd_storage::raft::types::{
    Command, CommittedLeaderId, Entry, Membership, Node, Payload, TypeConfig, Vote, log_id,
    position,
};
use rusd_storage::types::LogPosition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The effective membership, which may be uncommitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveMembership {
    /// Position of its log entry; `None` before the cluster is bootstrapped.
    pub at: Option<LogPosition>,
    /// The voters. There is only one set, because changes are single-step, without joint consensus.
    pub voters: BTreeSet<u64>,
    /// Peer URLs of all members, including learners.
    pub peer_urls: BTreeMap<u64, Vec<String>>,
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Sets the voters and nodes. Existing nodes must keep their URLs.
    Members(EffectiveMembership),
    /// Changes one node's peer URLs.
    Moved(u64, Vec<String>),
}

/// Why a change is not known to have succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendFailure {
    /// This member is not the leader; nothing was appended.
    #[error("not leader")]
    NotLeader,
    /// Another change is in progress, or the leader was just elected. Nothing was appended; a retry
    /// may succeed.
    #[error("another membership change is in progress")]
    Busy,
    /// The entry was appended but leadership was lost, so the outcome is unknown.
    #[error("the leader was lost")]
    Unknown,
    /// Consensus has stopped.
    #[error("consensus has stopped")]
    Stopped,
}

/// Replication progress as openraft sees it. Available only on the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The leader's last log index, 1-based as in etcd.
    pub last: u64,
    /// Match index of each member that has one.
    pub matched: BTreeMap<u64, u64>,
}

/// Only differences between these indexes are meaningful: the log of a cluster that was restored or
/// migrated from etcd starts at 2^32.
impl Progress {
    /// Whether a member has the log up to `index` (1-based, like `last`).
    pub fn has(&self, id: u64, index: u64) -> bool {
        self.matched.get(&id).is_some_and(|matched| *matched >= index)
    }

    /// A member's replication lag in entries; `None` if it has no known match index.
    pub fn lag(&self, id: u64) -> Option<u64> {
        Some(self.last.saturating_sub(*self.matched.get(&id)?))
    }
}

impl Consensus {
    /// Returns the effective membership.
    ///
    /// # Errors
    /// Consensus has stopped.
    pub async fn effective_membership(&self) -> Result<EffectiveMembership, AppendFailure> {
        self.read_state(|state| {
            let effective = state.membership_state.effective();
            EffectiveMembership {
                at: effective.log_id().as_ref().map(position),
                voters: effective.voter_ids().collect(),
                peer_urls: effective
                    .membership()
                    .nodes()
                    .map(|(id, node)| (*id, node.peer_urls.clone()))
                    .collect(),
            }
        })
        .await
        .ok_or(AppendFailure::Stopped)
    }

    /// Appends the entry and waits until it is applied locally. `base` is the membership it was
    /// derived from, `term` the term in which it was validated.
    ///
    /// # Errors
    /// See [`AppendFailure`].
    pub async fn change_membership(
        &self,
        next: MembershipChange,
        command: EncodedProposal,
        base: Option<LogPosition>,
        term: u64,
    ) -> Result<LogPosition, AppendFailure> {
        let conditions = [
            Precondition::LastMembershipLogId { last_membership_log_id: base.map(log_id) },
            Precondition::CommittedLeaderId { committed_leader_id: CommittedLeaderId::new(term) },
        ];
        let payload = Payload { command: Some(Command::from(command)), membership: None };
        let result = match next {
            MembershipChange::Members(next) => {
                let nodes: BTreeMap<u64, Node> = next
                    .peer_urls
                    .into_iter()
                    .map(|(id, peer_urls)| (id, Node { peer_urls }))
                    .collect();
                let membership = Membership::new(vec![next.voters], nodes)
                    .expect("every voter is an existing node");
                self.raft().append_membership(membership, payload, conditions).await
            }
            MembershipChange::Moved(id, peer_urls) => {
                let moved = ChangeMembers::SetNodes(BTreeMap::from([(id, Node { peer_urls })]));
                let request =
                    ChangeMembershipRequest::new(moved, true).with_preconditions(conditions);
                // The voters do not change, so there is no joint step, only the uniform entry.
                let request = request.with_payload(Payload::default(), payload);
                self.raft()
                    .change_membership_with_payload(request)
                    .await
                    .map(|outcome| outcome.uniform)
            }
        };
        result.map(|ClientWriteResponse { log_id, .. }| position(&log_id)).map_err(failure)
    }

    /// Commits the log up to `previous` and appends entries, as a leader of `term` with the ID 0
    /// would. It is for a standby that has left its voters. Returns the last position.
    pub(crate) async fn append_without_leader(
        &self,
        term: u64,
        previous: Option<LogPosition>,
        payloads: Vec<Payload>,
    ) -> Result<Option<LogPosition>, Error> {
        let vote = Vote::new_committed(term, 0);
        let indexes = previous.map_or(0, |it| it.index + 1)..;
        let entry = |(index, payload)| Entry::new(log_id(LogPosition { term, index }), payload);
        let entries: Vec<Entry> = indexes.zip(payloads).map(entry).collect();
        let previous = previous.map(log_id);
        let last = entries.last().map(|entry| entry.log_id).or(previous);
        // No quorum holds new entries, so they must be durable before they are applied. The
        // election that follows commits them.
        let request =
            AppendEntriesRequest { vote, prev_log_id: previous, entries, leader_commit: previous };
        let response = self.raft().append_entries(request).await;
        response.map_err(|_| Error::Stopped)?.map_err(|_| Error::LeaderChanged)?;
        Ok(last.as_ref().map(position))
    }

    /// Returns the replication progress; `None` unless this member is the leader.
    pub fn progress(&self) -> Option<Progress> {
        use openraft::async_runtime::WatchReceiver;
        let data = self.raft().data_metrics();
        let data = data.borrow_watched();
        let last = data.last_log.as_ref().map_or(0, |id| id.index + 1);
        let replication = data.replication.as_ref()?;
        let matched = replication
            .iter()
            .filter_map(|(id, matched)| Some((*id, matched.as_ref()?.index + 1)))
            .collect();
        Some(Progress { last, matched })
    }

    /// Returns the voters that have not responded to this leader for an election timeout. Empty
    /// while it has a quorum.
    pub fn unresponsive_voters(&self) -> Vec<u64> {
        let election = self.timeouts().election;
        // A new leader has not heard from the others yet.
        if self.leader_since().elapsed() < election
            || self.believed_leader() != self.member_id()
            || self.is_leader()
        {
            return Vec::new();
        }
        self.voters()
            .into_iter()
            .filter(|id| !self.links().metrics(*id).followed.is_within(election))
            .collect()
    }

    /// Makes the state durable and purges log that no member should need.
    ///
    /// # Errors
    /// Consensus has stopped.
    pub async fn make_snapshot(&self) -> Result<(), AppendFailure> {
        self.raft().trigger().snapshot().await.map_err(|_| AppendFailure::Stopped)
    }

    /// Purges all log covered by the durable state, including the catch-up entries kept for lagging
    /// members.
    pub async fn purge_log(&self) -> Result<(), AppendFailure> {
        // The snapshot index is 1-based, as in etcd.
        match self.snapshot_index().checked_sub(1) {
            Some(upto) => {
                self.raft().trigger().purge_log(upto).await.map_err(|_| AppendFailure::Stopped)
            }
            None => Ok(()),
        }
    }

    /// Starts the next step towards purging the log through openraft's `index`, once that entry is
    /// applied: a snapshot that covers it, then the purge.
    pub async fn purge_through(&self, index: u64) -> Result<(), AppendFailure> {
        if self.snapshot_index() > index {
            self.raft().trigger().purge_log(index).await.map_err(|_| AppendFailure::Stopped)
        } else if self.applied_index() > index {
            self.make_snapshot().await
        } else {
            Ok(())
        }
    }

    /// Resets openraft's replication backoff whenever a member connects or reconnects. Runs until
    /// consensus stops.
    pub async fn reset_backoff_on_reconnect(self: Arc<Self>, liveness: Arc<Liveness>) {
        let mut changed = liveness.watch();
        while let Some(Ok(())) = self.stopping().run_until_cancelled(changed.changed()).await {
            // Fails only if consensus has stopped, which is handled elsewhere.
            let _ = self.raft().trigger().reset_backoff([]).await;
        }
    }
}

fn failure(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> AppendFailure {
    let RaftError::APIError(error) = error else { return AppendFailure::Stopped };
    match error {
        ClientWriteError::ForwardToLeader(_) => AppendFailure::NotLeader,
        ClientWriteError::LogEntryDiscarded(_) => AppendFailure::Unknown,
        ClientWriteError::PreconditionFailed(_) => AppendFailure::Busy,
        ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
        ) => AppendFailure::Busy,
        ClientWriteError::ChangeMembershipError(error) => {
            tracing::error!(%error, "openraft rejected a validated membership change");
            AppendFailure::Busy
        }
    }
}
