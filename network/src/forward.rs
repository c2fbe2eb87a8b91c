//! Proposal forwarding: a follower sends its proposals to the leader in batches, over one stream.
//!
//! Proposals wait in a bounded queue (backpressure). The stream to the current leader dequeues only
//! once it is open, so a queued proposal can still go to the next leader. A dequeued proposal is
//! never resent from here, because only a rejection proves that it wasn't appended. The leader
//! stops reading at a damaged batch, and so rejects all proposals from there on.
//!
//! The queue and the batches are bounded in count and in bytes. A large proposal gets its own
//! batch, so that every valid proposal gets through, however much else is queued.

use crate::channel::{PeerLinks, TrafficClass};
use crate::pb;
use futures::{Stream, StreamExt, stream};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Maximum number of queued proposals.
const MAX_QUEUED_PROPOSALS: usize = 8192;
/// Maximum total size of the queue. A larger proposal waits until the queue is empty.
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Maximum number of proposals in one message.
const MAX_BATCH_PROPOSALS: usize = 256;
/// Maximum total size of a batch, unless a single proposal is larger.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Delay between attempts to reach the same leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Callbacks for proposals that certainly or possibly were not appended.
pub trait ForwardFailures: Send + Sync + 'static {
    /// The leader rejected the proposal.
    fn refused(&self, sequence: u64, refusal: pb::Refusal, leader: u64);
    /// The stream to the leader broke. The outcome of the proposals sent on it is unknown.
    fn broken(&self);
}

/// The sending side of the queue. Cheap to clone.
#[derive(Clone)]
pub struct Forwarder {
    queue: mpsc::Sender<Queued>,
    /// Free capacity of the queue, in KiB.
    space: Arc<Semaphore>,
}

/// A proposal with its share of the queue's capacity.
struct Queued {
    proposal: pb::ForwardedProposal,
    _reserved: OwnedSemaphorePermit,
}

/// The receiving side of the queue.
struct Queue {
    queued: mpsc::Receiver<Queued>,
    /// A dequeued proposal that didn't fit into the last batch.
    next: Option<Queued>,
}

/// The batch number and the sequence of the latest proposals on one stream.
#[derive(Default)]
struct SentProposals(parking_lot::Mutex<VecDeque<(u64, u64)>>);

impl SentProposals {
    /// Numbers a batch, and remembers its proposals.
    fn request(&self, proposals: Vec<pb::ForwardedProposal>) -> pb::ForwardRequest {
        let mut sent = self.0.lock();
        let number = sent.back().map_or(1, |(last, _)| last + 1);
        let forgotten = (sent.len() + proposals.len()).saturating_sub(MAX_QUEUED_PROPOSALS);
        sent.drain(..forgotten);
        sent.extend(proposals.iter().map(|proposal| (number, proposal.sequence)));
        pb::ForwardRequest { proposals, number }
    }
}

impl Queue {
    /// Waits for proposals and returns one batch, which is empty only once the queue is closed.
    /// Cancel safe.
    async fn take(&mut self) -> Vec<pb::ForwardedProposal> {
        if self.next.is_none() {
            self.next = self.queued.recv().await;
        }
        // No await from here on, so the future can't be dropped while it holds proposals.
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(Queued { proposal, .. }) = self.next.take_if(|next| {
            batch.is_empty() || bytes + next.proposal.proposal.len() <= MAX_BATCH_BYTES
        }) {
            bytes += proposal.proposal.len();
            batch.push(proposal);
            if batch.len() == MAX_BATCH_PROPOSALS {
                break;
            }
            self.next = self.queued.try_recv().ok();
        }
        batch
    }
}

impl Forwarder {
    /// Returns the forwarder and the task that drains its queue. The task keeps a stream open to
    /// `leader` (0 = unknown), and must be cancelled when the member stops.
    pub fn new(
        links: Arc<PeerLinks>,
        leader: watch::Receiver<u64>,
        refusals: Arc<dyn ForwardFailures>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (queue, queued) = mpsc::channel(MAX_QUEUED_PROPOSALS);
        let pump = ForwardTask {
            links,
            leader,
            refusals,
            queue: Arc::new(Mutex::new(Queue { queued, next: None })),
        };
        (Self { queue, space: Arc::new(Semaphore::new(MAX_QUEUED_BYTES >> 10)) }, pump.run())
    }

