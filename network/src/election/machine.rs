//! Every decision about elections, as one pure function: [`Machine::step`]. openraft keeps terms,
//! votes and logs, and counts the real votes. This decides when to campaign, whom to refuse, when
//! to fall silent and when to fence. `docs/internals/elections.md` explains each numbered rule.
//!
//! No rule here protects a write or a read, except the last. A wrong one costs availability.

use super::events::{Action, Candidacy, Event, RaftFacts, Round};
use crate::codec::check_term_jump;
use crate::membership::lost_vote;
use crate::timeouts::Timeouts;
use openraft::ServerState;
use rand::{Rng, RngExt};
use rusd_storage::raft::types::Vote;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// How long a member in line waits for the one before it, besides a round trip.
pub(super) const TURN_DELAY: Duration = Duration::from_millis(50);
/// For this many election timeouts, a new leader need not respond to pings.
pub(super) const GRACE_TIMEOUTS: u32 = 5;
/// For this many election timeouts after a dispute, `--pre-vote=false` has no effect.
pub(super) const CAUTION_TIMEOUTS: u32 = 60;

/// The leader that this member supports, which may be itself.
#[derive(Clone, Copy, Debug)]
struct Trust {
    leader: u64,
    term: u64,
    /// When its first message and its latest one counted.
    first_at: Instant,
    last_at: Instant,
    until: Instant,
    /// Whether its latest message has announced slack.
    is_idle: bool,
    /// Whether the operator has been told that its messages do not count.
    is_reported: bool,
}

impl Trust {
    fn expired(leader: u64, term: u64, now: Instant) -> Self {
        let (is_idle, is_reported) = (false, false);
        Self { leader, term, first_at: now, last_at: now, until: now, is_idle, is_reported }
    }
}

/// This member's time as the leader of the term of its vote.
#[derive(Clone, Copy, Debug)]
struct Leadership {
    since: Instant,
    has_resigned: bool,
}

/// The pre-votes that this member has collected.
#[derive(Clone, Debug)]
struct Poll {
    /// A response to an earlier request does not count.
    since: Instant,
    granted: BTreeSet<u64>,
}

/// What one member knows about elections.
#[derive(Clone, Debug)]
pub struct Machine {
    me: u64,
    timeouts: Timeouts,
    /// The vote that was on disk when this process started.
    first_vote: Option<Vote>,
    /// The newest vote that this member has started to persist.
    vote: Option<Vote>,
    /// Since when that vote may not be on the disk.
    syncing_since: Option<Instant>,
    /// The vote of a campaign that openraft may not have begun yet.
    candidacy: Option<Vote>,
    /// `--pre-vote`; `None` until the timer has started.
    pre_vote: Option<bool>,
    voters: Vec<u64>,
    round_trips: BTreeMap<u64, Duration>,
    trust: Option<Trust>,
    /// Its place in the line of successors, from 1, if it has been given one.
    place: Option<u32>,
    /// When it next asks for votes; `None` while it waits for its turn in that line.
    retry_at: Option<Instant>,
    /// It does not campaign before this, because another candidate or a vote needs the time.
    waits_until: Instant,
    has_deferred: bool,
    poll: Option<Poll>,
    disputed_at: Option<Instant>,
    leadership: Option<Leadership>,
    /// When it last began to give way, and whether it still does.
    gave_way_at: Option<Instant>,
    gives_way: bool,
}

/// Whether less than `period` has passed since `at`. A flag may make a period practically infinite.
fn is_within(at: Option<Instant>, period: Duration, now: Instant) -> bool {
    at.is_some_and(|at| now.saturating_duration_since(at) < period)
}

