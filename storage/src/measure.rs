//! Metrics of the state machine. They start at zero with the process and survive snapshot
//! installation.

mod instruments;
mod kind;

pub use instruments::{
    Counter, Histogram, HistogramSnapshot, Inflight, InflightGuard, Outcomes, PublishTimer,
    Stopwatch,
};
pub use kind::CommandKind;

use parking_lot::Mutex;
use std::time::Duration;

/// The key operations of one request. `mvcc/txn.rs` counts them, and adds them to the counters when
/// the request is over.
#[derive(Clone, Copy, Debug, Default)]
pub struct OperationCounts {
    /// Number of range reads, including those of compares.
    pub ranges: u64,
    /// Puts.
    pub puts: u64,
    /// Number of deletes, however many keys each removes.
    pub deletes: u64,
    /// Bytes of keys and values that were put.
    pub put_bytes: u64,
}

/// Operations on keys.
#[derive(Debug, Default)]
pub struct Keys {
    /// Ranges.
    pub ranges: Counter,
    /// Puts.
    pub puts: Counter,
    /// Deletes.
    pub deletes: Counter,
    /// Number of requests with more than one operation, which is how etcd counts transactions.
    pub txns: Counter,
    /// Bytes of keys and values that were put.
    pub put_bytes: Counter,
    /// Bytes of the values that were logged as deltas.
    pub delta_plain_bytes: Counter,
    /// Bytes of those deltas.
    pub delta_encoded_bytes: Counter,
}

impl Keys {
    /// Adds the operations of a finished request.
    pub fn add(&self, counts: OperationCounts) {
        for (counter, more) in [
            (&self.ranges, counts.ranges),
            (&self.puts, counts.puts),
            (&self.deletes, counts.deletes),
        ] {
            if more > 0 {
                counter.add(more);
            }
        }
        if counts.put_bytes > 0 {
            self.put_bytes.add(counts.put_bytes);
        }
        if counts.ranges + counts.puts + counts.deletes > 1 {
            self.txns.inc();
        }
    }
}

/// Counts leases as their commands are applied.
#[derive(Debug)]
pub struct Leases {
    /// Number of leases granted.
    pub granted: Counter,
    /// Number of leases revoked, by clients or because they expired.
    pub revoked: Counter,
    /// The granted TTLs in seconds.
    pub ttl: Histogram,
}

/// Metrics of physical compactions and of hash requests.
#[derive(Debug)]
pub struct Compactions {
    /// Number of changes removed from the index.
    pub keys: Counter,
    /// When the last compaction was done.
    last: Mutex<Option<Stopwatch>>,
    /// Durations of whole compactions in ms.
    pub total: Histogram,
    /// Durations of single steps over the frames in ms.
    pub step: Histogram,
    /// Durations of single steps over the index in ms.
    pub index_step: Histogram,
    /// Durations of hashes of the whole store.
    pub hash: Histogram,
    /// Durations of hashes at a revision.
    pub hash_revision: Histogram,
}

impl Compactions {
    /// A compaction is done.
    pub fn done(&self, took: Stopwatch) {
        self.total.observe(took.millis());
        *self.last.lock() = Some(Stopwatch::start());
    }
    /// How long ago the last compaction was done; `None` if there was none since the start.
    pub fn since_last(&self) -> Option<Duration> {
        self.last.lock().map(Stopwatch::elapsed)
    }
}

/// Progress of the background consistency check.
#[derive(Debug, Default)]
pub struct Checks {
    /// Number of keys checked in the index.
    pub keys: Counter,
    /// Number of records read from disk and looked up in the index.
    pub records: Counter,
    /// Number of complete passes.
    pub passes: Counter,
    /// When the last pass was complete.
    last: Mutex<Option<Stopwatch>>,
    /// Number of inconsistencies found. The first one stops the member.
    pub failures: Counter,
}

impl Checks {
    /// A pass is complete, and has found nothing wrong.
    pub fn passed(&self) {
        self.passes.inc();
        *self.last.lock() = Some(Stopwatch::start());
    }
    /// How long ago the last pass was complete; `None` if there was none since the start.
    pub fn since_last(&self) -> Option<Duration> {
        self.last.lock().map(Stopwatch::elapsed)
    }
}

