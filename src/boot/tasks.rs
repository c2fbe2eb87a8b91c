//! The tasks that live as long as their member. They start here, each in a group that says on which
//! threads it runs and what ends it.
//!
//! | group | threads | begins | ends |
//! |---|---|---|---|
//! | [`beside_openraft`] | consensus | with openraft | with openraft, after the last call |
//! | [`for_clients`], leases | consensus | once peers are served | after the last call |
//! | [`for_clients`], watches, last hour | front | once peers are served | after the last call |
//! | [`of_its_own_accord`] | consensus | once peers are served | at the first signal |
//! | [`for_a_new_cluster`] | consensus | once peers are served | when done, or with openraft |
//!
//! Some tasks live long and belong to others: one for each port (`listening.rs`), one that ends
//! streams without a leader (`src/grpc/front/gates.rs`), and those of the process for signals
//! (`signals.rs`). A task for one piece of work starts where the work is.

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

/// What a member does until it is broken off.
type Duty = for<'a> fn(&'a Arc<Server>) -> BoxFuture<'a, ()>;

/// Tasks on the same threads, with the same end.
struct Group<'a> {
    threads: &'a Handle,
    end: &'a CancellationToken,
}

impl Group<'_> {
    /// Starts a task that is told of the end, and may take a moment to finish what it has begun.
    fn start<F: Future<Output = ()> + Send + 'static>(&self, name: &'static str, task: impl FnOnce(CancellationToken) -> F) {
        let work = task(self.end.clone());
        self.threads.spawn(async move {
            tracing::trace!(task = name, "the task begins");
            work.await;
            tracing::trace!(task = name, "the task has ended");
        });
    }

    /// Starts a task that is broken off at the end, wherever it waits.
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

/// Starts what consensus can't do without: it follows openraft, knows the other members, and helps
/// where openraft falls short. `forwarding` brings proposals to the leader.
pub fn beside_openraft(server: &Arc<Server>, forwarding: BoxFuture<'static, ()>) {
    let (consensus, presence) = (&server.consensus, server.members.presence());
    let group = Group { threads: &Handle::current(), end: consensus.stopping() };
    group.start("view of openraft", |_| consensus.clone().follow());
    group.start("search for a leader", |_| consensus.clone().look_for_leader());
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
    group.start_endless("votes for new members", server.members.clone().promote_pending());
    group.start_endless("fencing", fencing::watch(consensus.clone(), server.state.clone()));
    group.start("log purging", |_| LogPurging::of(server).run());
}

/// Starts what clients need until their last call has ended. `front` are the threads that serve
/// them.
pub fn for_clients(api: &Api, front: &Handle, end: &CancellationToken) {
    let leases = Group { threads: &Handle::current(), end };
    leases.start("clock of leases", |end| api.leases.clone().run(end));
    // (4) of `assemble.rs`: not on the threads of consensus.
    let watches = Group { threads: front, end };
    watches.start("events for watchers", |end| api.hub.clone().follow(end));
    watches.start("history for lagging watchers", |end| api.hub.clone().catch_up(end));
    let api = api.clone();
    watches.start_endless("last hour", async move { recent::keep(&api.metrics, &api.server, &api.hub).await });
}

/// Starts what a member does without being asked. A leader's duty sleeps while another member
/// leads. `nameless` are founders whose names it publishes if they don't.
pub fn of_its_own_accord(server: &Arc<Server>, nameless: Vec<Founder>, stop: &CancellationToken) {
    let group = Group { threads: &Handle::current(), end: stop };
    let (history, leadership) = (Arc::new(StateHistory(server.state.clone())), Arc::new(RaftLeadership::of(server)));
    let compactor = Compactor::new(server.config.auto_compaction, history, leadership);
    group.start("auto compaction", |stop| compactor.run(stop));
    group.start("sweep", |stop| compactor::sweep(server.clone(), stop));
    group.start("certificates", |stop| server.certificates.clone().watch(stop));
    group.start("self-check", |stop| self_check::run(server.engine.clone(), server.state.clone(), self_check::Pace::default(), stop));
    group.start_duty("cluster version", server, |server| Box::pin(cluster_version::decide(server, server.members.presence())));
    group.start_duty("end of downgrades", server, |server| Box::pin(cluster_version::end_downgrades(server, server.members.presence())));
    group.start_duty("news of the cluster version", server, |server| Box::pin(cluster_version::tell(server)));
    group.start_duty("sick disk", server, |server| Box::pin(sick_disk::watch(server)));
    group.start_duty("majority", server, |server| Box::pin(majority::watch(server)));
    group.start_duty("space", server, |server| Box::pin(space::watch(server)));
    group.start_duty("smaller file", server, |server| Box::pin(space::reclaim(server)));
    group.start_duty("comparison of histories", server, |server| Box::pin(corruption::watch(server)));
    group.start_duty("comparison under an alarm", server, |server| Box::pin(corruption::examine(server)));
    group.start_duty("backups", server, |server| Box::pin(backups::run(server)));
    group.start_duty("times of revisions", server, |server| Box::pin(times::note(server)));
    if !nameless.is_empty() {
        let server = server.clone();
        group.start_endless("names of founders", async move { publish::name_founders(&server, &nameless).await });
    }
}

/// Starts what an empty member does once: it founds the cluster, unless another founder brings
/// data.
pub fn for_a_new_cluster(server: &Arc<Server>, founders: Vec<Founder>, patience: &Arc<Patience>) {
    let group = Group { threads: &Handle::current(), end: server.consensus.stopping() };
    group.start_endless("founding", found::found(server.clone(), founders, patience.clone()));
}
