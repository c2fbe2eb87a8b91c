//! Linearizable reads by batched ReadIndex (section 6.4 of Ongaro's dissertation on Raft).
//!
//! ```text
//! leader:   read index = max(first entry of the term, commit index), taken in openraft's core
//!           after the batch started (or the last index, if the whole log is applied)
//!           -> just enough voters for a quorum confirm that they know no newer leader; the rest
//!              are asked if those are slow or fail. They check in memory, without disk I/O
//!           -> a quorum proves that no newer commit was served before the batch started
//! follower: requests the index from the leader. The request doubles as this follower's
//!           confirmation: it was sent, and the index taken, after its reads started. With three
//!           voters no further RPC is needed. With more, the leader asks the missing ones at once,
//!           without waiting for a batch of its own
//! both:     wait until the index is applied locally
//! ```
//!
//! A single-member cluster skips ReadIndex: see [`rusd_storage::raft::SingleMemberTracker`].

mod order;

use crate::Error;
use crate::consensus::Consensus;
use crate::consensus::waiters::Waiters;
use crate::requests::batcher::Batcher;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use openraft::errors::RaftError;
use openraft::raft::linearizable_read::LinearizerOption;
use order::VoterOrder;
use parking_lot::Mutex;
use rusd_network::{Client, TrafficClass, pb};
use rusd_storage::apply::State;
use rusd_storage::engine::Engine;
use rusd_storage::raft::Voters;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// A failed attempt is retried after this time, and a slow one is logged (etcd's ReadIndex retry).
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
/// Request hedging: only a quorum of voters is asked at first, and the rest after this delay. With
/// distant members, all are therefore asked.
const HEDGE_DELAY: Duration = Duration::from_millis(10);
/// Delay between attempts that fail immediately.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Confirms linearizable reads. One batch runs at a time, and serves all reads that arrived before
/// it started. Cheap to clone.
#[derive(Clone)]
pub struct ReadIndex(Arc<ReadIndexInner>);

struct ReadIndexInner {
    consensus: Arc<Consensus>,
    waiters: Arc<Waiters>,
    state: Arc<State>,
    engine: Engine,
    batches: Batcher<Result<u64, Stopped>>,
    order: VoterOrder,
    request_timeout: Duration,
    failures: ReadIndexFailures,
    source: OnceLock<IndexSource>,
}

/// Requests a confirmed, 1-based read index from the leader with this id.
pub type IndexSource = Box<dyn Fn(u64) -> BoxFuture<'static, Option<u64>> + Send + Sync>;

/// Consensus has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stopped;

/// Counts and logs failed ReadIndex requests as etcd does: once per batch, with etcd's messages.
#[derive(Default)]
struct ReadIndexFailures {
    /// Requests that exceeded the request timeout.
    slow: AtomicU64,
    /// Requests whose leader changed before responding.
    failed: AtomicU64,
    /// When a slow one was counted last.
    counted: Mutex<Option<Instant>>,
    /// When a slow attempt was last logged.
    warned_at: Mutex<Option<Instant>>,
}

impl ReadIndexFailures {
    /// Records a read that timed out. Other reads of its batch are not counted.
    fn slow(&self, timeout: Duration) {
        if is_due(&self.counted, timeout) {
            self.slow.fetch_add(1, Relaxed);
            let error = "etcdserver: request timed out";
            tracing::warn!(timeout = ?timeout, error, "timed out waiting for read index response (local node might have slow network)");
        }
    }

    /// Logs that a read has waited for a whole attempt and keeps waiting.
    fn retrying(&self) {
        if is_due(&self.warned_at, ATTEMPT_TIMEOUT) {
            tracing::warn!(retry_timeout = ?ATTEMPT_TIMEOUT, "waiting for ReadIndex response took too long, retrying");
        }
    }
}

