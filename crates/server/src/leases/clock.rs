//! Lease expiry clock: the deadlines of all leases during one term. They are valid only while this
//! member is the leader of that term.
//!
//! All instants here are in this clock's time, which stops while there is no quorum: see
//! [`LeaseClock::advance`].

use super::{LeaseState, TICK, Term, secs};
use rusd_storage::command::{lease_checkpoint, state};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Maximum number of unsettled revokes. This also caps the expiries per tick, at 20,000 a second.
const MAX_PENDING_REVOKES: usize = 10_000;
/// A revoke with an unknown outcome is retried this long after the expiry.
const UNKNOWN_REVOKE_RETRY_DELAY: Duration = Duration::from_secs(7);
/// Delay before retrying a revoke that was certainly not appended.
const REJECTED_REVOKE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// An idle lease is checkpointed (its remaining TTL is written to the log) at least this often.
const CHECKPOINT_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Minimum interval between checkpoints of one lease.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A leader that resumes from a checkpoint adds its election timeout, but at least this much. A
/// checkpoint may subtract no more, because the next leader may have other flags.
const EXTENSION_MIN: Duration = Duration::from_secs(1);
/// Maximum number of leases per checkpoint entry.
const CHECKPOINT_BATCH: usize = 1000;
/// Maximum number of checkpoint entries written by a departing leader, which bounds its successor's
/// wait.
const MAX_FINAL_CHECKPOINT_BATCHES: usize = 50;
/// A new leader with at least this many leases spreads their expiries over time.
const MIN_LEASES_TO_SPREAD: usize = 1000;
/// Expiry rate when expiries are spread.
const SPREAD_EXPIRIES_PER_SECOND: u32 = 15_000;

#[cfg_attr(test, derive(Clone))]
pub(super) struct LeaseClock {
    /// What a new leader adds to each TTL: one election timeout.
    extension: Duration,
    /// The latest term seen; deadlines are set only if this member is its leader.
    term: Term,
    /// This clock's time at its last advance.
    now: Instant,
    /// The real time at the last advance.
    real_now: Instant,
    /// Whether there was a quorum at the last advance.
    has_quorum: bool,
    pub leases: HashMap<i64, LeaseDeadline>,
    /// Heap of (due, id) for each lease's next expiry step. Stale entries are skipped.
    pub expiries: BinaryHeap<Reverse<(Instant, i64)>>,
    /// Heap of (due, id) for each lease's next checkpoint. Stale entries are skipped.
    checkpoints: BinaryHeap<Reverse<(Instant, i64)>>,
    /// Leases with a pending keep-alive whose checkpoint must be cleared first.
    clears: Vec<i64>,
    /// Whether a clearing entry is in flight. The next one batches all leases queued meanwhile.
    clearing: bool,
    /// Number of revoke attempts in flight.
    revokes: usize,
    pub reconciled: Instant,
}

/// Whether the log holds a checkpoint for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointState {
    /// There is no checkpoint.
    None,
    /// A checkpoint entry is in flight. There is at most one, so they cannot be reordered.
    Proposing,
    /// An entry that clears it is queued or in flight. This differs from `Proposing`, because an
    /// entry for an earlier lease with the same id may settle in either state.
    Clearing,
    /// There is, or may be, a checkpoint.
    Set,
}

impl CheckpointState {
    fn is_in_flight(self) -> bool {
        matches!(self, Self::Proposing | Self::Clearing)
    }
}

/// Expiry state of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiryState {
    /// Not expired yet; the lease expires at its deadline.
    Open,
    /// Declared expired at this instant; a revoke is in flight.
    Revoking(Instant),
    /// Declared expired; the revoke is retried at this instant.
    RetryAt(Instant),
}

/// Outcome of a revoke attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RevokeOutcome {
    /// The lease is gone.
    Gone,
    /// The revoke was not appended.
    Refused,
    /// The revoke may be in the log, and may be applied at any time.
    Unknown,
}

