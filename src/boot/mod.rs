//! Member lifecycle: startup from the flags to serving clients, and shutdown. The binary
//! (`process.rs`) and [`crate::Member`] share it.
//!
//! ```text
//! bind all ports, answer probes -> take over etcd's data, if any -> determine the identity
//!   -> open the store, start Raft, serve peers, start all tasks (assemble) -> serve metrics
//!   -> apply the known commits, wait for a leader -> publish -> serve clients
//! a request -> stop accepting, transfer leadership, drain requests -> close the store
//! removed from the cluster -> log it, mark the data dir -> the same, without leader transfer
//! ```
//!
//! While requests drain, this member keeps running all that they need: watches receive other
//! members' writes, leases are renewed and expire, and the metrics ports respond. A client doesn't
//! fail over as long as its connection is open.
//!
//! There are two runtimes, so that a client's big LIST never delays a heartbeat. "consensus" runs
//! Raft, the peer service and the waiting in this file; "front" serves clients.

mod assemble;
mod deletion_wait;
mod first_login;
mod force_new_cluster;
mod listeners;
mod live_takeover;
mod lock_wait;
mod new_cluster;
mod preflight;
mod process;
mod rejoin;
mod results;
mod shutdown;
mod signals;
mod startup_progress;
mod takeover_quorum;
mod tasks;
#[cfg(feature = "cli")]
mod waiting_pod;

#[cfg(feature = "cli")]
pub(crate) use process::reexec;

pub use assemble::start_consensus;
use assemble::{InitialState, StoreSource, assemble};
use listeners::{Listeners, WaitingPort};
use preflight::own_data::OwnData;
use preflight::rollout;
pub use preflight::{CheckError, check_takeover};
pub use process::{run, run_with, stop_signal};
pub use results::ResultDispatcher;
use rusd_backup::continuous::{Archive, ArchiveError};
use rusd_canary::{Canary, CanaryError};
use rusd_config::Config;
use rusd_config::names::ETCD_VERSION;
use rusd_config::names::HUMAN_LOG_TARGET;
use rusd_frontend::grpc::Api;
use rusd_frontend::http::serve::ConnKind;
pub use rusd_frontend::{PortError, Ports, TlsSetup, TlsSetupError, notify};
use rusd_identity::bootstrap::{self, BootstrapError};
use rusd_identity::{drop_in, fenced, ignored_flags};
use rusd_logging::spans::Spans;
use rusd_migration::takeover::{PreparedTakeover, TakeOver, TakeOverError};
use rusd_network::MembershipView;
use rusd_network::membership::{FencingReason, Standing};
use rusd_server::Server;
use rusd_server::access::TokensError;
use rusd_server::background::corruption;
use rusd_server::background::publish::{self, PublishError};
use rusd_server::consensus::{StartError, peer_diagnosis};
use rusd_server::incarnation;
use rusd_server::repair::Condition;
use rusd_storage::StorageError;
use rusd_storage::layout;
use rusd_storage::types::LogPosition;
use rusd_transport::{Dialer, Port};
use shutdown::shut_down;
use startup_progress::{StartupPhase, StartupProgress};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;
#[cfg(feature = "cli")]
pub(crate) use waiting_pod::WaitingPod;

