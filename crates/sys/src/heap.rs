//! The program's allocator. The `rusd` binary registers jemalloc. A program that embeds a member
//! keeps its own allocator, and then there are neither statistics nor arenas.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Up to this many threads share the initial arenas.
const MAX_THREADS_SHARING: usize = 4;

static ALLOCATOR: OnceLock<&dyn AllocatorControl> = OnceLock::new();

/// What a member asks of the global allocator, besides memory.
pub trait AllocatorControl: Sync {
    /// The current statistics; thread caches may be missing.
    fn stats(&self) -> Option<AllocatorStats>;
    /// Creates an arena, and returns its index.
    fn create_arena(&self) -> Option<u32>;
    /// Binds the calling thread to an arena. If that fails, it keeps a shared one.
    fn enter_arena(&self, index: u32);
}

/// Registers the global allocator. Only the first call counts.
pub fn register(allocator: &'static dyn AllocatorControl) {
    ALLOCATOR.get_or_init(|| allocator);
}

/// Heap sizes and allocation counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AllocatorStats {
    /// Bytes currently allocated.
    pub allocated: u64,
    /// Bytes of the pages that hold allocations.
    pub active: u64,
    /// Resident bytes, including cached pages and allocator metadata.
    pub resident: u64,
    /// Bytes of address space mapped or retained.
    pub reserved: u64,
    /// Bytes of allocator metadata.
    pub metadata: u64,
    /// Bytes allocated since startup.
    pub allocated_total: u64,
    /// Number of allocations.
    pub allocations: u64,
    /// Number of deallocations.
    pub deallocations: u64,
}

impl AllocatorStats {
    /// Returns the statistics of the registered allocator.
    pub fn now() -> Option<Self> {
        ALLOCATOR.get()?.stats()
    }
}

/// Arenas for the threads of a runtime, assigned round-robin because blocking threads come and go.
///
/// Threads that share an arena contend for its locks. But each arena in use retains about 1.5 MB,
/// so the binary starts with four, and more are created only where there are cores for them.
pub struct Arenas {
    indexes: Vec<u32>,
    next_index: AtomicUsize,
}

impl Arenas {
    /// Creates one arena per thread, or none if there are few threads.
    pub fn for_threads(threads: usize) -> Self {
        let wanted = if threads > MAX_THREADS_SHARING { threads } else { 0 };
        Self {
            indexes: (0..wanted).filter_map(|_| ALLOCATOR.get()?.create_arena()).collect(),
            next_index: AtomicUsize::new(0),
        }
    }

    /// Binds the calling thread to the next arena.
    pub fn enter(&self) {
        let turn = self.next_index.fetch_add(1, Ordering::Relaxed);
        if let Some(next) = turn.checked_rem(self.indexes.len())
            && let Some(allocator) = ALLOCATOR.get()
        {
            allocator.enter_arena(self.indexes[next]);
        }
    }
}
