//! Starts openraft with etcd's settings and bootstraps the cluster.

use crate::consensus::Consensus;
use crate::consensus::own_role::OwnRole;
use crate::consensus::view::{LeaderCache, view_of};
use crate::consensus::waiters::Waiters;
use crate::leader_change::LeaderChange;
use futures::future::BoxFuture;
use openraft::SnapshotPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use rusd_config::Config;
use rusd_identity::Identity;
use rusd_network::{NetworkFactory, PeerLinks, Raft, Timeouts};
use rusd_storage::raft::types::Node;
use rusd_storage::raft::{LogStore, StateMachine};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Why consensus can't start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// openraft rejects the timeouts.
    #[error("invalid heartbeat interval or election timeout: {0}")]
    Config(String),
    /// The stored log and state cannot be recovered.
    #[error("cannot recover the Raft log: {0}")]
    Storage(String),
    /// This member is not one of the initial members.
    #[error("cannot bootstrap the cluster: {0}")]
    Founders(String),
    /// openraft has stopped.
    #[error("consensus has stopped")]
    Stopped,
}

/// Translates etcd's flags. openraft's timers are off: `heartbeats.rs` and `election.rs` take their
/// place, for the reasons in `rusd_network::timeouts`.
fn raft_config(config: &Config, timeouts: Timeouts) -> Result<openraft::Config, StartError> {
    let [heartbeat_interval, election_timeout_min, election_timeout_max] = timeouts.of_openraft();
    openraft::Config {
        cluster_name: "rusd".into(),
        heartbeat_interval,
        election_timeout_min,
        election_timeout_max,
        // Above the backlog that admission allows: on a full channel openraft serves nothing.
        state_machine_channel_size: Some(16_384),
        enable_tick: false,
        enable_elect: false,
        // Linearizable reads rely on it, see requests/read.rs.
        enable_leader_restore: Some(false),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: config.snapshot_catchup_entries,
        purge_batch_size: 256.min(config.snapshot_catchup_entries.max(1)),
        max_payload_entries: 300,
        allow_log_reversion: None,
        ..Default::default()
    }
    .validate()
    .map_err(|error| StartError::Config(error.to_string()))
}

impl Consensus {
    /// Starts openraft on the current runtime, where it stays. The tasks of
    /// `boot::tasks::for_consensus` must run as long as it does.
    ///
    /// # Errors
    /// The configuration is invalid, or the store cannot be recovered.
    pub fn start<'a>(
        config: &'a Config,
        identity: &'a Identity,
        log_store: LogStore,
        state_machine: StateMachine,
        waiters: Arc<Waiters>,
        links: Arc<PeerLinks>,
    ) -> BoxFuture<'a, Result<Arc<Self>, StartError>> {
        Box::pin(Self::start_raft(config, identity, log_store, state_machine, waiters, links))
    }

    async fn start_raft(
        config: &Config,
        identity: &Identity,
        log_store: LogStore,
        state_machine: StateMachine,
        waiters: Arc<Waiters>,
        links: Arc<PeerLinks>,
    ) -> Result<Arc<Self>, StartError> {
        let raft_config = raft_config(config, links.timeouts)?;
        let (vote, sole) = (log_store.vote_cell(), log_store.sole_member());
        let raft = Raft::new(
            identity.member_id,
            Arc::new(raft_config),
            NetworkFactory::new(links.clone()),
            log_store,
            state_machine,
        );
        let raft = raft.await.map_err(|error| StartError::Storage(error.to_string()))?;
        let metrics = raft.server_metrics();
        links.voters.get_or_init(|| {
            Box::new(move || metrics.borrow_watched().membership_config.voter_ids().collect())
        });
        let first = view_of(&raft.server_metrics().borrow_watched(), Instant::now());
        let leader = watch::Sender::new(first.leader);
        let turnover = LeaderChange::new(leader.subscribe(), waiters.watch_applied_term());
        let consensus = Arc::new(Self {
            data: raft.data_metrics(),
            stalls: Default::default(),
            raft,
            member_id: identity.member_id,
            waiters,
            vote,
            single_member: sole,
            links,
            role: OwnRole::new(config.canary),
            view: watch::Sender::new(first),
            leader_cache: LeaderCache::default(),
            leader,
            leader_change: turnover,
            leader_changes: AtomicU64::new(0),
            has_led: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            pre_vote: config.pre_vote,
            stop: CancellationToken::new(),
        });
        consensus.leader_cache.update(&first);
        consensus.role.update(|sources| sources.is_learner_in_raft = first.learner);
        Ok(consensus)
    }

    /// Bootstraps the cluster. To avoid a split vote, the `first` member does so immediately and
    /// the others only if it has not requested their vote in time. All must pass the same
    /// `initial_members`. After a crash the call takes effect again if log and vote are empty;
    /// otherwise it is a no-op.
    ///
    /// # Errors
    /// This member is not an initial member, or openraft has stopped.
    pub async fn initialize(
        &self,
        initial_members: BTreeMap<u64, Vec<String>>,
        first: bool,
    ) -> Result<(), StartError> {
        if !first {
            let mut leader = self.watch_leader();
            let _ =
                tokio::time::timeout(self.timeouts().stall, leader.wait_for(|leader| *leader != 0))
                    .await;
        }
        if self.raft.is_initialized().await.map_err(|_| StartError::Stopped)? {
            return Ok(());
        }
        let initial_members: BTreeMap<u64, Node> =
            initial_members.into_iter().map(|(id, peer_urls)| (id, Node { peer_urls })).collect();
        match self.raft.initialize(initial_members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(StartError::Founders(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(StartError::Stopped),
        }
    }
}
