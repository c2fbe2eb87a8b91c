//! The global allocator, jemalloc. Its settings are compiled in, because `cargo install` ignores
//! this repository's Cargo configuration.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Four arenas (`src/boot/arenas.rs` adds more on large machines), thread caches for small sizes
/// only, and a background thread that returns free pages within a second.
/// `_RJEM_MALLOC_CONF` overrides individual settings. See docs/internals/profiling.md.
const SETTINGS: &[u8] = b"narenas:4,lg_tcache_max:12,dirty_decay_ms:1000,background_thread:true\0";

/// jemalloc reads a C string under this symbol at the first allocation, before `main`.
// SAFETY: jemalloc's own definition is weak, and there is no other. A reference to an array is the
// pointer that C expects.
#[allow(unsafe_code)]
#[unsafe(export_name = "_rjem_malloc_conf")]
static CONFIGURATION: &[u8; SETTINGS.len()] =
    SETTINGS.first_chunk().expect("the length is its own");

#[test]
#[allow(unsafe_code)]
fn settings_are_in_force() {
    let (mut millis, mut bytes) = (0_isize, size_of::<isize>());
    let name = c"opt.dirty_decay_ms";
    // SAFETY: the name is a C string, and jemalloc writes at most `bytes` bytes.
    let error = unsafe {
        tikv_jemalloc_sys::mallctl(
            name.as_ptr(),
            (&raw mut millis).cast(),
            &raw mut bytes,
            std::ptr::null_mut(),
            0,
        )
    };
    assert_eq!((error, millis), (0, 1000));
}