    /// Queues a proposal that is valid only in `term`; waits while the queue is full.
    ///
    /// # Errors
    /// The forwarder is closed, because this member is stopping.
    pub async fn send(
        &self,
        sequence: u64,
        term: u64,
        proposal: bytes::Bytes,
    ) -> Result<(), Closed> {
        let permits = proposal.len().min(MAX_QUEUED_BYTES) >> 10;
        let reserved =
            Arc::clone(&self.space).acquire_many_owned(permits as u32).await.expect("never closed");
        self.queue
            .send(Queued {
                proposal: pb::ForwardedProposal { sequence, proposal, term },
                _reserved: reserved,
            })
            .await
            .map_err(|_| Closed)
    }
}

/// The forwarder is closed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the forwarder is closed")]
pub struct Closed;

struct ForwardTask {
    links: Arc<PeerLinks>,
    leader: watch::Receiver<u64>,
    refusals: Arc<dyn ForwardFailures>,
    queue: Arc<Mutex<Queue>>,
}

impl ForwardTask {
    async fn run(mut self) {
        let me = self.links.roster.caller().member_id;
        loop {
            let leader = match self.leader.wait_for(|leader| *leader != 0).await {
                Ok(leader) => *leader,
                Err(_) => return,
            };
            if leader == me {
                self.reject_queued(me).await;
            } else if !self.serve(leader).await {
                let _ = tokio::time::timeout(RETRY_DELAY, leader_changed(&mut self.leader, leader))
                    .await;
            }
        }
    }

    /// Runs while this member is the leader. Proposals queued for another leader weren't appended
    /// anywhere, so they are rejected and their proposers retry.
    async fn reject_queued(&mut self, me: u64) {
        let mut queue = self.queue.lock().await;
        loop {
            let proposals = tokio::select! {
                proposals = queue.take() => proposals,
                () = leader_changed(&mut self.leader, me) => return,
            };
            if proposals.is_empty() {
                return;
            }
            for proposal in proposals {
                self.refusals.refused(proposal.sequence, pb::Refusal::NotLeader, me);
            }
        }
    }

    /// Has the proposals after batch `last_read` sent again. Their stream must be closed.
    async fn reject_unread(&self, leader: u64, sent: &SentProposals, last_read: u64) {
        self.links.reconnect(leader, TrafficClass::Forward);
        // The stream holds the queue until it has taken its last batch.
        drop(tokio::time::timeout(RETRY_DELAY, self.queue.lock()).await);
        let sent = std::mem::take(&mut *sent.0.lock());
        for (_, sequence) in sent.into_iter().filter(|(number, _)| *number > last_read) {
            self.refusals.refused(sequence, pb::Refusal::NotLeader, leader);
        }
    }

    /// Keeps a stream open to `leader`. Returns false when it breaks, and true when the leader or
    /// the route to it changes.
    async fn serve(&mut self, leader: u64) -> bool {
        let route = self.links.route(leader, TrafficClass::Forward);
        let Ok((mut client, replaced)) = route.map(|route| route.current()) else { return false };
        let end = CancellationToken::new();
        let close_guard = end.clone().drop_guard();
        let (open_gate, gate) = oneshot::channel();
        let metrics = self.links.metrics(leader);
        let sent = Arc::new(SentProposals::default());
        let batches = batches(self.queue.clone(), gate, end).map({
            let sent = sent.clone();
            move |proposals| {
                metrics.sent_proposals.add(proposals.len() as u64);
                sent.request(proposals)
            }
        });
        let request = self.links.request(leader, batches);
        // Opening may queue behind an earlier stream's data, and fails with the connection.
        let opened = client.forward(request);
        let mut responses = match tokio::select! {
            opened = opened => opened,
            () = leader_changed(&mut self.leader, leader) => return true,
            () = replaced.cancelled() => return true,
        } {
            Ok(response) => response.into_inner(),
            Err(status) => {
                self.links.record_failure(leader, &status);
                self.links.reconnect_if_damaged(leader, TrafficClass::Forward, &status);
                return false;
            }
        };
        let _ = open_gate.send(());
        let mut close_guard = Some(close_guard);
        loop {
            let answer = tokio::select! {
                answer = responses.next() => answer,
                () = leader_changed(&mut self.leader, leader) => return true,
                () = replaced.cancelled(), if close_guard.is_some() => {
                    // On the old route the leader still handles all that was sent, and then closes
                    // the stream.
                    close_guard = None;
                    continue;
                }
            };
            match answer {
                Some(Ok(pb::ForwardResponse { damaged_after: Some(last_read), .. })) => {
                    drop((close_guard, responses));
                    self.reject_unread(leader, &sent, last_read).await;
                    return false;
                }
                Some(Ok(message)) => {
                    for refusal in message.refusals {
                        self.refusals.refused(refusal.sequence, refusal.refusal(), refusal.leader);
                    }
                }
                None if close_guard.is_none() => return true,
                Some(Err(_)) | None => {
                    self.refusals.broken();
                    return false;
                }
            }
        }
    }
}

