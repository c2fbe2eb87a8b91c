//! The proposing member's side of a write: sends it until its outcome is known.
//!
//! ```text
//! Unsent --a leader is known--> Sent --applied here--> the result
//!   ^  ^------- refused --------'|
//!   '------------ Lost <---------' an entry of a later term is applied first
//! ```
//!
//! A refusal means that nothing was appended, so a retry is safe. After any other failure the
//! outcome is unknown until proven. Each proposal names the leader's term and is valid only in that
//! term. So once this member has applied an entry of a later term, it has applied every entry of
//! the proposal's term that will ever commit. If the proposal was not among them, it is lost for
//! good and is resubmitted to the next leader.

use super::leader::may_append;
use super::{ProposerInner, failed};
use crate::Error;
use crate::consensus::waiters::{ApplyEpoch, ProposalFailure, Waiter};
use crate::leader_change::LeaderView;
use futures::future::BoxFuture;
use rusd_network::QueuedProposal;
use rusd_storage::command::{ApplyResult, EncodedProposal, Proposal, is_delta_txn, is_intact};
use std::time::Duration;

/// Delay before retrying a rejected proposal; a leader change cuts it short.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// What is known of a write that has no result yet.
#[derive(Default)]
pub(super) enum Delivery {
    /// No leader has it.
    #[default]
    Unsent,
    /// A leader may have appended it, so it must not be sent again.
    Sent,
    /// It was sent, and can never commit.
    Lost,
}

impl Delivery {
    pub fn may_be_appended(&self) -> bool {
        matches!(self, Self::Sent)
    }
}

impl ProposerInner {
    /// Retries until the proposal has an outcome, waiting for a leader if there is none. If this is
    /// cancelled, `delivery` tells whether the proposal may still commit.
    pub(super) async fn drive(
        &self,
        waiter: &mut Waiter,
        proposal: &mut Proposal,
        delivery: &mut Delivery,
    ) -> Result<ApplyResult, Error> {
        *delivery = Delivery::Unsent;
        self.cache_bases(self.uncached_bases(proposal)).await;
        // The encoding for `proposal.term` and `proposal.sequence`, which a retry uses again.
        let mut reusable: Option<EncodedProposal> = None;
        loop {
            match delivery {
                Delivery::Unsent => {}
                Delivery::Sent => unreachable!("a proposal that may commit is never sent again"),
                Delivery::Lost => {
                    // A late response to the lost proposal must not be mistaken for the retry's.
                    *waiter = self.waiters.register();
                    proposal.sequence = waiter.sequence();
                }
            }
            let epoch = self.waiters.epoch();
            let (leader, term) = self.consensus.believed_leadership();
            let leader_view = LeaderView { leader, applied_term: epoch.term };
            let is_same_term = std::mem::replace(&mut proposal.term, term) == term;
            let encoded = match reusable.take().filter(|_| is_same_term) {
                Some(encoded) => encoded,
                None => self.encode(self.with_deltas(proposal).as_ref().unwrap_or(proposal))?,
            };
            let queued =
                QueuedProposal { sequence: waiter.sequence(), term, proposal: encoded.clone() };
            *delivery = Delivery::Sent;
            match self.attempt(leader, epoch, waiter, queued).await {
                Some(Ok(result)) => return Ok(result),
                Some(Err(ProposalFailure::NotLeader)) => {
                    *delivery = Delivery::Unsent;
                    waiter.rearm();
                    reusable = Some(encoded).filter(|sent| is_intact(sent.bytes()));
                    self.back_off(leader_view).await;
                }
                Some(Err(ProposalFailure::Unfit)) if is_delta_txn(encoded.bytes()) => {
                    *delivery = Delivery::Unsent;
                    waiter.rearm();
                    reusable = Some(self.encode(proposal)?);
                }
                Some(Err(failure)) => return Err(failed(failure)),
                None => {
                    *delivery = Delivery::Lost;
                    tracing::info!(term, "resubmitting a proposal that a former leader has lost");
                    if self.consensus.believed_leadership().1 == term {
                        // The new leader is not known yet.
                        let applied_term = self.waiters.epoch().term;
                        self.back_off(LeaderView { applied_term, ..leader_view }).await;
                    }
                }
            }
        }
    }

    fn back_off(&self, leader_view: LeaderView) -> BoxFuture<'_, ()> {
        Box::pin(self.consensus.leader_change().backoff(leader_view, RETRY_DELAY))
    }

    /// Sends a proposal to the leader, and waits for its outcome; `None` if it is proven lost.
    async fn attempt(
        &self,
        leader: u64,
        epoch: ApplyEpoch,
        waiter: &mut Waiter,
        proposal: QueuedProposal,
    ) -> Option<Result<ApplyResult, ProposalFailure>> {
        let is_stalled = leader == self.consensus.member_id() && !may_append(&self.consensus);
        if leader == 0 || is_stalled {
            return Some(Err(ProposalFailure::NotLeader));
        }
        let term = proposal.term;
        let queueing = Box::pin(async move {
            tokio::select! {
                biased;
                queued = self.forwarder.send(proposal) => Some(queued),
                () = self.waiters.lost(epoch, term) => None,
            }
        });
        if queueing.await?.is_err() {
            return Some(Err(ProposalFailure::Stopped));
        }
        waiter.outcome_unless_lost(epoch, term).await
    }
}
