//! Linearizable reads: many readers share one ReadIndex round (section 6.4 of Ongaro's
//! dissertation on Raft).
//!
//! ```text
//! leader:   read index = max(own first entry, commit), taken inside openraft's core after the
//!           round began (or the end of the log, if all of it is applied: then openraft needn't
//!           be asked)
//!           -> as many voters as a quorum needs are asked "do you know of a newer leader?", the
//!              others if these are slow or fail; they compare in memory, no disk
//!           -> a quorum of "no" proves that nobody served a newer commit before the round began
//! follower: asks the leader for the index of such a round. The question itself is this
//!           follower's "no": it was sent after the reads that it is for began, and so was the
//!           index taken. Of three members no other need be asked
//! both:     wait until this member has applied the index
//! ```
//!
//! A member that is the whole cluster needs no round: see [`rusd_storage::raft::SoleMember`].

use crate::server::Error;
use crate::server::consensus::Consensus;
use crate::server::consensus::waiters::Waiters;
use crate::server::requests::round::Rounds;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::errors::RaftError;
use openraft::raft::linearizable_read::LinearizerOption;
use parking_lot::Mutex;
use rusd_network::{Client, Purpose, pb};
use rusd_storage::apply::State;
use rusd_storage::engine::Engine;
use rusd_storage::raft::Voters;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// A failed attempt is repeated after this time, and a slow one is logged (etcd's ReadIndex retry).
const ATTEMPT: Duration = Duration::from_millis(500);
/// At first only as many voters are asked as a quorum needs. If there is no quorum after this time,
/// the others are asked, too. Distant members are therefore all asked.
const HEDGE: Duration = Duration::from_millis(10);
/// Pause between attempts that failed at once.
const PAUSE: Duration = Duration::from_millis(20);

/// One round at a time serves all readers that arrived before it began. Cheap to clone.
#[derive(Clone)]
pub struct Read(Arc<Parts>);

struct Parts {
    consensus: Arc<Consensus>,
    waiters: Arc<Waiters>,
    state: Arc<State>,
    engine: Engine,
    rounds: Rounds<Result<u64, Stopped>>,
    /// Shares read indexes that no quorum has confirmed yet.
    indexes: Rounds<Result<Arc<Unconfirmed>, Attempt>>,
    /// The members that confirmed last. They are asked first next time.
    quick: Mutex<BTreeSet<u64>>,
    request_timeout: Duration,
    failures: Failures,
}

/// Consensus has ended, so there will be no index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stopped;

/// Counts read indexes as etcd does, which asks for one at a time, for all readers that wait. They
/// are told of in etcd's words, too.
#[derive(Default)]
struct Failures {
    /// How many didn't come within a request timeout.
    slow: AtomicU64,
    /// How many had a leader that was replaced before it answered.
    failed: AtomicU64,
    /// When a slow one was counted last.
    counted: Mutex<Option<Instant>>,
    /// When the log last warned that an attempt takes long.
    warned_at: Mutex<Option<Instant>>,
}

impl Failures {
    /// A reader has waited in vain for `patience`. Others that waited with it aren't counted.
    fn slow(&self, patience: Duration) {
        if is_due(&self.counted, patience) {
            self.slow.fetch_add(1, Relaxed);
            let error = "etcdserver: request timed out";
            tracing::warn!(timeout = ?patience, error, "timed out waiting for read index response (local node might have slow network)");
        }
    }

    /// A reader has waited as long as an attempt may take, and waits for the next one.
    fn retrying(&self) {
        if is_due(&self.warned_at, ATTEMPT) {
            tracing::warn!(retry_timeout = ?ATTEMPT, "waiting for ReadIndex response took too long, retrying");
        }
    }
}

