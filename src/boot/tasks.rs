//! Spawns a member's long-lived tasks, in groups that define the runtime they run on and when they
//! stop.
//!
//! | group | runtime | starts | stops |
//! |---|---|---|---|
//! | [`for_consensus`] | consensus | with openraft | with openraft, after the last request |
//! | [`for_peers`] or [`for_canary`] | consensus | when peers are served | with openraft |
//! | [`for_clients`], leases, backup | consensus | once peers are served | after the last request |
//! | [`for_clients`], watches, metrics | front | once peers are served | after the last request |
//! | [`for_background_work`] | consensus | once peers are served | at the first signal |
//! | [`for_bootstrap`] | consensus | once peers are served | when done, or with openraft |
//!
//! Some long-lived tasks are spawned elsewhere: one per port (`listeners.rs`), one that closes
//! streams without a leader (the gRPC middleware), and the signal handlers (`signals.rs`).
//! Short-lived tasks are spawned where their work is.

use super::new_cluster;
use super::startup_progress::StartupProgress;
use futures::FutureExt;
use futures::future::BoxFuture;
use rusd_canary::Canary;
use rusd_frontend::grpc::Api;
use rusd_frontend::metrics::recent;
use rusd_identity::InitialMember;
use rusd_network::timeouts::SINGLE_MEMBER_DELAY;
use rusd_network::{Service, routing};
use rusd_server::Server;
use rusd_server::background::compactor::{self, Compactor};
use rusd_server::background::{
    audit_prefixes, backups, cluster_version, corruption, delta_purging, handover, publish,
    reclaim, revision_times, scrub, self_check, slow_disk, space,
};
use rusd_server::consensus::log_purging::LogPurger;
use rusd_server::consensus::{
    commit_stall, election, fast_failover, heartbeats, peer_diagnosis, quorum_loss,
};
use rusd_server::continuous;
use rusd_server::leases::leadership::RaftLeadership;
use rusd_server::members::fencing;
use rusd_server::verdict;
use rusd_storage::StorageError;
use rusd_transport::Port;
use rusd_watch::history::StateHistory;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// A task that runs until it is cancelled.
type BackgroundTask = for<'a> fn(&'a Arc<Server>) -> BoxFuture<'a, ()>;

/// Tasks that share a runtime and a cancellation token.
struct TaskGroup<'a> {
    runtime: &'a Handle,
    end: &'a CancellationToken,
    server: &'a Server,
}

impl TaskGroup<'_> {
    /// Starts a task that gets the token, and may finish its current work before it exits.
    fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        task: impl FnOnce(CancellationToken) -> F,
    ) {
        self.spawn(name, Box::pin(task(self.end.clone())));
    }

    /// A panic takes the member out of service. Without that, it would go on serving while, for
    /// example, no lease expires.
    ///
    /// Not generic, because tokio's task code is compiled again for each type of future.
    fn spawn(&self, name: &'static str, work: BoxFuture<'static, ()>) {
        let fail = self.server.engine.failure_reporter();
        self.runtime.spawn(async move {
            tracing::trace!(task = name, "task started");
            if AssertUnwindSafe(work).catch_unwind().await.is_err() {
                fail(StorageError::Assertion(format!("the task {name:?} failed an assertion")));
            }
            tracing::trace!(task = name, "task exited");
        });
    }

    /// Starts a task that is dropped on cancellation, at any await point.
    fn start_cancellable(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.start(name, |end| async move {
            end.run_until_cancelled(task).await;
        });
    }

    fn start_background(&self, name: &'static str, server: &Arc<Server>, task: BackgroundTask) {
        let server = server.clone();
        self.start_cancellable(name, async move { task(&server).await });
    }
}

