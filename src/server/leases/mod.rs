//! The leader's clock for leases. The replicated lessor knows leases and keys, never time; what
//! time means is decided here alone.
//!
//! ```text
//!  becomes leader (own first entry applied)
//!              -> every lease extended: TTL (or checkpointed rest) + one election timeout
//!  keep-alive  -> leadership confirmed by a quorum younger than the leader's lease?
//!              -> new deadline, from memory (if the log holds a remaining time: cleared through
//!                 the log first, then answered)
//!  silence     -> nobody has renewed a lease for longer than clients wait: its remaining time
//!                 goes into the log now and then
//!  leaves      -> stops, or hands leadership over: the remaining times go into the log
//!  deadline    -> decided: revoke proposed *in the term it was decided in*; from now on
//!                 keep-alives wait for it
//! ```
//!
//! Without the remaining times each restart and each change of leader would give every lease its
//! whole time again, and where they come often, the lock of a dead owner would never end. Leases
//! that are renewed in time cost no entry, but for a few after a change of leaders.
//!
//! Why no promise breaks: a keep-alive that arrives at `t` is answered only after a quorum has
//! confirmed the leader later than `t`. So a successor starts its clock after `t`, and counts the
//! whole TTL, or at least what was left at a later checkpoint. Neither depends on the election
//! timeout, which may differ between members and between starts.
//!
//! A clock belongs to a term, not to a moment in which a quorum is heard: a leader that hears none
//! for a while may go on in the same term, and so may all that it has put into the log. What can
//! come between a decision and its revoke, and what follows:
//!
//! - **No quorum is heard, then the same term goes on.** The clock stands still, keeps deadlines
//!   and decisions, and decides and promises nothing. Nobody could renew meanwhile, so everybody
//!   has the time left that they had. Nobody gains a new TTL by it, however often it happens.
//! - **A keep-alive meets a decided end.** It waits until the lease is gone, and says so. The
//!   revoke may be applied at any moment, so no other answer could be kept.
//! - **A revoke is refused, so nothing is in the log.** The end stays decided, and the revoke is
//!   proposed again soon: the lease's time was over. A decision that could be taken back would have
//!   to be known to be in no queue.
//! - **A revoke has an unknown fate.** It is proposed again later, because it may still be applied.
//! - **Another term begins, led by whomever.** Deadlines and decisions are forgotten. What waits to
//!   be proposed for the old term is dropped, or refused by consensus. A new leader's clock starts
//!   when its own first entry is applied, and by then each revoke of an earlier term is applied or
//!   lost for ever.
//! - **This member restarts.** All is forgotten likewise, because it never leads on in a term that
//!   it led before (`enable_leader_restore`).
//! - **A client revokes the lease and grants its id anew.** The new one has a deadline of its own,
//!   because the decision was about another lease. A revoke that waits for its turn is dropped, and
//!   a revoke or a checkpoint that is under way names the grant that it is about.

mod clock;
mod entries;
pub mod leadership;
pub mod routing;

use crate::server::Error;
use clock::{Clock, Renewal};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rusd_storage::command::{ApplyResult, Response, proposal, state};
use rusd_storage::measure::Counter;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Longest TTL, seconds.
pub const TTL_MAX_SECS: i64 = 9_000_000_000;
/// How often expiry is looked at.
const TICK: Duration = Duration::from_millis(500);
/// How many revokes may be proposed and not yet applied.
const REVOKES_IN_FLIGHT: usize = 16;
/// How often all leases are looked through for those whose grant nobody announced.
const RECONCILE: Duration = Duration::from_secs(5);
/// How long a keep-alive waits until this member has applied all that is committed.
const APPLIED: Duration = Duration::from_millis(300);
/// If one question asks for several leases, some of them may have to wait. The others are renewed
/// once more if their answers have become older than this.
pub const FRESH: Duration = Duration::from_millis(100);
/// How long [`Until::Soon`] waits for entries about remaining times.
const SOON: Duration = Duration::from_millis(300);

/// What the clock needs to know about the replicated state.
pub trait LeaseState: Send + Sync + 'static {
    /// All leases.
    fn leases(&self) -> Vec<state::Lease>;
    /// One lease, with its keys if asked.
    fn lease(&self, id: i64, keys: bool) -> Option<(state::Lease, Vec<bytes::Bytes>)>;
    /// The index of the last applied log entry.
    fn applied_index(&self) -> u64;
}

impl LeaseState for rusd_storage::apply::State {
    fn leases(&self) -> Vec<state::Lease> {
        self.leases()
    }
    fn lease(&self, id: i64, keys: bool) -> Option<(state::Lease, Vec<bytes::Bytes>)> {
        self.lease(id, keys)
    }
    fn applied_index(&self) -> u64 {
        self.applied().map_or(0, |applied| applied.index)
    }
}