/// Progress of the disk scrub.
#[derive(Debug, Default)]
pub struct Scrub {
    /// Bytes read from the device.
    pub bytes: Counter,
    /// Files that were written again.
    pub rewrites: Counter,
    /// Whether the latest pass has left a file damaged or unread.
    pub is_failing: std::sync::atomic::AtomicBool,
    last: Mutex<Option<Stopwatch>>,
}

impl Scrub {
    /// A pass has left all files intact.
    pub fn passed(&self) {
        *self.last.lock() = Some(Stopwatch::start());
    }
    /// How long ago that last happened; `None` if not since the start.
    pub fn since_last(&self) -> Option<Duration> {
        self.last.lock().map(Stopwatch::elapsed)
    }
}

/// Durations of snapshots. "Made" means that the state is durable, so that the log before
/// it may be purged.
#[derive(Debug)]
pub struct SnapshotMeasures {
    /// Made: time to put the open buffer into a frame.
    pub framed: Histogram,
    /// Made: time to sync.
    pub synced: Histogram,
    /// Made: both together.
    pub made: Histogram,
    /// Sent completely: time from the first to the last chunk.
    pub sent: Histogram,
    /// Received: time to sync.
    pub received_synced: Histogram,
    /// Received completely: time from the first chunk until everything is synced.
    pub received: Histogram,
}

impl Default for SnapshotMeasures {
    fn default() -> Self {
        let disk = || Histogram::seconds(0.001, 14);
        let (sent, received) = (Histogram::seconds(0.01, 17), Histogram::seconds(0.1, 10));
        Self {
            framed: disk(),
            synced: disk(),
            made: disk(),
            sent,
            received_synced: disk(),
            received,
        }
    }
}

/// All counters of the state.
#[derive(Debug)]
pub struct Measures {
    /// Operations on keys.
    pub keys: Keys,
    /// Leases.
    pub leases: Leases,
    /// Compactions.
    pub compactions: Compactions,
    /// Durations of applying entries, by the number of their [`CommandKind`].
    pub applies: [Outcomes; CommandKind::ALL.len()],
    /// Number of requests that took longer to apply or to read than the limit for slow requests.
    pub slow: Counter,
    /// The background consistency check.
    pub checks: Checks,
    /// The disk scrub.
    pub scrub: Scrub,
    /// Snapshots.
    pub snapshots: SnapshotMeasures,
    /// Number of snapshots that are being installed.
    pub installing: Inflight,
}

impl Default for Measures {
    fn default() -> Self {
        let millis = |first, buckets| Histogram::numbers(first, buckets);
        Self {
            keys: Keys::default(),
            leases: Leases {
                granted: Counter::default(),
                revoked: Counter::default(),
                ttl: Histogram::numbers(1.0, 24),
            },
            compactions: Compactions {
                keys: Counter::default(),
                last: Mutex::default(),
                total: millis(100.0, 14),
                step: millis(1.0, 13),
                index_step: millis(0.5, 14),
                hash: Histogram::seconds(0.01, 15),
                hash_revision: Histogram::seconds(0.01, 15),
            },
            applies: std::array::from_fn(|_| Outcomes::seconds(0.0001, 20)),
            slow: Counter::default(),
            checks: Checks::default(),
            scrub: Scrub::default(),
            snapshots: SnapshotMeasures::default(),
            installing: Inflight::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_several_operations_make_a_txn() {
        let keys = Keys::default();
        keys.add(OperationCounts { puts: 1, put_bytes: 7, ..OperationCounts::default() });
        keys.add(OperationCounts { puts: 1, ranges: 2, ..OperationCounts::default() });
        keys.add(OperationCounts::default());
        assert_eq!(
            (keys.puts.get(), keys.ranges.get(), keys.txns.get(), keys.put_bytes.get()),
            (2, 2, 1, 7)
        );
    }
}