/// Starts the tasks that consensus needs: they track openraft's state and the peers, and add what
/// openraft lacks. `forwarding` sends proposals to the leader. `known` are the members in the
/// identity file.
pub fn for_consensus(
    server: &Arc<Server>,
    forwarding: BoxFuture<'static, ()>,
    known: Vec<InitialMember>,
) {
    let (consensus, liveness) = (&server.consensus, server.members.presence());
    let group = TaskGroup { runtime: &Handle::current(), end: consensus.stopping(), server };
    group.start("raft status", |_| consensus.clone().track_metrics());
    group.start("leader discovery", |_| consensus.clone().refresh_leader_cache());
    group.start_cancellable("roster", server.roster.clone().follow(consensus.clone()));
    group.start("log purging", |_| LogPurger::of(server).run());
    if server.config.canary {
        // The others campaign, lead or speak rusd's peer protocol.
        return;
    }
    group.start_cancellable("heartbeats", heartbeats::run(consensus.clone()));
    // The cluster that this member was restored from may still run. The delay only spares clients
    // some stale reads: the same side yields without it.
    let is_just_restored = server.state.origin().is_restored()
        && server.state.members().iter().all(|member| member.data_dir_id == 0);
    let delay = if is_just_restored { SINGLE_MEMBER_DELAY } else { Duration::ZERO };
    group.start_cancellable(
        "election timer",
        election::run(consensus.clone(), server.config.early_election, delay),
    );
    group.start_background("stalls", server, |server| {
        Box::pin(commit_stall::watch(&server.consensus, server.members.presence(), &server.engine))
    });
    group.start_cancellable("forwarding", forwarding);
    let member = server.clone();
    // On a nearly full disk, the peers' reports decide whether writes must stop.
    let is_covered = move |id| !member.engine.is_low() && member.consensus.heartbeats_cover(id);
    group.start("pings", |end| liveness.clone().run(is_covered, end));
    group.start("dead leaders", |_| fast_failover::watch(consensus.clone(), liveness.clone()));
    group.start_background("handover", server, |server| Box::pin(handover::watch(server)));
    group.start("returning members", |_| {
        consensus.clone().reset_backoff_on_reconnect(liveness.clone())
    });
    group.start_cancellable("pending voter promotion", server.members.clone().promote_pending());
    group.start_background("fencing", server, |server| {
        let read = move || server.read.linearizable();
        let liveness = server.members.presence();
        Box::pin(fencing::watch(&server.consensus, liveness, &server.state, &server.engine, read))
    });
    group.start_background("history conflicts", server, |server| {
        Box::pin(peer_diagnosis::log_conflicts(server))
    });
    let member = server.clone();
    group
        .start_cancellable("repair", async move { rusd_server::repair::run(&member, known).await });
    group.start_background("delta purging", server, |server| Box::pin(delta_purging::run(server)));
}

/// Starts the task that keeps the peer connections open. It serves peers too, in tunnels, which
/// must be as secure as the peer `ports`.
pub fn for_peers(server: &Server, service: Service, ports: &[Port]) {
    let group = TaskGroup { runtime: &Handle::current(), end: server.consensus.stopping(), server };
    let links = server.consensus.links().clone();
    let liveness = server.members.presence().clone();
    let requires_tls = !ports.iter().all(Port::accepts_plaintext);
    group.start_cancellable("peer routes", routing::run(links, liveness, service, requires_tls));
}

/// Starts following an etcd cluster, in place of [`for_peers`].
pub fn for_canary(server: &Arc<Server>) -> Arc<Canary> {
    let group = TaskGroup { runtime: &Handle::current(), end: server.consensus.stopping(), server };
    let (canary, following) = Canary::new(server.clone());
    group.start_cancellable("canary", following);
    canary
}

/// Starts the tasks that clients need until their last request has finished.
pub fn for_clients(api: &Api, client_runtime: &Handle, end: &CancellationToken) {
    let leases = TaskGroup { runtime: &Handle::current(), end, server: &api.server };
    leases.start("lease expiry", |end| api.leases.clone().run(end));
    leases.start_background("continuous backup", &api.server, |server| {
        Box::pin(continuous::run(server))
    });
    leases.start_background("audit prefixes", &api.server, |server| {
        Box::pin(audit_prefixes::run(server))
    });
    // (4) of `assemble.rs`: not on the consensus runtime.
    let watches = TaskGroup { runtime: client_runtime, end, server: &api.server };
    watches.start("watch dispatcher", |end| api.hub.clone().dispatch(end));
    watches.start("unsynced watchers", |end| api.hub.clone().catch_up(end));
    let (hub, server) = (api.hub.clone(), api.server.clone());
    watches.start_cancellable("watch start revisions", async move {
        let barrier = || async {
            if server.consensus.status().leader != 0 {
                let read = server.read.linearizable();
                let _ = tokio::time::timeout(server.config.election_timeout, read).await;
            }
        };
        hub.confirm_starts(barrier).await
    });
    // It wakes at every tick, so it shares the thread of the other tasks that do.
    leases.start_cancellable("damaged state", api.clone().follow_condition());
    let api = api.clone();
    watches.start_cancellable("recent metrics", async move {
        recent::run_sampler(&api.metrics, &api.server, &api.hub).await
    });
}

