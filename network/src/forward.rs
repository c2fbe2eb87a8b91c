//! Hands this member's proposals to the leader in batches. A follower sends them over one stream,
//! and the leader passes them to its own log. `pace.rs` decides when a batch leaves.
//!
//! Proposals wait in a bounded queue (backpressure). They are dequeued only once a stream is open
//! and has room, so a queued proposal can still go to the next leader. One task owns the queue, so
//! a stream that a former leader no longer reads cannot block it. A dequeued proposal is never
//! resent from here, because only a rejection proves that it wasn't appended. The leader stops
//! reading at a damaged batch, and so rejects all proposals from there on.
//!
//! The queue and the batches are bounded in count and in bytes. A large proposal gets its own
//! batch, so that every valid proposal gets through, however much else is queued.

use crate::channel::{PeerLinks, TrafficClass};
use crate::pace::{Hold, MAX_PAUSE, Pace};
use crate::pb;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use rusd_storage::command::EncodedProposal;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::Instant;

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
/// A wait for more proposals ends once this many bytes are queued, because they fill a batch well.
const MAX_HELD_BYTES: usize = 256 << 10;

/// The member whose proposals these are.
pub trait ProposalSource: Send + Sync + 'static {
    /// The leader rejected the proposal.
    fn refused(&self, sequence: u64, refusal: pb::Refusal, leader: u64);
    /// The stream to the leader broke. The outcome of the proposals sent on it is unknown.
    fn broken(&self);
    /// Appends proposals to this member's own log, or refuses them if it is not the leader.
    fn append(&self, batch: Vec<QueuedProposal>) -> BoxFuture<'_, ()>;
    /// The number of requests that wait for a result.
    fn in_flight(&self) -> usize;
}

/// A proposal on its way to the leader.
pub struct QueuedProposal {
    /// Identifies it among this process's proposals.
    pub sequence: u64,
    /// The only term in which it is valid.
    pub term: u64,
    /// The proposal.
    pub proposal: EncodedProposal,
}

impl QueuedProposal {
    fn len(&self) -> usize {
        self.proposal.bytes().len()
    }
}

/// The sending side of the queue. Cheap to clone.
#[derive(Clone)]
pub struct Forwarder {
    queue: mpsc::Sender<Queued>,
    /// Free capacity of the queue, in KiB.
    space: Arc<Semaphore>,
    holding: Arc<Holding>,
}

/// A proposal with its share of the queue's capacity.
struct Queued {
    proposal: QueuedProposal,
    _reserved: Option<OwnedSemaphorePermit>,
}

/// Lets the senders end a [`Hold`]. If they miss it, it ends at its deadline.
#[derive(Default)]
struct Holding {
    /// How many proposals end it; 0 while there is none.
    proposals: AtomicUsize,
    ended: Notify,
}

/// The receiving side of the queue.
struct Queue {
    queued: mpsc::Receiver<Queued>,
    /// A dequeued proposal that begins the next batch.
    next: Option<Queued>,
    space: Arc<Semaphore>,
    holding: Arc<Holding>,
    pace: Pace,
    source: Arc<dyn ProposalSource>,
}

/// The size of the queued proposals, each rounded down to KiB.
fn queued_bytes(space: &Semaphore) -> usize {
    MAX_QUEUED_BYTES.saturating_sub(space.available_permits() << 10)
}

/// The batch number and the sequence of the latest proposals on one stream.
#[derive(Default)]
struct SentProposals(VecDeque<(u64, u64)>);

impl SentProposals {
    /// Numbers a batch, and remembers its proposals.
    fn request(&mut self, proposals: Vec<QueuedProposal>) -> pb::ForwardRequest {
        let sent = &mut self.0;
        let number = sent.back().map_or(1, |(last, _)| last + 1);
        let forgotten = (sent.len() + proposals.len()).saturating_sub(MAX_QUEUED_PROPOSALS);
        sent.drain(..forgotten);
        sent.extend(proposals.iter().map(|proposal| (number, proposal.sequence)));
        let proposals = proposals.into_iter().map(|QueuedProposal { sequence, term, proposal }| {
            pb::ForwardedProposal { sequence, term, proposal: proposal.into_bytes() }
        });
        pb::ForwardRequest { proposals: proposals.collect(), number }
    }
}

impl Queue {
    /// Waits for proposals and returns one batch, which is empty only once the queue is closed.
    /// Cancel safe.
    async fn take(&mut self) -> Vec<QueuedProposal> {
        if self.next.is_none() {
            self.next = self.queued.recv().await;
        }
        if let Some(hold) = self.pace.hold(Instant::now())
            && self.next.is_some()
            && queued_bytes(&self.space) < MAX_HELD_BYTES
        {
            self.wait_for_more(hold).await;
        }
        // No await from here on, so the future can't be dropped while it holds proposals.
        let mut batch = Vec::with_capacity(MAX_BATCH_PROPOSALS.min(self.queued.len() + 1));
        let mut bytes = 0;
        while let Some(Queued { proposal, .. }) = self
            .next
            .take_if(|next| batch.is_empty() || bytes + next.proposal.len() <= MAX_BATCH_BYTES)
        {
            bytes += proposal.len();
            batch.push(proposal);
            if batch.len() == MAX_BATCH_PROPOSALS {
                break;
            }
            self.next = self.queued.try_recv().ok();
        }
        self.pace.record(batch.len(), self.source.in_flight(), Instant::now());
        batch
    }

