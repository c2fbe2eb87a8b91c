//! Runs all threads of a process on one thread of the real kernel, the *carrier*. A switch is then
//! a few instructions, where waking another real thread would cost microseconds.
//!
//! libc still creates a real thread, because that sets up a stack and thread-local storage. The new
//! thread hands both over to the carrier, and sleeps on a small spare stack. When the simulated
//! thread ends, the real one takes them back, and exits as usual.

use std::ffi::c_int;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};

/// The sleeping thread only makes system calls.
const SPARE_STACK_BYTES: usize = 16 << 10;

/// The stages of a real thread.
const STARTING: u32 = 0;
const ASLEEP: u32 = 1;
const EXITING: u32 = 2;

/// The thread that is on its way to its spare stack. Its creator waits, so there is only one.
static NEWEST: AtomicPtr<Saved> = AtomicPtr::new(null_mut());
/// The thread that has just run for the last time, if any.
static ENDED: AtomicPtr<Saved> = AtomicPtr::new(null_mut());

struct Saved {
    registers: libc::ucontext_t,
    /// The register through which code finds its thread-local storage.
    thread_pointer: usize,
    stage: AtomicU32,
    real_id: usize,
    spare_registers: libc::ucontext_t,
    spare_stack: [u8; SPARE_STACK_BYTES],
}

/// The saved state of a thread. It is valid until [`Context::exit_to`].
#[derive(Clone, Copy, PartialEq)]
pub struct Context(NonNull<Saved>);

impl Context {
    /// A context with the thread pointer of the caller, which suits the main thread as it is.
    pub fn new() -> Self {
        // SAFETY: it holds only numbers and pointers.
        let mut saved = unsafe { Box::<Saved>::new_zeroed().assume_init() };
        saved.thread_pointer = thread_pointer();
        Self(NonNull::from(Box::leak(saved)))
    }

    /// Returns on the carrier, once that switches to this context.
    ///
    /// # Safety
    /// The caller is a new real thread, whose creator is in [`Self::wait_until_ready`].
    pub unsafe fn hand_over(self) {
        let saved = self.0.as_ptr();
        NEWEST.store(saved, Ordering::Relaxed);
        unsafe {
            (*saved).thread_pointer = thread_pointer();
            (*saved).real_id = real!(libc::SYS_gettid).expect("it cannot fail");
            let spare = &raw mut (*saved).spare_registers;
            libc::getcontext(spare);
            (*spare).uc_stack.ss_sp = (&raw mut (*saved).spare_stack).cast();
            (*spare).uc_stack.ss_size = SPARE_STACK_BYTES;
            (*spare).uc_link = &raw mut (*saved).registers;
            libc::sigfillset(&raw mut (*spare).uc_sigmask);
            libc::makecontext(spare, sleep_until_exit, 0);
            libc::swapcontext(&raw mut (*saved).registers, spare);
            release_ended();
        }
    }

    /// Waits until the new thread has called [`Self::hand_over`].
    pub fn wait_until_ready(self) {
        // SAFETY: the context is valid.
        wait_while(unsafe { &(*self.0.as_ptr()).stage }, STARTING);
    }

    /// Returns when another thread switches back.
    ///
    /// # Safety
    /// `self` is the running thread, and `next` another one.
    pub unsafe fn switch_to(self, next: Self) {
        unsafe {
            self.swap(next);
            release_ended();
        }
    }

    /// Switches for the last time. It returns on the real thread, which may then only exit.
    ///
    /// # Safety
    /// As for [`Self::switch_to`].
    pub unsafe fn exit_to(self, next: Self) {
        ENDED.store(self.0.as_ptr(), Ordering::Relaxed);
        unsafe { self.swap(next) };
    }

    unsafe fn swap(self, next: Self) {
        let (own, next) = (self.0.as_ptr(), next.0.as_ptr());
        unsafe {
            set_thread_pointer((*next).thread_pointer);
            libc::swapcontext(&raw mut (*own).registers, &raw const (*next).registers);
        }
    }
}

/// It shares its thread-local storage with the simulated thread, so it must not set `errno` while
/// that one can run. Its wait fails only once the stage is [`EXITING`].
extern "C" fn sleep_until_exit() {
    // SAFETY: the context is freed only after this thread has exited.
    let stage = unsafe { &(*NEWEST.load(Ordering::Relaxed)).stage };
    announce(stage, ASLEEP);
    wait_while(stage, ASLEEP);
}

/// Lets the real thread of an ended one exit. libc then frees its stack, which must not race with
/// the running thread, or addresses would differ between runs.
unsafe fn release_ended() {
    let ended = ENDED.swap(null_mut(), Ordering::Relaxed);
    if ended.is_null() {
        return;
    }
    // SAFETY: nothing else refers to the context, and signal 0 only tests whether a thread exists.
    unsafe {
        announce(&(*ended).stage, EXITING);
        while real!(libc::SYS_tkill, (*ended).real_id, 0).is_ok() {
            let _ = real!(libc::SYS_sched_yield);
        }
        drop(Box::from_raw(ended));
    }
}

fn announce(stage: &AtomicU32, value: u32) {
    stage.store(value, Ordering::Release);
    futex(stage, libc::FUTEX_WAKE, 1);
}

fn wait_while(stage: &AtomicU32, value: u32) {
    while stage.load(Ordering::Acquire) == value {
        futex(stage, libc::FUTEX_WAIT, value);
    }
}

fn futex(word: &AtomicU32, operation: c_int, value: u32) {
    let operation = operation | libc::FUTEX_PRIVATE_FLAG;
    // SAFETY: the word is valid.
    let _ = unsafe { real!(libc::SYS_futex, word.as_ptr(), operation, value) };
}

fn thread_pointer() -> usize {
    let pointer;
    // SAFETY: it only reads. On x86-64, the first word of the storage holds its own address.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        std::arch::asm!("mov {}, fs:0", out(reg) pointer, options(nostack, readonly));
        #[cfg(target_arch = "aarch64")]
        std::arch::asm!("mrs {}, tpidr_el0", out(reg) pointer, options(nostack, nomem));
    }
    pointer
}

unsafe fn set_thread_pointer(pointer: usize) {
    unsafe {
        #[cfg(target_arch = "x86_64")]
        {
            const ARCH_SET_FS: usize = 0x1002;
            real!(libc::SYS_arch_prctl, ARCH_SET_FS, pointer).expect("the address is valid");
        }
        #[cfg(target_arch = "aarch64")]
        std::arch::asm!("msr tpidr_el0, {}", in(reg) pointer, options(nostack));
    }
}