#[cfg_attr(test, derive(Clone))]
pub(super) struct LeaseDeadline {
    ttl_secs: i64,
    /// The log index of the grant; 0 if it isn't known.
    granted: u64,
    pub at: Instant,
    expiry: ExpiryState,
    checkpoint: CheckpointState,
    /// When the next checkpoint is due, unless the lease is renewed first.
    checkpoint_at: Instant,
    /// The lease's key in [`LeaseClock::checkpoints`]. Renewals do not move it.
    queued: Option<Instant>,
    /// Notifies waiting keep-alives when the lease's revoke or checkpoint entry has settled.
    settled: Option<CancellationToken>,
}

/// Time without a keep-alive before a lease is first checkpointed. Clients renew after a third of
/// the TTL, so healthy leases cause no writes.
fn first_checkpoint_delay(ttl: Duration) -> Duration {
    (ttl * 3 / 5 + TICK).min(CHECKPOINT_INTERVAL_MAX)
}

/// Interval between further checkpoints of an idle lease.
fn checkpoint_interval(ttl: Duration) -> Duration {
    (ttl / 5).clamp(CHECKPOINT_INTERVAL_MIN, CHECKPOINT_INTERVAL_MAX)
}

impl LeaseDeadline {
    fn settled(&mut self) -> CancellationToken {
        self.settled.get_or_insert_default().clone()
    }

    fn settle(&mut self) {
        self.settled.take().into_iter().for_each(|settled| settled.cancel());
    }

    /// The remaining TTL to checkpoint, if a checkpoint is useful. It subtracts what every new
    /// leader adds, so that a lease gains little per leader change; an older release adds only its
    /// own `extension`. Never 0, which means no checkpoint.
    fn remaining_ttl_secs(&self, now: Instant, extension: Duration) -> Option<i64> {
        let left = self.at.saturating_duration_since(now);
        let remaining = left.saturating_sub(extension.min(EXTENSION_MIN));
        let secs = (remaining.as_secs() + u64::from(remaining.subsec_nanos() > 0)).max(1) as i64;
        let is_useful = self.expiry == ExpiryState::Open
            && !self.checkpoint.is_in_flight()
            && !left.is_zero()
            && secs < self.ttl_secs;
        is_useful.then_some(secs)
    }

    /// When the next expiry step of this lease is due.
    fn due(&self) -> Option<Instant> {
        match self.expiry {
            ExpiryState::Open => Some(self.at),
            ExpiryState::Revoking(_) => None,
            ExpiryState::RetryAt(at) => Some(at),
        }
    }
}

pub(super) enum Renewal {
    Renewed(i64),
    Gone,
    /// The lease has expired; its revoke is not applied yet.
    Expiring(CancellationToken),
    /// A checkpoint entry must settle first.
    AwaitingCheckpoint(CancellationToken),
}

impl LeaseClock {
    pub fn new(extension: Duration) -> Self {
        let now = Instant::now();
        Self {
            extension,
            term: Term::default(),
            now,
            real_now: now,
            has_quorum: true,
            leases: HashMap::new(),
            expiries: BinaryHeap::new(),
            checkpoints: BinaryHeap::new(),
            clears: Vec::new(),
            clearing: false,
            revokes: 0,
            reconciled: now,
        }
    }

    /// Switches to a newer term and discards the old one's state. Returns true if deadlines must be
    /// set for the new term. A call with a stale `term`, from a racing caller, is ignored.
    pub fn enter_term(&mut self, term: Term) -> bool {
        let newer = term.number > self.term.number
            || (term.number == self.term.number && term.ours && !self.term.ours);
        if newer {
            *self = Self { term, ..Self::new(self.extension) };
        }
        newer && term.ours
    }

    /// The term, if this member is its leader.
    pub fn term(&self) -> Option<u64> {
        self.term.ours.then_some(self.term.number)
    }

    /// Advances the clock. `has_quorum` is whether there was a quorum at or after `now`. No time
    /// passes between a call without a quorum and the next call with one, because clients could not
    /// renew meanwhile.
    pub fn advance(&mut self, now: Instant, has_quorum: bool) {
        if self.has_quorum {
            self.now += now.saturating_duration_since(self.real_now);
        }
        (self.real_now, self.has_quorum) = (now, has_quorum);
    }

