//! Keeps the file `SYNCED` current and durable, on threads of its own, so that no write waits.
//!
//! An older copy of a journal looks like a journal to which nothing more was written. Only
//! `SYNCED` can tell them apart, and after a power cut only if it was synced. Nor does anything
//! else record that the last entries of a quiet member were committed.

use super::Shared;
use super::disk::synced::SyncedFile;
use crate::measure::Stopwatch;
use parking_lot::{Condvar, Mutex};
use std::time::Duration;

/// The least time between two records of the commit position. They aren't synced, so they are
/// cheap, and a process that is killed leaves a position that is nearly current.
const COMMIT_INTERVAL: Duration = Duration::from_millis(10);
/// The least time between two syncs. etcd commits its backend as often.
const INTERVAL: Duration = Duration::from_millis(100);
/// On a slow disk the pause is this many times as long as the last sync took, which leaves
/// nearly all of the disk's time to writes.
const PAUSE_FACTOR: u32 = 20;
/// One long stall of the disk doesn't suspend checkpoints for minutes.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// What a thread is asked to do.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Due {
    work: bool,
    stop: bool,
}

/// Requests to one thread.
#[derive(Default)]
struct Requests {
    due: Mutex<Due>,
    changed: Condvar,
}

impl Requests {
    fn request(&self, flag: impl FnOnce(&mut Due) -> &mut bool) {
        if !std::mem::replace(flag(&mut self.due.lock()), true) {
            self.changed.notify_one();
        }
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

    /// Does `work` on request until the thread is to stop. It returns the pause that must follow.
    fn serve(&self, shared: &Shared, work: impl Fn(SyncedFile) -> Duration) {
        let mut pause = Duration::ZERO;
        loop {
            let due = self.next(pause);
            if shared.failure.borrow().is_some() {
                return;
            }
            if due.work {
                let file = shared.disk.read().synced_file();
                pause = work(file);
            }
            if due.stop {
                return;
            }
        }
    }
}

/// Requests to the checkpoint threads. None of them waits.
#[derive(Default)]
pub struct Checkpoints {
    commits: Requests,
    syncs: Requests,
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

    /// Ends the threads after a last checkpoint.
    pub fn stop(&self) {
        [&self.commits, &self.syncs].into_iter().for_each(|requests| requests.request(|due| &mut due.stop));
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
        if let Err(error) = std::thread::Builder::new().name("commits".into()).spawn_scoped(scope, record_commits) {
            tracing::warn!(%error, "the commit position is recorded only with the next write");
        }
        shared.checkpoints.syncs.serve(shared, |file| {
            let took = Stopwatch::start();
            if !shared.options.without_sync {
                file.sync();
            }
            (took.elapsed() * PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX)
        });
    });
}
