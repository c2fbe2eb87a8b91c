//! Admission control: lets only as much into the log as the cluster applies in time. An entry
//! costs its work even if its client has left; a request that waits here costs nothing.
//!
//! ```text
//! request -> queue (FIFO, until its deadline is near) -> window (until its entry is applied)
//! ```
//!
//! The window holds what was applied during the last quarter of a timeout. By Little's law an
//! admitted request then takes about that long, whichever of disk, network and CPU is the limit.
//!
//! A burst only waits. Once a request has waited in vain, the lane is overloaded, and refuses at
//! once what it expects to wait for long.

use crate::Error;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Requests of this size have their own lane, so that small ones never queue behind them.
const LARGE_BYTES: usize = 4 << 10;
/// The fixed work of a request, as bytes.
const REQUEST_COST: usize = 512;
/// The window of an idle lane. It shrinks only while requests take longer than their share.
const MIN_WINDOW: usize = 2 << 20;
/// More would add latency and no throughput.
const MAX_WINDOW: usize = 32 << 20;
/// The window's share of a timeout is one in this many.
const WINDOWS_PER_TIMEOUT: u32 = 4;
/// An admitted request is in memory decoded, encoded and in the log's queue.
const COPIES: usize = 3;

/// The two lanes of a member.
pub(crate) struct Admission {
    small: Arc<Lane>,
    large: Arc<Lane>,
    memory_bytes: usize,
}

struct Lane {
    request_timeout: Duration,
    max_wait: Duration,
    max_window: usize,
    max_queued: usize,
    load: Mutex<Load>,
}

struct Load {
    in_flight: usize,
    queued: usize,
    queue: BTreeMap<u64, Queued>,
    next_ticket: u64,
    /// Applied cost per second, as an exponential average, and when it was last updated.
    rate: (f64, Instant),
    /// How long the last request took from its admission.
    latency: Duration,
    overloaded_until: Instant,
    /// Longer timeouts than about this one are not refused: an impatient client affects no other.
    missed_timeout: Duration,
}

struct Queued {
    cost: usize,
    timeout: Duration,
    admitted: oneshot::Sender<()>,
}

/// A place in the queue, and then in the window. Dropping it frees the place.
pub(crate) struct Permit {
    lane: Arc<Lane>,
    ticket: u64,
    cost: usize,
    since: Instant,
    is_applied: bool,
}

impl Admission {
    pub fn new(memory_limit_bytes: u64, request_timeout: Duration) -> Self {
        let memory_bytes = (memory_limit_bytes / 8).clamp(32 << 20, 512 << 20) as usize;
        let max_window = MAX_WINDOW.min(memory_bytes / COPIES);
        let lane = |max_wait, max_window, max_queued| {
            let load = Mutex::new(Load {
                in_flight: 0,
                queued: 0,
                queue: BTreeMap::new(),
                next_ticket: 0,
                rate: (0.0, Instant::now()),
                latency: Duration::ZERO,
                overloaded_until: Instant::now(),
                missed_timeout: Duration::ZERO,
            });
            Arc::new(Lane { request_timeout, max_wait, max_window, max_queued, load })
        };
        Self {
            small: lane(request_timeout * 2 / 3, max_window / 4, memory_bytes / COPIES),
            large: lane(request_timeout, max_window, memory_bytes * 2),
            memory_bytes,
        }
    }

    /// The memory that admitted requests may take.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Waits until a request of `bytes` may be proposed. `deadline` is its client's.
    ///
    /// # Errors
    /// It would not finish in time.
    pub async fn admit(&self, bytes: usize, deadline: Option<Instant>) -> Result<Permit, Error> {
        let lane = if bytes < LARGE_BYTES { &self.small } else { &self.large };
        let (mut permit, waiting) = lane.enter(bytes + REQUEST_COST, deadline)?;
        let Some(Waiting { admitted, max_wait, timeout }) = waiting else { return Ok(permit) };
        // Few requests wait, so the others do not carry the timer.
        if Box::pin(tokio::time::timeout(max_wait, admitted)).await.is_err() {
            return Err(lane.refuse(&mut lane.load.lock(), timeout));
        }
        permit.since = Instant::now();
        Ok(permit)
    }
}

struct Waiting {
    admitted: oneshot::Receiver<()>,
    /// The part of `timeout` that the request may spend in the queue.
    max_wait: Duration,
    timeout: Duration,
}

impl Lane {
    fn enter(
        self: &Arc<Self>,
        cost: usize,
        deadline: Option<Instant>,
    ) -> Result<(Permit, Option<Waiting>), Error> {
        let now = Instant::now();
        let left = deadline.map_or(Duration::MAX, |deadline| deadline - now);
        let timeout = left.min(self.request_timeout);
        let mut load = self.load.lock();
        load.next_ticket += 1;
        let ticket = load.next_ticket;
        let permit = || Permit { lane: self.clone(), ticket, cost, since: now, is_applied: false };
        if load.queue.is_empty() && self.has_room(&load, timeout, now) {
            load.in_flight += cost;
            return Ok((permit(), None));
        }
        let reserve = (load.latency * 3 / 2).clamp(timeout / 10, timeout / 2);
        let max_wait = left.saturating_sub(reserve).min(self.max_wait);
        let is_late = load.queued as f64 > self.rate(&load, now) * max_wait.as_secs_f64() / 2.0;
        let is_overloaded = now < load.overloaded_until && timeout <= load.missed_timeout * 3 / 2;
        if load.queued > self.max_queued || (is_late && is_overloaded) {
            return Err(self.refuse(&mut load, timeout));
        }
        let (admitted, receiver) = oneshot::channel();
        load.queue.insert(ticket, Queued { cost, timeout, admitted });
        load.queued += cost;
        Ok((permit(), Some(Waiting { admitted: receiver, max_wait, timeout })))
    }

