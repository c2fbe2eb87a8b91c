//! Runs a connection's small calls inside the connection's own task.
//!
//! A task for each request costs more than a small request itself. It must be allocated and
//! scheduled, it often runs on another core than its connection, and its response wakes the
//! connection again. Here one wake-up serves all that is ready: for example, the connection reads
//! ten puts and proposes them, and later writes their ten responses with one system call.
//!
//! A call that only waits delays no other. But one that computes for long would stop its whole
//! connection. So each stream gets a task of its own unless the service has marked it as small,
//! and a small call that turns out to be large moves to one with [`leave_connection`].

use crate::stream_task;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// After this many calls the connection gets a turn, so that it sends their responses.
const CALLS_PER_TURN: usize = 128;
/// After this many turns of both, the task yields to the other connections.
const TURNS_PER_POLL: usize = 3;
/// If a client sends faster than one thread starts its calls, those beyond this number get tasks of
/// their own. Otherwise they would pile up here, where admission control cannot refuse them.
const ARRIVED_MAX: usize = 4 * CALLS_PER_TURN;
/// A connection without calls keeps no more slots, so that idle connections stay small.
const IDLE_SLOTS_MAX: usize = 32;

/// Where the code on this thread runs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    OwnTask,
    Connection,
    /// In the connection's task, which the call has asked to leave.
    Leaving,
}

thread_local! {
    static PLACE: Cell<Place> = const { Cell::new(Place::OwnTask) };
}

/// Continues the calling request in a task of its own, unless it already has one.
pub async fn leave_connection() {
    poll_fn(|cx| {
        if PLACE.get() == Place::OwnTask {
            return Poll::Ready(());
        }
        PLACE.set(Place::Leaving);
        // A combinator around this future may poll only what has been woken.
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The executor of one connection's streams. Cheap to clone.
#[derive(Clone, Default)]
pub struct SmallCalls(Arc<Shared>);

#[derive(Default)]
struct Shared {
    is_next_small: AtomicBool,
    ready: Mutex<Ready>,
}

/// The work that waits for the connection's task.
#[derive(Default)]
struct Ready {
    arrived: VecDeque<BoxFuture<'static, ()>>,
    /// The slots whose calls were woken.
    woken: VecDeque<usize>,
    is_connection_woken: bool,
    /// `None` while the task runs or is scheduled. It will then see this work without a wake-up.
    task: Option<Waker>,
}

impl Shared {
    fn add(&self, work: impl FnOnce(&mut Ready)) {
        let mut ready = self.ready.lock();
        work(&mut ready);
        let task = ready.task.take();
        drop(ready);
        if let Some(task) = task {
            task.wake();
        }
    }
}

/// Wakes the connection itself.
impl Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }
    fn wake_by_ref(self: &Arc<Self>) {
        self.add(|ready| ready.is_connection_woken = true);
    }
}

/// Wakes the call in one slot. If that call has ended, the next one is polled once in vain.
struct SlotWaker {
    shared: Arc<Shared>,
    slot: usize,
    is_queued: AtomicBool,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }
    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.shared.add(|ready| ready.woken.push_back(self.slot));
        }
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for SmallCalls {
    fn execute(&self, stream: F) {
        let stream: BoxFuture<'static, ()> = Box::pin(stream);
        let is_small = self.0.is_next_small.swap(false, Ordering::Relaxed);
        if is_small && self.0.ready.lock().arrived.len() < ARRIVED_MAX {
            self.0.add(|ready| ready.arrived.push_back(stream));
        } else {
            stream_task::spawn(stream);
        }
    }
}

impl SmallCalls {
    /// Marks the request that the service is just returning a future for. hyper passes that future
    /// to the executor before it calls the service again.
    pub fn mark_small(&self) {
        let was_marked = self.0.is_next_small.swap(true, Ordering::Relaxed);
        debug_assert!(!was_marked, "hyper has not executed the last small call");
    }

