//! Puts a member together, in three stages.
//!
//! | stage | what is there afterwards |
//! |---|---|
//! | [`open`] | the store, and who this member is |
//! | [`join`] | openraft, and every part that can be asked |
//! | the rest of [`assemble`] | the peer ports, and the tasks of `tasks.rs` |
//!
//! The order matters in five places, which are marked with these numbers:
//!
//! 1. **The old end of the log is known before the first entry is applied.** Tokens from entries up
//!    to there ended with the process that knew them, and must not count again.
//! 2. **A member that goes on alone applies its own entry before it serves peers.** They don't know
//!    that they were removed, and might take the entry away.
//! 3. **Peers are served before anybody waits for a quorum.** The others may wait for this member.
//! 4. **The watch hub runs on the threads for clients.** What it wakes runs there, too, and a
//!    thousand watchers must not keep a heartbeat waiting.
//! 5. **Peers are served to the very end.** A leader that hands over still needs them.

use super::listening::serve_peers;
use super::patience::Patience;
use super::results::Results;
use super::secure::Secured;
use super::{BootError, alone, tasks};
use crate::access::{Access, Tokens};
use crate::allowance;
use crate::backup::takeover::Ready;
use crate::config::Config;
use crate::grpc::Api;
use crate::grpc::answer_memory::AnswerMemory;
use crate::identity::bootstrap::{self, BootstrapError};
use crate::identity::{self, Stored};
use crate::logging;
use crate::metrics::Metrics;
use crate::server::Server;
use crate::server::consensus::waiters::Waiters;
use crate::server::consensus::{Consensus, StartError};
use crate::server::duties::backups::Backups;
use crate::server::duties::corruption::OwnHistory;
use crate::server::leases::Leases;
use crate::server::leases::leadership::RaftLeadership;
use crate::server::leases::routing::LeaseRouting;
use crate::server::limits::Limiter;
use crate::server::members::Members;
use crate::server::peers::{PeerAnswers, RemoteLeases, StateRoster};
use crate::server::requests::Requests;
use crate::server::requests::propose::Propose;
use crate::server::requests::quota::Quota;
use crate::server::requests::read::Read;
use crate::server::requests::readers::Readers;
use crate::watch::Hub;
use crate::watch::history::StateHistory;
use rand::Rng;
use rusd_network::{Links, PeerTable, Presence, Service};
use rusd_storage::StorageError;
use rusd_storage::apply::State;
use rusd_storage::engine;
use rusd_storage::raft::{self, Opened, ResultSink};
use rusd_storage::types::LogPosition;
use rusd_transport::{Dialer, Port};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// Who the member is, and where its state comes from.
pub struct Beginning {
    /// Its ids, and whom it knew first.
    pub stored: Stored,
    /// Its state and its log.
    pub store: Store,
}

/// Where a store is.
pub enum Store {
    /// It comes from this directory, if there is one yet.
    Directory(PathBuf),
    /// It comes from an etcd that has just ended.
    Taken(Box<Ready>),
}

impl Store {
    /// `forced` is this member if it is to go on alone, with what it has.
    fn open(self, options: raft::Options, results: Arc<dyn ResultSink>, forced: Option<u64>) -> Result<Opened, BootError> {
        let chosen = options.engine.journal_dir.clone();
        let (opened, is_taken) = match self {
            Self::Directory(directory) => (open_in(&directory, options, results, forced)?, false),
            Self::Taken(ready) => (ready.open(results)?, true),
        };
        let is_chosen = chosen.is_some();
        opened.engine.check_space();
        if !is_chosen && opened.engine.is_low() {
            // It would take the last of the space, and can wait.
            return Ok(opened);
        }
        let directory = chosen.unwrap_or_else(|| opened.engine.directory());
        match opened.engine.keep_journal(&directory, rand::rng().next_u64()) {
            // The directory may have been among what was set aside.
            Err(error) if is_taken && is_chosen => tracing::warn!(%error, "--wal-dir is used from the next start on"),
            // A full disk, for example. The Db can do without.
            Err(error) if !is_chosen && opened.engine.failure().borrow().is_none() => {
                tracing::warn!(%error, "there is no journal until the next start, so single writes take longer");
            }
            kept => kept?,
        }
        Ok(opened)
    }
}

