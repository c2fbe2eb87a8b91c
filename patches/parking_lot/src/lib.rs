//! Patched parking_lot 0.11, used only by sled 0.34: it re-exports the locks of 0.12 and adds a
//! `Condvar` that changes how sled schedules its tasks. It finds sled's private task queue by
//! `TypeId` and runs its tasks inline, so it depends on sled's internals.
//!
//! **Inline execution.** [`Condvar::wait_until`] recognizes the queue by the `TypeId` of the
//! guarded value and keeps a pointer to it. Inside [`here`], `notify_all` pops the newest task and
//! runs it on the calling thread, which would wait for it anyway. That saves two consecutive thread
//! wake-ups while a client waits.
//!
//! **No thundering herd.** sled hands every log write to a pool of seven threads and wakes all of
//! them for one task; six take the queue's lock in turn and find nothing. Those wake-ups were more
//! than half of a put's futex calls, and on a busy machine they delay the thread that has work. The
//! pool's threads are sled's only callers of `wait_until`, and any of them takes any task, so if
//! there are no other waiters, `notify_all` wakes just one.
//!
//! **Lost wake-ups.** sled doesn't wake flush waiters when a write started by another thread's
//! insert fails. So `wait` returns spuriously after `POLL_INTERVAL`, and sled's waiters recheck
//! their condition, including errors.

pub use current::{
    MappedMutexGuard, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockUpgradableReadGuard,
    RwLockWriteGuard, WaitTimeoutResult,
};
use std::any::TypeId;
use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Maximum wait without a notification: short enough to notice an error soon, long enough to cost
/// nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A task of sled's pool.
type Task = Box<dyn FnOnce() + Send>;

/// sled's private task queue, and the address of its pool's condition variable. Both are statics.
struct Pool {
    condvar: usize,
    queue: &'static Mutex<VecDeque<Task>>,
}

/// sled's pool, discovered when one of its threads first waits.
static POOL: OnceLock<Pool> = OnceLock::new();

