//! Memory budget for responses in flight. A response stays in memory until its client has read it,
//! so without a bound a few stalled clients could exhaust memory.
//!
//! ```text
//! reserve memory -> read, encode -> send in chunks as the client reads -> release
//!      | budget exhausted: evict slow clients; otherwise wait, then reject
//! ```
//!
//! The budget scales with the process's memory limit. It has three pools, to avoid head-of-line
//! blocking behind larger responses:
//!
//! | response | share of memory | held in memory |
//! |---|---|---|
//! | under [`COUNTED_BYTES`] | not counted | all of it |
//! | small | 1/16 | all of it |
//! | chunked, any size | 1/8 | a few chunks: it is read as it is sent |
//! | large, fully buffered | 1/8 | all of it |
//!
//! A response larger than its pool waits until it has the pool to itself. One larger than half of
//! all memory is rejected.

use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Smaller responses are not counted.
pub const COUNTED_BYTES: usize = 16 << 10;
/// Threshold for a large response. No single value reaches it unless `--max-request-bytes` was
/// raised.
pub const LARGE_BYTES: usize = 2 << 20;
/// Minimum pool size, so that a few responses fit on any machine.
const POOL_BYTES_MIN: u64 = 16 << 20;
/// Maximum pool size.
const POOL_BYTES_MAX: u64 = 256 << 20;
/// Bytes sent at a time. Chunks are copies, so that one in transit does not keep the whole response
/// alive.
const CHUNK_BYTES: usize = 64 << 10;
/// A client that reads nothing for this long is evicted if another request is waiting.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// So is a client whose average read rate is below this.
const MIN_BYTES_PER_SEC: f64 = 65_536.0;
/// So is a client that would need longer than this for a large response.
const MAX_SEND_SECS: f64 = 30.0;
/// A client that reads nothing for this long is evicted before those that are only slow.
const GONE_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a waiting request checks for slow clients.
const EVICTION_INTERVAL: Duration = Duration::from_millis(250);

/// How much of a response is held in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Buffering {
    /// The whole response, small or large.
    Whole,
    /// Only a few chunks, because it is read while it is sent.
    Chunked,
}

/// The memory budget for all responses of a member.
pub struct ResponseBudget {
    small: MemoryPool,
    chunked: MemoryPool,
    large: MemoryPool,
    /// Maximum size of one reservation.
    bytes_max: u64,
}

/// The part of the budget for one class of responses.
struct MemoryPool {
    kib: usize,
    free: Arc<Semaphore>,
    held: Mutex<Vec<Weak<Reservation>>>,
}

/// The memory reserved for one response.
pub struct Reservation {
    state: Mutex<ReservationState>,
    evicted: CancellationToken,
}

struct ReservationState {
    /// `None` after eviction.
    permit: Option<OwnedSemaphorePermit>,
    /// Reserved bytes.
    bytes: usize,
    rest: Bytes,
    /// Since when data has been waiting for the client to read it.
    pending_since: Option<Instant>,
    /// Total time spent waiting for the client.
    took: Duration,
    sent: usize,
}

/// The budget stayed exhausted until the timeout, or the response exceeds the maximum size.
#[derive(Debug)]
pub struct BudgetExhausted;

/// A slow client's response was evicted because other requests needed its memory.
#[derive(Debug, thiserror::Error)]
#[error("response evicted: the client was too slow while other requests waited for memory")]
pub struct Evicted;

impl ResponseBudget {
    /// Creates the budget for a process with the given memory limit.
    pub fn new(memory_bytes: u64) -> Arc<Self> {
        let pool = |divisor: u64| {
            MemoryPool::of((memory_bytes / divisor).clamp(POOL_BYTES_MIN, POOL_BYTES_MAX))
        };
        Arc::new(Self {
            small: pool(16),
            chunked: pool(8),
            large: pool(8),
            bytes_max: (memory_bytes / 2).max(2 * POOL_BYTES_MIN),
        })
    }

    /// Reserves memory for a response of about `bytes`. One that is larger than its pool waits
    /// until it has the pool to itself.
    ///
    /// # Errors
    /// No memory became free within `timeout`, or the response exceeds the maximum size.
    pub async fn reserve(
        &self,
        extent: Buffering,
        bytes: usize,
        timeout: Duration,
    ) -> Result<Arc<Reservation>, BudgetExhausted> {
        let pool = match extent {
            Buffering::Chunked => &self.chunked,
            Buffering::Whole if bytes as u64 > self.bytes_max => return Err(BudgetExhausted),
            Buffering::Whole if bytes < LARGE_BYTES => &self.small,
            Buffering::Whole => &self.large,
        };
        pool.reserve(bytes, timeout).await
    }
}

