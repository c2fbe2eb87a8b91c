//! The write path: proposes a command and returns its result once it is applied locally.
//!
//! ```text
//! register a waiter -> admission control -> encode once -> queue -> local leader:  openraft
//!                                                                   remote leader: its stream
//! the waiter receives the result when *this* member has applied the entry
//! ```
//!
//! A "not leader" rejection means that nothing was appended, so a retry is safe. After any other
//! failure the outcome is unknown until proven. Each proposal names the leader's term and is valid
//! only in that term. So once this member has applied an entry of a later term, it has applied
//! every entry of the proposal's term that will ever commit. If the proposal was not among them, it
//! is lost for good and is resubmitted to the next leader.
//!
//! A compare-and-swap is encoded as a delta last, so every check counts its plain size. If the
//! leader cannot verify a forwarded delta, it appends nothing, and gets the whole value.

mod pending;

pub use pending::PendingProposal;

use crate::Error;
use crate::consensus::Consensus;
use crate::consensus::waiters::{ApplyEpoch, ProposalFailure, Waiter, Waiters};
use crate::leader_change::LeaderView;
use crate::requests::RequestMetrics;
use crate::requests::admission::Admission;
use crate::requests::principal::Principal;
use crate::requests::version_gate::VersionGate;
use futures::StreamExt;
use futures::future::BoxFuture;
use openraft::errors::ClientWriteError;
use openraft::raft::WriteOption;
use parking_lot::Mutex;
use prost::Message;
use rusd_network::{Forwarder, ProposalSource, QueuedProposal, pb};
use rusd_storage::Revision;
use rusd_storage::apply::AuthPrecheck;
use rusd_storage::command::{
    AlarmType, ApplyResult, DeltaTxn, EncodedProposal, EntryPayloadKind, Proposal, Response, Txn,
    is_delta_txn, is_intact, proposal,
};
use rusd_storage::engine::Engine;
use rusd_storage::raft::types::{Command, CommittedLeaderId};
use rusd_storage::raft::{Responder, run_blocking};
use std::borrow::BorrowMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// etcd's limit on committed but unapplied entries.
const MAX_APPLY_BACKLOG: u64 = 5000;
/// No larger command bypasses admission control.
const MAX_PRIORITY_BYTES: usize = 512;
/// Maximum number of requests waiting on this member.
const MAX_WAITERS: usize = 100_000;
/// Commands that must get through an overload have this multiple of both limits.
const PRIORITY_FACTOR: usize = 2;
/// Delay before retrying a rejected proposal; a leader change cuts it short.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Deltas of values of this size take long enough to delay the other tasks of a thread.
const BLOCKING_DELTA_BYTES: u64 = 256 << 10;

/// Submits commands and waits until this member has applied them. Cheap to clone.
#[derive(Clone)]
pub struct Proposer(Arc<ProposerInner>);

struct ProposerInner {
    consensus: Arc<Consensus>,
    waiters: Arc<Waiters>,
    forwarder: Forwarder,
    broken: Arc<ForwardObserver>,
    requests: Arc<RequestMetrics>,
    engine: Engine,
    version_gate: VersionGate,
    is_state_trusted: AtomicBool,
    admission: Admission,
    request_bytes_max: usize,
    request_timeout: Duration,
    election_timeout: Duration,
}

/// Appends the queue's batches on a leader. On a follower it passes the leader's rejections to the
/// waiters, and records when the forwarding stream last broke.
struct ForwardObserver {
    consensus: Arc<Consensus>,
    waiters: Arc<Waiters>,
    at: Mutex<Option<Instant>>,
}

