//! The allocator, jemalloc, with its settings. They are a part of the program, so that it is the
//! same however it was built: cargo reads no configuration of this repository for `cargo install`.

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Four arenas, to which `src/boot/arenas.rs` adds more on large machines. Only small pieces are
/// kept by a thread, and freed pages are given back within a quarter of a second by a thread of its
/// own. Measured in docs/performance.md.
/// `_RJEM_MALLOC_CONF` in the environment overrules single ones.
const SETTINGS: &[u8] = b"narenas:4,lg_tcache_max:12,dirty_decay_ms:250,background_thread:true\0";

/// jemalloc looks for a C string under this name when it is first asked for memory, which
/// is before `main`.
// SAFETY: nobody else defines the name: jemalloc's own definition is weak. A reference to an array
// is the pointer that C expects.
#[allow(unsafe_code)]
#[unsafe(export_name = "_rjem_malloc_conf")]
static CONFIGURATION: &[u8; SETTINGS.len()] = SETTINGS.first_chunk().expect("the length is its own");

#[test]
#[allow(unsafe_code)]
fn settings_are_in_force() {
    let (mut millis, mut bytes) = (0_isize, size_of::<isize>());
    let name = c"opt.dirty_decay_ms";
    // SAFETY: the name is a C string, and jemalloc writes as many bytes as it is told of.
    let error = unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), (&raw mut millis).cast(), &raw mut bytes, std::ptr::null_mut(), 0) };
    assert_eq!((error, millis), (0, 250));
}
