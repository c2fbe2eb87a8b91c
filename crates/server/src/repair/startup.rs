//! Repairs a store that does not open. Raft has not started, so the member neither votes nor
//! responds to its peers meanwhile.

use super::machine::{Action, Event, Facts, State, Task, step};
use super::obstacle::Obstacle;
use super::survey::Survey;
use super::{Attempts, TaskError, correct_segment, describe, veto};
use futures::future::BoxFuture;
use rusd_config::{Config, RepairMode};
use rusd_identity::bootstrap::{member_dir, recorded_wal_dir, was_forced};
use rusd_identity::repair_record::{RepairRecord, Trust};
use rusd_identity::{InitialMember, StoredIdentity, remote};
use rusd_network::membership::{MemberBinding, Standing, Verdict};
use rusd_network::{Caller, MembershipView, PeerLinks, fetch_state, pb};
use rusd_storage::StorageError;
use rusd_storage::cluster::Origin;
use rusd_storage::raft::{LogOnlyStore, Options, run_blocking};
use rusd_transport::Dialer;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// After this long without success the store is opened again, as a restart would do. The error may
/// have been transient.
const REOPEN_INTERVAL: Duration = Duration::from_secs(30);

/// The identity of a member without a state. Its peers know it by its data dir id.
struct Stateless(Caller);

impl MembershipView for Stateless {
    fn caller(&self) -> Caller {
        self.0
    }
    fn generation(&self) -> u64 {
        0
    }
    fn follows(&self) -> Origin {
        Origin::NONE
    }
    fn record(&self, _: u64) -> MemberBinding {
        MemberBinding::Unknown
    }
    fn standing(&self) -> Standing {
        Standing::Joining
    }
}

/// One repair of a member directory.
pub struct StartupRepair<'a> {
    pub(super) config: &'a Config,
    pub(super) stored: &'a StoredIdentity,
    pub(super) directory: PathBuf,
    pub(super) record: RepairRecord,
    pub(super) links: Arc<PeerLinks>,
    /// Is told what the repair waits for.
    pub(super) waiting: &'a (dyn Fn(Option<String>) + Sync),
}

impl<'a> StartupRepair<'a> {
    /// Reads the record, and changes nothing.
    pub fn new(
        config: &'a Config,
        stored: &'a StoredIdentity,
        dialer: &Dialer,
        waiting: &'a (dyn Fn(Option<String>) + Sync),
    ) -> Self {
        let me = Caller::new(stored.cluster_id, stored.member_id, stored.data_dir_id);
        let links = PeerLinks::new(
            Arc::default(),
            dialer.clone(),
            Arc::new(Stateless(me)),
            config.timeouts(),
            Arc::default(),
            tokio::runtime::Handle::current(),
        );
        let directory = member_dir(config);
        Self { config, stored, record: RepairRecord::load(&directory), directory, links, waiting }
    }

