//! Request coalescing for ReadIndex: many callers share one run of the same work. One batch runs at
//! a time. A caller that arrives during a batch waits for the next, because a batch must start
//! after all its callers have arrived.
//!
//! The first caller runs the batch in its own task, so a lone caller pays for no task switch. When
//! a batch finishes, one caller of the next batch is woken to run it. If the running caller is
//! dropped, the rest of its batch joins the next one.

use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Runs work once per batch of waiting callers.
pub struct Batcher<T> {
    state: Mutex<BatcherState<T>>,
}

struct BatcherState<T> {
    running: bool,
    /// The batch of callers that arrived too late for the running one.
    next: Option<Arc<Batch<T>>>,
}

struct Batch<T> {
    /// `None` if the batch was abandoned.
    result: OnceLock<Option<T>>,
    wake: Notify,
}

impl<T> Default for Batcher<T> {
    fn default() -> Self {
        Self { state: Mutex::new(BatcherState { running: false, next: None }) }
    }
}

impl<T> Default for Batch<T> {
    fn default() -> Self {
        Self { result: OnceLock::new(), wake: Notify::new() }
    }
}

/// Finishes its batch when dropped, even if the work is incomplete.
struct RunningBatch<'a, T> {
    batcher: &'a Batcher<T>,
    batch: Arc<Batch<T>>,
}

impl<T> Drop for RunningBatch<'_, T> {
    fn drop(&mut self) {
        let mut state = self.batcher.state.lock();
        state.running = false;
        if let Some(next) = &state.next {
            // If the woken caller is being dropped, `Notify` wakes another.
            next.wake.notify_one();
        }
        drop(state);
        let _ = self.batch.result.set(None);
        self.batch.wake.notify_waiters();
    }
}

impl<T: Clone> Batcher<T> {
    /// Returns the result of a batch that started after this call.
    pub async fn join<F: Future<Output = T>>(&self, run: impl Fn() -> F) -> T {
        'join: loop {
            let claimed = {
                let mut state = self.state.lock();
                let batch = state.next.get_or_insert_default().clone();
                if state.running { Err(batch) } else { self.claim(&mut state, &batch).ok_or(batch) }
            };
            let batch = match claimed {
                Ok(running) => return running.run(&run).await,
                Err(batch) => batch,
            };
            loop {
                let mut woken = std::pin::pin!(batch.wake.notified());
                woken.as_mut().enable();
                match batch.result.get() {
                    Some(Some(result)) => return result.clone(),
                    Some(None) => continue 'join,
                    None => {}
                }
                let running = {
                    let mut state = self.state.lock();
                    if state.running { None } else { self.claim(&mut state, &batch) }
                };
                if let Some(running) = running {
                    return running.run(&run).await;
                }
                woken.await;
            }
        }
    }

    /// Marks `batch` as running, if it is still the one being collected.
    fn claim(
        &self,
        state: &mut BatcherState<T>,
        batch: &Arc<Batch<T>>,
    ) -> Option<RunningBatch<'_, T>> {
        state.next.take_if(|next| Arc::ptr_eq(next, batch))?;
        state.running = true;
        Some(RunningBatch { batcher: self, batch: batch.clone() })
    }
}

impl<T: Clone> RunningBatch<'_, T> {
    async fn run<F: Future<Output = T>>(self, work: impl Fn() -> F) -> T {
        // The future is several KiB. Boxing costs that once per batch, not for every request that
        // might run one.
        let result = Box::pin(work()).await;
        let _ = self.batch.result.set(Some(result.clone()));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};
    use tokio::sync::Semaphore;

    /// Counts batches; each waits for a permit.
    struct Gate {
        begun: AtomicU64,
        permits: Semaphore,
    }

    impl Gate {
        fn new() -> Arc<Self> {
            Arc::new(Self { begun: AtomicU64::new(0), permits: Semaphore::new(0) })
        }
        async fn batch(self: Arc<Self>) -> u64 {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            self.permits.acquire().await.expect("is never closed").forget();
            number
        }
    }

    #[tokio::test]
    async fn late_callers_share_the_next_batch() {
        let (batcher, gate) = (Batcher::<u64>::default(), Gate::new());
        let join = || Box::pin(batcher.join(|| gate.clone().batch()));
        let mut first = join();
        assert!(futures::poll!(&mut first).is_pending());
        let mut others: Vec<_> = (0..5).map(|_| join()).collect();
        for other in &mut others {
            assert!(futures::poll!(other).is_pending());
        }
        gate.permits.add_permits(2);
        assert_eq!(first.await, 1);
        for number in futures::future::join_all(others).await {
            assert_eq!(number, 2);
        }
        assert_eq!(gate.begun.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn a_dropped_runner_strands_no_caller() {
        let (batcher, gate) = (Batcher::<u64>::default(), Gate::new());
        let join = || Box::pin(batcher.join(|| gate.clone().batch()));
        let (mut first, mut second, mut third) = (join(), join(), join());
        assert!(futures::poll!(&mut first).is_pending());
        assert!(futures::poll!(&mut second).is_pending());
        assert!(futures::poll!(&mut third).is_pending());
        drop(first);
        // The second runs and the third waits for it; then the second is dropped too.
        assert!(futures::poll!(&mut second).is_pending());
        assert!(futures::poll!(&mut third).is_pending());
        drop(second);
        gate.permits.add_permits(1);
        assert_eq!(third.await, 3);
        let mut last = join();
        assert!(futures::poll!(&mut last).is_pending());
        gate.permits.add_permits(1);
        assert_eq!(last.await, 4);
    }

    #[tokio::test]
    async fn the_next_runner_may_be_dropped() {
        let (batcher, gate) = (Batcher::<u64>::default(), Gate::new());
        let join = || Box::pin(batcher.join(|| gate.clone().batch()));
        let (mut first, mut next_runner) = (join(), join());
        assert!(futures::poll!(&mut first).is_pending());
        assert!(futures::poll!(&mut next_runner).is_pending());
        gate.permits.add_permits(2);
        assert_eq!(first.await, 1);
        drop(next_runner);
        assert_eq!(join().await, 2);
    }
}
