//! Proposal wait list: a waiter is a request that waits until its entry is applied locally.
//!
//! Results are stored entry by entry, but their requests are woken at the end of the batch. So a
//! connection finds all its results at once, and sends them with one system call.

use parking_lot::Mutex;
use rusd_storage::command::ApplyResult;
use rusd_storage::raft::{ProposalLoss, ProposalLossSink, ResultSink};
use rusd_storage::types::LogPosition;
use std::collections::HashMap;
use std::future::poll_fn;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};
use tokio::sync::watch;

const SHARDS: usize = 16;
/// This many consecutive proposals share a shard. They are usually registered and applied together.
const SHARD_RUN: u64 = 16;
/// An empty shard keeps room for this many requests, so that a past overload holds no memory.
const SHARD_CAPACITY_KEPT: usize = 128;
/// How many of this process's latest proposals are checked for being applied twice.
const RECENT_PROPOSALS: usize = 1024;

/// Why a proposal has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalFailure {
    /// This member is not the leader. Nothing was appended, so a retry is safe.
    NotLeader,
    /// Admission control rejected the proposal; nothing was appended.
    TooManyRequests,
    /// No member could apply the entry, so it was not appended and never will be.
    Unfit,
    /// Consensus has stopped.
    Stopped,
}

type Outcome = Result<ApplyResult, ProposalFailure>;

/// Hashes sequence numbers. They are dense, so one multiplication spreads them well enough.
#[derive(Default)]
struct SequenceHasher(u64);

impl Hasher for SequenceHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, _: &[u8]) {
        unreachable!("only sequence numbers are hashed")
    }
    fn write_u64(&mut self, sequence: u64) {
        self.0 = sequence.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
}

/// A request that waits for an outcome, or has not yet taken it.
#[derive(Default)]
struct Slot {
    outcome: Option<Outcome>,
    waker: Option<Waker>,
}

type Shard = HashMap<u64, Slot, BuildHasherDefault<SequenceHasher>>;

/// The waiters of this process, and its applied index.
pub struct Waiters {
    origin: u64,
    next: AtomicU64,
    shards: [Mutex<Shard>; SHARDS],
    count: AtomicUsize,
    /// The requests whose entries are in the batch that is being applied.
    to_wake: Mutex<Vec<Waker>>,
    /// The sequence numbers that were applied last, each at its remainder.
    recent: Box<[AtomicU64]>,
    /// Applied index, 1-based as in etcd (openraft's + 1).
    applied: watch::Sender<u64>,
    applied_now: AtomicU64,
    epoch: watch::Sender<ApplyEpoch>,
    /// The epoch's term, for subscribers that need nothing else.
    applied_term: watch::Sender<u64>,
}

/// A point in the sequence of applied entries, used to determine later whether a proposal was lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct ApplyEpoch {
    /// Term of the last applied entry.
    pub term: u64,
    /// Number of snapshots installed. Entries in a snapshot are applied without notifying their
    /// waiters.
    pub installs: u64,
}

impl ApplyEpoch {
    /// Whether a proposal for `term` that was sent in the epoch `sent` is lost for good, given that
    /// it has no result yet.
    pub fn proves_loss(self, sent: Self, term: u64) -> bool {
        self.term > term && self.installs == sent.installs
    }
}

impl Waiters {
    /// `origin` must be nonzero and random per process start, so that results from before a restart
    /// never reach new requests.
    pub fn new(origin: u64) -> Arc<Self> {
        Arc::new(Self {
            origin,
            next: AtomicU64::new(1),
            shards: Default::default(),
            count: AtomicUsize::new(0),
            to_wake: Mutex::default(),
            recent: (0..RECENT_PROPOSALS).map(|_| AtomicU64::new(0)).collect(),
            applied: watch::Sender::new(0),
            applied_now: AtomicU64::new(0),
            epoch: watch::Sender::default(),
            applied_term: watch::Sender::new(0),
        })
    }

    /// Identifies this process in its proposals.
    pub fn origin(&self) -> u64 {
        self.origin
    }

