//! What a member's expensive requests may use together. Each member has its own budgets, so a slow
//! disk or client of one does not hold up the others in its process.

use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum concurrent searches. They share one core, so more would only be slower.
pub(super) const CONCURRENT_SEARCHES_MAX: usize = 8;
/// Maximum concurrent snapshots. Each takes a thread and holds back compaction.
const CONCURRENT_SNAPSHOTS_MAX: usize = 4;
/// The read-ahead budget is the memory limit divided by this.
const READ_AHEAD_DIVISOR: u64 = 64;
const READ_AHEAD_BYTES_MIN: u64 = 16 << 20;
/// This many tasks of each kind run at once. A further call waits, and may still give up.
const MAINTENANCE_TASKS_MAX: usize = 2;

/// The budgets of one member.
pub struct Budgets {
    /// Concurrent blocking reads. A hundred large ones would starve the async workers of CPU, and
    /// each holds its result in memory.
    pub(super) reads: Arc<Semaphore>,
    pub(super) searches: Arc<Semaphore>,
    /// Held by the search that has the current time slice.
    pub(super) search_slice: Mutex<()>,
    pub(super) snapshots: Arc<Semaphore>,
    pub(super) defragmentations: Arc<Semaphore>,
    pub(super) leader_transfers: Arc<Semaphore>,
    /// Bytes of requests that all streams together may read ahead.
    pub(super) read_ahead: Arc<Semaphore>,
    pub(super) read_ahead_bytes_max: u32,
    /// Maximum bytes of existing values that a txn may rewrite (`ignore_value`). It is checked
    /// before proposing, because applying an entry must not depend on a member's memory.
    pub(super) rewritten_bytes_max: usize,
}

impl Budgets {
    /// Sizes the budgets for a member's memory limit.
    pub fn new(memory_bytes: u64) -> Arc<Self> {
        Self::for_threads(memory_bytes, std::thread::available_parallelism().map_or(1, usize::from))
    }

    /// Like [`Self::new`], for a member that serves clients on this many threads.
    pub fn for_threads(memory_bytes: u64, threads: usize) -> Arc<Self> {
        let permits = |count| Arc::new(Semaphore::new(count));
        let read_ahead_bytes = (memory_bytes / READ_AHEAD_DIVISOR).max(READ_AHEAD_BYTES_MIN);
        let read_ahead_bytes_max = u32::try_from(read_ahead_bytes).unwrap_or(u32::MAX >> 1);
        Arc::new(Self {
            reads: permits(2 * threads),
            searches: permits(CONCURRENT_SEARCHES_MAX),
            search_slice: Mutex::new(()),
            snapshots: permits(CONCURRENT_SNAPSHOTS_MAX),
            defragmentations: permits(MAINTENANCE_TASKS_MAX),
            leader_transfers: permits(MAINTENANCE_TASKS_MAX),
            read_ahead: permits(read_ahead_bytes_max as usize),
            read_ahead_bytes_max,
            rewritten_bytes_max: (memory_bytes / 16).clamp(16 << 20, 256 << 20) as usize,
        })
    }
}
