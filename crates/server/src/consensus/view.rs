//! The local view of Raft leadership. `mod.rs` lists which query to use and how stale each can be.

use crate::consensus::Consensus;
use crate::consensus::leader_log::LeaderLogger;
use futures::future::BoxFuture;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use rusd_network::tick;
use rusd_storage::raft::types::TypeConfig;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Maximum interval between checks that a quorum has acknowledged a new leader.
const MAX_ACK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// openraft's view of leadership; changes rarely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RaftView {
    pub term: u64,
    /// Id of the leader; 0 if there is none.
    pub leader: u64,
    pub learner: bool,
    pub single_voter: bool,
    /// When this leader became known.
    pub since: Instant,
}

/// Lock-free cache of the part of the view that every request reads.
#[derive(Debug, Default)]
pub(super) struct LeaderCache {
    term: AtomicU64,
    leader: AtomicU64,
    /// The leader that was live at the last check; 0 forces a new check.
    live_leader: AtomicU64,
}

impl LeaderCache {
    pub fn update(&self, view: &RaftView) {
        self.term.store(view.term, Ordering::Release);
        self.leader.store(view.leader, Ordering::Release);
        self.live_leader.store(0, Ordering::Release);
    }
}

/// A point-in-time view of Raft, for Status and metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftStatus {
    /// Current term.
    pub term: u64,
    /// Leader id, or 0. Based on the last quorum ack or leader contact, never on openraft's view
    /// alone.
    pub leader: u64,
    /// Commit index, 1-based as in etcd (openraft's + 1).
    pub committed: u64,
    /// Applied index, 1-based as in etcd.
    pub applied: u64,
    /// Whether clients see this member as a learner.
    pub is_learner: bool,
}

pub(super) fn view_of(metrics: &RaftServerMetrics<TypeConfig>, since: Instant) -> RaftView {
    let config = metrics.membership_config.get_joint_config();
    RaftView {
        term: metrics.vote.leader_id.term,
        leader: metrics.current_leader.unwrap_or(0),
        learner: metrics.state == ServerState::Learner,
        single_voter: config.len() == 1 && config[0].len() == 1,
        since,
    }
}

impl Consensus {
    /// The current term, for response headers.
    pub fn term(&self) -> u64 {
        self.leader_cache.term.load(Ordering::Acquire)
    }

    /// The leader, for response headers; 0 if there is none. May be stale by one heartbeat
    /// interval.
    pub fn leader(&self) -> u64 {
        match self.leader_cache.live_leader.load(Ordering::Acquire) {
            0 => self.status().leader,
            live_leader => live_leader,
        }
    }

    /// Keeps [`Self::leader`] fresh, so that responses need no liveness check, and logs leader
    /// changes. Runs until consensus stops.
    pub async fn refresh_leader_cache(self: Arc<Self>) {
        let (mut logger, mut changed) = (LeaderLogger::default(), self.watch_leader());
        let refresh = async {
            loop {
                let RaftStatus { leader, term, .. } = self.status();
                logger.log_changes(self.member_id, leader, term);
                // After a restart a member briefly reports its former leader without having heard
                // from it. That must not count, because peers use it for fencing.
                let serves = leader == self.member_id
                    || (leader != 0 && self.links.leader_heard.is_within(self.timeouts().election));
                self.links.is_serving.store(serves, Ordering::Relaxed);
                self.leader_cache.live_leader.store(leader, Ordering::Release);
                if self.believed_leader() != leader {
                    // Another leader was elected meanwhile.
                    self.leader_cache.live_leader.store(0, Ordering::Release);
                }
                tokio::select! {
                    () = tick::every(self.refresh_interval(leader)) => {}
                    Ok(()) = changed.changed() => {}
                }
            }
        };
        self.stop.run_until_cancelled(refresh).await;
    }

    /// A heartbeat interval, or the shared tick if `leader` cannot time out before that.
    fn refresh_interval(&self, leader: u64) -> Duration {
        let timeouts = self.timeouts();
        let period = timeouts.election.saturating_sub(tick::INTERVAL);
        let lasts = if leader == self.member_id {
            let is_single_voter = self.view.borrow().single_voter;
            is_single_voter || self.has_quorum_within(period)
        } else {
            leader != 0 && self.links.leader_heard.is_within(period)
        };
        if lasts { tick::INTERVAL } else { timeouts.heartbeat }
    }

