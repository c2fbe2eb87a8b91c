//! Threads, futexes, clocks and randomness.

use super::{to_c, to_int};
use crate::clock::nanos;
use crate::scheduler::Wait;
use crate::threads::{self, Entry};
use crate::{SysResult, kernel};
use libc::{clockid_t, pthread_attr_t, pthread_t, timespec};
use rand::RngExt;
use rusd_sim::protocol::{MICROSECOND, NEVER, Nanos, SECOND};
use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicU32, Ordering};

/// Computation takes no simulated time, but reading a clock does, so that no two readings are
/// equal and a loop that watches the clock ends.
const CLOCK_READ_TIME: Nanos = 100;
/// A thread that yields in a loop must not stop the time for which others wait.
const YIELD_TIME: Nanos = 20 * MICROSECOND;
const PROCESS_ID: libc::pid_t = 4_000_000;

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    id: *mut pthread_t,
    attributes: *const pthread_attr_t,
    entry: Entry,
    argument: *mut c_void,
) -> c_int {
    unsafe { threads::create(id, attributes, entry, argument) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_join(id: pthread_t, result: *mut *mut c_void) -> c_int {
    unsafe { threads::join(id, result) }
}

#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> c_int {
    threads::sleep(YIELD_TIME);
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sched_getaffinity(_: libc::pid_t, bytes: usize, set: *mut u8) -> c_int {
    let cores = kernel::try_with(|kernel| kernel.scheduler.machine.cores).unwrap_or(1);
    let set = unsafe { std::slice::from_raw_parts_mut(set, bytes) };
    set.fill(0);
    (0..usize::from(cores)).for_each(|core| set[core / 8] |= 1 << (core % 8));
    0
}

#[unsafe(no_mangle)]
extern "C" fn getpid() -> libc::pid_t {
    PROCESS_ID
}

/// Panic messages contain it.
#[unsafe(no_mangle)]
extern "C" fn gettid() -> libc::pid_t {
    PROCESS_ID
}

#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: usize,
    b: usize,
    c: usize,
    d: usize,
    e: usize,
    f: usize,
) -> isize {
    unsafe {
        match number {
            libc::SYS_futex if kernel::try_with(|_| ()).is_some() => {
                to_c(futex(a as *mut u32, b as c_int, c as u32, (d as *const timespec).as_ref()))
            }
            libc::SYS_getrandom => getrandom(a as *mut u8, b, c as c_uint),
            _ => to_c(real!(number, a, b, c, d, e, f)),
        }
    }
}

unsafe fn futex(word: *mut u32, op: c_int, value: u32, timeout: Option<&timespec>) -> SysResult {
    let wait = Wait::Futex(word.addr());
    let span = match op & !libc::FUTEX_PRIVATE_FLAG {
        libc::FUTEX_WAKE => {
            let woken = kernel::with(|kernel| kernel.scheduler.wake(wait, value as usize));
            threads::preempt();
            return Ok(woken);
        }
        libc::FUTEX_WAIT => timeout.map(nanos),
        libc::FUTEX_WAIT_BITSET => timeout.map(|end| until(libc::CLOCK_MONOTONIC, end)),
        other => panic!("futex operation {other} isn't simulated"),
    };
    if unsafe { AtomicU32::from_ptr(word) }.load(Ordering::SeqCst) != value {
        return Err(libc::EAGAIN);
    }
    let deadline = span.map_or(NEVER, |span| kernel::with(|kernel| kernel.deadline(span)));
    if threads::block(wait, deadline) { Ok(0) } else { Err(libc::ETIMEDOUT) }
}

fn until(clock: clockid_t, end: &timespec) -> Nanos {
    nanos(end).saturating_sub(read_clock(clock))
}

fn read_clock(clock: clockid_t) -> Nanos {
    kernel::try_with(|kernel| {
        kernel.scheduler.now += CLOCK_READ_TIME;
        kernel.clock.read(clock, kernel.scheduler.now)
    })
    .unwrap_or(0)
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    // jemalloc reads the coarse clock as it allocates. How much is allocated shouldn't shift time.
    let now = match clock {
        libc::CLOCK_MONOTONIC_COARSE => {
            kernel::try_with(|kernel| kernel.clock.read(clock, kernel.scheduler.now)).unwrap_or(0)
        }
        _ => {
            threads::interrupt_busy_loop();
            read_clock(clock)
        }
    };
    unsafe { *time = timespec { tv_sec: (now / SECOND) as _, tv_nsec: (now % SECOND) as _ } };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn nanosleep(span: *const timespec, _: *mut timespec) -> c_int {
    threads::sleep(nanos(unsafe { &*span }));
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_nanosleep(
    clock: clockid_t,
    flags: c_int,
    time: *const timespec,
    _: *mut timespec,
) -> c_int {
    let time = unsafe { &*time };
    threads::sleep(if flags & libc::TIMER_ABSTIME == 0 { nanos(time) } else { until(clock, time) });
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, bytes: usize, _: c_uint) -> isize {
    kernel::with(|kernel| {
        (0..bytes).for_each(|at| unsafe { buffer.add(at).write(kernel.entropy.random()) });
    });
    bytes as isize
}

/// Sends what is left to the coordinator before the program is replaced.
#[unsafe(no_mangle)]
unsafe extern "C" fn execvp(path: *const u8, arguments: *const *const u8) -> c_int {
    unsafe extern "C" {
        static environ: *const *const u8;
    }
    kernel::with(kernel::Kernel::flush);
    to_int(unsafe { real!(libc::SYS_execve, path, arguments, environ) })
}
