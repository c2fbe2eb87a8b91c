//! The global allocator, jemalloc. Its settings are compiled in, because `cargo install` ignores
//! this repository's Cargo configuration.

// jemalloc's settings and statistics are a C interface without types.
#![allow(unsafe_code)]

use rusd_sys::heap::{self, AllocatorControl, AllocatorStats};
use tikv_jemalloc_ctl::{Access, Name};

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
        let sum = |what: &str| Some(count("small", what)? + count("large", what)?);
        // SAFETY: all names below are numbers of the type `size_t`.
        let bytes = |what: &str| unsafe { read::<usize>(&format!("stats.{what}")) };
        Some(AllocatorStats {
            allocated: bytes("allocated")? as u64,
            active: bytes("active")? as u64,
            resident: bytes("resident")? as u64,
            reserved: (bytes("mapped")? + bytes("retained")?) as u64,
            metadata: bytes("metadata")? as u64,
            allocated_total: allocated_total()?,
            allocations: sum("nmalloc")?,
            deallocations: sum("ndalloc")?,
        })
    }

    fn create_arena(&self) -> Option<u32> {
        // SAFETY: it returns an `unsigned`.
        unsafe { read("arenas.create") }
    }

    fn enter_arena(&self, index: u32) {
        // SAFETY: it takes an `unsigned`, and jemalloc refuses an unknown index.
        let _ = unsafe { Name::from_c_str(c"thread.arena") }.and_then(|name| name.write(index));
    }
}

/// Counts the calls `nmalloc` or `ndalloc` for some size classes, such as `small`, in all arenas.
fn count(classes: &str, calls: &str) -> Option<u64> {
    // SAFETY: these counters have the type `uint64_t`.
    unsafe { read(&format!("{ALL_ARENAS}.{classes}.{calls}")) }
}

/// Sums jemalloc's allocation counts over all size classes.
fn allocated_total() -> Option<u64> {
    let of_size = |sizes: &str, at: u32| {
        // SAFETY: a size has the type `size_t`.
        let size: usize = unsafe { read(&format!("arenas.{sizes}.{at}.size")) }?;
        Some(count(&format!("{sizes}s.{at}"), "nmalloc")?.saturating_mul(size as u64))
    };
    let of_all = |sizes: &str| {
        // SAFETY: the number of size classes is an `unsigned`.
        let classes: u32 = unsafe { read(&format!("arenas.n{sizes}s")) }?;
        (0..classes).map(|at| of_size(sizes, at)).sum::<Option<u64>>()
    };
    Some(of_all("bin")? + of_all("lextent")?)
}

/// Reads one number.
///
/// # Safety
/// jemalloc's value of that name must be a number of the type `T`.
unsafe fn read<T>(name: &str) -> Option<T>
where
    for<'a> Name<'a, T>: Access<T>,
{
    let name = format!("{name}\0");
    // SAFETY: the caller has checked the type.
    unsafe { Name::new(name.as_bytes()) }.ok()?.read().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use heap::Arenas;

    #[test]
    fn settings_are_in_force() {
        assert_eq!(unsafe { read::<isize>("opt.dirty_decay_ms") }, Some(1000));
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
                unsafe { read::<u32>("thread.arena") }.expect("each thread has one")
            };
            std::thread::scope(|scope| scope.spawn(enter).join().expect("no panic"))
        };
        let first = unsafe { read::<u32>("arenas.narenas") }.expect("a count");
        assert!(arena_of_new_thread(&Arenas::for_threads(4)) < first, "few threads share");
        let arenas = Arenas::for_threads(6);
        let used: Vec<u32> = (0..12).map(|_| arena_of_new_thread(&arenas)).collect();
        assert_eq!(used, Vec::from_iter(first..first + 6).repeat(2));
    }
}