    /// The time constant of the rate, in seconds.
    fn period(&self) -> f64 {
        (self.request_timeout / WINDOWS_PER_TIMEOUT).as_secs_f64()
    }

    fn rate(&self, load: &Load, now: Instant) -> f64 {
        load.rate.0 * (-(now - load.rate.1).as_secs_f64() / self.period()).exp()
    }

    fn has_room(&self, load: &Load, timeout: Duration, now: Instant) -> bool {
        let window = || self.rate(load, now) * (timeout / WINDOWS_PER_TIMEOUT).as_secs_f64();
        let slowness = (load.latency.as_secs_f64() / self.period()).max(1.0);
        (load.in_flight as f64) < MIN_WINDOW as f64 / slowness.powi(2)
            || load.in_flight < self.max_window.min(window() as usize)
    }

    fn refuse(&self, load: &mut Load, timeout: Duration) -> Error {
        let now = Instant::now();
        if now >= load.overloaded_until {
            load.missed_timeout = timeout;
            tracing::warn!(
                queued_bytes = load.queued,
                applied_bytes_per_second = self.rate(load, now) as u64,
                "overloaded: refusing writes that would not finish in time"
            );
        }
        if timeout * 3 / 2 >= load.missed_timeout {
            load.missed_timeout = load.missed_timeout.max(timeout);
            load.overloaded_until = now + self.request_timeout;
        }
        Error::TooManyRequests
    }
}

impl Permit {
    /// Frees the place, and counts the request as work done.
    pub fn applied(mut self) {
        self.is_applied = true;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let lane = &self.lane;
        let mut load = lane.load.lock();
        let now = Instant::now();
        if load.queue.remove(&self.ticket).is_some() {
            load.queued -= self.cost;
        } else {
            load.in_flight -= self.cost;
            if self.is_applied || now - self.since > lane.request_timeout * 3 / 2 {
                load.latency = now - self.since;
            }
        }
        if self.is_applied {
            load.rate = (lane.rate(&load, now) + self.cost as f64 / lane.period(), now);
        }
        while load.queue.values().next().is_some_and(|it| lane.has_room(&load, it.timeout, now))
            && let Some((_, next)) = load.queue.pop_first()
        {
            load.queued -= next.cost;
            load.in_flight += next.cost;
            // If its request has just ended, its permit frees the place.
            let _ = next.admitted.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use tokio::time::sleep;

    const TIMEOUT: Duration = Duration::from_secs(7);
    const VALUE_BYTES: usize = 100_000;
    /// The disk takes 100 values a second.
    const WRITE_TIME: Duration = Duration::from_millis(10);

    /// Offers puts at a fixed interval. Returns for each whether it succeeded, and its latency.
    async fn offer(count: u32, interval: Duration, timeout: Duration) -> Vec<(bool, Duration)> {
        let (admission, disk) = (Admission::new(8 << 30, TIMEOUT), tokio::sync::Mutex::new(()));
        let results = join_all((0..count).map(async |number| {
            sleep(interval * number).await;
            let begun = Instant::now();
            let Ok(permit) = admission.admit(VALUE_BYTES, Some(begun + timeout)).await else {
                assert!(admission.admit(100, None).await.is_ok(), "a small one gets through");
                return (false, begun.elapsed());
            };
            let _turn = disk.lock().await;
            sleep(WRITE_TIME).await;
            permit.applied();
            (begun.elapsed() <= timeout, begun.elapsed())
        }))
        .await;
        let load = admission.large.load.lock();
        assert_eq!((load.in_flight, load.queued), (0, 0));
        results
    }

    #[tokio::test(start_paused = true)]
    async fn ten_times_the_capacity_keeps_the_rate_and_is_refused_at_once() {
        for timeout in [1, 5, 60].map(Duration::from_secs) {
            let results = offer(30_000, WRITE_TIME / 10, timeout).await;
            let successes = results.iter().filter(|(is_ok, _)| *is_ok).count();
            assert!(successes > 2600, "{successes} of 3000 within {timeout:?}");
            assert!(results[20_000..].iter().all(|(is_ok, latency)| *is_ok || latency.is_zero()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_impatient_client_causes_no_refusal_for_others() {
        let admission = Admission::new(0, TIMEOUT);
        let first = admission.admit(MIN_WINDOW, None).await;
        assert!(admission.admit(VALUE_BYTES, Some(Instant::now() + WRITE_TIME)).await.is_err());
        let burst = join_all((0..3).map(|_| admission.admit(VALUE_BYTES, None)));
        let (burst, ()) = tokio::join!(burst, async { drop(first) });
        assert!(burst.iter().all(Result::is_ok));
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_that_fits_the_timeout_is_not_refused() {
        assert!(offer(650, Duration::ZERO, TIMEOUT).await.iter().all(|(is_ok, _)| *is_ok));
    }
}