    async fn wait_for_more(&mut self, hold: Hold) {
        let proposals = hold.proposals.min(MAX_BATCH_PROPOSALS);
        let mut ended = pin!(self.holding.ended.notified());
        self.holding.proposals.store(proposals, Relaxed);
        let mut queued = self.queued.len();
        while queued < proposals {
            let until = hold.until.min(Instant::now() + MAX_PAUSE);
            let is_ended = tokio::time::timeout_at(until, &mut ended).await.is_ok();
            let before = std::mem::replace(&mut queued, self.queued.len());
            if is_ended || queued >= proposals {
                break;
            }
            if until == hold.until || queued == before {
                self.pace.waited_in_vain();
                break;
            }
        }
        self.holding.proposals.store(0, Relaxed);
    }
}

impl Forwarder {
    /// Returns the forwarder and the task that drains its queue. The task keeps a stream open to
    /// `leader` (0 = unknown), and must be cancelled when the member stops.
    pub fn new(
        links: Arc<PeerLinks>,
        leader: watch::Receiver<u64>,
        source: Arc<dyn ProposalSource>,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (forwarder, queue) = Self::with_queue(source.clone());
        let task = ForwardTask { links, leader, source, queue };
        (forwarder, task.run())
    }

    fn with_queue(source: Arc<dyn ProposalSource>) -> (Self, Queue) {
        let (queue, queued) = mpsc::channel(MAX_QUEUED_PROPOSALS);
        let space = Arc::new(Semaphore::new(MAX_QUEUED_BYTES >> 10));
        let holding = Arc::<Holding>::default();
        let forwarder = Self { queue, space: space.clone(), holding: holding.clone() };
        let pace = Pace::new(Instant::now());
        (forwarder, Queue { queued, next: None, space, holding, pace, source })
    }

    /// Queues a proposal; waits while the queue is full.
    ///
    /// # Errors
    /// The forwarder is closed, because this member is stopping.
    pub async fn send(&self, proposal: QueuedProposal) -> Result<(), Closed> {
        let bytes = proposal.len();
        let reserved = match (bytes.min(MAX_QUEUED_BYTES) >> 10) as u32 {
            0 => None,
            kib => Some(self.space.clone().acquire_many_owned(kib).await.expect("never closed")),
        };
        self.queue.send(Queued { proposal, _reserved: reserved }).await.map_err(|_| Closed)?;
        let wanted = self.holding.proposals.load(Relaxed);
        let queued = MAX_QUEUED_PROPOSALS - self.queue.capacity();
        if wanted > 0 && (queued >= wanted || queued_bytes(&self.space) >= MAX_HELD_BYTES) {
            self.flush();
        }
        Ok(())
    }

    /// Lets the queued proposals leave without waiting for more.
    pub fn flush(&self) {
        self.holding.ended.notify_waiters();
    }
}

/// The forwarder is closed.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the forwarder is closed")]
pub struct Closed;

