//! Routes keep-alives to the leader: served locally on the leader, otherwise forwarded in batches.
//!
//! Keep-alives that arrive while an RPC is in flight form the next batch. Renewal is idempotent, so
//! a failed RPC is retried against the current leader until the request times out. A request for an
//! expired lease is also retried, since the leader does not block the rest of the batch until that
//! lease is revoked. Requests never wait for a deposed leader.

use crate::Error;
use crate::leader_change::{LeaderChange, LeaderView};
use crate::leases::{LeaderLeases, RenewWait, TimeToLive};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Number of ids at which a batch is full. Its last request may exceed this.
const MAX_BATCH_IDS: usize = 4096;
/// A further RPC is started only if the last one is slow: a leader on an older release blocks a
/// whole batch on its expiring leases.
const MAX_RPCS_IN_FLIGHT: usize = 8;
/// An RPC that takes longer counts as slow.
const SLOW_RPC_THRESHOLD: Duration = Duration::from_millis(50);
/// Maximum number of queued keep-alives; more are rejected.
const MAX_QUEUED_IDS: usize = 65_536;
/// Initial retry delay. It doubles while a lease waits for its revoke.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum retry delay. Thousands of expired leases may wait for a second or more.
const MAX_RETRY_DELAY: Duration = Duration::from_millis(400);

/// Routes to the leader: `local` returns [`Error::NotLeader`] unless this member is the leader, and
/// `remote` forwards to it.
pub struct LeaseRouter {
    local: Arc<dyn LeaderLeases>,
    remote: Arc<dyn LeaderLeases>,
    leader_change: LeaderChange,
    request_timeout: Duration,
    queue: Mutex<RenewQueue>,
}

#[derive(Default)]
struct RenewQueue {
    waiting: VecDeque<RenewRequest>,
    /// Total number of lease ids in the queued requests.
    ids: usize,
    calls: usize,
    last_call: Option<Instant>,
}

/// Each lease's new TTL; `None` for those that must be retried.
type Renewed = Result<Vec<Option<i64>>, RenewFailure>;

/// Leases to renew, and the channel for the result.
struct RenewRequest {
    ids: Vec<i64>,
    reply: oneshot::Sender<Renewed>,
}

/// Why an RPC renewed nothing. A retry may succeed.
#[derive(Clone, Copy)]
enum RenewFailure {
    NoLeader,
    Timeout,
}

impl LeaseRouter {
    /// See the type's documentation for `local` and `remote`.
    pub fn new(
        local: Arc<dyn LeaderLeases>,
        remote: Arc<dyn LeaderLeases>,
        leader_change: LeaderChange,
        request_timeout: Duration,
    ) -> Arc<Self> {
        Arc::new(Self { local, remote, leader_change, request_timeout, queue: Mutex::default() })
    }

    /// Returns the handle for callers. Its RPCs keep `self` alive, because they outlive the caller
    /// that started them.
    pub fn leader_leases(self: &Arc<Self>) -> Arc<dyn LeaderLeases> {
        Arc::new(Routed(self.clone()))
    }

    /// Waits for a local or remote leader's response, unless the leader changes first.
    async fn unless_leader_changes<T>(
        &self,
        leader_view: LeaderView,
        pending: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.leader_change
            .unless_replaced(leader_view, pending)
            .await
            .unwrap_or(Err(Error::NotLeader))
    }

    async fn renew(
        self: &Arc<Self>,
        ids: Vec<i64>,
        until: RenewWait,
    ) -> Result<Vec<Option<i64>>, Error> {
        let deadline = Instant::now() + self.request_timeout;
        let (mut delay, mut failure) = (RETRY_DELAY, RenewFailure::NoLeader);
        loop {
            let leader_view = self.leader_change.view();
            match self
                .unless_leader_changes(leader_view, self.local.renew(ids.clone(), until))
                .await
            {
                Err(Error::NotLeader) => {}
                response => return response,
            }
            match tokio::time::timeout_at(deadline, self.enqueue(ids.clone())?).await {
                Ok(Ok(Ok(ttls))) if until.is_met(&ttls) => return Ok(ttls),
                Ok(Ok(Ok(_))) => {
                    (delay, failure) = ((2 * delay).min(MAX_RETRY_DELAY), RenewFailure::Timeout)
                }
                Ok(Ok(Err(reason))) => (delay, failure) = (RETRY_DELAY, reason),
                Ok(Err(_)) | Err(_) => {}
            }
            if Instant::now() + delay >= deadline {
                return Err(match failure {
                    RenewFailure::NoLeader => Error::NoLeader,
                    RenewFailure::Timeout => Error::Timeout,
                });
            }
            self.leader_change.backoff(leader_view, delay).await;
        }
    }

