//! Lease expiry and keep-alives on the leader. The replicated lessor stores leases and their keys
//! but has no clock; all timing is decided here.
//!
//! ```text
//!  elected    -> once the term's first entry is applied, every lease is extended to its
//!                TTL (or checkpointed TTL) + one election timeout
//!  keep-alive -> a quorum confirms leadership -> new deadline, in memory
//!                (an existing checkpoint is first cleared through the log)
//!  idle       -> no keep-alive for longer than clients normally wait: the remaining TTL is
//!                checkpointed to the log periodically
//!  step down  -> on shutdown or leader transfer, all leases are checkpointed
//!  deadline   -> declared expired: a revoke is proposed *in that same term*, and keep-alives
//!                wait for it
//! ```
//!
//! Without checkpoints, every restart and leader change would reset each lease to its full TTL, and
//! with frequent ones a dead owner's lock would never be released. Leases renewed on time cost no
//! entries, except a few after a leader change.
//!
//! Safety: a keep-alive that arrives at `t` is acknowledged only after a quorum has confirmed the
//! leader later than `t`. So a successor starts its clock after `t`, with the full TTL or at least
//! what remained at a later checkpoint. Neither depends on the election timeout, which may differ
//! between members and across restarts.
//!
//! A clock belongs to a term, not to a period with a quorum: a leader that loses its quorum may
//! resume in the same term, and its appended entries may still commit. These events can fall
//! between an expiry and its revoke:
//!
//! - **Quorum is lost, then the same term resumes.** The clock stops, keeps its deadlines and
//!   expiries, and neither expires nor renews anything. Clients could not renew meanwhile, so each
//!   lease keeps the time it had left. None gains a new TTL, however often this happens.
//! - **A keep-alive finds an expired lease.** It waits until the lease is gone and reports that.
//!   The revoke may be applied at any time, so no other response would be safe.
//! - **The revoke is rejected, so nothing was appended.** The lease stays expired and the revoke is
//!   retried soon. Undoing an expiry would require proof that no revoke is queued anywhere.
//! - **The revoke's outcome is unknown.** It is retried later, because it may still be applied.
//! - **A new term starts, under any leader.** Deadlines and expiries are discarded. Queued
//!   proposals for the old term are dropped, or rejected by consensus. A new leader's clock starts
//!   when its first entry is applied; by then every earlier revoke is applied or lost for good.
//! - **This member restarts.** The same state is discarded, because it never resumes leadership of
//!   an earlier term (`enable_leader_restore`).
//! - **A client revokes the lease and reuses its id.** The new lease gets its own deadline. A
//!   queued revoke is dropped, and an in-flight revoke or checkpoint names the grant it applies to.

mod clock;
mod entries;
pub mod leadership;
pub mod routing;

use crate::Error;
use clock::{LeaseClock, Renewal};
use futures::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rusd_storage::command::{ApplyResult, Response, proposal, state};
use rusd_storage::measure::Counter;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum TTL, in seconds.
pub const TTL_MAX_SECS: i64 = 9_000_000_000;
/// Interval between expiry checks.
const TICK: Duration = Duration::from_millis(500);
/// Maximum number of revokes proposed but not yet applied.
const REVOKES_IN_FLIGHT: usize = 256;
/// Interval between full scans for leases whose grant was not observed.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a keep-alive waits for this member to apply all committed entries.
const APPLY_TIMEOUT: Duration = Duration::from_millis(300);
/// In a batch, some leases may have to wait. The others are renewed again if their renewals have
/// become older than this.
pub const MAX_RENEWAL_AGE: Duration = Duration::from_millis(100);
/// How long [`RenewWait::Soon`] waits for checkpoint entries.
const CHECKPOINT_WAIT_TIMEOUT: Duration = Duration::from_millis(300);

/// The clock's view of the replicated state.
pub trait LeaseState: Send + Sync + 'static {
    /// All leases.
    fn leases(&self) -> Vec<state::Lease>;
    /// One lease, optionally with its keys.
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

/// The latest term a member knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Term {
    /// The number of the term.
    pub number: u64,
    /// Whether this member is the term's leader and has applied its first entry. Stays true until a
    /// new term starts, even without a quorum.
    pub ours: bool,
}