/// Whether `delay` has passed since `last`; if so, resets `last`.
fn is_due(last: &Mutex<Option<Instant>>, delay: Duration) -> bool {
    let mut last = last.lock();
    let is_due = last.is_none_or(|at| at.elapsed() >= delay);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

/// What a follower confirms by requesting a read index.
#[derive(Clone, Copy)]
struct Grant {
    from: u64,
    /// The term in which it accepted this leader when it sent the request, or 0.
    term: u64,
}

/// A read index taken as the leader, and the voters that can confirm the leadership.
struct Unconfirmed {
    /// The read index, 1-based as in etcd.
    index: u64,
    /// The term in which this member believes it is the leader.
    term: u64,
    voters: Arc<Voters>,
}

impl Unconfirmed {
    /// Whether these members are a quorum.
    fn is_quorum(&self, granted: &BTreeSet<u64>) -> bool {
        self.voters.iter().all(|set| set.intersection(granted).count() > set.len() / 2)
    }

    /// Returns the members that need not be asked: this leader, and a follower whose request has
    /// confirmed the term of this index.
    fn granted_by(&self, me: u64, grant: Option<Grant>) -> BTreeSet<u64> {
        let follower = grant.filter(|grant| grant.term == self.term).map(|grant| grant.from);
        follower.into_iter().chain([me]).collect()
    }

    /// How many voters must still confirm. During a change of the voters, all are asked.
    fn missing(&self, granted: &BTreeSet<u64>) -> usize {
        match &self.voters[..] {
            [set] => (set.len() / 2 + 1).saturating_sub(set.intersection(granted).count()),
            _ => usize::MAX,
        }
    }
}

/// Why an attempt failed. All but `Stopped` are retryable.
#[derive(Clone, Copy)]
enum AttemptError {
    NotLeader,
    Unconfirmed,
    Stopped,
}

impl ReadIndex {
    /// Confirms reads through `consensus`, each within `request_timeout`.
    pub fn new(
        consensus: Arc<Consensus>,
        waiters: Arc<Waiters>,
        state: Arc<State>,
        engine: Engine,
        request_timeout: Duration,
    ) -> Self {
        Self(Arc::new(ReadIndexInner {
            consensus,
            waiters,
            state,
            engine,
            batches: Batcher::default(),
            order: VoterOrder::default(),
            request_timeout,
            failures: ReadIndexFailures::default(),
            source: OnceLock::new(),
        }))
    }

    /// Replaces the ReadIndex RPC, for a leader that runs etcd. Only the first call has an effect.
    pub fn set_source(&self, source: IndexSource) {
        let _ = self.0.source.set(source);
    }

    /// Returns once a quorum has confirmed the leader, without waiting for the local apply.
    pub async fn confirmed(&self) -> Result<(), Error> {
        let inner = &*self.0;
        if inner.consensus.single_member_term().is_some() {
            return Ok(());
        }
        inner.index_until(Instant::now() + inner.request_timeout).await.map(|_| ())
    }

    /// Returns once this member's state includes everything that was committed anywhere when
    /// the call was made. A standby that is behind fails at once.
    pub async fn linearizable(&self) -> Result<(), Error> {
        if self.0.consensus.is_standby() {
            return Box::pin(self.0.consensus.unless_behind(self.catch_up(None))).await;
        }
        self.linearizable_within(None).await
    }

    /// Like [`Self::linearizable`], but a standby waits as any other member does. Once a quorum has
    /// confirmed the index, it waits for at most `apply_timeout` until this member has applied it.
    pub async fn linearizable_within(&self, apply_timeout: Option<Duration>) -> Result<(), Error> {
        if self.0.consensus.single_member_term().is_some() {
            return Ok(());
        }
        // Boxed, because the future of every read would contain it, and be copied several times.
        Box::pin(self.catch_up(apply_timeout)).await
    }

    async fn catch_up(&self, apply_timeout: Option<Duration>) -> Result<(), Error> {
        let inner = &*self.0;
        let deadline = Instant::now() + inner.request_timeout;
        let index = inner.index_until(deadline).await?;
        if inner.waiters.applied_index() >= index {
            return Ok(());
        }
        let deadline = apply_timeout.map_or(deadline, |timeout| Instant::now() + timeout);
        tokio::time::timeout_at(deadline, inner.waiters.wait_applied(index))
            .await
            .map_err(|_| Error::TimeoutApplied)?;
        debug_assert!(inner.waiters.applied_index() >= index, "a read would miss entry {index}");
        Ok(())
    }

    /// Whether this member's leader has a quorum. Makes one attempt.
    pub async fn has_quorum(&self) -> bool {
        let leader = self.0.consensus.believed_leader();
        leader != 0
            && matches!(
                tokio::time::timeout(
                    self.0.consensus.timeouts().round_trip,
                    self.0.index_from_leader(leader)
                )
                .await,
                Ok(Ok(_))
            )
    }

    /// Makes one attempt to get a read index from another member. It logs no failure.
    pub(crate) async fn index_of_leader(&self) -> Option<u64> {
        let leader = Some(self.0.consensus.believed_leader()).filter(|leader| *leader != 0)?;
        self.0.index_from_leader(leader).await.ok()
    }

    /// Returns the numbers of ReadIndex requests since startup that timed out, and that saw a
    /// leader change.
    pub fn failures(&self) -> (u64, u64) {
        let ReadIndexFailures { slow, failed, .. } = &self.0.failures;
        (slow.load(Relaxed), failed.load(Relaxed))
    }

    /// Serves a follower's ReadIndex RPC: returns a 1-based index confirmed after the request
    /// arrived. Leader only. `granted_term` is the term in which `from` accepted this leader when
    /// it sent the request, or 0.
    pub async fn confirmed_index(&self, from: u64, granted_term: u64) -> Result<u64, pb::Refusal> {
        let inner = &*self.0;
        if inner.consensus.believed_leader() != inner.consensus.member_id() {
            return Err(pb::Refusal::NotLeader);
        }
        // The request already stands for a batch of reads. Waiting for a batch here too would only
        // add a round trip.
        let index = Box::pin(inner.fetch_index(Some(Grant { from, term: granted_term })));
        match tokio::time::timeout(inner.consensus.timeouts().round_trip * 2, index).await {
            Ok(Ok(index)) => Ok(index),
            Ok(Err(Stopped)) => Err(pb::Refusal::Stopped),
            Err(_) => Err(pb::Refusal::Unconfirmed),
        }
    }
}

impl ReadIndexInner {
    async fn index(&self) -> Result<u64, Stopped> {
        self.batches.join(|| self.fetch_index(None)).await
    }

    /// Like [`Self::index`], with a deadline and the errors that clients see.
    async fn index_until(&self, deadline: Instant) -> Result<u64, Error> {
        let mut index = std::pin::pin!(self.index());
        loop {
            let retry_at = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
            match tokio::time::timeout_at(retry_at, &mut index).await {
                Ok(index) => return index.map_err(|Stopped| Error::Stopped),
                Err(_) if retry_at < deadline => self.failures.retrying(),
                Err(_) => {
                    self.failures.slow(self.request_timeout);
                    return Err(Error::Timeout);
                }
            }
        }
    }

    /// Runs one batch until it has an index, waiting for a leader and following leader changes.
    /// etcd fails all reads on a leader change, and its clients do not retry all of them: a login
    /// fails for good. No client retry is needed here, because any leader's index is taken after
    /// the batch started. `grant` is set if the batch is a follower's, which has asked this leader.
    async fn fetch_index(&self, grant: Option<Grant>) -> Result<u64, Stopped> {
        let (leader_change, mut leader) = (self.consensus.leader_change(), 0);
        loop {
            let leader_view = leader_change.view();
            let now = leader_view.leader;
            if now != 0 {
                let before = std::mem::replace(&mut leader, now);
                if before != 0 && before != now {
                    self.failures.failed.fetch_add(1, Relaxed);
                }
            }
            let began = Instant::now();
            let attempt = match now {
                0 => Err(AttemptError::NotLeader),
                _ if now == self.consensus.member_id() => leader_change
                    .unless_replaced(leader_view, self.index_as_leader(grant))
                    .await
                    .unwrap_or(Err(AttemptError::NotLeader)),
                _ => leader_change
                    .unless_replaced(leader_view, self.index_from_leader(now))
                    .await
                    .unwrap_or(Err(AttemptError::NotLeader)),
            };
            let delay = match attempt {
                Ok(index) => return Ok(index),
                Err(AttemptError::Stopped) => return Err(Stopped),
                Err(AttemptError::NotLeader) => RETRY_DELAY.saturating_sub(began.elapsed()),
                Err(AttemptError::Unconfirmed) => {
                    ATTEMPT_TIMEOUT.saturating_sub(began.elapsed()).max(RETRY_DELAY)
                }
            };
            leader_change.backoff(leader_view, delay).await;
        }
    }

    async fn index_as_leader(&self, grant: Option<Grant>) -> Result<u64, AttemptError> {
        let taken = self.take_index().await?;
        let granted = taken.granted_by(self.consensus.member_id(), grant);
        self.confirm(&taken, granted).await.then_some(taken.index).ok_or(AttemptError::Unconfirmed)
    }

    /// Takes an unconfirmed read index for a batch that starts with this call.
    async fn take_index(&self) -> Result<Unconfirmed, AttemptError> {
        if let Some(taken) = self.take_index_if_idle() {
            return Ok(taken);
        }
        let raft = self.consensus.raft();
        let option = LinearizerOption::new(None, true).with_wait_timeout(ATTEMPT_TIMEOUT);
        // Send both requests together, so that openraft's core wakes only once. All that matters is
        // that both results postdate the start of the batch.
        let (linearizer, voters) = tokio::join!(
            raft.get_read_linearizer(option),
            self.consensus.read_state(|state| state
                .membership_state
                .effective()
                .get_joint_config()
                .clone()),
        );
        let linearizer = linearizer.map_err(|error| match error {
            RaftError::APIError(openraft::errors::LinearizableReadError::ForwardToLeader(_)) => {
                AttemptError::NotLeader
            }
            RaftError::APIError(_) => AttemptError::Unconfirmed,
            RaftError::Fatal(_) => AttemptError::Stopped,
        })?;
        let voters = voters.ok_or(AttemptError::Stopped)?;
        let read = linearizer.read_log_id();
        Ok(Unconfirmed {
            index: read.index() + 1,
            term: read.committed_leader_id().term,
            voters: Arc::new(voters),
        })
    }

    /// Fast path: takes the index without waking openraft's thread, if this leader's whole log is
    /// applied.
    ///
    /// A leader appends to its own log before it commits. So if the last entry is applied and is of
    /// this leader's term, nothing newer was committed when the last index was read, except by
    /// another leader, which the quorum confirmation rules out. For the same reason the applied
    /// voters are the effective ones. The last index must be read last.
    ///
    /// A leader that resumed its old term after a restart might have lost the tail of its log;
    /// `enable_leader_restore` is off.
    fn take_index_if_idle(&self) -> Option<Unconfirmed> {
        let (leader, term) = self.consensus.believed_leadership();
        let applied = self
            .state
            .applied()
            .filter(|applied| leader == self.consensus.member_id() && applied.term == term)?;
        let voters = self.consensus.settled_voters()?;
        let (_, last) = self.engine.log_bounds().0?;
        (last == applied).then(|| Unconfirmed { index: applied.index + 1, term, voters })
    }

    /// Whether a quorum of each voter set knows of no newer leader. The members in `granted`
    /// count without being asked.
    async fn confirm(&self, taken: &Unconfirmed, mut granted: BTreeSet<u64>) -> bool {
        let (me, term, voters) = (self.consensus.member_id(), taken.term, &taken.voters);
        if !self.consensus.vote().confirms(term, me) {
            return false;
        }
        if taken.is_quorum(&granted) {
            return true;
        }
        let others: BTreeSet<u64> =
            voters.iter().flatten().copied().filter(|id| *id != me).collect();
        let mut order = self.order.of(others);
        order.retain(|id| !granted.contains(id));
        let mut later = order.clone();
        let mut to_send = Vec::from_iter(later.drain(..taken.missing(&granted).min(order.len())));
        let mut responses = FuturesUnordered::new();
        let mut hedge = std::pin::pin!(tokio::time::sleep(HEDGE_DELAY));
        loop {
            responses.extend(to_send.drain(..).map(|id| self.confirm_by(id, term)));
            tokio::select! {
                biased;
                response = responses.next() => match response {
                    Some((id, true)) if granted.insert(id) && taken.is_quorum(&granted) => break,
                    Some((_, true)) => {}
                    None if later.is_empty() => return false,
                    _ => to_send.append(&mut later),
                },
                () = &mut hedge, if !later.is_empty() => to_send.append(&mut later),
            }
        }
        // Let outstanding RPCs finish in the background. Dropping them would reset their streams,
        // and HTTP/2 closes connections with many resets.
        if !responses.is_empty() {
            tokio::spawn(responses.for_each(|_| std::future::ready(())));
        }
        // `later` is the end of `order` that was never asked.
        self.order.move_back(&order[..order.len() - later.len()], &granted);
        true
    }

    fn confirm_by(&self, id: u64, term: u64) -> impl Future<Output = (u64, bool)> + Send + 'static {
        let (links, me) = (self.consensus.links().clone(), self.consensus.member_id());
        async move {
            // Bound the RPCs in flight to an unresponsive peer.
            let metrics = links.metrics(id);
            let Some(_slot) = metrics.confirmation_slot() else { return (id, false) };
            let send =
                |mut client: Client, request| async move { client.confirm_leader(request).await };
            let (timeout, request) = (
                links.timeouts.round_trip,
                pb::ConfirmRequest { term, leader: me, heartbeat: false, slack_millis: 0 },
            );
            let response = links.call(id, TrafficClass::Read, Some(timeout), request, send).await;
            (id, response.is_ok_and(|response| response.granted))
        }
    }

    async fn index_from_leader(&self, leader: u64) -> Result<u64, AttemptError> {
        if let Some(source) = self.source.get() {
            return source(leader).await.ok_or(AttemptError::Unconfirmed);
        }
        let links = self.consensus.links();
        let (believed, term) = self.consensus.believed_leadership();
        let granted_term = if believed == leader && self.consensus.vote().confirms(term, leader) {
            term
        } else {
            0
        };
        let send = |mut client: Client, request| async move { client.read_index(request).await };
        let response = links
            .call(
                leader,
                TrafficClass::Read,
                Some(links.timeouts.stall),
                pb::ReadIndexRequest { granted_term },
                send,
            )
            .await;
        let response = response.map_err(|_| AttemptError::Unconfirmed)?;
        match response.refusal() {
            pb::Refusal::None => Ok(response.index),
            pb::Refusal::NotLeader | pb::Refusal::Stopped => Err(AttemptError::NotLeader),
            _ => Err(AttemptError::Unconfirmed),
        }
    }
}

#[cfg(test)]
mod model;