    /// This clock's time at its last advance.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Whether there was a quorum at the last advance. Without one, leases are neither expired nor
    /// renewed.
    pub fn has_quorum(&self) -> bool {
        self.has_quorum
    }

    /// Starts the deadline of a newly granted lease. The id may be reused from an earlier lease.
    pub fn start(&mut self, lease: &state::Lease) {
        let ttl = secs(lease.ttl_secs);
        self.start_with(lease, ttl, first_checkpoint_delay(ttl));
    }

    fn start_with(&mut self, lease: &state::Lease, left: Duration, delay: Duration) {
        let at = self.now + left;
        let checkpoint =
            if lease.remaining_ttl_secs > 0 { CheckpointState::Set } else { CheckpointState::None };
        let (ttl_secs, granted, expiry) = (lease.ttl_secs, lease.granted, ExpiryState::Open);
        let deadline = LeaseDeadline {
            ttl_secs,
            granted,
            at,
            expiry,
            checkpoint,
            checkpoint_at: at,
            queued: None,
            settled: None,
        };
        if let Some(mut earlier) = self.leases.insert(lease.id, deadline) {
            earlier.settle();
        }
        self.expiries.push(Reverse((at, lease.id)));
        self.schedule_checkpoint(lease.id, delay);
    }

    /// Returns the deadline of an existing lease. If its grant was not observed, the deadline
    /// starts now.
    pub fn get_or_start(&mut self, lease: &state::Lease) -> &mut LeaseDeadline {
        if self.leases.get(&lease.id).is_none_or(|deadline| deadline.granted != lease.granted) {
            self.start(lease);
        }
        self.leases.get_mut(&lease.id).expect("just started")
    }

    /// Schedules a checkpoint after `delay`, unless the lease is renewed first.
    fn schedule_checkpoint(&mut self, id: i64, delay: Duration) {
        let Some(deadline) = self.leases.get_mut(&id) else { return };
        deadline.checkpoint_at = self.now + delay;
        if deadline.queued.is_none() && deadline.checkpoint_at < deadline.at {
            deadline.queued = Some(deadline.checkpoint_at);
            self.checkpoints.push(Reverse((deadline.checkpoint_at, id)));
        }
    }

    /// Sets a new leader's deadlines: each lease's full or checkpointed TTL, plus the extension.
    /// With many leases, their expiries are spread out. Checkpoints are scheduled early, because
    /// leaders may crash repeatedly.
    pub fn promote(&mut self, leases: &[state::Lease]) {
        let extension = self.extension;
        let left = |lease: &state::Lease| match lease.remaining_ttl_secs {
            ..=0 => secs(lease.ttl_secs) + extension,
            remaining => secs(remaining) + extension.max(EXTENSION_MIN),
        };
        let mut expiries: Vec<(Duration, &state::Lease)> =
            leases.iter().map(|lease| (left(lease), lease)).collect();
        expiries.sort_unstable_by_key(|(left, lease)| (*left, lease.id));
        let spread = expiries.len() >= MIN_LEASES_TO_SPREAD;
        // Earliest time for the next expiry.
        let mut free = Duration::ZERO;
        for (left, lease) in expiries {
            let left = if spread { left.max(free) } else { left };
            free = left + Duration::from_secs(1) / SPREAD_EXPIRIES_PER_SECOND;
            self.start_with(lease, left, checkpoint_interval(secs(lease.ttl_secs)));
        }
    }

    /// Declares overdue leases expired and returns them. This is irrevocable within the term; the
    /// parent module explains why.
    pub fn take_expired(&mut self) -> Vec<i64> {
        let mut expired = Vec::new();
        while self.revokes < MAX_PENDING_REVOKES {
            let Some(Reverse((at, id))) =
                self.expiries.peek().copied().filter(|Reverse((at, _))| *at <= self.now)
            else {
                break;
            };
            self.expiries.pop();
            let Some(deadline) =
                self.leases.get_mut(&id).filter(|deadline| deadline.due() == Some(at))
            else {
                continue;
            };
            assert!(deadline.at <= self.now, "lease {id:x} expires before its deadline");
            deadline.expiry = ExpiryState::Revoking(self.now);
            self.revokes += 1;
            expired.push(id);
        }
        expired
    }