impl ProposalSource for ForwardObserver {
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
        *self.at.lock() = Some(Instant::now());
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

impl Proposer {
    /// Also returns the task that forwards proposals to the leader. It must be cancelled when
    /// consensus stops.
    pub fn new(
        config: &rusd_config::Config,
        consensus: Arc<Consensus>,
        waiters: Arc<Waiters>,
        requests: Arc<RequestMetrics>,
        engine: Engine,
        version_gate: VersionGate,
    ) -> (Self, BoxFuture<'static, ()>) {
        let broken = Arc::new(ForwardObserver {
            consensus: consensus.clone(),
            waiters: waiters.clone(),
            at: Mutex::new(None),
        });
        let (forwarder, forwarding) =
            Forwarder::new(consensus.links().clone(), consensus.watch_leader(), broken.clone());
        let propose = Self(Arc::new(ProposerInner {
            consensus,
            waiters,
            forwarder,
            broken,
            requests,
            engine,
            version_gate,
            is_state_trusted: AtomicBool::new(false),
            admission: Admission::new(config.memory_limit_bytes, config.request_timeout()),
            request_bytes_max: config.max_request_bytes,
            request_timeout: config.request_timeout(),
            election_timeout: config.election_timeout,
        }));
        (propose, Box::pin(forwarding))
    }

    /// Deltas are made against this member's values, so those must be beyond doubt.
    pub(crate) fn allow_deltas(&self, is_state_trusted: bool) {
        self.0.is_state_trusted.store(is_state_trusted, Ordering::Relaxed);
    }

    /// Whether writes wait for admission, and some are refused.
    pub fn is_overloaded(&self) -> bool {
        self.0.admission.is_overloaded()
    }

    /// Whether all members support a command, so that it may be proposed.
    pub fn is_supported(&self, command: &proposal::Command) -> bool {
        self.0.version_gate.unsupporting_member(command).is_none()
    }

    /// Like [`Self::submit`], for an idempotent command. If a snapshot is installed meanwhile, the
    /// command is resubmitted immediately: the snapshot may contain it, in which case no result
    /// would ever arrive.
    pub async fn submit_idempotent(
        &self,
        command: proposal::Command,
        principal: &Principal,
    ) -> Result<Response, Error> {
        loop {
            let epoch = self.0.waiters.epoch();
            tokio::select! {
                biased;
                result = self.submit(command.clone(), principal) => return result,
                () = self.0.waiters.installed_since(epoch) => {}
            }
        }
    }

    /// Proposes locally or through the leader, and returns once the entry is applied locally. A
    /// proposal is retried only if it is proven lost.
    pub fn submit(
        &self,
        command: proposal::Command,
        principal: &Principal,
    ) -> impl Future<Output = Result<Response, Error>> {
        self.submit_tracked(command, principal, PendingProposal::default())
    }