impl Machine {
    /// The machine of the member `me`, which has found `first_vote` on its disk.
    pub fn new(me: u64, timeouts: Timeouts, first_vote: Option<Vote>, now: Instant) -> Self {
        Self {
            me,
            timeouts,
            first_vote,
            vote: first_vote,
            syncing_since: None,
            candidacy: None,
            pre_vote: None,
            voters: Vec::new(),
            round_trips: BTreeMap::new(),
            trust: None,
            place: None,
            retry_at: None,
            waits_until: now,
            has_deferred: false,
            poll: None,
            disputed_at: None,
            leadership: None,
            gave_way_at: None,
            gives_way: false,
        }
    }

    /// Handles an event. `vote` is the newest that this member has started to persist.
    ///
    /// # Panics
    /// The driver has broken its contract: see [`Event`].
    pub fn step(
        &mut self,
        now: Instant,
        vote: Option<Vote>,
        random: &mut impl Rng,
        event: Event,
    ) -> Option<Action> {
        if vote != self.vote {
            self.change_vote(now, vote);
        }
        match event {
            Event::Started { pre_vote, is_early } => self.start(now, random, pre_vote, is_early),
            Event::Timer(facts) => return self.on_timer(now, random, facts),
            Event::LeaderMessage { leader, term, slack, is_reachable } => {
                return self.hear(now, Vote::new_committed(term, leader), slack, is_reachable);
            }
            Event::LeaderExited(leader) => return self.forget_leader(now, leader),
            Event::Pinged { peer, round_trip: None, .. } => drop(self.round_trips.remove(&peer)),
            Event::Pinged { peer, round_trip: Some(round_trip), place } => {
                self.round_trips.insert(peer, round_trip);
                if self.trust.is_some_and(|trust| trust.leader == peer) {
                    self.place = place;
                }
            }
            Event::Request(candidacy) => return Some(self.judge(now, random, &candidacy)),
            Event::Response { round, voter, asked_at, vote, is_granted } => {
                return self.count(now, round, voter, asked_at, vote, is_granted);
            }
            Event::Reported(vote) => return self.check_reported(vote),
            Event::HeartbeatDue { followed_at, sent_at } => {
                return self.beat(now, followed_at, sent_at);
            }
            Event::CannotReplicate => return self.give_way(now),
            Event::Committed => self.gives_way = false,
            Event::Resigned(term) => self.resign(now, term),
        }
        None
    }

    /// When the driver must send the next [`Event::Timer`]. It may send one earlier.
    pub fn deadline(&self) -> Option<Instant> {
        self.pre_vote?;
        if self.syncing_since.is_some() {
            return self.syncing_since;
        }
        // openraft never lets a leader campaign.
        if self.leadership.is_some() {
            return None;
        }
        let campaign_at = self.has_won_poll().then(|| self.earliest_campaign());
        campaign_at.into_iter().chain([self.next_poll()]).min()
    }

    /// Until when this member refuses candidates.
    pub fn trusts_until(&self) -> Option<Instant> {
        self.trust.map(|trust| trust.until)
    }

    /// The term that this member has won, unless it knows a later one or has resigned.
    pub fn won_term(&self) -> Option<u64> {
        self.leadership.filter(|it| !it.has_resigned).map(|_| self.term())
    }

    /// Whether this member must send no entries, because they would delay the others' election.
    pub fn is_giving_way(&self, now: Instant) -> bool {
        self.gives_way && is_within(self.gave_way_at, self.timeouts.write_stall(), now)
    }

    /// If a message of the leader has counted within `period`, whether that leader is idle.
    pub fn heard_within(&self, period: Duration, now: Instant) -> Option<bool> {
        let trust = self.trust?;
        (now + self.timeouts.election < trust.until + period).then_some(trust.is_idle)
    }

    fn term(&self) -> u64 {
        self.vote.map_or(0, |vote| vote.leader_id.term)
    }

