//! openraft's side of a membership change: what is in effect, the one entry that changes it, and
//! how far everybody has got.
//!
//! The entry carries the command too, so that voters and member records change together or not at
//! all. Two conditions go with it: the membership it was derived from is still the one in effect,
//! and this member still leads the term in which it was decided.

use crate::server::consensus::Consensus;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::{ChangeMembershipRequest, ClientWriteResponse};
use openraft::{ChangeMembers, Precondition};
use rusd_network::Presence;
use rusd_storage::command::Encoded;
use rusd_storage::raft::types::{Command, CommittedLeaderId, Membership, Node, Payload, TypeConfig, log_id, position};
use rusd_storage::types::LogPosition;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The membership in effect; it may not be committed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effective {
    /// Position of the log entry that brought it; `None` before the cluster is founded.
    pub at: Option<LogPosition>,
    /// The voters. There is only one set, because each of our changes is a single step without
    /// joint consensus.
    pub voters: BTreeSet<u64>,
    /// Peer URLs of all members, learners too.
    pub peer_urls: BTreeMap<u64, Vec<String>>,
}

/// What a change puts into effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// These voters and nodes. A node that was there before must keep its URLs.
    Members(Effective),
    /// One node gets other peer URLs.
    Moved(u64, Vec<String>),
}

/// Why nothing is known to have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendFailure {
    /// This member doesn't lead, so nothing was appended.
    #[error("not leader")]
    NotLeader,
    /// Another change is under way, or this leader has just begun. Nothing was appended, and
    /// another try may soon succeed.
    #[error("another change is under way")]
    Busy,
    /// The entry was appended, but its leader was lost, so its fate is unknown.
    #[error("the leader was lost")]
    Unknown,
    /// Consensus has ended.
    #[error("consensus has stopped")]
    Stopped,
}

/// How much of the log each member has, as openraft sees it. Only a leader knows this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Entries in this leader's log, counted as etcd does.
    pub last: u64,
    /// How many of them each member is known to have. A member that isn't known to have any is
    /// missing here.
    pub matched: BTreeMap<u64, u64>,
}

/// What a single one of these numbers says depends on where the log begins. That of a cluster that
/// was restored, or taken over from an etcd, begins at 2^32. So only their differences count.
impl Progress {
    /// Whether a member has the log up to `index`, counted as `last` is.
    pub fn has(&self, id: u64, index: u64) -> bool {
        self.matched.get(&id).is_some_and(|matched| *matched >= index)
    }

    /// How many entries a member lacks; `None` if it isn't known to have any.
    pub fn lack(&self, id: u64) -> Option<u64> {
        Some(self.last.saturating_sub(*self.matched.get(&id)?))
    }
}

impl Consensus {
    /// Returns the membership that is in effect now.
    ///
    /// # Errors
    /// Consensus has ended.
    pub async fn effective_membership(&self) -> Result<Effective, AppendFailure> {
        self.look(|state| {
            let effective = state.membership_state.effective();
            Effective {
                at: effective.log_id().as_ref().map(position),
                voters: effective.voter_ids().collect(),
                peer_urls: effective.membership().nodes().map(|(id, node)| (*id, node.peer_urls.clone())).collect(),
            }
        })
        .await
        .ok_or(AppendFailure::Stopped)
    }

    /// Appends the entry and waits until this member has applied it. `base` is the membership it
    /// was derived from, `term` the one in which it was decided.
    ///
    /// # Errors
    /// See [`AppendFailure`].
    pub async fn change_membership(
        &self,
        next: Next,
        command: Encoded,
        base: Option<LogPosition>,
        term: u64,
    ) -> Result<LogPosition, AppendFailure> {
        let conditions = [
            Precondition::LastMembershipLogId { last_membership_log_id: base.map(log_id) },
            Precondition::CommittedLeaderId { committed_leader_id: CommittedLeaderId::new(term) },
        ];
        let payload = Payload { command: Some(Command::from(command)), membership: None };
        let answer = match next {
            Next::Members(next) => {
                let nodes: BTreeMap<u64, Node> = next.peer_urls.into_iter().map(|(id, peer_urls)| (id, Node { peer_urls })).collect();
                let membership = Membership::new(vec![next.voters], nodes).expect("every voter has a node: it was one before");
                self.raft().append_membership(membership, payload, conditions).await
            }
            Next::Moved(id, peer_urls) => {
                let moved = ChangeMembers::SetNodes(BTreeMap::from([(id, Node { peer_urls })]));
                let request = ChangeMembershipRequest::new(moved, true).with_preconditions(conditions);
                // No voters change, so there is no joint step, and the one entry is the uniform
                // one.
                let request = request.with_payload(Payload::default(), payload);
                self.raft().change_membership_with_payload(request).await.map(|outcome| outcome.uniform)
            }
        };
        answer.map(|ClientWriteResponse { log_id, .. }| position(&log_id)).map_err(failure)
    }

    /// Returns how much of the log each member has; `None` unless this member leads.
    pub fn progress(&self) -> Option<Progress> {
        use openraft::async_runtime::WatchReceiver;
        let data = self.raft().data_metrics();
        let data = data.borrow_watched();
        let last = data.last_log.as_ref().map_or(0, |id| id.index + 1);
        let replication = data.replication.as_ref()?;
        let matched = replication.iter().filter_map(|(id, matched)| Some((*id, matched.as_ref()?.index + 1))).collect();
        Some(Progress { last, matched })
    }

    /// Returns who hasn't answered this leader for longer than it may go on without a quorum. As
    /// long as there is one, that is nobody.
    pub fn silent(&self) -> Vec<u64> {
        let election = self.timeouts().election;
        // A new leader has yet to hear the others.
        if self.leader_since().elapsed() < election || self.believed_leader() != self.member_id() || self.leads() {
            return Vec::new();
        }
        self.voters().into_iter().filter(|id| !self.links().metrics(*id).followed.is_within(election)).collect()
    }

    /// Makes the state durable and purges log that nobody should need any more.
    ///
    /// # Errors
    /// Consensus has ended.
    pub async fn make_snapshot(&self) -> Result<(), AppendFailure> {
        self.raft().trigger().snapshot().await.map_err(|_| AppendFailure::Stopped)
    }

    /// Purges all of the log that the state on disk covers, also what is otherwise kept for members
    /// that are a little behind.
    pub async fn purge_log(&self) -> Result<(), AppendFailure> {
        // The index is counted as etcd does, from 1.
        match self.snapshot_index().checked_sub(1) {
            Some(upto) => self.raft().trigger().purge_log(upto).await.map_err(|_| AppendFailure::Stopped),
            None => Ok(()),
        }
    }

    /// Makes openraft replicate at once to a member that comes back, or comes for the first time,
    /// instead of after its back-off. Ends with consensus.
    pub async fn hurry_after_absence(self: Arc<Self>, presence: Arc<Presence>) {
        let mut changed = presence.watch();
        while let Some(Ok(())) = self.stopping().run_until_cancelled(changed.changed()).await {
            // Its only error is that consensus has ended, which is noticed elsewhere.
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
        ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_)) => {
            AppendFailure::Busy
        }
        ClientWriteError::ChangeMembershipError(error) => {
            tracing::error!(%error, "openraft refuses a membership change that was checked");
            AppendFailure::Busy
        }
    }
}
