//! Every decision of a repair, as one pure function: [`step`]. `driver.rs` runs it on a running
//! member, `startup.rs` on a store that does not open, and `model.rs` on three imagined members.
//!
//! At most one task runs. When it ends without a successor, [`State::begin`] chooses the next:
//!
//! ```text
//! a read has failed  -> Recheck -> Survey -> Download -> Install -> Compare
//!                                     '-> no donor, or no success in time: Correct -> Compare
//! a person accepted  -> KeepCopy -> Survey -> Download -> Install -> Compare
//! apply has paused   -> Resume
//! it is not trusted  -> Compare
//! anything fails     -> Wait, and begin again
//! at a start         -> the same, but it ends with Reopen or GiveUp
//! ```
//!
//! Only a checksum proves damage. A majority of hashes does not, because members copy their states
//! from each other. So a readable state is replaced only on a person's word, and a copy is kept.

use super::Condition;
use super::obstacle::Obstacle;
use super::survey::{Peer, Verdict, choose_donor, is_only_copy, judge};
use crate::kv_hash::KvHash;
use rusd_identity::repair_record::Trust;

/// What the driver observes. Every event brings the current values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Facts {
    /// A read of the state has failed.
    pub is_unreadable: bool,
    /// Apply has paused, and whether that has lasted too long to go on serving.
    pub is_paused: bool,
    pub is_stalled: bool,
    /// There is no other member.
    pub is_lone: bool,
    /// Absent members have had their time to return, since the last [`Action::RestartClock`].
    pub has_waited: bool,
    /// Why no automatic repair may begin now.
    pub veto: Option<Obstacle>,
    /// The store does not open, so Raft has not started.
    pub is_starting: bool,
    /// No further attempt of this start can succeed: the member is removed, or its disk has failed.
    pub is_futile: bool,
}

impl Facts {
    /// Whether a change from `before` may call for another task.
    fn has_news(self, before: Self, task: Option<Task>) -> bool {
        // A comparison resumes a paused apply by itself.
        let pause_matters = task != Some(Task::Compare);
        self.is_unreadable != before.is_unreadable
            || self.is_lone != before.is_lone
            || (pause_matters && self.is_paused != before.is_paused)
    }
}

/// Work that takes time. The driver reports its end with an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Task {
    /// Reads the whole state again, since the error may have been transient.
    Recheck,
    /// Writes the state to a snapshot file.
    KeepCopy,
    /// Asks the peers for their condition and hashes.
    Survey,
    /// Fetches this peer's state, beside the own one.
    Download(u64),
    /// Switches to the fetched state. This deletes the own one.
    Install,
    /// Corrects flipped bits from their checksums. If that fails, the obstacle remains.
    Correct(Obstacle),
    /// Applies the backlog as far as possible. An obstacle remains afterwards.
    Resume(Option<Obstacle>),
    /// Like `Survey`, and hashes the own state too. It resumes a paused apply by itself, because
    /// unfit deltas would otherwise keep cancelling the comparison that they ask for.
    Compare,
    Wait(Obstacle),
    /// Ends the repair of a start, because the files have changed. The store is opened again.
    Reopen,
    /// Ends the repair of a start, and with it the process.
    GiveUp(Obstacle),
}

#[derive(Clone, Debug)]
pub(super) enum Event {
    /// Only the facts may have changed.
    Observed,
    /// The state is to be compared. With a reason to doubt it, the member first leaves service.
    Suspected {
        leaves_service: bool,
    },
    /// A person has chosen the majority's state.
    Accepted,
    /// The task has ended, with or without success.
    Done,
    Failed,
    /// The donor does not know this data dir, and will not give it a state.
    Refused,
    Surveyed(Vec<Peer>),
    Compared(KvHash, Vec<Peer>),
    /// A value that had to be fetched shows that this member or its proposer has diverged.
    Resumed {
        is_stuck: bool,
        has_fetched: bool,
    },
}

/// The driver performs these in order, so a record is durable before the next task starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Saves the trust, and counts a repair against the daily limit if there is one.
    Record {
        trust: Trust,
        is_repair: bool,
    },
    RestartClock,
    /// Tells a peer that it differs from the majority.
    Suspect(u64),
    /// Cancels any running task, and starts this one.
    Start(Option<Task>),
}

