//! What a restore reads: a snapshot file, or a point that was recovered from a continuous backup.

use super::continuous::recover::Recovered;
use rusd_etcdfiles::bolt::read::Database;
use rusd_snapshot::contents::{self, Contents, ContentsError};
use rusd_snapshot::fingerprint;
use rusd_snapshot::import::{self, AddError};
use rusd_storage::Record;
use rusd_storage::cluster::Origin;
use rusd_storage::command::state::Image;
use rusd_storage::raft::Import;
use std::sync::mpsc::{SyncSender, sync_channel};

/// Roughly what a record takes in a file besides its key and value.
const RECORD_BYTES: u64 = 50;
/// How much is read ahead of the import, which often waits for a sync.
const BATCH_BYTES: u64 = 512 << 10;
const BATCHES_AHEAD: usize = 8;

/// A recovered point, and a function that gets the size of each record that is imported.
pub type RecoveredSource<'a> = (&'a Recovered, &'a dyn Fn(u64));

/// An open backup.
pub enum Source<'a> {
    /// A snapshot file.
    File(Database),
    /// A point of a continuous backup.
    Point(RecoveredSource<'a>),
}

impl Source<'_> {
    /// Everything but the keys.
    pub fn contents(&self) -> Result<Contents, ContentsError> {
        match self {
            Self::File(database) => contents::read(database),
            Self::Point((state, _)) => {
                Ok(Contents { image: state.image.clone(), term: state.term, ..Contents::default() })
            }
        }
    }

    /// Whether `revisions` more revisions fit below the maximum.
    pub fn has_revisions_left(&self, revisions: i64) -> Result<bool, ContentsError> {
        match self {
            Self::File(database) => contents::has_revisions_left(database, revisions),
            Self::Point((state, _)) => {
                Ok(state.point.revision <= rusd_storage::REVISION_MAX.saturating_sub(revisions))
            }
        }
    }

    /// Adds all records to an import.
    pub fn add_records(&self, import: &mut Import) -> Result<(), AddError> {
        match self {
            Self::File(database) => import::add_records(import, database),
            Self::Point((state, imported)) => std::thread::scope(|scope| {
                let (sender, batches) = sync_channel(BATCHES_AHEAD);
                let reader = scope.spawn(move || read_ahead(state, &sender));
                for record in batches.into_iter().flatten() {
                    imported(file_bytes(&record));
                    import.record(&record)?;
                }
                Ok(reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)
            }),
        }
    }

    /// The origin of members that continue from `revision`, the newest one.
    pub fn origin(&self, revision: i64, image: &Image) -> Result<Origin, ContentsError> {
        match self {
            Self::File(database) => fingerprint::origin(database, revision, image),
            Self::Point(_) => Ok(self.origin_after_jump(revision, image)),
        }
    }

    /// The origin of members that continue from a bump to `revision`.
    pub fn origin_after_jump(&self, revision: i64, image: &Image) -> Origin {
        match self {
            Self::File(_) => fingerprint::origin_after_jump(revision, image),
            Self::Point((state, _)) => fingerprint::origin_of_point(
                state.timeline.0,
                state.point.revision,
                revision,
                image,
            ),
        }
    }
}

fn file_bytes(record: &Record) -> u64 {
    (record.kv.key.len() + record.kv.value.len()) as u64 + RECORD_BYTES
}

/// Sends all records in batches, unless the import fails and stops receiving.
fn read_ahead(state: &Recovered, batches: &SyncSender<Vec<Record>>) -> Result<(), ContentsError> {
    let mut records = state.records().fuse();
    loop {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES
            && let Some(record) = records.next().transpose()?
        {
            bytes += file_bytes(&record);
            batch.push(record);
        }
        if batch.is_empty() || batches.send(batch).is_err() {
            return Ok(());
        }
    }
}
