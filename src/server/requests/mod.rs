//! The two request paths through consensus: writes are proposed, and linearizable reads use
//! ReadIndex.

mod admission;
pub mod downgrade;
pub mod principal;
pub mod propose;
pub mod quota;
pub mod read;
pub mod version_gate;
mod batcher;
mod latency;

pub use latency::RequestMetrics;
