//! Requests that wait for their entry to be applied on this member.

use parking_lot::Mutex;
use rusd_storage::command::ApplyResult;
use rusd_storage::raft::{Loss, Losses, ResultSink};
use rusd_storage::types::LogPosition;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::sync::{oneshot, watch};

const SHARDS: usize = 16;

/// Why a proposal has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// This member doesn't lead. Nothing was appended, so the proposal may be made again.
    NotLeader,
    /// The backlog is full, and nothing was appended.
    TooManyRequests,
    /// No member could apply the entry, so it was not appended and never will be.
    Unfit,
    /// Consensus has ended.
    Stopped,
}

type Outcome = Result<ApplyResult, Unanswered>;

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

type Shard = HashMap<u64, oneshot::Sender<Outcome>, BuildHasherDefault<SequenceHasher>>;

/// The waiting requests of this process, and how far it has applied.
pub struct Waiters {
    origin: u64,
    next: AtomicU64,
    shards: [Mutex<Shard>; SHARDS],
    count: AtomicUsize,
    /// Applied index, counted as etcd does (openraft's + 1).
    applied: watch::Sender<u64>,
    applied_now: AtomicU64,
    era: watch::Sender<Era>,
    /// The term of the era, for those who need nothing else of it.
    applied_term: watch::Sender<u64>,
}

/// A point in the history of applied entries. It serves to judge later whether a proposal was lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Era {
    /// Term of the last applied entry.
    pub term: u64,
    /// How many snapshots were installed. The entries in a snapshot are applied without telling
    /// their proposers.
    installs: u64,
}

impl Waiters {
    /// `origin` must be random for each start of the process, and not 0, so that results of an
    /// earlier run never reach new requests.
    pub fn new(origin: u64) -> Arc<Self> {
        Arc::new(Self {
            origin,
            next: AtomicU64::new(1),
            shards: Default::default(),
            count: AtomicUsize::new(0),
            applied: watch::Sender::new(0),
            applied_now: AtomicU64::new(0),
            era: watch::Sender::default(),
            applied_term: watch::Sender::new(0),
        })
    }

    /// The number that names this process in its proposals.
    pub fn origin(&self) -> u64 {
        self.origin
    }

    /// How many requests wait.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Whether no request waits.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Applied index, counted as etcd does.
    pub fn applied_index(&self) -> u64 {
        self.applied_now.load(Ordering::Acquire)
    }

    /// Sets the position that earlier runs of this process have applied.
    pub fn recovered(&self, applied: Option<LogPosition>) {
        if let Some(applied) = applied {
            self.advanced(applied);
        }
    }

    /// Resolves once `index` (counted as etcd does) is applied and published.
    pub async fn wait_applied(&self, index: u64) {
        if self.applied_index() >= index {
            return;
        }
        let mut applied = self.applied.subscribe();
        // The sender lives in self, so that waiting can't fail.
        let _ = applied.wait_for(|applied| *applied >= index).await;
    }

    /// Returns the current era. It must be taken before a proposal is made, and is meant for
    /// [`Self::lost`].
    pub fn era(&self) -> Era {
        *self.era.borrow()
    }

    /// Returns a watch on the term of the last applied entry.
    pub fn watch_applied_term(&self) -> watch::Receiver<u64> {
        self.applied_term.subscribe()
    }

    /// Resolves once a proposal that was made in `era` for a leader of `term` is known to be lost.
    /// That is so when an entry of a later term is applied here: no other entry of `term` will
    /// follow, and each one that was applied has told its proposer. It never resolves if a snapshot
    /// was installed since `era`, because the proposal may be in the snapshot.
    pub async fn lost(&self, era: Era, term: u64) {
        let mut now = self.era.subscribe();
        let later = now.wait_for(|now| now.term > term || now.installs != era.installs).await.map(|now| now.installs == era.installs);
        if !matches!(later, Ok(true)) {
            std::future::pending::<()>().await;
        }
    }

    /// Resolves once a snapshot was installed after `era` was taken. Proposers on this member are
    /// never told about the entries in it.
    pub async fn installed_since(&self, era: Era) {
        // The sender lives in self, so that waiting can't fail.
        let _ = self.era.subscribe().wait_for(|now| now.installs != era.installs).await;
    }