/// The newest term a member knows of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Term {
    /// The number of the term.
    pub number: u64,
    /// Whether this member leads the term and has applied its own first entry of it. That stays so
    /// until another term begins, even while no quorum is heard.
    pub ours: bool,
}

/// What the clock needs of the cluster.
pub trait Leadership: Send + Sync + 'static {
    /// The newest term this member knows of.
    fn term(&self) -> Term;
    /// Whether a quorum has followed this member in that term until less than an election timeout
    /// ago. It answers without waiting.
    fn is_followed(&self, term: u64) -> bool;
    /// The term this member leads with a quorum behind it, once its own first entry of that
    /// term is applied.
    fn leads(&self) -> Option<u64> {
        let term = self.term();
        (term.ours && self.is_followed(term.number)).then_some(term.number)
    }
    /// Like [`Self::leads`], for a member that is the whole cluster and so needs no
    /// round to prove it.
    fn leads_alone(&self) -> Option<u64> {
        None
    }
    /// Returns after a round that proves leadership.
    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>>;
    /// Like [`Self::confirm`]; it also waits until all that was committed before the call
    /// is applied here. `apply_timeout` limits only that second wait, since the round takes a round
    /// trip; then the error is [`Error::TimeoutApplied`].
    fn catch_up(&self, _apply_timeout: Option<Duration>) -> BoxFuture<'_, Result<(), Error>> {
        self.confirm()
    }
    /// Proposes only if this member still leads `term`; never forwarded.
    fn submit_in_term(&self, command: proposal::Command, term: u64) -> BoxFuture<'_, Result<Response, Error>>;
    /// Whether all members understand a revoke that names its grant.
    fn all_know_grants(&self) -> bool {
        true
    }
}

/// What TimeToLive answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeToLive {
    /// Seconds left, rounded down; may be 0 or less while the revoke is on its way.
    pub ttl_secs: i64,
    /// The TTL that was granted.
    pub granted_ttl_secs: i64,
    /// Attached keys, if asked for.
    pub keys: Vec<bytes::Bytes>,
}

/// How many of several leases must be answered for. One whose time is over can only be answered for
/// once it is gone, which may take seconds, and the others needn't wait for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until {
    /// Those are answered for that don't have to wait.
    Soon,
    /// The first one is answered for at least.
    First,
    /// All are answered for.
    All,
}

impl Until {
    /// Whether these answers are enough.
    fn is_met(self, answers: &[Option<i64>]) -> bool {
        match self {
            Self::Soon => true,
            Self::First => answers.first().is_none_or(Option::is_some),
            Self::All => answers.iter().all(Option::is_some),
        }
    }
}

/// Answers questions about leases with the leader's clock, wherever the leader is.
pub trait LeaderLeases: Send + Sync + 'static {
    /// Renews leases. Answers with the TTL of each id in order: 0 for one that is gone, and `None`
    /// for one that has to wait for its end.
    fn renew(&self, ids: Vec<i64>, until: Until) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>>;
    /// Renews one lease if that can be done without waiting for anything; else returns `None`.
    fn renew_at_once(&self, _id: i64) -> Option<i64> {
        None
    }
    /// Tells the remaining time of a lease; `None` if there is no such lease.
    fn time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>>;
}

/// The leader's clock for leases. On a member that doesn't lead it stands still and knows nothing.
pub struct Leases {
    state: Arc<dyn LeaseState>,
    leadership: Arc<dyn Leadership>,
    request_timeout: Duration,
    clock: Mutex<Clock>,
    /// Somebody wants to renew leases whose remaining times must be taken out of the log first.
    clears: Notify,
    in_flight: Arc<Semaphore>,
    /// Keep-alives answered while this member led.
    pub renewed: Counter,
    /// Leases revoked since their time was over, while this member led.
    pub expired: Counter,
}

/// What leases that couldn't be renewed wait for.
#[derive(Default)]
struct Waiting {
    /// Tells that the first of them can be looked at again. It may also have ended without our
    /// revoke, by a client's or another leader's, so it must be looked at now and then.
    first: Option<CancellationToken>,
    /// Tells this for the first one that waits for an entry about its remaining time only.
    soon: Option<CancellationToken>,
}

