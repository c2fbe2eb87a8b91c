//! Spawns a member's long-lived tasks, in groups that define the runtime they run on and when they
//! stop.
//!
//! | group | runtime | starts | stops |
//! |---|---|---|---|
//! | [`for_consensus`] | consensus | with openraft | with openraft, after the last request |
//! | [`for_clients`], leases | consensus | once peers are served | after the last request |
//! | [`for_clients`], watches, metrics | front | once peers are served | after the last request |
//! | [`for_background_work`] | consensus | once peers are served | at the first signal |
//! | [`for_bootstrap`] | consensus | once peers are served | when done, or with openraft |
//!
//! Some long-lived tasks are spawned elsewhere: one per port (`listeners.rs`), one that closes
//! streams without a leader (`src/grpc/front/gates.rs`), and the signal handlers (`signals.rs`).
//! Short-lived tasks are spawned where their work is.

use super::found;
use super::patience::Patience;
use crate::grpc::Api;
use crate::identity::Founder;
use crate::metrics::recent;
use crate::server::Server;
use crate::server::consensus::log_purging::LogPurging;
use crate::server::consensus::{dead_leader, election, heartbeats, majority};
use crate::server::duties::compactor::{self, Compactor};
use crate::server::duties::{backups, cluster_version, corruption, publish, self_check, sick_disk, space, times};
use crate::server::leases::leadership::RaftLeadership;
use crate::server::members::fencing;
use crate::watch::history::StateHistory;
use futures::future::BoxFuture;
use rusd_network::timeouts::SOLE_START;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// A task that runs until it is cancelled.
type Duty = for<'a> fn(&'a Arc<Server>) -> BoxFuture<'a, ()>;

/// Tasks that share a runtime and a cancellation token.
struct Group<'a> {
    threads: &'a Handle,
    end: &'a CancellationToken,
}

impl Group<'_> {
    /// Starts a task that gets the token, and may finish its current work before it exits.
    fn start<F: Future<Output = ()> + Send + 'static>(&self, name: &'static str, task: impl FnOnce(CancellationToken) -> F) {
        let work = task(self.end.clone());
        self.threads.spawn(async move {
            tracing::trace!(task = name, "task started");
            work.await;
            tracing::trace!(task = name, "task exited");
        });
    }

    /// Starts a task that is dropped on cancellation, at any await point.
    fn start_endless(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.start(name, |end| async move {
            end.run_until_cancelled(task).await;
        });
    }

    fn start_duty(&self, name: &'static str, server: &Arc<Server>, duty: Duty) {
        let server = server.clone();
        self.start_endless(name, async move { duty(&server).await });
    }
}

/// Starts the tasks that consensus needs: they track openraft's state and the peers, and add what
/// openraft lacks. `forwarding` sends proposals to the leader.
pub fn beside_openraft(server: &Arc<Server>, forwarding: BoxFuture<'static, ()>) {
    let (consensus, presence) = (&server.consensus, server.members.presence());
    let group = Group { threads: &Handle::current(), end: consensus.stopping() };
    group.start("raft status", |_| consensus.clone().follow());
    group.start("leader discovery", |_| consensus.clone().look_for_leader());
    group.start_endless("heartbeats", heartbeats::run(consensus.clone()));
    // The cluster that this member was restored from may still run.
    let is_just_restored = server.state.origin().is_restored() && server.state.members().iter().all(|member| member.data_dir_id == 0);
    let delay = if is_just_restored { SOLE_START } else { Duration::ZERO };
    group.start_endless("election timer", election::run(consensus.clone(), server.config.early_election, delay));
    group.start_endless("forwarding", forwarding);
    group.start_endless("roster", server.roster.clone().follow(consensus.clone()));
    group.start("pings", |end| presence.clone().run(end));
    group.start("dead leaders", |_| dead_leader::watch(consensus.clone(), presence.clone()));
    group.start("returning members", |_| consensus.clone().hurry_after_absence(presence.clone()));
    group.start_endless("pending voter promotion", server.members.clone().promote_pending());
    group.start_endless("fencing", fencing::watch(consensus.clone(), server.state.clone()));
    group.start("log purging", |_| LogPurging::of(server).run());
}

/// Starts the tasks that clients need until their last request has finished.
pub fn for_clients(api: &Api, front: &Handle, end: &CancellationToken) {
    let leases = Group { threads: &Handle::current(), end };
    leases.start("lease expiry", |end| api.leases.clone().run(end));
    // (4) of `assemble.rs`: not on the consensus runtime.
    let watches = Group { threads: front, end };
    watches.start("watch dispatcher", |end| api.hub.clone().follow(end));
    watches.start("unsynced watchers", |end| api.hub.clone().catch_up(end));
    let api = api.clone();
    watches.start_endless("recent metrics", async move { recent::keep(&api.metrics, &api.server, &api.hub).await });
}

/// Starts the background tasks. Leader-only ones sleep on a follower. `unnamed` are initial members
/// whose names this member publishes if they don't.
pub fn of_its_own_accord(server: &Arc<Server>, nameless: Vec<Founder>, stop: &CancellationToken) {
    let group = Group { threads: &Handle::current(), end: stop };
    let (history, leadership) = (Arc::new(StateHistory(server.state.clone())), Arc::new(RaftLeadership::of(server)));
    let compactor = Compactor::new(server.config.auto_compaction, history, leadership);
    group.start("auto compaction", |stop| compactor.run(stop));
    group.start("garbage collection", |stop| compactor::sweep(server.clone(), stop));
    group.start("certificates", |stop| server.certificates.clone().watch(stop));
    group.start("self-check", |stop| self_check::run(server.engine.clone(), server.state.clone(), self_check::Pace::default(), stop));
    group.start_duty("cluster version", server, |server| Box::pin(cluster_version::decide(server, server.members.presence())));
    group.start_duty("downgrade completion", server, |server| Box::pin(cluster_version::end_downgrades(server, server.members.presence())));
    group.start_duty("cluster version log", server, |server| Box::pin(cluster_version::tell(server)));
    group.start_duty("slow disk", server, |server| Box::pin(sick_disk::watch(server)));
    group.start_duty("quorum", server, |server| Box::pin(majority::watch(server)));
    group.start_duty("space", server, |server| Box::pin(space::watch(server)));
    group.start_duty("space reclamation", server, |server| Box::pin(space::reclaim(server)));
    group.start_duty("corruption check", server, |server| Box::pin(corruption::watch(server)));
    group.start_duty("corruption check under an alarm", server, |server| Box::pin(corruption::examine(server)));
    group.start_duty("backups", server, |server| Box::pin(backups::run(server)));
    group.start_duty("revision timestamps", server, |server| Box::pin(times::note(server)));
    if !nameless.is_empty() {
        let server = server.clone();
        group.start_endless("initial member names", async move { publish::name_founders(&server, &nameless).await });
    }
}

/// Starts the one-off task of an empty member: it bootstraps the cluster, unless another initial
/// member has data.
pub fn for_a_new_cluster(server: &Arc<Server>, founders: Vec<Founder>, patience: &Arc<Patience>) {
    let group = Group { threads: &Handle::current(), end: server.consensus.stopping() };
    group.start_endless("bootstrap", found::found(server.clone(), founders, patience.clone()));
}