    /// Like [`Self::submit`]. If it times out or is dropped, `pending` gets the outcome.
    pub fn submit_tracked<'a, P: BorrowMut<PendingProposal>>(
        &'a self,
        command: proposal::Command,
        principal: &Principal,
        pending: P,
    ) -> impl Future<Output = Result<Response, Error>> + use<'a, P> {
        // Thousands of these futures wait at once, and their size decides how often the CPU's cache
        // is missed. So they hold the proposal, and each rare or short step, in a box.
        self.submit_built(self.0.build_proposal(command, principal), pending)
    }

    async fn submit_built(
        &self,
        built: Result<(Waiter, Box<Proposal>, usize), Error>,
        mut pending: impl BorrowMut<PendingProposal>,
    ) -> Result<Response, Error> {
        let inner = &*self.0;
        let (waiter, mut proposal, bytes) = built?;
        let PendingProposal { waiter: tracked, maybe_appended, deadline, permit } =
            pending.borrow_mut();
        if proposal.command.as_ref().is_some_and(is_load) || bytes > MAX_PRIORITY_BYTES {
            let admitted = inner.admission.admit(bytes, *deadline).await?;
            *permit = Some((admitted, tokio::time::Instant::now() + inner.request_timeout * 2));
        }
        let begin = Instant::now();
        let proposing = inner.requests.propose(proposal.command.as_ref());
        let result = tokio::time::timeout(
            inner.request_timeout,
            inner.drive(tracked.insert(waiter), &mut proposal, maybe_appended),
        )
        .await;
        if let Ok(outcome) = &result {
            *tracked = None;
            if let Some((permit, _)) = permit.take().filter(|_| outcome.is_ok()) {
                permit.applied();
            }
        }
        let response = proposing.ended(match result {
            Ok(Ok(result)) => result.map_err(Error::from),
            Ok(Err(error)) => Err(error),
            Err(_) if maybe_appended.load(Ordering::Relaxed) => Err(inner.timeout(begin)),
            Err(_) => Err(Error::DeadlineExceeded),
        })?;
        if response.is_read() { Ok(response) } else { Box::pin(load_prev_values(response)).await }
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

    /// Registers and encodes a command without proposing it. Used for membership changes, which
    /// have their own openraft API.
    pub fn prepare(&self, command: proposal::Command) -> Result<(Waiter, EncodedProposal), Error> {
        self.prepare_as(command, &Principal::member())
    }

    pub(crate) fn prepare_as(
        &self,
        command: proposal::Command,
        actor: &Principal,
    ) -> Result<(Waiter, EncodedProposal), Error> {
        let (waiter, proposal, _) = self.0.build_proposal(command, actor)?;
        Ok((waiter, EncodedProposal::of(&proposal, EntryPayloadKind::Members)?))
    }

    /// Returns the error for a proposal that was sent after `begin` and timed out.
    pub fn timeout(&self, begin: Instant) -> Error {
        self.0.timeout(begin)
    }

    /// Appends proposals forwarded by another member. Returns those that were rejected or lost.
    pub async fn submit_encoded(
        &self,
        batch: Vec<pb::ForwardedProposal>,
    ) -> Vec<pb::ForwardRefusal> {
        let inner = &*self.0;
        let (leader, term) = inner.consensus.believed_leadership();
        let refuse = |sequence, refusal: pb::Refusal| pb::ForwardRefusal {
            sequence,
            refusal: refusal as i32,
            leader,
        };
        // A proposal is valid only in the term it names; its proposer's loss detection relies on
        // that. A damaged one gets the same refusal, after which it is sent again.
        let (batch, other_term): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|sent| sent.term == term && is_intact(&sent.proposal));
        let mut refused: Vec<_> = other_term
            .iter()
            .map(|proposal| refuse(proposal.sequence, pb::Refusal::NotLeader))
            .collect();
        // These proposals come from another member, so validate each before appending it.
        let (mut commands, mut accepted) =
            (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
        let mut uncached = Vec::new();
        let mut received = Vec::with_capacity(batch.len());
        let backlog = inner.consensus.backlog();
        for pb::ForwardedProposal { sequence, proposal, .. } in batch {
            match EncodedProposal::received(proposal, EntryPayloadKind::Command) {
                Ok((_, Proposal { command: Some(it), .. })) if exceeds_limits(&it, 0, backlog) => {
                    refused.push(refuse(sequence, pb::Refusal::TooManyRequests));
                }
                Ok((encoded, Proposal { command: Some(proposal::Command::DeltaTxn(txn)), .. })) => {
                    uncached.extend(inner.version_gate.state.store().uncached_bases(txn.bases()));
                    received.push((sequence, encoded, Some(txn)));
                }
                Ok((encoded, _)) => received.push((sequence, encoded, None)),
                Err(unfit) => {
                    tracing::error!(%unfit, "rejected a forwarded proposal that no member could apply");
                    refused.push(refuse(sequence, pb::Refusal::Unfit));
                }
            }
        }
        inner.cache_bases(uncached).await;
        for (sequence, encoded, deltas) in received {
            if deltas.is_none_or(|txn| inner.may_append_deltas(&txn, term)) {
                commands.push(Command::from(encoded));
                accepted.push(sequence);
            } else {
                refused.push(refuse(sequence, pb::Refusal::Unfit));
            }
        }
        if accepted.is_empty() {
            return refused;
        }
        // This member's own proposals may as well share the sync.
        inner.forwarder.flush();
        let results = if !may_append(&inner.consensus) {
            Err(pb::Refusal::NotLeader)
        } else {
            inner
                .consensus
                .raft()
                .client_write_many(commands, WriteOption::default())
                .await
                .map_err(|_| pb::Refusal::Stopped)
        };
        let results = match results {
            Ok(results) => results,
            Err(refusal) => {
                refused.extend(accepted.into_iter().map(|sequence| refuse(sequence, refusal)));
                return refused;
            }
        };
        // The stream ends early if consensus stops, and panics if it is polled after its end.
        let mut results = results.fuse();
        for sequence in accepted {
            let refusal = match results.next().await {
                Some(Ok(Ok(_))) => continue,
                Some(Ok(Err(ClientWriteError::ForwardToLeader(_)))) => pb::Refusal::NotLeader,
                Some(Ok(Err(_))) => pb::Refusal::Discarded,
                Some(Err(_)) | None => pb::Refusal::Stopped,
            };
            refused.push(refuse(sequence, refusal));
        }
        refused
    }
}

