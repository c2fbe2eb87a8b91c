//! The leader's side of a write: checks proposals, and appends them to the log.
//!
//! A proposal is valid only in the term that it names, because its sender relies on that to tell
//! when it is lost. The refusal `NotLeader` promises that the proposal will never commit.

use super::{Proposer, ProposerInner, exceeds_limits, failed};
use crate::Error;
use crate::consensus::Consensus;
use crate::consensus::waiters::{ProposalFailure, Waiters};
use crate::requests::principal::Principal;
use futures::StreamExt;
use futures::future::BoxFuture;
use openraft::errors::ClientWriteError;
use openraft::raft::WriteOption;
use parking_lot::Mutex;
use rusd_network::{ProposalSource, QueuedProposal, pb};
use rusd_storage::command::{
    DeltaTxn, EncodedProposal, EntryPayloadKind, Response, is_intact, proposal,
};
use rusd_storage::raft::Responder;
use rusd_storage::raft::types::{Command, CommittedLeaderId};
use std::sync::Arc;
use std::time::Instant;

/// A forwarded proposal that may be appended, once its deltas are verified.
struct Checked {
    encoded: EncodedProposal,
    deltas: Option<DeltaTxn>,
}

impl Proposer {
    /// Appends proposals forwarded by another member. Returns those that were rejected or lost.
    pub async fn submit_encoded(
        &self,
        batch: Vec<pb::ForwardedProposal>,
    ) -> Vec<pb::ForwardRefusal> {
        let inner = &*self.0;
        let (leader, term) = inner.consensus.believed_leadership();
        let mut refused = Vec::new();
        let mut refuse = |sequence, refusal: pb::Refusal| {
            refused.push(pb::ForwardRefusal { sequence, refusal: refusal as i32, leader });
        };
        let backlog = inner.consensus.backlog();
        let mut checked = Vec::with_capacity(batch.len());
        for sent in batch {
            let sequence = sent.sequence;
            match classify(sent, term, backlog) {
                Ok(proposal) => checked.push((sequence, proposal)),
                Err(refusal) => refuse(sequence, refusal),
            }
        }
        let store = || inner.version_gate.state.store();
        let deltas = checked.iter().filter_map(|(_, proposal)| proposal.deltas.as_ref());
        let uncached = deltas.flat_map(|txn| store().uncached_bases(txn.bases())).collect();
        inner.cache_bases(uncached).await;
        checked.retain(|(sequence, Checked { deltas, .. })| {
            let fits = deltas.as_ref().is_none_or(|txn| inner.may_append_deltas(txn, term));
            if !fits {
                refuse(*sequence, pb::Refusal::Unfit);
            }
            fits
        });
        if !checked.is_empty() {
            inner.append_forwarded(checked, refuse).await;
        }
        refused
    }

    /// Proposes an internal command only if this member is the leader of `term`; otherwise returns
    /// NotLeader. Never forwards or retries.
    pub async fn submit_in_term(
        &self,
        command: proposal::Command,
        term: u64,
    ) -> Result<Response, Error> {
        let inner = &*self.0;
        let begin = Instant::now();
        let (mut waiter, proposal, _) = inner.build_proposal(command, &Principal::member())?;
        let command = inner.encode(&proposal)?;
        let measured = inner.requests.propose(proposal.command.as_ref());
        let proposing = async {
            if !may_append(&inner.consensus) {
                return Err(ProposalFailure::NotLeader);
            }
            let responder = Responder::new(inner.waiters.clone(), waiter.sequence());
            let write = inner
                .consensus
                .raft()
                .write(Command::from(command))
                .responder(responder)
                .with_leader(CommittedLeaderId::new(term));
            write.await.map_err(|_| ProposalFailure::Stopped)?;
            waiter.outcome().await
        };
        measured.ended(match tokio::time::timeout(inner.request_timeout, proposing).await {
            Ok(Ok(result)) => result.map_err(Error::from),
            Ok(Err(failure)) => Err(failed(failure)),
            Err(_) => Err(inner.timeout(begin)),
        })
    }
}

