//! Runs the real machine on imagined members, under random faults.
//!
//! A member has as much of openraft as elections need. It serves nothing while it syncs a vote, and
//! it does not adopt the term of a candidate with a shorter log. A leader's victory reaches its
//! disk only with its first entry. A log is known by its last position. A link lets one member call
//! another, so it can fail in one direction.

use super::{Action, Candidacy, Event, Machine, RaftFacts, Round};
use crate::timeouts::Timeouts;
use openraft::ServerState;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_storage::raft::types::Vote;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The time of the model moves in these steps.
const TICK: Duration = Duration::from_millis(20);
const HEARTBEAT_TICKS: u64 = 5;
const PING_TICKS: u64 = 12;
const TICKS_PER_SEC: u64 = 50;

/// The term and the index of the last entry.
type Log = (u64, u64);

/// A fix that the model takes out, by keeping from the machine what the fix needs.
#[derive(Clone, Copy, PartialEq)]
enum Reverted {
    Nothing,
    /// The vote from before the start, which excuses a forgotten victory.
    FirstVote,
    /// That others have refused this member, after which it uses pre-votes despite the flag.
    Disputes,
}

#[derive(Clone, Copy)]
enum Message {
    Append { vote: Vote, log: Log },
    Appended { vote: Vote, is_accepted: bool },
    Request { round: Round, vote: Vote, log: Log, lead: Duration, asked_at: Instant },
    Response { round: Round, vote: Vote, is_granted: bool, asked_at: Instant },
}

struct Letter {
    from: usize,
    /// The process of the caller. A response dies with it.
    caller_run: u32,
    message: Message,
    due: u64,
    arrived_at: Option<Instant>,
}

#[derive(Clone, Copy, Default)]
struct Stored {
    vote: Option<Vote>,
    log: Log,
}

struct Member {
    machine: Machine,
    timeouts: Timeouts,
    sync_ticks: u64,
    latency_ticks: u64,
    is_up: bool,
    run: u32,
    now: Stored,
    disk: Stored,
    /// When `now` reaches the disk, and whether everything waits for that.
    sync: Option<(u64, bool)>,
    /// The messages that wait for that sync.
    outbox: Vec<(usize, u32, Message)>,
    inbox: Vec<Letter>,
    /// The members that have voted for this candidate.
    votes: Option<BTreeSet<usize>>,
    is_leader: bool,
    followed_at: Vec<Option<Instant>>,
    /// The last message of a reachable leader, unless that has exited.
    heard_at: Option<Instant>,
    was_rolled_back: bool,
    is_fenced: bool,
}

struct World {
    random: StdRng,
    reverted: Reverted,
    pre_vote: bool,
    origin: Instant,
    tick: u64,
    members: Vec<Member>,
    /// The first cannot call the second.
    blocked: BTreeSet<(usize, usize)>,
    leaders: BTreeMap<u64, usize>,
    /// The members whose responses have deposed a leader, in order.
    deposers: Vec<usize>,
}

type Checked = Result<(), String>;

fn id(seat: usize) -> u64 {
    seat as u64 + 1
}

fn term(vote: Option<Vote>) -> u64 {
    vote.map_or(0, |vote| vote.leader_id.term)
}

