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
//! A burst only waits. But a queue that has not been empty for as long as a request may wait is no
//! burst: more arrives than the cluster applies. Such a *standing queue* refuses at once what it
//! could not serve in time. That depends on the present queue alone, and a refusal only shortens
//! the queue. So no refusal causes another, and an empty queue refuses nothing.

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
/// The share of the request timeout that a small request may wait. The rest is for applying it, so
/// that a client without a deadline still gets its response within that timeout.
const SMALL_WAIT_SHARE: f64 = 2.0 / 3.0;
/// A request leaves the queue this many latencies before its deadline. More than one, because the
/// next request may be slower than the last.
const RESERVED_LATENCIES: f64 = 1.5;
/// The reserve stays within these shares of the timeout. The latency of an idle lane says little
/// about a full one, and the latency of a stall says nothing about the time after it.
const MIN_RESERVE_SHARE: f64 = 0.1;
const MAX_RESERVE_SHARE: f64 = 0.5;
/// A standing queue admits a request whose expected wait is at most this share of what it may wait.
/// The rest allows for a rate that varies. It must hold more than a window, or one applied batch
/// would empty the queue and make the overload look like a new burst.
const EXPECTED_WAIT_SHARE: f64 = 2.0 / 3.0;
/// The window of an idle lane shrinks with this power of its slowness. With 1 it would settle at a
/// latency above its share, because the slowness itself falls with the window.
const SHRINK_EXPONENT: i32 = 2;
/// A proposal counts as lost after this many request timeouts, so no latency is longer.
const MAX_LATENCY_TIMEOUTS: u32 = 2;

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
    /// Since when the queue has not been empty.
    queued_since: Instant,
    /// Whether a request was refused since then. It only affects what is reported.
    has_refused: bool,
    /// Applied cost per second, as an exponential average at the time `rate_at`.
    rate: f64,
    rate_at: Instant,
    /// How long the last request took from its admission.
    latency: Duration,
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
                queued_since: Instant::now(),
                has_refused: false,
                rate: 0.0,
                rate_at: Instant::now(),
                latency: Duration::ZERO,
            });
            Arc::new(Lane { request_timeout, max_wait, max_window, max_queued, load })
        };
        Self {
            small: lane(
                request_timeout.mul_f64(SMALL_WAIT_SHARE),
                max_window / 4,
                memory_bytes / COPIES,
            ),
            large: lane(request_timeout, max_window, memory_bytes * 2),
            memory_bytes,
        }
    }

    /// The memory that admitted requests may take.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Whether a present queue has refused a request.
    pub fn is_overloaded(&self) -> bool {
        [&self.small, &self.large].into_iter().any(|lane| {
            let load = lane.load.lock();
            load.has_refused && !load.queue.is_empty()
        })
    }

    /// Waits until a request of `bytes` may be proposed. `deadline` is its client's.
    ///
    /// # Errors
    /// It would not finish in time.
    pub async fn admit(&self, bytes: usize, deadline: Option<Instant>) -> Result<Permit, Error> {
        let lane = if bytes < LARGE_BYTES { &self.small } else { &self.large };
        let (mut permit, waiting) = lane.enter(bytes + REQUEST_COST, deadline)?;
        let Some(Waiting { admitted, max_wait }) = waiting else { return Ok(permit) };
        // Few requests wait, so the others do not carry the timer.
        if Box::pin(tokio::time::timeout(max_wait, admitted)).await.is_err() {
            return Err(lane.refuse(&mut lane.load.lock()));
        }
        permit.since = Instant::now();
        Ok(permit)
    }
}