/// Loads the previous values for a write's response. This blocks only that client, not other
/// writes. The write has committed, so a read error must not suggest that it failed.
async fn load_prev_values(response: Response) -> Result<Response, Error> {
    match tokio::task::spawn_blocking(|| response.read()).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => {
            tracing::warn!(%error, "failed to read the previous values of a write");
            Err(Error::Timeout)
        }
        Err(_) => Err(Error::Timeout),
    }
}

/// Whether this member is the leader and has a quorum that commits. Otherwise it appends nothing,
/// so the proposal can go to the next leader. openraft would notice only much later.
fn may_append(consensus: &Consensus) -> bool {
    consensus.leader() == consensus.member_id() && !consensus.is_commit_stalled()
}

/// Whether a command waits for admission. The others free resources or administer the cluster, so
/// they must get through an overload.
fn is_load(command: &proposal::Command) -> bool {
    use proposal::Command::{DeleteRange, DeltaTxn, LeaseGrant, Put, Txn};
    matches!(command, Put(_) | DeleteRange(_) | Txn(_) | DeltaTxn(_) | LeaseGrant(_))
}

/// Whether a command is refused while so many requests wait, and so many entries are unapplied.
fn exceeds_limits(command: &proposal::Command, waiters: usize, backlog: u64) -> bool {
    let factor = if is_load(command) { 1 } else { PRIORITY_FACTOR };
    waiters >= MAX_WAITERS * factor || backlog > MAX_APPLY_BACKLOG * factor as u64
}

/// Encodes or verifies the deltas of values of this size.
fn run_sized<T>(bytes: u64, work: impl FnOnce() -> T) -> T {
    if bytes >= BLOCKING_DELTA_BYTES { run_blocking(work) } else { work() }
}

fn failed(failure: ProposalFailure) -> Error {
    match failure {
        ProposalFailure::NotLeader => Error::NotLeader,
        ProposalFailure::TooManyRequests => Error::TooManyRequests,
        ProposalFailure::Unfit => Error::Unfit,
        ProposalFailure::Stopped => Error::Stopped,
    }
}

impl ProposerInner {
    /// Registers a waiter and builds the proposal. Returns both, and the proposal's size in bytes.
    fn build_proposal(
        &self,
        command: proposal::Command,
        principal: &Principal,
    ) -> Result<(Waiter, Box<Proposal>, usize), Error> {
        if self.consensus.is_canary {
            return Err(Error::NotForLearner);
        }
        // While the disk hangs, requests time out but their entries stay queued.
        let stuck = self.engine.waiting_log_bytes() > self.admission.memory_bytes();
        if stuck || exceeds_limits(&command, self.waiters.len(), self.consensus.backlog()) {
            return Err(Error::TooManyRequests);
        }
        self.version_gate.check(&command)?;
        let waiter = self.waiters.register();
        let (origin, sequence) = (self.waiters.origin(), waiter.sequence());
        let proposal = Box::new(Proposal {
            origin,
            sequence,
            user: principal.name().into(),
            auth_revision: principal.auth_revision(),
            term: 0,
            command: Some(command),
        });
        let bytes = proposal.encoded_len();
        if bytes > self.request_bytes_max {
            return Err(Error::RequestTooLarge);
        }
        Ok((waiter, proposal, bytes))
    }