    /// Returns the current view. This takes a few locks.
    pub fn status(&self) -> RaftStatus {
        let view = *self.view.borrow();
        let data = self.data.borrow_watched();
        let committed = data.local_committed.as_ref().map_or(0, |id| id.index + 1);
        drop(data);
        let applied = self.waiters.applied_index();
        let leader = if self.has_leader(&view) { view.leader } else { 0 };
        RaftStatus {
            term: view.term,
            leader,
            committed: committed.max(applied),
            applied,
            is_learner: self.is_learner(),
        }
    }

    /// Whether this member is the leader, recently confirmed by a quorum.
    pub fn is_leader(&self) -> bool {
        self.status().leader == self.member_id
    }

    /// Whether there is a leader, or one has been heard so recently that it may be handing over.
    pub fn expects_leader(&self) -> bool {
        self.status().leader != 0 || self.links.leader_heard.is_within(self.timeouts().election)
    }

    /// Whether, since startup, this member has heard from a leader or been acknowledged as one by a
    /// quorum.
    pub fn had_a_leader(&self) -> bool {
        self.links.leader_heard.at().is_some() || self.has_led.load(Ordering::Relaxed)
    }

    /// Waits until this member [is the leader](Self::is_leader).
    pub async fn wait_until_leader(&self) {
        let mut leader = self.watch_leader();
        while !self.is_leader() {
            if *leader.borrow_and_update() == self.member_id {
                // Only the quorum's ack is missing. There is no notification for it, so poll.
                tokio::time::sleep(self.timeouts().heartbeat.min(MAX_ACK_POLL_INTERVAL)).await;
            } else if leader.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Whether the view's leader is live. openraft keeps reporting a partitioned leader, so the
    /// time since the last contact decides.
    fn has_leader(&self, view: &RaftView) -> bool {
        if view.leader == 0 {
            return false;
        }
        let election = self.timeouts().election;
        if view.leader == self.member_id {
            let is_leader = view.single_voter || self.has_quorum_within(election);
            self.has_led.fetch_or(is_leader, Ordering::Relaxed);
            return is_leader;
        }
        self.links.leader_heard.is_within(election) || view.since.elapsed() < election
    }

    /// The leader according to openraft, to which proposals are sent; 0 if there is none.
    pub fn believed_leader(&self) -> u64 {
        self.leader_cache.leader.load(Ordering::Acquire)
    }

    /// The believed leader together with its term.
    pub fn believed_leadership(&self) -> (u64, u64) {
        let view = *self.view.borrow();
        (view.leader, view.term)
    }

    /// When the current leader became known.
    pub fn leader_since(&self) -> Instant {
        self.view.borrow().since
    }

    /// Returns a watch on the believed leader.
    pub fn watch_leader(&self) -> watch::Receiver<u64> {
        self.leader.subscribe()
    }

    /// Tracks openraft's server metrics, and publishes the rare changes of the view. The channel
    /// closes when openraft stops.
    pub fn track_metrics(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(self.metrics_loop())
    }

    async fn metrics_loop(self: Arc<Self>) {
        let mut server = self.raft.server_metrics();
        loop {
            {
                let old = *self.view.borrow();
                let metrics = server.borrow_and_update();
                let mut new = view_of(&metrics, old.since);
                drop(metrics);
                if new.leader != old.leader || (new.term != old.term && new.leader != 0) {
                    new.since = Instant::now();
                }
                self.publish(old, new);
            }
            tokio::select! {
                changed = server.changed() => if changed.is_err() { break },
                () = self.stop.cancelled() => return,
            }
        }
        // At shutdown both happen at once, and openraft stopping is not a failure.
        if self.stop.is_cancelled() {
            return;
        }
        let reason = match &self.raft.metrics().borrow_watched().running_state {
            Err(fatal) => fatal.to_string(),
            Ok(()) => "raft stopped".to_owned(),
        };
        tracing::error!("consensus has stopped: {reason}");
        self.failed.send_replace(Some(reason));
    }

    fn publish(&self, old: RaftView, new: RaftView) {
        if new == old {
            return;
        }
        self.leader_cache.update(&new);
        self.role.update(|sources| sources.is_learner_in_raft = new.learner);
        self.view.send_replace(new);
        if new.leader != old.leader {
            if new.leader != 0 {
                self.leader_changes.fetch_add(1, Ordering::Relaxed);
            }
            // Publish before logging: requests depend on this, and logging may block.
            self.leader.send_replace(new.leader);
            tracing::info!(leader = format!("{:x}", new.leader), term = new.term, "leader changed");
        }
    }
}
