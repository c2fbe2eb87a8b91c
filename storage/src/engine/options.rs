//! Engine configuration and fault-injection hooks.

use super::blocks::FindMarks;
use super::sections::FindCuts;
use crate::progress::ProgressTracker;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How frames and journal records are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// Uncompressed: storage format 1.
    None,
    /// With LZ4: storage format 2 or 3.
    Lz4,
}

/// How a member directory stores its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StorageFormat {
    /// Everything is in sled, uncompressed.
    Plain = 1,
    /// Everything is in sled, compressed.
    Compressed = 2,
    /// The log is in sled and the state in segment files, both compressed.
    Segmented = 3,
}

impl StorageFormat {
    /// The format with this number, if there is one.
    pub fn from_number(number: u32) -> Option<Self> {
        let all = [Self::Plain, Self::Compressed, Self::Segmented];
        all.into_iter().find(|format| *format as u32 == number)
    }
}

/// Options for opening the engine.
#[derive(Clone, Debug)]
pub struct Options {
    /// Size of sled's page cache in bytes. More does not help with up to a million keys, since hot
    /// data is served from the index.
    pub cache_bytes: u64,
    /// Bytes of the newest log entries that are kept in memory; older entries are read from frames.
    pub tail_bytes_max: usize,
    /// Lets a purge go beyond what the state covers, and entries be applied in any order. Only for
    /// tests: openraft's own suite does both.
    pub any_order: bool,
    /// Budget in bytes for the values that the state on this engine keeps in memory. It is stored
    /// here for the code that rebuilds a state from a received snapshot.
    pub memory_bytes: u64,
    /// How many bytes the parts of incomplete runs may take in memory during the opening. Runs
    /// beyond that are read a second time.
    pub run_bytes_max: usize,
    /// A store in another format is converted by its next defragmentation. If unset, an existing
    /// store keeps its format and a new one gets the newest.
    pub format: Option<StorageFormat>,
    /// If `format` is unset, asks for the nearest one with this compression.
    pub compression: Option<Compression>,
    /// The size of the segments of a small state, and the bytes between two commits.
    pub segment_bytes: u64,
    /// Finds where a state frame may be cut into sections that are compressed separately.
    pub cuts: FindCuts,
    /// Finds the records of a state frame, so that they can be read separately.
    pub marks: FindMarks,
    /// Skips fsync. A machine crash then loses acknowledged data.
    pub without_sync: bool,
    /// The journal's own directory, if it has one. The previous run's journal is looked for there.
    /// See [`super::Engine::enable_journal`].
    pub journal_dir: Option<PathBuf>,
    /// How long a shutdown copies applied entries from journals into the Db. It purges the rest.
    pub absorb_time: Duration,
    /// Opens the store even if the previous run's journal is unreadable, losing acknowledged
    /// writes. This member must never again vote in a cluster with others.
    pub without_journal: bool,
    /// Leaves the segments unread and untouched. The store then only serves to install a state.
    pub without_state: bool,
    /// Only reads the directory, which may belong to another user or be on a read-only mount.
    /// Queued writes stay in memory, and operations that wait for the disk fail.
    pub read_only: bool,
    /// Also recovers the commit position from `SYNCED`, as `read_only` does. For a member that may
    /// serve before it learns that position from a leader.
    pub newest_commit: bool,
    /// Receives the startup progress.
    pub progress: Arc<ProgressTracker>,
    /// Lets tests make syncs fail.
    pub faults: Option<Arc<dyn Faults>>,
}

/// Makes syncs fail or take long, in tests.
pub trait Faults: Send + Sync + std::fmt::Debug {
    /// Called before each flush; an error is a failed fdatasync.
    fn before_sync(&self) -> std::io::Result<()> {
        Ok(())
    }
    /// Called after each step of a switch with its name; an error simulates a crash there.
    fn at(&self, _step: &'static str) -> std::io::Result<()> {
        Ok(())
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 4 << 20,
            tail_bytes_max: 4 << 20,
            any_order: false,
            memory_bytes: 1 << 30,
            run_bytes_max: 16 << 20,
            format: None,
            compression: None,
            segment_bytes: 4 << 20,
            cuts: |_| Vec::new(),
            marks: |_| Vec::new(),
            without_sync: false,
            journal_dir: None,
            absorb_time: Duration::from_secs(1),
            without_journal: false,
            without_state: false,
            read_only: false,
            newest_commit: false,
            progress: Arc::default(),
            faults: None,
        }
    }
}
