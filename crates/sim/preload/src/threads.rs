//! Threads that run one at a time. The running thread asks the scheduler for its successor, and
//! switches to that thread's [`Context`].

use crate::context::Context;
use crate::kernel::{self, Kernel};
use crate::original;
use crate::scheduler::Wait;
use libc::{pthread_attr_t, pthread_t};
use rusd_sim::protocol::{FORMER_LINK, MILLISECOND, NEVER, Nanos};
use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicU32, Ordering};

pub type Entry = extern "C" fn(*mut c_void) -> *mut c_void;

/// How often glibc calls the destructor of a key that is set again.
const DESTRUCTOR_ROUNDS: usize = 4;

/// A thread that reads the clock this often without waiting is in a busy loop.
const BUSY_CLOCK_READS: u64 = 100_000;
/// How long such a thread then lets the others run.
const BUSY_PAUSE: Nanos = 100 * MILLISECOND;

/// The key whose destructor ends a thread.
static EXIT_KEY: AtomicU32 = AtomicU32::new(0);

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
    if own != next {
        // SAFETY: this thread runs, and the scheduler holds only the contexts of live threads.
        unsafe { own.switch_to(next) };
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

/// Counts a reading of the clock, and lets the previous release get past a busy loop that waits for
/// another thread. In the program under test such a loop never ends, and so fails the run.
pub fn interrupt_busy_loop() {
    let reads = kernel::try_with(|kernel| {
        kernel.scheduler.clock_reads += 1;
        kernel.scheduler.clock_reads
    });
    let is_former = || std::env::args().next().is_some_and(|name| name.ends_with(FORMER_LINK));
    if reads == Some(BUSY_CLOCK_READS) && is_former() {
        sleep(BUSY_PAUSE);
    }
}

#[derive(Clone, Copy)]
struct Start {
    context: Context,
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
    let mut start = Start { context: Context::new(), entry, argument };
    // SAFETY: the function has this type, and the caller vouches for the pointers. The new thread
    // has copied `start` when its context is ready.
    unsafe {
        let create = std::mem::transmute::<*mut c_void, Create>(original(c"pthread_create"));
        assert_eq!(create(id, attributes, begin, (&raw mut start).cast()), 0, "no more threads");
        start.context.wait_until_ready();
        kernel::with(|kernel| kernel.scheduler.add(*id, start.context));
    }
    0
}

extern "C" fn begin(start: *mut c_void) -> *mut c_void {
    // SAFETY: `create` waits until this thread has handed over its context.
    let Start { entry, argument, .. } = unsafe {
        let start = *start.cast::<Start>();
        start.context.hand_over();
        start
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
    let own = kernel::with(|kernel| kernel.scheduler.exit());
    // SAFETY: this thread runs, and the scheduler has forgotten it.
    unsafe { own.exit_to(kernel::with(Kernel::next_thread)) };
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
