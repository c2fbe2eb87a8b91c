//! The seeded scheduler: which threads wait for what, and which one runs next.

use crate::context::Context;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rusd_sim::protocol::{Machine, NEVER, Nanos};

/// What a thread waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// A wake-up of the futex at this address.
    Futex(usize),
    /// An event in the `epoll` instance with this index.
    Epoll(usize),
    /// The exit of a thread.
    Exit(libc::pthread_t),
    /// A change of the disk.
    Disk,
    /// Only its deadline.
    Time,
}

struct Thread {
    id: libc::pthread_t,
    context: Context,
    /// `None` once it has been woken.
    wait: Option<Wait>,
    /// It is runnable from this time on.
    due: Nanos,
}

pub struct Scheduler {
    /// The simulated time of this process.
    pub now: Nanos,
    /// How often the running thread has read a clock since it was picked.
    pub clock_reads: u64,
    pub machine: Machine,
    random: StdRng,
    threads: Vec<Thread>,
    /// The index of the running thread.
    current: usize,
}

impl Scheduler {
    pub fn new(seed: u64, machine: Machine) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self { now: 0, clock_reads: 0, machine, random, threads: Vec::new(), current: 0 }
    }

    pub fn add(&mut self, id: libc::pthread_t, context: Context) {
        self.threads.push(Thread { id, context, wait: None, due: self.now });
    }

    /// Moves all deadlines by a span that the process's clock has not counted.
    pub fn postpone(&mut self, span: Nanos) {
        for thread in self.threads.iter_mut().filter(|thread| thread.wait.is_some()) {
            thread.due = thread.due.saturating_add(span);
        }
    }

    pub fn is_alive(&self, id: libc::pthread_t) -> bool {
        self.threads.iter().any(|thread| thread.id == id)
    }

    /// Removes the running thread, and returns its context.
    pub fn exit(&mut self) -> Context {
        let thread = self.threads.remove(self.current);
        self.wake(Wait::Exit(thread.id), usize::MAX);
        thread.context
    }

    /// Makes the running thread wait, at most until `deadline`. Returns its context.
    pub fn suspend(&mut self, wait: Wait, deadline: Nanos) -> Context {
        let thread = &mut self.threads[self.current];
        (thread.wait, thread.due) = (Some(wait), deadline);
        thread.context
    }

    /// Whether the running thread was woken before its deadline.
    pub fn take_wakeup(&mut self) -> bool {
        self.threads[self.current].wait.take().is_none()
    }

    /// Wakes up to `count` threads, and returns how many.
    pub fn wake(&mut self, wait: Wait, count: usize) -> usize {
        let mut woken = 0;
        while woken < count
            && let Some(index) = self.choose(|thread| thread.wait == Some(wait))
        {
            let due = self.now + self.delay();
            (self.threads[index].wait, self.threads[index].due) = (None, due);
            woken += 1;
        }
        woken
    }

    /// If the running thread is to be preempted, when it may continue.
    pub fn preemption(&mut self) -> Option<Nanos> {
        let is_preempted = self.random.random_ratio(self.machine.preemption_percent, 100);
        is_preempted.then(|| self.now + self.delay())
    }

    /// Makes a runnable thread the running one, and returns its context.
    pub fn pick(&mut self) -> Option<Context> {
        let now = self.now;
        self.clock_reads = 0;
        self.current = self.choose(|thread| thread.due <= now)?;
        Some(self.threads[self.current].context)
    }

    /// When the next thread becomes runnable.
    pub fn next_due(&self) -> Nanos {
        self.threads.iter().map(|thread| thread.due).min().unwrap_or(NEVER)
    }

    fn choose(&mut self, is_eligible: impl Fn(&Thread) -> bool) -> Option<usize> {
        let mut eligible = (0..self.threads.len()).filter(|at| is_eligible(&self.threads[*at]));
        match eligible.clone().count() {
            0 => None,
            count => eligible.nth(self.random.random_range(0..count)),
        }
    }

    fn delay(&mut self) -> Nanos {
        match self.random.random_ratio(1, 100) {
            true => self.random.random_range(0..=self.machine.scheduling_delay),
            false => 0,
        }
    }
}