impl World {
    fn new(seed: u64, reverted: Reverted) -> Self {
        let (mut random, origin) = (StdRng::seed_from_u64(seed), Instant::now());
        let size = [3, 3, 4, 5][random.random_range(0..4)];
        let is_equal = random.random_bool(0.5);
        let member = |seat| {
            let millis = if is_equal { 1000 } else { [500, 1000, 4000][random.random_range(0..3)] };
            let (heartbeat, election) =
                (TICK * HEARTBEAT_TICKS as u32, Duration::from_millis(millis));
            let timeouts = Timeouts::new(heartbeat, election, Duration::ZERO);
            Member {
                machine: Machine::new(id(seat), timeouts, None, origin),
                timeouts,
                sync_ticks: [0, 1, 5, 15][random.random_range(0..4)],
                latency_ticks: random.random_range(0..3),
                is_up: false,
                run: 0,
                now: Stored::default(),
                disk: Stored::default(),
                sync: None,
                outbox: Vec::new(),
                inbox: Vec::new(),
                votes: None,
                is_leader: false,
                followed_at: vec![None; size],
                heard_at: None,
                was_rolled_back: false,
                is_fenced: false,
            }
        };
        let members = Vec::from_iter((0..size).map(member));
        let pre_vote = random.random_bool(0.5);
        let (blocked, leaders, deposers) = Default::default();
        let mut world = Self {
            random,
            reverted,
            pre_vote,
            origin,
            tick: 0,
            members,
            blocked,
            leaders,
            deposers,
        };
        world.seats().for_each(|seat| world.start(seat));
        world
    }

    fn seats(&self) -> std::ops::Range<usize> {
        0..self.members.len()
    }

    fn others(&self, seat: usize) -> Vec<usize> {
        self.seats().filter(|other| *other != seat).collect()
    }

    fn any_seat(&mut self) -> usize {
        self.random.random_range(0..self.members.len())
    }

    fn now(&self) -> Instant {
        self.origin + TICK * self.tick as u32
    }

    fn step(&mut self, seat: usize, event: Event) -> Option<Action> {
        let (now, member) = (self.now(), &mut self.members[seat]);
        member.machine.step(now, member.now.vote, &mut self.random, event)
    }

    fn start(&mut self, seat: usize) {
        let (now, member) = (self.now(), &mut self.members[seat]);
        if member.is_up || member.is_fenced {
            return;
        }
        (member.is_up, member.run, member.now) = (true, member.run + 1, member.disk);
        let first = member.disk.vote;
        // A victory of another member in the same term excuses nothing, and is not resumed either.
        let hidden = first.map(|vote| Vote::new_committed(vote.leader_id.term, u64::MAX));
        let first = if self.reverted == Reverted::FirstVote { hidden } else { first };
        member.machine = Machine::new(id(seat), member.timeouts, first, now);
        let is_early = self.random.random_bool(0.5);
        self.step(seat, Event::Started { pre_vote: self.pre_vote, is_early });
    }

    /// The member loses all that it has not synced. Its peers may see that its process is gone.
    fn crash(&mut self, seat: usize, is_visible: bool) {
        let member = &mut self.members[seat];
        (member.is_up, member.is_leader, member.sync, member.votes) = (false, false, None, None);
        (member.inbox, member.outbox, member.heard_at) = (Vec::new(), Vec::new(), None);
        for other in self.others(seat) {
            if is_visible && self.members[other].is_up && !self.blocked.contains(&(other, seat)) {
                self.members[other].heard_at = None;
                self.members[other].inbox.retain(|letter| letter.from != seat);
                self.step(other, Event::LeaderExited(id(seat)));
            }
        }
    }

    fn can_call(&self, from: usize, to: usize) -> bool {
        self.members[to].is_up && !self.blocked.contains(&(from, to))
    }

    fn latency(&self, one: usize, other: usize) -> u64 {
        1 + self.members[one].latency_ticks + self.members[other].latency_ticks
    }

    fn send(&mut self, from: usize, to: usize, caller_run: u32, message: Message) {
        let is_call = matches!(message, Message::Append { .. } | Message::Request { .. });
        let link = if is_call { (from, to) } else { (to, from) };
        if self.members[to].is_up && !self.blocked.contains(&link) {
            let due = self.tick + self.latency(from, to);
            self.members[to].inbox.push(Letter {
                from,
                caller_run,
                message,
                due,
                arrived_at: None,
            });
        }
    }

    fn call_all(&mut self, from: usize, message: Message) {
        let run = self.members[from].run;
        self.others(from).into_iter().for_each(|to| self.send(from, to, run, message));
    }

