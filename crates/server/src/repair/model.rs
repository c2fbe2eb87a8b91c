//! Checks the state machine on three members, in every order of their steps and of a few faults.
//!
//! A member's data is reduced to what repair can tell apart: its value, whether it is current, and
//! its damage. The faults are damage, a crash at any step, a snapshot that copies one member's
//! value to another, a paused apply, a veto, a forced start, and a start that cannot succeed. The
//! clusters begin with wrong, lagging, empty and stopped members.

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
    /// Apply waits for a value from a peer.
    is_paused: bool,
    is_stalled: bool,
    veto: Option<Obstacle>,
    /// It was damaged when it started, so its store has not opened.
    is_starting: bool,
    is_futile: bool,
    /// A donor has refused it in this start, which may therefore give up.
    is_refused: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct World {
    members: [Member; 3],
    faults_left: u32,
    /// The member that a person has forced to be a cluster of its own.
    lone: Option<usize>,
    has_lost_state: bool,
    /// A repair has begun against a veto, or a store that does not open has gained trust.
    has_overstepped: bool,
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
    Pause(usize),
    Veto(usize, Obstacle),
    /// All others are lost, and it starts with `--force-new-cluster`.
    Force(usize),
    /// Its disk fails, or it is removed, while it repairs its store at a start.
    Doom(usize),
    /// A donor does not know the data directory of a member that starts.
    Refuse(usize),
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

    /// Whether its store is open, so that it responds to its peers.
    fn is_up(&self) -> bool {
        self.machine.is_some() && !self.is_starting
    }

    fn has_stopped_repairs(&self) -> bool {
        matches!(self.veto, Some(Obstacle::Off | Obstacle::Exhausted))
    }

    fn gives_up(&self) -> bool {
        self.machine.is_some_and(|machine| matches!(machine.task, Some(Task::GiveUp(_))))
    }

    fn can_donate(&self) -> bool {
        self.is_up() && !self.is_paused && !self.is_unfit() && !self.is_behind
    }

    fn condition(&self) -> Option<Condition> {
        self.machine.map(
            |machine| if self.is_starting { Condition::Repairing } else { machine.condition() },
        )
    }
}

impl Repairs {
    fn send(&self, world: &mut World, at: usize, event: Event) {
        let member = &mut world.members[at];
        let Some(machine) = member.machine else { return };
        let Member { is_starting, has_waited, veto, is_futile, .. } = *member;
        let facts = Facts {
            // A start learns that its repair has worked only by opening the store.
            is_unreadable: member.damage != Damage::None || is_starting,
            is_paused: member.is_paused && !is_starting,
            is_stalled: member.is_stalled && !is_starting,
            is_lone: world.lone == Some(at),
            has_waited,
            veto,
            is_starting,
            is_futile,
        };
        let (machine, actions) = step(machine, facts, event);
        member.machine = Some(machine);
        for action in actions {
            match action {
                Action::Record { trust, .. } => {
                    let before = std::mem::replace(&mut world.members[at].saved_trust, trust);
                    let has_gained =
                        trust != before && (trust == Trust::Trusted || before == Trust::Diverged);
                    world.has_overstepped |= is_starting && has_gained;
                }
                Action::RestartClock => world.members[at].has_waited = false,
                Action::Suspect(peer) if world.members[peer as usize].is_up() => {
                    self.send(world, peer as usize, Event::Suspected { leaves_service: true });
                }
                Action::Start(Some(Task::Download(_) | Task::Correct(_))) => {
                    let is_automatic = machine.decision == Decision::None;
                    world.has_overstepped |=
                        is_automatic && world.members[at].has_stopped_repairs();
                }
                Action::Suspect(_) | Action::Start(_) => {}
            }
        }
    }

    fn peers(&self, world: &World, at: usize) -> Vec<Peer> {
        let report = |other: usize| match world.members[other] {
            member if !member.is_up() => Peer::Absent,
            member if member.is_unfit() || member.is_paused => Peer::Unfit,
            member if member.is_behind && self.flaw != Some(Flaw::LaggingPeerIsDonor) => {
                Peer::Behind
            }
            member => Peer::Intact { id: other as u64, hash: (member.value, 0) },
        };
        (0..3).filter(|other| *other != at && world.lone.is_none()).map(report).collect()
    }

    /// Whether a paused member can go on. Alone, it does without the value.
    fn has_value(world: &World, at: usize) -> bool {
        let has_it = |other: &Member| other.is_up() && !other.is_behind && !other.is_paused;
        world.lone.is_some() || (0..3).any(|other| other != at && has_it(&world.members[other]))
    }

