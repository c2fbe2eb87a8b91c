//! Repairs a store that does not open. Raft has not started, so the member neither votes nor
//! responds to its peers meanwhile.

use super::heal::correct_segment;
use super::survey::Survey;
use super::{Attempts, Obstacle, permit};
use futures::future::BoxFuture;
use rusd_config::{Config, RepairMode};
use rusd_identity::bootstrap::{member_dir, recorded_wal_dir, was_forced};
use rusd_identity::repair_record::{RepairRecord, Trust};
use rusd_identity::{InitialMember, StoredIdentity, remote};
use rusd_network::membership::{MemberBinding, Standing, Verdict};
use rusd_network::{Caller, MembershipView, PeerLinks, fetch_state};
use rusd_storage::StorageError;
use rusd_storage::cluster::Origin;
use rusd_storage::raft::{LogOnlyStore, Options, run_blocking};
use rusd_transport::Dialer;
use std::path::{Path, PathBuf};
use std::sync::Arc;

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
            if let Some(segment) = error.damaged_segment().filter(|_| self.is_permitted()) {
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
        let permitted = permit(self.config.repair_mode(), &self.record, &self.directory);
        if let Err(obstacle @ Obstacle::Exhausted(_)) = &permitted {
            tracing::error!(%obstacle, "the store is not repaired");
        }
        permitted.is_ok()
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
        let mut peers: Vec<(u64, Vec<String>)> = match ours.max_by_key(|list| list.members.len()) {
            Some(list) => list.members.into_iter().map(|it| (it.id, it.peer_urls)).collect(),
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

    /// Returns whether there is a new state to open.
    async fn repair_state(
        &mut self,
        error: &StorageError,
        segment: &Path,
        options: &Options,
    ) -> Result<bool, StorageError> {
        if self.is_lone() {
            let _alone = rusd_storage::engine::lock(&self.directory)?;
            let is_corrected = self.correct(segment).await?;
            if !is_corrected {
                tracing::warn!("{}", Obstacle::NoDonor);
            }
            return Ok(is_corrected);
        }
        tracing::error!(error = error.fault(), "a read of the state has failed");
        let store = run_blocking(|| LogOnlyStore::open(&self.directory, options))?;
        let mut attempts = Attempts::new();
        let mut may_correct = true;
        let is_repaired = loop {
            let peers = self.find_peers().await;
            let Err(obstacle) = self.fetch(&store, &peers, attempts.has_waited(), options).await
            else {
                break true;
            };
            if self.is_removed(&peers) || store.engine.failure().borrow().is_some() {
                break false;
            }
            if attempts.has_waited()
                && std::mem::take(&mut may_correct)
                && self.correct(segment).await?
            {
                break true;
            }
            (self.waiting)(Some(format!("the state is not repaired yet: {obstacle}")));
            tokio::time::sleep(attempts.next_delay()).await;
        };
        (self.waiting)(None);
        run_blocking(|| store.engine.close()).map(|()| is_repaired)
    }

    async fn correct(&mut self, segment: &Path) -> Result<bool, StorageError> {
        if !correct_segment(segment.into()).await {
            return Ok(false);
        }
        self.record.begin_repair();
        self.record.save(&self.directory).map(|()| true)
    }

    async fn fetch(
        &mut self,
        store: &LogOnlyStore,
        peers: &[u64],
        has_waited: bool,
        options: &Options,
    ) -> Result<(), Obstacle> {
        if self.record.is_cooling_down() {
            return Err(Obstacle::Cooldown);
        }
        let survey = Survey::take(&self.links, peers).await;
        let donor = survey.donor(has_waited || survey.is_complete()).await?;
        tracing::info!(peer = format!("{donor:x}"), "fetching the state from a peer");
        (self.waiting)(None);
        let progress = &options.engine.progress;
        let received =
            fetch_state(&self.links, donor, store.floor_index(), &store.engine, progress).await?;
        self.record.begin_repair();
        self.record.is_unconfirmed_copy = survey.lacks_witnesses();
        // The old state cannot be opened, so its divergence is of no more interest.
        self.record.trust = Some(Trust::Unverified);
        self.record.save(&self.directory)?;
        Ok(store.install(received).await?)
    }
}