/// The clock's interface to consensus.
pub trait Leadership: Send + Sync + 'static {
    /// The latest term this member knows.
    fn term(&self) -> Term;
    /// Whether a quorum has acknowledged this member as leader of `term` within the last election
    /// timeout. Does not wait.
    fn has_quorum(&self, term: u64) -> bool;
    /// The current term, if this member is its leader, has a quorum and has applied its first
    /// entry.
    fn leader_term(&self) -> Option<u64> {
        let term = self.term();
        (term.ours && self.has_quorum(term.number)).then_some(term.number)
    }
    /// Like [`Self::leader_term`], for a single-member cluster, which needs no quorum confirmation.
    fn single_member_term(&self) -> Option<u64> {
        None
    }
    /// Confirms leadership with a quorum.
    fn confirm(&self) -> BoxFuture<'_, Result<(), Error>>;
    /// Like [`Self::confirm`], then waits until everything committed before the call is applied
    /// locally. `apply_timeout` limits only that second wait, since confirmation needs a round
    /// trip; it fails with [`Error::TimeoutApplied`].
    fn catch_up(&self, _apply_timeout: Option<Duration>) -> BoxFuture<'_, Result<(), Error>> {
        self.confirm()
    }
    /// Proposes only if this member is still the leader of `term`; never forwards.
    fn submit_in_term(
        &self,
        command: proposal::Command,
        term: u64,
    ) -> BoxFuture<'_, Result<Response, Error>>;
    /// Whether all members support revokes that carry a grant index.
    fn all_support_grant_index(&self) -> bool {
        true
    }
}

/// The result of TimeToLive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TimeToLive {
    /// Seconds left, rounded down; may be 0 or negative while the revoke is in flight.
    pub ttl_secs: i64,
    /// The TTL that was granted.
    pub granted_ttl_secs: i64,
    /// Attached keys, if requested.
    pub keys: Vec<bytes::Bytes>,
}

/// Which leases of a batch a renewal waits for. An expired lease has no result until it is revoked,
/// which may take seconds and should not block the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewWait {
    /// Does not wait for expired leases.
    Soon,
    /// Waits for at least the first lease.
    First,
    /// Waits for all leases.
    All,
}

impl RenewWait {
    /// Whether these results suffice.
    fn is_met(self, ttls: &[Option<i64>]) -> bool {
        match self {
            Self::Soon => true,
            Self::First => ttls.first().is_none_or(Option::is_some),
            Self::All => ttls.iter().all(Option::is_some),
        }
    }
}

/// Serves lease requests from the leader's clock, local or remote.
pub trait LeaderLeases: Send + Sync + 'static {
    /// Renews leases. Returns each id's TTL in order: 0 if the lease is gone, `None` if its revoke
    /// is pending.
    fn renew(
        &self,
        ids: Vec<i64>,
        until: RenewWait,
    ) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>>;
    /// Renews one lease if that needs no waiting; otherwise returns `None`.
    fn try_renew_now(&self, _id: i64) -> Option<i64> {
        None
    }
    /// Returns a lease's remaining TTL; `None` if there is no such lease.
    fn time_to_live(&self, id: i64, keys: bool)
    -> BoxFuture<'_, Result<Option<TimeToLive>, Error>>;
}

/// The leader's lease clock and its tasks. Idle on followers.
pub struct Leases {
    state: Arc<dyn LeaseState>,
    leadership: Arc<dyn Leadership>,
    request_timeout: Duration,
    clock: Mutex<LeaseClock>,
    /// Signals that keep-alives are waiting for checkpoints to be cleared.
    clears: Notify,
    in_flight: Arc<Semaphore>,
    /// Keep-alives served as the leader.
    pub renewed: Counter,
    /// Expired leases revoked as the leader.
    pub expired: Counter,
}

/// What the leases that could not be renewed yet are waiting for.
#[derive(Default)]
struct PendingRenewals {
    /// Fires when the first of them can be retried. A client or another leader may also revoke it,
    /// so it must be polled as well.
    first: Option<CancellationToken>,
    /// The same for the first lease that waits only for a checkpoint entry.
    soon: Option<CancellationToken>,
}