    /// Returns the grant to revoke, if the attempt is still needed. While it was queued, a client
    /// may have revoked the lease and reused its id.
    pub fn revoking(&self, id: i64) -> Option<u64> {
        self.leases
            .get(&id)
            .filter(|deadline| matches!(deadline.expiry, ExpiryState::Revoking(_)))
            .map(|deadline| deadline.granted)
    }

    /// Records the outcome of a revoke requested by `take_expired`.
    pub fn revoke_ended(&mut self, id: i64, outcome: RevokeOutcome) {
        self.revokes -= 1;
        let Some(deadline) = self.leases.get_mut(&id) else { return };
        let ExpiryState::Revoking(since) = deadline.expiry else { return };
        deadline.settle();
        let again = match outcome {
            RevokeOutcome::Gone => {
                self.leases.remove(&id);
                return;
            }
            RevokeOutcome::Refused => self.now + REJECTED_REVOKE_RETRY_DELAY,
            RevokeOutcome::Unknown => (since + UNKNOWN_REVOKE_RETRY_DELAY).max(self.now),
        };
        deadline.expiry = ExpiryState::RetryAt(again);
        self.expiries.push(Reverse((again, id)));
    }

    /// Returns the checkpoints that are due, which are those of idle leases.
    pub fn take_checkpoint(&mut self) -> Vec<lease_checkpoint::Item> {
        let mut items = Vec::new();
        while items.len() < CHECKPOINT_BATCH {
            let Some(Reverse((due, id))) =
                self.checkpoints.peek().copied().filter(|Reverse((due, _))| *due <= self.now)
            else {
                break;
            };
            self.checkpoints.pop();
            let Some(deadline) =
                self.leases.get_mut(&id).filter(|deadline| deadline.queued == Some(due))
            else {
                continue;
            };
            deadline.queued = None;
            let mut delay = deadline.checkpoint_at.saturating_duration_since(self.now);
            if delay.is_zero() {
                delay = checkpoint_interval(secs(deadline.ttl_secs));
                if let Some(remaining_ttl_secs) =
                    deadline.remaining_ttl_secs(self.now, self.extension)
                {
                    deadline.checkpoint = CheckpointState::Proposing;
                    items.push(lease_checkpoint::Item {
                        id,
                        remaining_ttl_secs,
                        granted: deadline.granted,
                    });
                }
            }
            self.schedule_checkpoint(id, delay);
        }
        items
    }

    /// Returns checkpoints of all leases for a successor, in batches of one entry each. If there
    /// are too many, leases with the smallest fraction of their TTL left take priority.
    pub fn take_remaining(&mut self) -> Vec<Vec<lease_checkpoint::Item>> {
        let left = |deadline: &LeaseDeadline| deadline.remaining_ttl_secs(self.now, self.extension);
        let remaining = self
            .leases
            .iter()
            .filter_map(|(id, deadline)| Some((left(deadline)?, deadline.ttl_secs, *id)));
        let mut remaining: Vec<(i64, i64, i64)> = remaining.collect();
        remaining.sort_unstable_by_key(|(left, ttl, id)| (left.saturating_mul(1000) / ttl, *id));
        remaining.truncate(MAX_FINAL_CHECKPOINT_BATCHES * CHECKPOINT_BATCH);
        for (_, _, id) in &remaining {
            self.leases
                .entry(*id)
                .and_modify(|deadline| deadline.checkpoint = CheckpointState::Proposing);
        }
        let item = |&(remaining_ttl_secs, _, id): &(i64, i64, i64)| lease_checkpoint::Item {
            id,
            remaining_ttl_secs,
            granted: self.leases[&id].granted,
        };
        remaining.chunks(CHECKPOINT_BATCH).map(|part| part.iter().map(item).collect()).collect()
    }