/// Opens the store in a directory. If its newest writes are lost, only who is forced to go on alone
/// may do without them, and only once: later their disk may just be late. It is marked before, for
/// going on alone may still be refused, and then it must not vote any more.
fn open_in(directory: &Path, options: raft::Options, results: Arc<dyn ResultSink>, forced: Option<u64>) -> Result<Opened, StorageError> {
    let lost = match raft::open(directory, options.clone(), results.clone()) {
        Err(lost @ StorageError::JournalLost { .. }) => lost,
        opened => return opened,
    };
    let Some(member) = forced else { return Err(lost) };
    if bootstrap::was_forced(directory) {
        tracing::warn!("{}", alone::NOT_AGAIN);
        return Err(lost);
    }
    if !bootstrap::mark_set_back(directory, member) {
        return Err(lost);
    }
    let engine = engine::Options { without_journal: true, ..options.engine };
    raft::open(directory, raft::Options { engine, ..options }, results)
}

/// How the store is opened.
pub fn store_options(config: &Config) -> raft::Options {
    raft::Options {
        memory_bytes: config.memory_budget_bytes,
        slow_apply: Some(config.warning_apply_duration),
        defragment_from_bytes: Some(config.defrag_threshold_megabytes.saturating_mul(1 << 20)).filter(|bytes| *bytes > 0),
        engine: engine::Options {
            without_sync: config.unsafe_no_fsync,
            journal_dir: config.wal_dir.clone(),
            newest_commit: config.is_orchestrated,
            ..engine::Options::default()
        },
    }
}

/// Puts the member together. Also returns the newest commit that the last run knew, which the
/// member must have applied before it may answer anybody. `front` are the threads that serve
/// clients. What this member does of its own accord ends with `stop`, and what clients still need
/// with `end`.
pub async fn assemble(
    config: Arc<Config>,
    beginning: Beginning,
    peer: Vec<Port>,
    secured: Secured,
    front: &Handle,
    (stop, end): (&CancellationToken, &CancellationToken),
    patience: &Arc<Patience>,
) -> Result<(Api, Option<LogPosition>), BootError> {
    // Until the members have published their names, those of the flags count.
    let founders = beginning.stored.founders.iter().map(|founder| (founder.id, founder.name.clone()));
    logging::know_members(founders.chain([(beginning.stored.member_id, config.name.clone())]));
    let secured = Secured { dialer: secured.dialer.expecting(beginning.stored.peers_server_name.as_deref()), ..secured };
    let tokens = Arc::new(Tokens::new(&config.auth_token, config.auth_token_ttl)?);
    let results = Results::new(Waiters::new(rand::rng().next_u64().max(1)), tokens);

    let (stored, opened) = open(&config, beginning, &secured.dialer, &results, stop, patience).await?;
    let (committed, goes_on_alone) = (opened.committed, opened.will_be_alone(stored.member_id)?);
    let is_new = is_untouched(&opened) && !stored.joins;

    let (api, service) = join(config, &stored, opened, &results, &secured, front).await?;
    let server = &api.server;
    patience.know(server.clone());

    // (2) It begins nothing else meanwhile.
    if let Some(index) = goes_on_alone {
        let mut failed = server.engine.failure();
        tokio::select! {
            // The index is counted as etcd does.
            () = results.waiters.wait_applied(index + 1) => {}
            _ = failed.wait_for(Option::is_some) => {}
            () = stop.cancelled() => {}
        }
    }
    // (3) Who needs a quorum waits for it in a task, or later in `super::serve_clients`.
    serve_peers(server, service, peer)?;
    tasks::for_clients(&api, front, end);
    let founders = if stored.joins { Vec::new() } else { stored.founders };
    tasks::of_its_own_accord(server, founders.clone(), stop);
    if is_new {
        tasks::for_a_new_cluster(server, founders, patience);
    }
    Ok((api, committed))
}

/// The first stage: opens the store, and makes certain who this member is.
async fn open(
    config: &Config,
    Beginning { mut stored, store }: Beginning,
    dialer: &Dialer,
    results: &Arc<Results>,
    stop: &CancellationToken,
    patience: &Patience,
) -> Result<(Stored, Opened), BootError> {
    let (mut options, results) = (store_options(config), results.clone());
    options.engine.headway = patience.headway.clone();
    let forced = config.force_new_cluster.then_some(stored.member_id);
    let opening = tokio::task::spawn_blocking(move || store.open(options, results, forced));
    // Nobody was promised anything since the start, so the process may end in the midst of it, as
    // by a kill.
    let opened = stop.run_until_cancelled(opening).await.ok_or(BootError::Stopped)?;
    let mut opened = opened.map_err(|error| BootError::Threads(std::io::Error::other(error)))??;
    if config.force_new_cluster {
        alone::force(config, dialer, &stored, &mut opened).await?;
    }
    if is_untouched(&opened)
        && !stored.joins
        && !stored.peers_were_asked
        && let Some(joining) = bootstrap::look_for_cluster(dialer, &stored, &config.initial_cluster_token).await?
    {
        // Nobody was promised anything under the old id.
        identity::replace(&opened.engine.directory(), &joining).map_err(BootstrapError::from)?;
        stored = joining;
    }
    Ok((stored, opened))
}

