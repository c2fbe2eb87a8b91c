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

/// Minimum interval between writes of the commit position. They are not synced, so they are cheap,
/// and a killed process leaves a nearly current position.
const COMMIT_INTERVAL: Duration = Duration::from_millis(10);
/// Minimum interval between syncs, equal to etcd's backend commit interval.
const MIN_SYNC_INTERVAL: Duration = Duration::from_millis(100);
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
    changed: Condvar,
}

impl WorkSignal {
    fn request(&self, flag: impl FnOnce(&mut PendingWork) -> &mut bool) {
        if !std::mem::replace(flag(&mut self.due.lock()), true) {
            self.changed.notify_one();
        }
    }

    /// Waits for a request, and for at least `delay` unless the thread must stop.
    fn next(&self, delay: Duration) -> PendingWork {
        let (mut due, waited) = (self.due.lock(), Stopwatch::start());
        while !due.stop {
            match delay.checked_sub(waited.elapsed()) {
                Some(left) => drop(self.changed.wait_for(&mut due, left)),
                None if *due == PendingWork::default() => self.changed.wait(&mut due),
                None => break,
            }
        }
        std::mem::take(&mut due)
    }

    /// Runs `work` on each request until stopped. `work` returns the delay before the next run.
    fn serve(&self, shared: &Shared, work: impl Fn(SyncedFile) -> Duration) {
        let mut delay = Duration::ZERO;
        loop {
            let due = self.next(delay);
            if shared.failure.borrow().is_some() {
                return;
            }
            if due.work {
                let file = shared.disk.read().synced_file();
                delay = work(file);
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
        self.commits.request(|due| &mut due.work);
    }

    /// `SYNCED` was written.
    pub fn written(&self) {
        self.syncs.request(|due| &mut due.work);
    }

    /// Stops the threads after a final checkpoint.
    pub fn stop(&self) {
        [&self.commits, &self.syncs]
            .into_iter()
            .for_each(|requests| requests.request(|due| &mut due.stop));
    }
}

/// Makes checkpoints until [`Checkpoints::stop`]. The commit position has a second thread, so that
/// it doesn't wait for a sync.
pub fn run(shared: &Shared) {
    let record_commits = || {
        shared.checkpoints.commits.serve(shared, |file| {
            let committed = *shared.committed.lock();
            committed.into_iter().for_each(|committed| file.note_committed(committed));
            COMMIT_INTERVAL
        });
    };
    std::thread::scope(|scope| {
        if let Err(error) =
            std::thread::Builder::new().name("commits".into()).spawn_scoped(scope, record_commits)
        {
            tracing::warn!(%error, "cannot spawn the commit checkpoint thread; the commit position is recorded \
                 only with the next write");
        }
        shared.checkpoints.syncs.serve(shared, |file| {
            let took = Stopwatch::start();
            if !shared.options.without_sync {
                file.sync();
            }
            (took.elapsed() * BACKOFF_FACTOR).clamp(MIN_SYNC_INTERVAL, MAX_SYNC_INTERVAL)
        });
    });
}