struct Waiting {
    admitted: oneshot::Receiver<()>,
    /// The part of its timeout that the request may spend in the queue.
    max_wait: Duration,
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
        if load.queue.is_empty() {
            load.queued_since = now;
            load.has_refused = false;
        }
        let reserve = load.latency.mul_f64(RESERVED_LATENCIES);
        let reserve =
            reserve.clamp(timeout.mul_f64(MIN_RESERVE_SHARE), timeout.mul_f64(MAX_RESERVE_SHARE));
        let max_wait = left.saturating_sub(reserve).min(self.max_wait);
        // The window has been full while the queue stood, so the rate is the cluster's capacity.
        // At any other time it is only the load, which says nothing about the next burst.
        let is_standing = now - load.queued_since > max_wait;
        let servable = self.rate(&load, now) * max_wait.as_secs_f64() * EXPECTED_WAIT_SHARE;
        if load.queued > self.max_queued || (is_standing && load.queued as f64 > servable) {
            return Err(self.refuse(&mut load));
        }
        let (admitted, receiver) = oneshot::channel();
        load.queue.insert(ticket, Queued { cost, timeout, admitted });
        load.queued += cost;
        Ok((permit(), Some(Waiting { admitted: receiver, max_wait })))
    }

    /// The time constant of the rate, in seconds.
    fn period(&self) -> f64 {
        (self.request_timeout / WINDOWS_PER_TIMEOUT).as_secs_f64()
    }

    fn rate(&self, load: &Load, now: Instant) -> f64 {
        load.rate * (-(now - load.rate_at).as_secs_f64() / self.period()).exp()
    }

    fn has_room(&self, load: &Load, timeout: Duration, now: Instant) -> bool {
        let window = || self.rate(load, now) * (timeout / WINDOWS_PER_TIMEOUT).as_secs_f64();
        let slowness = (load.latency.as_secs_f64() / self.period()).max(1.0);
        (load.in_flight as f64) < MIN_WINDOW as f64 / slowness.powi(SHRINK_EXPONENT)
            || load.in_flight < self.max_window.min(window() as usize)
    }

    fn refuse(&self, load: &mut Load) -> Error {
        if !std::mem::replace(&mut load.has_refused, true) {
            tracing::warn!(
                queued_bytes = load.queued,
                applied_bytes_per_second = self.rate(load, Instant::now()) as u64,
                "overloaded: refusing writes that would not finish in time"
            );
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
            // A request whose client has left early says nothing about the latency. One that has
            // outlasted the request timeout does, although it was not applied.
            if self.is_applied || now - self.since > lane.request_timeout {
                // Without the limit, one place that was held for minutes would close the window.
                load.latency = (now - self.since).min(lane.request_timeout * MAX_LATENCY_TIMEOUTS);
            }
        }
        if self.is_applied {
            load.rate = lane.rate(&load, now) + self.cost as f64 / lane.period();
            load.rate_at = now;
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

    /// The bursts come more often than the request timeout, so that a refusal of one could be held
    /// against the next.
    #[tokio::test(start_paused = true)]
    async fn no_refusal_outlasts_a_stall() {
        const PERIOD: Duration = Duration::from_secs(5);
        let (admission, disk) = (Admission::new(8 << 30, TIMEOUT), tokio::sync::Mutex::new(()));
        let put = async |burst: u32| {
            sleep(PERIOD * burst).await;
            let permit = admission.admit(3 * VALUE_BYTES, None).await.ok()?;
            let _turn = disk.lock().await;
            sleep(WRITE_TIME).await;
            permit.applied();
            Some(())
        };
        let stall = async {
            sleep(PERIOD - WRITE_TIME).await;
            let _turn = disk.lock().await;
            sleep(Duration::from_secs(9)).await;
            assert!(admission.is_overloaded());
            sleep(Duration::from_secs(4)).await;
        };
        let bursts = (0..12).map(async |burst| {
            join_all((0..30).map(|_| put(burst))).await.iter().filter(|it| it.is_none()).count()
        });
        let (refused, ()) = tokio::join!(join_all(bursts), stall);
        assert!(refused[1] > 0, "{refused:?}");
        assert_eq!(refused[4..], [0; 8]);
        assert!(!admission.is_overloaded());
    }

    #[tokio::test(start_paused = true)]
    async fn a_place_that_was_held_for_minutes_does_not_close_the_window() {
        let admission = Admission::new(0, TIMEOUT);
        let [first, _second] = [admission.admit(0, None).await, admission.admit(0, None).await];
        sleep(Duration::from_secs(600)).await;
        drop(first);
        assert!(admission.admit(0, None).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_that_fits_the_timeout_is_not_refused() {
        assert!(offer(650, Duration::ZERO, TIMEOUT).await.iter().all(|(is_ok, _)| *is_ok));
    }
}
