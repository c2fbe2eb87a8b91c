//! The two request paths through consensus: writes are proposed, and linearizable reads use
//! ReadIndex.

mod admission;
mod batcher;
pub mod downgrade;
mod latency;
pub mod principal;
pub mod propose;
pub mod quota;
pub mod read;
pub mod version_gate;

pub use latency::RequestMetrics;