    fn change_vote(&mut self, now: Instant, vote: Option<Vote>) {
        self.vote = vote;
        let term = self.term();
        (self.poll, self.candidacy) = (None, None);
        self.trust = self.trust.filter(|trust| trust.term >= term);
        self.syncing_since = vote.filter(|vote| !vote.committed).map(|_| now);
        // A member never resumes a term from before its start. Linearizable reads rely on that.
        let is_new = self.first_vote.is_none_or(|first| first.leader_id.term < term);
        let has_won = vote == Some(Vote::new_committed(term, self.me)) && is_new;
        self.leadership = has_won.then_some(Leadership { since: now, has_resigned: false });
    }

    /// Rule 4. An early start shortens the first wait, like etcd's tick advance.
    fn start(&mut self, now: Instant, random: &mut impl Rng, pre_vote: bool, is_early: bool) {
        assert!(self.pre_vote.replace(pre_vote).is_none(), "the timer starts once");
        let head_start = if is_early { self.timeouts.election * 3 / 4 } else { Duration::ZERO };
        if self.trust.is_none() {
            self.waits_until = now + (self.timeouts.election - head_start);
            self.retry_at = Some(now + (self.random_timeout(random) - head_start));
        }
    }

    fn random_timeout(&self, random: &mut impl Rng) -> Duration {
        random.random_range(self.timeouts.campaign_after())
    }

    /// Rule 4. Gives the candidate that this member has just supported a whole timeout.
    fn wait(&mut self, now: Instant, random: &mut impl Rng) {
        self.waits_until = now + self.timeouts.election;
        self.retry_at = Some(now + self.random_timeout(random));
    }

    /// Whether this member supports a leader of a later term than this one.
    fn has_later_leader(&self, term: u64, now: Instant) -> bool {
        self.trust.is_some_and(|trust| trust.term > term && now < trust.until)
    }

    /// Rules 1 and 2.
    fn hear(
        &mut self,
        now: Instant,
        vote: Vote,
        slack: Duration,
        is_reachable: bool,
    ) -> Option<Action> {
        let (leader, term) = (vote.leader_id.voted_for, vote.leader_id.term);
        let election = self.timeouts.election;
        check_term_jump(&vote, self.vote).ok()?;
        if !self.vote.is_none_or(|own| vote >= own) || self.has_later_leader(term, now) {
            self.disputed_at = Some(now);
            return None;
        }
        let known = self.trust.filter(|trust| trust.term == term);
        let is_new = |trust: &Trust| now < trust.first_at + election * GRACE_TIMEOUTS;
        if let Some(trust) = known.filter(|trust| !is_reachable && !is_new(trust)) {
            // A single failed call is not worth a warning.
            let is_reported = now + election / 2 >= trust.until;
            self.disputed_at = Some(now);
            self.trust = Some(Trust { is_reported, ..trust });
            return (is_reported && !trust.is_reported).then_some(Action::Distrust);
        }
        self.trust = Some(Trust {
            first_at: known.map_or(now, |trust| trust.first_at),
            until: (now + slack + election).max(known.map_or(now, |trust| trust.until)),
            is_idle: !slack.is_zero(),
            ..Trust::expired(leader, term, now)
        });
        self.place = self.place.filter(|_| known.is_some());
        self.gives_way &= leader == self.me;
        (self.retry_at, self.poll) = (None, None);
        (self.waits_until, self.has_deferred) = (now, false);
        None
    }

    /// Rule 3.
    fn forget_leader(&mut self, now: Instant, leader: u64) -> Option<Action> {
        assert_ne!(leader, self.me, "a member does not probe itself");
        let term = self.term();
        if self.vote != Some(Vote::new_committed(term, leader)) || self.has_later_leader(term, now)
        {
            return None;
        }
        let trust = self.trust.get_or_insert(Trust::expired(leader, term, now));
        let is_news = trust.until >= now && self.voters.contains(&self.me);
        trust.until = trust.until.min(now);
        if !self.has_deferred {
            (self.waits_until, self.retry_at) = (self.waits_until.min(now), None);
        }
        is_news.then_some(Action::Hurry)
    }

