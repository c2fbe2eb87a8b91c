//! Connection limit, derived from the file descriptor limit. Some descriptors are reserved for the
//! member's own use: its store, snapshots and peer connections. At the limit nothing is rejected;
//! new connections wait in the kernel's accept backlog, as in etcd.

use rusd_storage::engine::Engine;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// File descriptors that accepted connections never use. etcd reserves as many.
const RESERVED_FDS: usize = 150;
/// How many of those are for the segments of a store.
const RESERVED_SEGMENT_FDS: usize = 50;
/// How often the segments are counted.
const SEGMENT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Process-wide, like the file descriptor limit.
static LIMITER: LazyLock<ConnLimiter> = LazyLock::new(|| ConnLimiter::of(open_files_max()));

/// The class of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnKind {
    /// A client. Clients cannot use the last eighth of the permits, so that peers can always
    /// connect.
    Client,
    /// A peer or a metrics scraper.
    Other,
}

/// The permit for one connection, released on drop.
pub struct ConnPermit(#[allow(dead_code)] Vec<OwnedSemaphorePermit>);

struct ConnLimiter {
    all: Arc<Semaphore>,
    clients: Arc<Semaphore>,
    clients_max: usize,
    /// The clients' permits that segments have taken.
    lent: AtomicUsize,
}

/// The permits for the segments of one store.
struct SegmentPermits<'a> {
    limiter: &'a ConnLimiter,
    permits: Vec<ConnPermit>,
}

impl SegmentPermits<'_> {
    /// Waits for the permits, like a client. Clients keep at least half of theirs.
    async fn resize(&mut self, segments: usize) {
        let wanted = segments.saturating_sub(RESERVED_SEGMENT_FDS);
        self.truncate(wanted);
        while self.permits.len() < wanted
            && self.limiter.lent.load(Relaxed) < self.limiter.clients_max / 2
        {
            self.permits.push(self.limiter.acquire(ConnKind::Client).await);
            self.limiter.lent.fetch_add(1, Relaxed);
        }
    }

    fn truncate(&mut self, count: usize) {
        self.limiter.lent.fetch_sub(self.permits.len().saturating_sub(count), Relaxed);
        self.permits.truncate(count);
    }
}

impl Drop for SegmentPermits<'_> {
    fn drop(&mut self) {
        self.truncate(0);
    }
}

/// Keeps connections from taking the descriptors of a store's segments, until it is cancelled.
pub async fn reserve_for_segments(engine: &Engine) {
    let mut permits = SegmentPermits { limiter: &LIMITER, permits: Vec::new() };
    loop {
        permits.resize(engine.open_files()).await;
        rusd_network::tick::every(SEGMENT_POLL_INTERVAL).await;
    }
}

impl ConnLimiter {
    fn of(files: usize) -> Self {
        let capacity =
            files.saturating_sub(RESERVED_FDS).max(files / 2).clamp(8, Semaphore::MAX_PERMITS);
        let clients_max = capacity - capacity / 8;
        Self {
            all: Arc::new(Semaphore::new(capacity)),
            clients: Arc::new(Semaphore::new(clients_max)),
            clients_max,
            lent: AtomicUsize::new(0),
        }
    }

    async fn acquire(&self, kind: ConnKind) -> ConnPermit {
        let mut permits = Vec::with_capacity(2);
        let wanted =
            if kind == ConnKind::Client { &[&self.clients, &self.all][..] } else { &[&self.all] };
        for semaphore in wanted {
            permits.push(Arc::clone(semaphore).acquire_owned().await.expect("never closed"));
        }
        ConnPermit(permits)
    }
}

/// Waits for a connection permit.
pub async fn acquire(kind: ConnKind) -> ConnPermit {
    LIMITER.acquire(kind).await
}

/// Returns the number of client connections.
pub fn clients() -> usize {
    LIMITER
        .clients_max
        .saturating_sub(LIMITER.clients.available_permits() + LIMITER.lent.load(Relaxed))
}

/// Returns the process's file descriptor limit.
pub fn open_files_max() -> usize {
    usize::try_from(rusd_sys::open_file_limit()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn segments_take_up_to_half_of_the_permits_of_clients() {
        let limiter = ConnLimiter::of(RESERVED_FDS + 160);
        let mut permits = SegmentPermits { limiter: &limiter, permits: Vec::new() };
        for (segments, left) in [(50, 140), (60, 130), (320, 70), (1, 140)] {
            permits.resize(segments).now_or_never().expect("permits are free");
            assert_eq!(limiter.clients.available_permits(), left);
        }
    }

    /// Runs outside a runtime, whose cooperative budget would interrupt this many immediate
    /// acquisitions.
    #[test]
    fn clients_leave_capacity_for_peers() {
        let limiter = ConnLimiter::of(RESERVED_FDS + 160);
        let mut clients = Vec::new();
        while let Some(permit) = limiter.acquire(ConnKind::Client).now_or_never() {
            clients.push(permit);
        }
        assert_eq!(clients.len(), 140);
        let peers: Vec<_> =
            std::iter::from_fn(|| limiter.acquire(ConnKind::Other).now_or_never()).collect();
        assert_eq!(peers.len(), 20);
        clients.pop();
        assert!(
            limiter.acquire(ConnKind::Client).now_or_never().is_some(),
            "a released permit is available again"
        );
    }
}
