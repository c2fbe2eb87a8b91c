//! The deadlines of all leases during one term, and which of them are due. They count only while
//! this member leads that term.
//!
//! All moments here are told by this clock, which stands still while no quorum is heard: see
//! [`Clock::advance`].

use super::{LeaseState, TICK, Term, secs};
use rusd_storage::command::{lease_checkpoint, state};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// How many revokes may be decided and not yet settled. So at most this many are decided in a tick,
/// which makes 1000 a second.
const REVOKES_MAX: usize = 500;
/// A revoke of unknown fate is proposed again this long after it was decided.
const REVOKE_RETRY: Duration = Duration::from_secs(7);
/// A revoke that certainly isn't in the log is proposed again after this time.
const REFUSED_RETRY: Duration = Duration::from_millis(500);
/// The remaining time of a lease that nobody renews goes into the log at least this often.
const CHECKPOINT_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// It doesn't go into the log more often than this.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// A leader that resumes from a checkpoint adds its election timeout, but at least this much. So
/// this is all that a checkpoint may leave out: the next leader may have other flags.
const EXTENSION_MIN: Duration = Duration::from_secs(1);
/// How many leases one entry about remaining times holds.
const CHECKPOINT_BATCH: usize = 1000;
/// How many such entries a leader writes when it goes. Its successor must not have
/// to wait for more.
const PARTING_BATCHES: usize = 50;
/// A lease that somebody asks to renew doesn't end for so long, because its remaining time must be
/// taken out of the log first.
const CLEARING: Duration = Duration::from_secs(2);
/// A new leader with at least this many leases spreads their ends over time.
const SPREAD_FROM: usize = 1000;
/// How many leases may end in a second when they are spread.
const SPREAD_PER_SECOND: u32 = 750;

pub(super) struct Clock {
    /// What a new leader adds to the time of each lease: an election timeout.
    extension: Duration,
    /// The newest term seen here; deadlines are set only if it is ours.
    term: Term,
    /// The time by this clock when it was last looked at.
    now: Instant,
    /// The real time at that moment.
    looked: Instant,
    /// Whether a quorum was heard at that moment.
    heard: bool,
    pub leases: HashMap<i64, Deadline>,
    /// (due, id) of the next step for each lease that ends. Entries that no longer match their
    /// lease are skipped.
    pub ends: BinaryHeap<Reverse<(Instant, i64)>>,
    /// (due, id) of the next checkpoint of each lease, with the same rule.
    checkpoints: BinaryHeap<Reverse<(Instant, i64)>>,
    /// Leases that somebody wants to renew, and whose remaining times must be taken out
    /// of the log first.
    clears: Vec<i64>,
    /// Whether an entry that does so is under way. The next one takes all that have
    /// gathered meanwhile.
    clearing: bool,
    /// How many attempts to revoke haven't ended.
    revokes: usize,
    pub reconciled: Instant,
}

/// What the log holds of a lease's remaining time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Checkpoint {
    /// The log holds no remaining time.
    None,
    /// An entry about it is under way. There is never a second one, so that they can't
    /// overtake each other.
    Proposing,
    /// The log holds a remaining time, or may hold one.
    Set,
}

/// What is decided about the end of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Nothing is decided. The lease ends when its time is over.
    Open,
    /// The end was decided at this moment, and an attempt to revoke the lease is under way.
    Revoking(Instant),
    /// The end is decided, and the next attempt to revoke the lease comes at this moment.
    Again(Instant),
}

/// How an attempt to revoke a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// The lease is gone.
    Gone,
    /// The revoke isn't in the log.
    Refused,
    /// The revoke may be in the log, and may be applied at any time from now on.
    Unknown,
}

pub(super) struct Deadline {
    ttl_secs: i64,
    /// The log index of the grant; 0 if it isn't known.
    granted: u64,
    pub at: Instant,
    end: End,
    checkpoint: Checkpoint,
    /// When the remaining time goes into the log, unless the lease is renewed before.
    checkpoint_at: Instant,
    /// The moment at which the lease stands among [`Clock::checkpoints`]. Renewals leave it there.
    queued: Option<Instant>,
    /// Tells whoever waits for this lease that its revoke, or an entry about its remaining
    /// time, has settled.
    settled: Option<CancellationToken>,
}

/// How long a lease may be silent until its remaining time goes into the log. Clients renew after a
/// third of the TTL, and then nothing is written for them.
fn silence(ttl: Duration) -> Duration {
    (ttl * 3 / 5 + TICK).min(CHECKPOINT_INTERVAL_MAX)
}