/// Starts the background tasks. Leader-only ones sleep on a follower. `unnamed` are initial members
/// whose names this member publishes if they don't.
pub fn for_background_work(
    server: &Arc<Server>,
    unnamed: Vec<InitialMember>,
    stop: &CancellationToken,
) {
    let group = TaskGroup { runtime: &Handle::current(), end: stop, server };
    group.start("garbage collection", |stop| compactor::collect_garbage(server.clone(), stop));
    group.start("certificates", |stop| server.certificates.clone().watch(stop));
    group.start_background("certificate renewals", server, |server| {
        Box::pin(server.certificates.log_problems(&server.config))
    });
    group.start("self-check", |stop| {
        self_check::run(
            server.engine.clone(),
            server.state.clone(),
            self_check::ScrubPace::default(),
            stop,
        )
    });
    group.start_background("scrub", server, |server| Box::pin(scrub::run(server)));
    group.start_background("segment descriptors", server, |server| {
        Box::pin(rusd_frontend::http::serve::reserve_for_segments(&server.engine))
    });
    group.start_background("space", server, |server| Box::pin(space::watch(server)));
    group.start_background("space reclamation", server, |server| Box::pin(reclaim::run(server)));
    group.start_background("revision timestamps", server, |server| {
        Box::pin(revision_times::sample(server))
    });
    if server.config.canary {
        // The others are left to etcd's members.
        return group.start_background("verdict", server, |server| Box::pin(verdict::run(server)));
    }
    let (history, leadership) =
        (Arc::new(StateHistory(server.state.clone())), Arc::new(RaftLeadership::of(server)));
    let compactor = Compactor::new(server.config.auto_compaction, history, leadership)
        .with_times(server.revision_times.clone());
    group.start("auto compaction", |stop| compactor.run(stop));
    group.start_background("cluster version", server, |server| {
        Box::pin(cluster_version::decide(server, server.members.presence()))
    });
    group.start_background("downgrade completion", server, |server| {
        Box::pin(cluster_version::finish_downgrades(server, server.members.presence()))
    });
    group.start_background("cluster version log", server, |server| {
        Box::pin(cluster_version::log_changes(server))
    });
    group.start_background("standby", server, |server| Box::pin(rusd_server::standby::run(server)));
    group.start_background("disk probe", server, |server| Box::pin(slow_disk::probe(server)));
    group.start_background("quorum", server, |server| Box::pin(quorum_loss::watch(server)));
    group
        .start_background("corruption check", server, |server| Box::pin(corruption::watch(server)));
    group.start_background("corruption check under an alarm", server, |server| {
        Box::pin(corruption::verify_alarm(server))
    });
    group.start_background("backups", server, |server| Box::pin(backups::run(server)));
    if !unnamed.is_empty() {
        let server = server.clone();
        group.start_cancellable("initial member names", async move {
            publish::publish_initial_names(&server, &unnamed).await
        });
    }
}

/// Starts the one-off task of an empty member: it bootstraps the cluster, unless another initial
/// member has data.
pub fn for_bootstrap(
    server: &Arc<Server>,
    initial_members: Vec<InitialMember>,
    has_new_address: bool,
    progress: &Arc<StartupProgress>,
) {
    let group = TaskGroup { runtime: &Handle::current(), end: server.consensus.stopping(), server };
    group.start_cancellable(
        "bootstrap",
        new_cluster::bootstrap_cluster(
            server.clone(),
            initial_members,
            has_new_address,
            progress.clone(),
        ),
    );
}
