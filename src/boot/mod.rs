//! Member lifecycle: startup from the flags to serving clients, and shutdown from a signal to exit.
//!
//! ```text
//! bind all ports -> take over etcd's data, if any -> determine the identity (bootstrap)
//!   -> open the store, start Raft, serve peers, start all tasks (assemble) -> serve metrics
//!   -> apply the known commits, wait for a leader -> publish -> serve clients
//! SIGTERM -> stop accepting, transfer leadership, drain requests -> close the store -> exit 0
//! removed from the cluster -> log it, mark the data dir -> the same, without leader transfer
//! ```
//!
//! While requests drain, this member keeps running all that they need: watches receive other
//! members' writes, leases are renewed and expire, and the metrics ports respond. A client doesn't
//! fail over as long as its connection is open.
//!
//! There are two runtimes, so that a client's big LIST never delays a heartbeat. "consensus" runs
//! Raft, the peer service and the waiting in this file; "front" serves clients.

mod alone;
mod anew;
mod arenas;
mod assemble;
mod found;
mod handover;
mod leave;
mod listening;
mod memory;
pub mod notify;
mod patience;
mod ports;
mod replace;
mod results;
mod secure;
mod signals;
mod tasks;

use crate::access::TokensError;
use crate::backup::takeover::{Ready, TakeOverError};
use crate::config::Config;
use crate::grpc::Api;
use crate::identity::bootstrap::{self, BootstrapError};
use crate::identity::fenced;
use crate::names::ETCD_VERSION;
use crate::names::FOR_PEOPLE;
use crate::server::Server;
use crate::server::consensus::{StartError, reach};
use crate::server::duties::corruption;
use crate::server::duties::publish::{self, PublishError};
use crate::spans::Spans;
pub use assemble::join;
use assemble::{Beginning, Store, assemble};
use leave::leave;
use listening::Listening;
use patience::{Part, Patience};
pub use ports::{PortError, Ports};
pub use results::Results;
use rusd_network::membership::Expulsion;
use rusd_storage::StorageError;
use rusd_storage::types::LogPosition;
use rusd_transport::Port;
pub use secure::{SecureError, Secured};
use signals::Signals;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

/// Minimum number of threads that serve clients. Otherwise there is one per available core.
const FRONT_THREADS_MIN: usize = 2;
/// Number of threads that run Raft and serve peers.
const CONSENSUS_THREADS: usize = 2;
/// How long open requests may continue at shutdown; watches never finish by themselves.
const DRAIN: Duration = Duration::from_secs(3);
/// How long open requests may continue on a removed member.
const DRAIN_REMOVED: Duration = Duration::from_millis(500);
/// etcd releases its database lock some time before it closes its last port.
const REPLACED: Duration = Duration::from_secs(10);
/// How long startup waits for the cluster version.
const VERSION_PATIENCE: Duration = Duration::from_millis(500);
/// Polling interval for conditions that have no notification.
const POLL: Duration = Duration::from_millis(10);

