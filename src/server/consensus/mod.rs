//! openraft, as this member runs it: started, asked, and helped where it falls short.
//!
//! Who leads can be asked in several ways, and most answers may be old. The wrong choice is a stale
//! read, or a write that is refused. Each line has a question, what answers it, and for how long
//! the answer may be wrong.
//!
//! - *May this read be answered?* `Read::linearizable`, and nothing below. It is never wrong: a
//!   quorum confirms the leader after the question.
//! - *Is this member the whole cluster?* [`Consensus::sole_term`]. It is never wrong.
//! - *Does it know of a newer leader?* `confirms` of [`Consensus::vote`]. It is wrong if
//!   others have elected one without it; a quorum of such answers is never wrong.
//! - *Does it lead, and so have the leader's duties?* [`Consensus::leads`],
//!   [`Consensus::until_it_leads`]. It is wrong for up to an election timeout after another one
//!   was elected, so two members may do a duty at once.
//! - *Who leads, as clients and metrics see it?* [`Consensus::status`]. It is wrong as long;
//!   a follower names a dead leader for up to an election timeout.
//! - *The same, in the header of each answer?* [`Consensus::leader`], [`Consensus::term`]. It
//!   is wrong as long, and for a heartbeat more, since they take no lock.
//! - *Who gets proposals and questions?* [`Consensus::believed_leader`], with its term
//!   [`Consensus::believed_leadership`]. It is wrong as long as this member hears of no
//!   other: a leader that is cut off believes in itself. So whoever is asked refuses unless
//!   it leads.
//! - *Since when, and when does that change?* [`Consensus::leader_since`],
//!   [`Consensus::watch_leader`]. It is wrong as long as that.
//! - *Has there been a leader since the start?* [`Consensus::had_a_leader`]. It is wrong for
//!   a heartbeat after this member was first elected.
//!
//! The clock of leases asks through `leases::Leadership`. To that a member leads only once it has
//! applied the first entry of its term.

pub mod dead_leader;
pub mod election;
pub mod hand_over;
pub mod heartbeats;
mod leadership;
pub mod log_purging;
pub mod majority;
pub mod membership;
pub mod reach;
mod standing;
mod start;
mod view;
pub mod waiters;

pub use start::StartError;
pub use view::RaftStatus;

use crate::server::Error;
use crate::server::consensus::standing::Standing;
use crate::server::consensus::view::{Glance, View};
use crate::server::consensus::waiters::Waiters;
use crate::server::turnover::Turnover;
use openraft::RaftState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftDataMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use rusd_network::{LastSeen, Links, Raft, Timeouts};
use rusd_storage::raft::types::TypeConfig;
use rusd_storage::raft::{SoleMember, StateMachine, VoteCell, Voters, aside};
use rusd_storage::transfer::Moment;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

/// A running openraft, and what is known about leadership.
pub struct Consensus {
    raft: Raft,
    member_id: u64,
    waiters: Arc<Waiters>,
    vote: Arc<VoteCell>,
    sole: Arc<SoleMember>,
    links: Arc<Links>,
    standing: Standing,
    data: WatchReceiverOf<TypeConfig, RaftDataMetrics<TypeConfig>>,
    view: watch::Sender<View>,
    glance: Glance,
    leader: watch::Sender<u64>,
    turnover: Turnover,
    leader_changes: AtomicU64,
    has_led: AtomicBool,
    failed: watch::Sender<Option<String>>,
    /// The term at the start. A member never goes on leading a term of an earlier run.
    first_term: u64,
    /// A term whose leader has handed over or is dead, so that it keeps nobody from voting.
    released_term: AtomicU64,
    /// When this member last won an election.
    elected: LastSeen,
    pre_vote: bool,
    stop: CancellationToken,
}

impl Consensus {
    /// openraft itself; membership changes need it.
    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Looks at openraft's state, in its core; `None` once that has stopped. openraft's own
    /// `with_raft_state` logs an error whenever the request that asked was given up meanwhile.
    pub(crate) async fn look<T: Send + 'static>(&self, at: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static) -> Option<T> {
        let (tell, told) = oneshot::channel();
        self.raft.external_request(|state| drop(tell.send(at(state)))).await.ok()?;
        told.await.ok()
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.member_id
    }

    /// The newest vote this member has begun to save.
    pub fn vote(&self) -> &VoteCell {
        &self.vote
    }

    /// The links to the other members.
    pub fn links(&self) -> &Arc<Links> {
        &self.links
    }

    /// Tells requests when another attempt is worth it.
    pub fn turnover(&self) -> &Turnover {
        &self.turnover
    }

    /// Cancelled when this member stops.
    pub fn stopping(&self) -> &CancellationToken {
        &self.stop
    }

    /// Whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.standing.is_learner()
    }

    /// The index of the last entry in this member's log, whether it is committed or not.
    pub fn last_index(&self) -> u64 {
        self.data.borrow_watched().last_log.as_ref().map_or(0, |id| id.index)
    }

    /// The state of this member between two entries, with everything that it has acknowledged.
    ///
    /// # Errors
    /// Consensus has stopped.
    pub async fn moment(&self) -> Result<Moment, Error> {
        let taken = self.raft.with_state_machine(|state: &mut StateMachine| Box::pin(async { aside(|| state.moment()) }));
        taken.await.map_err(|_| Error::Stopped)
    }

    /// Sets whether this member's record calls it a learner; `None` if it has no record. A member
    /// that waits to become a voter is no learner to clients.
    pub fn set_learner(&self, is_learner: Option<bool>) {
        self.standing.by_record(is_learner);
    }

    /// Returns the term of the last entry this member applied, if it is the whole cluster. Nobody
    /// was then ever told more than what it has applied.
    pub fn sole_term(&self) -> Option<u64> {
        self.sole.applied_term(self.member_id)
    }

    /// The voters, unless the log may hold a change of them that isn't applied yet.
    pub fn settled_voters(&self) -> Option<Arc<Voters>> {
        self.sole.voters()
    }

    /// Applied index, counted as etcd does.
    pub fn applied_index(&self) -> u64 {
        self.waiters.applied_index()
    }

    /// Index of the last snapshot, counted as etcd does.
    pub fn snapshot_index(&self) -> u64 {
        self.data.borrow_watched().snapshot.as_ref().map_or(0, |id| id.index + 1)
    }

    /// How many committed entries still wait to be applied.
    pub fn backlog(&self) -> u64 {
        // What earlier runs have applied is known before openraft starts (`Waiters::recovered`).
        // Otherwise a log that begins at 2^32 would seem to wait as a whole.
        let committed = self.data.borrow_watched().local_committed.as_ref().map_or(0, |id| id.index + 1);
        committed.saturating_sub(self.waiters.applied_index())
    }

    /// Leader changes seen since start.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Tells why openraft has stopped, once it has. The process must then leave service.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failed.subscribe()
    }

    /// The voters of the membership in effect.
    pub fn voters(&self) -> Vec<u64> {
        self.raft.voter_ids().collect()
    }

    /// The timeouts between members.
    pub fn timeouts(&self) -> Timeouts {
        self.links.timeouts
    }

    /// Ends consensus, once. Leadership should have been handed over before.
    pub async fn shutdown(&self) {
        if self.stop.is_cancelled() {
            return;
        }
        self.stop.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!("consensus did not end well: {error}");
        }
    }
}
