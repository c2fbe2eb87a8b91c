//! Runs the state machine on a running member: observes the facts, and performs the actions.

use super::machine::{Action, Decision, Event, Facts, State, Task, step};
use super::obstacle::Obstacle;
use super::survey::Survey;
use super::{Attempts, PAUSE_TIMEOUT, PEER_TIMEOUT, Repair, Request, TaskError};
use super::{between_entries, blocking, correct_segment, peers, tell_to_compare, veto};
use crate::consensus::Consensus;
use crate::kv_hash::local_hash;
use futures::future::{BoxFuture, pending};
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use rusd_backup::backup_dir::BackupDir;
use rusd_config::Config;
use rusd_identity::repair_record::Trust;
use rusd_network::{fetch_state, pb, tick};
use rusd_storage::engine::Engine;
use rusd_storage::layout;
use rusd_storage::transfer::Received;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tokio::sync::oneshot;

pub(super) struct Driver<'a> {
    pub config: &'a Config,
    pub identity: &'a rusd_identity::Identity,
    pub state: &'a Arc<rusd_storage::apply::State>,
    pub engine: &'a Engine,
    pub consensus: &'a Consensus,
    pub liveness: &'a rusd_network::Liveness,
    pub repair: &'a Repair,
    pub shared: Mutex<Shared>,
}

/// What one task leaves for a later one.
#[derive(Default)]
pub(super) struct Shared {
    attempts: Attempts,
    /// The applied index when the clock was restarted. A peer below it is behind.
    floor: u64,
    received: Option<Box<Received>>,
    /// Why the last task has failed.
    failure: Option<TaskError>,
    /// The person who waits for the kept copy.
    accepted_by: Option<oneshot::Sender<Result<PathBuf, String>>>,
}