    /// Ends a pause if that is possible.
    fn resume(world: &mut World, at: usize) -> Event {
        let was_paused = world.members[at].is_paused;
        let is_stuck = was_paused && !Self::has_value(world, at);
        world.members[at].is_paused = is_stuck;
        world.members[at].is_stalled &= is_stuck;
        Event::Resumed { is_stuck, has_fetched: was_paused && !is_stuck && world.lone.is_none() }
    }

    fn stop(member: &mut Member) {
        let (is_stalled, is_starting, is_futile) = (false, false, false);
        *member = Member {
            machine: None,
            downloaded: None,
            has_waited: false,
            is_stalled,
            is_starting,
            is_futile,
            is_refused: false,
            ..*member
        };
    }

    fn start(member: &mut Member) {
        Self::stop(member);
        member.machine = Some(State::new(member.saved_trust));
        member.is_starting = member.damage != Damage::None;
    }

    /// Gives a member another state. What it had must be damaged, outdated, the same, or kept.
    fn replace(world: &mut World, at: usize, value: u32) {
        let member = &mut world.members[at];
        let is_disposable = member.saved_trust != Trust::Diverged
            && (member.damage != Damage::None || member.is_behind);
        world.has_lost_state |=
            !is_disposable && member.value != value && member.kept != Some(member.value);
        let (is_behind, is_paused, is_stalled) = (false, false, false);
        *member =
            Member { value, damage: Damage::None, is_behind, is_paused, is_stalled, ..*member };
    }