/// Resolves when the known leader differs from `leader`.
async fn leader_changed(watch: &mut watch::Receiver<u64>, leader: u64) {
    if watch.wait_for(|now| *now != leader).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Yields batches from the queue, from when the stream is open until `end`.
fn batches(
    queue: Arc<Mutex<Queue>>,
    gate: oneshot::Receiver<()>,
    end: CancellationToken,
) -> impl Stream<Item = Vec<pb::ForwardedProposal>> + Send {
    enum State {
        Waiting(Arc<Mutex<Queue>>, oneshot::Receiver<()>),
        Open(OwnedMutexGuard<Queue>),
    }
    stream::unfold((State::Waiting(queue, gate), end), |(state, end)| async move {
        let open = async {
            let mut guard = match state {
                State::Waiting(queue, gate) => {
                    gate.await.ok()?;
                    queue.lock_owned().await
                }
                State::Open(guard) => guard,
            };
            let proposals = guard.take().await;
            (!proposals.is_empty()).then_some((proposals, guard))
        };
        // Check `end` first, because a batch dequeued after it would be lost. `take` is cancel
        // safe.
        let (message, guard) = tokio::select! {
            biased;
            () = end.cancelled() => return None,
            taken = open => taken?,
        };
        Some((message, (State::Open(guard), end)))
    })
    .fuse()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RECEIVE_LIMIT_BYTES;
    use prost::Message;

    /// The number of proposals in each batch, for proposals of these sizes.
    async fn messages(sizes: &[usize]) -> Vec<usize> {
        let (sender, queued) = mpsc::channel(MAX_QUEUED_PROPOSALS);
        let (mut queue, space) = (Queue { queued, next: None }, Arc::new(Semaphore::new(0)));
        for (sequence, bytes) in (0..).zip(sizes) {
            let proposal =
                pb::ForwardedProposal { sequence, proposal: vec![7; *bytes].into(), term: 1 };
            let _reserved = Arc::clone(&space).acquire_many_owned(0).await.expect("never closed");
            assert!(sender.send(Queued { proposal, _reserved }).await.is_ok(), "the queue is open");
        }
        drop(sender);
        let (mut counts, mut next) = (Vec::new(), 0);
        loop {
            let proposals = queue.take().await;
            if proposals.is_empty() {
                assert_eq!(next, sizes.len() as u64, "all were dequeued");
                return counts;
            }
            proposals.iter().for_each(|proposal| {
                assert_eq!(proposal.sequence, next, "in order");
                next += 1;
            });
            counts.push(proposals.len());
            assert!(
                pb::ForwardRequest { proposals, number: 1 }.encoded_len() <= RECEIVE_LIMIT_BYTES,
                "a message exceeds the receive limit"
            );
        }
    }

    #[tokio::test]
    async fn no_message_exceeds_the_receive_limit() {
        assert_eq!(messages(&[1_400_000; 60]).await, [1; 60]);
        assert_eq!(messages(&[400_000, 400_000, 400_000, 3 << 20, 10, 10]).await, [2, 1, 1, 2]);
        assert_eq!(messages(&[10; 600]).await, [256, 256, 88]);
        assert_eq!(messages(&[]).await, [0; 0]);
    }
}
