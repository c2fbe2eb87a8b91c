//! Admission control: bounds the memory of in-flight proposals. Until it is applied locally, a
//! request is in memory twice, decoded and encoded; the log's queue holds a third copy until it is
//! on disk.

use crate::Error;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Smaller requests never wait for memory; they are rejected if there is none.
const LARGE_BYTES: usize = 64 << 10;
/// Number of copies of a request in memory.
const COPIES: usize = 3;
/// Minimum size of each of the two pools.
const MIN_POOL_BYTES: u64 = 32 << 20;
/// Maximum size of each of the two pools.
const MAX_POOL_BYTES: u64 = 512 << 20;

/// Memory budget for proposals. Small and large requests have separate pools, so small ones never
/// queue behind large ones.
pub struct ProposalBudget {
    kib: usize,
    small: Semaphore,
    large: Semaphore,
}

impl ProposalBudget {
    /// Creates the budget for a process with this memory limit.
    pub fn new(memory_bytes: u64) -> Self {
        let kib = ((memory_bytes / 8).clamp(MIN_POOL_BYTES, MAX_POOL_BYTES) >> 10) as usize;
        Self { kib, small: Semaphore::new(kib), large: Semaphore::new(kib) }
    }

    /// Returns an upper bound on the total size of admitted requests.
    pub fn bytes(&self) -> usize {
        self.kib << 10
    }

    /// Reserves memory for a request of `bytes`, until the permit is dropped. A request larger than
    /// the pool waits for the whole pool.
    ///
    /// # Errors
    /// No memory became free within `timeout`. Nothing was proposed.
    pub async fn claim(
        &self,
        bytes: usize,
        timeout: Duration,
    ) -> Result<SemaphorePermit<'_>, Error> {
        let wanted = u32::try_from((bytes.saturating_mul(COPIES) >> 10).clamp(1, self.kib))
            .unwrap_or(u32::MAX);
        if bytes < LARGE_BYTES {
            return self.small.try_acquire_many(wanted).map_err(|_| Error::TooManyRequests);
        }
        match tokio::time::timeout(timeout, self.large.acquire_many(wanted)).await {
            Ok(permit) => Ok(permit.expect("never closed")),
            Err(_) => Err(Error::TooManyRequests),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_requests_queue_and_small_ones_never_wait() {
        let budget = ProposalBudget::new(0);
        let claim = |bytes| budget.claim(bytes, Duration::from_secs(7));
        let first = claim(40 << 20).await.expect("it is alone");
        assert!(matches!(claim(LARGE_BYTES).await, Err(Error::TooManyRequests)));
        let small = claim(1000).await.expect("it doesn't wait");
        drop(first);
        assert!(claim(LARGE_BYTES).await.is_ok());
        let mut many = vec![small];
        while let Ok(one) = claim(1000).await {
            many.push(one);
        }
        assert_eq!(many.len() as u64, (MIN_POOL_BYTES >> 10) / 2, "a few KiB for each");
    }
}