    /// Number of waiting requests.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether no request is waiting.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Applied index, 1-based as in etcd.
    pub fn applied_index(&self) -> u64 {
        self.applied_now.load(Ordering::Acquire)
    }

    /// Sets the applied position recovered at startup.
    pub fn recovered(&self, applied: Option<LogPosition>) {
        if let Some(applied) = applied {
            self.advanced(applied);
        }
    }

    /// Resolves once `index` (1-based) is applied and published.
    pub async fn wait_applied(&self, index: u64) {
        if self.applied_index() >= index {
            return;
        }
        let mut applied = self.applied.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = applied.wait_for(|applied| *applied >= index).await;
    }

    /// Returns the current epoch, for [`Self::lost`]. Must be read before proposing.
    pub fn epoch(&self) -> ApplyEpoch {
        *self.epoch.borrow()
    }

    /// Returns a watch on the term of the last applied entry.
    pub fn watch_applied_term(&self) -> watch::Receiver<u64> {
        self.applied_term.subscribe()
    }

    /// Resolves once a proposal sent in `epoch` to the leader of `term` is known to be lost, that
    /// is, once an entry of a later term is applied: no more entries of `term` follow, and every
    /// applied one has notified its waiter. Never resolves if a snapshot was installed since
    /// `epoch`, because the snapshot may contain the proposal.
    pub async fn lost(&self, epoch: ApplyEpoch, term: u64) {
        let mut now = self.epoch.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = now.wait_for(|now| now.proves_loss(epoch, term)).await;
    }

    /// Resolves once a snapshot is installed after `epoch`. Local waiters are never notified of the
    /// entries in it.
    pub async fn installed_since(&self, epoch: ApplyEpoch) {
        // Cannot fail: `self` owns the sender.
        let _ = self.epoch.subscribe().wait_for(|now| now.installs != epoch.installs).await;
    }

