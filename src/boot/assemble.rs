//! Wires up a member's components, in three stages.
//!
//! | stage | result |
//! |---|---|
//! | [`open`] | the store, and this member's identity |
//! | [`start_consensus`] | openraft, and every component that serves requests |
//! | the rest of [`assemble`] | the peer ports, and the tasks of `tasks.rs` |
//!
//! The order matters in five places, which are marked with these numbers:
//!
//! 1. **The old end of the log is known before the first entry is applied.** Auth tokens from
//!    entries up to there expired with the previous process, and must not become valid again.
//! 2. **After `--force-new-cluster` a member applies its own entry before it serves peers.** They
//!    don't know that they were removed, and might overwrite the entry.
//! 3. **Peers are served before anything waits for a quorum.** The others may wait for this member.
//! 4. **The watch dispatcher runs on the client runtime.** The tasks that it wakes run there too,
//!    and a thousand watchers must not delay a heartbeat.
//! 5. **Peers are served until the runtimes stop.** A leader transfer still needs them.

use super::listeners::{peer_router, serve_peers};
use super::results::ResultDispatcher;
use super::startup_progress::StartupProgress;
use super::{BootError, Owner, force_new_cluster, tasks};
use rand::Rng;
use rusd_canary::Canary;
use rusd_config::Config;
use rusd_frontend::TlsSetup;
use rusd_frontend::grpc::response_budget::ResponseBudget;
use rusd_frontend::grpc::{Api, Budgets};
use rusd_frontend::metrics::Metrics;
use rusd_identity::bootstrap::{self, BootstrapError};
use rusd_identity::departure::Departure;
use rusd_identity::{self as identity, StoredIdentity};
use rusd_logging as logging;
use rusd_migration::takeover::{PreparedTakeover, TakeOver};
use rusd_network::{Liveness, PeerLinks, PeerTable, Service};
use rusd_server::Server;
use rusd_server::access::{Access, Tokens};
use rusd_server::background::backups::BackupMetrics;
use rusd_server::background::corruption::LocalCorruption;
use rusd_server::consensus::waiters::Waiters;
use rusd_server::consensus::{Consensus, StartError};
use rusd_server::continuous::{is_copy, release_hold, saved_hold};
use rusd_server::leases::Leases;
use rusd_server::leases::leadership::RaftLeadership;
use rusd_server::leases::routing::LeaseRouter;
use rusd_server::limits::Limiter;
use rusd_server::members::Members;
use rusd_server::overview::PeerStatusCache;
use rusd_server::peers::{PeerHandler, RemoteLeases, StateRoster};
use rusd_server::repair::{Repair, StartupRepair};
use rusd_server::requests::RequestMetrics;
use rusd_server::requests::propose::Proposer;
use rusd_server::requests::quota::Quota;
use rusd_server::requests::read::ReadIndex;
use rusd_server::requests::version_gate::VersionGate;
use rusd_server::verdict::Verdict;
use rusd_storage::StorageError;
use rusd_storage::apply::State;
use rusd_storage::cluster::Origin;
use rusd_storage::layout;
use rusd_storage::raft::{self, OpenedStore, ResultSink};
use rusd_storage::types::LogPosition;
use rusd_storage::{engine, markers};
use rusd_transport::{Dialer, Port};
use rusd_watch::Hub;
use rusd_watch::history::StateHistory;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The member's identity, and the source of its state.
pub struct InitialState {
    /// Its ids and the initial members.
    pub stored: StoredIdentity,
    /// Its state and its log.
    pub store: StoreSource,
}

/// Where a store comes from.
pub enum StoreSource {
    /// This directory, which may not have a store yet.
    Directory(PathBuf),
    /// An etcd that has just exited.
    TakenOver(Box<PreparedTakeover>),
}

