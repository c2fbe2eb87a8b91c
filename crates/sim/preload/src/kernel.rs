//! The state of a simulated process, and its exchange of turns with the coordinator.

use crate::clock::Clock;
use crate::context::Context;
use crate::disk::Files;
use crate::scheduler::{Scheduler, Wait};
use crate::sockets::Sockets;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_sim::control::{receive, send};
use rusd_sim::protocol::{Input, MILLISECOND, Nanos, Output, Turn};
use std::sync::atomic::{AtomicPtr, Ordering};

/// How far a busy process may get ahead of the others before it must end its turn.
const TIME_SLICE: Nanos = MILLISECOND;

/// Null before the boot and while it is borrowed. The library's own calls into libc then reach the
/// real system.
static KERNEL: AtomicPtr<Kernel> = AtomicPtr::new(std::ptr::null_mut());

pub struct Kernel {
    pub scheduler: Scheduler,
    pub clock: Clock,
    pub sockets: Sockets,
    pub files: Files,
    /// The source of `getrandom`.
    pub entropy: StdRng,
    horizon: Nanos,
    outbox: Vec<(Nanos, Output)>,
}

/// Runs `work` on the kernel; `None` if the caller is the kernel itself.
pub fn try_with<T>(work: impl FnOnce(&mut Kernel) -> T) -> Option<T> {
    let kernel = KERNEL.swap(std::ptr::null_mut(), Ordering::Acquire);
    // SAFETY: the swap has taken the only pointer to the leaked kernel.
    let result = work(unsafe { kernel.as_mut() }?);
    KERNEL.store(kernel, Ordering::Release);
    Some(result)
}

/// Runs `work` on the kernel, for calls that the kernel never makes itself.
pub fn with<T>(work: impl FnOnce(&mut Kernel) -> T) -> T {
    try_with(work).expect("only one thread runs, and the kernel doesn't call itself")
}

/// Reports to the coordinator, and waits for the first turn.
pub fn boot() {
    send(&vec![(0, Output::Started)]).expect("started by the coordinator");
    let turn = next_turn();
    let Some(&Input::Boot { host, number, seed, machine }) = turn.inputs.first() else {
        panic!("the first turn is {turn:?}");
    };
    let mut entropy = StdRng::seed_from_u64(seed);
    let mut kernel = Box::new(Kernel {
        scheduler: Scheduler::new(entropy.random(), machine),
        clock: Clock { slow_ppm: machine.slow_ppm, ..Clock::default() },
        sockets: Sockets::new(host, number),
        files: Files::new(entropy.random(), number),
        entropy,
        horizon: 0,
        outbox: Vec::new(),
    });
    // SAFETY: the call has no preconditions.
    kernel.scheduler.add(unsafe { libc::pthread_self() }, Context::new());
    kernel.begin_turn(turn);
    KERNEL.store(Box::into_raw(kernel), Ordering::Release);
}

fn next_turn() -> Turn {
    receive().unwrap_or_else(|_| exit())
}

/// Ends the process without running any more of its code.
fn exit() -> ! {
    // SAFETY: the call has no preconditions.
    unsafe { libc::_exit(1) }
}

impl Kernel {
    /// The simulated time after a span of this process's clock.
    pub fn deadline(&self, span: Nanos) -> Nanos {
        self.clock.after(self.scheduler.now, span)
    }

    /// Runs a socket operation, and carries out its effects.
    pub fn on_sockets<T>(&mut self, work: impl FnOnce(&mut Sockets) -> T) -> T {
        let result = work(&mut self.sockets);
        let now = self.scheduler.now;
        self.outbox.extend(self.sockets.outputs.drain(..).map(|output| (now, output)));
        for epoll in self.sockets.notified.drain(..) {
            self.scheduler.wake(Wait::Epoll(epoll), 1);
        }
        result
    }

    /// Sends a line of the log at once, in case the process is about to abort.
    pub fn log(&mut self, bytes: Vec<u8>) {
        self.outbox.push((self.scheduler.now, Output::Log(bytes)));
        self.flush();
    }

    pub fn flush(&mut self) {
        if send(&self.outbox).is_err() {
            exit();
        }
        self.outbox.clear();
        // What was sent may cause events before the horizon.
        self.horizon = self.horizon.min(self.scheduler.now);
    }

    /// Chooses the thread that runs next. If none can, time passes, or the turn ends.
    pub fn next_thread(&mut self) -> Context {
        loop {
            let now = self.scheduler.now;
            if now <= self.horizon.saturating_add(TIME_SLICE)
                && let Some(context) = self.scheduler.pick()
            {
                return context;
            }
            let due = self.scheduler.next_due().max(now);
            if due < self.horizon && self.outbox.is_empty() {
                self.scheduler.now = due;
            } else {
                self.outbox.push((now, Output::Idle(due)));
                self.flush();
                self.begin_turn(next_turn());
            }
        }
    }

    fn begin_turn(&mut self, turn: Turn) {
        let mut absence = turn.now.saturating_sub(self.scheduler.now);
        self.scheduler.now += absence;
        self.horizon = turn.horizon.max(self.scheduler.now);
        for input in turn.inputs {
            match input {
                Input::Boot { .. } => {}
                Input::Accepted { port, id, from } => {
                    self.on_sockets(|sockets| sockets.arrive(port, id, from));
                }
                Input::Socket(id, event) => self.on_sockets(|sockets| sockets.deliver(id, event)),
                Input::Disk(disk) => {
                    self.files.set_disk(disk);
                    self.scheduler.wake(Wait::Disk, usize::MAX);
                }
                Input::WallClock(error_secs) => self.clock.wall_error_secs = error_secs,
                Input::Names(names) => self.sockets.names = names,
                Input::Slept => {
                    self.clock.slept += absence;
                    self.scheduler.postpone(std::mem::take(&mut absence));
                }
                Input::Signal(signal) => {
                    // SAFETY: the handler runs at once on this thread, and reaches the real system.
                    unsafe { libc::raise(signal) };
                    self.on_sockets(Sockets::notify_real_descriptors);
                }
                Input::PowerCut => {
                    self.files.lose_unsynced_writes();
                    exit();
                }
            }
        }
    }
}