/// Whether `pause` has passed since the last time. Then this is the last time.
fn is_due(last: &Mutex<Option<Instant>>, pause: Duration) -> bool {
    let mut last = last.lock();
    let is_due = last.is_none_or(|at| at.elapsed() >= pause);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

/// A read index that this member took as the leader, and the voters who can confirm that it leads.
struct Unconfirmed {
    /// The read index, counted as etcd does.
    index: u64,
    /// The term that this member leads, as far as it knows.
    term: u64,
    voters: Arc<Voters>,
}

impl Unconfirmed {
    /// Whether these members are a quorum.
    fn enough(&self, granted: &BTreeSet<u64>) -> bool {
        self.voters.iter().all(|set| set.intersection(granted).count() > set.len() / 2)
    }
}

/// Why an attempt gave no index. After all but the last reason another attempt may succeed.
#[derive(Clone, Copy)]
enum Attempt {
    NotLeader,
    Unconfirmed,
    Stopped,
}

impl Read {
    /// Confirms reads through `consensus`, each within `request_timeout`.
    pub fn new(consensus: Arc<Consensus>, waiters: Arc<Waiters>, state: Arc<State>, engine: Engine, request_timeout: Duration) -> Self {
        Self(Arc::new(Parts {
            consensus,
            waiters,
            state,
            engine,
            rounds: Rounds::default(),
            indexes: Rounds::default(),
            quick: Mutex::default(),
            request_timeout,
            failures: Failures::default(),
        }))
    }

    /// Returns once a quorum has confirmed who leads. What this member has applied doesn't matter.
    pub async fn confirmed(&self) -> Result<(), Error> {
        let parts = &*self.0;
        if parts.consensus.sole_term().is_some() {
            return Ok(());
        }
        parts.index_until(Instant::now() + parts.request_timeout).await.map(|_| ())
    }

    /// Returns once this member's state includes everything that was committed anywhere when
    /// the call was made.
    pub fn linearizable(&self) -> impl Future<Output = Result<(), Error>> {
        self.linearizable_within(None)
    }

    /// Like [`Self::linearizable`]. Once a quorum has confirmed the index, it waits for at most
    /// `apply_timeout` until this member has applied it.
    pub async fn linearizable_within(&self, apply_timeout: Option<Duration>) -> Result<(), Error> {
        let parts = &*self.0;
        if parts.consensus.sole_term().is_some() {
            return Ok(());
        }
        let deadline = Instant::now() + parts.request_timeout;
        let index = parts.index_until(deadline).await?;
        if parts.waiters.applied_index() >= index {
            return Ok(());
        }
        let deadline = apply_timeout.map_or(deadline, |timeout| Instant::now() + timeout);
        tokio::time::timeout_at(deadline, parts.waiters.wait_applied(index)).await.map_err(|_| Error::TimeoutApplied)
    }

    /// Whether a quorum follows the leader that this member hears. One attempt is made.
    pub async fn has_quorum(&self) -> bool {
        let leader = self.0.consensus.believed_leader();
        leader != 0 && matches!(tokio::time::timeout(self.0.consensus.timeouts().round_trip, self.0.ask(leader)).await, Ok(Ok(_)))
    }

    /// Returns two counts since the start: read indexes that didn't come in time, and those whose
    /// leader was replaced meanwhile.
    pub fn failures(&self) -> (u64, u64) {
        let Failures { slow, failed, .. } = &self.0.failures;
        (slow.load(Relaxed), failed.load(Relaxed))
    }

    /// Returns an index for another member (counted as etcd does) that was confirmed after that
    /// member asked. Only the leader answers. `granted_term` is the term in which `from` accepted
    /// this leader when it asked; 0 = none.
    pub async fn confirmed_index(&self, from: u64, granted_term: u64) -> Result<u64, pb::Refusal> {
        let parts = &*self.0;
        if parts.consensus.believed_leader() != parts.consensus.member_id() {
            return Err(pb::Refusal::NotLeader);
        }
        // The round that is under way must end first.
        let deadline = Instant::now() + parts.consensus.timeouts().round_trip * 2;
        if let Ok(Some(index)) = tokio::time::timeout_at(deadline, parts.index_granted(from, granted_term)).await {
            return Ok(index);
        }
        match tokio::time::timeout_at(deadline, parts.index()).await {
            Ok(Ok(index)) => Ok(index),
            Ok(Err(Stopped)) => Err(pb::Refusal::Stopped),
            Err(_) => Err(pb::Refusal::Unconfirmed),
        }
    }
}

impl Parts {
    async fn index(&self) -> Result<u64, Stopped> {
        self.rounds.join(|| self.round()).await
    }

    /// Like [`Self::index`], with a deadline and the errors that clients see.
    async fn index_until(&self, deadline: Instant) -> Result<u64, Error> {
        let mut index = std::pin::pin!(self.index());
        loop {
            let turn = deadline.min(Instant::now() + ATTEMPT);
            match tokio::time::timeout_at(turn, &mut index).await {
                Ok(index) => return index.map_err(|Stopped| Error::Stopped),
                Err(_) if turn < deadline => self.failures.retrying(),
                Err(_) => {
                    self.failures.slow(self.request_timeout);
                    return Err(Error::Timeout);
                }
            }
        }
    }

    /// Runs one round, until it has an index. Without a leader it waits, and when another one comes
    /// it asks that one. etcd lets all readers fail then, and its clients ask again, but not all of
    /// them: a login fails for good. Here nobody has to ask again, for an index from any leader was
    /// taken after the round began.
    async fn round(&self) -> Result<u64, Stopped> {
        let (turnover, mut leader) = (self.consensus.turnover(), 0);
        loop {
            let known = turnover.known();
            let now = known.leader;
            if now != 0 {
                let before = std::mem::replace(&mut leader, now);
                if before != 0 && before != now {
                    self.failures.failed.fetch_add(1, Relaxed);
                }
            }
            let began = Instant::now();
            let attempt = match now {
                0 => Err(Attempt::NotLeader),
                _ if now == self.consensus.member_id() => {
                    turnover.unless_replaced(known, self.lead()).await.unwrap_or(Err(Attempt::NotLeader))
                }
                _ => turnover.unless_replaced(known, self.ask(now)).await.unwrap_or(Err(Attempt::NotLeader)),
            };
            let pause = match attempt {
                Ok(index) => return Ok(index),
                Err(Attempt::Stopped) => return Err(Stopped),
                Err(Attempt::NotLeader) => PAUSE.saturating_sub(began.elapsed()),
                Err(Attempt::Unconfirmed) => ATTEMPT.saturating_sub(began.elapsed()).max(PAUSE),
            };
            turnover.pause(known, pause).await;
        }
    }

    /// Returns the index if the asking member's grant and this member's own vote are a quorum.
    async fn index_granted(&self, from: u64, granted_term: u64) -> Option<u64> {
        // In a cluster of more than three members two votes are no quorum.
        if granted_term == 0 || self.consensus.raft().voter_ids().count() > 3 {
            return None;
        }
        let taken = self.indexes.join(|| async { self.take().await.map(Arc::new) }).await.ok()?;
        let me = self.consensus.member_id();
        let leads = taken.term == granted_term && self.consensus.vote().confirms(taken.term, me);
        (leads && taken.enough(&BTreeSet::from([me, from]))).then_some(taken.index)
    }

    async fn lead(&self) -> Result<u64, Attempt> {
        let taken = self.take().await?;
        if self.confirm(&taken).await { Ok(taken.index) } else { Err(Attempt::Unconfirmed) }
    }

    /// Takes a read index in a round that begins with this call. Nobody has confirmed it yet.
    async fn take(&self) -> Result<Unconfirmed, Attempt> {
        if let Some(taken) = self.take_at_rest() {
            return Ok(taken);
        }
        let raft = self.consensus.raft();
        let option = LinearizerOption::new(None, true).with_wait_timeout(ATTEMPT);
        // Both questions are asked at once, so that openraft's core wakes up only once. Both
        // answers come after the round began, which is what counts.
        let (linearizer, voters) = tokio::join!(
            raft.get_read_linearizer(option),
            self.consensus.look(|state| state.membership_state.effective().get_joint_config().clone()),
        );
        let linearizer = linearizer.map_err(|error| match error {
            RaftError::APIError(openraft::errors::LinearizableReadError::ForwardToLeader(_)) => Attempt::NotLeader,
            RaftError::APIError(_) => Attempt::Unconfirmed,
            RaftError::Fatal(_) => Attempt::Stopped,
        })?;
        let voters = voters.ok_or(Attempt::Stopped)?;
        let read = linearizer.read_log_id();
        Ok(Unconfirmed { index: read.index() + 1, term: read.committed_leader_id().term, voters: Arc::new(voters) })
    }

    /// Takes the index without openraft, whose thread would have to wake up, while everything in
    /// this leader's log is applied.
    ///
    /// What a leader commits is in its own log first. So if the log ends with the applied entry,
    /// and that is of this leader's term, nothing newer was committed when the end was looked at,
    /// unless another leader has done it; whoever confirms this one rules that out. For the same
    /// reason the applied voters are those in effect. The end of the log must be looked at last.
    ///
    /// A leader that could lead on in its old term after a restart might have lost the end of its
    /// log; `enable_leader_restore` is off.
    fn take_at_rest(&self) -> Option<Unconfirmed> {
        let (leader, term) = self.consensus.believed_leadership();
        let applied = self.state.applied().filter(|applied| leader == self.consensus.member_id() && applied.term == term)?;
        let voters = self.consensus.settled_voters()?;
        let (_, last) = self.engine.log_bounds().0?;
        (last == applied).then(|| Unconfirmed { index: applied.index + 1, term, voters })
    }

    /// Whether a quorum of each voter set knows of no newer leader.
    async fn confirm(&self, taken: &Unconfirmed) -> bool {
        let (me, term, voters) = (self.consensus.member_id(), taken.term, &taken.voters);
        if !self.consensus.vote().confirms(term, me) {
            return false;
        }
        let mut granted = BTreeSet::from([me]);
        if taken.enough(&granted) {
            return true;
        }
        let others: BTreeSet<u64> = voters.iter().flatten().copied().filter(|id| *id != me).collect();
        let mut later = self.in_order(others);
        let mut answers = FuturesUnordered::new();
        let mut asked = later.drain(..if voters.len() == 1 { voters[0].len() / 2 } else { later.len() }).collect::<Vec<_>>();
        let mut hedge = std::pin::pin!(tokio::time::sleep(HEDGE));
        loop {
            answers.extend(asked.drain(..).map(|id| self.confirm_by(id, term)));
            tokio::select! {
                biased;
                answer = answers.next() => match answer {
                    Some((id, true)) if granted.insert(id) && taken.enough(&granted) => break,
                    Some((_, true)) => {}
                    None if later.is_empty() => return false,
                    _ => asked.append(&mut later),
                },
                () = &mut hedge, if !later.is_empty() => asked.append(&mut later),
            }
        }
        // Calls that are still open go on in the background. Dropping them would reset their
        // streams, and HTTP/2 ends connections with many resets.
        if !answers.is_empty() {
            tokio::spawn(answers.for_each(|_| std::future::ready(())));
        }
        let mut quick = self.quick.lock();
        if *quick != granted {
            *quick = granted;
        }
        true
    }

    /// Sorts the members so that those who answered last time come first.
    fn in_order(&self, ids: BTreeSet<u64>) -> Vec<u64> {
        let quick = self.quick.lock();
        let (mut first, rest): (Vec<u64>, Vec<u64>) = ids.into_iter().partition(|id| quick.contains(id));
        first.extend(rest);
        first
    }

    fn confirm_by(&self, id: u64, term: u64) -> impl Future<Output = (u64, bool)> + Send + 'static {
        let (links, me) = (self.consensus.links().clone(), self.consensus.member_id());
        async move {
            // A peer that doesn't answer must not pile up calls.
            let metrics = links.metrics(id);
            let Some(_slot) = metrics.confirmation_slot() else { return (id, false) };
            let ask = |mut client: Client, request| async move { client.confirm_leader(request).await };
            let (timeout, request) = (links.timeouts.round_trip, pb::ConfirmRequest { term, leader: me, heartbeat: false });
            let answer = links.call(id, Purpose::Read, Some(timeout), request, ask).await;
            (id, answer.is_ok_and(|answer| answer.granted))
        }
    }

    async fn ask(&self, leader: u64) -> Result<u64, Attempt> {
        let links = self.consensus.links();
        let (believed, term) = self.consensus.believed_leadership();
        let granted_term = if believed == leader && self.consensus.vote().confirms(term, leader) { term } else { 0 };
        let ask = |mut client: Client, request| async move { client.read_index(request).await };
        let answer = links.call(leader, Purpose::Read, Some(links.timeouts.stall), pb::ReadIndexRequest { granted_term }, ask).await;
        let answer = answer.map_err(|_| Attempt::Unconfirmed)?;
        match answer.refusal() {
            pb::Refusal::None => Ok(answer.index),
            pb::Refusal::NotLeader | pb::Refusal::Stopped => Err(Attempt::NotLeader),
            _ => Err(Attempt::Unconfirmed),
        }
    }
}