    /// No campaign begins earlier, so none within an election timeout of a leader's message.
    fn earliest_campaign(&self) -> Instant {
        self.waits_until.max(self.trusts_until().unwrap_or(self.waits_until))
    }

    /// How long pre-votes take to arrive. They are asked for that much before the campaign.
    fn lead(&self) -> Duration {
        let others = self.others().filter_map(|id| self.round_trips.get(&id).copied());
        others.max().unwrap_or_default().min(self.timeouts.election / 2)
    }

    /// The voters besides this member and its leader.
    fn others(&self) -> impl Iterator<Item = u64> {
        let leader = self.trust.map(|trust| trust.leader);
        self.voters.iter().copied().filter(move |id| *id != self.me && Some(*id) != leader)
    }

    /// Rule 5. Without a place from the leader, the order is that of the IDs.
    fn next_poll(&self) -> Instant {
        self.retry_at.unwrap_or_else(|| {
            let by_id = || self.others().filter(|id| *id < self.me).count() as u32;
            let ahead = self.place.map_or_else(by_id, |place| place.saturating_sub(1));
            let (lead, earliest) = (self.lead(), self.earliest_campaign());
            // A place comes from the network, and may be any number.
            let turn = earliest + (lead + TURN_DELAY) * ahead.min(self.voters.len() as u32);
            turn.checked_sub(lead).unwrap_or(turn)
        })
    }

    fn has_won_poll(&self) -> bool {
        self.poll.as_ref().is_some_and(|poll| {
            let supports = |id: &&u64| **id == self.me || poll.granted.contains(id);
            self.voters.iter().filter(supports).count() > self.voters.len() / 2
        })
    }

    /// Rules 4 and 6 to 8.
    fn on_timer(&mut self, now: Instant, random: &mut impl Rng, raft: RaftFacts) -> Option<Action> {
        let pre_vote = self.pre_vote.expect("the timer has started");
        (self.voters, self.candidacy) = (raft.voters, None);
        self.round_trips.retain(|id, _| self.voters.contains(id));
        // The facts are read behind the sync of a vote, so a slow disk consumes no timeout.
        if self.syncing_since.is_some() || raft.term != self.term() {
            self.syncing_since = self.syncing_since.filter(|_| raft.term < self.term());
            self.has_deferred = false;
            self.wait(now, random);
            if self.syncing_since.is_some() {
                return None;
            }
        }
        let is_alone = raft.state == ServerState::Follower && self.voters == [self.me];
        if !is_alone && self.deadline().is_none_or(|deadline| now < deadline) {
            return None;
        }
        let earliest = self.earliest_campaign();
        let is_cautious = self.is_cautious(now);
        let skips_poll = !pre_vote && !is_cautious && self.retry_at.is_some();
        let campaigns = is_alone || (now >= earliest && (skips_poll || self.has_won_poll()));
        self.retry_at = Some(now + self.random_timeout(random));
        self.has_deferred = false;
        if !raft.may_lead || raft.state == ServerState::Leader || self.is_giving_way(now) {
            self.poll = None;
            return None;
        }
        if campaigns {
            (self.poll, self.candidacy) = (None, Some(Vote::new(raft.term + 1, self.me)));
            return Some(Action::Campaign);
        }
        if is_cautious {
            self.disputed_at = Some(now);
        }
        let since = self.poll.as_ref().map_or(now, |poll| poll.since);
        self.poll = Some(Poll { since, granted: BTreeSet::new() });
        let voters = self.voters.iter().copied().filter(|id| *id != self.me).collect();
        Some(Action::Ask { voters, lead: earliest.saturating_duration_since(now) })
    }

    /// Rule 7.
    fn is_cautious(&self, now: Instant) -> bool {
        is_within(self.disputed_at, self.timeouts.election * CAUTION_TIMEOUTS, now)
    }

