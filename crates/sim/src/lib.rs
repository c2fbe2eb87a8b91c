//! Deterministic simulation of unmodified Linux processes. It knows nothing of rusd.
//!
//! ```text
//! coordinator (this crate)      simulated time, the network, starting and killing processes
//!   |- scenario, host 0         clients and checkers; injects faults through `control`
//!   |- process on host 1        each has `crates/sim/preload` in place of libc's threads, clocks,
//!   `- process on host 2, ...   randomness, sockets and syncs
//! ```
//!
//! Only one thread of one process runs at any moment. The coordinator gives a process a *turn*; the
//! process runs until all its threads wait, and reports what it has sent and when it is due again.
//! Time then jumps to the next event. Every choice comes from a seed, so a run can be repeated.

#![cfg(target_os = "linux")]

pub mod control;
mod coordinator;
mod network;
mod process;
pub mod protocol;
mod trace;

pub use coordinator::{Setup, run};
pub use process::is_repeatable;
pub use trace::Trace;
