//! How long a large list or a snapshot waits for its client.
//!
//! Such a response keeps the history that it reads from being removed. That does no harm while
//! there is space, so a client may be as slow as it likes, as long as it reads at all.
//! `response_budget.rs` has the rule for memory.

use rusd_storage::mvcc::Store;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

/// A client that takes no part of its response for this long has stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
/// While its history is needed, a client must average this rate.
const MIN_BYTES_PER_SEC: u64 = 64 << 10;
/// It may fall behind that rate by this much.
const GRACE: Duration = Duration::from_secs(30);
/// How often a waiting response checks whether its history is needed.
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
}

/// The waiting of one response.
pub struct Patience {
    is_history_needed: Box<dyn Fn() -> bool + Send + Sync>,
    sent_bytes: u64,
    waited: Duration,
}

impl Patience {
    /// For a response that has pinned the history of `store` at this compact revision. With `None`,
    /// it has read all its data.
    pub fn new(store: Arc<Store>, pinned: Option<i64>) -> Self {
        Self::unless(move || pinned.is_some_and(|pinned| store.needs_history_after(pinned)))
    }

    fn unless(is_history_needed: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            is_history_needed: Box::new(is_history_needed),
            sent_bytes: 0,
            waited: Duration::ZERO,
        }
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
        let began = Instant::now();
        let allowed = GRACE + Duration::from_secs(self.sent_bytes / MIN_BYTES_PER_SEC);
        let slot = loop {
            if self.waited + began.elapsed() > allowed && (self.is_history_needed)() {
                return Err(Abandoned::HistoryNeeded);
            }
            match timeout(CHECK_INTERVAL, queue.reserve()).await {
                Ok(slot) => break slot.map_err(|_| Abandoned::Disconnected)?,
                Err(_) if began.elapsed() >= STALL_TIMEOUT => return Err(Abandoned::Stalled),
                Err(_) => {}
            }
        };
        slot.send(part);
        self.waited += began.elapsed();
        self.sent_bytes += bytes as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends 100 parts of 256 KiB to a client that takes one in each interval.
    async fn outcome(interval_secs: u64, is_history_needed: bool) -> Result<(), Abandoned> {
        let (queue, mut parts) = mpsc::channel(1);
        tokio::spawn(async move {
            while parts.recv().await.is_some() {
                tokio::time::sleep(Duration::from_secs(interval_secs)).await;
            }
        });
        let mut patience = Patience::unless(move || is_history_needed);
        for _ in 0..100 {
            patience.send(&queue, (), 256 << 10).await?;
        }
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_is_served_unless_it_stalls_or_its_history_is_needed() {
        assert_eq!(outcome(100, false).await, Ok(()));
        assert_eq!(outcome(130, false).await, Err(Abandoned::Stalled));
        assert_eq!(outcome(3, true).await, Ok(()));
        assert_eq!(outcome(5, true).await, Err(Abandoned::HistoryNeeded));
    }
}