impl MemoryPool {
    fn of(bytes: u64) -> Self {
        let kib = usize::try_from(bytes >> 10).unwrap_or(Semaphore::MAX_PERMITS);
        Self { kib, free: Arc::new(Semaphore::new(kib)), held: Mutex::default() }
    }

    async fn reserve(
        &self,
        bytes: usize,
        timeout: Duration,
    ) -> Result<Arc<Reservation>, BudgetExhausted> {
        let wanted = u32::try_from((bytes >> 10).clamp(1, self.kib)).unwrap_or(u32::MAX);
        if let Ok(permit) = Arc::clone(&self.free).try_acquire_many_owned(wanted) {
            return Ok(self.hold(permit, bytes));
        }
        let mut acquired = std::pin::pin!(Arc::clone(&self.free).acquire_many_owned(wanted));
        let deadline = Instant::now() + timeout;
        loop {
            self.evict_slow_clients(wanted as usize);
            match tokio::time::timeout(EVICTION_INTERVAL, acquired.as_mut()).await {
                Ok(permit) => return Ok(self.hold(permit.expect("never closed"), bytes)),
                Err(_) if Instant::now() >= deadline => return Err(BudgetExhausted),
                Err(_) => {}
            }
        }
    }

    fn hold(&self, permit: OwnedSemaphorePermit, bytes: usize) -> Arc<Reservation> {
        let state = ReservationState {
            permit: Some(permit),
            bytes,
            rest: Bytes::new(),
            pending_since: None,
            took: Duration::ZERO,
            sent: 0,
        };
        let response =
            Arc::new(Reservation { evicted: CancellationToken::new(), state: Mutex::new(state) });
        let mut held = self.held.lock();
        if held.len() == held.capacity() {
            held.retain(|one| one.strong_count() > 0);
        }
        held.push(Arc::downgrade(&response));
        response
    }

    /// Frees no more than this many KiB, so that the other slow clients can finish. Those that seem
    /// to be gone come first, and then those that lose the least.
    fn evict_slow_clients(&self, mut wanted_kib: usize) {
        // Drop them outside the lock, because that may free a lot of memory.
        let mut held: Vec<_> = self.held.lock().iter().filter_map(Weak::upgrade).collect();
        let now = Instant::now();
        held.sort_by_cached_key(|response| {
            let state = response.state.lock();
            (state.waits(now) < GONE_TIMEOUT, state.sent)
        });
        for response in held {
            let mut state = response.state.lock();
            if wanted_kib > 0
                && state.is_slow(now)
                && let Some(permit) = state.permit.take()
            {
                wanted_kib = wanted_kib.saturating_sub(permit.num_permits());
                let rest = std::mem::take(&mut state.rest);
                drop(state);
                tracing::warn!("{Evicted}");
                response.evicted.cancel();
                drop(rest);
            }
        }
    }
}

impl ReservationState {
    /// How long the pending data has waited for the client.
    fn waits(&self, now: Instant) -> Duration {
        self.pending_since.map_or(Duration::ZERO, |since| now.saturating_duration_since(since))
    }

    /// Whether the client is too slow. Time without pending data does not count.
    fn is_slow(&self, now: Instant) -> bool {
        let waits = self.waits(now);
        let min_rate = MIN_BYTES_PER_SEC.max(self.bytes as f64 / MAX_SEND_SECS);
        waits >= STALL_TIMEOUT
            || (self.took + waits).as_secs_f64()
                >= STALL_TIMEOUT.as_secs_f64() + self.sent as f64 / min_rate
    }

    /// Records that the client has read the pending data.
    fn sent(&mut self, bytes: usize) {
        self.took += self.pending_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        self.sent += bytes;
    }
}

impl Reservation {
    /// Records that data is waiting for the client.
    pub fn mark_pending(&self) {
        self.state.lock().pending_since.get_or_insert_with(Instant::now);
    }

    /// Records that the client has read `bytes`.
    pub fn sent(&self, bytes: usize) {
        self.state.lock().sent(bytes);
    }

    /// Whether the reservation was evicted.
    pub fn is_evicted(&self) -> bool {
        self.evicted.is_cancelled()
    }

    /// Resolves on eviction.
    pub async fn evicted(&self) {
        self.evicted.cancelled().await;
    }

    /// Stores the encoded response, to be sent in chunks.
    pub fn put(&self, response: Bytes) {
        let mut state = self.state.lock();
        if state.permit.is_some() {
            state.rest = response;
        }
    }

