//! Allocator statistics from jemalloc.

use std::ffi::CString;
use std::ptr::null_mut;

/// jemalloc's index for the sum of all arenas (`MALLCTL_ARENAS_ALL`).
const ALL_ARENAS: &str = "stats.arenas.4096";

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
    /// Returns the current statistics; thread caches may be missing. `None` if jemalloc was built
    /// without statistics.
    pub fn now() -> Option<Self> {
        refresh();
        let sum = |what: &str| {
            Some(
                statistic::<u64>(&format!("{ALL_ARENAS}.small.{what}"))?
                    + statistic::<u64>(&format!("{ALL_ARENAS}.large.{what}"))?,
            )
        };
        Some(Self {
            allocated: statistic::<u64>("stats.allocated")?,
            active: statistic::<u64>("stats.active")?,
            resident: statistic::<u64>("stats.resident")?,
            reserved: statistic::<u64>("stats.mapped")? + statistic::<u64>("stats.retained")?,
            metadata: statistic::<u64>("stats.metadata")?,
            allocated_total: allocated_total()?,
            allocations: sum("nmalloc")?,
            deallocations: sum("ndalloc")?,
        })
    }
}

/// Sums jemalloc's allocation counts over all size classes.
fn allocated_total() -> Option<u64> {
    let of_size = |sizes: &str, at: u64| {
        let count = statistic::<u64>(&format!("{ALL_ARENAS}.{sizes}s.{at}.nmalloc"))?;
        Some(statistic::<u64>(&format!("arenas.{sizes}.{at}.size"))?.saturating_mul(count))
    };
    let of_all = |sizes: &str| {
        (0..statistic::<u32>(&format!("arenas.n{sizes}s"))?)
            .map(|at| of_size(sizes, at))
            .sum::<Option<u64>>()
    };
    Some(of_all("bin")? + of_all("lextent")?)
}

/// Advances jemalloc's epoch, which refreshes its cached statistics.
fn refresh() {
    let mut epoch = 1_u64;
    // SAFETY: the name is a C string, and `epoch` has the size passed to jemalloc. On failure the
    // old statistics remain.
    #[allow(unsafe_code)]
    unsafe {
        tikv_jemalloc_sys::mallctl(
            c"epoch".as_ptr(),
            null_mut(),
            null_mut(),
            (&raw mut epoch).cast(),
            size_of::<u64>(),
        );
    }
}

/// Reads one number, which must have the size of `T`.
fn statistic<T: Copy + Default + Into<u64>>(name: &str) -> Option<u64> {
    let name = CString::new(name).ok()?;
    let (mut value, mut bytes) = (T::default(), size_of::<T>());
    // SAFETY: the name is a C string, and jemalloc writes at most `bytes` bytes. `T` is a plain
    // integer, so any bit pattern is valid.
    #[allow(unsafe_code)]
    let error = unsafe {
        tikv_jemalloc_sys::mallctl(
            name.as_ptr(),
            (&raw mut value).cast(),
            &raw mut bytes,
            null_mut(),
            0,
        )
    };
    (error == 0).then(|| value.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests use another allocator, so this calls jemalloc directly.
    #[test]
    fn memory_is_counted() {
        let before = AllocatorStats::now().expect("jemalloc has statistics");
        // SAFETY: the memory is never accessed, and is freed once.
        #[allow(unsafe_code)]
        let after = unsafe {
            let taken = tikv_jemalloc_sys::malloc(10 << 20);
            let after = AllocatorStats::now();
            tikv_jemalloc_sys::free(taken);
            after.expect("jemalloc has statistics")
        };
        assert!(after.allocated >= before.allocated + (10 << 20), "{before:?}, {after:?}");
        assert!(
            after.allocated_total >= before.allocated_total + (10 << 20),
            "{before:?}, {after:?}"
        );
        assert!(
            after.allocations > before.allocations
                && after.reserved >= after.active
                && after.active >= after.allocated,
            "{after:?}"
        );
    }
}