    /// Returns the leases whose checkpoints must be cleared, unless a clearing entry is in flight.
    /// [`Self::clear_ended`] must follow.
    pub fn take_clears(&mut self) -> Vec<i64> {
        if self.clearing {
            return Vec::new();
        }
        let count = self.clears.len().min(CHECKPOINT_BATCH);
        self.clearing = count > 0;
        self.clears.drain(..count).collect()
    }

    /// Whether [`Self::take_clears`] would return any.
    pub fn wants_clears(&self) -> bool {
        !self.clearing && !self.clears.is_empty()
    }

    /// Must be called when an entry from [`Self::take_clears`] has settled, or its outcome is
    /// unknown.
    pub fn clear_ended(&mut self, ids: &[i64], left: CheckpointState) {
        self.clearing = false;
        for id in ids {
            if let Some(deadline) = self
                .leases
                .get_mut(id)
                .filter(|deadline| deadline.checkpoint == CheckpointState::Clearing)
            {
                deadline.checkpoint = left;
                deadline.settle();
            }
        }
    }

    /// Must be called when a lease's checkpoint was, or may have been, written. It must be cleared
    /// before a renewal is acknowledged, because the next leader would resume from it.
    pub fn checkpoint_ended(&mut self, id: i64) {
        let Some(deadline) = self.leases.get_mut(&id) else { return };
        if deadline.checkpoint == CheckpointState::Proposing {
            deadline.checkpoint = CheckpointState::Set;
            deadline.settle();
        } else {
            // The id was reused meanwhile. The checkpoint is for the earlier lease, but members on
            // older releases have stored it with this one.
            deadline.checkpoint = CheckpointState::Clearing;
            self.clears.push(id);
        }
    }

    pub fn renew(&mut self, id: i64, state: &dyn LeaseState) -> Renewal {
        let Some((lease, _)) = state.lease(id, false) else {
            self.forget(id);
            return Renewal::Gone;
        };
        let now = self.now;
        let deadline = self.get_or_start(&lease);
        // The lease may be overdue before a tick has declared it expired. etcd also makes the
        // keep-alive wait for the revoke then.
        if deadline.expiry != ExpiryState::Open || deadline.at <= now {
            return Renewal::Expiring(deadline.settled());
        }
        // It came in time, so it counts here at once, however long its response waits for the log.
        let ttl = secs(deadline.ttl_secs);
        deadline.at = now + ttl;
        let renewal = if deadline.checkpoint.is_in_flight() {
            Renewal::AwaitingCheckpoint(deadline.settled())
        } else if deadline.checkpoint == CheckpointState::Set || lease.remaining_ttl_secs > 0 {
            deadline.checkpoint = CheckpointState::Clearing;
            let settled = deadline.settled();
            self.clears.push(id);
            Renewal::AwaitingCheckpoint(settled)
        } else {
            Renewal::Renewed(deadline.ttl_secs)
        };
        self.expiries.push(Reverse((now + ttl, id)));
        self.schedule_checkpoint(id, first_checkpoint_delay(ttl));
        self.shrink();
        renewal
    }

    /// The lease is gone.
    fn forget(&mut self, id: i64) {
        if let Some(mut deadline) = self.leases.remove(&id) {
            deadline.settle();
        }
    }

    /// Rebuilds the heaps when most of their entries are stale, so that their size is bounded by
    /// the number of leases. Each keep-alive leaves a stale entry behind.
    pub(super) fn shrink(&mut self) {
        if self.expiries.len() > 64 + 4 * self.leases.len() {
            self.expiries = self
                .leases
                .iter()
                .filter_map(|(id, deadline)| Some(Reverse((deadline.due()?, *id))))
                .collect();
        }
        if self.checkpoints.len() > 64 + 4 * self.leases.len() {
            let due = |(id, deadline): (&i64, &LeaseDeadline)| {
                deadline.queued.map(|due| Reverse((due, *id)))
            };
            self.checkpoints = self.leases.iter().filter_map(due).collect();
        }
    }
}

#[cfg(test)]
mod model;
