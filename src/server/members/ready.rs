//! Whether a learner is ready for the vote that a client wants to give it.
//!
//! It must answer now, and get within a moment all that the log held when the client asked. etcd
//! asks for nine tenths of the leader's index instead. That says nothing here, because the indexes
//! of a cluster that was restored, or taken over from an etcd, begin at 2^32. And a learner that
//! lacks a tenth of a long log would keep everybody waiting who needs its vote.

use super::Members;
use crate::server::Error;
use crate::server::consensus::membership::Progress;
use rusd_storage::command::MemberRecord;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two looks at how far it is.
const POLL: Duration = Duration::from_millis(5);

impl Members {
    /// Whether this learner may vote from now on. Only the leader can tell.
    pub(super) async fn is_ready(&self, learner: &MemberRecord) -> Result<bool, Error> {
        // The ping comes first, so that nobody waits for a dead learner to get further.
        let there = learner.data_dir_id != 0 && self.is_there(learner.id).await;
        Ok(there && catches_up(learner.id, self.consensus.timeouts().round_trip, || self.consensus.progress()).await?)
    }

    /// Whether a member answers now. That it ended a moment ago the regular pings may not know yet.
    pub(super) async fn is_there(&self, id: u64) -> bool {
        self.presence.answers(id).await
    }
}

/// Whether a member has within `timeout` what the log holds now. `progress` is `None` once another
/// member leads.
async fn catches_up(id: u64, timeout: Duration, progress: impl Fn() -> Option<Progress>) -> Result<bool, Error> {
    let progress = || progress().ok_or(Error::NotLeader);
    let (goal, began) = (progress()?.last, Instant::now());
    while !progress()?.has(id, goal) {
        if began.elapsed() >= timeout {
            return Ok(false);
        }
        tokio::time::sleep(POLL).await;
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
    async fn what_counts_is_the_log_and_not_its_indexes() {
        for begin in [0, 1 << 32] {
            let at = |last: u64, matched: u64| Some(Progress { last: begin + last, matched: BTreeMap::from([(7, begin + matched)]) });
            assert!(matches!(catches_up(7, TIMEOUT, || at(200, 200)).await, Ok(true)));
            assert!(matches!(catches_up(7, TIMEOUT, || at(200, 10)).await, Ok(false)), "it lacks nearly all, from {begin} on");
            assert!(matches!(catches_up(8, TIMEOUT, || at(200, 200)).await, Ok(false)), "nothing is known of it");
            // The log grows as fast as the learner, which is always a few entries behind.
            let looks = Cell::new(200);
            let moving = || at(looks.replace(looks.get() + 10), looks.get() - 50);
            assert!(matches!(catches_up(7, TIMEOUT, moving).await, Ok(true)));
        }
        assert!(matches!(catches_up(7, TIMEOUT, || None).await, Err(Error::NotLeader)));
    }
}