/// How long it takes until the remaining time of a lease that is silent goes into the log again.
fn interval(ttl: Duration) -> Duration {
    (ttl / 5).clamp(CHECKPOINT_INTERVAL_MIN, CHECKPOINT_INTERVAL_MAX)
}

impl Deadline {
    fn settled(&mut self) -> CancellationToken {
        self.settled.get_or_insert_default().clone()
    }

    fn settle(&mut self) {
        self.settled.take().into_iter().for_each(|settled| settled.cancel());
    }

    /// The remaining time for the log, if it tells anything there. It leaves out what every new
    /// leader adds, so that a lease gains little by each change of leaders. An older release adds
    /// only its own `extension`. 0 would mean that there is nothing in the log.
    fn remaining_ttl_secs(&self, now: Instant, extension: Duration) -> Option<i64> {
        let left = self.at.saturating_duration_since(now);
        let told = left.saturating_sub(extension.min(EXTENSION_MIN));
        let secs = (told.as_secs() + u64::from(told.subsec_nanos() > 0)).max(1) as i64;
        let tells_something = self.end == End::Open && self.checkpoint != Checkpoint::Proposing && !left.is_zero() && secs < self.ttl_secs;
        tells_something.then_some(secs)
    }

    /// When something has to be done about the end of this lease.
    fn due(&self) -> Option<Instant> {
        match self.end {
            End::Open => Some(self.at),
            End::Revoking(_) => None,
            End::Again(at) => Some(at),
        }
    }
}

pub(super) enum Renewal {
    Renewed(i64),
    Gone,
    /// The lease ends as soon as its revoke is applied.
    Ends(CancellationToken),
    /// An entry about the remaining time must settle first, which takes a moment.
    Soon(CancellationToken),
}

impl Clock {
    pub fn new(extension: Duration) -> Self {
        let now = Instant::now();
        Self {
            extension,
            term: Term::default(),
            now,
            looked: now,
            heard: true,
            leases: HashMap::new(),
            ends: BinaryHeap::new(),
            checkpoints: BinaryHeap::new(),
            clears: Vec::new(),
            clearing: false,
            revokes: 0,
            reconciled: now,
        }
    }

    /// Turns to a newer term and forgets the older one. Returns true if deadlines must be set for
    /// the new term. A caller that read `term` earlier than another one may come later; its call
    /// changes nothing.
    pub fn turn_to(&mut self, term: Term) -> bool {
        let newer = term.number > self.term.number || (term.number == self.term.number && term.ours && !self.term.ours);
        if newer {
            *self = Self { term, ..Self::new(self.extension) };
        }
        newer && term.ours
    }

    /// The number of the term, if this member leads it.
    pub fn term(&self) -> Option<u64> {
        self.term.ours.then_some(self.term.number)
    }

    /// Takes the time. `heard` says whether a quorum was heard at or after `now`. From a look
    /// without a quorum to the next one with a quorum no time passes here, because nobody could
    /// renew a lease meanwhile.
    pub fn advance(&mut self, now: Instant, heard: bool) {
        if self.heard {
            self.now += now.saturating_duration_since(self.looked);
        }
        (self.looked, self.heard) = (now, heard);
    }

    /// The time by this clock when it was last looked at.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// Whether a quorum was heard at the last look. Without one nothing is decided and
    /// nothing is promised.
    pub fn heard(&self) -> bool {
        self.heard
    }

    /// Starts the deadline of a lease that was just granted. The id may be that of an earlier
    /// lease that is gone.
    pub fn start(&mut self, lease: &state::Lease) {
        let ttl = secs(lease.ttl_secs);
        self.start_with(lease, ttl, silence(ttl));
    }

    fn start_with(&mut self, lease: &state::Lease, left: Duration, pause: Duration) {
        let at = self.now + left;
        let checkpoint = if lease.remaining_ttl_secs > 0 { Checkpoint::Set } else { Checkpoint::None };
        let (ttl_secs, granted, end) = (lease.ttl_secs, lease.granted, End::Open);
        let deadline = Deadline { ttl_secs, granted, at, end, checkpoint, checkpoint_at: at, queued: None, settled: None };
        if let Some(mut earlier) = self.leases.insert(lease.id, deadline) {
            earlier.settle();
        }
        self.ends.push(Reverse((at, lease.id)));
        self.schedule_checkpoint(lease.id, pause);
    }

    /// Returns the deadline of a lease that exists. If nobody announced its grant, the
    /// deadline starts now.
    pub fn know(&mut self, lease: &state::Lease) -> &mut Deadline {
        if self.leases.get(&lease.id).is_none_or(|deadline| deadline.granted != lease.granted) {
            self.start(lease);
        }
        self.leases.get_mut(&lease.id).expect("just started")
    }