    /// Takes a later vote. Only a new term or candidate has to be synced at once.
    fn update_vote(&mut self, seat: usize, vote: Vote) {
        let member = &mut self.members[seat];
        if member.now.vote.is_none_or(|own| own < vote) {
            let blocks = member.now.vote.is_none_or(|own| own.leader_id != vote.leader_id);
            (member.now.vote, member.is_leader, member.votes) = (Some(vote), false, None);
            member.sync = Some((self.tick + member.sync_ticks, blocks));
        }
    }

    fn is_blocked(&self, seat: usize) -> bool {
        matches!(self.members[seat].sync, Some((_, true)))
    }

    fn write(&mut self, seat: usize, log: Log) {
        let member = &mut self.members[seat];
        member.now.log = log;
        member.sync.get_or_insert((self.tick + member.sync_ticks, false));
    }

    fn run_for(&mut self, ticks: u64) -> Checked {
        for _ in 0..ticks {
            self.tick += 1;
            for seat in self.seats() {
                if self.members[seat].is_up {
                    self.run_member(seat)?;
                }
            }
        }
        Ok(())
    }

    fn run_member(&mut self, seat: usize) -> Checked {
        let member = &mut self.members[seat];
        if member.sync.is_none_or(|(end, _)| end <= self.tick) {
            (member.disk, member.sync) = (member.now, None);
            for (to, run, message) in std::mem::take(&mut member.outbox) {
                self.send(seat, to, run, message);
            }
        }
        if self.tick.is_multiple_of(PING_TICKS) {
            self.ping(seat);
        }
        for mut letter in std::mem::take(&mut self.members[seat].inbox) {
            if self.members[seat].is_up
                && (letter.due > self.tick || !self.receive(seat, &mut letter)?)
            {
                self.members[seat].inbox.push(letter);
            }
        }
        if self.members[seat].is_up && !self.is_blocked(seat) {
            self.run_timer(seat)?;
        }
        if self.tick.is_multiple_of(HEARTBEAT_TICKS) {
            self.beat(seat);
        }
        Ok(())
    }

    fn ping(&mut self, seat: usize) {
        for peer in self.others(seat) {
            if self.can_call(seat, peer) {
                // The order is unlike that of the IDs, which applies without a place.
                let place = self.others(peer).into_iter().rev().position(|it| it == seat);
                let place = place.filter(|_| self.members[peer].is_leader).map(|at| at as u32 + 1);
                let round_trip = Some(TICK * 2 * self.latency(seat, peer) as u32);
                self.step(seat, Event::Pinged { peer: id(peer), round_trip, place });
            }
        }
    }

    fn run_timer(&mut self, seat: usize) -> Checked {
        let (now, member) = (self.now(), &self.members[seat]);
        if member.machine.deadline().is_none_or(|at| now < at) && !self.tick.is_multiple_of(7) {
            return Ok(());
        }
        let state = match () {
            () if member.is_leader => ServerState::Leader,
            () if member.votes.is_some() => ServerState::Candidate,
            () => ServerState::Follower,
        };
        let (own, log) = (term(member.now.vote), member.now.log);
        let facts =
            RaftFacts { term: own, state, voters: self.seats().map(id).collect(), may_lead: true };
        let vote = Vote::new(own + 1, id(seat));
        match self.step(seat, Event::Timer(facts)) {
            Some(Action::Ask { lead, .. }) => {
                let round = Round::PreVote;
                self.call_all(seat, Message::Request { round, vote, log, lead, asked_at: now });
            }
            Some(Action::Campaign) => {
                let member = &self.members[seat];
                if member.heard_at.is_some_and(|at| now < at + member.timeouts.election) {
                    return Err("a member campaigns before its timeout".into());
                }
                self.update_vote(seat, vote);
                let (round, lead) = (Round::Vote, Duration::ZERO);
                let request = Message::Request { round, vote, log, lead, asked_at: now };
                let (others, member) = (self.others(seat), &mut self.members[seat]);
                member.votes = Some([seat].into());
                member.outbox.extend(others.into_iter().map(|to| (to, member.run, request)));
            }
            action => assert_eq!(action, None),
        }
        Ok(())
    }