    /// Makes a replacement that an operator has requested, or that was interrupted. Returns the new
    /// identity, if there was one.
    ///
    /// # Errors
    /// The replacement has failed.
    pub fn resume(mut self) -> BoxFuture<'a, Result<Option<StoredIdentity>, StorageError>> {
        Box::pin(async move {
            if !self.record.is_rejoining() || self.is_lone() {
                return Ok(None);
            }
            self.replace().await.map(Some)
        })
    }

    /// Replaces a member whose log has lost acknowledged entries, if that is allowed.
    ///
    /// # Errors
    /// The replacement has failed.
    pub fn after_rollback(mut self) -> BoxFuture<'a, Result<Option<StoredIdentity>, StorageError>> {
        let is_automatic = self.config.repair_mode() == RepairMode::All && !self.is_lone();
        self.record.must_rejoin |= is_automatic && self.is_permitted();
        self.resume()
    }

    /// Repairs what `error` reports. The store is then opened again, with the returned identity.
    ///
    /// # Errors
    /// It is no damage, or it may not or cannot be repaired.
    pub fn repair(
        mut self,
        mut error: StorageError,
        options: Options,
    ) -> BoxFuture<'a, Result<StoredIdentity, StorageError>> {
        Box::pin(async move {
            if let Some(segment) = error.damaged_segment() {
                match self.repair_state(&error, segment, &options).await {
                    Ok(true) => return Ok(self.stored.clone()),
                    Ok(false) => return Err(error),
                    Err(other) => error = other,
                }
            }
            if !self.is_of_log(&error) || self.is_lone() {
                return Err(error);
            }
            if self.config.repair_mode() != RepairMode::All || !self.is_permitted() {
                let path = std::path::absolute(&self.config.data_dir).unwrap_or_default();
                tracing::warn!(
                    "the log or vote is damaged, so this member must not vote again. To let it \
                     rejoin under a new ID at its next start, run: rusd rejoin --data-dir {}",
                    rusd_gocompat::shell_quote(path.display())
                );
                return Err(error);
            }
            tracing::error!(error = error.fault(), "the log or vote is damaged");
            self.replace().await
        })
    }

    fn is_permitted(&self) -> bool {
        let veto = veto(self.config, &self.record);
        if veto == Some(Obstacle::Exhausted) {
            self.give_up(&describe(Obstacle::Exhausted, None, &self.directory));
        }
        !matches!(veto, Some(Obstacle::Off | Obstacle::Exhausted))
    }

    /// The fatal error follows this line.
    fn give_up(&self, obstacle: &str) {
        tracing::warn!(obstacle, "the store is not repaired");
    }

    /// A journal on a disk of its own may just not be mounted.
    fn is_of_log(&self, error: &StorageError) -> bool {
        let is_inside = |path: &Path| {
            let absolute = |path| std::path::absolute(path).unwrap_or_default();
            absolute(path).starts_with(absolute(&self.directory))
        };
        match error {
            StorageError::JournalLost { path, .. } => {
                path.exists() || (is_inside(path) && recorded_wal_dir(&self.directory).is_none())
            }
            _ => error.damaged_path().is_some_and(is_inside) && error.damaged_segment().is_none(),
        }
    }

    fn known_peers(&self) -> impl Iterator<Item = &InitialMember> {
        let members = self.record.members.as_ref().unwrap_or(&self.stored.founders);
        members.iter().filter(|member| member.id != self.stored.member_id)
    }

    fn is_lone(&self) -> bool {
        let is_forced = self.config.force_new_cluster && !was_forced(&self.directory);
        is_forced || self.known_peers().next().is_none()
    }

    /// The other members, as a peer lists them now, or else as they were last known.
    pub(super) async fn find_peers(&self) -> Vec<u64> {
        let urls: Vec<String> = self.known_peers().flat_map(|it| it.peer_urls.clone()).collect();
        let lists = remote::all(&self.links.dialer, &urls, self.links.timeouts.round_trip).await;
        let ours = lists.into_iter().filter(|list| list.cluster_id == self.stored.cluster_id);
        // The known members include no standby, which a peer lists as a learner.
        let counts = |it: &remote::RemoteMember| {
            !it.is_learner || self.known_peers().any(|known| known.id == it.id)
        };
        let mut peers: Vec<(u64, Vec<String>)> = match ours.max_by_key(|list| list.members.len()) {
            Some(list) => {
                list.members.into_iter().filter(counts).map(|it| (it.id, it.peer_urls)).collect()
            }
            None => self.known_peers().map(|it| (it.id, it.peer_urls.clone())).collect(),
        };
        let successor = self.record.replacement.as_ref().map(|it| it.member.id);
        peers.retain(|(id, _)| *id != self.stored.member_id && Some(*id) != successor);
        self.links.table.update(peers.clone(), |_| false);
        peers.into_iter().map(|(id, _)| id).collect()
    }

    /// Whether a majority of these peers has removed this member.
    pub(super) fn is_removed(&self, peers: &[u64]) -> bool {
        let rejections = self.links.rejections.borrow();
        let has_removed = |id: &&u64| rejections.verdict_of(**id) == Some(Verdict::Removed);
        peers.iter().filter(has_removed).count() * 2 > peers.len()
    }

    /// Returns whether the store should be opened again.
    async fn repair_state(
        &mut self,
        error: &StorageError,
        segment: &Path,
        options: &Options,
    ) -> Result<bool, StorageError> {
        let is_lone = self.is_lone();
        if !is_lone {
            tracing::error!(error = error.fault(), "a read of the state has failed");
        }
        // Either of the two keeps other processes out. A member alone has no use for its log here.
        let _alone = is_lone.then(|| rusd_storage::engine::lock(&self.directory)).transpose()?;
        let open = || run_blocking(|| LogOnlyStore::open(&self.directory, options));
        let store = (!is_lone).then(open).transpose()?;
        let reopens = self.drive(store.as_ref(), segment, options).await;
        (self.waiting)(None);
        store.map_or(Ok(()), |store| run_blocking(|| store.engine.close())).and(reopens)
    }

    /// Runs the state machine. Returns whether the store should be opened again.
    async fn drive(
        &mut self,
        store: Option<&LogOnlyStore>,
        segment: &Path,
        options: &Options,
    ) -> Result<bool, StorageError> {
        let mut state = State::new(self.record.trust.unwrap_or(Trust::Trusted));
        let mut attempts = Attempts::default();
        let mut event = Event::Observed;
        let (mut peers, mut received, mut failure) = (Vec::new(), None, None);
        loop {
            let facts = Facts {
                is_unreadable: true,
                is_lone: store.is_none(),
                has_waited: attempts.has_waited(),
                veto: veto(self.config, &self.record),
                is_starting: true,
                is_futile: self.is_removed(&peers)
                    || store.is_some_and(|store| store.engine.failure().borrow().is_some()),
                ..Facts::default()
            };
            let (next, actions) = step(state, facts, event);
            state = next;
            for action in actions {
                if let Action::Record { trust, is_repair } = action {
                    self.record.set_trust(trust, is_repair);
                    self.record.save(&self.directory)?;
                }
            }
            let ended: Result<Event, TaskError> =
                match (state.task.expect("it is unreadable"), store) {
                    // Only opening the store reads all of it, and that is too costly for each
                    // attempt.
                    (Task::Recheck, _) if attempts.since.elapsed() > REOPEN_INTERVAL => {
                        return Ok(true);
                    }
                    (Task::Recheck, _) => Ok(Event::Failed),
                    (Task::Survey, None) => Ok(Event::Surveyed(Vec::new())),
                    (Task::Survey, Some(store)) => {
                        peers = self.find_peers().await;
                        let survey = Survey::take(&self.links, &peers, store.floor_index()).await;
                        let question =
                            pb::HashQuestion { revision: survey.revision(), ..Default::default() };
                        Ok(Event::Surveyed(survey.hash(&self.links, question).await))
                    }
                    (Task::Download(donor), Some(store)) => {
                        tracing::info!(
                            peer = format!("{donor:x}"),
                            "fetching the state from a peer"
                        );
                        (self.waiting)(None);
                        let progress = &options.engine.progress;
                        let fetched = fetch_state(
                            &self.links,
                            donor,
                            store.floor_index(),
                            &store.engine,
                            progress,
                        )
                        .await;
                        fetched
                            .map(|it| received.replace(it))
                            .map(|_| Event::Done)
                            .map_err(Into::into)
                    }
                    (Task::Install, Some(store)) => {
                        let installed =
                            store.install(received.take().expect("it was fetched")).await;
                        installed.map(|()| Event::Done).map_err(Into::into)
                    }
                    (Task::Correct(_), _) => Ok(correct_segment(Some(segment)).await),
                    (Task::Reopen, _) => return Ok(true),
                    (Task::GiveUp(obstacle), _) => {
                        self.give_up(&describe(obstacle, failure.take(), &self.directory));
                        return Ok(false);
                    }
                    (Task::Wait(obstacle), _) => {
                        let text = describe(obstacle, failure.take(), &self.directory);
                        (self.waiting)(Some(format!("the state is not repaired yet: {text}")));
                        tokio::time::sleep(attempts.next_delay(obstacle)).await;
                        Ok(Event::Done)
                    }
                    (task, _) => unreachable!("{task:?} needs an open store, or peers"),
                };
            event = ended.unwrap_or_else(|error| {
                let is_refused =
                    matches!(&error, TaskError::Peer(status) if has_not_joined(status));
                failure = Some(error);
                if is_refused { Event::Refused } else { Event::Failed }
            });
        }
    }
}

/// The peers give their state only to a data dir that they know, and cannot learn of this one. A
/// peer that lags refuses too, so the refusal is final only after some time.
pub(super) fn has_not_joined(status: &tonic::Status) -> bool {
    status.code() == tonic::Code::PermissionDenied
}