impl StoreSource {
    /// `forced` is this member's id if `--force-new-cluster` is set.
    fn open(
        self,
        options: raft::Options,
        results: Arc<dyn ResultSink>,
        forced: Option<u64>,
    ) -> Result<OpenedStore, BootError> {
        let chosen = options.engine.journal_dir.clone();
        let (opened, is_taken_over) = match self {
            Self::Directory(directory) => (open_in(&directory, options, results, forced)?, false),
            Self::TakenOver(ready) => (ready.open(results)?, true),
        };
        let is_chosen = chosen.is_some();
        bootstrap::record_wal_dir(&opened.engine.directory(), chosen.as_deref());
        opened.engine.check_space();
        if !is_chosen && opened.engine.is_low() {
            // The journal would use the last of the disk space, and can wait.
            return Ok(opened);
        }
        let directory = chosen.unwrap_or_else(|| opened.engine.directory());
        match opened.engine.enable_journal(&directory, rand::rng().next_u64()) {
            // The takeover may have moved the directory aside.
            Err(error) if is_taken_over && is_chosen => {
                tracing::warn!(%error, "--wal-dir is used from the next start on")
            }
            // A full disk, for example. The Db works without a journal.
            Err(error) if !is_chosen && opened.engine.failure().borrow().is_none() => {
                tracing::warn!(%error, "failed to create the journal; single writes are slower until the next start");
            }
            kept => kept?,
        }
        Ok(opened)
    }
}

/// Opens the store in a directory. If the journal with its newest writes is lost, only
/// `--force-new-cluster` may proceed without it, and only once: later its disk may just be mounted
/// late. The member is first marked as rolled back, since forcing may still be rejected, and then
/// it must not vote.
fn open_in(
    directory: &Path,
    options: raft::Options,
    results: Arc<dyn ResultSink>,
    forced: Option<u64>,
) -> Result<OpenedStore, StorageError> {
    // Damage that is found here is repaired like that of the vote.
    Departure::load(directory)?;
    let lost = match raft::open(directory, options.clone(), results.clone()) {
        Err(lost @ StorageError::JournalLost { .. }) => lost,
        opened => return opened,
    };
    let Some(member) = forced else { return Err(lost) };
    if bootstrap::was_forced(directory) {
        tracing::warn!("{}", bootstrap::ALREADY_FORCED);
        return Err(lost);
    }
    if !bootstrap::mark_rolled_back(directory, member) {
        return Err(lost);
    }
    let engine = engine::Options { without_journal: true, ..options.engine };
    raft::open(directory, raft::Options { engine, ..options }, results)
}

/// The options for opening the store. With `RUSD_TEST_SEGMENT_BYTES`, small tests fill segments.
pub fn store_options(config: &Config) -> raft::Options {
    let segment_bytes = std::env::var("RUSD_TEST_SEGMENT_BYTES").ok();
    let segment_bytes = segment_bytes.and_then(|bytes| bytes.parse().ok());
    raft::Options {
        memory_bytes: config.memory_budget_bytes,
        quota_bytes: config.quota_bytes,
        slow_apply: Some(config.warning_apply_duration),
        held_after: (config.backups.continuous.as_ref())
            .and_then(|_| saved_hold(&config.data_dir.join(layout::MEMBER))),
        defragment_from_bytes: Some(config.defrag_threshold_megabytes.saturating_mul(1 << 20))
            .filter(|bytes| *bytes > 0),
        engine: engine::Options {
            format: config.storage_format,
            compression: config.compression,
            segment_bytes: segment_bytes.unwrap_or(engine::Options::default().segment_bytes),
            without_sync: config.unsafe_no_fsync,
            journal_dir: config.wal_dir.clone(),
            newest_commit: config.is_orchestrated
                || bootstrap::member_dir(config).join(markers::STANDBY).exists(),
            ..engine::Options::default()
        },
    }
}

