//! Resumable snapshot transfer (InstallSnapshot): a header, checksummed chunks, and an end marker.
//! Nothing is installed without the end marker.
//!
//! When a transfer is interrupted, the receiver keeps what has arrived ([`PartialSnapshot`]) and
//! the sender keeps the snapshot and the log after it ([`InterruptedSends`]), both for at most
//! [`RESUME_WINDOW`]. The next sender, the same or a new leader, queries the receiver's progress
//! and resumes from it where that is safe (`rusd_storage::transfer::Progress`). Nothing is kept
//! after corruption or a disk error.

mod expiring;
mod fetch;
mod partial;
mod progress_log;
mod receive;
mod send;

use crate::timeouts::RESUME_WINDOW;
use expiring::ExpiringSlot;
pub use expiring::discard;
pub use fetch::{donate, fetch_state};
use openraft::alias::SnapshotOf;
pub use partial::PartialSnapshot;
pub use receive::{ReceiveContext, receive};
use rusd_storage::raft::types::TypeConfig;
use rusd_storage::transfer::SnapshotPayload;
pub use send::{InterruptedSends, send};

/// The chunks in one group between the disk and the connection: usually 512 KiB, at most 4 MiB.
/// The sender holds up to three groups, and the receiver two.
const MAX_BUFFERED_CHUNKS: usize = 8;
/// Maximum uncompressed size of a compressed chunk, which bounds what the receiver allocates.
const MAX_COMPRESSED_CHUNK_BYTES: usize = 1 << 20;

/// Yields the CPU between chunks, so that a snapshot transfer doesn't delay writes. On two busy
/// cores this cuts the p99 write latency by a quarter.
fn yield_cpu() {
    std::thread::yield_now();
}

type Snapshot = SnapshotOf<TypeConfig, SnapshotPayload>;
