//! Per-peer metrics, exported on `/metrics`.

use crate::LastSeen;
use parking_lot::Mutex;
use rusd_storage::measure::{Counter, Histogram, Inflight, Stopwatch};
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Traffic to and from one peer since startup.
#[derive(Debug, Default)]
pub struct PeerMetrics {
    /// Bytes of messages sent.
    pub sent_bytes: AtomicU64,
    /// Bytes of messages received.
    pub received_bytes: AtomicU64,
    /// The part of them in appends and snapshots, also through a tunnel.
    pub replicated_bytes: Counter,
    /// The same for forwarded proposals.
    pub forwarded_bytes: Counter,
    /// Proposals that were forwarded to the peer.
    pub sent_proposals: Counter,
    /// Failed RPCs to the peer.
    pub sent_failures: AtomicU64,
    /// Messages from the peer that were rejected here.
    pub received_failures: AtomicU64,
    /// Round-trip times of successful pings.
    pub round_trips: RoundTrips,
    /// Snapshots that were sent to the peer.
    pub sent_snapshots: TransferMetrics,
    /// Snapshots that came from the peer.
    pub received_snapshots: TransferMetrics,
    /// How often the peer became unreachable.
    pub disconnects: Counter,
    /// Whether the last RPC to the peer succeeded.
    pub active: AtomicBool,
    /// When openraft last sent the peer a heartbeat.
    pub heartbeat_sent: LastSeen,
    /// When the peer last accepted this member as its leader.
    pub followed: LastSeen,
    /// Whether its last response to a heartbeat was prompt, and allowed slack.
    pub allows_slack: AtomicBool,
    /// No later entry has left this process for the peer.
    pub last_sent_index: AtomicU64,
    /// Held by the peer's newest append stream. An older one may linger after a partition.
    pub(crate) append_stream: Mutex<Weak<()>>,
    confirmations: AtomicU64,
}

/// Histogram of ping round-trip times.
#[derive(Debug)]
pub struct RoundTrips(pub Histogram);

impl Default for RoundTrips {
    fn default() -> Self {
        Self(Histogram::seconds(0.0001, 16))
    }
}

/// Snapshot transfers in one direction.
#[derive(Debug)]
pub struct TransferMetrics {
    /// Transfers in progress.
    pub in_flight: Inflight,
    /// Transfers that failed.
    pub failures: Counter,
    /// How long the successful transfers took.
    pub transfers: Histogram,
    /// Transfers that resumed an interrupted one.
    pub resumed: Counter,
}

impl Default for TransferMetrics {
    fn default() -> Self {
        let (in_flight, failures, resumed) =
            (Inflight::default(), Counter::default(), Counter::default());
        Self { in_flight, failures, transfers: Histogram::seconds(0.1, 10), resumed }
    }
}

impl TransferMetrics {
    /// Counts a transfer while it runs, and then by its outcome.
    pub async fn measured<T, E>(
        &self,
        transfer: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let _in_flight = self.in_flight.begin();
        let watch = Stopwatch::start();
        let result = transfer.await;
        match &result {
            Ok(_) => self.transfers.took(watch.elapsed()),
            Err(_) => self.failures.inc(),
        }
        result
    }
}

/// Maximum number of leadership confirmation RPCs in flight to one peer, which may be unresponsive.
const MAX_INFLIGHT_CONFIRMATIONS: u64 = 64;

/// A permit for one confirmation RPC in flight.
pub struct ConfirmationSlot<'a>(&'a PeerMetrics);

impl Drop for ConfirmationSlot<'_> {
    fn drop(&mut self) {
        self.0.confirmations.fetch_sub(1, Relaxed);
    }
}

impl PeerMetrics {
    /// Returns a permit for one more confirmation RPC, unless too many are in flight.
    pub fn confirmation_slot(&self) -> Option<ConfirmationSlot<'_>> {
        let slot = ConfirmationSlot(self);
        (self.confirmations.fetch_add(1, Relaxed) < MAX_INFLIGHT_CONFIRMATIONS).then_some(slot)
    }
    /// Counts a message sent.
    pub fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }
    /// Counts a message received.
    pub fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Relaxed);
    }
    /// Records the outcome of an RPC.
    pub fn outcome(&self, ok: bool) {
        if self.active.swap(ok, Relaxed) && !ok {
            self.disconnects.inc();
        }
        if !ok {
            self.sent_failures.fetch_add(1, Relaxed);
        }
    }
}
