//! Confirmation of start revisions. A client may compact through one member and at once watch
//! through another, which has not applied that compaction yet. etcd hides this by serving history
//! only every 100 ms. Here a watch of the past waits for a linearizable read instead, which all
//! such watches share. Its create response, and all other watches, do not wait.

use super::super::watcher::SyncState;
use super::Hub;

impl Hub {
    /// Releases held watchers, each after a `barrier` that began after it was created. The barrier
    /// must time out by itself, because watches also work without a quorum. Never returns.
    pub async fn confirm_starts<F: Future<Output = ()>>(&self, barrier: impl Fn() -> F) {
        loop {
            let held = self.shared.lock().held.replace(Vec::new()).unwrap_or_default();
            if held.is_empty() {
                self.held.notified().await;
                continue;
            }
            barrier().await;
            let (too_old, valid): (Vec<_>, Vec<_>) = held.into_iter().partition(|watcher| {
                watcher.start < self.history.compact_revision_of(&watcher.range)
            });
            if !too_old.is_empty() {
                let too_old = too_old.into_iter().map(|watcher| (watcher.start, watcher));
                self.cancel_compacted(i64::MAX, too_old.collect());
            }
            let mut shared = self.shared.lock();
            for watcher in valid.iter().filter(|watcher| watcher.state() != SyncState::Gone) {
                shared.resume_at(watcher, watcher.start);
            }
            self.lagging.notify_one();
        }
    }
}