impl Driver<'_> {
    /// Never returns. `allow_deltas` is told whether the state is beyond doubt.
    pub async fn run(&self, allow_deltas: impl Fn(bool)) {
        let mut requests = self.repair.inbox.lock().await;
        let mut damage = self.engine.damage();
        let mut pause = self.state.pause();
        let mut members = self.state.members_changed();
        let mut state = State::new(self.repair.record.borrow().trust.unwrap_or(Trust::Trusted));
        let mut task: BoxFuture<'_, Event> = Box::pin(pending());
        let mut messages = FuturesUnordered::new();
        let mut paused_since = None;
        let mut event = Event::Observed;
        // Dropping it tells a caller that its suspicion has taken effect.
        let mut suspected_by = None;
        loop {
            if matches!(event, Event::Observed)
                && self.repair.lacks_first_comparison(self.state, self.me())
            {
                event = Event::Suspected { leaves_service: false };
            }
            let (next, actions) = step(state, self.facts(&mut paused_since), event);
            self.log_change(&state, &next);
            state = next;
            // Clients must leave before anything slow happens, such as saving the record.
            allow_deltas(state.task.is_none());
            self.repair.refuses_snapshots.store(state.refuses_snapshots(), Ordering::SeqCst);
            let has_diverged = state.trust == Trust::Diverged;
            self.consensus.links().has_diverged.store(has_diverged, Ordering::SeqCst);
            self.repair.condition.send_if_modified(|it| {
                std::mem::replace(it, state.condition()) != state.condition()
            });
            for action in actions {
                match action {
                    Action::Record { trust, is_repair } => {
                        self.repair.update(self.engine, |it| it.set_trust(trust, is_repair)).await;
                    }
                    Action::RestartClock => {
                        let mut shared = self.shared.lock();
                        shared.attempts = Attempts::default();
                        shared.floor = self.state.applied().map_or(0, |applied| applied.index);
                    }
                    Action::Suspect(peer) => {
                        messages.push(tell_to_compare(self.consensus.links(), peer));
                    }
                    Action::Start(None) => task = Box::pin(pending()),
                    Action::Start(Some(next)) => task = Box::pin(self.perform(next, state)),
                }
            }
            drop(suspected_by.take());
            if state.decision != Decision::Accepted {
                self.shared.lock().accepted_by = None;
            }
            // The member keeps the senders of these channels alive.
            event = tokio::select! {
                ended = &mut task => ended,
                Some(request) = requests.recv() => match request {
                    Request::Compare { leaves_service, done } => {
                        suspected_by = Some(done);
                        Event::Suspected { leaves_service }
                    }
                    Request::Accept(reply) => {
                        self.shared.lock().accepted_by = Some(reply);
                        Event::Accepted
                    }
                },
                Some(_) = messages.next() => Event::Observed,
                _ = damage.changed() => Event::Observed,
                _ = pause.changed() => Event::Observed,
                _ = members.changed() => Event::Observed,
                () = tick::next(), if state.task.is_some() => Event::Observed,
            };
        }
    }

    pub fn me(&self) -> u64 {
        self.identity.member_id
    }

    fn facts(&self, paused_since: &mut Option<Instant>) -> Facts {
        *paused_since = self.state.is_paused().then(|| paused_since.unwrap_or_else(Instant::now));
        Facts {
            is_unreadable: self.engine.is_damaged(),
            is_paused: paused_since.is_some(),
            is_stalled: paused_since.is_some_and(|since| since.elapsed() > PAUSE_TIMEOUT),
            is_lone: peers(self.state, self.me()).is_empty(),
            has_waited: self.has_waited(),
            veto: veto(self.config, &self.repair.record.borrow()),
            is_starting: false,
            is_futile: false,
        }
    }

    fn log_change(&self, before: &State, after: &State) {
        if let Some(error) =
            self.engine.damage().borrow().as_ref().filter(|_| !before.facts.is_unreadable)
        {
            tracing::error!(error = error.fault(), "a read of the state has failed");
        }
        match (before.trust, after.trust) {
            (before, after) if before == after => {}
            (_, Trust::Diverged) => tracing::error!("data corruption: {}", Obstacle::Diverged),
            (Trust::Diverged, Trust::Trusted) => tracing::info!("the data no longer differs"),
            (Trust::Unverified, after) => {
                tracing::info!(
                    confirmed_by_majority = after == Trust::Trusted,
                    "repaired the state"
                );
            }
            _ => {}
        }
    }

    async fn perform(&self, task: Task, state: State) -> Event {
        let received = self.shared.lock().received.take();
        let ended = match (task, received) {
            (Task::Install, Some(received)) => self.install(received).await,
            (_, received) => {
                // Dropping it removes its files.
                drop(received.map(|it| tokio::task::spawn_blocking(|| drop(it))));
                self.perform_other(task, state).await
            }
        };
        ended.unwrap_or_else(|error| {
            self.shared.lock().failure = Some(error);
            Event::Failed
        })
    }

    async fn perform_other(&self, task: Task, state: State) -> Result<Event, TaskError> {
        let engine = self.engine.clone();
        match task {
            Task::Recheck => {
                blocking(move || engine.recheck_state()).await?;
                tracing::info!("the whole state is readable again");
            }
            Task::KeepCopy => {
                let kept = self.keep_copy().await;
                let reply = kept.as_ref().map_err(ToString::to_string).cloned();
                drop(self.shared.lock().accepted_by.take().map(|it| it.send(reply)));
                tracing::warn!(path = %kept?.display(), "kept a copy of the state, which is now replaced");
            }
            Task::Survey => {
                let survey = self.survey().await;
                let question =
                    pb::HashQuestion { revision: survey.revision(), ..Default::default() };
                return Ok(Event::Surveyed(survey.hash(self.consensus.links(), question).await));
            }
            Task::Download(donor) => self.download(donor).await?,
            Task::Install => unreachable!("a download precedes it"),
            Task::Reopen | Task::GiveUp(_) => unreachable!("the store is open"),
            Task::Correct(_) => {
                let damage = engine.damage().borrow().clone();
                let path = damage.as_ref().and_then(|error| error.damaged_segment());
                return Ok(correct_segment(path).await);
            }
            Task::Resume(_) => return Ok(self.resume().await),
            Task::Compare => {
                return Ok(tokio::select! {
                    compared = self.compare(state) => compared,
                    () = self.resume_until_stuck() => Event::Failed,
                });
            }
            Task::Wait(obstacle) => {
                let delay = {
                    let Shared { attempts, failure, .. } = &mut *self.shared.lock();
                    let text = super::describe(obstacle, failure.take(), &engine.directory());
                    // A member that only awaits a routine comparison has nothing to report.
                    let is_routine =
                        state.trust == Trust::Uncompared && obstacle == Obstacle::TooFewPeers;
                    if !is_routine && attempts.reminder.is_due() {
                        tracing::error!(obstacle = text, "the state is not repaired yet");
                    }
                    attempts.next_delay(obstacle)
                };
                tokio::time::sleep(delay).await;
            }
        }
        Ok(Event::Done)
    }

    /// Whether this repair has given its peers enough time.
    fn has_waited(&self) -> bool {
        self.shared.lock().attempts.has_waited()
    }

    /// A learner that is down must not take the majority from the voters.
    async fn survey(&self) -> Survey {
        let floor = self.shared.lock().floor;
        let mut survey =
            Survey::take(self.consensus.links(), &peers(self.state, self.me()), floor).await;
        let members = self.state.members();
        let is_learner = |id: u64| members.iter().any(|it| it.id == id && !it.role().has_vote());
        survey.responses.retain(|(id, response)| response.is_some() || !is_learner(*id));
        survey
    }

    async fn compare(&self, state: State) -> Event {
        // Without a leader it cannot catch up, and its peers may only be out of its reach.
        if self.consensus.status().leader == 0 {
            return Event::Failed;
        }
        let survey = self.survey().await;
        if !state.is_worth_comparing(survey.revisions().count(), survey.responses.len()) {
            return Event::Failed;
        }
        // A diverged member may have more revisions than the others.
        let revision = self.state.store().revision().min(survey.revision());
        let paced = state.paces_comparison();
        let question = pb::HashQuestion { revision, paced, ..Default::default() };
        let (own, peers) = tokio::join!(
            local_hash(self.state, question),
            survey.hash(self.consensus.links(), question)
        );
        own.map_or(Event::Failed, |own| Event::Compared(own, peers))
    }

    async fn keep_copy(&self) -> Result<PathBuf, TaskError> {
        let directory = BackupDir {
            directory: self.config.data_dir.join(layout::REPLACED),
            data_dir: self.config.data_dir.clone(),
            cluster_id: self.identity.cluster_id,
            member_id: self.me(),
            common: false,
            keep: usize::MAX,
        };
        let pinned = self.consensus.pinned_state().await.map_err(tonic::Status::from)?;
        let runtime = tokio::runtime::Handle::current();
        Ok(blocking(move || directory.add(pinned, chrono::Utc::now(), &runtime)).await?.path)
    }

    async fn download(&self, donor: u64) -> Result<(), TaskError> {
        // A leader needs apply for its leases, so it first gets time to hand over.
        let deadline = Instant::now() + PEER_TIMEOUT;
        while self.consensus.is_leader() && Instant::now() < deadline {
            tick::next().await;
        }
        tracing::info!(peer = format!("{donor:x}"), "fetching the state from a peer");
        let min_index =
            between_entries(self.consensus, self.engine, |it| Box::pin(async { Ok(it.pause()) }))
                .await?;
        let links = self.consensus.links();
        let received =
            fetch_state(links, donor, min_index, self.engine, &self.repair.progress).await?;
        let at = received.position();
        self.shared.lock().received = Some(received);
        // The state must never be ahead of the own committed log.
        let deadline = Instant::now() + PEER_TIMEOUT;
        while !between_entries(self.consensus, self.engine, move |it| {
            Box::pin(async move { Ok(it.has_committed(at)) })
        })
        .await?
        {
            if Instant::now() >= deadline {
                return Err(TaskError::Behind);
            }
            tick::next().await;
        }
        Ok(())
    }

    async fn install(&self, received: Box<Received>) -> Result<Event, TaskError> {
        let is_installed =
            between_entries(self.consensus, self.engine, |it| Box::pin(it.replace_state(received)))
                .await?;
        Ok(if is_installed { Event::Done } else { Event::Failed })
    }

    /// Notes what the next wait should report.
    pub fn note(&self, failure: TaskError) {
        self.shared.lock().failure = Some(failure);
    }
}