    fn enqueue(self: &Arc<Self>, ids: Vec<i64>) -> Result<oneshot::Receiver<Renewed>, Error> {
        let (reply, receiver) = oneshot::channel();
        let mut queue = self.queue.lock();
        if queue.ids >= MAX_QUEUED_IDS {
            return Err(Error::TooManyRequests);
        }
        queue.ids += ids.len();
        queue.waiting.push_back(RenewRequest { ids, reply });
        let slow = queue.last_call.is_some_and(|last| last.elapsed() >= SLOW_RPC_THRESHOLD);
        if queue.calls == 0 || (slow && queue.calls < MAX_RPCS_IN_FLIGHT) {
            queue.calls += 1;
            tokio::spawn(self.clone().forward_batches());
        }
        Ok(receiver)
    }

    /// Forwards batches to the leader until the queue is empty.
    async fn forward_batches(self: Arc<Self>) {
        while let Some(requests) = self.next_batch() {
            let ids: Vec<i64> =
                requests.iter().flat_map(|request| request.ids.iter().copied()).collect();
            let count = ids.len();
            let renewed = self.unless_leader_changes(
                self.leader_change.view(),
                self.remote.renew(ids, RenewWait::Soon),
            );
            let mut result = match tokio::time::timeout(self.request_timeout, renewed).await {
                Ok(Ok(ttls)) if ttls.len() == count => Ok(ttls.into_iter()),
                Ok(Err(Error::Timeout)) | Err(_) => Err(RenewFailure::Timeout),
                Ok(_) => Err(RenewFailure::NoLeader),
            };
            for RenewRequest { ids, reply } in requests {
                let ttls = result
                    .as_mut()
                    .map(|ttls| ttls.take(ids.len()).collect())
                    .map_err(|failure| *failure);
                // An error means that the caller is gone.
                let _ = reply.send(ttls);
            }
        }
    }

    /// Takes the next batch; on `None` the forwarding task must exit.
    fn next_batch(&self) -> Option<Vec<RenewRequest>> {
        let mut queue = self.queue.lock();
        let (mut requests, mut ids) = (Vec::new(), 0);
        while ids < MAX_BATCH_IDS
            && let Some(request) = queue.waiting.pop_front()
        {
            ids += request.ids.len();
            requests.push(request);
        }
        queue.ids -= ids;
        if requests.is_empty() {
            queue.calls -= 1;
            return None;
        }
        queue.last_call = Some(Instant::now());
        Some(requests)
    }

    async fn lookup_ttl(&self, id: i64, keys: bool) -> Result<Option<TimeToLive>, Error> {
        let attempts = async {
            loop {
                let leader_view = self.leader_change.view();
                match self
                    .unless_leader_changes(leader_view, self.local.time_to_live(id, keys))
                    .await
                {
                    Err(Error::NotLeader) => {}
                    response => return response,
                }
                match self
                    .unless_leader_changes(leader_view, self.remote.time_to_live(id, keys))
                    .await
                {
                    Err(Error::NotLeader | Error::NoLeader | Error::LeaderChanged) => {
                        self.leader_change.backoff(leader_view, RETRY_DELAY).await
                    }
                    response => return response,
                }
            }
        };
        tokio::time::timeout(self.request_timeout, attempts).await.unwrap_or(Err(Error::NoLeader))
    }
}

struct Routed(Arc<LeaseRouter>);

impl LeaderLeases for Routed {
    fn renew(
        &self,
        ids: Vec<i64>,
        until: RenewWait,
    ) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
        Box::pin(self.0.renew(ids, until))
    }
    fn try_renew_now(&self, id: i64) -> Option<i64> {
        self.0.local.try_renew_now(id)
    }
    fn time_to_live(
        &self,
        id: i64,
        keys: bool,
    ) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
        Box::pin(self.0.lookup_ttl(id, keys))
    }
}

/// An unreachable leader: every request fails with [`Error::NoLeader`].
pub struct UnreachableLeader;