impl Leases {
    /// Creates a clock that stands still until [`Leases::run`].
    pub fn new(
        state: Arc<dyn LeaseState>,
        leadership: Arc<dyn Leadership>,
        election_timeout: Duration,
        request_timeout: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            state,
            leadership,
            request_timeout,
            clock: Mutex::new(Clock::new(election_timeout)),
            clears: Notify::new(),
            in_flight: Arc::new(Semaphore::new(REVOKES_IN_FLIGHT)),
            renewed: Counter::default(),
            expired: Counter::default(),
        })
    }

    /// Starts the clock of a lease as soon as its grant is applied. The result sink must call this
    /// for every applied entry. Without it the clock finds new leases by itself within seconds,
    /// which only makes them live longer.
    pub fn observe(&self, result: &ApplyResult) {
        if let Ok(Response::LeaseGrant { id, ttl_secs, granted, .. }) = result
            // This asks for the current term, because the first grant of a term may come before the
            // first tick, and must not be extended as an old lease is.
            && let Some(mut clock) = self.own_clock()
        {
            clock.start(&state::Lease { id: *id, ttl_secs: *ttl_secs, remaining_ttl_secs: 0, granted: *granted });
        }
    }

    /// Ticks until cancelled.
    pub async fn run(self: Arc<Self>, cancel: CancellationToken) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => self.tick(),
                () = self.clears.notified() => self.begin_clear(),
                () = cancel.cancelled() => return,
            }
        }
    }

    /// Returns the ids of all leases, soonest end first; `None` unless this member leads.
    pub fn by_remaining(&self) -> Option<Vec<i64>> {
        drop(self.own_clock()?);
        // The state knows which leases exist; the clock forgets a revoked one later. The ids are
        // sorted outside of the lock, because apply may wait for it.
        let leases = self.state.leases();
        let mut ids: Vec<(bool, Option<Instant>, i64)> = {
            let clock = self.clock.lock();
            let end = |id| clock.leases.get(&id).map(|deadline| deadline.at);
            leases.iter().map(|lease| (end(lease.id).is_none(), end(lease.id), lease.id)).collect()
        };
        ids.sort_unstable();
        Some(ids.into_iter().map(|(_, _, id)| id).collect())
    }

    /// Returns the clock of the term this member leads, whether it hears a quorum or not. If the
    /// term is new, the deadlines are set first.
    fn own_clock(&self) -> Option<MutexGuard<'_, Clock>> {
        // The term is read before the lock is taken, because reading it may wait for apply.
        let term = self.leadership.term();
        let mut clock = self.clock.lock();
        if clock.turn_to(term) {
            clock.promote(&self.state.leases());
        }
        let term = clock.term()?;
        // The time is taken first. Should this process sleep in between, nothing is promised from a
        // moment at which others may have led.
        let now = Instant::now();
        clock.advance(now, self.leadership.is_followed(term));
        Some(clock)
    }

    /// Like [`Self::own_clock`], for whoever decides or promises something. That needs a quorum.
    fn leading_clock(&self) -> Result<MutexGuard<'_, Clock>, Error> {
        self.own_clock().filter(|clock| clock.heard()).ok_or(Error::NotLeader)
    }

    fn tick(self: &Arc<Self>) {
        let Ok(clock) = self.leading_clock() else { return };
        let due = clock.now() >= clock.reconciled + RECONCILE;
        drop(clock);
        if due {
            self.reconcile();
        }
        let Ok(mut clock) = self.leading_clock() else { return };
        let (revokes, checkpoint, term) = (clock.take_expired(), clock.take_checkpoint(), clock.term());
        drop(clock);
        let Some(term) = term else { return };
        for id in revokes {
            tokio::spawn(self.clone().revoke(id, term));
        }
        if !checkpoint.is_empty() {
            tokio::spawn(self.clone().checkpoint(checkpoint, term));
        }
    }

    /// Takes in leases that were granted unannounced, and forgets those that are gone.
    fn reconcile(&self) {
        let leases = self.state.leases();
        let Some(mut clock) = self.own_clock() else { return };
        clock.reconciled = clock.now();
        for lease in &leases {
            clock.know(lease);
        }
        if clock.leases.len() > leases.len() {
            // A lease may have been granted since the list was made, so the state is asked again.
            let known: std::collections::HashSet<i64> = leases.iter().map(|lease| lease.id).collect();
            clock.leases.retain(|id, _| known.contains(id) || self.state.lease(*id, false).is_some());
        }
        clock.shrink();
    }

    /// Sees to it that remaining times are taken out of the log, if somebody waits for that.
    fn hurry_clears(&self, clock: &Clock) {
        if clock.wants_clears() {
            self.clears.notify_one();
        }
    }

    fn begin_clear(self: &Arc<Self>) {
        let mut clock = self.clock.lock();
        if let Some(term) = clock.term() {
            let ids = clock.take_clears();
            if !ids.is_empty() {
                tokio::spawn(self.clone().clear(ids, term));
            }
        }
    }

    /// Renews what can be renewed from memory. Whether a lease is gone can only be told by a state
    /// that has `caught_up` since the request came. Returns what the others wait for.
    fn try_renew(&self, ids: &[i64], answers: &mut [Option<i64>], caught_up: bool) -> Result<Waiting, Error> {
        let mut clock = self.leading_clock()?;
        let mut waiting = Waiting::default();
        for (id, answer) in ids.iter().zip(answers.iter_mut()).filter(|(_, answer)| answer.is_none()) {
            let settled = match clock.renew(*id, self.state.as_ref()) {
                Renewal::Renewed(ttl_secs) => {
                    *answer = Some(ttl_secs);
                    continue;
                }
                Renewal::Gone if caught_up => {
                    *answer = Some(0);
                    continue;
                }
                // Nothing tells when its grant is applied, if there is one.
                Renewal::Gone => CancellationToken::new(),
                Renewal::Ends(settled) => settled,
                Renewal::Soon(settled) => waiting.soon.get_or_insert(settled).clone(),
            };
            waiting.first.get_or_insert(settled);
        }
        self.hurry_clears(&clock);
        Ok(waiting)
    }

    async fn renew_here(&self, ids: Vec<i64>, until: Until) -> Result<Vec<Option<i64>>, Error> {
        let mut answers: Vec<Option<i64>> = vec![None; ids.len()];
        let (begun, mut oldest) = (Instant::now(), None);
        loop {
            // A disk that hangs holds up what is applied here, while the other members go on, and
            // so does the time of leases. Leases that are known here are renewed all the same, or
            // their owners would lose them because of this disk.
            let caught_up = match self.leadership.catch_up(Some(APPLIED)).await {
                Err(Error::TimeoutApplied) => self.leadership.confirm().await.map(|()| false)?,
                caught_up => caught_up.map(|()| true)?,
            };
            if oldest.is_some_and(|oldest: Instant| oldest.elapsed() > FRESH) {
                // A client that is told "5 seconds" counts from when it hears so.
                answers.iter_mut().filter(|answer| answer.is_some_and(|ttl_secs| ttl_secs > 0)).for_each(|answer| *answer = None);
                oldest = None;
            }
            oldest = oldest.or_else(|| Some(Instant::now()));
            let Waiting { first, soon } = self.try_renew(&ids, &mut answers, caught_up)?;
            let settled = match until {
                Until::Soon => soon.filter(|_| begun.elapsed() < SOON),
                _ => first.filter(|_| !until.is_met(&answers)),
            };
            let Some(settled) = settled else { break };
            let _ = tokio::time::timeout(TICK, settled.cancelled()).await;
        }
        self.renewed.add(answers.iter().filter(|answer| answer.is_some_and(|ttl_secs| ttl_secs > 0)).count() as u64);
        Ok(answers)
    }

    async fn ask_here(&self, id: i64, keys: bool) -> Result<Option<TimeToLive>, Error> {
        self.leadership.catch_up(None).await?;
        drop(self.leading_clock()?);
        let Some((lease, keys)) = self.state.lease(id, keys) else { return Ok(None) };
        let mut clock = self.leading_clock()?;
        let now = clock.now();
        let at = clock.know(&lease).at;
        let ttl_secs = match at.checked_duration_since(now) {
            Some(left) => left.as_secs() as i64,
            None => -(now.duration_since(at).as_secs() as i64),
        };
        Ok(Some(TimeToLive { ttl_secs, granted_ttl_secs: lease.ttl_secs, keys }))
    }
}

