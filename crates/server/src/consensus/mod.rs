//! Raft consensus: starts and queries openraft, and supplies what it lacks.
//!
//! There are several ways to query leadership, and most can be stale. The wrong choice causes a
//! stale read or a rejected write. Each item gives the question, the API and how stale it can be.
//!
//! - *May this read be served?* Only `ReadIndex::linearizable`. Never stale: a quorum confirms the
//!   leader after the request arrives.
//! - *Is this a single-member cluster?* [`Consensus::single_member_term`]. Never stale.
//! - *Does this member know of a newer leader?* `confirms` of [`Consensus::vote`]. Stale if the
//!   others elected one without it; a quorum of such responses is never stale.
//! - *Should this member run the leader's background tasks?* [`Consensus::is_leader`],
//!   [`Consensus::wait_until_leader`]. Stale for up to an election timeout after another leader is
//!   elected, so two members may run a task at once.
//! - *Which leader do clients and metrics see?* [`Consensus::status`]. Equally stale; a follower
//!   reports a dead leader for up to an election timeout.
//! - *Which leader goes into response headers?* [`Consensus::leader`], [`Consensus::term`].
//!   Lock-free, and therefore stale for one more heartbeat.
//! - *Where are proposals and leader RPCs sent?* [`Consensus::believed_leader`], or
//!   [`Consensus::believed_leadership`] with the term. Stale until this member hears of another
//!   leader: a partitioned leader still believes in itself. So the receiver rejects the request
//!   unless it is the leader.
//! - *Since when, and when does it change?* [`Consensus::leader_since`],
//!   [`Consensus::watch_leader`]. As stale as the believed leader.
//! - *Has there been a leader since startup?* [`Consensus::had_a_leader`]. Stale for one heartbeat
//!   after this member is first elected.
//!
//! The lease clock uses `leases::Leadership`, for which a member is the leader only once it has
//! applied the first entry of its term.

pub mod commit_stall;
pub mod election;
pub mod fast_failover;
pub mod heartbeats;
mod leader_log;
pub mod leader_transfer;
pub mod log_purging;
pub mod membership;
mod own_role;
pub mod peer_diagnosis;
pub mod quorum_loss;
mod start;
mod view;
pub mod waiters;

pub use start::StartError;
pub use view::RaftStatus;

use crate::Error;
use crate::consensus::own_role::OwnRole;
use crate::consensus::view::{LeaderCache, RaftView};
use crate::consensus::waiters::Waiters;
use crate::leader_change::LeaderChange;
use openraft::RaftState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftDataMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use rusd_network::{PeerLinks, Raft, Timeouts};
use rusd_storage::command::MemberRole;
use rusd_storage::raft::types::TypeConfig;
use rusd_storage::raft::{SingleMemberTracker, StateMachine, VoteCell, Voters, run_blocking};
use rusd_storage::transfer::PinnedState;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

/// A running openraft node and its leadership state.
pub struct Consensus {
    raft: Raft,
    member_id: u64,
    waiters: Arc<Waiters>,
    vote: Arc<VoteCell>,
    single_member: Arc<SingleMemberTracker>,
    links: Arc<PeerLinks>,
    pub(crate) role: OwnRole,
    data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
    stalls: commit_stall::StallState,
    view: watch::Sender<RaftView>,
    leader_cache: LeaderCache,
    leader: watch::Sender<u64>,
    leader_change: LeaderChange,
    leader_changes: AtomicU64,
    has_led: AtomicBool,
    failed: watch::Sender<Option<String>>,
    pre_vote: bool,
    stop: CancellationToken,
}