/// How far a person's decision has got. A restart forgets it, and the person decides again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Decision {
    None,
    Accepted,
    CopyKept,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub facts: Facts,
    /// The only part that outlasts a restart.
    pub trust: Trust,
    pub task: Option<Task>,
    pub decision: Decision,
    /// By the last survey, no peer has anything better.
    is_only_copy: bool,
    /// A comparison of this state has found a difference. It counts when it is found again.
    pub has_differed: bool,
}

/// Returns the state after an event, and what the driver must do.
pub(super) fn step(mut state: State, facts: Facts, event: Event) -> (State, Vec<Action>) {
    let mut actions = Vec::new();
    let before = std::mem::replace(&mut state.facts, facts);
    let is_newly_unreadable = facts.is_unreadable && !before.is_unreadable;
    if is_newly_unreadable || state.task.is_none() || matches!(event, Event::Accepted) {
        state.restart_clock(&mut actions);
    }
    state.is_only_copy &= facts.is_unreadable;
    let mut has_news = state.task.is_none() || facts.has_news(before, state.task);
    match event {
        Event::Observed => {}
        Event::Suspected { leaves_service } => {
            has_news |= state.suspect(leaves_service, &mut actions);
        }
        Event::Accepted => {
            state.decision = Decision::Accepted;
            has_news = true;
        }
        ended => {
            state.task = state.finish(ended, &mut actions).or_else(|| state.begin(&mut actions));
            actions.push(Action::Start(state.task));
            return (state, actions);
        }
    }
    // The other tasks change the store or are short, so news waits for their end.
    if has_news && matches!(state.task, None | Some(Task::Wait(_) | Task::Compare)) {
        state.task = state.begin(&mut actions);
        actions.push(Action::Start(state.task));
    }
    (state, actions)
}

impl State {
    pub fn new(trust: Trust) -> Self {
        let facts = Facts::default();
        let decision = Decision::None;
        Self { facts, trust, task: None, decision, is_only_copy: false, has_differed: false }
    }

    pub fn condition(&self) -> Condition {
        let Facts { is_unreadable, is_stalled, is_lone, veto, .. } = self.facts;
        let has_stopped = matches!(veto, Some(Obstacle::Off | Obstacle::Exhausted));
        match self.trust {
            _ if self.decision != Decision::None => Condition::Repairing,
            Trust::Diverged if !is_lone => Condition::Diverged,
            _ if is_unreadable && !is_lone && !self.is_only_copy => {
                if has_stopped {
                    Condition::Unrepaired
                } else {
                    Condition::Repairing
                }
            }
            _ if is_stalled => Condition::Blocked,
            _ if is_unreadable => Condition::OnlyCopy,
            Trust::Unverified if !is_lone => Condition::Verifying,
            _ => Condition::Intact,
        }
    }

    /// Whether the leader's snapshots are refused, since they would overwrite the state. Once a
    /// copy is kept, they are welcome: a member that lags cannot catch up without one.
    pub fn refuses_snapshots(&self) -> bool {
        self.trust == Trust::Diverged && self.decision != Decision::CopyKept
    }

    /// Whether a comparison is worth its cost if `current` of the `peers` have a current state.
    /// Hashing reads the whole store of every member, so it needs the prospect of a result.
    pub fn is_worth_comparing(&self, current: usize, peers: usize) -> bool {
        let may_have_majority = (current + 1) * 2 > peers + 1;
        may_have_majority || (self.trust == Trust::Unverified && self.facts.has_waited)
    }

    /// Whether a comparison is paced. On a large store that outlasts the RPC's timeout, so only the
    /// first attempts of a routine comparison are.
    pub fn paces_comparison(&self) -> bool {
        self.trust == Trust::Uncompared && !self.facts.has_waited
    }

    /// Chooses the most urgent task, or none.
    fn begin(&mut self, actions: &mut Vec<Action>) -> Option<Task> {
        // A member is alone after a forced start, by which a person has chosen this copy. But it
        // may yet fail to open it.
        if self.facts.is_lone && !self.facts.is_starting {
            self.decision = Decision::None;
            self.record(Trust::Trusted, actions);
        }
        if self.facts.is_unreadable && self.decision == Decision::Accepted {
            self.decision = Decision::None;
        }
        match self.decision {
            Decision::Accepted => Some(Task::KeepCopy),
            Decision::CopyKept => Some(Task::Survey),
            Decision::None if self.facts.is_unreadable => Some(Task::Recheck),
            Decision::None if self.facts.is_paused => Some(Task::Resume(None)),
            Decision::None => (self.trust != Trust::Trusted).then_some(Task::Compare),
        }
    }