    /// The remaining time of the lease goes into the log after `pause`, unless the lease is
    /// renewed before.
    fn schedule_checkpoint(&mut self, id: i64, pause: Duration) {
        let Some(deadline) = self.leases.get_mut(&id) else { return };
        deadline.checkpoint_at = self.now + pause;
        if deadline.queued.is_none() && deadline.checkpoint_at < deadline.at {
            deadline.queued = Some(deadline.checkpoint_at);
            self.checkpoints.push(Reverse((deadline.checkpoint_at, id)));
        }
    }

    /// Sets the deadlines of a new leader. Each lease gets its whole TTL, or its checkpointed rest,
    /// plus the extension. If there are many leases, no more than 750 end in a second. Remaining
    /// times go into the log soon, because leaders may crash often.
    pub fn promote(&mut self, leases: &[state::Lease]) {
        let extension = self.extension;
        let left = |lease: &state::Lease| match lease.remaining_ttl_secs {
            ..=0 => secs(lease.ttl_secs) + extension,
            remaining => secs(remaining) + extension.max(EXTENSION_MIN),
        };
        let mut ends: Vec<(Duration, &state::Lease)> = leases.iter().map(|lease| (left(lease), lease)).collect();
        ends.sort_unstable_by_key(|(left, lease)| (*left, lease.id));
        let spread = ends.len() >= SPREAD_FROM;
        // The earliest moment the next end may have, so that ends keep a distance of 1/750 s.
        let mut free = Duration::ZERO;
        for (left, lease) in ends {
            let left = if spread { left.max(free) } else { left };
            free = left + Duration::from_secs(1) / SPREAD_PER_SECOND;
            self.start_with(lease, left, interval(secs(lease.ttl_secs)));
        }
    }

    /// Decides the end of the leases whose time is over, and returns them. A decision is never
    /// taken back in this term; the comment of the parent module says why.
    pub fn take_expired(&mut self) -> Vec<i64> {
        let mut expired = Vec::new();
        while self.revokes < REVOKES_MAX {
            let Some(Reverse((at, id))) = self.ends.peek().copied().filter(|Reverse((at, _))| *at <= self.now) else { break };
            self.ends.pop();
            let Some(deadline) = self.leases.get_mut(&id).filter(|deadline| deadline.due() == Some(at)) else { continue };
            deadline.end = End::Revoking(self.now);
            self.revokes += 1;
            expired.push(id);
        }
        expired
    }

    /// Returns the grant that is to be revoked, if an attempt to do so is still called for.
    /// While it waited for its turn a client may have revoked the lease, and granted another
    /// one under its id.
    pub fn revoking(&self, id: i64) -> Option<u64> {
        self.leases.get(&id).filter(|deadline| matches!(deadline.end, End::Revoking(_))).map(|deadline| deadline.granted)
    }

    /// Records how an attempt ended that `take_expired` asked for.
    pub fn revoke_ended(&mut self, id: i64, attempt: Attempt) {
        self.revokes -= 1;
        let Some(deadline) = self.leases.get_mut(&id) else { return };
        let End::Revoking(since) = deadline.end else { return };
        deadline.settle();
        let again = match attempt {
            Attempt::Gone => {
                self.leases.remove(&id);
                return;
            }
            Attempt::Refused => self.now + REFUSED_RETRY,
            Attempt::Unknown => (since + REVOKE_RETRY).max(self.now),
        };
        deadline.end = End::Again(again);
        self.ends.push(Reverse((again, id)));
    }

    /// Returns the remaining times that are due to be written to the log: those of leases
    /// that are silent.
    pub fn take_checkpoint(&mut self) -> Vec<lease_checkpoint::Item> {
        let mut items = Vec::new();
        while items.len() < CHECKPOINT_BATCH {
            let Some(Reverse((due, id))) = self.checkpoints.peek().copied().filter(|Reverse((due, _))| *due <= self.now) else { break };
            self.checkpoints.pop();
            let Some(deadline) = self.leases.get_mut(&id).filter(|deadline| deadline.queued == Some(due)) else { continue };
            deadline.queued = None;
            let mut pause = deadline.checkpoint_at.saturating_duration_since(self.now);
            if pause.is_zero() {
                pause = interval(secs(deadline.ttl_secs));
                if let Some(remaining_ttl_secs) = deadline.remaining_ttl_secs(self.now, self.extension) {
                    deadline.checkpoint = Checkpoint::Proposing;
                    items.push(lease_checkpoint::Item { id, remaining_ttl_secs, granted: deadline.granted });
                }
            }
            self.schedule_checkpoint(id, pause);
        }
        items
    }

