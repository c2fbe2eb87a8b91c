//! Sampling CPU profiler, driven by SIGPROF.
//!
//! Unwinding inside a signal handler can deadlock or crash the process. So the handler only copies
//! the registers and the top of the stack into a preallocated slot, as `perf --call-graph dwarf`
//! does, and an ordinary thread unwinds the copy.

#[cfg_attr(not(any(target_arch = "x86_64", target_arch = "aarch64")), path = "no_unwind.rs")]
mod unwind;

use crate::posix::check;
use crate::{SAMPLE_PERIOD, Samples};
use libc::{c_int, c_void, siginfo_t};
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::mem::zeroed;
use std::os::unix::fs::FileExt;
use std::ptr::null_mut;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use unwind::{Registers, StackUnwinder};

/// Callers beyond this much of the stack are missing from a sample.
const STACK_COPY_BYTES: usize = 64 << 10;
/// Bounds the memory of a profile. Further stacks are counted under their thread only.
const MAX_DISTINCT_STACKS: usize = 1 << 15;

/// Samples waiting to be unwound; enough for 64 busy cores. A sample that finds no free slot is
/// dropped. The handler only uses `try_lock`, and std's mutex neither allocates nor blocks then.
static SLOTS: [Mutex<Option<Slot>>; 64] = [const { Mutex::new(None) }; 64];

struct Slot {
    /// `/proc/self/mem`: reading past the end of a stack through it is an error, not a crash.
    /// Without it samples have no callers.
    memory: Option<Arc<File>>,
    stack: Box<[u8]>,
    sample: Option<RawSample>,
}

struct RawSample {
    thread: i32,
    registers: Registers,
    stack_bytes: usize,
}

pub fn collect(duration: Duration, cancelled: &Receiver<()>) -> io::Result<Samples> {
    let _guard = ProfileGuard;
    let mut unwinder = StackUnwinder::for_this_process();
    let memory = File::open("/proc/self/mem").ok().map(Arc::new);
    for slot in &SLOTS {
        *lock(slot) = Some(Slot {
            memory: memory.clone(),
            stack: vec![0; STACK_COPY_BYTES].into(),
            sample: None,
        });
    }
    install_handler()?;
    set_timer(SAMPLE_PERIOD)?;
    let start = Instant::now();
    let mut counts = HashMap::new();
    while start.elapsed() < duration
        && cancelled.recv_timeout(SAMPLE_PERIOD) == Err(RecvTimeoutError::Timeout)
    {
        for slot in &SLOTS {
            if let Some(slot) = &mut *lock(slot)
                && let Some(sample) = slot.sample.take()
            {
                let mut key = (
                    sample.thread,
                    unwinder.unwind(sample.registers, &slot.stack[..sample.stack_bytes]),
                );
                if counts.len() >= MAX_DISTINCT_STACKS && !counts.contains_key(&key) {
                    key.1 = Vec::new();
                }
                *counts.entry(key).or_default() += 1;
            }
        }
    }
    Ok(Samples { counts, elapsed: start.elapsed() })
}

fn lock(slot: &Mutex<Option<Slot>>) -> MutexGuard<'_, Option<Slot>> {
    slot.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Stops the timer and frees the slots on drop. The handler stays installed, because a signal may
/// still be pending.
struct ProfileGuard;

impl Drop for ProfileGuard {
    fn drop(&mut self) {
        if let Err(error) = set_timer(Duration::ZERO) {
            tracing::warn!(%error, "failed to disable the profiling timer");
        }
        for slot in &SLOTS {
            *lock(slot) = None;
        }
    }
}

fn set_timer(period: Duration) -> io::Result<()> {
    let period = libc::timeval { tv_sec: 0, tv_usec: period.subsec_micros().into() };
    let timer = libc::itimerval { it_interval: period, it_value: period };
    // SAFETY: the pointer is valid, and the call does not keep it.
    #[allow(unsafe_code)]
    let set = unsafe { libc::setitimer(libc::ITIMER_PROF, &raw const timer, null_mut()) };
    check(set)
}

fn install_handler() -> io::Result<()> {
    // SAFETY: all zeros are a valid `sigaction`, and the handler is async-signal-safe.
    #[allow(unsafe_code)]
    let set = unsafe {
        let mut action: libc::sigaction = zeroed();
        action.sa_sigaction =
            on_signal as extern "C" fn(c_int, *mut siginfo_t, *mut c_void) as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        libc::sigaction(libc::SIGPROF, &raw const action, null_mut())
    };
    check(set)
}

extern "C" fn on_signal(_: c_int, _: *mut siginfo_t, context: *mut c_void) {
    // SAFETY: the kernel passes a valid context, `gettid` cannot fail, and `errno` is this
    // thread's. It is restored because the interrupted code may be about to read it.
    #[allow(unsafe_code)]
    unsafe {
        let errno = *libc::__errno_location();
        record(libc::syscall(libc::SYS_gettid) as i32, Registers::of(&*context.cast()));
        *libc::__errno_location() = errno;
    }
}

/// Runs in the signal handler: must not allocate or block.
fn record(thread: i32, registers: Registers) {
    for mut slot in SLOTS.iter().filter_map(|slot| slot.try_lock().ok()) {
        if let Some(Slot { memory, stack, sample: sample @ None }) = &mut *slot {
            let copied = memory
                .as_ref()
                .and_then(|memory| memory.read_at(stack, registers.stack_start()).ok());
            *sample = Some(RawSample { thread, registers, stack_bytes: copied.unwrap_or(0) });
            return;
        }
    }
}