    /// Registers a request. Dropping the waiter forgets it.
    pub fn register(self: &Arc<Self>) -> Waiter {
        let sequence = self.next.fetch_add(1, Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
        let receiver = self.arm(sequence);
        Waiter { waiters: self.clone(), sequence, receiver }
    }

    fn arm(&self, sequence: u64) -> oneshot::Receiver<Outcome> {
        let (sender, receiver) = oneshot::channel();
        self.shard(sequence).lock().insert(sequence, sender);
        receiver
    }

    fn shard(&self, sequence: u64) -> &Mutex<Shard> {
        &self.shards[sequence as usize % SHARDS]
    }

    fn complete(&self, sequence: u64, outcome: Outcome) {
        let sender = self.shard(sequence).lock().remove(&sequence);
        if let Some(sender) = sender {
            // An error means that nobody waits any more.
            let _ = sender.send(outcome);
        }
    }

    /// Tells the waiter that its proposal has failed.
    pub fn fail(&self, sequence: u64, failure: Unanswered) {
        self.complete(sequence, Err(failure));
    }
}

impl ResultSink for Waiters {
    fn applied(&self, origin: u64, sequence: u64, _position: LogPosition, result: ApplyResult) {
        if origin == self.origin {
            self.complete(sequence, Ok(result));
        }
    }

    fn advanced(&self, applied: LogPosition) {
        self.applied_now.fetch_max(applied.index + 1, Ordering::Release);
        // While nobody waits this is one lock and no wake-up.
        self.applied.send_modify(|index| *index = (*index).max(applied.index + 1));
        if self.era.borrow().term < applied.term {
            self.era.send_modify(|era| era.term = applied.term);
            self.applied_term.send_replace(applied.term);
        }
    }

    fn installed(&self, applied: LogPosition) {
        // This comes first, so that nobody takes the new term for a proof of a loss.
        self.era.send_modify(|era| era.installs += 1);
        self.advanced(applied);
    }
}

impl Losses for Waiters {
    fn lost(&self, token: u64, loss: Loss) {
        match loss {
            Loss::NotLeader => self.fail(token, Unanswered::NotLeader),
            // Another leader cut the entry from this log, but it may live on in other logs. Only
            // later entries tell, so the waiter goes on listening.
            Loss::Discarded => {}
            Loss::Stopped => self.fail(token, Unanswered::Stopped),
        }
    }
}

/// One waiting request.
pub struct Waiter {
    waiters: Arc<Waiters>,
    sequence: u64,
    receiver: oneshot::Receiver<Outcome>,
}

impl Waiter {
    /// Returns the outcome if it is there already.
    pub fn outcome_by_now(&mut self) -> Option<Result<ApplyResult, Unanswered>> {
        self.receiver.try_recv().ok()
    }

    /// The number that goes into the proposal beside the origin.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Waits for the result. The future may be dropped and the method called again. Once it has
    /// answered, [`Self::rearm`] must be called first.
    pub async fn outcome(&mut self) -> Outcome {
        (&mut self.receiver).await.unwrap_or(Err(Unanswered::Stopped))
    }

    /// Must be called after a refusal, before the same proposal is made again.
    pub fn rearm(&mut self) {
        self.receiver = self.waiters.arm(self.sequence);
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.waiters.shard(self.sequence).lock().remove(&self.sequence);
        self.waiters.count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        waiters.fail(one.sequence(), Unanswered::NotLeader);
        assert_eq!(one.outcome().await, Err(Unanswered::NotLeader));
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
        let era = waiters.era();
        let lost = waiters.lost(era, 3);
        tokio::pin!(lost);
        waiters.advanced(term(3));
        assert!(futures::poll!(&mut lost).is_pending(), "its own term goes on");
        waiters.advanced(term(4));
        lost.await;
        let lost = waiters.lost(waiters.era(), 4);
        tokio::pin!(lost);
        waiters.installed(term(6));
        assert!(futures::poll!(&mut lost).is_pending());
        waiters.advanced(term(7));
        assert!(futures::poll!(&mut lost).is_pending(), "it may be in the snapshot");
        waiters.lost(waiters.era(), 6).await;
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
