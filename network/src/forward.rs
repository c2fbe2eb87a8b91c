//! Proposals on their way to the leader: one stream per leader, many proposals in one message.
//!
//! Proposals first wait in a bounded queue. The stream to the current leader takes from it only
//! once it is open, so a proposal that hasn't been taken may still go to the next leader. A
//! proposal that was taken is never sent again from here, because only a refusal says that it
//! wasn't appended.
//!
//! Queue and messages are bounded in number and in bytes. A large proposal has a message of its
//! own, so that whatever may be proposed gets through, however much else is queued.

use crate::channel::{Links, Purpose};
use crate::pb;
use futures::{Stream, StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, OwnedMutexGuard, OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// How many proposals may wait for a stream.
const QUEUE: usize = 8192;
/// How many bytes they may have together. A larger proposal waits until it is alone.
const QUEUE_BYTES: usize = 16 << 20;
/// How many proposals one message holds.
const BATCH: usize = 256;
/// How many bytes they may have together, unless a single one is larger.
const BATCH_BYTES: usize = 1 << 20;
/// Pause between attempts to reach the same leader.
const RETRY: Duration = Duration::from_millis(50);

/// Told about proposals that were certainly or possibly not appended.
pub trait Refusals: Send + Sync + 'static {
    /// The leader refused the proposal.
    fn refused(&self, sequence: u64, refusal: pb::Refusal, leader: u64);
    /// The stream to the leader broke. The fate of the proposals that it had taken is unknown.
    fn broken(&self);
}

/// The queue's entrance. Cheap to clone.
#[derive(Clone)]
pub struct Forwarder {
    queue: mpsc::Sender<Queued>,
    /// How much the queue still takes, in KiB.
    space: Arc<Semaphore>,
}

/// A proposal with the space that it takes in the queue.
struct Queued {
    proposal: pb::ForwardedProposal,
    _reserved: OwnedSemaphorePermit,
}

/// The queue's exit.
struct Queue {
    queued: mpsc::Receiver<Queued>,
    /// A proposal that came out of the queue and didn't fit into the last message.
    next: Option<Queued>,
}

impl Queue {
    /// Waits for proposals and takes as many as a message holds, at least one. Returns none once
    /// the queue has ended. Nothing is lost when the future is dropped.
    async fn take(&mut self) -> Vec<pb::ForwardedProposal> {
        if self.next.is_none() {
            self.next = self.queued.recv().await;
        }
        // From here on nothing is awaited, so the future can't be dropped with proposals in it.
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(Queued { proposal, .. }) =
            self.next.take_if(|next| batch.is_empty() || bytes + next.proposal.proposal.len() <= BATCH_BYTES)
        {
            bytes += proposal.proposal.len();
            batch.push(proposal);
            if batch.len() == BATCH {
                break;
            }
            self.next = self.queued.try_recv().ok();
        }
        batch
    }
}

impl Forwarder {
    /// Returns the queue's entrance, and the task that empties it: it keeps a stream to `leader`
    /// (0 = none known), and must be broken off when the member stops.
    pub fn new(
        links: Arc<Links>,
        leader: watch::Receiver<u64>,
        refusals: Arc<dyn Refusals>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (queue, queued) = mpsc::channel(QUEUE);
        let pump = Pump { links, leader, refusals, queue: Arc::new(Mutex::new(Queue { queued, next: None })) };
        (Self { queue, space: Arc::new(Semaphore::new(QUEUE_BYTES >> 10)) }, pump.run())
    }

    /// Queues a proposal that counts in `term` alone; waits while the queue is full.
    ///
    /// # Errors
    /// The forwarder has ended, because this member is stopping.
    pub async fn send(&self, sequence: u64, term: u64, proposal: bytes::Bytes) -> Result<(), Closed> {
        let wanted = proposal.len().min(QUEUE_BYTES) >> 10;
        let reserved = Arc::clone(&self.space).acquire_many_owned(wanted as u32).await.expect("never closed");
        self.queue
            .send(Queued { proposal: pb::ForwardedProposal { sequence, proposal, term }, _reserved: reserved })
            .await
            .map_err(|_| Closed)
    }
}

/// The forwarder has ended.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("no longer forwarding")]
pub struct Closed;

struct Pump {
    links: Arc<Links>,
    leader: watch::Receiver<u64>,
    refusals: Arc<dyn Refusals>,
    queue: Arc<Mutex<Queue>>,
}

impl Pump {
    async fn run(mut self) {
        let me = self.links.roster.caller().member_id;
        loop {
            let leader = match self.leader.wait_for(|leader| *leader != 0).await {
                Ok(leader) => *leader,
                Err(_) => return,
            };
            if leader == me {
                self.hand_back(me).await;
            } else if !self.serve(leader).await {
                let _ = tokio::time::timeout(RETRY, other(&mut self.leader, leader)).await;
            }
        }
    }