    /// Returns the successor of the task that has ended. With `None`, [`Self::begin`] chooses.
    fn finish(&mut self, event: Event, actions: &mut Vec<Action>) -> Option<Task> {
        let task = self.task.expect("only a running task ends");
        match (task, event) {
            (Task::Recheck | Task::Wait(_), Event::Done) => None,
            (Task::Recheck, Event::Failed) => Some(Task::Survey),
            (Task::KeepCopy, event) => {
                let is_kept = matches!(event, Event::Done);
                self.decision = if is_kept { Decision::CopyKept } else { Decision::None };
                None
            }
            (Task::Survey, Event::Surveyed(peers)) => self.after_survey(&peers, actions),
            // A snapshot from the leader may have made the state readable meanwhile.
            (Task::Download(_), Event::Done) if !self.may_replace() => None,
            (Task::Download(_), Event::Done) => {
                self.count_repair(actions);
                Some(Task::Install)
            }
            (Task::Install, Event::Done) => {
                self.decision = Decision::None;
                self.has_differed = false;
                self.record(Trust::Unverified, actions);
                self.after_repair(actions)
            }
            (Task::Correct(_), Event::Done) => {
                self.count_repair(actions);
                self.after_repair(actions)
            }
            (Task::Correct(obstacle), Event::Failed) => Some(self.wait(obstacle)),
            (Task::Resume(obstacle), Event::Resumed { is_stuck, has_fetched }) => {
                if has_fetched {
                    self.suspect(false, actions);
                }
                obstacle.or(is_stuck.then_some(Obstacle::NoValue)).map(Task::Wait)
            }
            (Task::Compare, Event::Compared(own, peers)) => {
                self.after_comparison(own, &peers, actions)
            }
            (Task::Compare, Event::Failed) => self.after_verdict(Obstacle::TooFewPeers),
            (Task::Download(_), Event::Refused) => {
                Some(self.correct_or_wait(Obstacle::NotJoined, actions))
            }
            (_, Event::Failed) => Some(self.correct_or_wait(Obstacle::Failure, actions)),
            (task, event) => unreachable!("{task:?} cannot end with {event:?}"),
        }
    }

    fn after_repair(&mut self, actions: &mut Vec<Action>) -> Option<Task> {
        self.restart_clock(actions);
        self.facts.is_starting.then_some(Task::Reopen)
    }

    /// The rule that keeps every readable state. A diverged one may hold the only right version of
    /// a key, even if another part of it is damaged.
    fn may_replace(&self) -> bool {
        self.decision == Decision::CopyKept
            || (self.facts.is_unreadable && self.trust != Trust::Diverged)
    }

    fn after_survey(&mut self, peers: &[Peer], actions: &mut Vec<Action>) -> Option<Task> {
        let Facts { is_unreadable, has_waited, .. } = self.facts;
        self.is_only_copy = is_unreadable && is_only_copy(peers, has_waited);
        if !self.may_replace() && !is_unreadable {
            return None;
        }
        Some(match self.permitted_donor(peers) {
            Ok(donor) => Task::Download(donor),
            Err(obstacle) => self.correct_or_wait(obstacle, actions),
        })
    }

    fn permitted_donor(&self, peers: &[Peer]) -> Result<u64, Obstacle> {
        let Facts { has_waited, is_lone, veto, .. } = self.facts;
        // No veto stops a person's decision. Without a donor, a cooldown is not what is in the way.
        let veto = veto.filter(|veto| {
            self.decision == Decision::None && !(*veto == Obstacle::Cooldown && self.is_only_copy)
        });
        if !self.may_replace() {
            return Err(if is_lone {
                veto.unwrap_or(Obstacle::NoDonor)
            } else {
                Obstacle::DivergedAndDamaged
            });
        }
        veto.map_or_else(|| choose_donor(peers, has_waited), Err)
    }

