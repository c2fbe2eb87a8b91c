//! Starts openraft with etcd's settings, and founds the cluster.

use crate::config::Config;
use crate::identity::Identity;
use crate::server::consensus::standing::Standing;
use crate::server::consensus::view::{Glance, view_of};
use crate::server::consensus::waiters::Waiters;
use crate::server::consensus::{Consensus, Times};
use crate::server::turnover::Turnover;
use openraft::SnapshotPolicy;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use rusd_network::{Factory, Links, Raft};
use rusd_storage::raft::types::Node;
use rusd_storage::raft::{LogStore, StateMachine};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Why consensus can't start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// openraft refuses the times.
    #[error("impossible heartbeat interval or election timeout: {0}")]
    Config(String),
    /// The stored log and state can't be continued.
    #[error("can't continue the Raft log: {0}")]
    Storage(String),
    /// This member is not among the founders.
    #[error("can't found the cluster: {0}")]
    Founders(String),
    /// openraft has ended.
    #[error("consensus has stopped")]
    Stopped,
}

/// Translates etcd's flags. With etcd's election timeout E, a follower campaigns in [E, 1.5 E)
/// after it last heard its leader: openraft waits for `election_timeout_max`, and then for a random
/// time between the two bounds.
fn raft_config(config: &Config) -> Result<openraft::Config, StartError> {
    let heartbeat = config.heartbeat_interval.as_millis() as u64;
    let election = config.election_timeout.as_millis() as u64;
    let shortest = (election / 4).max(heartbeat + 1);
    let longest = (election * 3 / 4).max(shortest + 1);
    openraft::Config {
        cluster_name: "rusd".into(),
        heartbeat_interval: heartbeat,
        election_timeout_min: shortest,
        election_timeout_max: longest,
        enable_pre_vote: Some(config.pre_vote),
        enable_elect: config.early_election,
        quorum_loss_probe_interval: Some(2 * longest),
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
    /// Starts openraft on the current runtime, where it stays. [`Self::follow`] and
    /// [`Self::look_for_leader`] must run as long as it does.
    ///
    /// # Errors
    /// The configuration is impossible, or the store can't be continued.
    pub async fn start(
        config: &Config,
        identity: &Identity,
        log_store: LogStore,
        state_machine: StateMachine,
        waiters: Arc<Waiters>,
        links: Arc<Links>,
    ) -> Result<Arc<Self>, StartError> {
        let raft_config = raft_config(config)?;
        let lease = Duration::from_millis(raft_config.election_timeout_max);
        let times = Times { lease, heartbeat: config.heartbeat_interval };
        let (vote, sole) = (log_store.vote_cell(), log_store.sole_member());
        let raft = Raft::new(identity.member_id, Arc::new(raft_config), Factory::new(links.clone()), log_store, state_machine);
        let raft = raft.await.map_err(|error| StartError::Storage(error.to_string()))?;
        let first = view_of(&raft.server_metrics().borrow_watched(), Instant::now());
        let leader = watch::Sender::new(first.leader);
        let turnover = Turnover::new(leader.subscribe(), waiters.watch_applied_term());
        let consensus = Arc::new(Self {
            data: raft.data_metrics(),
            raft,
            member_id: identity.member_id,
            waiters,
            vote,
            sole,
            contact: Arc::default(),
            links,
            standing: Standing::default(),
            view: watch::Sender::new(first),
            glance: Glance::default(),
            leader,
            turnover,
            leader_changes: AtomicU64::new(0),
            has_led: AtomicBool::new(false),
            failed: watch::Sender::new(None),
            times,
            stop: CancellationToken::new(),
        });
        consensus.glance.take(&first);
        consensus.standing.by_raft(first.learner);
        if !config.early_election {
            // A member that is alone has nobody to listen for.
            let wait = if first.single_voter { Duration::ZERO } else { config.election_timeout };
            tokio::spawn(consensus.clone().elect_after(wait));
        }
        Ok(consensus)
    }

    /// Lets this member call elections from then on.
    async fn elect_after(self: Arc<Self>, wait: Duration) {
        tokio::time::sleep(wait).await;
        self.raft.runtime_config().elect(true);
    }

    /// Founds the cluster. The founder with the smallest id does so at once, the others only if
    /// nobody has after an election timeout, which makes split votes rarer. All founders must be
    /// given the same `founders`. The call is repeated after a crash while log and vote are empty;
    /// otherwise it does nothing.
    ///
    /// # Errors
    /// This member is no founder, or openraft has stopped.
    pub async fn initialize(&self, founders: BTreeMap<u64, Vec<String>>) -> Result<(), StartError> {
        if founders.keys().next() != Some(&self.member_id) {
            let mut leader = self.watch_leader();
            let _ = tokio::time::timeout(self.times.lease, leader.wait_for(|leader| *leader != 0)).await;
        }
        if self.raft.is_initialized().await.map_err(|_| StartError::Stopped)? {
            return Ok(());
        }
        let founders: BTreeMap<u64, Node> = founders.into_iter().map(|(id, peer_urls)| (id, Node { peer_urls })).collect();
        match self.raft.initialize(founders).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(StartError::Founders(error.to_string())),
            Err(RaftError::Fatal(_)) => Err(StartError::Stopped),
        }
    }
}
