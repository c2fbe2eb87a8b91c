//! Per-thread jemalloc arenas, to avoid allocator lock contention on large machines.
//!
//! Threads that share an arena contend for its locks. But each arena in use retains about 1.5 MB,
//! so the binary starts with four (`src/main/allocator.rs`), and more are created only where there
//! are cores for them.

use std::ffi::CStr;
use std::ptr::null_mut;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Up to this many threads share the initial arenas.
const MAX_THREADS_SHARING: usize = 4;

/// Arenas that are assigned round-robin. Blocking threads come and go, so there can't be one per
/// thread.
pub struct Arenas {
    indexes: Vec<u32>,
    next_index: AtomicUsize,
}

impl Arenas {
    /// Creates one arena per thread, or none if there are few threads.
    pub fn for_threads(threads: usize) -> Self {
        let wanted = if threads > MAX_THREADS_SHARING { threads } else { 0 };
        Self {
            indexes: (0..wanted).filter_map(|_| mallctl(c"arenas.create", None)).collect(),
            next_index: AtomicUsize::new(0),
        }
    }

    /// Binds the calling thread to the next arena. If that fails, it keeps a shared one.
    pub fn enter(&self) {
        if let Some(next) =
            self.next_index.fetch_add(1, Ordering::Relaxed).checked_rem(self.indexes.len())
        {
            mallctl(c"thread.arena", Some(self.indexes[next]));
        }
    }
}

/// Reads a jemalloc setting, and replaces it if `new` is given.
#[allow(unsafe_code)]
fn mallctl(name: &CStr, mut new: Option<u32>) -> Option<u32> {
    let (mut old, mut bytes) = (0_u32, size_of::<u32>());
    let (new, new_bytes) = new
        .as_mut()
        .map_or((null_mut(), 0), |new| (std::ptr::from_mut(new).cast(), size_of::<u32>()));
    // SAFETY: the name is a C string, and both numbers have the size that is passed to jemalloc.
    let error = unsafe {
        tikv_jemalloc_sys::mallctl(
            name.as_ptr(),
            (&raw mut old).cast(),
            &raw mut bytes,
            new,
            new_bytes,
        )
    };
    (error == 0).then_some(old)
}

#[test]
fn many_threads_get_an_arena_each() {
    let arenas = Arenas::for_threads(6);
    let entered = || {
        arenas.enter();
        mallctl(c"thread.arena", None).expect("each thread has one")
    };
    let used: Vec<u32> = (0..12)
        .map(|_| std::thread::scope(|scope| scope.spawn(entered).join().expect("no panic")))
        .collect();
    assert_eq!((arenas.indexes.len(), used), (6, arenas.indexes.repeat(2)));
    let none = Arenas::for_threads(MAX_THREADS_SHARING);
    none.enter();
    assert!(none.indexes.is_empty());
}