impl Consensus {
    /// The openraft handle, for membership changes.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Runs `at` on the state in openraft's core; `None` once that has stopped. openraft's own
    /// `with_raft_state` logs an error whenever the caller was cancelled.
    pub async fn read_state<T: Send + 'static>(
        &self,
        at: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, receiver) = oneshot::channel();
        self.raft.external_request(|state| drop(sender.send(at(state)))).await.ok()?;
        receiver.await.ok()
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.member_id
    }

    /// The latest vote this member has started to persist.
    pub fn vote(&self) -> &VoteCell {
        &self.vote
    }

    /// The links to the other members.
    pub fn links(&self) -> &Arc<PeerLinks> {
        &self.links
    }

    /// Wakes retrying requests after a leader change.
    pub fn leader_change(&self) -> &LeaderChange {
        &self.leader_change
    }

    /// Cancelled when this member stops.
    pub fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    /// The role in which this member serves its clients.
    pub fn role(&self) -> MemberRole {
        self.role.get()
    }

    /// Whether etcd's API shows this member as a learner.
    pub fn is_learner(&self) -> bool {
        !self.role().is_listed_as_voter()
    }

    /// Whether this member is a standby.
    pub fn is_standby(&self) -> bool {
        self.role() == MemberRole::Standby
    }

    /// When this process last turned from a voter into a standby.
    pub fn demoted_at(&self) -> Option<std::time::Instant> {
        self.role.demoted_at()
    }

    /// Whether this is a standby that lags, or cannot reach its voters.
    pub fn is_behind(&self) -> bool {
        self.is_standby() && *self.role.is_behind.borrow()
    }

    /// Resolves once [`Self::is_behind`].
    pub fn until_behind(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_behind = self.role.is_behind.subscribe();
        async move {
            if is_behind.wait_for(|is_behind| *is_behind).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Runs a client's request that needs the leader. It must be safe to repeat elsewhere.
    ///
    /// # Errors
    /// [`Error::Behind`] as soon as this is a standby that is behind, or the request's own.
    pub async fn unless_behind<T, E: From<Error>>(
        &self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        if !self.is_standby() {
            return request.await;
        }
        tokio::select! {
            biased;
            () = self.until_behind() => Err(Error::Behind.into()),
            result = request => result,
        }
    }

    /// The index of the last entry in the local log, committed or not.
    pub fn last_index(&self) -> u64 {
        self.data.borrow_watched().last_log.as_ref().map_or(0, |id| id.index)
    }

    /// Pins this member's state between two entries. It includes every acknowledged write.
    ///
    /// # Errors
    /// Consensus has stopped.
    pub async fn pinned_state(&self) -> Result<PinnedState, Error> {
        let pinned = self.raft.with_state_machine(|state: &mut StateMachine| {
            Box::pin(async { run_blocking(|| state.pinned_state()) })
        });
        pinned.await.map_err(|_| Error::Stopped)
    }

    /// Sets whether the member record marks this member as a learner; `None` if there is no record.
    /// Clients see a pending voter as a voter, and a promoted canary as a learner.
    pub fn set_learner(&self, is_learner: Option<bool>) {
        let role = is_learner.map(|is_learner| MemberRole::from_flags(is_learner, false, false));
        self.role.update(|sources| sources.by_record = role);
    }

    /// Returns the term of the last applied entry if this is a single-member cluster. No client can
    /// then have seen state newer than what it has applied.
    pub fn single_member_term(&self) -> Option<u64> {
        self.single_member.applied_term(self.member_id)
    }

    /// The voters, unless the log may hold an unapplied change to them.
    pub fn settled_voters(&self) -> Option<Arc<Voters>> {
        self.single_member.voters()
    }

    /// Applied index, 1-based as in etcd.
    pub fn applied_index(&self) -> u64 {
        self.waiters.applied_index()
    }

    /// Index of the last snapshot, 1-based as in etcd.
    pub fn snapshot_index(&self) -> u64 {
        self.data.borrow_watched().snapshot.as_ref().map_or(0, |id| id.index + 1)
    }

    /// Number of committed entries not yet applied.
    pub fn backlog(&self) -> u64 {
        // The applied index is restored before openraft starts (`Waiters::recovered`). Otherwise a
        // log that starts at 2^32 would appear entirely unapplied.
        let committed =
            self.data.borrow_watched().local_committed.as_ref().map_or(0, |id| id.index + 1);
        committed.saturating_sub(self.waiters.applied_index())
    }

    /// Leader changes seen since start.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Yields the fatal error once openraft has stopped. The process must then stop serving.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failed.subscribe()
    }

    /// The voters of the effective membership.
    pub fn voters(&self) -> Vec<u64> {
        self.raft.voter_ids().collect()
    }

    /// The peer timeouts.
    pub fn timeouts(&self) -> Timeouts {
        self.links.timeouts
    }

    /// Stops consensus; idempotent. Leadership should be transferred first.
    pub async fn shutdown(&self) {
        if self.stop.is_cancelled() {
            return;
        }
        self.stop.cancel();
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!("consensus shutdown failed: {error}");
        }
    }
}
