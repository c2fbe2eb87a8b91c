//! Leader change notification: wakes retrying requests as soon as a new leader can serve them,
//! without waiting for their backoff or timeout.
//!
//! A leader change has two events. First the members learn the new leader. But that leader rejects
//! writes and keep-alives until a quorum has its first entry, so a retry at the first event is
//! always too early. A member sees the second event when it applies that entry.

use std::time::Duration;
use tokio::sync::watch;

/// Signals both events. Cheap to clone.
#[derive(Clone)]
pub struct LeaderChange {
    leader: watch::Receiver<u64>,
    applied_term: watch::Receiver<u64>,
}

/// The leadership state before an attempt. Reading it afterwards would miss a change during the
/// attempt.
#[derive(Clone, Copy, Debug)]
pub struct LeaderView {
    /// The believed leader; 0 if there is none.
    pub leader: u64,
    /// The term of the last applied entry.
    pub applied_term: u64,
}

impl LeaderChange {
    /// Watches the believed leader and the term of the last applied entry.
    pub fn new(leader: watch::Receiver<u64>, applied_term: watch::Receiver<u64>) -> Self {
        Self { leader, applied_term }
    }

    /// Returns the current view.
    pub fn view(&self) -> LeaderView {
        let leader = *self.leader.borrow();
        LeaderView { leader, applied_term: *self.applied_term.borrow() }
    }

    /// Backs off after a rejection until either event occurs, for at most `max_delay`.
    pub async fn backoff(&self, before: LeaderView, max_delay: Duration) {
        // Backoffs are rare; boxing keeps this future out of every request's.
        Box::pin(async {
            tokio::select! {
                () = until(&self.leader, |now| now != before.leader) => {}
                () = until(&self.applied_term, |now| now > before.applied_term) => {}
                () = tokio::time::sleep(max_delay) => {}
            }
        })
        .await;
    }

    /// Waits for the known leader's response, or returns `None` if it is replaced first: a hung
    /// leader never responds. The request must be idempotent.
    pub async fn unless_replaced<T>(
        &self,
        before: LeaderView,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            response = response => Some(response),
            () = until(&self.leader, |now| now != before.leader && now != 0) => None,
        }
    }
}

/// Never resolves once the sender is gone, so that a stopping member does not retry in a busy loop.
async fn until(watched: &watch::Receiver<u64>, holds: impl Fn(u64) -> bool) {
    if watched.clone().wait_for(|now| holds(*now)).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::poll;
    use std::pin::pin;
    use std::task::Poll;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn a_backoff_ends_at_either_event_even_during_the_attempt() {
        let (leader, term) = (watch::Sender::new(1), watch::Sender::new(4));
        let leader_change = LeaderChange::new(leader.subscribe(), term.subscribe());
        for (signal, value) in [(&leader, 2), (&term, 5)] {
            let before = leader_change.view();
            let mut backoff = pin!(leader_change.backoff(before, LONG));
            assert!(poll!(&mut backoff).is_pending());
            signal.send_replace(value);
            assert!(poll!(backoff).is_ready());
            assert!(poll!(pin!(leader_change.backoff(before, LONG))).is_ready());
        }
        drop((leader, term));
        let begun = tokio::time::Instant::now();
        leader_change.backoff(leader_change.view(), LONG).await;
        assert_eq!(begun.elapsed(), LONG);
    }

    #[tokio::test]
    async fn a_response_is_awaited_until_the_leader_changes() {
        let (leader, term) = (watch::Sender::new(1), watch::Sender::new(4));
        let leader_change = LeaderChange::new(leader.subscribe(), term.subscribe());
        let before = leader_change.view();
        let mut request = pin!(leader_change.unless_replaced(before, std::future::pending::<()>()));
        leader.send_replace(0);
        assert!(poll!(&mut request).is_pending(), "there is no other leader yet");
        leader.send_replace(2);
        assert_eq!(poll!(request), Poll::Ready(None));
        assert_eq!(leader_change.unless_replaced(before, async { 7 }).await, Some(7));
    }
}
