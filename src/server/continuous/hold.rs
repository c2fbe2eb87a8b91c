//! Holds the changes that are not uploaded, on every member, so that a failover leaves no gap.
//!
//! Compaction still hides revisions at once, but does not remove them until the leader has uploaded
//! them. Held history counts toward the quota, so the hold gives way at a cap, and near the quota.

use super::status::TICK;
use crate::backup::continuous::segment::TimeSample;
use crate::backup::continuous::time::now_ms;
use crate::config::ContinuousConfig;
use crate::server::Server;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// Beyond this every second sample is dropped. It lasts for an outage of almost two hours.
const SAMPLES_MAX: usize = 1 << 16;
/// From this share of the quota on, compaction waits for an upload only for `QUOTA_GRACE`.
const QUOTA_PERCENT: u64 = 85;
/// Longer than a segment takes from a write to a follower's next poll.
pub const QUOTA_GRACE: Duration = Duration::from_secs(6);

/// Whether the store is so full that compaction should not wait.
pub fn is_near_quota(server: &Server) -> bool {
    let limit = server.config.quota_bytes.map(|quota| quota / 100 * QUOTA_PERCENT);
    limit.is_some_and(|limit| server.state.held_bytes() > limit) || server.engine.is_low()
}

/// Runs until cancelled.
pub async fn run(server: &Server, config: &ContinuousConfig) {
    let status = &server.continuous;
    let (mut sampled, mut released_bytes) = (None, 0);
    // The uploaded revision, and since when a compaction has been waiting beyond it.
    let mut waiting: Option<(i64, Instant)> = None;
    loop {
        tokio::time::sleep(TICK).await;
        let (progress, store) = (status.progress(), server.state.store());
        let head = server.state.with_feed(|feed| {
            feed.release(progress.index);
            feed.head()
        });
        let mut samples = status.samples.lock();
        if sampled.replace(head.position) != Some(head.position) {
            // The time is read last, so a sample never has a change from after its time.
            let (index, revision) = (head.position.index, head.revision);
            samples.push_back((TimeSample { index, revision, time_ms: now_ms() }, head.bytes));
        }
        if samples.len() > SAMPLES_MAX {
            *samples = samples.iter().skip(1).step_by(2).copied().collect();
        }
        while let Some((_, bytes)) = samples.pop_front_if(|(at, _)| at.index <= progress.index) {
            released_bytes = bytes;
        }
        drop(samples);
        // A snapshot install restarts the count.
        released_bytes = released_bytes.min(head.bytes);
        let pending = head.bytes - released_bytes;
        status.pending_bytes.store(pending, Relaxed);
        waiting = (store.compact_revision() > progress.revision).then(|| {
            let unchanged = waiting.filter(|(revision, _)| *revision == progress.revision);
            unchanged.unwrap_or((progress.revision, Instant::now()))
        });
        let is_over_cap = waiting.is_some_and(|(_, since)| {
            pending > config.hold_bytes
                || since.elapsed() > QUOTA_GRACE
                    && (is_near_quota(server) || status.is_over_cap.load(Relaxed))
        });
        store.hold_after(if is_over_cap { i64::MAX } else { progress.revision });
        if !status.is_over_cap.swap(is_over_cap, Relaxed) && is_over_cap {
            tracing::error!(
                pending_bytes = pending,
                uploaded_revision = progress.revision,
                "continuous backup is too far behind: compaction resumes, and will leave a gap"
            );
        }
    }
}
