//! A proposal that outlives its request.

use super::sender::Delivery;
use crate::consensus::waiters::Waiter;
use crate::requests::admission::Permit;
use rusd_storage::command::Response;
use tokio::time::Instant;

/// A proposal that may still commit after its request has timed out or was cancelled.
#[derive(Default)]
pub struct PendingProposal {
    pub(super) waiter: Option<Waiter>,
    pub(super) delivery: Delivery,
    pub(super) deadline: Option<Instant>,
    /// Its place in admission control, and when it counts as lost without proof.
    pub(super) permit: Option<(Permit, Instant)>,
}

impl PendingProposal {
    /// For a request whose client waits until `deadline`.
    pub fn until(deadline: Option<Instant>) -> Self {
        Self { waiter: None, delivery: Delivery::Unsent, deadline, permit: None }
    }

    /// Whether it was sent to a leader, and has no outcome yet.
    pub fn may_commit(&self) -> bool {
        self.waiter.is_some() && self.delivery.may_be_appended()
    }

    /// Waits for its response; `None` if it has no effect. It is not resubmitted, so this never
    /// returns if it was lost.
    pub async fn response(mut self) -> Option<Response> {
        let may_commit = self.may_commit();
        let mut waiter = self.waiter.take().filter(|_| may_commit)?;
        // A lost proposal must not keep its place in admission control for as long as this waits.
        if let Some((_permit, expiry)) = self.permit.take()
            && let Ok(outcome) = tokio::time::timeout_at(expiry, waiter.outcome()).await
        {
            return outcome.ok()?.ok();
        }
        waiter.outcome().await.ok()?.ok()
    }
}

impl Drop for PendingProposal {
    /// The entry still costs its work, so it keeps its place. Otherwise clients that give up and
    /// retry would fill the log without limit.
    fn drop(&mut self) {
        if self.may_commit()
            && let Some((waiter, (permit, expiry))) = self.waiter.take().zip(self.permit.take())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                if tokio::time::timeout_at(expiry, waiter.applies_in_epoch()).await == Ok(true) {
                    permit.applied();
                }
            });
        }
    }
}
