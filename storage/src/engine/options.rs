//! How an engine is opened.

use crate::headway::Headway;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// How long the writer waits by default for more entries to share an fdatasync.
const COALESCE: Duration = Duration::from_micros(1000);

/// How the engine is opened.
#[derive(Clone, Debug)]
pub struct Options {
    /// Budget of sled's page cache in bytes. More gains nothing with up to a million keys: what is
    /// asked for again is in the index, not there.
    pub cache_bytes: u64,
    /// Bytes of the newest log entries that are kept in memory; older entries are read from frames.
    pub tail_bytes_max: usize,
    /// How long after its last drain began the writer waits for more entries to share an fdatasync.
    /// It doesn't wait when little is in flight.
    pub coalesce: Duration,
    /// Lets a purge go beyond what the state covers, and entries be applied in any order. Only for
    /// tests: openraft's own suite does both.
    pub any_order: bool,
    /// Budget in bytes for the values that the state on this engine keeps in memory. It is stored
    /// here for the code that rebuilds a state from a received snapshot.
    pub memory_bytes: u64,
    /// How many bytes the parts of incomplete runs may take in memory during the opening. Runs
    /// beyond that are read a second time.
    pub run_bytes_max: usize,
    /// Takes for durable what the disk hasn't confirmed. A failing machine then loses data.
    pub without_sync: bool,
    /// Where the journal of the last run is looked for, if it was moved. See
    /// [`super::Engine::keep_journal`].
    pub journal_dir: Option<PathBuf>,
    /// Opens the store without what the journal of the last run has promised, if that can't be
    /// read. This member must never vote beside others afterwards.
    pub without_journal: bool,
    /// Only reads the directory, which may belong to another user or be on a read-only mount.
    /// Whatever is queued stays in memory, and whatever waits for the disk fails.
    pub read_only: bool,
    /// Recover the commit position that `SYNCED` records, too, as `read_only` does. It is for a
    /// member that may serve before a leader has told it that position.
    pub newest_commit: bool,
    /// How far the opening is.
    pub headway: Arc<Headway>,
    /// Lets tests make syncs fail.
    pub faults: Option<Arc<dyn Faults>>,
}

/// Makes syncs fail or take long, in tests.
pub trait Faults: Send + Sync + std::fmt::Debug {
    /// Called before each flush; an error is a failed fdatasync.
    fn before_sync(&self) -> std::io::Result<()> {
        Ok(())
    }
    /// Called after each step of a switch with the name of that step; an error stands for a
    /// crash at this point.
    fn at(&self, _step: &'static str) -> std::io::Result<()> {
        Ok(())
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 4 << 20,
            tail_bytes_max: 4 << 20,
            coalesce: COALESCE,
            any_order: false,
            memory_bytes: 1 << 30,
            run_bytes_max: 16 << 20,
            without_sync: false,
            journal_dir: None,
            without_journal: false,
            read_only: false,
            newest_commit: false,
            headway: Arc::default(),
            faults: None,
        }
    }
}