    fn beat(&mut self, seat: usize) {
        let now = Some(self.now());
        let mut times = self.members[seat].followed_at.clone();
        times[seat] = now;
        times.sort_unstable();
        let followed_at = times[(times.len() - 1) / 2];
        let action = self.step(seat, Event::HeartbeatDue { followed_at, sent_at: now });
        let Stored { vote: Some(vote), log } = self.members[seat].now else { return };
        assert_eq!(action.is_some(), self.members[seat].is_leader);
        match action {
            Some(Action::Heartbeat { .. }) => {
                let log = (log.0, log.1 + u64::from(self.random.random_bool(0.2)));
                self.write(seat, log);
                self.call_all(seat, Message::Append { vote, log });
            }
            // Its probes change nothing at the peers, but it still sends the entries that they
            // lack.
            Some(_) => {
                for peer in self.others(seat) {
                    if self.members[peer].now.log < log {
                        self.send(
                            seat,
                            peer,
                            self.members[seat].run,
                            Message::Append { vote, log },
                        );
                    }
                    if self.can_call(seat, peer)
                        && self.members[peer].now.vote.is_none_or(|it| it <= vote)
                    {
                        self.members[seat].followed_at[peer] = now;
                    }
                }
            }
            None => {}
        }
    }

    /// Returns false if the letter must wait.
    fn receive(&mut self, seat: usize, letter: &mut Letter) -> Result<bool, String> {
        let (now, Letter { from, caller_run, message, .. }) = (self.now(), &*letter);
        let (from, caller_run, message) = (*from, *caller_run, *message);
        let is_first_look = letter.arrived_at.is_none();
        let arrived_at = *letter.arrived_at.get_or_insert(now);
        let own = self.members[seat].now;
        if let Message::Append { vote, .. } = message
            && is_first_look
        {
            self.hear(seat, from, vote);
        }
        if self.is_blocked(seat) {
            return Ok(false);
        }
        let response = match message {
            Message::Append { vote, log } => {
                let is_accepted = own.vote.is_none_or(|own| vote >= own);
                if is_accepted {
                    self.update_vote(seat, vote);
                    self.write(seat, log);
                }
                Message::Appended {
                    vote: own.vote.filter(|_| !is_accepted).unwrap_or(vote),
                    is_accepted,
                }
            }
            Message::Request { round, vote, log, lead, asked_at } => {
                let log = log.cmp(&own.log);
                let it = Candidacy {
                    round,
                    vote,
                    log,
                    lead,
                    is_transfer: false,
                    is_fenced: false,
                    arrived_at,
                };
                let is_granted = match self.step(seat, Event::Request(it)) {
                    Some(Action::Hold(_)) => return Ok(false),
                    action => action == Some(Action::Grant),
                };
                if is_granted && round == Round::Vote {
                    assert!(log.is_ge() && own.vote.is_none_or(|own| vote >= own));
                    self.update_vote(seat, vote);
                }
                let vote = self.members[seat].now.vote.unwrap_or(Vote::new(0, 0));
                Message::Response { round, vote, is_granted, asked_at }
            }
            _ if caller_run != self.members[seat].run => return Ok(true),
            response => return self.handle_response(seat, from, response).map(|()| true),
        };
        self.members[seat].outbox.push((from, caller_run, response));
        Ok(true)
    }

    fn hear(&mut self, seat: usize, from: usize, vote: Vote) {
        let is_current = self.members[seat].now.vote.is_none_or(|own| vote >= own);
        if is_current || self.reverted != Reverted::Disputes {
            let (term, is_reachable) = (vote.leader_id.term, self.can_call(seat, from));
            let slack = Duration::ZERO;
            self.step(seat, Event::LeaderMessage { leader: id(from), term, slack, is_reachable });
            if is_current && is_reachable && self.leaders.keys().last() == Some(&term) {
                self.members[seat].heard_at = Some(self.now());
            }
        }
    }

