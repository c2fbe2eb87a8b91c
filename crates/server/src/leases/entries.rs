//! Log entries proposed by the lease clock: revokes and checkpoints.

use super::clock::{CheckpointState, RevokeOutcome};
use super::{Error, Leases};
use rusd_storage::Rejection;
use rusd_storage::command::{
    LeaseCheckpoint, LeaseExpire, LeaseRevoke, lease_checkpoint, proposal,
};
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, warn};

/// Delay after a failed entry, before its waiters trigger another.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Smaller ids were chosen by clients, which may reuse them. Server-chosen ids are random and
/// almost always larger; their leases use only commands that older releases know, so a downgrade
/// stays possible.
const MIN_SERVER_CHOSEN_ID: i64 = 1 << 32;
/// Time a departing leader spends checkpointing its leases.
const FINAL_CHECKPOINT_TIMEOUT: Duration = Duration::from_millis(500);

impl Leases {
    /// Makes one attempt to revoke an expired lease.
    pub(super) async fn revoke(self: Arc<Self>, id: i64, term: u64) {
        let Ok(_permit) = self.in_flight.acquire().await else { return };
        let attempt = self.try_revoke(id, term).await;
        let mut clock = self.clock.lock();
        if clock.term() == Some(term) {
            clock.revoke_ended(id, attempt);
        }
    }

    async fn try_revoke(&self, id: i64, term: u64) -> RevokeOutcome {
        let granted = {
            let clock = self.clock.lock();
            match clock.revoking(id).filter(|_| clock.term() == Some(term)) {
                Some(granted) => granted,
                None => return RevokeOutcome::Refused,
            }
        };
        // Consensus also rejects proposals without a quorum, but notices the loss later.
        if !self.leadership.has_quorum(term) {
            return RevokeOutcome::Refused;
        }
        let names_grant =
            id < MIN_SERVER_CHOSEN_ID && granted != 0 && self.leadership.all_support_grant_index();
        // The state may hold a newer grant that the clock has not observed yet. Check this last,
        // after the members' protocol versions.
        if self.state.lease(id, false).is_some_and(|(lease, _)| lease.granted != granted) {
            return RevokeOutcome::Refused;
        }
        let command = match names_grant {
            true => proposal::Command::LeaseExpire(LeaseExpire { id, granted }),
            false => proposal::Command::LeaseRevoke(LeaseRevoke { id }),
        };
        match self.leadership.submit_in_term(command, term).await {
            Ok(_) => {
                self.expired.inc();
                RevokeOutcome::Gone
            }
            Err(Error::Rejected(Rejection::LeaseNotFound)) => RevokeOutcome::Gone,
            Err(Error::NotLeader | Error::TooManyRequests) => RevokeOutcome::Refused,
            Err(error) => {
                debug!(%error, lease = id, "failed to revoke an expired lease");
                RevokeOutcome::Unknown
            }
        }
    }

    /// Writes checkpoints to the log. They may be there even if the proposal fails.
    pub(super) async fn checkpoint(self: Arc<Self>, items: Vec<lease_checkpoint::Item>, term: u64) {
        let ids: Vec<i64> = items.iter().map(|item| item.id).collect();
        let items = self.of_current_grants(items);
        if !items.is_empty()
            && let Err(error) = self.write(items, term).await
        {
            warn!(%error, "lease checkpoint failed; its outcome is unknown");
        }
        let mut clock = self.clock.lock();
        if clock.term() == Some(term) {
            ids.iter().for_each(|id| clock.checkpoint_ended(*id));
        }
        self.notify_clears(&clock);
    }

    /// Drops the items of revoked leases, which the clock notices only later. The others carry
    /// their grant index, because a revoke and a new grant may still precede them in the log.
    fn of_current_grants(
        &self,
        mut items: Vec<lease_checkpoint::Item>,
    ) -> Vec<lease_checkpoint::Item> {
        // An imported lease has no grant index. Any later grant of its id follows this index, which
        // must be read before the lease is looked up.
        let applied = self.state.applied_index();
        items.retain(|item| {
            self.state.lease(item.id, false).is_some_and(|(lease, _)| lease.granted == item.granted)
        });
        items.iter_mut().filter(|item| item.granted == 0).for_each(|item| item.granted = applied);
        items
    }

    /// Clears checkpoints through the log. Keep-alives for these leases wait for it.
    pub(super) async fn clear(self: Arc<Self>, ids: Vec<i64>, term: u64) {
        let items = ids
            .iter()
            .map(|id| lease_checkpoint::Item { id: *id, remaining_ttl_secs: 0, granted: 0 })
            .collect();
        let left = match self.write(items, term).await {
            Ok(()) => CheckpointState::None,
            Err(error) => {
                debug!(%error, "failed to clear lease checkpoints");
                tokio::time::sleep(RETRY_DELAY).await;
                CheckpointState::Set
            }
        };
        let mut clock = self.clock.lock();
        if clock.term() == Some(term) {
            clock.clear_ended(&ids, left);
        }
        self.notify_clears(&clock);
    }

    async fn write(&self, items: Vec<lease_checkpoint::Item>, term: u64) -> Result<(), Error> {
        self.leadership
            .submit_in_term(proposal::Command::LeaseCheckpoint(LeaseCheckpoint { items }), term)
            .await
            .map(drop)
    }

    /// Checkpoints all leases for the next leader. Called last before shutdown or a leader
    /// transfer. A no-op on followers; takes at most `FINAL_CHECKPOINT_TIMEOUT`.
    pub async fn checkpoint_all(self: &Arc<Self>) {
        let (batches, term) = {
            let Ok(mut clock) = self.leading_clock() else { return };
            (clock.take_remaining(), clock.term())
        };
        let Some(term) = term else { return };
        // Spawn tasks, because an in-flight entry must be tracked to completion even after the
        // timeout.
        let written: Vec<_> = batches
            .into_iter()
            .map(|items| tokio::spawn(self.clone().checkpoint(items, term)))
            .collect();
        let _ = tokio::time::timeout(FINAL_CHECKPOINT_TIMEOUT, futures::future::join_all(written))
            .await;
    }
}
