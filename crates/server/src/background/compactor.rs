//! Auto compaction, driven by the leader: retains a period or a number of revisions of history.
//! Each member then garbage-collects the compacted records from its disk.

use super::revision_times::{RevisionTimes, sample_interval};
use crate::leases::Leadership;
use crate::{Error, Server};
use rusd_config::Retention;
use rusd_network::tick;
use rusd_storage::Rejection;
use rusd_storage::command::{Compact, proposal};
use rusd_watch::History;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

const HOUR: Duration = Duration::from_secs(3600);
/// Compaction interval in `revision` mode.
const REVISION_INTERVAL: Duration = Duration::from_secs(300);

/// Delay before GC starts or tries again, so that compactions in quick succession share a round.
const GC_START_DELAY: Duration = Duration::from_millis(100);
/// Interval between checks for garbage that no compaction announces, such as expired leases.
const GC_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// An urgent compaction sleeps only while it waits for another thread, and at most this long.
const URGENT_DELAY: Duration = Duration::from_millis(1);

/// Compacts while this member is the leader.
pub struct Compactor {
    retention: Retention,
    history: Arc<dyn History>,
    leadership: Arc<dyn Leadership>,
    times: Option<RevisionTimes>,
}

impl Compactor {
    /// Creates a compactor that does nothing until [`Compactor::run`].
    pub fn new(
        retention: Retention,
        history: Arc<dyn History>,
        leadership: Arc<dyn Leadership>,
    ) -> Self {
        Self { retention, history, leadership, times: None }
    }

    /// Uses the member's samples, which outlast a restart. Without them it takes its own.
    pub fn with_times(self, times: RevisionTimes) -> Self {
        Self { times: Some(times), ..self }
    }

    /// Runs until cancelled.
    pub async fn run(self, cancel: CancellationToken) {
        let work = async {
            match self.retention {
                Retention::Off => std::future::pending().await,
                Retention::Periodic(period) => self.periodic(period).await,
                Retention::Revisions(keep) => self.by_revision(keep).await,
            }
        };
        tokio::select! {
            () = work => {}
            () = cancel.cancelled() => {}
        }
    }

    /// Compacts to the revision of one period ago, once a period or hour.
    async fn periodic(&self, period: Duration) {
        let times = self.times.clone().unwrap_or_default();
        let mut due = Instant::now();
        loop {
            if self.times.is_none() {
                times.add(Instant::now(), self.history.revision());
            }
            tokio::time::sleep(sample_interval(self.retention)).await;
            if Instant::now() >= due
                && let Some(target) = times.older_than(period)
                && target > self.history.compact_revision()
                && self.compact(target).await
            {
                due = Instant::now() + period.min(HOUR);
            }
        }
    }

    async fn by_revision(&self, keep: i64) {
        let mut done = 0;
        loop {
            tokio::time::sleep(REVISION_INTERVAL).await;
            // After `--bump-revision` the target may fall into the gap, which is already compacted
            // and counts as done. A failed read has been reported by the store.
            let Ok(target) = self.history.revision_before(keep) else { continue };
            if target > 0 && target != done && self.compact(target).await {
                done = target;
            }
        }
    }

    /// Compacts. Returns whether this revision needs no further attempt.
    async fn compact(&self, revision: i64) -> bool {
        // Not the leader: retry at the next sample.
        let Some(term) = self.leadership.leader_term() else { return false };
        match self
            .leadership
            .submit_in_term(proposal::Command::Compact(Compact { revision }), term)
            .await
        {
            Ok(_) => {
                info!(revision, "auto compaction");
                true
            }
            Err(Error::Rejected(Rejection::Compacted)) => true,
            Err(error) => {
                warn!(%error, revision, "auto compaction failed");
                false
            }
        }
    }
}

/// Garbage-collects compacted records, in batches small enough not to delay puts.
pub async fn collect_garbage(server: Arc<Server>, stop: CancellationToken) {
    let (batch, delay) =
        (server.config.compaction_batch_limit, server.config.compaction_sleep_interval);
    while stop.run_until_cancelled(wait_for_garbage(&server)).await.is_some() {
        loop {
            let (store, stopping) = (server.state.store(), stop.clone());
            let run_batch = move || store.compact_batch(batch, &|| !stopping.is_cancelled());
            match tokio::task::spawn_blocking(run_batch).await {
                Ok(Ok(true)) if !stop.is_cancelled() => {
                    stop.run_until_cancelled(pause(&server, delay)).await;
                }
                Ok(Err(error)) => {
                    tracing::error!(error = error.fault(), "compaction failed");
                    stop.run_until_cancelled(server.engine.repaired()).await;
                    break;
                }
                _ => break,
            }
        }
    }
}

/// Sleeps between two batches, unless the compaction is urgent or becomes so.
async fn pause(server: &Server, delay: Duration) {
    let until_urgent = async {
        while !server.state.store().is_compaction_urgent() {
            tick::next().await;
        }
        tokio::time::sleep(URGENT_DELAY).await;
    };
    let _ = tokio::time::timeout(delay, until_urgent).await;
}

async fn wait_for_garbage(server: &Server) {
    let signal = server.state.store().compaction_signal();
    if !server.state.store().is_compacting() {
        tokio::select! {
            () = signal.notified() => {}
            () = tick::every(GC_POLL_INTERVAL) => return,
        }
    }
    tokio::time::sleep(GC_START_DELAY).await;
}
