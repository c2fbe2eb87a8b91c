//! Background checkpoints: keeps the watermark file `SYNCED` current and durable, off the write
//! path.
//!
//! A stale copy of a journal looks like a journal with no later writes. Only `SYNCED` distinguishes
//! them, and after a power cut only if it was synced. It is also the only record that an idle
//! member's last entries were committed.

use super::Shared;
use super::disk::synced::SyncedFile;
use crate::measure::Stopwatch;
use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// Minimum interval between writes of the commit position. They are not synced, and a killed
/// process leaves a nearly current position.
const MIN_COMMIT_INTERVAL: Duration = Duration::from_millis(10);
/// The interval under sustained writes, whose journal records carry the position too. It is equal
/// to etcd's backend commit interval.
const MAX_COMMIT_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between syncs.
const MIN_SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// The interval under sustained writes, unless the journal is elsewhere: only then can a disk be
/// rolled back without `SYNCED`.
const SUSTAINED_SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Writes are sustained once they have lasted this long without a pause.
const SUSTAINED_AFTER: Duration = Duration::from_secs(2);
/// The time without a request that counts as a pause.
const PAUSE: Duration = Duration::from_millis(100);
/// On a slow disk the delay is this multiple of the last sync's latency, which leaves nearly all
/// disk time to writes.
const BACKOFF_FACTOR: u32 = 20;
/// Caps the delay, so that one long disk stall does not suspend checkpoints for minutes.
const MAX_SYNC_INTERVAL: Duration = Duration::from_secs(10);

/// What a thread is asked to do.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct PendingWork {
    work: bool,
    stop: bool,
}

/// Requests to one thread.
#[derive(Default)]
struct WorkSignal {
    due: Mutex<PendingWork>,
    requested: Condvar,
    /// A separate one, so that a request does not wake the thread during its delay.
    stopped: Condvar,
}

impl WorkSignal {
    fn request(&self) {
        if !std::mem::replace(&mut self.due.lock().work, true) {
            self.requested.notify_one();
        }
    }

    fn stop(&self) {
        self.due.lock().stop = true;
        self.requested.notify_one();
        self.stopped.notify_one();
    }

    /// Waits for a request, and for at least `delay` unless the thread must stop.
    fn next(&self, delay: Duration) -> PendingWork {
        let (mut due, waited) = (self.due.lock(), Stopwatch::start());
        while !due.stop {
            match delay.checked_sub(waited.elapsed()) {
                Some(left) => drop(self.stopped.wait_for(&mut due, left)),
                None if *due == PendingWork::default() => self.requested.wait(&mut due),
                None => break,
            }
        }
        std::mem::take(&mut due)
    }

    /// Runs `work` on each request until stopped. `work` is told whether the requests are
    /// sustained, and returns the delay before the next run.
    fn serve(&self, shared: &Shared, work: impl Fn(SyncedFile, bool) -> Duration) {
        let mut delay = Duration::ZERO;
        let mut busy = Stopwatch::start();
        loop {
            let waited = Stopwatch::start();
            let due = self.next(delay);
            if waited.elapsed() > delay + PAUSE {
                busy = Stopwatch::start();
            }
            if shared.failure.borrow().is_some() {
                return;
            }
            if due.work {
                let file = shared.disk.read().synced_file();
                delay = work(file, busy.elapsed() >= SUSTAINED_AFTER);
            }
            if due.stop {
                return;
            }
        }
    }
}

/// Signals to the checkpoint threads. No method blocks.
#[derive(Default)]
pub struct Checkpoints {
    commits: WorkSignal,
    syncs: WorkSignal,
}

impl Checkpoints {
    /// The commit position has advanced.
    pub fn committed(&self) {
        self.commits.request();
    }

    /// `SYNCED` was written.
    pub fn written(&self) {
        self.syncs.request();
    }

    /// Stops the threads after a final checkpoint.
    pub fn stop(&self) {
        self.commits.stop();
        self.syncs.stop();
    }
}

/// Makes checkpoints until [`Checkpoints::stop`]. The commit position has a second thread, so that
/// it doesn't wait for a sync.
pub fn run(shared: &Shared) {
    let record_commits = || {
        shared.checkpoints.commits.serve(shared, |file, is_sustained| {
            let committed = *shared.committed.lock();
            committed.into_iter().for_each(|committed| file.note_committed(committed));
            if !is_sustained {
                return MIN_COMMIT_INTERVAL;
            }
            // The sync for the last write may have come first.
            shared.checkpoints.written();
            MAX_COMMIT_INTERVAL
        });
    };
    std::thread::scope(|scope| {
        if let Err(error) =
            std::thread::Builder::new().name("commits".into()).spawn_scoped(scope, record_commits)
        {
            tracing::warn!(%error, "cannot spawn the commit checkpoint thread; the commit position is recorded \
                 only with the next write");
        }
        shared.checkpoints.syncs.serve(shared, |file, is_sustained| {
            let took = Stopwatch::start();
            if !shared.options.without_sync {
                file.sync();
            }
            let may_wait = is_sustained && shared.options.journal_dir.is_none();
            let shortest = if may_wait { SUSTAINED_SYNC_INTERVAL } else { MIN_SYNC_INTERVAL };
            (took.elapsed() * BACKOFF_FACTOR).clamp(shortest, MAX_SYNC_INTERVAL)
        });
    });
}
