//! One test for each rule of `docs/internals/elections.md`. The member is 2 of the voters 1 to 3,
//! and 1 leads term 5. Times are milliseconds, and the timeouts are etcd's defaults.

use super::machine::{CAUTION_TIMEOUTS, GRACE_TIMEOUTS};
use super::{Action, Candidacy, Event, Machine, RaftFacts, Round};
use crate::timeouts::Timeouts;
use openraft::ServerState;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rusd_storage::raft::types::Vote;
use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::time::{Duration, Instant};

const ME: u64 = 2;
const TERM: u64 = 5;

struct Member {
    machine: Machine,
    random: StdRng,
    origin: Instant,
    vote: Vote,
    voters: Vec<u64>,
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

impl Member {
    fn started(pre_vote: bool, is_early: bool) -> Self {
        let (origin, vote) = (Instant::now(), Vote::new_committed(TERM, 1));
        let machine = Machine::new(ME, Timeouts::default(), Some(vote), origin);
        let random = StdRng::seed_from_u64(0);
        let mut member = Self { machine, random, origin, vote, voters: vec![1, 2, 3] };
        member.step(0, Event::Started { pre_vote, is_early });
        assert_eq!(member.timer(0), None);
        member
    }

    /// It has heard its leader at 0, and is first in line.
    fn following() -> Self {
        let mut member = Self::started(true, false);
        member.hear(0, true);
        member
    }

    /// It has won the next term at 0.
    fn leading() -> Self {
        let mut member = Self::following();
        member.vote = Vote::new_committed(TERM + 1, ME);
        assert_eq!(member.beat(0, 0, 0), Some(Action::Heartbeat { term: TERM + 1 }));
        member
    }

    fn at(&self, time: u64) -> Instant {
        self.origin + millis(time)
    }

    fn deadline(&self) -> u64 {
        (self.machine.deadline().expect("a deadline") - self.origin).as_millis() as u64
    }

    fn step(&mut self, time: u64, event: Event) -> Option<Action> {
        self.machine.step(self.at(time), Some(self.vote), &mut self.random, event)
    }

    fn hear(&mut self, time: u64, is_reachable: bool) -> Option<Action> {
        let slack = Duration::ZERO;
        self.step(time, Event::LeaderMessage { leader: 1, term: TERM, slack, is_reachable })
    }

    fn timer(&mut self, time: u64) -> Option<Action> {
        let (term, voters) = (self.vote.leader_id.term, self.voters.clone());
        self.step(
            time,
            Event::Timer(RaftFacts { term, state: ServerState::Follower, voters, may_lead: true }),
        )
    }

    /// Sends the timer event at the deadline. Returns its time and action.
    fn expire(&mut self) -> (u64, Option<Action>) {
        let time = self.deadline() + 1;
        (time, self.timer(time))
    }

    fn asks(&mut self, time: u64) -> bool {
        matches!(self.timer(time), Some(Action::Ask { .. }))
    }

    fn pinged(&mut self, peer: u64, round_trip: u64, place: Option<u32>) {
        self.step(0, Event::Pinged { peer, round_trip: Some(millis(round_trip)), place });
    }

    fn response(
        &mut self,
        time: u64,
        round: Round,
        vote: Vote,
        is_granted: bool,
    ) -> Option<Action> {
        let asked_at = self.at(time);
        self.step(time, Event::Response { round, voter: 3, asked_at, vote, is_granted })
    }

    fn granted(&mut self, time: u64) {
        self.response(time, Round::PreVote, Vote::new_committed(TERM, 1), true);
    }

    fn candidacy(&self, time: u64, candidate: u64, log: Ordering) -> Candidacy {
        let (round, vote) = (Round::PreVote, Vote::new(self.vote.leader_id.term + 1, candidate));
        Candidacy {
            round,
            vote,
            log,
            lead: Duration::ZERO,
            is_transfer: false,
            is_fenced: false,
            arrived_at: self.at(time),
        }
    }

    fn request(&mut self, time: u64, candidate: u64, log: Ordering) -> Option<Action> {
        self.step(time, Event::Request(self.candidacy(time, candidate, log)))
    }