/// Why a member can't start or can't continue.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum BootError {
    #[error(transparent)]
    Secure(#[from] SecureError),
    #[error(transparent)]
    Port(#[from] PortError),
    #[error(transparent)]
    Tokens(#[from] TokensError),
    #[error(transparent)]
    TakeOver(#[from] TakeOverError),
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Publish(#[from] PublishError),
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
    #[error("this member has adopted a new member id, but failed to restart itself; start it again ({0})")]
    BeginsAnew(String),
    #[error("{}", crate::identity::bootstrap::corrupt(*.0))]
    Inconsistent(u64),
    #[error("{}", crate::identity::bootstrap::wiped(*.0))]
    Wiped(u64),
    #[error("{}", crate::identity::bootstrap::other_history(*.member, .others))]
    OtherHistory { member: u64, others: String },
    #[error("{}. Reported by member {peer:x}", crate::identity::bootstrap::split_brain(*.member))]
    SplitBrain { member: u64, peer: u64 },
    #[error("{0} already belongs to a cluster, so this member does not bootstrap one; start it again to add it there")]
    NotAFounder(String),
    #[error("{}. Evidence: {known}", crate::identity::bootstrap::set_back(*.member))]
    SetBack { member: u64, known: String },
    #[error("{}", crate::identity::bootstrap::contradicted(*.member, *.index))]
    Contradicted { member: u64, index: u64 },
}

/// Runs a member until a signal stops it (`Ok`) or it fails.
pub fn run(config: Config) -> Result<(), BootError> {
    let config = Arc::new(config);
    if config.lock_memory
        && let Err(error) = memory::lock()
    {
        tracing::warn!(%error, "--memory-mlock: failed to lock the memory; it may be swapped to disk");
    }
    let secured = Secured::new(&config)?;
    let ready = if config.take_over { replace::wait(&config)? } else { None };
    if config.socket_reuse_port {
        handover::wait(&config);
    }
    let bind_timeout = if ready.is_some() { REPLACED } else { Duration::ZERO };
    let ports = bind(&config, &secured, bind_timeout)?;
    let cores = std::thread::available_parallelism().map_or(FRONT_THREADS_MIN, usize::from);
    let front = runtime("front", cores.max(FRONT_THREADS_MIN))?;
    let consensus = runtime("consensus", CONSENSUS_THREADS)?;
    let result = consensus.block_on(async {
        let signals = Signals::listen()?;
        tokio::select! {
            result = live(config, ports, secured, ready, front.handle().clone(), &signals) => result,
            () = out_of_patience(&signals) => {
                tracing::warn!("shutdown timed out, exiting; acknowledged writes are safe in the log");
                Ok(())
            }
        }
    });
    // Blocking reads that still run belong to disconnected clients, so don't wait for them.
    front.shutdown_background();
    consensus.shutdown_background();
    if matches!(result, Err(BootError::BeginsAnew(_))) { Err(anew::begin()) } else { result }
}

/// Binds all ports, retrying for `timeout`.
fn bind(config: &Config, secured: &Secured, timeout: Duration) -> Result<Ports, PortError> {
    let began = std::time::Instant::now();
    loop {
        match Ports::bind(config, secured) {
            Err(_) if began.elapsed() < timeout => std::thread::sleep(POLL),
            bound => return bound,
        }
    }
}

fn runtime(name: &'static str, threads: usize) -> Result<Runtime, BootError> {
    let arenas = arenas::Arenas::for_threads(threads);
    let mut builder = Builder::new_multi_thread();
    builder
        .worker_threads(threads)
        .thread_name(name)
        .on_thread_start(move || arenas.enter())
        .enable_all()
        .build()
        .map_err(BootError::Threads)
}

/// Returns a token that SIGTERM and SIGINT cancel. It is for proxies, which are stateless: a second
/// signal exits at once.
///
/// # Errors
/// The signal handlers can't be installed.
pub fn stop_signal() -> Result<CancellationToken, BootError> {
    let Signals { stop, hurry, .. } = Signals::listen()?;
    tokio::spawn(async move {
        hurry.cancelled().await;
        std::process::exit(0)
    });
    Ok(stop)
}

/// Resolves when the process must exit unconditionally. A hanging disk, or a startup that waits for
/// peers, must not block the exit.
async fn out_of_patience(signals: &Signals) {
    signals.stop.cancelled().await;
    let hurried = async {
        signals.hurry.cancelled().await;
        tokio::time::sleep(leave::PATIENCE).await;
    };
    let _ = tokio::time::timeout(DRAIN * 3, hurried).await;
}

async fn live(
    config: Arc<Config>,
    ports: Ports,
    secured: Secured,
    ready: Option<Ready>,
    front: tokio::runtime::Handle,
    signals: &Signals,
) -> Result<(), BootError> {
    let stop = &signals.stop;
    let Ports { peer, client, client_http, metrics } = ports;
    config.announce(ETCD_VERSION);
    let spans = trace(&config, &front)?;
    let patience = Patience::new(config.clone(), secured.dialer.clone());
    let begin = async {
        if let Some(ready) = ready {
            return Ok(Beginning { stored: ready.stored.clone(), store: Store::Taken(Box::new(ready)) });
        }
        patience.during(Part::TakingOver, take_over(&config)).await?;
        let store = Store::Directory(bootstrap::member_dir(&config));
        let stored = patience.during(Part::Identity, bootstrap::identify(&config, &secured.dialer)).await?;
        Ok::<_, BootError>(Beginning { stored, store })
    };
    let Some(beginning) = stop.run_until_cancelled(begin).await.transpose()? else { return Ok(()) };
    let end = CancellationToken::new();
    let (api, committed) =
        match patience.during(Part::Opening, assemble(config, beginning, peer, secured, &front, (stop, &end), &patience)).await {
            Err(BootError::Stopped) => return Ok(()),
            assembled => assembled?,
        };
    let server = api.server.clone();
    let listening = Listening::new(front, Api { spans: spans.clone(), ..api }, end);
    listening.serve_metrics(metrics)?;
    let ended = tokio::select! {
        result = serve_clients(&listening, committed, (client, client_http), stop, &patience) => result,
        error = failure(&server) => Err(error),
    };
    let result = match ended {
        Err(BootError::Removed) => {
            let is_untouched = anew::is_untouched(&server).await;
            let begins_anew = is_untouched && anew::takes_place(&server).await;
            if !begins_anew {
                // The messages are etcd's. Removal is not a failure, so the exit code is 0.
                tracing::warn!(error = %BootError::Removed, "server error");
                tracing::warn!(advice = bootstrap::COME_BACK, "data-dir used by this member must be removed");
            }
            if !is_untouched {
                bootstrap::mark_removed(&server.engine.directory());
            }
            leave(&listening, false, DRAIN_REMOVED, signals).await;
            if begins_anew { Err(BootError::BeginsAnew(String::new())) } else { Ok(()) }
        }
        Err(error) => {
            tracing::error!(%error, "this member leaves service");
            if server.consensus.links().expelled.is_set() {
                // It must neither vote nor campaign while requests drain.
                server.consensus.shutdown().await;
            }
            if let BootError::SetBack { member, .. } = error {
                bootstrap::mark_set_back(&server.engine.directory(), member);
            }
            if matches!(error, BootError::SplitBrain { .. }) {
                fenced::mark(&server.engine.directory(), &error.to_string());
            }
            leave(&listening, false, DRAIN, signals).await;
            Err(error)
        }
        Ok(()) => {
            leave(&listening, true, DRAIN * 2, signals).await;
            Ok(())
        }
    };
    if let Some(spans) = spans {
        let _ = tokio::task::spawn_blocking(move || spans.close()).await;
    }
    result
}

/// Sets up distributed tracing, if it is enabled. Spans are exported on the client runtime.
fn trace(config: &Config, front: &tokio::runtime::Handle) -> Result<Option<Arc<Spans>>, BootError> {
    let Some(wanted) = &config.tracing else { return Ok(None) };
    let _entered = front.enter();
    let spans = Spans::new(wanted)?;
    tracing::info!(address = wanted.address, sampled = wanted.sampled, "distributed tracing setup enabled");
    Ok(Some(Arc::new(spans)))
}

/// Converts an etcd data dir to rusd's format. If interrupted, the next start begins again.
async fn take_over(config: &Config) -> Result<(), BootError> {
    replace::clean_up(config);
    let place = replace::place(config);
    let taken = tokio::task::spawn_blocking(move || place.run()).await;
    taken.map_err(|error| BootError::Threads(std::io::Error::other(error)))??;
    Ok(())
}

/// Serves clients until `stop`, once this member has applied what was `committed` before it
/// started, and is published.
async fn serve_clients(
    listening: &Listening,
    committed: Option<LogPosition>,
    (client, client_http): (Vec<Port>, Vec<Port>),
    stop: &CancellationToken,
    patience: &Patience,
) -> Result<(), BootError> {
    let server = &listening.api.server;
    let mut ports = Some((client, client_http));
    let mut open_ports = || ports.take().map_or(Ok(()), |(client, client_http)| listening.serve_clients(client, client_http));
    // A pod's readiness probe keeps clients away. The pod may have the last copy of the data, which
    // serializable reads and `snapshot save` can get without a quorum.
    let without_quorum = async {
        if server.config.is_orchestrated && committed.is_some() && !server.config.initial_corrupt_check {
            tokio::time::sleep(server.consensus.timeouts().stall).await;
            wait_for(|| server.state.applied() >= committed && server.consensus.status().leader == 0).await;
            open_ports()?;
        }
        std::future::pending().await
    };
    let is_ready = tokio::select! {
        is_ready = get_ready(server, committed, stop, patience) => is_ready,
        failed = without_quorum => failed,
    };
    if is_ready? {
        open_ports()?;
        tracing::info!("ready to serve client requests");
        greet(&server.config);
        notify::ready();
        stop.cancelled().await;
    }
    Ok(())
}

/// Catches up, and publishes this member. Returns false if it is stopped first.
async fn get_ready(
    server: &Arc<Server>,
    committed: Option<LogPosition>,
    stop: &CancellationToken,
    patience: &Patience,
) -> Result<bool, BootError> {
    let caught_up = async {
        // No client may see a state older than a write that this member has acknowledged.
        wait_for(|| server.state.applied() >= committed).await;
        wait_for(|| server.consensus.status().leader != 0).await;
    };
    if stop.run_until_cancelled(patience.during(Part::CatchingUp, caught_up)).await.is_none() {
        return Ok(false);
    }
    // Only a restart has anything to compare.
    if server.config.initial_corrupt_check && committed.is_some() {
        match stop.run_until_cancelled(corruption::initial_is_fine(server)).await {
            None => return Ok(false),
            Some(false) => return Err(BootError::Inconsistent(server.identity.member_id)),
            Some(true) => {}
        }
    }
    match patience.during(Part::Publishing, publish::publish(server, stop)).await {
        Err(PublishError::Stopped) => return Ok(false),
        Err(PublishError::Wiped) => return Err(BootError::Wiped(server.identity.member_id)),
        published => published?,
    }
    tracing::info!(local_member_id = %format_args!("{:x}", server.identity.member_id), cluster_id = %format_args!("{:x}", server.identity.cluster_id),
        "published local member to cluster through raft");
    // The leader of a new cluster decides the cluster version at once, and some clients check it.
    let _ = tokio::time::timeout(VERSION_PATIENCE, wait_for(|| !server.state.cluster_version().is_empty())).await;
    Ok(true)
}

async fn wait_for(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL).await;
    }
}

/// Resolves when this member must stop serving: its store or openraft has failed, or it is fenced.
async fn failure(server: &Server) -> BootError {
    let (mut store, mut raft, mut expelled) =
        (server.engine.failure(), server.consensus.failure(), server.consensus.links().expelled.watch());
    tokio::select! {
        Ok(error) = store.wait_for(Option::is_some) => error.clone().map_or(BootError::ConsensusStopped(String::new()), BootError::Storage),
        Ok(error) = raft.wait_for(Option::is_some) => BootError::ConsensusStopped(error.clone().unwrap_or_default()),
        Ok(why) = expelled.wait_for(Option::is_some) => expulsion(server, why.as_ref()),
        else => BootError::ConsensusStopped("its tasks are gone".into()),
    }
}

/// Converts the reason for fencing to an error.
fn expulsion(server: &Server, why: Option<&Expulsion>) -> BootError {
    let member = server.identity.member_id;
    match why {
        Some(Expulsion::Wiped) => BootError::Wiped(member),
        Some(Expulsion::OtherHistory(others)) => {
            let members = server.state.members();
            let name = |id: &u64| members.iter().find(|record| record.id == *id).map_or("", |record| &record.name);
            let others = others.iter().map(|id| format!("{} ({id:x})", name(id))).collect::<Vec<_>>().join(", ");
            BootError::OtherHistory { member, others }
        }
        Some(Expulsion::SplitBrain(peer)) => BootError::SplitBrain { member, peer: *peer },
        Some(Expulsion::NotAFounder(peer)) => BootError::NotAFounder(reach::name(server, *peer)),
        Some(Expulsion::SetBack(known)) => BootError::SetBack { member, known: known.clone() },
        // Counted as in etcd.
        Some(Expulsion::Contradicted(committed)) => BootError::Contradicted { member, index: committed.index + 1 },
        Some(Expulsion::Removed) | None => BootError::Removed,
    }
}

/// Logs the client URLs and the data dir for the operator, as the last line of startup.
fn greet(config: &Config) {
    let urls: Vec<&str> = config.listen_client_urls.iter().map(|url| url.as_str().trim_end_matches('/')).collect();
    let data_dir = std::path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    tracing::info!(target: FOR_PEOPLE, "clients are served at {}; the data is in {}", urls.join(" and "), data_dir.display());
}
