//! Learner readiness check for `MemberPromote`.
//!
//! The learner must respond to a ping, and promptly replicate everything the log held when the
//! request arrived. etcd instead requires 90% of the leader's index. That is meaningless here,
//! because the log of a cluster that was restored or migrated from etcd starts at 2^32. Also, a
//! learner that lacks a tenth of a long log would stall every commit that needs its vote.

use super::Members;
use crate::Error;
use crate::consensus::membership::Progress;
use rusd_storage::command::MemberRecord;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between checks of the learner's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Members {
    /// Whether this learner may be promoted. Only the leader can determine that.
    pub(super) async fn is_ready(&self, learner: &MemberRecord) -> Result<bool, Error> {
        // Ping first, to avoid waiting for a dead learner to catch up.
        let alive = learner.data_dir_id != 0 && self.is_alive(learner.id).await;
        Ok(alive
            && catches_up(learner.id, self.consensus.timeouts().round_trip, || {
                self.consensus.progress()
            })
            .await?)
    }

    /// Pings a member now; the periodic pings may not have noticed a recent exit.
    pub(super) async fn is_alive(&self, id: u64) -> bool {
        self.liveness.responds(id).await
    }
}

/// Whether a member reaches the current last index within `timeout`. `progress` returns `None`
/// after a leader change.
async fn catches_up(
    id: u64,
    timeout: Duration,
    progress: impl Fn() -> Option<Progress>,
) -> Result<bool, Error> {
    let progress = || progress().ok_or(Error::NotLeader);
    let (goal, began) = (progress()?.last, Instant::now());
    while !progress()?.has(id, goal) {
        if began.elapsed() >= timeout {
            return Ok(false);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::collections::BTreeMap;

    const TIMEOUT: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn readiness_depends_on_lag_not_on_absolute_indexes() {
        for begin in [0, 1 << 32] {
            let at = |last: u64, matched: u64| {
                Some(Progress {
                    last: begin + last,
                    matched: BTreeMap::from([(7, begin + matched)]),
                })
            };
            assert!(matches!(catches_up(7, TIMEOUT, || at(200, 200)).await, Ok(true)));
            assert!(
                matches!(catches_up(7, TIMEOUT, || at(200, 10)).await, Ok(false)),
                "it lacks nearly all, from {begin} on"
            );
            assert!(
                matches!(catches_up(8, TIMEOUT, || at(200, 200)).await, Ok(false)),
                "no known match index"
            );
            // The log grows as fast as the learner, which is always a few entries behind.
            let last_index = Cell::new(200);
            let moving = || at(last_index.replace(last_index.get() + 10), last_index.get() - 50);
            assert!(matches!(catches_up(7, TIMEOUT, moving).await, Ok(true)));
        }
        assert!(matches!(catches_up(7, TIMEOUT, || None).await, Err(Error::NotLeader)));
    }
}