    fn beat(&mut self, time: u64, followed: u64, sent: u64) -> Option<Action> {
        let (followed_at, sent_at) = (Some(self.at(followed)), Some(self.at(sent)));
        self.step(time, Event::HeartbeatDue { followed_at, sent_at })
    }
}

#[test]
fn rule_1_a_message_and_its_slack_renew_the_trust() {
    let mut member = Member::following();
    member.step(
        10,
        Event::LeaderMessage { leader: 1, term: TERM, slack: millis(150), is_reachable: true },
    );
    member.hear(20, true);
    member.step(
        900,
        Event::LeaderMessage { leader: 3, term: TERM - 1, slack: millis(0), is_reachable: true },
    );
    let slack = Duration::ZERO;
    member.step(950, Event::LeaderMessage { leader: 3, term: u64::MAX, slack, is_reachable: true });
    assert_eq!(member.machine.trusts_until(), Some(member.at(1160)));
}

#[test]
fn rule_2_only_a_new_leader_need_not_respond() {
    let (mut member, grace) = (Member::following(), u64::from(GRACE_TIMEOUTS) * 1000);
    member.hear(grace - 1, false);
    let reports = [1, 600, 700].map(|later| member.hear(grace + later, false));
    assert_eq!(reports, [None, Some(Action::Distrust), None]);
    assert_eq!(member.deadline(), grace + 999);
}

#[test]
fn rule_3_an_exit_ends_the_trust_but_not_another_candidates_time() {
    let mut member = Member::following();
    assert_eq!(member.step(10, Event::LeaderExited(3)), None);
    assert_eq!(member.step(10, Event::LeaderExited(1)), Some(Action::Hurry));
    assert_eq!(member.deadline(), 10);
    assert_eq!(member.request(10, 3, Equal), Some(Action::Grant));
    assert_eq!(member.step(20, Event::LeaderExited(1)), None);
    assert!(member.deadline() >= 1010);
}

#[test]
fn rule_4_a_random_timeout_begins_at_the_start_and_after_the_sync_of_a_vote() {
    assert!((1000..1500).contains(&Member::started(true, false).deadline()));
    assert!((250..750).contains(&Member::started(true, true).deadline()));
    let mut member = Member::following();
    member.vote = Vote::new(TERM + 1, 3);
    member.step(10, Event::Committed);
    assert_eq!(member.deadline(), 10);
    assert_eq!(member.timer(9000), None);
    assert!((10_000..10_500).contains(&member.deadline()));
}

#[test]
fn rule_5_the_first_in_line_asks_a_round_trip_early_and_the_next_after_it() {
    let turn = |round_trip, place| {
        let mut member = Member::following();
        member.pinged(3, round_trip, None);
        member.pinged(1, 900, place);
        member.deadline()
    };
    assert_eq!([turn(0, Some(1)), turn(200, Some(1)), turn(900, Some(1))], [1000, 800, 500]);
    assert_eq!([turn(0, Some(2)), turn(200, Some(2)), turn(0, Some(u32::MAX))], [1050, 1050, 1150]);
    assert_eq!(turn(0, None), 1000, "it has the lowest ID");
    let mut member = Member::following();
    member.pinged(3, 200, None);
    member.step(0, Event::Pinged { peer: 3, round_trip: None, place: None });
    assert_eq!(member.deadline(), 1000, "a voter that is down has no round trip");
}

#[test]
fn rule_6_a_campaign_needs_a_quorum_and_the_whole_timeout() {
    let mut member = Member::following();
    member.pinged(3, 200, None);
    assert_eq!(member.timer(800), Some(Action::Ask { voters: vec![1, 3], lead: millis(200) }));
    member.granted(900);
    assert_eq!((member.timer(999), member.deadline()), (None, 1000));
    let mut interrupted =
        Member { machine: member.machine.clone(), origin: member.origin, ..Member::following() };
    interrupted.hear(999, true);
    assert_eq!(interrupted.timer(1000), None);
    assert_eq!(member.timer(1000), Some(Action::Campaign));
    assert_eq!(member.request(1000, 1, Greater), Some(Action::Refuse), "it has chosen itself");
}

#[test]
fn rule_7_the_flag_skips_pre_votes_except_after_a_dispute() {
    let mut member = Member::started(false, false);
    let (time, action) = member.expire();
    assert_eq!(action, Some(Action::Campaign));
    member.response(time, Round::Vote, member.vote, false);
    for _ in 0..2 * CAUTION_TIMEOUTS {
        assert!(matches!(member.expire().1, Some(Action::Ask { .. })), "it still has no leader");
    }
    let quiet = member.deadline() + u64::from(CAUTION_TIMEOUTS) * 1000;
    member.hear(quiet, true);
    assert!(matches!(member.expire().1, Some(Action::Ask { .. })), "a turn begins with pre-votes");
    assert_eq!(member.expire().1, Some(Action::Campaign));
}

#[test]
fn rule_8_a_sole_voter_campaigns_at_once() {
    let mut member = Member::following();
    member.voters = vec![ME];
    assert_eq!(member.timer(1), Some(Action::Campaign));
}

#[test]
fn rule_9_a_refusal_teaches_a_later_term() {
    let (mut member, later) = (Member::following(), Vote::new(TERM + 2, 3));
    assert!(member.asks(1000));
    assert_eq!(member.response(1001, Round::PreVote, member.vote, false), None);
    assert_eq!(member.response(1001, Round::PreVote, later, false), Some(Action::Adopt(later)));
}

#[test]
fn rule_10_a_vote_that_is_under_way_counts_first() {
    let mut member = Member::following();
    member.vote = Vote::new(TERM + 1, ME);
    member.timer(1000);
    let (time, _) = member.expire();
    member.response(time, Round::PreVote, member.vote, true);
    assert_eq!(member.deadline(), time + 100);
}

#[test]
fn rule_11_a_request_waits_for_the_end_of_the_trust() {
    let mut member = Member::following();
    let early = Candidacy { lead: millis(200), ..member.candidacy(700, 3, Equal) };
    assert_eq!(member.step(700, Event::Request(early)), Some(Action::Hold(member.at(800))));
    member.hear(750, true);
    assert_eq!(member.step(800, Event::Request(early)), Some(Action::Refuse));
    let transfer = Candidacy { round: Round::Vote, is_transfer: true, ..early };
    assert_eq!(member.step(800, Event::Request(transfer)), Some(Action::Grant));
    let early = Candidacy { lead: Duration::MAX, ..member.candidacy(800, 3, Equal) };
    assert_eq!(member.step(800, Event::Request(early)), Some(Action::Hold(member.at(1250))));
    assert_eq!(member.step(1250, Event::Request(early)), Some(Action::Grant));
}

#[test]
fn rule_12_a_member_with_a_longer_log_takes_the_turn() {
    let mut member = Member::following();
    member.pinged(1, 0, Some(2));
    assert_eq!(member.request(1000, 3, Less), Some(Action::Refuse));
    assert!(member.asks(1000));
}

#[test]
fn rule_13_of_two_candidates_the_worse_yields() {
    for (candidate, log, yields) in [(3, Equal, false), (1, Equal, true), (3, Greater, true)] {
        let mut member = Member::following();
        assert!(member.asks(1000));
        assert_eq!(member.request(1001, candidate, log), Some(Action::Grant));
        member.granted(1002);
        assert_eq!(member.timer(1002).is_none(), yields, "{candidate} with {log:?}");
    }
}

#[test]
fn rule_14_a_pre_vote_delays_its_giver_only_once() {
    let mut member = Member::following();
    member.request(1000, 3, Equal);
    let deadline = member.deadline();
    member.request(1900, 3, Equal);
    assert!(deadline >= 2000 && deadline == member.deadline());
}

#[test]
fn rule_15_a_leader_needs_a_quorum_and_a_running_core() {
    let (mut member, term) = (Member::leading(), TERM + 1);
    assert_eq!(member.beat(1999, 0, 0), Some(Action::Heartbeat { term }));
    assert_eq!(member.request(2000, 3, Equal), Some(Action::Hold(member.at(2999))));
    assert_eq!(member.beat(2000, 0, 0), Some(Action::StaySilent { term }));
    assert_eq!(member.beat(6000, 5999, 0), Some(Action::WakeRaft { term }));
    assert_eq!(member.beat(6100, 5999, 6050), Some(Action::Heartbeat { term }));
}

#[test]
fn rule_16_a_leader_gives_way_for_a_while_and_then_leads_as_long() {
    let (mut member, term) = (Member::leading(), TERM + 1);
    assert_eq!(member.step(0, Event::CannotReplicate), Some(Action::GiveWay));
    assert_eq!(member.beat(6999, 6999, 6999), Some(Action::StaySilent { term }));
    assert_eq!(member.beat(7000, 7000, 7000), Some(Action::Heartbeat { term }));
    assert_eq!(member.step(13_999, Event::CannotReplicate), None);
    assert_eq!(member.step(14_000, Event::CannotReplicate), Some(Action::GiveWay));
    member.step(14_001, Event::Committed);
    assert!(!member.machine.is_giving_way(member.at(14_001)));
}

#[test]
fn rule_17_a_leader_that_has_resigned_or_restarted_is_none() {
    let mut member = Member::leading();
    member.step(1, Event::Resigned(TERM));
    assert_eq!(member.machine.won_term(), Some(TERM + 1));
    member.step(1, Event::Resigned(TERM + 1));
    assert_eq!((member.beat(2, 2, 2), member.request(2, 3, Equal)), (None, Some(Action::Grant)));
    member.machine = Machine::new(ME, Timeouts::default(), Some(member.vote), member.origin);
    assert_eq!(member.beat(3, 3, 3), None);
}

#[test]
fn rule_18_a_forgotten_candidacy_fences() {
    let mut member = Member::following();
    assert_eq!(member.step(0, Event::Reported(Vote::new(TERM + 1, 3))), None);
    let action = member.step(0, Event::Reported(Vote::new(TERM + 1, ME)));
    assert!(matches!(action, Some(Action::Fence(_))));
    let held = Candidacy { round: Round::Vote, is_fenced: true, ..member.candidacy(0, 3, Equal) };
    assert_eq!(member.step(1000, Event::Request(held)), Some(Action::Refuse));
}