/// Whether this member has promised nothing to anybody yet.
fn is_untouched(opened: &Opened) -> bool {
    !opened.has_vote && opened.state.applied().is_none()
}

/// The second stage: starts openraft over the opened store, and makes every part that can be asked.
/// The store must have been opened with these `results`, and the current runtime is that of
/// consensus. The peer ports are to be served with the service.
///
/// # Errors
/// The times are impossible, or the store can't be continued.
pub async fn join(
    config: Arc<Config>,
    stored: &Stored,
    opened: Opened,
    results: &Results,
    secured: &Secured,
    front: &Handle,
) -> Result<(Api, Service), StartError> {
    let Opened { engine, state, log_store, state_machine, .. } = opened;
    let (identity, waiters) = (stored.identity(), &results.waiters);
    let leadership = Arc::new(RaftLeadership::default());
    let leases = Leases::new(state.clone(), leadership.clone(), config.election_timeout, config.request_timeout());
    // (1) Nothing is applied before consensus starts.
    results.know(engine.log_bounds().0.map(|(_, last)| last), leases.clone());
    waiters.recovered(state.applied());
    let roster = StateRoster::new(&identity, state.clone());
    let table = peer_table(stored, &state);
    let links = Links::new(table, secured.dialer.clone(), roster.clone(), config.timeouts(), log_store.vote_cell(), front.clone());
    let presence = Presence::new(links.clone());
    let log = log_store.clone();
    let consensus = Consensus::start(&config, &identity, log_store, state_machine, waiters.clone(), links.clone()).await?;
    let requests = Arc::new(Requests::new(engine.measures(), config.warning_apply_duration));
    let readers = Readers { state: state.clone(), presence: presence.clone() };
    let (propose, forwarding) = Propose::new(&config, consensus.clone(), waiters.clone(), requests.clone(), engine.clone(), readers);
    let read = Read::new(consensus.clone(), waiters.clone(), state.clone(), engine.clone(), config.request_timeout());
    let members = Members::new(&config, state.clone(), consensus.clone(), propose.clone(), waiters.clone(), presence, leases.clone());
    let server = Arc::new(Server {
        config,
        identity,
        measures: engine.measures(),
        requests,
        limits: Limiter::new(state.clone()),
        state,
        engine,
        roster,
        consensus,
        propose,
        quota: Quota::default(),
        read,
        own_history: OwnHistory::default(),
        members,
        backups: Backups::default(),
        certificates: secured.certificates(),
        times: Default::default(),
        others: Default::default(),
    });
    leadership.know(&server);
    tasks::beside_openraft(&server, forwarding);
    let answers = PeerAnswers::new(server.clone(), leases.clone());
    let raft = server.consensus.raft().clone();
    let service = Service::new(links, raft, answers, server.engine.clone(), log);
    Ok((api(server, leases, results, front), service))
}

/// Returns where the other members are. What these have agreed on is newer than the flags of the
/// first start.
fn peer_table(stored: &Stored, state: &State) -> Arc<PeerTable> {
    let table = Arc::new(PeerTable::default());
    let members = state.members();
    match members.is_empty() {
        true => table.update(stored.founders.iter().map(|founder| (founder.id, founder.peer_urls.clone())), |_| false),
        false => table.update(members.into_iter().map(|member| (member.id, member.peer_urls)), |_| false),
    }
    table
}

/// Adds what only clients ask.
fn api(server: Arc<Server>, leases: Arc<Leases>, results: &Results, front: &Handle) -> Api {
    let there = RemoteLeases::new(server.consensus.clone());
    let routing = LeaseRouting::new(leases.clone(), there, server.consensus.turnover().clone(), server.config.request_timeout());
    let (waiters, tokens) = (results.waiters.clone(), results.tokens.clone());
    Api {
        access: Access::new(&server.config, server.state.clone(), waiters, server.read.clone(), tokens),
        metrics: Arc::new(Metrics::new(server.config.extensive_metrics, vec![front.clone(), Handle::current()])),
        answer_memory: AnswerMemory::new(allowance::memory_bytes()),
        hub: Hub::new(Arc::new(StateHistory(server.state.clone()))),
        leases,
        leader_leases: routing.leader_leases(),
        absence: Arc::default(),
        spans: None,
        for_later: false,
        server,
    }
}
