//! The operating system of a simulated process: an `LD_PRELOAD` library that defines libc's
//! functions for threads, clocks, randomness, sockets and syncs. See `rusd_sim` for the whole.
//!
//! | module | purpose |
//! |---|---|
//! | `exports` | the C functions, which translate their arguments |
//! | `kernel` | the state of the process, and its turns |
//! | `scheduler`, `threads`, `context` | which thread runs next, and how it gets the processor |
//! | `clock` | monotonic and wall clocks, with drift and jumps |
//! | `sockets` | sockets, `epoll` and `eventfd` |
//! | `name_server` | the responses to DNS queries |
//! | `disk`, `directories` | disk faults, and the changes that a power cut may lose |
//!
//! One thread runs at a time. It loses the processor only inside these functions, so the code
//! between two such calls is atomic.

// `cargo test --lib` would link it into a test program, which has no coordinator.
#![cfg(all(target_os = "linux", target_env = "gnu", not(test)))]
// Replacing libc is all about raw pointers. Each export has the contract of its C function.
#![allow(unsafe_code)]

/// Makes a real system call.
macro_rules! real {
    ($number:expr $(, $argument:expr)*) => {
        $crate::real_syscall($number, &[$($argument as usize),*])
    };
}

mod clock;
mod context;
mod directories;
mod disk;
mod exports;
mod kernel;
mod name_server;
mod scheduler;
mod sockets;
mod threads;

use std::ffi::{CStr, c_int, c_long, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

/// The result of a system call, or its `errno`.
type SysResult<T = usize> = Result<T, c_int>;

#[used]
#[unsafe(link_section = ".init_array")]
static START: extern "C" fn() = start;

/// Runs before the program's own constructors.
extern "C" fn start() {
    extern "C" fn flush() {
        kernel::try_with(kernel::Kernel::flush);
    }
    exports::host::hide_hardware_entropy();
    threads::init();
    kernel::boot();
    // SAFETY: the handler is a plain function of a library that is never unloaded.
    unsafe { libc::atexit(flush) };
}

/// The definition in libc of a function that this library replaces.
fn original(name: &CStr) -> *mut c_void {
    // SAFETY: the name is a C string.
    let function = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr()) };
    assert!(!function.is_null(), "libc lacks {name:?}");
    function
}

/// # Safety
/// The arguments must be valid for the system call.
unsafe fn real_syscall(number: c_long, arguments: &[usize]) -> SysResult {
    type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;
    // A lock would make a system call itself.
    static SYSCALL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    if SYSCALL.load(Ordering::Relaxed).is_null() {
        SYSCALL.store(original(c"syscall"), Ordering::Relaxed);
    }
    let at = |index: usize| arguments.get(index).copied().unwrap_or(0);
    // SAFETY: the pointer is libc's `syscall`, and the caller vouches for the arguments.
    unsafe {
        let syscall = std::mem::transmute::<*mut c_void, Syscall>(SYSCALL.load(Ordering::Relaxed));
        match syscall(number, at(0), at(1), at(2), at(3), at(4), at(5)) {
            -1 => Err(*libc::__errno_location()),
            value => Ok(value as usize),
        }
    }
}
