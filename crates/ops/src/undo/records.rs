//! Snapshot files and continuous backups as streams of changes. The keys of one namespace are
//! spread over the whole store, so they are picked out in one pass, without a copy of the rest.
//! This crate knows neither format.

use super::archive::{ArchiveFailure, ArchiveOptions, ArchiveTarget};
use super::backup::BackupKey;
use std::path::PathBuf;

/// A snapshot or a continuous backup.
pub trait RecordSource {
    /// The revision of the state that it was opened at.
    fn revision(&self) -> i64;

    /// Passes the changes that lead to `revision` to `sink`, oldest first. Returns the revision
    /// after which they are complete. Earlier ones may be missing, unless they were in effect then.
    ///
    /// # Errors
    /// The source is unreadable, or does not have that state.
    fn scan(&self, revision: i64, sink: &mut dyn RecordSink) -> Result<i64, ArchiveFailure>;

    /// The newest revision before `revision` that can be scanned.
    fn revision_before(&self, revision: i64) -> Option<i64>;

    /// The unbroken history around `revision`.
    ///
    /// # Errors
    /// The source does not have that state.
    fn span(&self, revision: i64) -> Result<RecordSpan, ArchiveFailure>;

    /// Passes only the changes after one revision of a span, up to another, to `sink`.
    ///
    /// # Errors
    /// The source is unreadable.
    fn changes(
        &self,
        after: i64,
        last: i64,
        sink: &mut dyn RecordSink,
    ) -> Result<(), ArchiveFailure>;
}

/// Revisions between which a source has every change.
pub struct RecordSpan {
    /// The first state.
    pub oldest: i64,
    /// The last state.
    pub newest: i64,
    /// Revisions in order, each with the Unix milliseconds by which it was written, if known.
    pub times: Vec<(i64, i64)>,
}

/// Receives the changes of a scan.
pub trait RecordSink: Send {
    /// Whether the changes of this key are needed.
    fn wants(&self, key: &[u8]) -> bool;
    /// Takes a put, or a deletion if the version is 0.
    fn add(&mut self, change: BackupKey);
    /// Forgets all changes, because the scan starts again.
    fn clear(&mut self);
}

/// Where a [`RecordSource`] is.
#[derive(Clone, Debug)]
pub enum RecordsLocation {
    /// A snapshot file, or a stopped member's data directory.
    Snapshot(PathBuf),
    /// A continuous backup.
    Backup(ArchiveOptions),
}

/// Opens a [`RecordSource`] at a state.
pub type OpenRecords =
    fn(&RecordsLocation, &ArchiveTarget) -> Result<Box<dyn RecordSource>, ArchiveFailure>;