thread_local! {
    static HERE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`. A task that it submits to sled's pool runs inline on this thread.
pub fn here<T>(work: impl FnOnce() -> T) -> T {
    let _as_before = Before(HERE.replace(true));
    work()
}

/// Restores the previous value of `HERE` on drop, also after a panic.
struct Before(bool);

impl Drop for Before {
    fn drop(&mut self) {
        HERE.set(self.0);
    }
}

/// A condition variable for sled. If all waiters are interchangeable, `notify_all` wakes only one.
/// See the crate documentation.
#[derive(Debug, Default)]
pub struct Condvar {
    condvar: current::Condvar,
    /// Number of waiters that aren't interchangeable; if there are any, all are woken. They are
    /// counted under their lock, so a thread that changes their condition sees them.
    particular: AtomicUsize,
}

impl Condvar {
    /// Creates a condition variable.
    pub const fn new() -> Self {
        Self { condvar: current::Condvar::new(), particular: AtomicUsize::new(0) }
    }

    fn address(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    /// Wakes one waiter. Returns whether there was one.
    pub fn notify_one(&self) -> bool {
        self.condvar.notify_one()
    }

    /// Wakes all waiters, or one if they are interchangeable, and returns how many. Inside
    /// [`here`], notifying sled's pool runs its newest task inline instead.
    pub fn notify_all(&self) -> usize {
        if HERE.get()
            && let Some(pool) = POOL.get().filter(|pool| pool.condvar == self.address())
        {
            // The newest task is ours or another thread's. In the latter case that thread has woken
            // a pool thread, which runs ours instead.
            let task = pool.queue.lock().pop_back();
            if let Some(task) = task {
                // Nested tasks are left to the pool, because this task may hold locks.
                let _as_before = Before(HERE.replace(false));
                task();
            }
            return 0;
        }
        if self.particular.load(Ordering::SeqCst) == 0 {
            usize::from(self.condvar.notify_one())
        } else {
            self.condvar.notify_all()
        }
    }

    /// Waits for at most `POLL_INTERVAL`. As with any condition variable, the caller must recheck
    /// its condition.
    pub fn wait<T: ?Sized>(&self, guard: &mut MutexGuard<'_, T>) {
        self.particular.fetch_add(1, Ordering::SeqCst);
        let _ = self.condvar.wait_for(guard, POLL_INTERVAL);
        self.particular.fetch_sub(1, Ordering::SeqCst);
    }

    /// Waits for at most `timeout`.
    pub fn wait_for<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        timeout: Duration,
    ) -> WaitTimeoutResult {
        self.particular.fetch_add(1, Ordering::SeqCst);
        let result = self.condvar.wait_for(guard, timeout);
        self.particular.fetch_sub(1, Ordering::SeqCst);
        result
    }

    /// Waits as an interchangeable worker. If the guard holds a task queue, it is recorded as
    /// sled's. That queue must be a static, as sled's only one is.
    pub fn wait_until<T: 'static>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        deadline: Instant,
    ) -> WaitTimeoutResult {
        if TypeId::of::<T>() == TypeId::of::<VecDeque<Task>>() {
            POOL.get_or_init(|| {
                let queue = std::ptr::from_ref(MutexGuard::mutex(guard)).cast();
                // SAFETY: the `TypeId`s are equal, and the queue is a static.
                #[allow(unsafe_code)]
                let queue = unsafe { &*queue };
                Pool { condvar: self.address(), queue }
            });
        }
        self.condvar.wait_until(guard, deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    /// The thread takes tasks as sled's pool does.
    #[test]
    fn a_waiting_thread_runs_the_task() {
        static QUEUE: Mutex<VecDeque<Task>> = Mutex::new(VecDeque::new());
        static CONDVAR: Condvar = Condvar::new();
        std::thread::spawn(|| {
            let mut queue = QUEUE.lock();
            loop {
                match queue.pop_front() {
                    Some(task) => MutexGuard::unlocked(&mut queue, task),
                    None => drop(
                        CONDVAR.wait_until(&mut queue, Instant::now() + Duration::from_secs(600)),
                    ),
                }
            }
        });
        while POOL.get().is_none() {
            std::thread::yield_now();
        }
        let (done, by) = std::sync::mpsc::channel();
        let give = |done: std::sync::mpsc::Sender<_>| {
            QUEUE.lock().push_back(Box::new(move || {
                done.send(std::thread::current().id()).expect("somebody listens")
            }));
            CONDVAR.notify_all();
        };
        here(|| give(done.clone()));
        assert_eq!(by.try_recv(), Ok(std::thread::current().id()));
        // Tasks that are queued by a task, or outside of `here`, are left to the pool.
        let (inner, queued) = (done.clone(), done.clone());
        here(|| {
            QUEUE.lock().push_back(Box::new(move || {
                QUEUE.lock().push_back(Box::new(move || {
                    inner.send(std::thread::current().id()).expect("somebody listens")
                }));
                CONDVAR.notify_all();
            }));
            CONDVAR.notify_all();
        });
        give(queued);
        for _ in 0..2 {
            assert_ne!(by.recv(), Ok(std::thread::current().id()));
        }
    }

    /// Seven workers take tasks as sled's pool does, and report what they took.
    #[test]
    fn no_task_is_lost() {
        let pool = Arc::new((Mutex::new(VecDeque::new()), Condvar::new()));
        let (done, results) = std::sync::mpsc::sync_channel(20_000);
        let threads: Vec<_> = (0..7)
            .map(|_| {
                let (pool, done) = (pool.clone(), done.clone());
                std::thread::spawn(move || {
                    loop {
                        let mut queue = pool.0.lock();
                        while queue.is_empty() {
                            pool.1
                                .wait_until(&mut queue, Instant::now() + Duration::from_secs(600));
                        }
                        let task: u32 = queue.pop_front().expect("looked");
                        drop(queue);
                        if task == 0 {
                            return;
                        }
                        done.send(task).expect("somebody listens");
                    }
                })
            })
            .collect();
        let tasks: Vec<u32> = (1..=20_000).chain([0; 7]).collect();
        for task in tasks {
            pool.0.lock().push_back(task);
            pool.1.notify_all();
        }
        threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
        let mut taken: Vec<u32> = results.try_iter().collect();
        taken.sort_unstable();
        assert!(taken.into_iter().eq(1..=20_000));
    }

    #[test]
    fn a_missed_wakeup_is_recovered_by_polling() {
        let state = Arc::new((Mutex::new(false), Condvar::new()));
        let waits = state.clone();
        let thread = std::thread::spawn(move || {
            let mut guard = waits.0.lock();
            while !*guard {
                waits.1.wait(&mut guard);
            }
        });
        while state.1.particular.load(Ordering::SeqCst) == 0 {
            std::thread::yield_now();
        }
        *state.0.lock() = true;
        thread.join().expect("no panic");
    }

    #[test]
    fn all_are_woken_that_wait_for_something_of_their_own() {
        let state = Arc::new((Mutex::new((0, false)), Condvar::new()));
        let threads: Vec<_> = (0..8)
            .map(|number| {
                let state = state.clone();
                std::thread::spawn(move || {
                    let mut guard = state.0.lock();
                    guard.0 += 1;
                    while !guard.1 {
                        if number % 2 == 0 {
                            state.1.wait(&mut guard);
                        } else {
                            state.1.wait_for(&mut guard, Duration::from_secs(600));
                        }
                    }
                })
            })
            .collect();
        while state.0.lock().0 < 8 {
            std::thread::yield_now();
        }
        state.0.lock().1 = true;
        assert!(state.1.notify_all() > 1);
        threads.into_iter().for_each(|thread| thread.join().expect("no panic"));
    }
}