    /// An older release would append a damaged proposal, which its checksum would then keep all
    /// other members from accepting.
    fn encode(&self, proposal: &Proposal) -> Result<EncodedProposal, Error> {
        if self.consensus.links().has_unchecked_peer() {
            return Ok(EncodedProposal::of(proposal, EntryPayloadKind::Command)?);
        }
        Ok(EncodedProposal::with_checksum(proposal)?)
    }

    /// Whether deltas may enter the log in `term`. Until an entry of that term is applied, the
    /// member records may be far out of date. Under the CORRUPT alarm the bases may differ.
    fn allows_deltas(&self, term: u64) -> bool {
        self.waiters.epoch().term == term
            && self.is_state_trusted.load(Ordering::Relaxed)
            && self.version_gate.allows_deltas()
            && !self.version_gate.state.has_alarm(AlarmType::Corrupt)
    }

    /// The bases that must be read from disk to encode this proposal's deltas.
    fn uncached_bases(&self, proposal: &Proposal) -> Vec<Revision> {
        let txn = self.swap_of(proposal).filter(|_| self.version_gate.allows_deltas());
        txn.map_or(Vec::new(), |txn| self.version_gate.state.store().uncached_bases(txn.bases()))
    }

    /// The proposal's txn, if it has values to encode and its user may read their bases. The size
    /// of a delta shows in the metrics, and tells how much of the base was guessed.
    fn swap_of<'p>(&self, proposal: &'p Proposal) -> Option<&'p Txn> {
        let Some(command @ proposal::Command::Txn(txn)) = &proposal.command else { return None };
        let state = &self.version_gate.state;
        let precheck = || state.precheck_auth(&proposal.user, proposal.auth_revision, command);
        (txn.swapped_bytes() > 0 && precheck() == AuthPrecheck::Allowed).then_some(txn)
    }

    /// Reads bases on the blocking pool. After a failure their values are logged whole.
    async fn cache_bases(&self, revisions: Vec<Revision>) {
        if revisions.is_empty() {
            return;
        }
        let store = self.version_gate.state.store();
        let read = tokio::task::spawn_blocking(move || store.cache_bases(&revisions));
        if let Ok(Err(error)) = read.await {
            tracing::warn!(%error, "failed to read the base of a delta");
        }
    }

    /// Whether this leader accepts deltas that another member has forwarded.
    fn may_append_deltas(&self, txn: &DeltaTxn, term: u64) -> bool {
        let verify = || self.version_gate.state.store().verify_deltas(txn);
        self.allows_deltas(term) && run_sized(txn.plain_bytes(), verify)
    }

    /// The proposal with its values as deltas, if that is allowed and worthwhile.
    fn with_deltas(&self, proposal: &Proposal) -> Option<Proposal> {
        let txn = self.swap_of(proposal).filter(|_| self.allows_deltas(proposal.term))?;
        let bytes = txn.swapped_bytes() as u64;
        let txn = run_sized(bytes, || self.version_gate.state.store().encode_deltas(txn))?;
        let command = Some(proposal::Command::DeltaTxn(txn));
        Some(Proposal { user: proposal.user.clone(), command, ..*proposal })
    }

    /// Retries until the proposal has an outcome, waiting for a leader if there is none.
    /// `maybe_appended` tracks whether a leader may have appended it.
    async fn drive(
        &self,
        waiter: &mut Waiter,
        proposal: &mut Proposal,
        maybe_appended: &AtomicBool,
    ) -> Result<ApplyResult, Error> {
        self.cache_bases(self.uncached_bases(proposal)).await;
        let mut encoded: Option<EncodedProposal> = None;
        loop {
            let epoch = self.waiters.epoch();
            let (leader, term) = self.consensus.believed_leadership();
            let leader_view = LeaderView { leader, applied_term: epoch.term };
            maybe_appended.store(leader != 0, Ordering::Relaxed);
            if proposal.term != term {
                (proposal.term, encoded) = (term, None);
            }
            let command = match &encoded {
                Some(command) => command.clone(),
                None => {
                    let shrunk = self.with_deltas(proposal);
                    let logged = shrunk.as_ref().unwrap_or(proposal);
                    encoded.insert(self.encode(logged)?).clone()
                }
            };
            let queued = QueuedProposal { sequence: waiter.sequence(), term, proposal: command };
            let Some(settled) = self.attempt(leader, epoch, waiter, queued).await else {
                tracing::info!(term, "resubmitting a proposal that a former leader has lost");
                // Use a new sequence number, so that a late response to the lost proposal is not
                // mistaken for the retry's.
                *waiter = self.waiters.register();
                proposal.sequence = waiter.sequence();
                encoded = None;
                maybe_appended.store(false, Ordering::Relaxed);
                if self.consensus.believed_leadership().1 == term {
                    // The new leader is not known yet.
                    let applied_term = self.waiters.epoch().term;
                    self.back_off(LeaderView { applied_term, ..leader_view }).await;
                }
                continue;
            };
            match settled {
                Ok(result) => return Ok(result),
                Err(ProposalFailure::NotLeader) => {
                    maybe_appended.store(false, Ordering::Relaxed);
                    waiter.rearm();
                    encoded = encoded.filter(|sent| is_intact(sent.bytes()));
                    self.back_off(leader_view).await;
                }
                Err(ProposalFailure::Unfit)
                    if encoded.as_ref().is_some_and(|sent| is_delta_txn(sent.bytes())) =>
                {
                    waiter.rearm();
                    encoded = Some(self.encode(proposal)?);
                }
                Err(failure) => return Err(failed(failure)),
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

    /// Returns the error for a proposal with an unknown outcome. This is never the raw deadline
    /// error, on which the Go client would retry the write; that is reserved for proposals that
    /// never reached a leader.
    fn timeout(&self, begin: Instant) -> Error {
        let elected = self.consensus.leader_since();
        if begin < elected && begin + 2 * self.election_timeout > elected {
            return Error::TimeoutLeaderFail;
        }
        let leader = self.consensus.status().leader;
        let broke = self.broken.at.lock().is_some_and(|at| at >= begin);
        if leader != 0 && leader != self.consensus.member_id() && broke {
            Error::TimeoutConnectionLost
        } else {
            Error::Timeout
        }
    }
}

#[cfg(test)]
mod model;

#[cfg(test)]
mod tests {
    use super::*;
    use proposal::Command::{Compact, DeltaTxn, LeaseCheckpoint, LeaseRevoke, Put};

    /// A keep-alive may wait for a checkpoint entry, and a flood must not make its lease expire.
    #[test]
    fn writes_at_their_limits_leave_room_for_leases_and_compaction() {
        for (waiters, backlog) in [(100_000, 0), (0, 5001)] {
            assert!(exceeds_limits(&Put(Default::default()), waiters, backlog));
            assert!(exceeds_limits(&DeltaTxn(Default::default()), waiters, backlog));
            for command in [
                LeaseCheckpoint(Default::default()),
                LeaseRevoke(Default::default()),
                Compact(Default::default()),
            ] {
                assert!(!exceeds_limits(&command, waiters, backlog), "{command:?}");
                assert!(exceeds_limits(&command, 2 * waiters, 2 * backlog), "{command:?}");
            }
        }
    }
}
