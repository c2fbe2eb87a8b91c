//! The global allocator, jemalloc. Its settings are compiled in, because `cargo install` ignores
//! this repository's Cargo configuration.

use rusd_sys::heap::{self, AllocatorControl, AllocatorStats};
use tikv_jemalloc_ctl::{Access, AsName, Name};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Four arenas (`heap::Arenas` adds more on large machines), thread caches for small sizes
/// only, and a background thread that returns free pages within a second.
/// `_RJEM_MALLOC_CONF` overrides individual settings. See docs/internals/profiling.md.
const SETTINGS: &[u8] = if cfg!(target_os = "macos") {
    // jemalloc has no background thread there, so pages are returned during later allocations.
    b"narenas:4,lg_tcache_max:12,dirty_decay_ms:1000\0"
} else {
    b"narenas:4,lg_tcache_max:12,dirty_decay_ms:1000,background_thread:true,max_background_threads:1\0"
};

/// jemalloc reads a C string under this symbol at the first allocation, before `main`.
// SAFETY: jemalloc's own definition is weak, and there is no other. A reference to an array is the
// pointer that C expects.
#[allow(unsafe_code)]
#[unsafe(export_name = "_rjem_malloc_conf")]
static CONFIGURATION: &[u8; SETTINGS.len()] =
    SETTINGS.first_chunk().expect("the length is its own");

/// jemalloc's index for the sum of all arenas (`MALLCTL_ARENAS_ALL`).
const ALL_ARENAS: &str = "stats.arenas.4096";

/// Makes jemalloc's statistics and arenas available to the library.
pub fn register() {
    heap::register(&JemallocControl);
}

struct JemallocControl;

impl AllocatorControl for JemallocControl {
    fn stats(&self) -> Option<AllocatorStats> {
        // This refreshes the cached statistics.
        tikv_jemalloc_ctl::epoch::advance().ok()?;
        let sum = |what: &str| {
            Some(
                read::<u64>(&format!("{ALL_ARENAS}.small.{what}"))?
                    + read::<u64>(&format!("{ALL_ARENAS}.large.{what}"))?,
            )
        };
        Some(AllocatorStats {
            allocated: read::<u64>("stats.allocated")?,
            active: read::<u64>("stats.active")?,
            resident: read::<u64>("stats.resident")?,
            reserved: read::<u64>("stats.mapped")? + read::<u64>("stats.retained")?,
            metadata: read::<u64>("stats.metadata")?,
            allocated_total: allocated_total()?,
            allocations: sum("nmalloc")?,
            deallocations: sum("ndalloc")?,
        })
    }

    fn create_arena(&self) -> Option<u32> {
        read("arenas.create")
    }

    fn enter_arena(&self, index: u32) {
        let _ = "thread.arena\0".name().write(index);
    }
}

/// Sums jemalloc's allocation counts over all size classes.
fn allocated_total() -> Option<u64> {
    let of_size = |sizes: &str, at: u32| {
        let count = read::<u64>(&format!("{ALL_ARENAS}.{sizes}s.{at}.nmalloc"))?;
        Some(read::<u64>(&format!("arenas.{sizes}.{at}.size"))?.saturating_mul(count))
    };
    let of_all = |sizes: &str| {
        (0..read::<u32>(&format!("arenas.n{sizes}s"))?)
            .map(|at| of_size(sizes, at))
            .sum::<Option<u64>>()
    };
    Some(of_all("bin")? + of_all("lextent")?)
}

/// Reads one number, which must have the size of `T`.
fn read<T>(name: &str) -> Option<T>
where
    Name: Access<T>,
{
    format!("{name}\0").name().read().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use heap::Arenas;

    #[test]
    fn settings_are_in_force() {
        assert_eq!(read::<isize>("opt.dirty_decay_ms"), Some(1000));
    }

    #[test]
    fn memory_is_counted() {
        const BYTES: u64 = 100 << 20;
        register();
        let before = AllocatorStats::now().expect("jemalloc has statistics");
        let _held = std::hint::black_box(Vec::<u8>::with_capacity(BYTES as usize));
        let after = AllocatorStats::now().expect("jemalloc has statistics");
        // Other tests free memory meanwhile, so only the totals can be subtracted.
        assert!(before.allocated < BYTES && after.allocated >= BYTES, "{before:?}, {after:?}");
        assert!(after.allocated_total >= before.allocated_total + BYTES, "{before:?}, {after:?}");
        assert!(after.allocations > before.allocations, "{before:?}, {after:?}");
        assert!(after.reserved >= after.active && after.active >= after.allocated, "{after:?}");
    }

    #[test]
    fn many_threads_get_an_arena_each() {
        register();
        let arena_of_new_thread = |arenas: &Arenas| {
            let enter = || {
                arenas.enter();
                read::<u32>("thread.arena").expect("each thread has one")
            };
            std::thread::scope(|scope| scope.spawn(enter).join().expect("no panic"))
        };
        let first = read::<u32>("arenas.narenas").expect("a count");
        assert!(arena_of_new_thread(&Arenas::for_threads(4)) < first, "few threads share");
        let arenas = Arenas::for_threads(6);
        let used: Vec<u32> = (0..12).map(|_| arena_of_new_thread(&arenas)).collect();
        assert_eq!(used, Vec::from_iter(first..first + 6).repeat(2));
    }
}
