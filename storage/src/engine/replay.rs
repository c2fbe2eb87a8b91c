//! WAL replay: at startup, queues the entries and the vote that the previous run's journal holds
//! and the Db lacks. Also hands the writer thread the journal for this run.

use super::files::{failed, is_out_of_space};
use super::journal::{
    DAMAGED_EXTENSION, Journal, JournalContents, JournalRef, RecordId, keep_damaged, read_file,
    remove,
};
use super::queue::Job;
use super::{Engine, LogEntry, Recovered};
use crate::error::StorageError;
use std::path::{Path, PathBuf};

/// A previous run's journal whose content is queued for the writer.
pub struct ReplayedJournal {
    /// The file to remove, unless it must be kept.
    obsolete: Option<PathBuf>,
    /// Whether acknowledged records could not be replayed.
    is_incomplete: bool,
}

impl ReplayedJournal {
    /// Waits until the content is durable in the Db, then removes the file.
    pub fn retire(self, engine: &Engine) -> Result<(), StorageError> {
        if self.is_incomplete {
            // Once the Db stops naming a journal, it counts as an orphan.
            keep_damaged(&engine.directory())?;
        }
        use_journal(engine, None)?;
        self.obsolete.iter().for_each(|path| remove(path));
        Ok(())
    }
}

/// Reads the previous run's journal and adds what the Db lacks to `recovered` and to the engine's
/// queue. The file may have been moved, so `--wal-dir` and the member directory are searched first.
/// `last_durable` is the newest record noted in `SYNCED`.
pub fn replay(
    engine: &Engine,
    mark: &JournalRef,
    last_durable: Option<RecordId>,
    recovered: &mut Recovered,
) -> Result<ReplayedJournal, StorageError> {
    let (options, member_dir) = (&engine.shared().options, engine.shared().directory.path());
    let directories = [options.journal_dir.as_deref(), Some(member_dir)];
    let mut moved = directories
        .into_iter()
        .flatten()
        .filter_map(|directory| Some(directory.join(mark.path.file_name()?)))
        // A start may have been interrupted after `keep_damaged`.
        .flat_map(|path| [path.clone(), path.with_extension(DAMAGED_EXTENSION)]);
    let moved = moved.find(|path| path.exists());
    let path = moved.as_ref().unwrap_or(&mark.path);
    let found = read_file(path, mark, last_durable, options.without_sync)?;
    if let Some(detail) = &found.lost {
        let error = StorageError::JournalLost { path: path.clone(), detail: detail.clone() };
        if !options.without_journal {
            return Err(error);
        }
        tracing::warn!(%error, "continuing without the lost journal records");
    }
    // Keep a file found only at its recorded path: this store may be a copy of the one that owns
    // it. Keep an incomplete one too, in case the matching disk turns up.
    let is_incomplete = found.lost.is_some();
    let obsolete = moved.filter(|_| !is_incomplete);
    queue_missing(engine, found, recovered)?;
    Ok(ReplayedJournal { obsolete, is_incomplete })
}

/// Queues what the Db lacks.
fn queue_missing(
    engine: &Engine,
    found: JournalContents,
    recovered: &mut Recovered,
) -> Result<(), StorageError> {
    let next = recovered
        .last
        .map(|last| last.index + 1)
        .or(found.entries.first().map(|first| first.position.index))
        .unwrap_or(0);
    let missing: Vec<LogEntry> =
        found.entries.into_iter().filter(|entry| entry.position.index >= next).collect();
    if let Some((expected, entry)) =
        (next..).zip(&missing).find(|(expected, entry)| entry.position.index != *expected)
    {
        let detail =
            format!("found entry {} where entry {expected} was expected", entry.position.index);
        return Err(StorageError::Damaged {
            path: engine.directory(),
            what: "journal".into(),
            detail,
        });
    }
    if !engine.shared().options.read_only {
        tracing::info!(entries = missing.len(), "replaying the journal");
    }
    recovered.vote = found.vote.or(recovered.vote.take());
    recovered.last = missing.last().map(|entry| entry.position).or(recovered.last);
    recovered.committed = found.committed.max(recovered.committed).min(recovered.last);
    if let Some(vote) = &recovered.vote {
        engine.save_vote(vote.clone(), Box::new(|_| ()));
    }
    if let Some(committed) = recovered.committed {
        engine.save_committed(committed);
    }
    engine.append(missing, Box::new(|_| ()));
    Ok(())
}

/// Hands the writer thread a new journal, or none, and waits until it is in effect.
fn use_journal(engine: &Engine, journal: Option<Journal>) -> Result<(), StorageError> {
    engine.run(|done| Job::Journal(journal.map(Box::new), done))
}

impl Engine {
    /// Creates a journal in `directory` and logs further appends to it. It blocks. `id`
    /// distinguishes the file from those of other members and earlier runs. If that disk is full,
    /// the Db is synced on every write.
    ///
    /// # Errors
    /// The directory is unusable, or an I/O error.
    pub fn enable_journal(&self, directory: &Path, id: u64) -> Result<(), StorageError> {
        match Journal::create(directory, id) {
            Ok(journal) => use_journal(self, Some(journal)),
            Err(error) if is_out_of_space(&error) => {
                let path = directory.display();
                tracing::warn!(%path, %error, "no space for the journal; syncing the database on every write until restart");
                Ok(())
            }
            Err(error) => Err(failed("create the journal in", directory)(error)),
        }
    }
}
