//! The two request paths through consensus: writes are proposed, and linearizable reads use
//! ReadIndex.

mod backlog;
pub mod downgrade;
pub mod principal;
pub mod propose;
pub mod quota;
pub mod read;
pub mod readers;
mod round;
mod times;

pub use times::RequestMetrics;
