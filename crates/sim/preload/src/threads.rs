//! Real threads that run one at a time. The running thread asks the scheduler for its successor,
//! passes it the baton, and parks on its own.

use crate::kernel::{self, Kernel};
use crate::original;
use crate::scheduler::{Baton, Wait};
use libc::{pthread_attr_t, pthread_t};
use rusd_sim::protocol::{NEVER, Nanos};
use std::ffi::{c_int, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

pub type Entry = extern "C" fn(*mut c_void) -> *mut c_void;

/// How often glibc calls the destructor of a key that is set again.
const DESTRUCTOR_ROUNDS: usize = 4;

/// The key whose destructor ends a thread.
static EXIT_KEY: AtomicU32 = AtomicU32::new(0);
/// The real id of a thread that has passed on the baton for the last time, or 0.
static EXITING: AtomicUsize = AtomicUsize::new(0);

pub fn init() {
    let mut key = 0;
    // SAFETY: the pointer is valid.
    assert_eq!(unsafe { libc::pthread_key_create(&raw mut key, Some(finish)) }, 0);
    EXIT_KEY.store(key, Ordering::Relaxed);
}

/// Lets other threads run until this one is woken (true), or until the deadline (false).
pub fn block(wait: Wait, deadline: Nanos) -> bool {
    let (own, next) =
        kernel::with(|kernel| (kernel.scheduler.suspend(wait, deadline), kernel.next_thread()));
    if !Arc::ptr_eq(&own, &next) {
        pass(next);
        park(&own);
    }
    kernel::with(|kernel| kernel.scheduler.take_wakeup())
}

/// Lets other threads run for a span of this process's clock.
pub fn sleep(span: Nanos) {
    block(Wait::Time, kernel::with(|kernel| kernel.deadline(span)));
}

/// A point at which the seed may give the processor to another thread.
pub fn preempt() {
    if let Some(Some(until)) = kernel::try_with(|kernel| kernel.scheduler.preemption()) {
        block(Wait::Time, until);
    }
}

fn pass(baton: Baton) {
    // The successor may free the baton at once. Waking a stale address is harmless, but freeing
    // memory beside a running thread would make addresses differ between runs.
    let word = baton.as_ptr();
    drop(baton);
    // SAFETY: the scheduler holds the baton until its thread has run.
    unsafe {
        AtomicU32::from_ptr(word).store(1, Ordering::Release);
        let _ = real!(libc::SYS_futex, word, libc::FUTEX_WAKE | libc::FUTEX_PRIVATE_FLAG, 1);
    }
}

fn park(baton: &AtomicU32) {
    // SAFETY: the futex word is valid, and signal 0 only tests whether a thread exists.
    unsafe {
        while baton.swap(0, Ordering::Acquire) == 0 {
            let wait = libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG;
            let _ = real!(libc::SYS_futex, baton.as_ptr(), wait, 0);
        }
        // libc still frees the stack of an exiting thread, which must not race with this one.
        let exiting = EXITING.swap(0, Ordering::Relaxed);
        while exiting != 0 && real!(libc::SYS_tkill, exiting, 0).is_ok() {
            let _ = real!(libc::SYS_sched_yield);
        }
    }
}

struct Start {
    baton: Baton,
    entry: Entry,
    argument: *mut c_void,
}

/// # Safety
/// As for `pthread_create`.
pub unsafe fn create(
    id: *mut pthread_t,
    attributes: *const pthread_attr_t,
    entry: Entry,
    argument: *mut c_void,
) -> c_int {
    type Create =
        unsafe extern "C" fn(*mut pthread_t, *const pthread_attr_t, Entry, *mut c_void) -> c_int;
    let baton = Baton::default();
    let start = Box::into_raw(Box::new(Start { baton: baton.clone(), entry, argument }));
    // SAFETY: the function has this type, and the caller vouches for the pointers.
    unsafe {
        let create = std::mem::transmute::<*mut c_void, Create>(original(c"pthread_create"));
        assert_eq!(create(id, attributes, begin, start.cast()), 0, "no more threads");
        kernel::with(|kernel| kernel.scheduler.add(*id, baton));
    }
    0
}

extern "C" fn begin(start: *mut c_void) -> *mut c_void {
    let start = start.cast::<Start>();
    // SAFETY: `create` has leaked the box for this thread.
    let Start { entry, argument, .. } = *unsafe {
        park(&(*start).baton);
        Box::from_raw(start)
    };
    set_exit_round(1);
    entry(argument)
}

fn set_exit_round(round: usize) {
    let value = std::ptr::without_provenance(round);
    // SAFETY: `init` has created the key, and the value is never read as a pointer.
    unsafe { libc::pthread_setspecific(EXIT_KEY.load(Ordering::Relaxed), value) };
}

/// Ends a thread after the destructors of its thread-local values, which may still need locks.
unsafe extern "C" fn finish(round: *mut c_void) {
    if round.addr() < DESTRUCTOR_ROUNDS {
        return set_exit_round(round.addr() + 1);
    }
    kernel::with(|kernel| kernel.scheduler.exit());
    let next = kernel::with(Kernel::next_thread);
    // SAFETY: the call has no arguments.
    EXITING.store(unsafe { real!(libc::SYS_gettid) }.unwrap_or(0), Ordering::Relaxed);
    pass(next);
}

/// # Safety
/// As for `pthread_join`.
pub unsafe fn join(id: pthread_t, result: *mut *mut c_void) -> c_int {
    type Join = unsafe extern "C" fn(pthread_t, *mut *mut c_void) -> c_int;
    while kernel::with(|kernel| kernel.scheduler.is_alive(id)) {
        block(Wait::Exit(id), NEVER);
    }
    // SAFETY: the function has this type, and the caller vouches for the arguments.
    unsafe { std::mem::transmute::<*mut c_void, Join>(original(c"pthread_join"))(id, result) }
}