impl LeaderLeases for UnreachableLeader {
    fn renew(&self, _: Vec<i64>, _: RenewWait) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
        Box::pin(async { Err(Error::NoLeader) })
    }
    fn time_to_live(&self, _: i64, _: bool) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
        Box::pin(async { Err(Error::NoLeader) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::watch;

    /// Returns twice the id after a delay. Lease 13 is always expiring, and the first `fail` calls
    /// fail.
    #[derive(Default)]
    struct Leader {
        calls: Mutex<Vec<usize>>,
        fail: usize,
    }

    impl LeaderLeases for Leader {
        fn renew(
            &self,
            ids: Vec<i64>,
            until: RenewWait,
        ) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
            assert_eq!(until, RenewWait::Soon, "a batch never waits for expired leases");
            let number = {
                let mut calls = self.calls.lock();
                calls.push(ids.len());
                calls.len()
            };
            Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(10)).await;
                let response = |id: &i64| (*id != 13).then_some(id * 2);
                if number <= self.fail {
                    Err(Error::NotLeader)
                } else {
                    Ok(ids.iter().map(response).collect())
                }
            })
        }
        fn time_to_live(
            &self,
            _: i64,
            _: bool,
        ) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
            Box::pin(async { Ok(Some(TimeToLive::default())) })
        }
    }

    struct Follower;

    impl LeaderLeases for Follower {
        fn renew(
            &self,
            _: Vec<i64>,
            _: RenewWait,
        ) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
            Box::pin(async { Err(Error::NotLeader) })
        }
        fn time_to_live(
            &self,
            _: i64,
            _: bool,
        ) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
            Box::pin(async { Err(Error::NotLeader) })
        }
    }

    fn routing(remote: Arc<dyn LeaderLeases>) -> Arc<dyn LeaderLeases> {
        following(remote, &watch::Sender::new(1), &watch::Sender::new(1))
    }

    fn following(
        remote: Arc<dyn LeaderLeases>,
        leader: &watch::Sender<u64>,
        term: &watch::Sender<u64>,
    ) -> Arc<dyn LeaderLeases> {
        let leader_change = LeaderChange::new(leader.subscribe(), term.subscribe());
        LeaseRouter::new(Arc::new(Follower), remote, leader_change, Duration::from_secs(7))
            .leader_leases()
    }

    /// Member 1 hangs. Member 2 rejects requests until its first entry, of term 2, is applied.
    struct Successor {
        leader: watch::Sender<u64>,
        term: watch::Sender<u64>,
    }

    impl Successor {
        async fn response<T>(&self, response: T) -> Result<T, Error> {
            if *self.leader.borrow() == 1 {
                std::future::pending::<()>().await;
            }
            if *self.term.borrow() == 2 { Ok(response) } else { Err(Error::NotLeader) }
        }
    }

    impl LeaderLeases for Successor {
        fn renew(
            &self,
            ids: Vec<i64>,
            _: RenewWait,
        ) -> BoxFuture<'_, Result<Vec<Option<i64>>, Error>> {
            Box::pin(self.response(vec![Some(5); ids.len()]))
        }
        fn time_to_live(
            &self,
            _: i64,
            _: bool,
        ) -> BoxFuture<'_, Result<Option<TimeToLive>, Error>> {
            Box::pin(self.response(Some(TimeToLive::default())))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_complete_as_soon_as_a_hung_leader_is_replaced() {
        let remote =
            Arc::new(Successor { leader: watch::Sender::new(1), term: watch::Sender::new(1) });
        let routed = following(remote.clone(), &remote.leader, &remote.term);
        let (begun, step) = (Instant::now(), RETRY_DELAY / 10);
        let election = async {
            for signal in [&remote.leader, &remote.term] {
                tokio::time::sleep(step).await;
                signal.send_replace(2);
            }
        };
        let (renewed, left, ()) =
            futures::join!(renew(&routed, 1), routed.time_to_live(1, false), election);
        assert_eq!(renewed.expect("the successor responds"), Some(5));
        assert!(left.expect("the successor responds").is_some());
        assert_eq!(begun.elapsed(), 2 * step, "time is paused, so only delays count");
    }

    async fn renew(routed: &Arc<dyn LeaderLeases>, id: i64) -> Result<Option<i64>, Error> {
        Ok(routed.renew(vec![id], RenewWait::First).await?[0])
    }

    #[tokio::test(start_paused = true)]
    async fn keep_alives_are_batched() {
        let leader = Arc::new(Leader::default());
        let routed = routing(leader.clone());
        let all = (0..1000).map(|n| n + 100).map(|id| routed.renew(vec![id, -id], RenewWait::All));
        let ttls = futures::future::join_all(all).await;
        for (n, response) in ttls.into_iter().enumerate() {
            let twice = 2 * (n as i64 + 100);
            assert_eq!(response.expect("the leader responds"), [Some(twice), Some(-twice)]);
        }
        assert!(leader.calls.lock().len() <= 2, "{:?}", leader.calls.lock());
        assert!(routed.time_to_live(1, false).await.expect("the leader responds").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn expired_leases_do_not_block_the_others() {
        let routed = routing(Arc::new(Leader::default()));
        let late = futures::future::join_all((0..6000).map(|_| renew(&routed, 13)));
        let healthy = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            for _ in 0..20 {
                let begun = Instant::now();
                assert_eq!(renew(&routed, 1).await.expect("the leader responds"), Some(2));
                assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
            }
            assert_eq!(
                routed.renew(vec![1, 13, 2], RenewWait::First).await.expect("the leader responds"),
                [Some(2), None, Some(4)]
            );
        };
        let (late, ()) = futures::join!(late, healthy);
        assert!(late.iter().all(|response| matches!(response, Err(Error::Timeout))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_leader_is_retried_until_the_timeout() {
        let routed = routing(Arc::new(Leader { fail: 20, ..Leader::default() }));
        assert_eq!(renew(&routed, 1).await.expect("found at last"), Some(2));
        let start = Instant::now();
        assert!(matches!(
            renew(&routing(Arc::new(UnreachableLeader)), 1).await,
            Err(Error::NoLeader)
        ));
        assert!(start.elapsed() <= Duration::from_secs(7));
    }
}
