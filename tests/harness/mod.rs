//! Integration test harness: starts real server processes, and provides clients for them.
//!
//! ```text
//! cluster    members of one cluster: start, kill -9, stop, resume; logs, leader, endpoints
//! process    one child with its log file; killed when dropped, also when the test panics
//! client     every etcd service over one channel, from the crate's own stubs
//! ports      ports reserved against both other tests and the kernel's ephemeral range
//! swaps      compare-and-swaps, and whether they were logged as deltas
//! values     values that compress, and values that do not
//! ```
//!
//! Each test binary (`tests/*.rs`) has it as `crate::harness`.
//! Everything waits for conditions; [`TEST_TIMEOUT`] only keeps a broken server from hanging the
//! run. A test that panics keeps its directory, and prints its path and the end of every log.
//! `RUSD_BIN` overrides the server binary that cargo has built.
#![allow(dead_code)] // Every test uses another part of it.

pub mod client;
pub mod cluster;
pub mod ports;
pub mod process;
mod skipped;
pub mod swaps;
pub mod values;

#[allow(unused_imports)] // Not every test binary has tests that can be skipped.
pub use skipped::skipped;

use std::future::Future;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Timeout for any awaited condition. It is generous, because the machine may be busy.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The path of the server under test.
pub fn rusd() -> PathBuf {
    std::env::var_os("RUSD_BIN").map_or_else(|| env!("CARGO_BIN_EXE_rusd").into(), PathBuf::from)
}

/// The path of a real tool (`etcd`, `etcdctl`, `etcdutl`, `grpcurl`). Panics if `tools/build.sh`
/// hasn't built it.
pub fn tool(name: &str) -> PathBuf {
    find_tool(name)
        .unwrap_or_else(|| panic!("tools/bin/{name} is missing; `tools/build.sh {name}` builds it"))
}

/// The path of a real tool, or `None` if it wasn't built.
pub fn find_tool(name: &str) -> Option<PathBuf> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tools/bin").join(name);
    path.exists().then_some(path)
}

/// Calls `poll` until it returns a value. Panics with `what` after [`TEST_TIMEOUT`].
pub async fn eventually<T, F: Future<Output = Option<T>>>(
    what: &str,
    mut poll: impl FnMut() -> F,
) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        if let Ok(Some(answer)) = tokio::time::timeout_at(deadline.into(), poll()).await {
            return answer;
        }
        assert!(Instant::now() < deadline, "timed out after {TEST_TIMEOUT:?} waiting for: {what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
