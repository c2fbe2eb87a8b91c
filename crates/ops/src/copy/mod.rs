//! `rusd copy`: copies a key range between clusters, or between a cluster and a backup. It uses
//! only the client API, so either side may be etcd, and no fault here can stop a cluster.
//!
//! The copier keeps no state of its own. Each transaction on the target also writes a *record* of
//! how far the copy has come. So there is one way to recover from every fault: read the record, and
//! continue from there.
//!
//! | file | contents |
//! |---|---|
//! | `cli.rs` | the flags |
//! | `run.rs` | the commands, and their retries |
//! | `machine.rs`, `steps.rs` | chooses the next step, and performs it |
//! | `plan.rs` | what the operator sees and confirms before anything is written |
//! | `side.rs`, `feed.rs` | requests to one cluster, and its stream of changes |
//! | `source.rs` | a cluster or a backup to read from |
//! | `../kv/copy_record.rs`, `target.rs` | the record, and the fenced transactions that carry it |
//! | `guard.rs` | notices other writers on the target |
//! | `pairs.rs`, `sync.rs` | compares both sides in key order, and writes the difference |
//! | `follow.rs`, `metrics.rs` | applies changes as they happen, and reports the lag |
//! | `lineage.rs` | notices a source that was restored or replaced |
//! | `leases.rs` | holds leased keys while the copy lasts |
//! | `revisions.rs` | keeps the target's revisions above the source's |
//! | `space.rs` | stays within the quota, and compacts a mirror |
//! | `cut_over.rs`, `freeze.rs`, `access.rs` | stops the writers, and applies the last changes |
//! | `file.rs` | `--to=FILE` |

mod access;
mod cli;
mod cut_over;
mod feed;
mod file;
mod follow;
mod freeze;
mod guard;
mod leases;
mod lineage;
mod machine;
mod metrics;
mod pairs;
mod plan;
mod revisions;
mod run;
mod side;
mod source;
mod space;
mod steps;
mod sync;
mod target;

use crate::kv::copy_record::NotARecord;
use crate::undo::{ArchiveFailure, ArchiveTarget, Backup, BackupKey, RecordsLocation};
use rusd_ctl::exit::{Exit, FAILED};
use rusd_ctl::native::NativeCommand;
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

/// The exit code for what a restart cannot fix, because a person must decide.
const REFUSED: u8 = 3;
/// The first delay before a step is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// `rusd copy`.
pub fn command(files: &'static dyn BackupFiles) -> NativeCommand {
    NativeCommand::new(&cli::COPY, move |call| Box::pin(run::command(call, files)))
}

/// The granted TTL in seconds of each lease, by its ID.
pub type LeaseTtls = HashMap<i64, i64>;

/// Reads and writes backups, whose formats this crate does not know.
pub trait BackupFiles {
    /// Reads the keys from `key` to `end`, which is etcd's `range_end`.
    ///
    /// # Errors
    /// The backup is unreadable, or does not have that state.
    fn open(
        &self,
        location: &RecordsLocation,
        at: &ArchiveTarget,
        key: &[u8],
        end: &[u8],
    ) -> Result<(Backup, LeaseTtls), ArchiveFailure>;

    /// Begins a snapshot file. Nothing is at `path` before it is finished.
    ///
    /// # Errors
    /// Its directory is not writable.
    fn create(&self, path: &Path) -> Result<Box<dyn SnapshotWriter>, ArchiveFailure>;
}

/// A snapshot file that is being written.
pub trait SnapshotWriter {
    /// Adds a key.
    ///
    /// # Errors
    /// The disk fails.
    fn add(&mut self, key: BackupKey) -> Result<(), ArchiveFailure>;

    /// Writes the file durably, and returns its size.
    ///
    /// # Errors
    /// The disk fails.
    fn finish(self: Box<Self>, revision: i64, leases: &LeaseTtls) -> Result<u64, ArchiveFailure>;
}

/// Why a step has ended early.
#[derive(Debug)]
enum Stop {
    /// The cause may go away, so the copy continues from its record.
    Retry(String),
    /// History that the step needed is gone, or too large to receive. A pass replaces it.
    Compacted,
    /// The target has no room. A follower waits for some.
    Full(String),
    /// Going on could destroy data.
    Refused(String),
    /// Any other error.
    Failed(String),
}

/// The result of a step.
type Step<T = ()> = Result<T, Stop>;

impl From<Stop> for Exit {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Retry(message) | Stop::Full(message) | Stop::Failed(message) => {
                Self::Error(FAILED, message)
            }
            Stop::Compacted => Self::Error(FAILED, "history was compacted meanwhile".into()),
            Stop::Refused(message) => Self::Error(REFUSED, message),
        }
    }
}

impl From<Exit> for Stop {
    fn from(exit: Exit) -> Self {
        Self::Failed(exit.to_string())
    }
}

impl From<NotARecord> for Stop {
    fn from(error: NotARecord) -> Self {
        Self::Refused(error.to_string())
    }
}

/// Refuses to go on with a source that has another history than before.
fn replaced<T>(evidence: String) -> Step<T> {
    Err(Stop::Refused(format!(
        "the source seems to have been restored or replaced: {evidence}. The target keeps its \
         keys. To use them, run `rusd copy --promote`. To overwrite them, add --replace"
    )))
}

/// Prints a line of the plan or of the result.
fn say(line: impl std::fmt::Display) {
    let line = rusd_gocompat::escape_unprintable(&line.to_string());
    rusd_ctl::print::stdout(format!("{line}\n").as_bytes());
}

/// Writes "1 key" or "2 keys".
fn counted(count: impl TryInto<u64> + Copy + std::fmt::Display, noun: &str) -> String {
    let is_one = count.try_into().is_ok_and(|count| count == 1);
    format!("{count} {noun}{}", if is_one { "" } else { "s" })
}