    /// Registers a request. Dropping the waiter deregisters it.
    pub fn register(self: &Arc<Self>) -> Waiter {
        let sequence = self.next.fetch_add(1, Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
        self.arm(sequence);
        Waiter { waiters: self.clone(), sequence, is_armed: true }
    }

    fn arm(&self, sequence: u64) {
        self.shard(sequence).lock().insert(sequence, Slot::default());
    }

    fn shard(&self, sequence: u64) -> &Mutex<Shard> {
        &self.shards[(sequence / SHARD_RUN) as usize % SHARDS]
    }

    /// Stores an outcome unless the request has one or is gone. Returns the waker to call.
    fn complete(&self, sequence: u64, outcome: Outcome) -> Option<Waker> {
        let mut shard = self.shard(sequence).lock();
        let slot = shard.get_mut(&sequence)?;
        slot.outcome.get_or_insert(outcome);
        slot.waker.take()
    }

    /// Notifies the waiter that its proposal has failed.
    pub fn fail(&self, sequence: u64, failure: ProposalFailure) {
        if let Some(waker) = self.complete(sequence, Err(failure)) {
            waker.wake();
        }
    }

    /// Lets every request check whether a new term proves its proposal lost.
    fn wake_all(&self) {
        for shard in &self.shards {
            let wakers: Vec<Waker> =
                shard.lock().values_mut().filter_map(|slot| slot.waker.take()).collect();
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

impl ResultSink for Waiters {
    fn applied(&self, origin: u64, sequence: u64, position: LogPosition, result: ApplyResult) {
        if origin == self.origin && sequence != 0 {
            // A refused proposal is sent again under its number, so a wrong refusal shows here.
            let slot = &self.recent[sequence as usize % RECENT_PROPOSALS];
            let earlier = slot.swap(sequence, Ordering::Relaxed);
            assert_ne!(earlier, sequence, "a proposal is applied again, at {position:?}");
            let waker = self.complete(sequence, Ok(result));
            self.to_wake.lock().extend(waker);
        }
    }

    fn advanced(&self, applied: LogPosition) {
        self.applied_now.fetch_max(applied.index + 1, Ordering::Release);
        // Without subscribers this costs one lock and no wake-up.
        self.applied.send_modify(|index| *index = (*index).max(applied.index + 1));
        self.to_wake.lock().drain(..).for_each(Waker::wake);
        if self.epoch.borrow().term < applied.term {
            self.epoch.send_modify(|epoch| epoch.term = applied.term);
            self.applied_term.send_replace(applied.term);
            self.wake_all();
        }
    }

    fn installed(&self, applied: LogPosition) {
        // Must come first, so that no waiter mistakes the new term for proof of a loss.
        self.epoch.send_modify(|epoch| epoch.installs += 1);
        self.advanced(applied);
    }
}

impl ProposalLossSink for Waiters {
    fn lost(&self, token: u64, loss: ProposalLoss) {
        match loss {
            ProposalLoss::NotLeader => self.fail(token, ProposalFailure::NotLeader),
            // Another leader truncated the entry from this log, but it may survive in other logs.
            // Only later entries settle that, so the waiter keeps waiting.
            ProposalLoss::Discarded => {}
            ProposalLoss::Stopped => self.fail(token, ProposalFailure::Stopped),
        }
    }
}

/// One waiting request.
pub struct Waiter {
    waiters: Arc<Waiters>,
    sequence: u64,
    /// Whether it has a slot. Taking the outcome removes that.
    is_armed: bool,
}

impl Waiter {
    /// Returns the outcome if it is already available.
    pub fn try_outcome(&mut self) -> Option<Result<ApplyResult, ProposalFailure>> {
        self.take(None)
    }

    /// Takes the outcome, or else leaves `waker` in the slot.
    fn take(&mut self, waker: Option<&Waker>) -> Option<Outcome> {
        let mut shard = self.waiters.shard(self.sequence).lock();
        let slot = shard.get_mut(&self.sequence)?;
        if slot.outcome.is_none() {
            slot.waker = waker.cloned().or(slot.waker.take());
            return None;
        }
        self.is_armed = false;
        remove(&mut shard, self.sequence)?.outcome
    }

    /// The sequence number that identifies the proposal, together with the origin.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    fn poll_outcome(&mut self, cx: &Context<'_>) -> Poll<Outcome> {
        assert!(self.is_armed, "the outcome of proposal {} was taken before", self.sequence);
        self.take(Some(cx.waker())).map_or(Poll::Pending, Poll::Ready)
    }

    /// Waits for the result. Cancel-safe. After it has returned, call [`Self::rearm`] before
    /// calling it again.
    pub async fn outcome(&mut self) -> Outcome {
        poll_fn(|cx| self.poll_outcome(cx)).await
    }

    /// Like [`Self::outcome`], but returns `None` when [`Waiters::lost`] would resolve.
    pub(crate) async fn outcome_unless_lost(
        &mut self,
        sent: ApplyEpoch,
        term: u64,
    ) -> Option<Outcome> {
        poll_fn(|cx| match self.poll_outcome(cx) {
            Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
            // The waker is in place, so a term that comes after this check wakes it. This entry and
            // one of a later term may both have been applied since the poll above.
            Poll::Pending if self.waiters.epoch().proves_loss(sent, term) => {
                Poll::Ready(self.try_outcome().filter(Result::is_ok))
            }
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// Waits for the result, but not beyond the next term or snapshot, after which none may come.
    pub(crate) async fn applies_in_epoch(mut self) -> bool {
        let mut epoch = self.waiters.epoch.subscribe();
        // A rejection may have been received already.
        self.is_armed
            && tokio::select! {
                outcome = self.outcome() => outcome.is_ok(),
                _ = epoch.changed() => false,
            }
    }

    /// Must be called after a rejection, before retrying the proposal.
    pub fn rearm(&mut self) {
        self.waiters.arm(self.sequence);
        self.is_armed = true;
    }
}

fn remove(shard: &mut Shard, sequence: u64) -> Option<Slot> {
    let slot = shard.remove(&sequence);
    if shard.is_empty() {
        shard.shrink_to(SHARD_CAPACITY_KEPT);
    }
    slot
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if self.is_armed {
            // A result may pin history, so it is dropped after the lock is released.
            let _slot = remove(&mut self.waiters.shard(self.sequence).lock(), self.sequence);
        }
        self.waiters.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream::FuturesUnordered;
    use futures::{FutureExt, StreamExt};
    use rusd_storage::command::Response;

    fn at(index: u64) -> LogPosition {
        LogPosition { term: 1, index }
    }

    #[tokio::test]
    async fn results_find_their_request_and_no_other() {
        let waiters = Waiters::new(7);
        let (mut one, mut two) = (waiters.register(), waiters.register());
        waiters.applied(8, one.sequence(), at(1), Ok(Response::Empty { revision: 1 }));
        waiters.applied(7, two.sequence(), at(2), Ok(Response::Empty { revision: 2 }));
        assert_eq!(two.outcome().await, Ok(Ok(Response::Empty { revision: 2 })));
        waiters.fail(one.sequence(), ProposalFailure::NotLeader);
        assert_eq!(one.outcome().await, Err(ProposalFailure::NotLeader));
        one.rearm();
        waiters.applied(7, one.sequence(), at(3), Ok(Response::Empty { revision: 3 }));
        assert_eq!(one.outcome().await, Ok(Ok(Response::Empty { revision: 3 })));
        drop((one, two));
        assert!(waiters.is_empty());
        assert!(waiters.shards.iter().all(|shard| shard.lock().is_empty()));
    }

    #[tokio::test]
    async fn a_dropped_waiter_is_forgotten() {
        let waiters = Waiters::new(7);
        let sequence = waiters.register().sequence();
        waiters.applied(7, sequence, at(0), Ok(Response::Empty { revision: 1 }));
        assert!(waiters.is_empty());
    }

    #[tokio::test]
    async fn a_later_term_proves_a_loss_unless_a_snapshot_hid_it() {
        let waiters = Waiters::new(7);
        let term = |term| LogPosition { term, index: 9 };
        let epoch = waiters.epoch();
        let lost = waiters.lost(epoch, 3);
        tokio::pin!(lost);
        waiters.advanced(term(3));
        assert!(futures::poll!(&mut lost).is_pending(), "still the same term");
        waiters.advanced(term(4));
        lost.await;
        let lost = waiters.lost(waiters.epoch(), 4);
        tokio::pin!(lost);
        waiters.installed(term(6));
        assert!(futures::poll!(&mut lost).is_pending());
        waiters.advanced(term(7));
        assert!(futures::poll!(&mut lost).is_pending(), "it may be in the snapshot");
        waiters.lost(waiters.epoch(), 6).await;
    }

    #[tokio::test]
    async fn the_end_of_a_batch_wakes_its_requests_and_a_new_term_all_others() {
        let waiters = Waiters::new(7);
        let epoch = waiters.epoch();
        // This polls a request only after it was woken.
        let mut requests: FuturesUnordered<_> = [waiters.register(), waiters.register()]
            .into_iter()
            .map(async |mut waiter| waiter.outcome_unless_lost(epoch, 1).await)
            .collect();
        let mut next = || requests.next().now_or_never().flatten();
        assert_eq!(next(), None);
        waiters.applied(7, 1, at(1), Ok(Response::Empty { revision: 1 }));
        assert_eq!(next(), None);
        waiters.advanced(at(1));
        assert_eq!(next(), Some(Some(Ok(Ok(Response::Empty { revision: 1 })))));
        assert_eq!(next(), None);
        waiters.advanced(LogPosition { term: 2, index: 2 });
        assert_eq!(next(), Some(None));
    }

    #[tokio::test]
    async fn applied_counts_from_one() {
        let waiters = Waiters::new(7);
        assert_eq!(waiters.applied_index(), 0);
        let waiting = waiters.wait_applied(5);
        tokio::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());
        waiters.advanced(at(4));
        waiting.await;
        assert_eq!(waiters.applied_index(), 5);
    }
}