    /// A correction can be wrong, so it is the last resort. But it follows *any* obstacle in the
    /// end: a peer may look like a donor, and yet never deliver.
    fn correct_or_wait(&mut self, obstacle: Obstacle, actions: &mut Vec<Action>) -> Task {
        let is_due = match self.facts.veto {
            None => self.is_only_copy || self.facts.has_waited,
            Some(veto) => self.is_only_copy && veto == Obstacle::Cooldown,
        };
        if !is_due || !self.facts.is_unreadable {
            return self.wait(obstacle);
        }
        // Even after a crash in the middle, the result must be compared, if there is a peer.
        if !self.facts.is_lone {
            self.suspect(false, actions);
        }
        Task::Correct(obstacle)
    }

    /// Whether a start ends here. Its process then exits, which is louder than a wait.
    fn gives_up(&self, obstacle: Obstacle) -> bool {
        let is_final = match obstacle {
            Obstacle::Off | Obstacle::Exhausted => true,
            // A peer that lags refuses too, and peers that are damaged themselves allow a
            // correction.
            Obstacle::NotJoined | Obstacle::DivergedAndDamaged => self.facts.has_waited,
            _ => false,
        };
        self.facts.is_starting && (is_final || self.facts.is_lone || self.facts.is_futile)
    }

    /// Apply goes on between two attempts, as far as it can.
    fn wait(&self, obstacle: Obstacle) -> Task {
        if self.gives_up(obstacle) {
            return Task::GiveUp(obstacle);
        }
        if self.facts.is_paused { Task::Resume(Some(obstacle)) } else { Task::Wait(obstacle) }
    }

    fn after_comparison(
        &mut self,
        own: KvHash,
        peers: &[Peer],
        actions: &mut Vec<Action>,
    ) -> Option<Task> {
        let verdict = judge(own, peers);
        let has_differed = self.has_differed;
        self.has_differed |= verdict == Verdict::Differs;
        match verdict {
            Verdict::Agrees(others) => {
                self.has_differed = false;
                actions.extend(others.into_iter().map(Action::Suspect));
                self.record(Trust::Trusted, actions);
                None
            }
            Verdict::Differs if !has_differed => None,
            // The leader raises etcd's CORRUPT alarm instead.
            Verdict::Differs
                if self.facts.veto == Some(Obstacle::Off) && self.trust == Trust::Uncompared =>
            {
                Some(Task::Wait(Obstacle::Off))
            }
            Verdict::Differs => {
                self.record(Trust::Diverged, actions);
                self.after_verdict(Obstacle::Diverged)
            }
            Verdict::Disputed => self.after_verdict(Obstacle::Dispute),
            // It has read all of its state, and no peer contradicts it. So it may serve meanwhile.
            Verdict::Unconfirmed
                if self.trust == Trust::Unverified && self.facts.has_waited && !has_differed =>
            {
                self.record(Trust::Uncompared, actions);
                None
            }
            Verdict::Unconfirmed | Verdict::Incomplete => self.after_verdict(Obstacle::TooFewPeers),
        }
    }

    /// Waits for the next comparison, unless something more urgent has come up.
    fn after_verdict(&self, obstacle: Obstacle) -> Option<Task> {
        let obstacle = if self.trust == Trust::Diverged { Obstacle::Diverged } else { obstacle };
        (!self.facts.is_unreadable && !self.facts.is_paused).then_some(Task::Wait(obstacle))
    }

    /// Lowers the trust, and never raises it. Returns whether it has changed.
    fn suspect(&mut self, leaves_service: bool, actions: &mut Vec<Action>) -> bool {
        let trust = match self.trust {
            Trust::Trusted | Trust::Uncompared if leaves_service => Trust::Unverified,
            Trust::Trusted => Trust::Uncompared,
            _ => return false,
        };
        if leaves_service {
            self.restart_clock(actions);
        }
        self.record(trust, actions);
        true
    }

    /// A diverged state stays so until the other one is in place, in case of a crash.
    fn count_repair(&mut self, actions: &mut Vec<Action>) {
        if self.trust != Trust::Diverged {
            self.trust = Trust::Unverified;
        }
        actions.push(Action::Record { trust: self.trust, is_repair: true });
    }

    fn record(&mut self, trust: Trust, actions: &mut Vec<Action>) {
        if std::mem::replace(&mut self.trust, trust) != trust {
            actions.push(Action::Record { trust, is_repair: false });
        }
    }

    fn restart_clock(&mut self, actions: &mut Vec<Action>) {
        self.facts.has_waited = false;
        actions.push(Action::RestartClock);
    }
}
