//! Lets a deletion of the data directory finish before the store closes.
//!
//! Scripts run `kill $PID; rm -rf $DIR` without waiting for the exit, which works with etcd.
//! Closing the store creates files, and restores deleted ones. That would make `rm` fail, and leave
//! a part of a store that the next start refuses. Once the directory has gone, nothing is created.
//!
//! A recent change of the directory is the only sign of a deletion. If it had another cause, such
//! as a new segment, the shutdown is merely delayed by up to [`QUIET_PERIOD`].

use std::path::Path;
use std::time::{Duration, Instant};

/// A directory that has not changed for this long is not being deleted.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// The store closes after this time, even if the directory keeps changing.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Blocks while files appear or vanish in `directory` or its subdirectories.
pub fn wait(directory: &Path) {
    let begun = Instant::now();
    while is_changing(directory) && begun.elapsed() < TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn is_changing(directory: &Path) -> bool {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    // The parent comes last, so that it shows a subdirectory that has vanished meanwhile.
    let paths = entries.map(|entry| entry.path()).chain([directory.to_owned()]);
    paths
        .filter_map(|path| path.metadata().ok().filter(|found| found.is_dir())?.modified().ok())
        .any(|changed| changed.elapsed().is_ok_and(|age| age < QUIET_PERIOD))
}