struct ForwardTask {
    links: Arc<PeerLinks>,
    leader: watch::Receiver<u64>,
    source: Arc<dyn ProposalSource>,
    queue: Queue,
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
                self.append_locally(me).await;
            } else if !self.serve(leader).await {
                let _ = tokio::time::timeout(RETRY_DELAY, leader_changed(&mut self.leader, leader))
                    .await;
            }
        }
    }

    /// Runs while this member is the leader.
    async fn append_locally(&mut self, me: u64) {
        loop {
            let proposals = tokio::select! {
                proposals = self.queue.take() => proposals,
                () = leader_changed(&mut self.leader, me) => return,
            };
            if proposals.is_empty() {
                return;
            }
            self.source.append(proposals).await;
        }
    }

    /// Has the proposals after batch `last_read` sent again. Their stream must be closed.
    fn reject_unread(&self, leader: u64, sent: SentProposals, last_read: u64) {
        self.links.reconnect(leader, TrafficClass::Forward);
        for (_, sequence) in sent.0.into_iter().filter(|(number, _)| *number > last_read) {
            self.source.refused(sequence, pb::Refusal::NotLeader, leader);
        }
    }

    /// Keeps a stream open to `leader`. Returns false when it breaks, and true when the leader or
    /// the route to it changes.
    async fn serve(&mut self, leader: u64) -> bool {
        let route = self.links.route(leader, TrafficClass::Forward);
        let Ok((mut client, replaced)) = route.map(|route| route.current()) else { return false };
        let (sender, mut batches) = mpsc::channel(1);
        let request = self.links.request(leader, stream::poll_fn(move |cx| batches.poll_recv(cx)));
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
        let metrics = self.links.metrics(leader);
        let mut sent = SentProposals::default();
        // Dropping it ends the stream.
        let mut sender = Some(sender);
        loop {
            // This loses no proposal if it is cancelled, because it does not wait once it has some.
            let send_batch = async {
                let room = sender.as_ref()?.reserve().await.ok()?;
                let proposals = Some(self.queue.take().await).filter(|batch| !batch.is_empty())?;
                metrics.sent_proposals.add(proposals.len() as u64);
                room.send(sent.request(proposals));
                Some(())
            };
            // Sending comes last, because a batch for a former leader would be lost.
            let answer = tokio::select! {
                biased;
                () = leader_changed(&mut self.leader, leader) => return true,
                answer = responses.next() => answer,
                () = replaced.cancelled(), if sender.is_some() => {
                    // On the old route the leader still handles all that was sent, and then closes
                    // the stream.
                    sender = None;
                    continue;
                }
                Some(()) = send_batch => continue,
            };
            match answer {
                Some(Ok(pb::ForwardResponse { damaged_after: Some(last_read), .. })) => {
                    drop((sender, responses));
                    self.reject_unread(leader, sent, last_read);
                    return false;
                }
                Some(Ok(message)) => {
                    for refusal in message.refusals {
                        self.source.refused(refusal.sequence, refusal.refusal(), refusal.leader);
                    }
                }
                None if sender.is_none() => return true,
                Some(Err(_)) | None => {
                    self.source.broken();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RECEIVE_LIMIT_BYTES;
    use prost::Message;
    use rusd_storage::command::{EntryPayloadKind, Proposal, Put, proposal::Command};

    /// A member with this many requests in flight.
    struct Clients(usize);

    impl ProposalSource for Clients {
        fn refused(&self, _: u64, _: pb::Refusal, _: u64) {}
        fn broken(&self) {}
        fn append(&self, _: Vec<QueuedProposal>) -> BoxFuture<'_, ()> {
            Box::pin(async {})
        }
        fn in_flight(&self) -> usize {
            self.0
        }
    }

    async fn send(forwarder: &Forwarder, sizes: &[usize]) {
        for (sequence, bytes) in (0..).zip(sizes) {
            let put = Put { value: vec![7; *bytes].into(), ..Put::default() };
            let proposal = Proposal { command: Some(Command::Put(put)), ..Proposal::default() };
            let proposal = EncodedProposal::of(&proposal, EntryPayloadKind::Command);
            let queued = QueuedProposal { sequence, term: 1, proposal: proposal.expect("valid") };
            forwarder.send(queued).await.expect("the queue is open");
        }
    }

    /// The number of proposals in each batch, for proposals of these sizes.
    async fn messages(sizes: &[usize]) -> Vec<usize> {
        let (forwarder, mut queue) = Forwarder::with_queue(Arc::new(Clients(1)));
        forwarder.space.add_permits(sizes.iter().sum());
        send(&forwarder, sizes).await;
        drop(forwarder);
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
                SentProposals::default().request(proposals).encoded_len() <= RECEIVE_LIMIT_BYTES,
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

    #[tokio::test(start_paused = true)]
    async fn a_hold_ends_with_a_full_batch_many_bytes_or_a_pause() {
        for (more, is_early) in
            [(&[10; 255][..], true), (&[90_000; 3], true), (&[90_000], false), (&[10], false)]
        {
            let (forwarder, mut queue) = Forwarder::with_queue(Arc::new(Clients(400)));
            send(&forwarder, &[10; 100]).await;
            assert_eq!(queue.take().await.len(), 100);
            send(&forwarder, &[10]).await;
            let began = Instant::now();
            // A cancelled wait loses no proposal.
            assert!(futures::poll!(std::pin::pin!(queue.take())).is_pending());
            let (batch, ()) = tokio::join!(biased; queue.take(), send(&forwarder, more));
            assert_eq!(batch.len() + queue.queued.len(), 1 + more.len());
            assert_eq!(began.elapsed().is_zero(), is_early, "{} more", more.len());
            assert!(began.elapsed() <= MAX_PAUSE * 2);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_few_steady_clients_seldom_wait_after_a_small_burst() {
        let (forwarder, mut queue) = Forwarder::with_queue(Arc::new(Clients(4)));
        let mut waits = Vec::new();
        for round in 0..200 {
            if round == 100 {
                queue.pace.record(60, 64, Instant::now());
            }
            let began = Instant::now();
            send(&forwarder, &[10; 4]).await;
            assert_eq!(queue.take().await.len(), 4);
            waits.extend((!began.elapsed().is_zero()).then_some(round));
            tokio::time::sleep(MAX_PAUSE / 5).await;
        }
        assert_eq!(waits, [100, 132, 164, 196]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_does_not_prolong_a_hold() {
        let (forwarder, mut queue) = Forwarder::with_queue(Arc::new(Clients(900)));
        send(&forwarder, &[10; 100]).await;
        queue.take().await;
        let hold = queue.pace.hold(Instant::now()).expect("many clients are writing");
        let trickle = async {
            loop {
                send(&forwarder, &[10]).await;
                tokio::time::sleep(MAX_PAUSE / 5).await;
            }
        };
        tokio::select! {
            _ = queue.take() => assert_eq!(Instant::now(), hold.until),
            () = trickle => {}
        }
    }
}
