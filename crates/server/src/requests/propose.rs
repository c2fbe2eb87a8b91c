//! The write path: proposes a command and returns its result once it is applied locally.
//!
//! ```text
//! register a waiter -> admission control -> encode once -> queue -> local leader:  openraft
//!                                                                   remote leader: its stream
//! the waiter receives the result when *this* member has applied the entry
//! ```
//!
//! | file | job |
//! |---|---|
//! | `sender.rs` | the proposing member: sends a write until its outcome is known |
//! | `leader.rs` | the leader: checks proposals, and appends them |
//! | `deltas.rs` | encodes and verifies a compare-and-swap as a delta |
//! | `pending.rs` | a write that outlives its request |

mod deltas;
mod leader;
mod pending;
mod sender;

pub use pending::PendingProposal;

use crate::Error;
use crate::consensus::Consensus;
use crate::consensus::waiters::{ProposalFailure, Waiter, Waiters};
use crate::requests::RequestMetrics;
use crate::requests::admission::Admission;
use crate::requests::principal::Principal;
use crate::requests::version_gate::VersionGate;
use futures::future::BoxFuture;
use leader::QueueHandler;
use prost::Message;
use rusd_network::Forwarder;
use rusd_storage::command::{
    EncodedProposal, EntryPayloadKind, MemberRole, Proposal, Response, proposal,
};
use rusd_storage::engine::Engine;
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

/// Submits commands and waits until this member has applied them. Cheap to clone.
#[derive(Clone)]
pub struct Proposer(Arc<ProposerInner>);

struct ProposerInner {
    consensus: Arc<Consensus>,
    waiters: Arc<Waiters>,
    forwarder: Forwarder,
    queue_handler: Arc<QueueHandler>,
    requests: Arc<RequestMetrics>,
    engine: Engine,
    version_gate: VersionGate,
    is_state_trusted: AtomicBool,
    admission: Admission,
    request_bytes_max: usize,
    request_timeout: Duration,
    election_timeout: Duration,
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
        let queue_handler = Arc::new(QueueHandler::new(consensus.clone(), waiters.clone()));
        let (forwarder, forwarding) = Forwarder::new(
            consensus.links().clone(),
            consensus.watch_leader(),
            queue_handler.clone(),
        );
        let propose = Self(Arc::new(ProposerInner {
            consensus,
            waiters,
            forwarder,
            queue_handler,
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
        let PendingProposal { waiter: tracked, delivery, deadline, permit } = pending.borrow_mut();
        if proposal.command.as_ref().is_some_and(is_load) || bytes > MAX_PRIORITY_BYTES {
            let admitted = inner.admission.admit(bytes, *deadline).await?;
            *permit = Some((admitted, tokio::time::Instant::now() + inner.request_timeout * 2));
        }
        let begin = Instant::now();
        let proposing = inner.requests.propose(proposal.command.as_ref());
        let result = tokio::time::timeout(
            inner.request_timeout,
            inner.drive(tracked.insert(waiter), &mut proposal, delivery),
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
            Err(_) if delivery.may_be_appended() => Err(inner.timeout(begin)),
            Err(_) => Err(Error::DeadlineExceeded),
        })?;
        if response.is_read() { Ok(response) } else { Box::pin(load_prev_values(response)).await }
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

/// Whether a command waits for admission. The others free resources or administer the cluster, so
/// they must get through an overload.
fn is_load(command: &proposal::Command) -> bool {
    use proposal::Command::{DeleteRange, DeltaTxn, LeaseGrant, Put, Txn};
    matches!(command, Put(_) | DeleteRange(_) | Txn(_) | DeltaTxn(_) | LeaseGrant(_))
}

/// Whether a standby may propose a command. It must still remove the key of a lock that was waiting
/// when it became a standby. A local continuous backup begins with an empty checkpoint.
fn suits_standby(command: &proposal::Command, principal: &Principal) -> bool {
    use proposal::Command::{Authenticate, ChangeMember, PublishMember};
    matches!(command, Authenticate(_) | ChangeMember(_) | PublishMember(_))
        || matches!(command, proposal::Command::LeaseCheckpoint(it) if it.items.is_empty())
        || *principal == Principal::member_for_keys()
}

/// Whether a command is refused while so many requests wait, and so many entries are unapplied.
fn exceeds_limits(command: &proposal::Command, waiters: usize, backlog: u64) -> bool {
    let factor = if is_load(command) { 1 } else { PRIORITY_FACTOR };
    waiters >= MAX_WAITERS * factor || backlog > MAX_APPLY_BACKLOG * factor as u64
}

fn failed(failure: ProposalFailure) -> Error {
    match failure {
        ProposalFailure::NotLeader => Error::NotLeader,
        ProposalFailure::TooManyRequests => Error::TooManyRequests,
        ProposalFailure::Unfit => Error::Unfit,
        ProposalFailure::Stopped => Error::Stopped,
    }
}

/// By how much a proposal may exceed `--max-request-bytes`. `rusd copy` writes each value in a
/// transaction with its bookkeeping, and the largest value of its source must still fit.
fn allowance(proposal: &Proposal) -> usize {
    let Some(proposal::Command::Txn(txn)) = &proposal.command else { return 0 };
    let first = txn.compare.first();
    if first.is_some_and(|compare| compare.key.starts_with(b"rusd.copy/owner/")) {
        64 << 10
    } else {
        0
    }
}

impl ProposerInner {
    /// Registers a waiter and builds the proposal. Returns both, and the proposal's size in bytes.
    fn build_proposal(
        &self,
        command: proposal::Command,
        principal: &Principal,
    ) -> Result<(Waiter, Box<Proposal>, usize), Error> {
        let may_propose = match self.consensus.role() {
            MemberRole::Voter | MemberRole::PendingVoter | MemberRole::Learner => true,
            MemberRole::Standby => {
                suits_standby(&command, principal) || self.consensus.role.stands_in()
            }
            MemberRole::Canary => false,
        };
        if !may_propose {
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
        if bytes > self.request_bytes_max && bytes > self.request_bytes_max + allowance(&proposal) {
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

    /// Returns the error for a proposal with an unknown outcome. This is never the raw deadline
    /// error, on which the Go client would retry the write; that is reserved for proposals that
    /// never reached a leader.
    fn timeout(&self, begin: Instant) -> Error {
        let elected = self.consensus.leader_since();
        if begin < elected && begin + 2 * self.election_timeout > elected {
            return Error::TimeoutLeaderFail;
        }
        let leader = self.consensus.status().leader;
        let broke = self.queue_handler.has_broken_since(begin);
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