    /// Rules 6, 7, 9 and 10.
    fn count(
        &mut self,
        now: Instant,
        round: Round,
        voter: u64,
        asked_at: Instant,
        reported: Vote,
        is_granted: bool,
    ) -> Option<Action> {
        assert!(voter != self.me && asked_at <= now, "a response follows a request to a peer");
        if round == Round::Vote {
            self.disputed_at = self.disputed_at.max((!is_granted).then_some(now));
            return None;
        }
        let term = self.term();
        let poll = self.poll.as_mut().filter(|poll| poll.since <= asked_at)?;
        if !is_granted {
            return (reported.leader_id.term > term).then_some(Action::Adopt(reported));
        }
        poll.granted.insert(voter);
        if reported == Vote::new(term, self.me) {
            self.waits_until = self.waits_until.max(now + self.timeouts.heartbeat);
        }
        None
    }

    /// Rules 11 to 14, and 18.
    fn judge(&mut self, now: Instant, random: &mut impl Rng, it: &Candidacy) -> Action {
        let candidate = it.vote.leader_id.voted_for;
        assert!(it.arrived_at <= now, "a request is judged after it has arrived");
        if it.is_fenced {
            return Action::Refuse;
        }
        let is_better = it.log.then(self.me.cmp(&candidate)) == Ordering::Greater;
        let own = self.candidacy.or(self.vote);
        let is_possible = it.log != Ordering::Less && own.is_none_or(|own| it.vote >= own);
        // This comes before the wait below, which both candidates would end at the same time.
        if it.round == Round::PreVote && is_possible && is_better {
            self.poll = None;
        }
        let lead = it.lead.min(self.timeouts.election / 2);
        if let Some(trust) = self.trust.filter(|trust| !it.is_transfer && now + lead < trust.until)
        {
            let is_alive = trust.last_at > it.arrived_at;
            return if is_alive { Action::Refuse } else { Action::Hold(trust.until - lead) };
        }
        if it.log == Ordering::Less {
            self.place = Some(1);
            self.retry_at = self.retry_at.filter(|_| self.candidacy.is_some());
        }
        if !is_possible {
            return Action::Refuse;
        }
        if it.round == Round::PreVote && self.poll.is_none() && !self.has_deferred {
            self.has_deferred = true;
            self.wait(now, random);
        }
        Action::Grant
    }

    /// Rule 15. A leader's heartbeat counts for itself too, so it refuses candidates as long as its
    /// followers do.
    fn beat(
        &mut self,
        now: Instant,
        followed_at: Option<Instant>,
        sent_at: Option<Instant>,
    ) -> Option<Action> {
        let term = self.won_term()?;
        let since = self.leadership.map(|it| it.since);
        let Timeouts { round_trip, stall, election, .. } = self.timeouts;
        if self.is_giving_way(now) || !is_within(followed_at.max(since), round_trip, now) {
            return Some(Action::StaySilent { term });
        }
        if !is_within(sent_at.max(since), stall.saturating_add(election), now) {
            return Some(Action::WakeRaft { term });
        }
        self.hear(now, Vote::new_committed(term, self.me), Duration::ZERO, true);
        Some(Action::Heartbeat { term })
    }

    /// Rule 16. If the others elect nobody, this member leads on for as long as it was silent.
    fn give_way(&mut self, now: Instant) -> Option<Action> {
        if is_within(self.gave_way_at, self.timeouts.write_stall().saturating_mul(2), now) {
            return None;
        }
        (self.gave_way_at, self.gives_way) = (Some(now), true);
        Some(Action::GiveWay)
    }

    /// Rule 17.
    fn resign(&mut self, now: Instant, term: u64) {
        if self.won_term() == Some(term) {
            self.leadership = Some(Leadership { since: now, has_resigned: true });
            self.trust = self.trust.filter(|trust| trust.leader != self.me);
        }
    }

    /// Rule 18. A member without any vote is new.
    fn check_reported(&self, reported: Vote) -> Option<Action> {
        lost_vote(self.me, self.first_vote, self.vote?, reported).map(Action::Fence)
    }
}