impl Leases {
    /// Creates a clock that is idle until [`Leases::run`].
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
            clock: Mutex::new(LeaseClock::new(election_timeout)),
            clears: Notify::new(),
            in_flight: Arc::new(Semaphore::new(REVOKES_IN_FLIGHT)),
            renewed: Counter::default(),
            expired: Counter::default(),
        })
    }

    /// Starts a lease's deadline when its grant is applied. The result sink must call this for
    /// every applied entry. Otherwise the clock finds new leases within seconds, which only makes
    /// them live longer.
    pub fn observe(&self, result: &ApplyResult) {
        if let Ok(Response::LeaseGrant { id, ttl_secs, granted, .. }) = result
            // Check the current term: a term's first grant may precede the first tick, and must not
            // be extended like an existing lease.
            && let Some(mut clock) = self.own_clock()
        {
            clock.start(&state::Lease {
                id: *id,
                ttl_secs: *ttl_secs,
                remaining_ttl_secs: 0,
                granted: *granted,
            });
        }
    }

    /// Ticks until cancelled.
    pub fn run(self: Arc<Self>, cancel: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.expiry_loop(cancel))
    }

    async fn expiry_loop(self: Arc<Self>, cancel: CancellationToken) {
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

    /// Returns all lease ids, earliest deadline first; `None` unless this member is the leader.
    pub fn by_remaining(&self) -> Option<Vec<i64>> {
        drop(self.own_clock()?);
        // List leases from the state, since the clock notices revokes late. Sort outside the lock,
        // because apply may wait for it.
        let leases = self.state.leases();
        let mut ids: Vec<(bool, Option<Instant>, i64)> = {
            let clock = self.clock.lock();
            let end = |id| clock.leases.get(&id).map(|deadline| deadline.at);
            leases.iter().map(|lease| (end(lease.id).is_none(), end(lease.id), lease.id)).collect()
        };
        ids.sort_unstable();
        Some(ids.into_iter().map(|(_, _, id)| id).collect())
    }

    /// Returns the clock if this member is the leader of the current term, with or without a
    /// quorum. In a new term, sets the deadlines first.
    fn own_clock(&self) -> Option<MutexGuard<'_, LeaseClock>> {
        // Read the term before locking, because reading it may wait for apply.
        let term = self.leadership.term();
        let mut clock = self.clock.lock();
        if clock.enter_term(term) {
            clock.promote(&self.state.leases());
        }
        let term = clock.term()?;
        // Read the time before checking the quorum. If the process is paused in between, no renewal
        // counts from a time when there may have been another leader.
        let now = Instant::now();
        clock.advance(now, self.leadership.has_quorum(term));
        Some(clock)
    }

    /// Like [`Self::own_clock`], but requires a quorum, as expiring and renewing do.
    fn leading_clock(&self) -> Result<MutexGuard<'_, LeaseClock>, Error> {
        self.own_clock().filter(|clock| clock.has_quorum()).ok_or(Error::NotLeader)
    }

    fn tick(self: &Arc<Self>) {
        let Ok(clock) = self.leading_clock() else { return };
        let due = clock.now() >= clock.reconciled + RECONCILE_INTERVAL;
        drop(clock);
        if due {
            self.reconcile();
        }
        let Ok(mut clock) = self.leading_clock() else { return };
        let (revokes, checkpoint, term) =
            (clock.take_expired(), clock.take_checkpoint(), clock.term());
        drop(clock);
        let Some(term) = term else { return };
        for id in revokes {
            tokio::spawn(self.clone().revoke(id, term));
        }
        if !checkpoint.is_empty() {
            tokio::spawn(self.clone().checkpoint(checkpoint, term));
        }
    }

    /// Adds leases whose grant was not observed, and drops those that are gone.
    fn reconcile(&self) {
        let leases = self.state.leases();
        let Some(mut clock) = self.own_clock() else { return };
        clock.reconciled = clock.now();
        for lease in &leases {
            clock.get_or_start(lease);
        }
        if clock.leases.len() > leases.len() {
            // A lease may have been granted since the listing, so check the state again.
            let known: std::collections::HashSet<i64> =
                leases.iter().map(|lease| lease.id).collect();
            clock
                .leases
                .retain(|id, _| known.contains(id) || self.state.lease(*id, false).is_some());
        }
        clock.shrink();
    }

    /// Wakes the task that clears checkpoints, if any keep-alive waits for that.
    fn notify_clears(&self, clock: &LeaseClock) {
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

    /// Renews what can be renewed from memory, and returns what the rest wait for. A lease is
    /// reported as gone only if the state has `caught_up` since the request arrived.
    fn try_renew(
        &self,
        ids: &[i64],
        ttls: &mut [Option<i64>],
        caught_up: bool,
    ) -> Result<PendingRenewals, Error> {
        let mut clock = self.leading_clock()?;
        let mut waiting = PendingRenewals::default();
        for (id, ttl) in ids.iter().zip(ttls.iter_mut()).filter(|(_, ttl)| ttl.is_none()) {
            let settled = match clock.renew(*id, self.state.as_ref()) {
                Renewal::Renewed(ttl_secs) => {
                    *ttl = Some(ttl_secs);
                    continue;
                }
                Renewal::Gone if caught_up => {
                    *ttl = Some(0);
                    continue;
                }
                // Its grant may be unapplied; there is no notification for that.
                Renewal::Gone => CancellationToken::new(),
                Renewal::Expiring(settled) => settled,
                Renewal::AwaitingCheckpoint(settled) => waiting.soon.get_or_insert(settled).clone(),
            };
            waiting.first.get_or_insert(settled);
        }
        self.notify_clears(&clock);
        Ok(waiting)
    }

    async fn renew_locally(
        &self,
        ids: Vec<i64>,
        until: RenewWait,
    ) -> Result<Vec<Option<i64>>, Error> {
        let mut ttls: Vec<Option<i64>> = vec![None; ids.len()];
        let (begun, mut oldest) = (Instant::now(), None);
        loop {
            // A hung disk stalls apply here, while the other members and lease time move on. Renew
            // the leases known here anyway, or their owners would lose them because of this disk.
            let caught_up = match self.leadership.catch_up(Some(APPLY_TIMEOUT)).await {
                Err(Error::TimeoutApplied) => self.leadership.confirm().await.map(|()| false)?,
                caught_up => caught_up.map(|()| true)?,
            };
            if oldest.is_some_and(|oldest: Instant| oldest.elapsed() > MAX_RENEWAL_AGE) {
                // A client counts the TTL from when it receives the response.
                ttls.iter_mut()
                    .filter(|ttl| ttl.is_some_and(|ttl_secs| ttl_secs > 0))
                    .for_each(|ttl| *ttl = None);
                oldest = None;
            }
            oldest = oldest.or_else(|| Some(Instant::now()));
            let PendingRenewals { first, soon } = self.try_renew(&ids, &mut ttls, caught_up)?;
            let settled = match until {
                RenewWait::Soon => soon.filter(|_| begun.elapsed() < CHECKPOINT_WAIT_TIMEOUT),
                _ => first.filter(|_| !until.is_met(&ttls)),
            };
            let Some(settled) = settled else { break };
            let _ = tokio::time::timeout(TICK, settled.cancelled()).await;
        }
        self.renewed
            .add(ttls.iter().filter(|ttl| ttl.is_some_and(|ttl_secs| ttl_secs > 0)).count() as u64);
        Ok(ttls)
    }

    async fn time_to_live_locally(&self, id: i64, keys: bool) -> Result<Option<TimeToLive>, Error> {
        self.leadership.catch_up(None).await?;
        drop(self.leading_clock()?);
        let Some((lease, keys)) = self.state.lease(id, keys) else { return Ok(None) };
        let mut clock = self.leading_clock()?;
        let now = clock.now();
        let at = clock.get_or_start(&lease).at;
        let ttl_secs = match at.checked_duration_since(now) {
            Some(left) => left.as_secs() as i64,
            None => -(now.duration_since(at).as_secs() as i64),
        };
        Ok(Some(TimeToLive { ttl_secs, granted_ttl_secs: lease.ttl_secs, keys }))
    }
}

impl LeaderLeases for Leases {
    fn renew(
        &self,
        ids: Vec<i64>,
        until: RenewWait,
    ) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
        Box::pin(async move {
            match tokio::time::timeout(self.request_timeout, self.renew_locally(ids, until)).await {
                Ok(ttl) => ttl,
                Err(_) => Err(Error::Timeout),
            }
        })
    }

    fn try_renew_now(&self, id: i64) -> Option<i64> {
        let mut clock = self.clock.lock();
        let now = Instant::now();
        let term = self.leadership.single_member_term()?;
        // The new term's deadlines are not set yet.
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
            Renewal::Expiring(_) => None,
            Renewal::AwaitingCheckpoint(_) => {
                self.notify_clears(&clock);
                None
            }
        }
    }

    fn time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
        Box::pin(self.time_to_live_locally(id, keys))
    }
}

/// A TTL as a duration. TTLs in the log are at most [`TTL_MAX_SECS`].
fn secs(ttl_secs: i64) -> Duration {
    Duration::from_secs(ttl_secs.clamp(0, TTL_MAX_SECS) as u64)
}

#[cfg(test)]
mod tests;