    /// This member leads. Proposals that were queued for another leader weren't appended anywhere,
    /// so their proposers are told to make them again.
    async fn hand_back(&mut self, me: u64) {
        let mut queue = self.queue.lock().await;
        loop {
            let proposals = tokio::select! {
                proposals = queue.take() => proposals,
                () = other(&mut self.leader, me) => return,
            };
            if proposals.is_empty() {
                return;
            }
            for proposal in proposals {
                self.refusals.refused(proposal.sequence, pb::Refusal::NotLeader, me);
            }
        }
    }

    /// Keeps a stream to `leader`. Returns false when it breaks, and true when another member leads
    /// or the leader has moved.
    async fn serve(&mut self, leader: u64) -> bool {
        let (mut moved, urls) = (self.links.table.watch(), self.links.table.urls(leader));
        let Ok(mut client) = self.links.client(leader, Purpose::Forward) else { return false };
        let end = CancellationToken::new();
        let ending = end.clone().drop_guard();
        let (stands, gate) = oneshot::channel();
        let request = self.links.request(leader, batches(self.queue.clone(), gate, end));
        // Opening may wait behind what an earlier stream has sent, and fails with the connection.
        let opened = client.forward(request);
        let mut answers = match tokio::select! {
            opened = opened => opened,
            () = other(&mut self.leader, leader) => return true,
            _ = moved.changed() => return true,
        } {
            Ok(response) => response.into_inner(),
            Err(status) => {
                self.links.note_failure(leader, &status);
                return false;
            }
        };
        let _ = stands.send(());
        let mut ending = Some(ending);
        loop {
            let answer = tokio::select! {
                answer = answers.next() => answer,
                () = other(&mut self.leader, leader) => return true,
                _ = moved.changed() => {
                    // At its old address the leader still handles all that was sent, and then
                    // ends the stream.
                    ending = ending.filter(|_| self.links.table.urls(leader) == urls);
                    continue;
                }
            };
            match answer {
                Some(Ok(message)) => {
                    for refusal in message.refusals {
                        self.refusals.refused(refusal.sequence, refusal.refusal(), refusal.leader);
                    }
                }
                None if ending.is_none() => return true,
                Some(Err(_)) | None => {
                    self.refusals.broken();
                    return false;
                }
            }
        }
    }
}

/// Resolves when another leader than `leader` is known.
async fn other(watch: &mut watch::Receiver<u64>, leader: u64) {
    if watch.wait_for(|now| *now != leader).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Takes whatever is in the queue, from when the stream is open until `end`.
fn batches(queue: Arc<Mutex<Queue>>, gate: oneshot::Receiver<()>, end: CancellationToken) -> impl Stream<Item = pb::ForwardRequest> + Send {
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
            (!proposals.is_empty()).then_some((pb::ForwardRequest { proposals }, guard))
        };
        // `end` is looked at first, because what is taken after it would be lost. `take` loses
        // nothing when it is dropped.
        let (message, guard) = tokio::select! {
            biased;
            () = end.cancelled() => return None,
            taken = open => taken?,
        };
        Some((message, (State::Open(guard), end)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RECEIVE_LIMIT_BYTES;
    use prost::Message;

    /// What comes out for proposals of these sizes: how many are in each message.
    async fn messages(sizes: &[usize]) -> Vec<usize> {
        let (sender, queued) = mpsc::channel(QUEUE);
        let (mut queue, space) = (Queue { queued, next: None }, Arc::new(Semaphore::new(0)));
        for (sequence, bytes) in (0..).zip(sizes) {
            let proposal = pb::ForwardedProposal { sequence, proposal: vec![7; *bytes].into(), term: 1 };
            let _reserved = Arc::clone(&space).acquire_many_owned(0).await.expect("never closed");
            assert!(sender.send(Queued { proposal, _reserved }).await.is_ok(), "the queue is there");
        }
        drop(sender);
        let (mut counts, mut next) = (Vec::new(), 0);
        loop {
            let proposals = queue.take().await;
            if proposals.is_empty() {
                assert_eq!(next, sizes.len() as u64, "all came out");
                return counts;
            }
            proposals.iter().for_each(|proposal| {
                assert_eq!(proposal.sequence, next, "in order");
                next += 1;
            });
            counts.push(proposals.len());
            assert!(pb::ForwardRequest { proposals }.encoded_len() <= RECEIVE_LIMIT_BYTES, "a message that nobody takes");
        }
    }

    #[tokio::test]
    async fn no_message_is_larger_than_a_leader_takes() {
        assert_eq!(messages(&[1_400_000; 60]).await, [1; 60]);
        assert_eq!(messages(&[400_000, 400_000, 400_000, 3 << 20, 10, 10]).await, [2, 1, 1, 2]);
        assert_eq!(messages(&[10; 600]).await, [256, 256, 88]);
        assert_eq!(messages(&[]).await, [0; 0]);
    }
}