    fn handle_response(&mut self, seat: usize, from: usize, response: Message) -> Checked {
        let (Message::Appended { vote, .. } | Message::Response { vote, .. }) = response else {
            unreachable!("it is a response")
        };
        if let Some(action) = self.step(seat, Event::Reported(vote)) {
            assert!(matches!(action, Action::Fence(_)));
            self.members[seat].is_fenced = true;
            self.crash(seat, true);
            let is_right = self.members[seat].was_rolled_back;
            return if is_right {
                Ok(())
            } else {
                Err("a member is fenced without a rollback".into())
            };
        }
        let (own, later) =
            (self.members[seat].now.vote, Vote::new(vote.leader_id.term, vote.leader_id.voted_for));
        match response {
            Message::Appended { is_accepted: true, .. } => {
                self.members[seat].followed_at[from] = Some(self.now());
            }
            Message::Appended { .. }
                if self.members[seat].is_leader && term(own) < term(Some(vote)) =>
            {
                self.deposers.push(from);
                self.update_vote(seat, later);
            }
            Message::Response { round, is_granted, asked_at, .. } => {
                let event = Event::Response { round, voter: id(from), asked_at, vote, is_granted };
                let is_hidden = round == Round::Vote && self.reverted == Reverted::Disputes;
                let adopts = !is_hidden && self.step(seat, event).is_some();
                let is_vote = round == Round::Vote && self.members[seat].votes.is_some();
                if is_vote && is_granted && own == Some(vote) {
                    return self.count_vote(seat, from, vote);
                } else if adopts || is_vote {
                    self.update_vote(seat, later);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn count_vote(&mut self, seat: usize, voter: usize, vote: Vote) -> Checked {
        let (size, term) = (self.members.len(), vote.leader_id.term);
        let votes = self.members[seat].votes.get_or_insert_default();
        votes.insert(voter);
        if votes.len() <= size / 2 {
            return Ok(());
        }
        self.update_vote(seat, Vote::new_committed(term, id(seat)));
        self.members[seat].is_leader = true;
        self.write(seat, (term, self.members[seat].now.log.1 + 1));
        self.beat(seat);
        // A member that has lost a vote can vote twice, and nobody can notice that in time.
        let is_excused = self.members.iter().any(|member| member.was_rolled_back);
        match self.leaders.insert(term, seat) {
            Some(_) if !is_excused => Err("a term has two leaders".into()),
            _ => Ok(()),
        }
    }

    /// Crashes, restarts and broken links, for some time. They come in bursts, to meet elections.
    fn suffer(&mut self, has_rollbacks: bool) -> Checked {
        let mut copies = Vec::from_iter(self.members.iter().map(|member| member.disk));
        for _ in 0..40 {
            let (seat, other) = (self.any_seat(), self.any_seat());
            let leader = self.seats().find(|seat| self.members[*seat].is_leader).unwrap_or(seat);
            match self.random.random_range(0..10) {
                0 => self.crash(seat, false),
                1 => self.crash(leader, other % 2 == 0),
                2 => drop(self.blocked.insert((seat, other))),
                3 => self.blocked.extend([(leader, other), (other, leader)]),
                4 => self.blocked.clear(),
                5 => copies[seat] = self.members[seat].disk,
                6 if has_rollbacks => {
                    self.crash(seat, false);
                    (self.members[seat].disk, self.members[seat].was_rolled_back) =
                        (copies[seat], true);
                }
                6 | 7 => self.crash_next_leader()?,
                _ => self.seats().for_each(|seat| self.start(seat)),
            }
            let ticks = [2, 10, 100][self.random.random_range(0..3)];
            self.run_for(ticks)?;
        }
        Ok(())
    }

    fn crash_next_leader(&mut self) -> Checked {
        let before = self.leaders.len();
        for _ in 0..2 * TICKS_PER_SEC {
            self.run_for(1)?;
            if let Some((_, &leader)) =
                self.leaders.last_key_value().filter(|_| self.leaders.len() > before)
            {
                self.crash(leader, false);
                self.start(leader);
                break;
            }
        }
        Ok(())
    }

    /// The term of a leader among these members, which all of them follow.
    fn common_term(&self, seats: &[usize]) -> Option<u64> {
        let leader = seats.iter().find(|seat| self.members[**seat].is_leader)?;
        let vote = self.members[*leader].now.vote;
        seats.iter().all(|seat| self.members[*seat].now.vote == vote).then(|| term(vote))
    }

    /// A quorum whose members and links work must get a leader, and keep it. The others are down.
    fn settle(&mut self, stable: &[usize]) -> Checked {
        self.blocked.clear();
        for seat in self.seats() {
            if stable.contains(&seat) { self.start(seat) } else { self.crash(seat, false) }
        }
        self.run_for(40 * TICKS_PER_SEC)?;
        let term = self.common_term(stable).ok_or("a stable quorum has no leader")?;
        self.run_for(20 * TICKS_PER_SEC)?;
        (self.common_term(stable) == Some(term))
            .then_some(())
            .ok_or("a stable quorum loses its leader".into())
    }

    /// One follower's links fail again and again, in either direction or both.
    fn endure_bad_member(&mut self) -> Checked {
        let bad = self.seats().find(|seat| !self.members[*seat].is_leader).expect("a follower");
        self.deposers.clear();
        let first_term = term(self.members[bad].now.vote);
        for _ in 0..20 {
            self.blocked.clear();
            for other in self.others(bad) {
                let links = [(bad, other), (other, bad)];
                self.blocked.extend(links.into_iter().filter(|_| self.random.random_bool(0.6)));
            }
            let ticks = self.random.random_range(1..8 * TICKS_PER_SEC);
            self.run_for(ticks)?;
            // It has deposed a leader once, and is no follower to judge any more.
            if self.members[bad].is_leader {
                break;
            }
        }
        let deposed = self.deposers.iter().filter(|seat| **seat == bad).count();
        let has_elected = self.leaders.keys().any(|term| *term > first_term);
        match self.pre_vote {
            true if has_elected => Err("a bad member causes an election despite pre-votes".into()),
            false if deposed > 1 => Err("a bad member deposes a leader twice".into()),
            _ => Ok(()),
        }
    }
}

fn run(seed: u64, reverted: Reverted) -> Checked {
    let mut world = World::new(seed, reverted);
    let has_rollbacks = seed.is_multiple_of(5);
    world.suffer(has_rollbacks)?;
    if has_rollbacks {
        return Ok(());
    }
    let all = Vec::from_iter(world.seats());
    let first = world.any_seat();
    let quorum = all.iter().copied().cycle().skip(first).take(all.len() / 2 + 1);
    world.settle(&Vec::from_iter(quorum))?;
    world.settle(&all)?;
    world.endure_bad_member()
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("MODEL_SEEDS").map_or(300, |count| count.parse().expect("a number"))
}

#[test]
fn the_properties_hold() {
    let failures = seeds().filter_map(|seed| Some((seed, run(seed, Reverted::Nothing).err()?)));
    assert_eq!(Vec::from_iter(failures.take(10)), []);
}

fn finds(reverted: Reverted, failure: &str) -> bool {
    (0..3000).any(|seed| run(seed, reverted) == Err(failure.into()))
}

#[test]
fn without_the_first_vote_a_crashed_leader_is_fenced() {
    assert!(finds(Reverted::FirstVote, "a member is fenced without a rollback"));
}

#[test]
fn without_caution_a_member_with_a_shorter_log_outruns_the_others() {
    assert!(finds(Reverted::Disputes, "a stable quorum has no leader"));
}

#[test]
fn a_rollback_is_fenced() {
    let is_fenced = |seed| {
        let mut world = World::new(seed, Reverted::Nothing);
        world.suffer(true).is_ok() && world.members.iter().any(|member| member.is_fenced)
    };
    assert!((0..3000).any(is_fenced));
}