/// Assembles the member. Also returns the last commit position of the previous run, which must be
/// applied before any client is served. Background tasks exit on `stop`, and the tasks that clients
/// still need on `end`.
pub async fn assemble(
    config: Arc<Config>,
    initial_state: InitialState,
    peer: Vec<Port>,
    secured: TlsSetup,
    client_runtime: &Handle,
    (owner, end): (&Owner<'_>, &CancellationToken),
    progress: &Arc<StartupProgress>,
) -> Result<(Api, Option<LogPosition>, Option<Arc<Canary>>), BootError> {
    let stop = &owner.request.stop;
    // Use the names from the flags until the members have published theirs.
    let initial_members =
        initial_state.stored.founders.iter().map(|member| (member.id, member.name.clone()));
    logging::register_members(
        initial_members.chain([(initial_state.stored.member_id, config.name.clone())]),
    );
    let secured = TlsSetup {
        dialer: secured.dialer.with_server_name(initial_state.stored.peers_server_name.as_deref()),
        ..secured
    };
    let tokens = Arc::new(Tokens::new(&config.auth_token, config.auth_token_ttl)?);
    let results = ResultDispatcher::new(Waiters::new(rand::rng().next_u64().max(1)), tokens);

    let (stored, opened) =
        open(&config, initial_state, &secured.dialer, &results, stop, progress).await?;
    let (committed, forced_index) =
        (opened.committed, opened.pending_single_member_index(stored.member_id)?);
    let is_new = is_untouched(&opened) && !stored.joins;

    let (mut api, service) =
        start_consensus(config, &stored, opened, &results, &secured, client_runtime).await?;
    let server = &api.server;
    rusd_server::standby::switch::load(server);
    progress.set_server(server.clone());

    // (2) Nothing else starts meanwhile.
    if let Some(index) = forced_index {
        let mut failed = server.engine.failure();
        tokio::select! {
            // The index is counted as in etcd.
            () = results.waiters.wait_applied(index + 1) => {}
            _ = failed.wait_for(Option::is_some) => {}
            () = stop.cancelled() => {}
        }
    }
    stop.run_until_cancelled(force_new_cluster::purge_former_history(server)).await;
    // (3) Whatever needs a quorum waits for it in a task, or later in `super::serve_clients`.
    let canary = server.config.canary.then(|| tasks::for_canary(server));
    if let Some(canary) = &canary {
        api.leader_leases = canary.clone();
        serve_peers(canary.router(), peer)?;
    } else {
        tasks::for_peers(server, service.clone(), &peer);
        serve_peers(peer_router(server, service), peer)?;
    }
    tasks::for_clients(&api, client_runtime, end);
    let initial_members = if stored.joins { Vec::new() } else { stored.founders };
    tasks::for_background_work(server, initial_members.clone(), stop);
    if is_new {
        tasks::for_bootstrap(server, initial_members, owner.has_new_address, progress);
    }
    Ok((api, committed, canary))
}

/// Determines this member's identity. One that was rolled back may get a new one.
pub async fn identify(
    config: &Config,
    dialer: &Dialer,
    progress: &StartupProgress,
) -> Result<StoredIdentity, BootError> {
    let identified = bootstrap::identify(config, dialer).await;
    let waiting = |reason| progress.bootstrap_wait(reason);
    if let Err(BootstrapError::RolledBack(_)) = &identified
        && let Ok(Some(old)) = rusd_identity::load(&bootstrap::member_dir(config))
        && let Some(new) =
            StartupRepair::new(config, &old, dialer, &waiting).after_rollback().await?
    {
        return Ok(new);
    }
    Ok(identified?)
}

/// The first stage: opens the store, and confirms this member's identity.
async fn open(
    config: &Config,
    initial_state: InitialState,
    dialer: &Dialer,
    results: &Arc<ResultDispatcher>,
    stop: &CancellationToken,
    progress: &StartupProgress,
) -> Result<(StoredIdentity, OpenedStore), BootError> {
    let opening = open_or_repair(config, initial_state, dialer, results, progress);
    // Nothing was acknowledged since startup, so the process may exit in the middle, as if killed.
    let (mut stored, mut opened) =
        stop.run_until_cancelled(opening).await.ok_or(BootError::Stopped)??;
    if config.wal_dir.is_some() {
        raft::run_blocking(|| TakeOver::new(config).finish_wal_dir(&stored));
    }
    if config.drop_in {
        raft::run_blocking(|| {
            rusd_migration::kept::move_into_member(&config.data_dir);
            layout::foreign::forget_other_members(&config.data_dir, Some(stored.member_id));
        });
    }
    if config.force_new_cluster {
        force_new_cluster::force(config, dialer, &stored, &mut opened).await?;
    }
    if is_untouched(&opened)
        && !stored.joins
        && !stored.peers_were_asked
        && let Some(joining) =
            bootstrap::discover_running_cluster(dialer, &stored, &config.initial_cluster_token)
                .await?
    {
        // Nothing was voted or acknowledged under the old id.
        identity::replace(&opened.engine.directory(), &joining).map_err(BootstrapError::from)?;
        stored = joining;
    }
    Ok((stored, opened))
}

/// Opens the store. A repair may give the member a new identity.
async fn open_or_repair(
    config: &Config,
    InitialState { mut stored, mut store }: InitialState,
    dialer: &Dialer,
    results: &Arc<ResultDispatcher>,
    progress: &StartupProgress,
) -> Result<(StoredIdentity, OpenedStore), BootError> {
    let options = || {
        let mut options = store_options(config);
        options.engine.progress = progress.opening.clone();
        options
    };
    let waiting = |reason| progress.bootstrap_wait(reason);
    let may_repair = matches!(store, StoreSource::Directory(_)) && !config.canary;
    if may_repair {
        let successor = StartupRepair::new(config, &stored, dialer, &waiting).resume().await?;
        stored = successor.unwrap_or(stored);
    }
    loop {
        let forced = config.force_new_cluster.then_some(stored.member_id);
        let (for_open, results) = (options(), results.clone());
        let opening = tokio::task::spawn_blocking(move || store.open(for_open, results, forced));
        match opening.await.map_err(|error| BootError::Threads(std::io::Error::other(error)))? {
            Err(BootError::Storage(error)) if may_repair => {
                let repair = StartupRepair::new(config, &stored, dialer, &waiting);
                stored = repair.repair(error, options()).await?;
            }
            opened => return Ok((stored, opened?)),
        }
        store = StoreSource::Directory(bootstrap::member_dir(config));
    }
}

/// Whether this member has neither voted nor applied an entry.
fn is_untouched(opened: &OpenedStore) -> bool {
    !opened.has_vote && opened.state.applied().is_none()
}

/// The second stage: starts openraft on the opened store, and creates every component that serves
/// requests. The store must have been opened with these `results`, and the current runtime must be
/// the consensus runtime. Returns the service for the peer ports too.
///
/// # Errors
/// The timeouts are invalid, or Raft can't start from the store.
pub async fn start_consensus(
    config: Arc<Config>,
    stored: &StoredIdentity,
    opened: OpenedStore,
    results: &ResultDispatcher,
    secured: &TlsSetup,
    client_runtime: &Handle,
) -> Result<(Api, Service), StartError> {
    let OpenedStore { engine, state, log_store, mut state_machine, .. } = opened;
    let (identity, waiters) = (stored.identity(), &results.waiters);
    let leadership = Arc::new(RaftLeadership::default());
    let leases = Leases::new(
        state.clone(),
        leadership.clone(),
        config.election_timeout,
        config.request_timeout(),
    );
    // (1) Nothing is applied before consensus starts.
    results.set_recovered(engine.log_bounds().0.map(|(_, last)| last), leases.clone());
    waiters.recovered(state.applied());
    if config.backups.continuous.is_some() {
        state.enable_feed();
        if is_copy(&engine.directory()) {
            state.with_feed(|feed| feed.forget_epochs());
        }
    } else {
        release_hold(&engine.directory());
    }
    let roster = roster(stored, &state, &engine)?;
    let table = peer_table(stored, &state);
    let links = PeerLinks::new(
        table,
        secured.dialer.clone(),
        roster.clone(),
        config.timeouts(),
        log_store.vote_cell(),
        client_runtime.clone(),
    );
    let liveness = Liveness::new(links.clone());
    let log = log_store.clone();
    let mut verdict = None;
    if config.canary {
        let known = stored.founders.iter().map(|member| member.id).collect();
        let opened = Verdict::open(&config, &engine, identity.member_id, known)
            .map_err(|error| StartError::Storage(error.to_string()))?;
        state_machine = state_machine.with_translator(opened.clone());
        results.follow_etcd();
        verdict = Some(opened);
    } else {
        engine.tolerate_damage();
    }
    let consensus = Consensus::start(
        &config,
        &identity,
        log_store,
        state_machine,
        waiters.clone(),
        links.clone(),
    )
    .await?;
    let requests = Arc::new(RequestMetrics::new(engine.measures(), config.warning_apply_duration));
    let readers = VersionGate { state: state.clone(), presence: liveness.clone() };
    let (propose, forwarding) = Proposer::new(
        &config,
        consensus.clone(),
        waiters.clone(),
        requests.clone(),
        engine.clone(),
        readers,
    );
    let read = ReadIndex::new(
        consensus.clone(),
        waiters.clone(),
        state.clone(),
        engine.clone(),
        config.request_timeout(),
    );
    let members = Members::new(
        &config,
        state.clone(),
        consensus.clone(),
        propose.clone(),
        waiters.clone(),
        liveness,
        leases.clone(),
    );
    let server = Arc::new(Server {
        config,
        identity,
        measures: engine.measures(),
        requests,
        repair: Repair::new(&engine),
        limits: Limiter::new(state.clone()),
        state,
        engine,
        roster,
        consensus,
        propose,
        quota: Quota::default(),
        read,
        local_corruption: LocalCorruption::default(),
        members,
        backups: BackupMetrics::default(),
        continuous: Default::default(),
        certificates: secured.certificates(),
        revision_times: Default::default(),
        drain_requested: Default::default(),
        standby: Default::default(),
        verdict,
        peer_status: PeerStatusCache::new(rusd_frontend::metrics::render_for_checks),
    });
    leadership.set_server(&server);
    tasks::for_consensus(&server, forwarding, stored.founders.clone());
    let handlers = PeerHandler::new(server.clone(), leases.clone());
    let raft = server.consensus.raft().clone();
    let service = Service::new(links, raft, handlers, server.engine.clone(), log);
    Ok((api(server, leases, results, client_runtime), service))
}

/// Creates the roster, with what the marker files add to the state.
fn roster(
    stored: &StoredIdentity,
    state: &Arc<State>,
    engine: &engine::Engine,
) -> Result<Arc<StateRoster>, StartError> {
    let roster = StateRoster::new(&stored.identity(), state.clone());
    // A data dir that was just taken over has joined as etcd's.
    let is_taken_over = stored.joins
        && state.origin() == Origin::IMPORTED
        && state.all_members(|member| member.data_dir_id == 0);
    if is_taken_over || bootstrap::has_joined(&engine.directory()) {
        bootstrap::mark_joined(&engine.directory());
        roster.set_joined();
    }
    let departure = Departure::load(&engine.directory())
        .map_err(|error| StartError::Storage(error.to_string()))?;
    roster.set_departure(departure.unwrap_or_default());
    Ok(roster)
}

/// Builds the peer table. The applied membership takes precedence over the flags of the first
/// start.
fn peer_table(stored: &StoredIdentity, state: &State) -> Arc<PeerTable> {
    let table = Arc::new(PeerTable::default());
    let members = state.members();
    match members.is_empty() {
        true => table.update(
            stored.founders.iter().map(|founder| (founder.id, founder.peer_urls.clone())),
            |_| false,
        ),
        false => {
            table.update(members.into_iter().map(|member| (member.id, member.peer_urls)), |_| false)
        }
    }
    table
}

/// Adds the components that only clients use.
fn api(
    server: Arc<Server>,
    leases: Arc<Leases>,
    results: &ResultDispatcher,
    client_runtime: &Handle,
) -> Api {
    let remote_leases = RemoteLeases::new(server.consensus.clone());
    let routing = LeaseRouter::new(
        leases.clone(),
        remote_leases,
        server.consensus.leader_change().clone(),
        server.config.request_timeout(),
    );
    let (waiters, tokens) = (results.waiters.clone(), results.tokens.clone());
    let memory_bytes = server.config.memory_limit_bytes;
    Api {
        access: Access::new(
            &server.config,
            server.state.clone(),
            waiters,
            server.read.clone(),
            tokens,
        ),
        metrics: Arc::new(Metrics::new(
            server.config.extensive_metrics,
            vec![client_runtime.clone(), Handle::current()],
        )),
        response_budget: ResponseBudget::new(memory_bytes),
        budgets: Budgets::for_threads(memory_bytes, server.config.client_threads),
        hub: Hub::with_memory_limit(Arc::new(StateHistory(server.state.clone())), memory_bytes),
        leases,
        leader_leases: routing.leader_leases(),
        serving_state: Arc::default(),
        spans: None,
        is_v3_8_client: false,
        server,
    }
}
