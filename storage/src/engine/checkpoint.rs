//! Keeps the file `SYNCED` current and durable, on a thread of its own, so that no write waits.
//!
//! An older copy of a journal looks like a journal to which nothing more was written. Only
//! `SYNCED` can tell them apart, and after a power cut only if it was synced. Nor does anything
//! else record that the last entries of a quiet member were committed.

use super::Shared;
use crate::measure::Stopwatch;
use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// The least time between two checkpoints. etcd commits its backend as often.
const INTERVAL: Duration = Duration::from_millis(100);
/// On a slow disk the pause is this many times as long as the last checkpoint took, which leaves
/// nearly all of the disk's time to writes.
const PAUSE_FACTOR: u32 = 20;
/// One long stall of the disk doesn't suspend checkpoints for minutes.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// What the next checkpoint has to do.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Due {
    commit: bool,
    sync: bool,
    stop: bool,
}

/// Requests to the checkpoint thread. None of them waits.
#[derive(Default)]
pub struct Checkpoints {
    due: Mutex<Due>,
    changed: Condvar,
}

impl Checkpoints {
    fn request(&self, flag: impl FnOnce(&mut Due) -> &mut bool) {
        if !std::mem::replace(flag(&mut self.due.lock()), true) {
            self.changed.notify_one();
        }
    }

    /// The commit position has advanced.
    pub fn committed(&self) {
        self.request(|due| &mut due.commit);
    }

    /// `SYNCED` was written.
    pub fn written(&self) {
        self.request(|due| &mut due.sync);
    }

    /// Ends the thread after a last checkpoint.
    pub fn stop(&self) {
        self.request(|due| &mut due.stop);
    }

    /// Waits for a request, but at least for `pause` unless the thread is to stop.
    fn next(&self, pause: Duration) -> Due {
        let (mut due, waited) = (self.due.lock(), Stopwatch::start());
        while !due.stop {
            match pause.checked_sub(waited.elapsed()) {
                Some(left) => drop(self.changed.wait_for(&mut due, left)),
                None if *due == Due::default() => self.changed.wait(&mut due),
                None => break,
            }
        }
        std::mem::take(&mut due)
    }
}

/// Makes checkpoints until [`Checkpoints::stop`].
pub fn run(shared: &Shared) {
    let mut pause = Duration::ZERO;
    loop {
        let due = shared.checkpoints.next(pause);
        if shared.failure.borrow().is_some() {
            return;
        }
        let file = shared.disk.read().synced_file();
        let (committed, took) = (*shared.committed.lock(), Stopwatch::start());
        if let Some(committed) = committed.filter(|_| due.commit) {
            file.note_committed(committed);
        }
        if due.sync && !shared.options.without_sync {
            file.sync();
        }
        if due.stop {
            return;
        }
        pause = (took.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX);
    }
}
