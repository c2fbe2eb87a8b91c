//! A snapshot travels as a head, checksummed chunks, and an end. Without its end
//! nothing is installed.
//!
//! When a transfer breaks, the receiver keeps what has arrived ([`Partial`]) and the sender keeps
//! the snapshot and the log after it ([`Interrupted`]), both for [`KEPT`] at most. The next sender,
//! the same or a new leader, asks what is there and continues from it where that is sound
//! (`rusd_storage::transfer::Progress`). Nothing is kept if damage or a disk broke the transfer.

mod intake;
mod lapsing;
mod partial;
mod receive;
mod send;

use crate::timeouts::KEPT;
use lapsing::Lapsing;
pub use lapsing::discard;
use openraft::alias::SnapshotOf;
pub use partial::Partial;
pub use receive::{Taking, receive};
use rusd_storage::raft::types::TypeConfig;
use rusd_storage::transfer::Transferred;
pub use send::{Interrupted, send};

/// How many chunks may wait between the disk and the connection, on either side. That is 512 KiB as
/// a rule, 4 MiB at most.
const CHUNKS_AHEAD: usize = 8;

/// Lets other threads have the CPU between two chunks, because writes must not wait while a member
/// is sent a snapshot. On two busy cores this took a quarter off the writes' p99.
fn make_way() {
    std::thread::yield_now();
}

type Snapshot = SnapshotOf<TypeConfig, Transferred>;