/// Minimum number of threads that serve clients.
pub(crate) const MIN_FRONT_THREADS: usize = 2;
/// Number of threads that run Raft and serve peers.
const CONSENSUS_THREADS: usize = 2;
/// How long open requests may continue at shutdown; watches never finish by themselves.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long open requests may continue on a removed member.
const REMOVED_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// How long startup waits for the cluster version.
const CLUSTER_VERSION_TIMEOUT: Duration = Duration::from_millis(500);
/// Polling interval for conditions that have no notification.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Why a member can't start or can't continue.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum BootError {
    /// The audit log is not writable.
    #[error("--rusd-audit-log: cannot open {0}: {1}")]
    AuditLog(String, std::io::Error),
    #[error(transparent)]
    Secure(#[from] TlsSetupError),
    #[error(transparent)]
    Port(#[from] PortError),
    #[error(transparent)]
    Tokens(#[from] TokensError),
    #[error(transparent)]
    TakeOver(#[from] TakeOverError),
    #[error("takeover refused, keep etcd running: {0}")]
    Preflight(CheckError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Canary(#[from] CanaryError),
    #[error("--rusd-backup-to: {0}")]
    Backup(#[from] ArchiveError),
    #[error("--distributed-tracing-address: {0}")]
    Spans(#[from] opentelemetry_otlp::ExporterBuildError),
    #[error("can't start threads: {0}")]
    Threads(std::io::Error),
    #[error("the member was stopped during startup")]
    Stopped,
    #[error("can't use a bound port: {0}")]
    Listener(std::io::Error),
    #[error("can't install signal handlers: {0}")]
    Signals(std::io::Error),
    #[error(transparent)]
    Consensus(#[from] StartError),
    #[error("consensus has stopped: {0}")]
    ConsensusStopped(String),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error(
        "this member has adopted a new member id, but failed to restart itself; start it again \
         ({0})"
    )]
    Rejoin(String),
    #[error("{}", rusd_identity::bootstrap::corrupt(*.0))]
    Inconsistent(u64),
    #[error("{}", rusd_identity::bootstrap::wiped(*.0))]
    Wiped(u64),
    #[error("{}", rusd_identity::bootstrap::other_incarnation(*.member, .others))]
    OtherIncarnation { member: u64, others: String },
    #[error("{}. Reported by member {peer:x}", rusd_identity::bootstrap::split_brain(*.member))]
    SplitBrain { member: u64, peer: u64 },
    #[error(
        "{0} already belongs to a cluster, so this member does not bootstrap one; start it \
         again to add it there"
    )]
    ClusterExists(String),
    #[error("{}. Evidence: {evidence}", rusd_identity::bootstrap::rolled_back(*.member))]
    RolledBack { member: u64, evidence: String },
    #[error("{}", rusd_identity::bootstrap::diverged(*.member, *.index))]
    Diverged { member: u64, index: u64 },
}

/// Asks a member to shut down.
#[derive(Clone, Debug, Default)]
pub(crate) struct StopRequest {
    /// Shut down gracefully.
    pub stop: CancellationToken,
    /// While shutting down, wait for neither clients nor peers.
    pub force: CancellationToken,
}

/// The owner of a member: the binary (`process.rs`) or a [`crate::Member`].
pub(crate) struct Owner<'a> {
    pub request: StopRequest,
    /// Whether the system has just chosen the peer port, so that no former peer can know it.
    pub has_new_address: bool,
    /// Called once clients are served.
    pub on_ready: &'a dyn Fn(&Server),
}

/// Why a member that has not failed has stopped.
pub(crate) enum Exit {
    /// On request, with the result of closing the store.
    Stopped(Result<(), StorageError>),
    /// On request, but the steps of the shutdown were cut short.
    TimedOut,
    Removed,
    /// It has adopted a new member id, and must be started again.
    Rejoin,
}

/// Checks all that can be checked before a port is bound.
pub(crate) fn prepare(config: &Config) -> Result<TlsSetup, BootError> {
    rusd_identity::canary::check_directory(config).map_err(CanaryError::from)?;
    let secured = TlsSetup::new(config)?;
    if let Some(audit) = &config.audit {
        rusd_logging::AuditFile::prepare(audit)
            .map_err(|error| BootError::AuditLog(audit.path.clone(), error))?;
    }
    if let Some(backup) = &config.backups.continuous {
        Archive::check_settings(&backup.access)?;
        // On a later start, a missing directory may be a volume that is not mounted.
        if rusd_server::continuous::saved_hold(&config.data_dir.join(layout::MEMBER)).is_none() {
            Archive::create_directory(&backup.access);
        }
    }
    Ok(secured)
}

/// A member's runtimes. Dropping them drops every task and joins every thread.
pub(crate) struct Runtimes {
    front: Runtime,
    consensus: Runtime,
}

impl Runtimes {
    /// Thread names begin with `prefix`.
    pub fn new(prefix: &str, front_threads: usize) -> Result<Self, BootError> {
        Ok(Self {
            front: runtime(format!("{prefix}front"), front_threads)?,
            consensus: runtime(format!("{prefix}consensus"), CONSENSUS_THREADS)?,
        })
    }

    /// Runs the member, and blocks until it has stopped.
    pub fn run(
        &self,
        config: Config,
        ports: Ports,
        secured: TlsSetup,
        ready: Option<PreparedTakeover>,
        owner: &Owner<'_>,
    ) -> Result<Exit, BootError> {
        let front = self.front.handle().clone();
        let deadline = shutdown::deadline(&owner.request, config.is_embedded);
        self.consensus.block_on(async {
            tokio::select! {
                exit = run_member(Arc::new(config), ports, secured, ready, front, owner) => exit,
                () = deadline => {
                    tracing::warn!(
                        "shutdown timed out, exiting; acknowledged writes are safe in the log. The \
                         next start needs the journal's files"
                    );
                    Ok(Exit::TimedOut)
                }
            }
        })
    }
}

fn runtime(name: String, threads: usize) -> Result<Runtime, BootError> {
    let arenas = rusd_sys::heap::Arenas::for_threads(threads);
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(threads)
        .thread_name(name)
        .on_thread_start(move || arenas.enter())
        .enable_all()
        .build()
        .map_err(BootError::Threads)
}

async fn run_member(
    config: Arc<Config>,
    ports: Ports,
    secured: TlsSetup,
    ready: Option<PreparedTakeover>,
    front: tokio::runtime::Handle,
    owner: &Owner<'_>,
) -> Result<Exit, BootError> {
    let request = &owner.request;
    let stop = &request.stop;
    let Ports { peer, client, client_http, metrics } = ports;
    config.log_effective(ETCD_VERSION);
    let spans = init_tracing(&config, &front)?;
    let progress = StartupProgress::new(config.clone(), secured.dialer.clone());
    let waiting = |ports, kind| WaitingPort::open_all(ports, kind, &progress.probes, &front);
    let metrics = waiting(metrics, ConnKind::Other)?;
    let ports = (waiting(client, ConnKind::Client)?, waiting(client_http, ConnKind::Client)?);
    let begin = async {
        if let Some(mut ready) = ready {
            ready.database_note = drop_in::note_of(&config);
            return Ok(InitialState {
                stored: ready.stored.clone(),
                store: StoreSource::TakenOver(Box::new(ready)),
            });
        }
        rusd_server::repair::finish_replacement(&config)?;
        let taking_over = take_over(&config, &secured.dialer, &peer, &progress);
        progress.during(StartupPhase::TakingOver, taking_over).await?;
        let store = StoreSource::Directory(bootstrap::member_dir(&config));
        let stored = progress
            .during(StartupPhase::Identity, assemble::identify(&config, &secured.dialer, &progress))
            .await?;
        Ok::<_, BootError>(InitialState { stored, store })
    };
    let Some(initial_state) = stop.run_until_cancelled(begin).await.transpose()? else {
        return Ok(Exit::Stopped(Ok(())));
    };
    let end = CancellationToken::new();
    let (api, committed, canary) = match progress
        .during(
            StartupPhase::Opening,
            assemble(config, initial_state, peer, secured, &front, (owner, &end), &progress),
        )
        .await
    {
        Err(BootError::Stopped) => return Ok(Exit::Stopped(Ok(()))),
        assembled => assembled?,
    };
    let server = api.server.clone();
    let listeners = Listeners::new(front, Api { spans: spans.clone(), ..api }, end);
    listeners.serve_metrics(metrics, &progress.probes);
    let canary = canary.as_deref();
    let ended = tokio::select! {
        result = serve_clients(&listeners, committed, canary, ports, owner, &progress) => result,
        error = failure(&server) => Err(error),
        Some(error) = async { Some(canary?.failure().await) } => Err(error.into()),
    };
    let result = match ended {
        Err(BootError::Removed) => {
            let is_untouched = canary.is_none() && rejoin::is_untouched(&server).await;
            let rejoins = is_untouched && rejoin::adopt_replacement_id(&server).await;
            if !rejoins {
                // The message is etcd's.
                tracing::warn!(
                    error = %BootError::Removed,
                    advice = canary.is_none().then_some(bootstrap::REJOIN_ADVICE),
                    "server error"
                );
            }
            if !is_untouched {
                bootstrap::mark_removed(&server.engine.directory());
                report_kept_data(&server);
            }
            shut_down(&listeners, false, REMOVED_DRAIN_TIMEOUT, request).await?;
            Ok(if rejoins { Exit::Rejoin } else { Exit::Removed })
        }
        Err(error) => {
            tracing::error!(%error, "this member leaves service");
            if server.consensus.links().fenced.is_set() {
                // It must neither vote nor campaign while requests drain.
                server.consensus.shutdown().await;
            }
            if let BootError::RolledBack { member, .. } = error {
                bootstrap::mark_rolled_back(&server.engine.directory(), member);
            }
            if matches!(error, BootError::SplitBrain { .. }) {
                fenced::mark(&server.engine.directory(), &error.to_string());
            }
            if server.consensus.links().fenced.is_set()
                || matches!(error, BootError::Inconsistent(_))
            {
                report_kept_data(&server);
            }
            shut_down(&listeners, false, DRAIN_TIMEOUT, request).await?;
            Err(error)
        }
        Ok(()) => Ok(Exit::Stopped(shut_down(&listeners, true, DRAIN_TIMEOUT * 2, request).await)),
    };
    if let Some(spans) = spans {
        let _ = tokio::task::spawn_blocking(move || spans.close()).await;
    }
    result
}

/// Tells the operator how new the data of a member is that leaves its cluster.
fn report_kept_data(server: &Server) {
    // After a kill, a young member may have acknowledged entries that it has not applied again.
    if server.state.applied().is_some() || server.consensus.vote().get().is_some() {
        bootstrap::report_kept_data(&server.config, server.state.store().revision());
    }
}

/// Sets up distributed tracing, if it is enabled. Spans are exported on the client runtime.
fn init_tracing(
    config: &Config,
    front: &tokio::runtime::Handle,
) -> Result<Option<Arc<Spans>>, BootError> {
    let Some(wanted) = &config.tracing else { return Ok(None) };
    let _entered = front.enter();
    let spans = Spans::new(wanted)?;
    tracing::info!(
        address = wanted.address,
        sampled = wanted.sampling_ratio,
        "distributed tracing setup enabled"
    );
    Ok(Some(Arc::new(spans)))
}

/// Converts an etcd data dir to rusd's format. If interrupted, the next start begins again.
async fn take_over(
    config: &Config,
    dialer: &Dialer,
    peer: &[Port],
    progress: &StartupProgress,
) -> Result<(), BootError> {
    if config.canary {
        return Ok(());
    }
    live_takeover::clean_up(config);
    let panicked = |error| BootError::Threads(std::io::Error::other(error));
    let place = TakeOver::new(config);
    let prepared =
        tokio::task::spawn_blocking(move || place.prepare()).await.map_err(panicked)??;
    let Some(mut prepared) = prepared else { return Ok(()) };
    prepared.database_note = drop_in::note_of(config);
    let mut waiting = WaitingTakeover { prepared: Some(prepared), place: TakeOver::new(config) };
    if let Some(prepared) = &waiting.prepared
        && !config.force_new_cluster
    {
        let own = OwnData::new(prepared.database().clone());
        if !config.drop_in {
            // An operator chooses the order of the hosts, and runs `rusd check-takeover`.
            own.passed.cancel();
        }
        let quorum =
            takeover_quorum::wait(&prepared.stored, &prepared.voters, &own, dialer, peer, progress);
        let checks = rollout::report_readiness(config, dialer, (prepared.survey(), &own), progress);
        tokio::select! {
            // The wait serves the peer port, which the checks expect.
            biased;
            result = quorum => result?,
            removed = checks, if config.drop_in => return Err(removed.into()),
        }
        progress.bootstrap_wait(None);
    }
    let prepared = waiting.prepared.take().expect("only this line takes it");
    let place = TakeOver::new(config);
    Ok(tokio::task::spawn_blocking(move || place.commit(prepared)).await.map_err(panicked)??)
}

/// Removes the imported copy if the member is stopped while it waits. etcd may return then, and
/// needs its volume as it was.
struct WaitingTakeover {
    prepared: Option<PreparedTakeover>,
    place: TakeOver,
}

impl Drop for WaitingTakeover {
    fn drop(&mut self) {
        if let Some(prepared) = self.prepared.take() {
            drop(prepared);
            self.place.abandon();
        }
    }
}

/// Serves clients until `stop`, once this member has applied what was `committed` before it
/// started, and is published.
async fn serve_clients(
    listeners: &Listeners,
    committed: Option<LogPosition>,
    canary: Option<&Canary>,
    (client, client_http): (Vec<WaitingPort>, Vec<WaitingPort>),
    owner: &Owner<'_>,
    progress: &StartupProgress,
) -> Result<(), BootError> {
    let server = &listeners.api.server;
    let stop = &owner.request.stop;
    let mut ports = Some((client, client_http));
    let mut open_ports = || {
        if let Some((client, client_http)) = ports.take() {
            progress.probes.finished.cancel();
            listeners.serve_clients(client, client_http);
        }
    };
    let announced = std::sync::Once::new();
    let announce = || {
        announced.call_once(|| {
            tracing::info!("ready to serve client requests");
            log_summary(&server.config);
            (owner.on_ready)(server);
        });
    };
    let before_ready = async {
        needs_ports_early(server, committed).await;
        if first_login::is_due(server) {
            tracing::warn!(
                "the client ports stay closed until a quorum has enabled authentication. To reach \
                 this member without one, start it without ETCD_ROOT_PASSWORD"
            );
        }
        wait_for(|| !first_login::is_due(server)).await;
        open_ports();
        if server.consensus.is_standby() {
            announce();
        }
        std::future::pending().await
    };
    let is_ready = tokio::select! {
        is_ready = get_ready(server, committed, canary, stop, progress) => is_ready,
        failed = before_ready => failed,
    };
    if is_ready? && stop.run_until_cancelled(first_login::set_up(&listeners.api)).await.is_some() {
        ignored_flags::warn(&server.config, server.identity.member_id, &server.state);
        open_ports();
        announce();
        stop.cancelled().await;
    }
    Ok(())
}

/// Resolves if an operator needs the client ports of a member that may never get ready.
async fn needs_ports_early(server: &Server, committed: Option<LogPosition>) {
    tokio::time::sleep(server.consensus.timeouts().stall).await;
    // A pod's readiness probe keeps clients away. The pod may have the last copy of the data, which
    // serializable reads and `snapshot save` can get without a quorum.
    let is_guarded = server.config.is_orchestrated
        && committed.is_some()
        && !server.config.initial_corrupt_check
        && incarnation::unfinished_restore(server).is_none();
    wait_for(|| {
        // A standby is needed most when its voters are lost.
        if server.consensus.is_standby() && server.roster.standing() == Standing::Joined {
            return server.state.applied() >= committed;
        }
        // A diverged member refuses snapshots, so it may not catch up before `accept-majority`.
        let is_needed = server.repair.condition() == Condition::Diverged
            || (is_guarded && server.consensus.status().leader == 0);
        is_needed && server.state.applied() >= committed
    })
    .await;
}

/// Catches up, and publishes this member. Returns false if it is stopped first.
async fn get_ready(
    server: &Arc<Server>,
    committed: Option<LogPosition>,
    canary: Option<&Canary>,
    stop: &CancellationToken,
    progress: &StartupProgress,
) -> Result<bool, BootError> {
    let caught_up = async {
        // No client may see a state older than a write that this member has acknowledged.
        wait_for(|| server.state.applied() >= committed).await;
        wait_for(|| server.consensus.status().leader != 0).await;
    };
    if stop
        .run_until_cancelled(progress.during(StartupPhase::CatchingUp, caught_up))
        .await
        .is_none()
    {
        return Ok(false);
    }
    if let Some(canary) = canary {
        let published = progress.during(StartupPhase::CatchingUp, canary.publish());
        return Ok(stop.run_until_cancelled(published).await.is_some());
    }
    // Only a restart has anything to compare.
    if server.config.initial_corrupt_check && committed.is_some() {
        match stop.run_until_cancelled(corruption::initial_check_passes(server)).await {
            None => return Ok(false),
            Some(false) => return Err(BootError::Inconsistent(server.identity.member_id)),
            Some(true) => {}
        }
    }
    match progress.during(StartupPhase::Publishing, publish::publish(server, stop)).await {
        Err(PublishError::Stopped) => return Ok(false),
        Err(PublishError::Wiped) => return Err(BootError::Wiped(server.identity.member_id)),
        published => published?,
    }
    if stop.run_until_cancelled(incarnation::finish_restore(server)).await.is_none() {
        return Ok(false);
    }
    let directory = server.engine.directory();
    let _ = tokio::task::spawn_blocking(move || bootstrap::mark_joined(&directory)).await;
    stop.run_until_cancelled(rusd_server::repair::await_first_comparison(server)).await;
    tracing::info!(local_member_id = %format_args!("{:x}", server.identity.member_id), cluster_id = %format_args!("{:x}", server.identity.cluster_id),
        "published local member to cluster through raft");
    // The leader of a new cluster decides the cluster version at once, and some clients check it.
    // A standby needs a moment to learn that it is current.
    let _ = tokio::time::timeout(
        CLUSTER_VERSION_TIMEOUT,
        wait_for(|| !server.state.cluster_version().is_empty() && !server.consensus.is_behind()),
    )
    .await;
    Ok(true)
}

async fn wait_for(condition: impl Fn() -> bool) {
    // A lone member waits only a few milliseconds.
    let mut delay = Duration::from_millis(1);
    while !condition() {
        tokio::time::sleep(delay).await;
        delay = POLL_INTERVAL.min(delay + Duration::from_millis(1));
    }
}

/// Resolves when this member must stop serving: its store or openraft has failed, or it is fenced.
async fn failure(server: &Server) -> BootError {
    let (mut store, mut raft, mut fencing) = (
        server.engine.failure(),
        server.consensus.failure(),
        server.consensus.links().fenced.watch(),
    );
    tokio::select! {
        // A failed store also stops Raft, and is the cause to report.
        biased;
        Ok(error) = store.wait_for(Option::is_some) => error.clone().map_or(BootError::ConsensusStopped(String::new()), BootError::Storage),
        Ok(reason) = fencing.wait_for(Option::is_some) => fencing_error(server, reason.as_ref()),
        Ok(error) = raft.wait_for(Option::is_some) => BootError::ConsensusStopped(error.clone().unwrap_or_default()),
        else => BootError::ConsensusStopped("its tasks are gone".into()),
    }
}

/// Converts the reason for fencing to an error.
fn fencing_error(server: &Server, reason: Option<&FencingReason>) -> BootError {
    let member = server.identity.member_id;
    match reason {
        Some(FencingReason::Wiped) => BootError::Wiped(member),
        Some(FencingReason::SplitBrain(peer)) => BootError::SplitBrain { member, peer: *peer },
        Some(FencingReason::ClusterExists(peer)) => {
            BootError::ClusterExists(peer_diagnosis::name(server, *peer))
        }
        Some(FencingReason::RolledBack(evidence)) => {
            BootError::RolledBack { member, evidence: evidence.clone() }
        }
        // Counted as in etcd.
        Some(FencingReason::Diverged(committed)) => {
            BootError::Diverged { member, index: committed.index + 1 }
        }
        Some(FencingReason::Removed) | None => BootError::Removed,
    }
}

/// Logs the client URLs and the data dir for the operator, as the last line of startup.
fn log_summary(config: &Config) {
    let urls: Vec<&str> =
        config.listen_client_urls.iter().map(|url| url.as_str().trim_end_matches('/')).collect();
    let data_dir =
        std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    tracing::info!(target: HUMAN_LOG_TARGET, "clients are served at {}; the data is in {}", urls.join(" and "), data_dir.display());
}