/// Checks a proposal from another member, which this one would append in `term`.
fn classify(sent: pb::ForwardedProposal, term: u64, backlog: u64) -> Result<Checked, pb::Refusal> {
    // A proposal that was damaged on its way needs the same remedy: its sender encodes it again.
    if sent.term != term || !is_intact(&sent.proposal) {
        return Err(pb::Refusal::NotLeader);
    }
    let (encoded, decoded) = EncodedProposal::received(sent.proposal, EntryPayloadKind::Command)
        .map_err(|unfit| {
            tracing::error!(%unfit, "rejected a forwarded proposal that no member could apply");
            pb::Refusal::Unfit
        })?;
    match decoded.command {
        Some(command) if exceeds_limits(&command, 0, backlog) => Err(pb::Refusal::TooManyRequests),
        Some(proposal::Command::DeltaTxn(txn)) => Ok(Checked { encoded, deltas: Some(txn) }),
        _ => Ok(Checked { encoded, deltas: None }),
    }
}

impl ProposerInner {
    /// Appends these proposals, and reports each one that does not commit.
    async fn append_forwarded(
        &self,
        batch: Vec<(u64, Checked)>,
        mut refuse: impl FnMut(u64, pb::Refusal),
    ) {
        let (sequences, commands): (Vec<u64>, Vec<Command>) =
            batch.into_iter().map(|(sequence, checked)| (sequence, checked.encoded.into())).unzip();
        // This member's own proposals may as well share the sync.
        self.forwarder.flush();
        let results = if may_append(&self.consensus) {
            let appending =
                self.consensus.raft().client_write_many(commands, WriteOption::default());
            appending.await.map_err(|_| pb::Refusal::Stopped)
        } else {
            Err(pb::Refusal::NotLeader)
        };
        // The stream ends early if consensus stops, and panics if it is polled after its end.
        let mut results = match results {
            Ok(results) => results.fuse(),
            Err(refusal) => {
                return sequences.into_iter().for_each(|sequence| refuse(sequence, refusal));
            }
        };
        for sequence in sequences {
            let refusal = match results.next().await {
                Some(Ok(Ok(_))) => continue,
                Some(Ok(Err(ClientWriteError::ForwardToLeader(_)))) => pb::Refusal::NotLeader,
                Some(Ok(Err(_))) => pb::Refusal::Discarded,
                Some(Err(_)) | None => pb::Refusal::Stopped,
            };
            refuse(sequence, refusal);
        }
    }
}

/// Whether this member is the leader and has a quorum that commits. Otherwise it appends nothing,
/// so the proposal can go to the next leader. openraft would notice only much later.
pub(super) fn may_append(consensus: &Consensus) -> bool {
    consensus.leader() == consensus.member_id() && !consensus.is_commit_stalled()
}

/// Appends the queue's batches on a leader. On a follower it passes the leader's rejections to the
/// waiters, and records when the forwarding stream last broke.
pub(super) struct QueueHandler {
    consensus: Arc<Consensus>,
    waiters: Arc<Waiters>,
    broken_at: Mutex<Option<Instant>>,
}

impl QueueHandler {
    pub fn new(consensus: Arc<Consensus>, waiters: Arc<Waiters>) -> Self {
        Self { consensus, waiters, broken_at: Mutex::new(None) }
    }

    /// Whether the stream to the leader has broken since `begin`.
    pub fn has_broken_since(&self, begin: Instant) -> bool {
        self.broken_at.lock().is_some_and(|at| at >= begin)
    }
}

impl ProposalSource for QueueHandler {
    fn refused(&self, sequence: u64, refusal: pb::Refusal, _leader: u64) {
        let failure = match refusal {
            pb::Refusal::NotLeader => ProposalFailure::NotLeader,
            pb::Refusal::TooManyRequests => ProposalFailure::TooManyRequests,
            pb::Refusal::Unfit => ProposalFailure::Unfit,
            // The outcome is still unknown, so the waiter keeps waiting.
            _ => return,
        };
        self.waiters.fail(sequence, failure);
    }
    fn broken(&self) {
        *self.broken_at.lock() = Some(Instant::now());
    }
    fn append(&self, batch: Vec<QueuedProposal>) -> BoxFuture<'_, ()> {
        // Without a yield in between, openraft finds the whole batch and appends it at once.
        Box::pin(tokio::task::unconstrained(async move {
            let (_, current_term) = self.consensus.believed_leadership();
            let may_append = may_append(&self.consensus);
            for QueuedProposal { sequence, term, proposal } in batch {
                if !may_append || term != current_term {
                    self.waiters.fail(sequence, ProposalFailure::NotLeader);
                    continue;
                }
                let responder = Responder::new(self.waiters.clone(), sequence);
                let raft = self.consensus.raft();
                if raft.client_write_ff(Command::from(proposal), Some(responder)).await.is_err() {
                    self.waiters.fail(sequence, ProposalFailure::Stopped);
                }
            }
        }))
    }
    fn in_flight(&self) -> usize {
        self.waiters.len()
    }
}
