//! A bounded queue of lines with its own writer thread, so that an output that hangs stops nothing
//! else. Lines that do not fit are dropped, and a gap takes their place.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

/// How long the last lines may delay an exit.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// What the writer gets.
#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    Line(Vec<u8>),
    /// This many lines were dropped here.
    Gap(u64),
}

/// The sending end. Dropping it stops the thread.
pub struct LineQueue {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    items: Vec<Item>,
    bytes: usize,
    pushed: u64,
    written: u64,
    /// From a timeout until the writer has caught up.
    is_stalled: bool,
    is_closed: bool,
}

impl LineQueue {
    /// Starts the thread. It pauses for `interval` after each batch, which makes batches larger.
    pub fn start(
        name: &str,
        interval: Duration,
        mut write: impl FnMut(Vec<Item>) + Send + 'static,
    ) -> Self {
        let shared = Arc::new(Shared::default());
        let own = shared.clone();
        let writer = std::thread::Builder::new().name(name.into()).spawn(move || {
            let mut state = own.state.lock();
            loop {
                own.queued.wait_while(&mut state, |it| it.items.is_empty() && !it.is_closed);
                if state.items.is_empty() {
                    return;
                }
                let batch = std::mem::take(&mut state.items);
                let pushed = state.pushed;
                state.bytes = 0;
                MutexGuard::unlocked(&mut state, || write(batch));
                state.written = pushed;
                state.is_stalled &= !state.items.is_empty();
                own.written.notify_all();
                MutexGuard::unlocked(&mut state, || std::thread::sleep(interval));
            }
        });
        Self { shared, writer: Some(writer.expect("a member cannot start without threads")) }
    }

    /// Queues a line, unless `max_bytes` are waiting. Returns whether it did.
    pub fn push(&self, line: Vec<u8>, max_bytes: usize) -> bool {
        let mut state = self.shared.state.lock();
        let fits = state.bytes < max_bytes;
        state.pushed += 1;
        if fits {
            state.bytes += line.capacity();
            state.items.push(Item::Line(line));
        } else if let Some(Item::Gap(count)) = state.items.last_mut() {
            *count += 1;
        } else {
            state.items.push(Item::Gap(1));
        }
        drop(state);
        self.shared.queued.notify_one();
        fits
    }

    /// Waits until what is queued now has been written. Returns false after the timeout.
    pub fn flush(&self, timeout: Duration) -> bool {
        let mut state = self.shared.state.lock();
        let pushed = state.pushed;
        self.shared.written.wait_while_for(&mut state, |state| state.written < pushed, timeout);
        state.is_stalled |= state.written < pushed;
        state.written >= pushed
    }

    /// Whether the writer is still behind since a flush has timed out.
    pub fn is_stalled(&self) -> bool {
        self.shared.state.lock().is_stalled
    }
}

impl Drop for LineQueue {
    fn drop(&mut self) {
        self.shared.state.lock().is_closed = true;
        self.shared.queued.notify_one();
        if self.flush(FLUSH_TIMEOUT)
            && let Some(writer) = self.writer.take()
        {
            let _ = writer.join();
        }
    }
}

#[test]
fn a_hung_writer_gets_a_gap_and_then_the_last_line() {
    let (sender, batches) = std::sync::mpsc::sync_channel(0);
    let queue = LineQueue::start("test", Duration::ZERO, move |batch| {
        sender.send(batch).expect("it is read");
        sender.send(Vec::new()).expect("it is read");
    });
    queue.push(vec![0], 1);
    assert_eq!(batches.recv(), Ok(vec![Item::Line(vec![0])]));
    let accepted = [1, 2, 3].map(|line| queue.push(vec![line], 1));
    assert_eq!(accepted, [true, false, false]);
    assert!(queue.push(vec![4], usize::MAX));
    assert!(!queue.flush(Duration::ZERO) && queue.is_stalled());
    let rest: Vec<Item> = batches.iter().take(3).flatten().collect();
    assert_eq!(rest, [Item::Line(vec![1]), Item::Gap(2), Item::Line(vec![4])]);
    assert!(queue.flush(Duration::from_secs(60)) && !queue.is_stalled());
}
