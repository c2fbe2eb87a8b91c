//! Lookups that outlive their callers.
//!
//! If the first name server is silent, every lookup takes five seconds. That is longer than most
//! attempts to connect may last. If each attempt began a lookup of its own, none would ever see a
//! result. So all callers with the same question share one lookup, which runs to its end, and a
//! later attempt finds its result.
//!
//! A result is kept for twice the time that its lookup took. So there is practically no cache while
//! DNS is fast, and a corrected record takes effect at once. A failure is never kept.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A result lasts for this multiple of its lookup's duration, which covers the pause between two
/// attempts that were too short for the lookup.
const LIFETIME_FACTOR: u32 = 2;
/// No result lasts longer, since it may be out of date.
const MAX_LIFETIME: Duration = Duration::from_secs(30);
/// Further lookups run without being shared.
const MAX_LOOKUPS: usize = 1024;

/// The running lookups and the recent results, by their question `K`.
#[derive(Debug)]
pub(crate) struct Lookups<K, T, E>(Mutex<BTreeMap<K, Lookup<T, E>>>);

/// The result of a lookup and the time of its end; `None` while it runs.
type Outcome<T, E> = Option<(Result<T, E>, Instant)>;
type Subscription<T, E> = watch::Receiver<Outcome<T, E>>;

#[derive(Debug)]
struct Lookup<T, E> {
    began: Instant,
    outcome: Subscription<T, E>,
}

/// Passes the result of a lookup to all its callers.
pub(crate) struct Reply<T, E>(watch::Sender<Outcome<T, E>>);

impl<T, E> Reply<T, E> {
    pub fn send(self, result: Result<T, E>) {
        self.0.send_replace(Some((result, Instant::now())));
    }
}

impl<K: Ord, T: Clone, E: Clone> Lookups<K, T, E> {
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Returns a recent result, or waits for one. If no lookup runs, `start` must begin one in
    /// another task. Returns `None` if that task ends without a reply, as when its runtime stops.
    pub async fn get(&self, key: K, start: impl FnOnce(Reply<T, E>)) -> Option<Result<T, E>> {
        let (mut outcome, reply) = self.join(key);
        if let Some(reply) = reply {
            start(reply);
        }
        let outcome = outcome.wait_for(Option::is_some).await.ok()?;
        outcome.as_ref().map(|(result, _)| result.clone())
    }

    /// Also returns a reply if the caller has to start the lookup.
    fn join(&self, key: K) -> (Subscription<T, E>, Option<Reply<T, E>>) {
        let mut lookups = self.0.lock();
        lookups.retain(|_, lookup| lookup.is_running() || lookup.has_fresh_result());
        if let Some(lookup) = lookups.get(&key) {
            return (lookup.outcome.clone(), None);
        }
        let (sender, outcome) = watch::channel(None);
        if lookups.len() < MAX_LOOKUPS {
            lookups.insert(key, Lookup { began: Instant::now(), outcome: outcome.clone() });
        }
        (outcome, Some(Reply(sender)))
    }

    /// For how long this lookup has been running; `None` if it does not run.
    pub fn running_for(&self, key: &K) -> Option<Duration> {
        let lookups = self.0.lock();
        lookups.get(key).filter(|lookup| lookup.is_running()).map(|lookup| lookup.began.elapsed())
    }
}

impl<T, E> Lookup<T, E> {
    fn is_running(&self) -> bool {
        let has_sender = self.outcome.has_changed().is_ok();
        has_sender && self.outcome.borrow().is_none()
    }

    fn has_fresh_result(&self) -> bool {
        let Some((Ok(_), ended)) = &*self.outcome.borrow() else { return false };
        ended.elapsed() < ((*ended - self.began) * LIFETIME_FACTOR).min(MAX_LIFETIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{sleep, timeout};

    type Table = Lookups<&'static str, u32, ()>;

    /// A lookup that gives this result after so many seconds, if it is started.
    async fn get(table: &Table, secs: u64, result: Result<u32, ()>) -> Result<u32, ()> {
        let start = |reply: Reply<u32, ()>| {
            tokio::spawn(async move {
                sleep(Duration::from_secs(secs)).await;
                reply.send(result);
            });
        };
        table.get("name", start).await.expect("it replies")
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_result_serves_a_later_attempt_and_then_expires() {
        let table = Table::new();
        let second = Duration::from_secs(1);
        assert!(timeout(second, get(&table, 5, Ok(1))).await.is_err());
        assert!(timeout(second, get(&table, 5, Ok(2))).await.is_err());
        assert_eq!(table.running_for(&"name"), Some(second * 2));
        sleep(second * 6).await;
        assert_eq!(timeout(second, get(&table, 5, Ok(3))).await, Ok(Ok(1)));
        sleep(second * 8).await;
        assert_eq!(get(&table, 0, Ok(4)).await, Ok(4));
        assert_eq!(get(&table, 0, Ok(5)).await, Ok(5), "a fast result is not kept");
    }

    #[tokio::test(start_paused = true)]
    async fn neither_a_failure_nor_an_abandoned_lookup_is_kept() {
        let table = Table::new();
        assert_eq!(get(&table, 10, Err(())).await, Err(()));
        assert_eq!(table.get("name", drop).await, None);
        assert_eq!(get(&table, 1, Ok(1)).await, Ok(1));
    }
}