impl LeaderLeases for Leases {
    fn renew(&self, ids: Vec<i64>, until: Until) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
        Box::pin(async move {
            match tokio::time::timeout(self.request_timeout, self.renew_here(ids, until)).await {
                Ok(answer) => answer,
                Err(_) => Err(Error::Timeout),
            }
        })
    }

    fn renew_at_once(&self, id: i64) -> Option<i64> {
        let mut clock = self.clock.lock();
        let now = Instant::now();
        let term = self.leadership.leads_alone()?;
        // The deadlines of a new term aren't set yet.
        if clock.term() != Some(term) {
            return None;
        }
        clock.advance(now, true);
        match clock.renew(id, self.state.as_ref()) {
            Renewal::Renewed(ttl_secs) => {
                self.renewed.inc();
                Some(ttl_secs)
            }
            Renewal::Gone => Some(0),
            Renewal::Ends(_) => None,
            Renewal::Soon(_) => {
                self.hurry_clears(&clock);
                None
            }
        }
    }

    fn time_to_live(&self, id: i64, keys: bool) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
        Box::pin(self.ask_here(id, keys))
    }
}

/// A TTL as a duration; those the log may hold are at most [`TTL_MAX_SECS`].
fn secs(ttl_secs: i64) -> Duration {
    Duration::from_secs(ttl_secs.clamp(0, TTL_MAX_SECS) as u64)
}

#[cfg(test)]
mod tests;