    /// Returns the remaining times of all leases, for a successor, in parts for one entry each. If
    /// there are too many leases, those that have the smallest part of their time left come first.
    pub fn take_remaining(&mut self) -> Vec<Vec<lease_checkpoint::Item>> {
        let left = |deadline: &Deadline| deadline.remaining_ttl_secs(self.now, self.extension);
        let told = self.leases.iter().filter_map(|(id, deadline)| Some((left(deadline)?, deadline.ttl_secs, *id)));
        let mut told: Vec<(i64, i64, i64)> = told.collect();
        told.sort_unstable_by_key(|(left, ttl, id)| (left.saturating_mul(1000) / ttl, *id));
        told.truncate(PARTING_BATCHES * CHECKPOINT_BATCH);
        for (_, _, id) in &told {
            self.leases.entry(*id).and_modify(|deadline| deadline.checkpoint = Checkpoint::Proposing);
        }
        let item = |&(remaining_ttl_secs, _, id): &(i64, i64, i64)| lease_checkpoint::Item {
            id,
            remaining_ttl_secs,
            granted: self.leases[&id].granted,
        };
        told.chunks(CHECKPOINT_BATCH).map(|part| part.iter().map(item).collect()).collect()
    }

    /// Returns leases whose remaining times must be taken out of the log, unless an entry that does
    /// so is under way. [`Self::clear_ended`] must follow.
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

    /// Must be called when an entry of [`Self::take_clears`] has settled, or its fate is unknown.
    pub fn clear_ended(&mut self, ids: &[i64], left: Checkpoint) {
        self.clearing = false;
        for id in ids {
            if let Some(deadline) = self.leases.get_mut(id).filter(|deadline| deadline.checkpoint == Checkpoint::Proposing) {
                deadline.checkpoint = left;
                deadline.settle();
            }
        }
    }

    /// Must be called when the remaining time of a lease was written to the log, or may have
    /// been. It must be cleared there before a renewal is answered, because the next leader would
    /// count on from it.
    pub fn checkpoint_ended(&mut self, id: i64) {
        let Some(deadline) = self.leases.get_mut(&id) else { return };
        if deadline.checkpoint == Checkpoint::Proposing {
            deadline.checkpoint = Checkpoint::Set;
            deadline.settle();
        } else {
            // The id was granted anew meanwhile. What was written is about the earlier lease, but
            // members of older releases have stored it with this one.
            deadline.checkpoint = Checkpoint::Proposing;
            self.clears.push(id);
        }
    }

    pub fn renew(&mut self, id: i64, state: &dyn LeaseState) -> Renewal {
        let Some((lease, _)) = state.lease(id, false) else {
            self.forget(id);
            return Renewal::Gone;
        };
        let now = self.now;
        let deadline = self.know(&lease);
        // The time is over, though no tick has decided the end yet. etcd, too, lets a keep-alive
        // wait for the revoke then.
        if deadline.end != End::Open || deadline.at <= now {
            return Renewal::Ends(deadline.settled());
        }
        if deadline.checkpoint == Checkpoint::Proposing {
            return Renewal::Soon(deadline.settled());
        }
        if deadline.checkpoint == Checkpoint::Set || lease.remaining_ttl_secs > 0 {
            deadline.checkpoint = Checkpoint::Proposing;
            let (settled, at) = (deadline.settled(), deadline.at.max(now + CLEARING));
            if at > deadline.at {
                deadline.at = at;
                self.ends.push(Reverse((at, id)));
            }
            self.clears.push(id);
            return Renewal::Soon(settled);
        }
        let ttl = secs(deadline.ttl_secs);
        deadline.at = now + ttl;
        let (at, ttl_secs) = (deadline.at, deadline.ttl_secs);
        self.ends.push(Reverse((at, id)));
        self.schedule_checkpoint(id, silence(ttl));
        self.shrink();
        Renewal::Renewed(ttl_secs)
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
        if self.ends.len() > 64 + 4 * self.leases.len() {
            self.ends = self.leases.iter().filter_map(|(id, deadline)| Some(Reverse((deadline.due()?, *id)))).collect();
        }
        if self.checkpoints.len() > 64 + 4 * self.leases.len() {
            let due = |(id, deadline): (&i64, &Deadline)| deadline.queued.map(|due| Reverse((due, *id)));
            self.checkpoints = self.leases.iter().filter_map(due).collect();
        }
    }
}