    /// Returns the next chunk, or `None` at the end of the response.
    ///
    /// # Errors
    /// The reservation was evicted because the client was too slow.
    pub fn next_chunk(&self) -> Result<Option<Bytes>, Evicted> {
        let mut state = self.state.lock();
        if state.permit.is_none() {
            return Err(Evicted);
        }
        let size = state.rest.len().min(CHUNK_BYTES);
        // A response that fits in one chunk needs no copy.
        let whole = state.sent == 0 && size == state.rest.len();
        state.sent(size);
        let chunk = state.rest.split_to(size);
        state.pending_since = Some(Instant::now());
        drop(state);
        Ok((size > 0).then(|| if whole { chunk } else { Bytes::copy_from_slice(&chunk) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Reserves from a `ResponseBudget` whose pools have 16 MiB each.
    async fn reserve(
        memory: &ResponseBudget,
        bytes: usize,
        timeout: Duration,
    ) -> Result<Arc<Reservation>, BudgetExhausted> {
        memory.reserve(Buffering::Whole, bytes, timeout).await
    }

    #[tokio::test]
    async fn chunks_add_up_to_the_response() {
        let memory = ResponseBudget::new(0);
        let large = reserve(&memory, LARGE_BYTES, Duration::ZERO).await.expect("memory");
        let response: Bytes = (0..=255u8).cycle().take(LARGE_BYTES + 7).collect();
        large.put(response.clone());
        let mut whole = Vec::new();
        while let Some(chunk) = large.next_chunk().expect("no other request is waiting") {
            whole.extend(chunk);
        }
        assert!(response == whole);
    }

    #[tokio::test]
    async fn only_stalled_clients_are_evicted() {
        let memory = ResponseBudget::new(0);
        assert!(
            matches!(reserve(&memory, 33 * MIB, STALL_TIMEOUT).await, Err(BudgetExhausted)),
            "more than half of all memory"
        );
        let first = reserve(&memory, 32 * MIB, Duration::ZERO).await.expect("memory");
        first.put(Bytes::from(vec![0; LARGE_BYTES]));
        assert!(first.next_chunk().is_ok());
        assert!(matches!(
            reserve(&memory, LARGE_BYTES, Duration::from_millis(300)).await,
            Err(BudgetExhausted)
        ));
        assert!(
            reserve(&memory, LARGE_BYTES - 1, Duration::ZERO).await.is_ok(),
            "small ones don't wait for large ones"
        );
        assert!(memory.reserve(Buffering::Chunked, MIB, Duration::ZERO).await.is_ok());
        assert!(first.next_chunk().is_ok(), "it was in time");
        let second = reserve(&memory, 16 * MIB, STALL_TIMEOUT * 10)
            .await
            .expect("the first reservation is evicted");
        assert!(first.next_chunk().is_err());
        drop(second);
        assert!(reserve(&memory, 16 * MIB, Duration::from_secs(5)).await.is_ok());
    }

    #[tokio::test]
    async fn a_request_evicts_only_what_it_needs() {
        let memory = ResponseBudget::new(0);
        let mut held = Vec::new();
        for (sent, waits) in [(3, 6), (1, 6), (2, 6), (4, 31)] {
            let response = reserve(&memory, 4 * MIB, Duration::ZERO).await.expect("memory");
            response.sent(sent);
            response.state.lock().pending_since =
                Instant::now().checked_sub(Duration::from_secs(waits));
            held.push(response);
        }
        let _served = reserve(&memory, 5 * MIB, STALL_TIMEOUT).await.expect("memory");
        assert_eq!(
            Vec::from_iter(held.iter().map(|it| it.is_evicted())),
            [false, true, false, true]
        );
    }

    #[test]
    fn a_trickling_client_counts_as_slow() {
        let begin = Instant::now();
        let state = |bytes, took, sent| ReservationState {
            permit: None,
            bytes,
            rest: Bytes::new(),
            pending_since: Some(begin),
            took: Duration::from_secs(took),
            sent,
        };
        let slow = |state: ReservationState, secs| state.is_slow(begin + Duration::from_secs(secs));
        assert!(!slow(state(MIB, 0, 0), 4));
        assert!(slow(state(MIB, 0, 0), 5), "the client read nothing");
        assert!(!slow(state(MIB, 60, 8 * MIB), 1), "a slow but steady link");
        assert!(slow(state(MIB, 60, MIB), 1));
        assert!(slow(state(200 * MIB, 60, 8 * MIB), 1), "a larger reservation needs a higher rate");
        assert!(!slow(state(200 * MIB, 25, 190 * MIB), 1));
        assert!(
            !slow(ReservationState { pending_since: None, ..state(MIB, 4, 0) }, 100),
            "no data is pending"
        );
    }
}
