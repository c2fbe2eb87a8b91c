//! How long a large list or a snapshot waits for its client.
//!
//! Such a response keeps the history that it reads from being removed. That does no harm while
//! there is space, so a client may be as slow as it likes, as long as it reads at all. When space
//! is short, it must keep a minimum rate. When its history is about to stop all writes, it ends.
//! `response_budget.rs` has the rule for memory.

use rusd_server::Server;
use rusd_server::requests::quota;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};

/// A client that takes no part of its response for this long has stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// While its history or its turn is needed, a client must average this rate.
const MIN_BYTES_PER_SEC: u64 = 64 << 10;
/// It may fall behind that rate by this much.
const GRACE: Duration = Duration::from_secs(30);
/// How often a waiting response checks whether it must give way.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a response has ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Abandoned {
    #[error("the client disconnected")]
    Disconnected,
    #[error("the client has stalled: it read too little of its response for two minutes")]
    Stalled,
    #[error("the client was too slow: space is short, and a compaction waits for its revision")]
    HistoryNeeded,
    #[error("the client was too slow, and no other snapshot could begin")]
    TurnNeeded,
}

/// Returns why a response must give way. It is told whether the client is behind the minimum rate.
type Demand = Box<dyn Fn(bool) -> Option<Abandoned> + Send + Sync>;

/// Decides when one response has waited too long for its client.
pub struct SendTimeout {
    demand: Demand,
    sent_bytes: u64,
    waited: Duration,
}

impl SendTimeout {
    /// For a response that has pinned the history at this compact revision. With `None`, it has
    /// read all its data.
    pub fn new(server: Arc<Server>, pinned: Option<i64>) -> Self {
        Self::with(move |is_behind| {
            let is_needed = server.state.store().needs_history_after(pinned?)
                && (is_behind || quota::is_garbage_near_ceiling(&server));
            is_needed.then_some(Abandoned::HistoryNeeded)
        })
    }

    /// For a response that has one of these turns. A slow client must not keep the last one.
    pub fn holding_one_of(self, turns: Arc<Semaphore>) -> Self {
        let earlier = self.demand;
        Self::with(move |is_behind| {
            let is_needed = is_behind && turns.available_permits() == 0;
            earlier(is_behind).or(is_needed.then_some(Abandoned::TurnNeeded))
        })
    }

    fn with(demand: impl Fn(bool) -> Option<Abandoned> + Send + Sync + 'static) -> Self {
        Self { demand: Box::new(demand), sent_bytes: 0, waited: Duration::ZERO }
    }

    /// Queues a part of the response, which has this many bytes, once the client has made room.
    ///
    /// # Errors
    /// The response must end.
    pub async fn send<T>(
        &mut self,
        queue: &mpsc::Sender<T>,
        part: T,
        bytes: usize,
    ) -> Result<(), Abandoned> {
        // A client that keeps up costs no timer.
        let slot = match queue.try_reserve() {
            Ok(slot) => slot,
            Err(_) => self.wait_for_room(queue).await?,
        };
        slot.send(part);
        self.sent_bytes += bytes as u64;
        Ok(())
    }

    async fn wait_for_room<'a, T>(
        &mut self,
        queue: &'a mpsc::Sender<T>,
    ) -> Result<mpsc::Permit<'a, T>, Abandoned> {
        let began = Instant::now();
        let allowed = GRACE + Duration::from_secs(self.sent_bytes / MIN_BYTES_PER_SEC);
        let slot = loop {
            if let Some(cause) = (self.demand)(self.waited + began.elapsed() > allowed) {
                return Err(cause);
            }
            match timeout(CHECK_INTERVAL, queue.reserve()).await {
                Ok(slot) => break slot.map_err(|_| Abandoned::Disconnected)?,
                Err(_) if began.elapsed() >= STALL_TIMEOUT => return Err(Abandoned::Stalled),
                Err(_) => {}
            }
        };
        self.waited += began.elapsed();
        Ok(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 100 parts of 256 KiB to a client that takes one in each interval.
    async fn outcome(interval_secs: u64, free_turns: usize) -> Result<(), Abandoned> {
        let (queue, mut parts) = mpsc::channel(1);
        tokio::spawn(async move {
            while parts.recv().await.is_some() {
                tokio::time::sleep(Duration::from_secs(interval_secs)).await;
            }
        });
        let mut limit =
            SendTimeout::with(|_| None).holding_one_of(Arc::new(Semaphore::new(free_turns)));
        for _ in 0..100 {
            limit.send(&queue, (), 256 << 10).await?;
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_is_served_unless_it_stalls_or_is_in_the_way() {
        assert_eq!(outcome(100, 1).await, Ok(()));
        assert_eq!(outcome(130, 1).await, Err(Abandoned::Stalled));
        assert_eq!(outcome(3, 0).await, Ok(()));
        assert_eq!(outcome(5, 0).await, Err(Abandoned::TurnNeeded));
    }
}
