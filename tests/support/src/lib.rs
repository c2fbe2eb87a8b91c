//! Support for the tests of every crate.
//!
//! | feature | modules |
//! |---|---|
//! | none | `process`, `ports`, `values`, `rng`, `mutate`; on Linux `shim` and `disk` |
//! | `store` | `store`, a state machine without consensus |
//! | `cluster` | `cluster` of server processes, `client`, workloads and their checkers |
//!
//! Everything waits for conditions; [`TEST_TIMEOUT`] only keeps a broken server from hanging the
//! run. A test that panics keeps its directory, and prints its path and the end of every log.

#![allow(missing_docs, reason = "only tests use it, and an obvious item needs no comment")]

#[cfg(feature = "cluster")]
pub mod client;
#[cfg(feature = "cluster")]
pub mod cluster;
#[cfg(feature = "cluster")]
pub mod contender;
#[cfg(target_os = "linux")]
pub mod disk;
#[cfg(feature = "libfuzzer")]
mod libfuzzer;
#[cfg(feature = "cluster")]
pub mod linearizability;
pub mod mutate;
#[cfg(feature = "cluster")]
pub mod object_store;
#[cfg(feature = "cluster")]
pub mod operator;
pub mod ports;
pub mod process;
#[cfg(feature = "cluster")]
pub mod relay;
pub mod rng;
#[cfg(target_os = "linux")]
pub mod shim;
mod skipped;
#[cfg(feature = "store")]
pub mod store;
#[cfg(feature = "cluster")]
pub mod swaps;
pub mod values;
#[cfg(feature = "cluster")]
pub mod witness;
#[cfg(feature = "cluster")]
pub mod writer;

pub use skipped::skipped;

use std::future::Future;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Timeout for any awaited condition. It is generous, because the machine may be busy.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The root of the repository.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is two levels down")
}

/// The server under test: `RUSD_BIN`, or else the debug binary that cargo has built.
pub fn rusd() -> PathBuf {
    path_in("RUSD_BIN").unwrap_or_else(debug_rusd)
}

/// The server for tests that preload a library. A static binary ignores `LD_PRELOAD`, so the debug
/// binary takes its place there.
pub fn preloadable_rusd() -> PathBuf {
    Some(rusd()).filter(|binary| !is_static(binary)).unwrap_or_else(debug_rusd)
}

/// Whether a program is linked statically, as the packaged binary is.
pub fn is_static(program: &Path) -> bool {
    // The name of the dynamic loader follows the headers.
    let mut start = [0; 4096];
    let file = std::fs::File::open(program);
    file.and_then(|mut file| file.read_exact(&mut start)).is_ok()
        && start.starts_with(b"\x7fELF")
        && !start.windows(4).any(|bytes| bytes == b"/ld-")
}

fn debug_rusd() -> PathBuf {
    // Cargo names the binary only to the tests of its own package.
    path_in("CARGO_BIN_EXE_rusd").unwrap_or_else(|| {
        path_in("CARGO_TARGET_DIR").unwrap_or_else(|| root().join("target")).join("debug/rusd")
    })
}

fn path_in(variable: &str) -> Option<PathBuf> {
    Some(root().join(std::env::var_os(variable).filter(|path| !path.is_empty())?))
}

/// The number in an environment variable, unless that is unset or empty. Panics on other text.
pub fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|error| panic!("{name}={text}: {error}")))
}

/// The variable `SEED`, or a random seed. It is printed, so that a failure can be repeated.
pub fn seed() -> u64 {
    let seed = env_number("SEED").unwrap_or_else(|| rand::random::<u32>().into());
    println!("SEED={seed}");
    seed
}

/// The path of a real tool (`etcd`, `etcdctl`, `etcdutl`, `grpcurl`). Panics if `tools/build.sh`
/// hasn't built it.
pub fn tool(name: &str) -> PathBuf {
    find_tool(name)
        .unwrap_or_else(|| panic!("tools/bin/{name} is missing; `tools/build.sh {name}` builds it"))
}

/// The path of a real tool, or `None` if it wasn't built.
pub fn find_tool(name: &str) -> Option<PathBuf> {
    let path = root().join("tools/bin").join(name);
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
