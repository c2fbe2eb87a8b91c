//! Checks the state machine on three members, in every order of their steps and of a few faults.
//!
//! A member's data is reduced to what repair can tell apart: its value, whether it is current, and
//! its damage. The faults are damage, a crash at any step, and a snapshot that copies one member's
//! value to another. The clusters begin with wrong, lagging, empty and stopped members.

use super::Condition;
use super::machine::{Action, Decision, Event, Facts, State, Task, step};
use super::obstacle::Obstacle;
use super::survey::Peer;
use rusd_identity::repair_record::Trust;
use stateright::{Checker, Model, Property};

/// Enough rounds without faults for the longest repair.
const SETTLE_ROUNDS: usize = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Damage {
    None,
    OneBit,
    Severe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Member {
    value: u32,
    damage: Damage,
    /// It is empty or lags, and needs a snapshot.
    is_behind: bool,
    saved_trust: Trust,
    /// The value in its kept copy.
    kept: Option<u32>,
    /// `None` while it is stopped.
    machine: Option<State>,
    has_waited: bool,
    downloaded: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    members: [Member; 3],
    faults_left: u32,
    has_lost_state: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Move {
    FinishTask(usize),
    /// The absent members have had their time.
    TimePasses(usize),
    /// The leader's periodic check finds that it differs from both others.
    Suspect(usize),
    Snapshot {
        from: usize,
        to: usize,
    },
    Accept(usize),
    Damage(usize, Damage),
    Crash(usize),
    Start(usize),
}

/// A rule of release 0.3.0, put back to show that the model finds its fault.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    MajorityReplaces,
    SnapshotReplacesDiverged,
    LaggingPeerIsDonor,
}

struct Repairs {
    flaw: Option<Flaw>,
    faults: u32,
}

impl Member {
    fn is_unfit(&self) -> bool {
        self.damage != Damage::None || self.saved_trust == Trust::Diverged
    }

    fn can_donate(&self) -> bool {
        self.machine.is_some() && !self.is_unfit() && !self.is_behind
    }

    fn condition(&self) -> Option<Condition> {
        self.machine.map(|machine| machine.condition())
    }
}

impl Repairs {
    fn send(&self, world: &mut World, at: usize, event: Event) {
        let member = &mut world.members[at];
        let Some(machine) = member.machine else { return };
        let is_unreadable = member.damage != Damage::None;
        let facts = Facts { is_unreadable, has_waited: member.has_waited, ..Facts::default() };
        let (machine, actions) = step(machine, facts, event);
        member.machine = Some(machine);
        for action in actions {
            match action {
                Action::Record { trust, .. } => world.members[at].saved_trust = trust,
                Action::RestartClock => world.members[at].has_waited = false,
                Action::Suspect(peer) => {
                    self.send(world, peer as usize, Event::Suspected { leaves_service: true });
                }
                Action::Start(_) => {}
            }
        }
    }

    fn peers(&self, world: &World, at: usize) -> Vec<Peer> {
        let report = |other: usize| match world.members[other] {
            Member { machine: None, .. } => Peer::Absent,
            member if member.is_unfit() => Peer::Unfit,
            member if member.is_behind && self.flaw != Some(Flaw::LaggingPeerIsDonor) => {
                Peer::Behind
            }
            member => Peer::Intact { id: other as u64, hash: (member.value, 0) },
        };
        (0..3).filter(|other| *other != at).map(report).collect()
    }

    /// Gives a member another state. What it had must be damaged, outdated, the same, or kept.
    fn replace(world: &mut World, at: usize, value: u32) {
        let member = &mut world.members[at];
        let is_disposable = member.saved_trust != Trust::Diverged
            && (member.damage != Damage::None || member.is_behind);
        world.has_lost_state |=
            !is_disposable && member.value != value && member.kept != Some(member.value);
        *member = Member { value, damage: Damage::None, is_behind: false, ..*member };
    }

    fn finish_task(&self, world: &mut World, at: usize) -> Option<Event> {
        let member = world.members[at];
        let done_if = |is_done| if is_done { Event::Done } else { Event::Failed };
        Some(match member.machine?.task? {
            Task::Recheck => done_if(member.damage == Damage::None),
            Task::KeepCopy if member.damage != Damage::None => Event::Failed,
            Task::KeepCopy => {
                world.members[at].kept =
                    Some(member.value).filter(|_| self.flaw != Some(Flaw::MajorityReplaces));
                Event::Done
            }
            Task::Survey => Event::Surveyed(self.peers(world, at)),
            Task::Download(donor) => {
                let donor = world.members[donor as usize];
                world.members[at].downloaded = donor.can_donate().then_some(donor.value);
                // A state must not be ahead of the own log, which only a snapshot extends.
                done_if(donor.can_donate() && !member.is_behind)
            }
            Task::Install => {
                let value = world.members[at].downloaded.take().expect("it was fetched");
                Self::replace(world, at, value);
                Event::Done
            }
            Task::Correct(Obstacle::Failure) if self.flaw == Some(Flaw::LaggingPeerIsDonor) => {
                Event::Failed
            }
            Task::Correct(_) if member.damage == Damage::OneBit => {
                world.members[at].damage = Damage::None;
                Event::Done
            }
            Task::Correct(_) => Event::Failed,
            Task::Compare if member.is_behind => Event::Failed,
            Task::Compare => Event::Compared((member.value, 0), self.peers(world, at)),
            Task::Wait(Obstacle::Diverged) if self.flaw == Some(Flaw::MajorityReplaces) => {
                Event::Accepted
            }
            Task::Wait(_) => Event::Done,
            Task::Resume(_) => unreachable!("apply never pauses here"),
        })
    }

    /// Returns `None` if the move is not possible now.
    fn apply(&self, world: &mut World, step: Move) -> Option<()> {
        let members = world.members;
        if matches!(step, Move::Damage(..) | Move::Crash(_)) {
            world.faults_left = world.faults_left.checked_sub(1)?;
        }
        let (at, event) = match step {
            Move::FinishTask(at) => (at, self.finish_task(world, at)?),
            Move::TimePasses(at) => {
                members[at].machine?.task.filter(|task| matches!(task, Task::Wait(_)))?;
                world.members[at].has_waited = true;
                (at, Event::Observed)
            }
            Move::Suspect(at) => {
                let [own, one, other] = [0, 1, 2].map(|offset| members[(at + offset) % 3]);
                let differs = one.value == other.value && own.value != one.value;
                (differs && members.iter().all(Member::can_donate)).then_some(())?;
                (at, Event::Suspected { leaves_service: true })
            }
            Move::Snapshot { from, to } => {
                let refuses = members[to].machine?.refuses_snapshots()
                    && self.flaw != Some(Flaw::SnapshotReplacesDiverged);
                let is_needed = members[to].is_behind && members[to].machine.is_some();
                let sender = members[from];
                let can_send =
                    sender.machine.is_some() && sender.damage == Damage::None && !sender.is_behind;
                (is_needed && can_send && !refuses).then_some(())?;
                Self::replace(world, to, sender.value);
                // It has the index of the leader now, so the store refuses what was fetched before.
                if members[to].machine?.task == Some(Task::Install) {
                    self.send(world, to, Event::Failed);
                }
                (to, Event::Observed)
            }
            Move::Accept(at) => {
                (members[at].condition()? == Condition::Diverged).then_some(())?;
                (at, Event::Accepted)
            }
            Move::Damage(at, damage) => {
                (members[at].damage == Damage::None).then_some(())?;
                world.members[at].damage = damage;
                (at, Event::Observed)
            }
            Move::Crash(at) => {
                members[at].machine?;
                world.members[at] =
                    Member { machine: None, downloaded: None, has_waited: false, ..members[at] };
                return Some(());
            }
            Move::Start(at) => {
                members[at].machine.is_none().then_some(())?;
                world.members[at].machine = Some(State::new(members[at].saved_trust));
                (at, Event::Observed)
            }
        };
        self.send(world, at, event);
        Some(())
    }

    /// Lets the running members work, with no further fault, no restart and no person.
    fn settle(&self, world: &World) -> World {
        let mut world = world.clone();
        for _ in 0..SETTLE_ROUNDS {
            let before = world.clone();
            for at in 0..3 {
                let snapshots =
                    [1, 2].map(|offset| Move::Snapshot { from: (at + offset) % 3, to: at });
                for step in
                    [Move::TimePasses(at), Move::FinishTask(at)].into_iter().chain(snapshots)
                {
                    self.apply(&mut world, step);
                }
            }
            if world == before {
                break;
            }
        }
        world
    }

    /// If a running member has a current copy that is intact or has one flipped bit, every running
    /// member serves again. Only a disagreement needs a person.
    fn serves_again(&self, world: &World) -> bool {
        let running = || world.members.iter().filter(|member| member.machine.is_some());
        let has_copy = running().any(|it| !it.is_behind && it.damage != Damage::Severe);
        let first = running().next().map(|it| it.value);
        let all_agree = running().all(|it| {
            Some(it.value) == first
                && it.downloaded.is_none_or(|value| Some(value) == first)
                && it.saved_trust != Trust::Diverged
                && it.machine.is_some_and(|machine| !machine.has_differed)
        });
        let is_well = |it: &Member| {
            it.condition().is_none_or(|now| now == Condition::Intact && !it.is_behind)
        };
        !has_copy || !all_agree || self.settle(world).members.iter().all(is_well)
    }
}

impl Model for Repairs {
    type State = World;
    type Action = Move;

    fn init_states(&self) -> Vec<World> {
        let healthy = Member {
            value: 1,
            damage: Damage::None,
            is_behind: false,
            saved_trust: Trust::Trusted,
            kept: None,
            machine: None,
            has_waited: false,
            downloaded: None,
        };
        let wrong = Member { value: 2, ..healthy };
        let behind = Member { is_behind: true, ..healthy };
        let diverged_and_behind = Member { is_behind: true, saved_trust: Trust::Diverged, ..wrong };
        let clusters = [
            [healthy; 3],
            [healthy, behind, healthy],
            [healthy, wrong, healthy],
            [healthy, wrong, behind],
            [healthy, diverged_and_behind, healthy],
        ];
        let start = |members| {
            let mut world = World { members, faults_left: self.faults, has_lost_state: false };
            // The third member starts at any time, or never.
            for at in 0..2 {
                self.apply(&mut world, Move::Start(at));
            }
            world
        };
        clusters.map(start).into()
    }

    fn actions(&self, _: &World, moves: &mut Vec<Move>) {
        for at in 0..3 {
            moves.extend(
                [
                    Move::FinishTask,
                    Move::TimePasses,
                    Move::Suspect,
                    Move::Accept,
                    Move::Crash,
                    Move::Start,
                ]
                .map(|it| it(at)),
            );
            moves.extend([Damage::OneBit, Damage::Severe].map(|damage| Move::Damage(at, damage)));
            moves.extend([1, 2].map(|offset| Move::Snapshot { from: (at + offset) % 3, to: at }));
        }
    }

    fn next_state(&self, world: &World, step: Move) -> Option<World> {
        let mut world = world.clone();
        self.apply(&mut world, step).map(|()| world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no readable state is lost", |_, world: &World| !world.has_lost_state),
            Property::always("no damaged state is served as intact", |_, world: &World| {
                let is_honest = |it: &Member| match it.condition() {
                    Some(Condition::Intact) => !it.is_unfit(),
                    Some(Condition::OnlyCopy) => it.saved_trust != Trust::Diverged,
                    _ => true,
                };
                world.members.iter().all(is_honest)
            }),
            Property::always(
                "a member out of service works or says why not",
                |_, world: &World| {
                    let mut running = world.members.iter().filter_map(|member| member.machine);
                    running.all(|it| it.condition() == Condition::Intact || it.task.is_some())
                },
            ),
            Property::always("the cluster serves again", |model: &Self, world| {
                model.serves_again(world)
            }),
            Property::always("an accepted majority takes effect", |model: &Self, world: &World| {
                (0..3).all(|at| {
                    let [own, one, other] =
                        [0, 1, 2].map(|offset| world.members[(at + offset) % 3]);
                    let is_due = own.machine.is_some_and(|it| it.decision == Decision::CopyKept)
                        && [one, other].iter().all(|it| it.can_donate() && it.value == one.value)
                        && own.downloaded.is_none_or(|value| value == one.value);
                    !is_due
                        || model.settle(world).members[at].condition() == Some(Condition::Intact)
                })
            }),
            Property::sometimes("an accepted state serves", |_, world: &World| {
                let is_replaced = |it: &Member| it.kept.is_some_and(|kept| kept != it.value);
                world
                    .members
                    .iter()
                    .any(|it| is_replaced(it) && it.condition() == Some(Condition::Intact))
            }),
        ]
    }
}

#[test]
fn repair_loses_nothing_and_ends() {
    let faults = 2 + rusd_testkit::env_number("MODEL_EVENTS").unwrap_or(0) as u32;
    let checker = Repairs { flaw: None, faults }.checker().spawn_bfs().join();
    assert!(checker.unique_state_count() > 10_000, "{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn each_earlier_rule_breaks_a_property() {
    for (flaw, property) in [
        (Flaw::MajorityReplaces, "no readable state is lost"),
        (Flaw::SnapshotReplacesDiverged, "no readable state is lost"),
        (Flaw::LaggingPeerIsDonor, "the cluster serves again"),
    ] {
        let checker = Repairs { flaw: Some(flaw), faults: 1 }.checker().spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{flaw:?}");
    }
}