    fn finish_task(&self, world: &mut World, at: usize) -> Option<Event> {
        let member = world.members[at];
        let done_if = |is_done| if is_done { Event::Done } else { Event::Failed };
        Some(match member.machine?.task? {
            Task::Recheck => done_if(member.damage == Damage::None),
            Task::KeepCopy if member.damage != Damage::None => Event::Failed,
            Task::KeepCopy => {
                world.members[at].kept =
                    (self.flaw != Some(Flaw::MajorityReplaces)).then_some(member.value);
                Event::Done
            }
            Task::Survey => Event::Surveyed(self.peers(world, at)),
            Task::Download(donor) => {
                let donor = world.members[donor as usize];
                world.members[at].downloaded = donor.can_donate().then_some(donor.value);
                // A running member's state must not be ahead of its log, which only a snapshot
                // extends.
                done_if(donor.can_donate() && (member.is_starting || !member.is_behind))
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
            Task::Compare => {
                Self::resume(world, at);
                let peers = self.peers(world, at);
                let current = peers.iter().filter(|peer| matches!(peer, Peer::Intact { .. }));
                let is_worthwhile =
                    member.machine?.is_worth_comparing(current.count(), peers.len());
                if member.is_behind || world.members[at].is_paused || !is_worthwhile {
                    return Some(Event::Failed);
                }
                Event::Compared((member.value, 0), peers)
            }
            Task::Wait(Obstacle::Diverged) if self.flaw == Some(Flaw::MajorityReplaces) => {
                Event::Accepted
            }
            Task::Wait(_) => Event::Done,
            Task::Resume(_) => Self::resume(world, at),
            Task::Reopen => {
                Self::start(&mut world.members[at]);
                Event::Observed
            }
            Task::GiveUp(_) => {
                Self::stop(&mut world.members[at]);
                Event::Observed
            }
        })
    }

    /// Returns `None` if the move is not possible now.
    fn apply(&self, world: &mut World, step: Move) -> Option<()> {
        let members = world.members;
        if matches!(
            step,
            Move::Damage(..)
                | Move::Crash(_)
                | Move::Pause(_)
                | Move::Veto(..)
                | Move::Force(_)
                | Move::Doom(_)
                | Move::Refuse(_)
        ) {
            world.faults_left = world.faults_left.checked_sub(1)?;
        }
        let (at, event) = match step {
            Move::FinishTask(at) => (at, self.finish_task(world, at)?),
            Move::TimePasses(at) => {
                members[at].machine?.task.filter(|task| matches!(task, Task::Wait(_)))?;
                let member = &mut world.members[at];
                member.has_waited = true;
                member.is_stalled = member.is_paused && !member.is_starting;
                member.veto.take_if(|veto| *veto == Obstacle::Cooldown);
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
                let is_needed = members[to].is_behind && members[to].is_up();
                let sender = members[from];
                let can_send = sender.is_up() && sender.damage == Damage::None && !sender.is_behind;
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
                Self::stop(&mut world.members[at]);
                return Some(());
            }
            Move::Start(at) => {
                (members[at].machine.is_none() && world.lone.is_none_or(|lone| lone == at))
                    .then_some(())?;
                Self::start(&mut world.members[at]);
                (at, Event::Observed)
            }
            Move::Pause(at) => {
                (members[at].is_up() && !members[at].is_behind).then_some(())?;
                world.members[at].is_paused = true;
                (at, Event::Observed)
            }
            Move::Veto(at, veto) => {
                members[at].veto.is_none().then_some(())?;
                world.members[at].veto = Some(veto);
                (at, Event::Observed)
            }
            Move::Force(at) => {
                (world.lone.replace(at).is_none() && !members[at].is_behind).then_some(())?;
                world.members.iter_mut().for_each(Self::stop);
                Self::start(&mut world.members[at]);
                (at, Event::Observed)
            }
            Move::Refuse(at) => {
                let is_downloading = matches!(members[at].machine?.task?, Task::Download(_));
                (members[at].is_starting && is_downloading).then_some(())?;
                world.members[at].is_refused = true;
                (at, Event::Refused)
            }
            Move::Doom(at) => {
                members[at].is_starting.then_some(())?;
                world.members[at].is_futile = true;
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
    /// member serves again. Only a disagreement, a veto, a failed start or a value that no running
    /// member has needs a person.
    fn serves_again(&self, world: &World) -> bool {
        let running = || world.members.iter().filter(|member| member.machine.is_some());
        let has_copy = running().any(|it| !it.is_behind && it.damage != Damage::Severe);
        let first = running().next().map(|it| it.value);
        let all_agree = running().all(|it| {
            Some(it.value) == first
                && it.downloaded.is_none_or(|value| Some(value) == first)
                && it.saved_trust != Trust::Diverged
                && !it.has_stopped_repairs()
                && !it.is_futile
                && !it.is_refused
                && it.machine.is_some_and(|machine| !machine.has_differed)
        });
        let is_well = |it: &Member| {
            it.condition().is_none_or(|now| now == Condition::Intact && !it.is_behind)
        };
        if !has_copy || !all_agree {
            return true;
        }
        let settled = self.settle(world);
        let lacks_value =
            |at: usize| settled.members[at].is_paused && !Self::has_value(&settled, at);
        (0..3).any(lacks_value) || settled.members.iter().all(is_well)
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
            is_paused: false,
            is_stalled: false,
            veto: None,
            is_starting: false,
            is_futile: false,
            is_refused: false,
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
            let mut world = World {
                members,
                faults_left: self.faults,
                lone: None,
                has_lost_state: false,
                has_overstepped: false,
            };
            // The third member starts at any time, or never.
            for at in 0..2 {
                self.apply(&mut world, Move::Start(at));
            }
            world
        };
        clusters.map(start).into()
    }

    fn actions(&self, _: &World, moves: &mut Vec<Move>) {
        // The third member differs from the first only in when it starts.
        moves.extend([0, 1].into_iter().flat_map(|at| [Move::Pause(at), Move::Force(at)]));
        // Only the third can start damaged at the cost of one fault.
        moves.extend([Move::Doom(2), Move::Refuse(2)]);
        for at in [1, 2] {
            let vetoes = [Obstacle::Off, Obstacle::Exhausted, Obstacle::Cooldown];
            moves.extend(vetoes.map(|veto| Move::Veto(at, veto)));
        }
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
            Property::always("no veto is ignored, and no start gains trust", |_, world: &World| {
                !world.has_overstepped
            }),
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
                    let is_idle =
                        |member: &Member| member.machine.is_some_and(|it| it.task.is_none());
                    let mut idle = world.members.iter().filter(|member| is_idle(member));
                    idle.all(|member| {
                        member.condition() == Some(Condition::Intact) && !member.is_paused
                    })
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
            Property::sometimes("a futile start gives up", |_, world: &World| {
                world.members.iter().any(|member| member.gives_up() && member.is_futile)
            }),
            Property::sometimes("a vetoed start gives up", |_, world: &World| {
                world.members.iter().any(|member| member.gives_up() && member.has_stopped_repairs())
            }),
            Property::sometimes("a refused start gives up", |_, world: &World| {
                world.members.iter().any(|member| member.gives_up() && member.is_refused)
            }),
            Property::sometimes("a paused member leaves service", |_, world: &World| {
                world.members.iter().any(|member| member.condition() == Some(Condition::Blocked))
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