    /// Runs `connection` and its small calls. Those that remain when it ends are cancelled, like
    /// the calls with tasks of their own, which see that their streams are reset.
    pub async fn run<C: Future>(&self, connection: C) -> C::Output {
        let mut connection = pin!(connection);
        let mut runner = Runner {
            shared: self.0.clone(),
            connection_waker: Waker::from(self.0.clone()),
            slots: Vec::new(),
            free: Vec::new(),
            turn: Vec::new(),
        };
        runner.connection_waker.wake_by_ref();
        poll_fn(|cx| runner.poll(connection.as_mut(), cx)).await
    }
}

struct Slot {
    call: Option<BoxFuture<'static, ()>>,
    state: Arc<SlotWaker>,
    waker: Waker,
}

/// The part that only the connection's task uses.
struct Runner {
    shared: Arc<Shared>,
    connection_waker: Waker,
    slots: Vec<Slot>,
    free: Vec<usize>,
    /// The slots to poll in the current turn.
    turn: Vec<usize>,
}

impl Runner {
    fn poll<C: Future>(
        &mut self,
        mut connection: Pin<&mut C>,
        cx: &mut Context<'_>,
    ) -> Poll<C::Output> {
        for _ in 0..TURNS_PER_POLL {
            self.poll_calls();
            let mut ready = self.shared.ready.lock();
            if std::mem::take(&mut ready.is_connection_woken) {
                drop(ready);
                let mut cx = Context::from_waker(&self.connection_waker);
                if let Poll::Ready(output) = connection.as_mut().poll(&mut cx) {
                    return Poll::Ready(output);
                }
                ready = self.shared.ready.lock();
            }
            if ready.arrived.is_empty() && ready.woken.is_empty() {
                if ready.is_connection_woken {
                    // It has asked to yield, for example to collect the writes of other tasks.
                    break;
                }
                ready.task = Some(cx.waker().clone());
                if self.free.len() == self.slots.len() && self.slots.len() > IDLE_SLOTS_MAX {
                    (self.slots, self.free) = (Vec::new(), Vec::new());
                    (ready.arrived, ready.woken) = (VecDeque::new(), VecDeque::new());
                }
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    /// Polls the calls that were woken, and then new ones.
    fn poll_calls(&mut self) {
        let mut turn = std::mem::take(&mut self.turn);
        let mut ready = self.shared.ready.lock();
        ready.task = None;
        // Half of a turn, so that calls which wake each other cannot keep new ones waiting.
        let woken = ready.woken.len().min(CALLS_PER_TURN / 2);
        turn.extend(ready.woken.drain(..woken));
        while turn.len() < CALLS_PER_TURN
            && let Some(call) = ready.arrived.pop_front()
        {
            let slot = self.free.pop().unwrap_or(self.slots.len());
            if slot == self.slots.len() {
                let (shared, is_queued) = (self.shared.clone(), AtomicBool::new(false));
                let state = Arc::new(SlotWaker { shared, slot, is_queued });
                self.slots.push(Slot { call: None, waker: Waker::from(state.clone()), state });
            }
            self.slots[slot].call = Some(call);
            turn.push(slot);
        }
        drop(ready);
        for slot in turn.drain(..) {
            self.poll_slot(slot);
        }
        self.turn = turn;
    }

    fn poll_slot(&mut self, index: usize) {
        // A waker can outlive its slot.
        let Some(slot) = self.slots.get_mut(index) else { return };
        slot.state.is_queued.swap(false, Ordering::AcqRel);
        let Some(call) = &mut slot.call else { return };
        let mut cx = Context::from_waker(&slot.waker);
        PLACE.set(Place::Connection);
        // The limits above take the place of tokio's budget, which the connection needs for its
        // socket. A panic ends only its own stream, as it would in a task.
        let polled = catch_unwind(AssertUnwindSafe(|| {
            pin!(tokio::task::unconstrained(call.as_mut())).poll(&mut cx)
        }));
        let is_leaving = PLACE.replace(Place::OwnTask) == Place::Leaving;
        let is_pending = matches!(polled, Ok(Poll::Pending));
        if is_pending && !is_leaving {
            return;
        }
        if let Some(call) = slot.call.take().filter(|_| is_pending) {
            stream_task::spawn(call);
        }
        self.free.push(index);
    }
}

impl Drop for Runner {
    /// A stream holds the executor, so one that stayed in the queue would never be freed.
    fn drop(&mut self) {
        let ready = std::mem::take(&mut *self.shared.ready.lock());
        drop(ready);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::rt::Executor;
    use tokio::sync::{mpsc, oneshot};
    use tokio::task;

    fn start_small(calls: &SmallCalls, call: impl Future<Output = ()> + Send + 'static) {
        calls.mark_small();
        calls.execute(call);
    }

    /// Runs `test` as a connection in a task.
    async fn as_connection<F>(test: impl FnOnce(SmallCalls) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let calls = SmallCalls::default();
        let connection = test(calls.clone());
        tokio::spawn(async move { calls.run(connection).await }).await.expect("no panic");
    }

    #[tokio::test]
    async fn only_marked_calls_share_the_task_and_they_can_leave_it() {
        as_connection(async |calls| {
            let (ids, mut seen) = mpsc::unbounded_channel();
            let small = ids.clone();
            start_small(&calls, async move {
                small.send(task::id()).expect("it listens");
                leave_connection().await;
                small.send(task::id()).expect("it listens");
            });
            assert_eq!(seen.recv().await, Some(task::id()));
            assert_ne!(seen.recv().await.expect("it goes on"), task::id());
            calls.execute(async move { ids.send(task::id()).expect("it listens") });
            assert_ne!(seen.recv().await.expect("it runs"), task::id());
        })
        .await;
    }

    #[tokio::test]
    async fn a_call_that_waits_spins_or_panics_delays_no_other() {
        as_connection(async |calls| {
            start_small(&calls, std::future::pending());
            start_small(&calls, async { panic!("as the test intends") });
            for _ in 0..2 * CALLS_PER_TURN {
                let spin = poll_fn(|cx| {
                    cx.waker().wake_by_ref();
                    Poll::Pending
                });
                start_small(&calls, spin);
            }
            let (done, is_done) = oneshot::channel();
            start_small(&calls, async move { done.send(()).expect("it listens") });
            is_done.await.expect("the last call runs");
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wake_up_from_another_thread_is_lost() {
        as_connection(async |calls| {
            // Sizes around both limits, so that slots are reused, and freed while wakers remain.
            for count in [1, IDLE_SLOTS_MAX + 1, 3, 5 * CALLS_PER_TURN].repeat(50) {
                let (done, mut finished) = mpsc::unbounded_channel();
                for _ in 0..count {
                    let done = done.clone();
                    start_small(&calls, async move {
                        tokio::spawn(task::yield_now()).await.expect("no panic");
                        done.send(()).expect("it listens");
                    });
                }
                for _ in 0..count {
                    finished.recv().await.expect("a sender lives");
                }
            }
        })
        .await;
    }

    #[tokio::test]
    async fn calls_do_not_pile_up() {
        let calls = SmallCalls::default();
        let (done, mut finished) = mpsc::unbounded_channel();
        for number in 0..=ARRIVED_MAX {
            let done = done.clone();
            start_small(&calls, async move { done.send(number).expect("it listens") });
        }
        assert_eq!(finished.recv().await, Some(ARRIVED_MAX));
        assert_eq!(calls.0.ready.lock().arrived.len(), ARRIVED_MAX);
    }

    #[tokio::test]
    async fn the_end_of_a_connection_frees_its_calls() {
        let held = Arc::new(());
        let [started, queued] = [held.clone(), held.clone()];
        as_connection(async |calls| {
            let (begun, has_begun) = oneshot::channel();
            start_small(&calls, async move {
                let _held = started;
                begun.send(()).expect("it listens");
                std::future::pending().await
            });
            has_begun.await.expect("it runs");
            let executor = calls.clone();
            start_small(&calls, async move { drop((executor, queued)) });
        })
        .await;
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
